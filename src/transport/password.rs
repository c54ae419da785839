//! Both sides of a connection prove that they know a password, before the handshake. `redis-server` sets it, so that
//! the peer port does not bypass the password of the client port.
//!
//! The exchange has the frames and MACs of `join`. The dialing side proves first, so connecting yields nothing to test
//! guesses against. Later frames have no MAC: only TLS protects against a host that can intercept traffic.
//!
//! Releases before feature level 6 lack the exchange. A cluster that may still have such members exempts them, until it
//! reaches that level and so rejects them anyway.

use bytes::Bytes;

use super::handshake::HandshakeError;
use super::join::{JoinSecret, Session, challenge, receive, send};
use crate::net::Stream;
use crate::raft::NodeId;
use crate::wire::join::Join;

/// In place of the profile in the first frame.
pub(super) const OPENING: &[u8] = b"password";

/// What a transport requires of its peers.
#[derive(Clone, Debug)]
pub(crate) struct PeerPassword {
    pub(crate) secret: JoinSecret,
    /// A peer that does not support this feature level needs no proof. With 0, all do.
    pub(crate) required_from_level: u32,
}

impl PeerPassword {
    pub(super) async fn dial(&self, stream: &mut Stream, peer: NodeId) -> Result<(), HandshakeError> {
        let opening = Join {
            profile: OPENING.into(),
            ..challenge()?
        };
        send(stream, opening.clone()).await?;
        let session = Session::new(Some(self.secret.clone()), &opening, &receive(stream).await?)?;
        let [request, response] = roles(peer);
        send(stream, session.sign(&request, Bytes::new())).await?;
        verify(&session, &response, receive(stream).await?)
    }

    pub(super) async fn accept(
        &self,
        stream: &mut Stream,
        opening: &Join,
        own: NodeId,
    ) -> Result<(), HandshakeError> {
        let challenge = challenge()?;
        let session = Session::new(Some(self.secret.clone()), opening, &challenge)?;
        send(stream, challenge).await?;
        let [request, response] = roles(own);
        verify(&session, &request, receive(stream).await?)?;
        send(stream, session.sign(&response, Bytes::new())).await
    }
}

/// They name the accepting node, so that a host at a member's former address cannot relay a proof to another member.
fn roles(acceptor: NodeId) -> [Vec<u8>; 2] {
    ["request", "response"].map(|role| format!("raftline password {role} {:016x}", acceptor.0).into())
}

fn verify(session: &Session, role: &[u8], proof: Join) -> Result<(), HandshakeError> {
    let wrong = |_| HandshakeError::Join("the peer has another password, or has dialed another node".into());
    session.verify(role, proof).map(drop).map_err(wrong)
}
