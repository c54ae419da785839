//! Both sides of a connection prove that they know a password, before the handshake, so that the peer port does not
//! bypass the login of the client port. It is `cluster.secret_file`, or else comes from the passwords of
//! `redis-server`. The `stored_secret` serves as a second password.
//!
//! The exchange has the frames and MACs of `join`. The dialing side proves first, so connecting yields nothing to test
//! guesses against. Later frames have no MAC: only TLS protects against a host that can intercept traffic.
//!
//! The proof of the stored secret is the content that the proof of the password signs.
//!
//! Release 0.1.7 proves only the passwords of `redis-server`. A cluster with another secret that may still have such
//! members exempts them, until it reaches feature level 9 and so rejects them anyway.

use std::sync::Arc;

use bytes::Bytes;

use super::handshake::HandshakeError;
use super::join::{JoinSecret, Session, challenge, receive, send};
use super::stored_secret::StoredSecret;
use crate::net::Stream;
use crate::raft::NodeId;
use crate::wire::join::Join;

/// In place of the profile in the first frame.
pub(super) const OPENING: &[u8] = b"password";

/// What a transport requires of its peers, and what it proves to them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerPassword {
    /// Without it, the node admits every peer.
    pub(crate) secret: Option<JoinSecret>,
    /// A peer that does not support this feature level needs no proof. With 0, all do, and with the maximum, none.
    pub(crate) required_from_level: u32,
    pub(crate) stored: Option<Arc<StoredSecret>>,
}

impl PeerPassword {
    /// Whether this node has anything to prove.
    pub(super) fn is_set(&self) -> bool {
        self.secret.is_some() || self.stored_key().is_some()
    }

    pub(super) fn accepts_proofs(&self) -> bool {
        self.secret.is_some() || self.stored.is_some()
    }

    fn stored_key(&self) -> Option<JoinSecret> {
        self.stored.as_ref()?.key()
    }

    /// Begins with `purpose`. Returns the session of the secret that both sides have.
    pub(super) async fn dial(
        &self,
        stream: &mut Stream,
        purpose: &'static [u8],
        peer: NodeId,
    ) -> Result<Session, HandshakeError> {
        let opening = Join {
            profile: purpose.into(),
            ..challenge()?
        };
        send(stream, opening.clone()).await?;
        let proofs = Proofs::new(self, &opening, &receive(stream).await?)?;
        let [request, response] = roles(peer);
        send(stream, proofs.sign(&request)).await?;
        proofs.verify(&response, receive(stream).await?)
    }

    /// Returns the same session as [`PeerPassword::dial`].
    pub(super) async fn accept(
        &self,
        stream: &mut Stream,
        opening: &Join,
        own: NodeId,
    ) -> Result<Session, HandshakeError> {
        let challenge = challenge()?;
        let proofs = Proofs::new(self, opening, &challenge)?;
        send(stream, challenge).await?;
        let [request, response] = roles(own);
        let own_proof = proofs.sign(&response);
        let session = proofs.verify(&request, receive(stream).await?)?;
        send(stream, own_proof).await.map(|()| session)
    }
}

/// The sessions of one exchange.
struct Proofs {
    password: Session,
    stored: Option<Session>,
}

impl Proofs {
    fn new(own: &PeerPassword, opening: &Join, challenge: &Join) -> Result<Proofs, HandshakeError> {
        let session = |secret| Session::new(secret, opening, challenge);
        Ok(Proofs {
            password: session(own.secret.clone())?,
            stored: own.stored_key().map(|key| session(Some(key))).transpose()?,
        })
    }

    fn sign(&self, role: &[u8]) -> Join {
        let of_stored = self
            .stored
            .as_ref()
            .map(|stored| stored.sign(role, Bytes::new()).mac);
        self.password.sign(role, of_stored.unwrap_or_default())
    }

    fn verify(self, role: &[u8], proof: Join) -> Result<Session, HandshakeError> {
        let of_stored = Join {
            mac: proof.profile.clone(),
            ..Join::default()
        };
        if let Some(stored) = self.stored
            && stored.verify(role, of_stored).is_ok()
        {
            return Ok(stored);
        }
        let wrong =
            |_| HandshakeError::Join("the peer has another password, or has dialed another node".into());
        self.password.verify(role, proof).map_err(wrong)?;
        Ok(self.password)
    }
}

/// They name the accepting node, so that a host at a member's former address cannot relay a proof to another member.
fn roles(acceptor: NodeId) -> [Vec<u8>; 2] {
    ["request", "response"].map(|role| format!("raftline password {role} {:016x}", acceptor.0).into())
}
