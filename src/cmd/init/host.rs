//! A node's host and ports, and the further names under which clients reach the nodes.

use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use serde::Deserialize;
use tokio_rustls::rustls::pki_types::{DnsName, ServerName};

use crate::base::address::is_unspecified;
use crate::cmd::address;

pub(super) const LOOPBACK: &str = "127.0.0.1";

/// A host and its client port. The peer port and the admin port are the next two.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Host {
    /// An IPv6 address has brackets.
    host: String,
    port: u16,
}

impl Host {
    /// The host as a certificate names it.
    pub(super) fn name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    pub(super) fn client(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub(super) fn peer(&self) -> String {
        format!("{}:{}", self.host, self.port + 1)
    }

    pub(super) fn admin(&self) -> String {
        format!("{}:{}", self.host, self.port + 2)
    }

    /// The addresses of the client, peer and admin listeners.
    pub(super) fn listeners(&self, opens_admin_port: bool) -> [String; 3] {
        [(true, 0), (true, 1), (opens_admin_port, 2)]
            .map(|(is_public, offset)| format!("{}:{}", self.interface(is_public), self.port + offset))
    }

    /// Where a port listens. The host may be behind NAT, so one that other machines reach uses all interfaces.
    pub(super) fn interface(&self, is_public: bool) -> &str {
        match self.host.as_str() {
            host if self.is_loopback() => host,
            _ if !is_public => LOOPBACK,
            host if host.starts_with('[') => "[::]",
            _ => "0.0.0.0",
        }
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.name().parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    pub(super) fn shares_a_port_with(&self, other: &Host) -> bool {
        self.host == other.host && self.port.abs_diff(other.port) < 3
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Host, &'static str> {
        const EXPECTED: &str =
            "expected HOST or HOST:PORT, with a name or IP address that the other nodes can reach";
        let text = text
            .parse()
            .map_or(text.to_ascii_lowercase(), |ip: Ipv6Addr| format!("[{ip}]"));
        let address = address(&text)
            .ok()
            .filter(|address| !is_unspecified(address))
            .ok_or(EXPECTED)?;
        let (host, port) = address.rsplit_once(':').ok_or(EXPECTED)?;
        let port = port.parse().ok().filter(|port| *port <= u16::MAX - 2);
        let host = Host {
            host: host.trim_end_matches('.').into(),
            port: port.ok_or("the port must be at most 65533, because a node also uses the next two")?,
        };
        ServerName::try_from(host.name()).map_err(|_| EXPECTED)?;
        Ok(host)
    }
}

impl TryFrom<String> for Host {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Host, &'static str> {
        text.parse()
    }
}

/// A name or IP address for the client certificates of all nodes.
#[derive(Clone, Debug, Deserialize, PartialEq)]
#[serde(try_from = "String")]
pub(super) struct ExtraName(String);

impl ExtraName {
    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ExtraName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ExtraName, &'static str> {
        let name = text
            .trim_matches(['[', ']'])
            .trim_end_matches('.')
            .to_ascii_lowercase();
        let is_valid = match name.strip_prefix("*.") {
            // Clients reject a wildcard directly below a top-level domain.
            Some(domain) => domain.contains('.') && DnsName::try_from(domain).is_ok(),
            None => ServerName::try_from(name.as_str()).is_ok(),
        };
        is_valid.then_some(ExtraName(name)).ok_or(
            "expected a DNS name such as kv.example.com or *.kv.example.com, or an IP address, without a port",
        )
    }
}

impl TryFrom<String> for ExtraName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<ExtraName, &'static str> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_names_are_normalized_or_rejected() {
        for (text, name) in [
            ("KV.example.", "kv.example"),
            ("*.a.b", "*.a.b"),
            ("[::2]", "::2"),
        ] {
            assert_eq!(text.parse::<ExtraName>().unwrap().as_str(), name);
        }
        for text in [
            "",
            "*",
            "*.com",
            "a.*.b",
            "*.10.0.0.1",
            "kv:7238",
            "a b",
            "a\"b",
            "bücher.example",
        ] {
            assert!(text.parse::<ExtraName>().is_err(), "{text}");
        }
    }

    #[test]
    fn hosts_are_normalized_or_rejected() {
        for (text, peer, listener) in [
            ("DB1.example.", "db1.example:7239", "0.0.0.0:7238"),
            ("2001:db8::1", "[2001:db8::1]:7239", "[::]:7238"),
            ("127.0.0.2:9000", "127.0.0.2:9001", "127.0.0.2:9000"),
        ] {
            let host: Host = text.parse().unwrap();
            assert_eq!(
                (host.peer().as_str(), host.listeners(false)[0].as_str()),
                (peer, listener)
            );
        }
        for text in [
            "", "0.0.0.0", "::", "a:0", "a:65534", "a..b", "-a", "../a", "a\"b", "root@a",
        ] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
