//! Warns about ports that other machines can use without credentials.

use std::net::{SocketAddr, ToSocketAddrs};

use super::{Config, Settings};

/// The ports that are reachable from the network. A reload changes neither listeners nor whether they use TLS, so a
/// running node keeps the value that it started with.
#[derive(Debug)]
pub(crate) struct Exposure {
    /// The client address, unless it is loopback.
    client: Option<String>,
    /// The peer address, unless it is loopback or uses TLS.
    peer: Option<String>,
}

impl Exposure {
    /// The exposure that a node would have with `config`. Resolves host names; one that does not resolve on this
    /// machine counts as exposed.
    pub(crate) fn configured(config: &Config) -> Exposure {
        let exposed = |address: &String| {
            let is_local = address
                .to_socket_addrs()
                .is_ok_and(|mut all| all.all(is_loopback));
            (!is_local).then(|| address.clone())
        };
        Exposure {
            client: exposed(&config.listen.client),
            peer: exposed(&config.listen.peer).filter(|_| config.tls.peer.is_none()),
        }
    }

    /// The exposure of a node that is bound to these addresses.
    pub(crate) fn bound(client: SocketAddr, peer: SocketAddr, has_peer_tls: bool) -> Exposure {
        let exposed = |address| (!is_loopback(address)).then(|| address.to_string());
        Exposure {
            client: exposed(client),
            peer: exposed(peer).filter(|_| !has_peer_tls),
        }
    }

    /// The warnings of `settings`, and one for each exposed port that it neither protects nor declares as intended.
    pub(crate) fn warnings(&self, settings: &Settings) -> Vec<String> {
        let mut warnings = settings.extensions.warnings.clone();
        if let Some(address) = &self.client
            && settings.config.users.is_none()
            && !settings.extensions.allow_unauthenticated_clients
        {
            warnings.push(format!(
                "listen.client ({address}) is not a loopback address and there is no [auth] section: any client that \
                 can connect has full access. Add [auth], listen on 127.0.0.1, or set \
                 listen.allow_unauthenticated_clients = true if this is intended"
            ));
        }
        if let Some(address) = &self.peer
            && !settings.extensions.allow_plaintext_peers
            && settings.extensions.peer_secret.is_none()
        {
            warnings.push(format!(
                "listen.peer ({address}) is not a loopback address and does not use TLS: any host that can connect \
                 can act as a cluster member. Set tls.peer and restart, listen on 127.0.0.1, or set \
                 listen.allow_plaintext_peers = true if this is intended"
            ));
        }
        warnings
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(listen: &str) -> Settings {
        let text =
            format!("[node]\nid = 1\ndata_dir = '/nonexistent'\n[cluster]\njoin = true\n[listen]\n{listen}");
        Settings::parse("c.toml", &text, []).unwrap()
    }

    /// The keys that the warnings are about.
    fn keys(exposure: &Exposure, settings: &Settings) -> Vec<String> {
        exposure
            .warnings(settings)
            .iter()
            .map(|warning| warning.split(' ').next().unwrap().into())
            .collect()
    }

    #[test]
    fn only_unprotected_and_unintended_ports_get_a_warning() {
        let auth = format!("[auth]\nusers = [{{ name = 'a', password_hash = '{:064}' }}]", 1);
        for (listen, expected) in [
            ("", &["listen.client", "listen.peer"][..]),
            ("client = '[::]:1'\npeer = '[::1]:2'", &["listen.client"]),
            ("client = '127.0.0.2:1'\npeer = '192.0.2.1:2'", &["listen.peer"]),
            ("client = 'localhost:1'\npeer = '[::ffff:127.0.0.1]:2'", &[]),
            ("allow_unauthenticated_clients = true", &["listen.peer"]),
            ("allow_plaintext_peers = true", &["listen.client"]),
            (&auth, &["listen.peer"]),
        ] {
            let settings = settings(listen);
            assert_eq!(
                keys(&Exposure::configured(&settings.config), &settings),
                expected,
                "{listen}"
            );
        }
    }

    #[test]
    fn a_running_node_is_judged_by_its_sockets_and_not_by_the_reloaded_file() {
        let (any, local) = ("0.0.0.0:1".parse().unwrap(), "127.0.0.1:1".parse().unwrap());
        let edited = settings("client = '127.0.0.1:1'\npeer = '127.0.0.1:2'");
        assert_eq!(
            keys(&Exposure::bound(any, any, false), &edited),
            ["listen.client", "listen.peer"]
        );
        assert!(keys(&Exposure::bound(local, any, true), &settings("")).is_empty());
    }
}
