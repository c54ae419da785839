//! Keeps a port that other machines can reach from working without a credential.

use std::net::{IpAddr, ToSocketAddrs};

use super::{Config, ConfigError};
use crate::base::address::split_address;

impl Config {
    /// Rejects each port beyond loopback that has neither a credential nor its `allow_` key. Resolves host names.
    pub(crate) fn check_exposure(&self) -> Result<(), ConfigError> {
        self.check_exposure_of(self)
    }

    /// Like [`Config::check_exposure`], for a node that has started with `running`. A reload changes neither its
    /// client port, nor whether that uses TLS.
    pub(crate) fn check_exposure_of(&self, running: &Config) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        let open = [self, running].into_iter().find(|started| {
            !admits_remote_clients(self, started.tls.client.is_some()) && is_exposed(&started.listen.client)
        });
        if let Some(started) = open {
            problems.push(format!(
                "listen.client: {} is not a loopback address, and there is no login, so any host could read and delete \
                 the data. Set auth.password_file, listen on 127.0.0.1, or set listen.allow_unauthenticated_clients = \
                 true if this is intended",
                started.listen.client
            ));
        }
        if !admits_remote_peers(self) && is_exposed(&self.listen.peer) {
            problems.push(format!(
                "listen.peer: {} is not a loopback address, and peers need no credential, so any host could act as a \
                 member. Give all nodes the same cluster.secret_file (from `openssl rand -hex 32`) or tls.peer, listen \
                 on 127.0.0.1, or set listen.allow_plaintext_peers = true if this is intended",
                self.listen.peer
            ));
        }
        match problems.is_empty() {
            true => Ok(()),
            false => Err(ConfigError { problems }),
        }
    }
}

/// Whether clients need a login or a certificate, or the operator has waived that.
pub(super) fn admits_remote_clients(config: &Config, uses_tls: bool) -> bool {
    let needs_certificate = uses_tls && config.tls.client.as_ref().is_some_and(|files| files.ca.is_some());
    config.auth.users.is_some() || needs_certificate || config.listen.allow_unauthenticated_clients
}

/// Whether peers need a secret or a certificate, or the operator has waived that.
pub(super) fn admits_remote_peers(config: &Config) -> bool {
    config.tls.peer.is_some() || config.launch.peer_secret.is_some() || config.listen.allow_plaintext_peers
}

/// The address on which a node with this member address can listen, if that is loopback on every machine. A host name
/// is not: a machine often resolves its own name to loopback.
pub(super) fn local_listener(member: &str, listener: &str) -> Option<String> {
    let (host, _) = member.rsplit_once(':')?;
    let (_, port) = split_address(listener);
    if host.eq_ignore_ascii_case("localhost") {
        return Some(format!("127.0.0.1:{port}"));
    }
    is_loopback(split_address(member).0.parse().ok()?).then(|| format!("{host}:{port}"))
}

/// A name that does not resolve on this machine counts as exposed.
fn is_exposed(address: &str) -> bool {
    !(address.to_socket_addrs()).is_ok_and(|mut all| all.all(|address| is_loopback(address.ip())))
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AUTH: &str = "[auth]\nusers = [{ name = 'a', password_hash = \
                        '4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2' }]";

    fn settings(host: &str, listen: &str) -> Config {
        let text = format!(
            "node = {{ id = 1, data_dir = '/nonexistent' }}
             cluster.members = [{{ id = 1, peer = '{host}:7239', client = '{host}:7238' }}]
             [listen]\n{listen}"
        );
        Config::parse("c.toml", &text, []).unwrap()
    }

    /// The keys that the problems are about.
    fn keys(checked: Result<(), ConfigError>) -> Vec<String> {
        let problems = checked.err().map(|error| error.problems).unwrap_or_default();
        Vec::from_iter(problems.iter().map(|text| text.split(':').next().unwrap().into()))
    }

    #[test]
    fn only_unprotected_and_unintended_ports_are_rejected() {
        for (listen, expected) in [
            ("", &["listen.client", "listen.peer"][..]),
            ("client = '[::]:1'\npeer = '[::1]:2'", &["listen.client"]),
            ("client = '127.0.0.2:1'\npeer = '192.0.2.1:2'", &["listen.peer"]),
            ("client = 'localhost:1'\npeer = '[::ffff:127.0.0.1]:2'", &[]),
            ("allow_unauthenticated_clients = true", &["listen.peer"]),
            ("allow_plaintext_peers = true", &["listen.client"]),
            (AUTH, &["listen.peer"]),
        ] {
            let checked = settings("192.0.2.1", listen).check_exposure();
            assert_eq!(keys(checked), expected, "{listen}");
        }
    }

    #[test]
    fn a_member_on_loopback_listens_there_unless_its_port_is_protected() {
        for (host, listen, expected) in [
            ("127.0.0.1", "", ["127.0.0.1:7238", "127.0.0.1:7239"]),
            ("127.0.0.2", "", ["127.0.0.2:7238", "127.0.0.2:7239"]),
            ("[::1]", "", ["[::1]:7238", "[::1]:7239"]),
            ("localhost", "", ["127.0.0.1:7238", "127.0.0.1:7239"]),
            ("127.0.0.1", AUTH, ["0.0.0.0:7238", "127.0.0.1:7239"]),
            (
                "127.0.0.1",
                "allow_plaintext_peers = true",
                ["127.0.0.1:7238", "0.0.0.0:7239"],
            ),
        ] {
            let config = settings(host, listen);
            let found = &config.listen;
            assert_eq!([&found.client, &found.peer], expected, "{host} {listen}");
            config.check_exposure().unwrap();
        }
        let named = settings("127.0.0.1", "client = '0.0.0.0:7238'");
        assert_eq!(keys(named.check_exposure()), ["listen.client"]);
    }

    #[test]
    fn a_reload_is_also_judged_by_the_port_that_the_node_started_with() {
        let (started, edited) = (settings("127.0.0.1", AUTH), settings("127.0.0.1", ""));
        assert_eq!(keys(edited.check_exposure_of(&started)), ["listen.client"]);
        started.check_exposure_of(&edited).unwrap();
    }
}
