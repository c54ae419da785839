//! The TLS state of the client and peer ports, and what is wrong with their certificates.

use crate::config::{self, Config};
use crate::net::{Tls, TlsError};

/// The TLS state of the two ports; `None` for a port without TLS. Clones share the state.
#[derive(Clone)]
pub(super) struct Ports {
    pub(super) client: Option<Tls>,
    pub(super) peer: Option<Tls>,
}

/// Verifies the certificates of a configuration, and returns warnings about them.
pub(crate) fn check_certificates(config: &Config) -> Result<Vec<String>, TlsError> {
    let ports = Ports::load(&config.tls)?;
    let address = config.own_member().map(|own| own.peer.as_str());
    blame(ports.peer_fault(address), config.tls.peer.as_ref())?;
    blame(ports.client_fault(), config.tls.client.as_ref())?;
    Ok([ports.problems(None), ports.advice()].concat())
}

impl Ports {
    pub(super) fn load(config: &config::Tls) -> Result<Ports, TlsError> {
        let load = |files: &Option<_>| files.as_ref().map(Tls::load).transpose();
        Ok(Ports {
            client: load(&config.client)?,
            peer: load(&config.peer)?,
        })
    }

    /// Loads the files at startup. Fails only if the node needs peers and none could accept its certificate, so that a
    /// rolling restart ends at the first node. Peers may trust other CAs, or know a newer address than the file.
    pub(super) fn open(config: &Config) -> Result<Ports, TlsError> {
        let ports = Ports::load(&config.tls)?;
        let needs_peers = config.cluster.join || config.cluster.members.len() > 1;
        // At boot, the clock may not have been set yet.
        let is_unusable = |own: &Tls| {
            let own = own.certificates();
            !own.is_not_valid_yet() && own.check_for_any_peer().is_err()
        };
        if needs_peers && ports.peer.as_ref().is_some_and(is_unusable) {
            blame(ports.peer_fault(None), config.tls.peer.as_ref())?;
        }
        ports.log_warnings();
        Ok(ports)
    }

    /// Fails if `newer` has a fault that these certificates do not have. An existing fault must not block a reload,
    /// which may revoke a password. `address` is the one that peers dial, if known.
    pub(super) fn check_replacement(
        &self,
        newer: &Ports,
        files: &config::Tls,
        address: Option<&str>,
    ) -> Result<(), TlsError> {
        let added = |old: Option<String>, new: Option<String>| new.filter(|new| old.as_ref() != Some(new));
        blame(
            added(self.peer_fault(address), newer.peer_fault(address)),
            files.peer.as_ref(),
        )?;
        blame(
            added(self.client_fault(), newer.client_fault()),
            files.client.as_ref(),
        )
    }

    /// Whether a port that has TLS in both has other certificates or CAs in `newer`.
    pub(super) fn differs_from(&self, newer: &Ports) -> bool {
        let differs = |(old, new): (&Tls, &Tls)| old.certificates() != new.certificates();
        let client = self.client.iter().zip(&newer.client);
        client.chain(self.peer.iter().zip(&newer.peer)).any(differs)
    }

    /// Uses newer files for new connections. Returns the keys of the ports that would have to turn TLS on or off.
    pub(super) fn replace(&self, newer: &Ports) -> Vec<&'static str> {
        let mut needs_restart = Vec::new();
        for (key, port, newer) in [
            ("tls.client", &self.client, &newer.client),
            ("tls.peer", &self.peer, &newer.peer),
        ] {
            match (port, newer) {
                (Some(port), Some(newer)) => port.replace(newer),
                (None, None) => {}
                _ => needs_restart.push(key),
            }
        }
        needs_restart
    }

    /// One line for each port whose certificate is unusable or about to expire.
    pub(super) fn problems(&self, address: Option<&str>) -> Vec<String> {
        let expiry = |port: &Option<Tls>| port.as_ref()?.certificates().expiry()?.warning();
        let client = self
            .client_fault()
            .or_else(|| expiry(&self.client).map(|text| format!("tls.client: {text}")));
        let peer = self
            .peer_fault(address)
            .or_else(|| expiry(&self.peer).map(|text| format!("tls.peer: {text}")));
        client.into_iter().chain(peer).collect()
    }

    pub(super) fn log_warnings(&self) {
        for warning in [self.problems(None), self.advice()].concat() {
            tracing::warn!("{warning}");
        }
    }

    /// Warnings about set-ups that work, but perhaps not as intended.
    fn advice(&self) -> Vec<String> {
        let mut advice = Vec::new();
        let Some(client) = self.client.as_ref().map(Tls::certificates) else {
            return advice;
        };
        if let Err(reason) = client.check_extensions() {
            advice.push(format!(
                "tls.client: raftline cli and some other clients cannot connect: {reason}"
            ));
        }
        if self
            .peer
            .as_ref()
            .is_some_and(|peer| peer.certificates().shares_a_ca_with(&client))
        {
            advice.push(
                "tls.client.ca and tls.peer.ca share a certificate authority, so a client's certificate also opens \
                 the peer port. Issue client certificates from a separate CA"
                    .into(),
            );
        }
        advice
    }

    fn client_fault(&self) -> Option<String> {
        let reason = self.client.as_ref()?.certificates().check_for_clients().err()?;
        Some(format!("tls.client.cert fails new connections: {reason}"))
    }

    fn peer_fault(&self, address: Option<&str>) -> Option<String> {
        let certificates = self.peer.as_ref()?.certificates();
        let reason = certificates.check_for_peers().err().or_else(|| {
            let reason = certificates.check_host(address?).err()?;
            Some(format!(
                "{reason}; it must name this node's peer host (see cluster.members and RAFT MEMBERS)"
            ))
        })?;
        Some(format!("tls.peer.cert fails new connections: {reason}"))
    }
}

/// Turns a fault into an error that names the certificate file.
fn blame(fault: Option<String>, files: Option<&crate::net::TlsFiles>) -> Result<(), TlsError> {
    match fault.zip(files) {
        Some((problem, files)) => Err(TlsError {
            which: "cert",
            path: files.cert.clone(),
            problem,
        }),
        None => Ok(()),
    }
}
