//! The exchange in which two nodes with `cluster.auto_join` show each other their profiles.
//!
//! It has a short connection of its own, because the handshake rejects the very nodes that need to join. Each side
//! sends a nonce, and then its profile with a MAC over both nonces, so the secret is never sent and a recording cannot
//! be replayed. With TLS, the requester's certificate must name the host that it advertises.
//!
//! An exchange counts as a handshake for the bounds on number, time and frame size. Nothing is decoded before its MAC
//! is verified, and nothing reaches the driver before the requester is authenticated.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use ring::hmac;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, oneshot};

use super::handshake::{HandshakeError, read_packet, unexpected, write_frame};
use super::{Shared, Transport};
use crate::net::{Endpoint, Stream};
use crate::wire::join::{Join, Profile};
use crate::wire::packet::Packet;
use crate::wire::peer::Frame;

const NONCE_BYTES: usize = 16;
/// How many authenticated requests may wait for the driver.
const REQUESTS_MAX: usize = 64;
/// The roles in a MAC, so that a request cannot be reflected as a response.
const REQUEST: &[u8] = b"raftline join request";
const RESPONSE: &[u8] = b"raftline join response";

/// The contents of `cluster.secret_file`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct JoinSecret(Arc<[u8]>);

impl JoinSecret {
    /// A recorded exchange lets an attacker test guesses, so a short secret is no protection.
    pub(crate) const MIN_BYTES: usize = 16;

    /// Ignores surrounding whitespace. Returns `None` if the rest is too short.
    pub(crate) fn new(bytes: &[u8]) -> Option<JoinSecret> {
        let bytes = bytes.trim_ascii();
        (bytes.len() >= JoinSecret::MIN_BYTES).then(|| JoinSecret(bytes.into()))
    }

    /// Takes every byte of a random key.
    pub(super) fn from_key(key: &[u8]) -> JoinSecret {
        JoinSecret(key.into())
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

impl fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecret(redacted)")
    }
}

/// An authenticated node's profile, and the channel for this node's.
pub(crate) type JoinRequest = (Profile, oneshot::Sender<Profile>);

/// What a transport with `cluster.auto_join` has in addition.
#[derive(Clone, Debug)]
pub(super) struct Joins {
    secret: Option<JoinSecret>,
    requests: mpsc::Sender<JoinRequest>,
}

impl Transport {
    /// Starts to serve join exchanges. Without a secret, the transport must use TLS.
    pub(crate) fn accept_joins(&self, secret: Option<JoinSecret>) -> mpsc::Receiver<JoinRequest> {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        self.shared.state().joins = Some(Joins { secret, requests });
        receiver
    }

    /// Exchanges profiles with the node at `address`, within the limit of a handshake once the name is resolved.
    /// The error is for the operator.
    pub(crate) async fn exchange_profiles(&self, address: &str, own: &Profile) -> Result<Profile, String> {
        let resolved = self.shared.resolver().resolve(address).await;
        let endpoint = resolved.map_err(|error| error.to_string())?;
        let exchange = request(&self.shared, &endpoint, own);
        let exchanged = self.shared.limit_handshake(address, exchange).await;
        exchanged.map_err(|error| match error {
            HandshakeError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                "it closed the connection: it is still loading its data, or its release is too old".into()
            }
            error => error.to_string(),
        })
    }
}

/// Authenticates the profiles of one exchange.
pub(super) struct Session {
    secret: Option<JoinSecret>,
    /// The requester's nonce, then the responder's.
    nonces: Vec<u8>,
}

impl Session {
    pub(super) fn new(
        secret: Option<JoinSecret>,
        requester: &Join,
        responder: &Join,
    ) -> Result<Session, HandshakeError> {
        if requester.nonce.len() != NONCE_BYTES || responder.nonce.len() != NONCE_BYTES {
            return Err(HandshakeError::Malformed(format!(
                "a nonce that is not {NONCE_BYTES} bytes long"
            )));
        }
        let nonces = [requester.nonce.as_ref(), responder.nonce.as_ref()].concat();
        Ok(Session { secret, nonces })
    }

    fn message(&self, role: &[u8], profile: &[u8]) -> Vec<u8> {
        [role, self.nonces.as_slice(), profile].concat()
    }

    fn seal(&self, role: &[u8], profile: &Profile) -> Join {
        self.sign(role, profile.encode())
    }

    pub(super) fn sign(&self, role: &[u8], profile: Bytes) -> Join {
        let mac = self.secret.as_ref().map_or_else(Bytes::new, |secret| {
            Bytes::copy_from_slice(hmac::sign(&secret.key(), &self.message(role, &profile)).as_ref())
        });
        Join {
            profile,
            mac,
            ..Join::default()
        }
    }

    /// The start of the MAC of each message that follows the exchange.
    pub(super) fn mac(&self, role: &[u8]) -> hmac::Context {
        let secret = self.secret.clone().unwrap_or_else(|| JoinSecret(Arc::new([])));
        let mut mac = hmac::Context::with_key(&secret.key());
        mac.update(&self.message(&[b"after ", role].concat(), &[]));
        mac
    }

    /// Verifies the MAC in constant time.
    pub(super) fn verify(&self, role: &[u8], join: Join) -> Result<Bytes, String> {
        if let Some(secret) = &self.secret
            && hmac::verify(&secret.key(), &self.message(role, &join.profile), &join.mac).is_err()
        {
            return Err("the shared secrets differ: give all nodes the same cluster.secret_file".into());
        }
        Ok(join.profile)
    }

    /// Verifies the MAC, and then the cluster's name.
    fn open(&self, role: &[u8], join: Join, cluster_name: &str) -> Result<Profile, String> {
        let profile = Profile::decode(self.verify(role, join)?).map_err(|error| error.to_string())?;
        check_name(&profile.cluster_name, cluster_name).map(|()| profile)
    }
}

pub(super) fn check_name(theirs: &str, own: &str) -> Result<(), String> {
    match theirs == own {
        true => Ok(()),
        false => Err(format!(
            "only one of the nodes belongs to cluster {own:?}: check cluster.name"
        )),
    }
}

async fn request(shared: &Shared, endpoint: &Endpoint<'_>, own: &Profile) -> Result<Profile, HandshakeError> {
    let secret = shared
        .state()
        .joins
        .as_ref()
        .and_then(|joins| joins.secret.clone());
    let mut stream = shared.connect(endpoint).await?;
    let opening = challenge()?;
    send(&mut stream, opening.clone()).await?;
    let session = Session::new(secret, &opening, &receive(&mut stream).await?)?;
    send(&mut stream, session.seal(REQUEST, own)).await?;
    let response = receive(&mut stream).await?;
    let opened = session.open(RESPONSE, response, &shared.options.cluster_name);
    opened.map_err(HandshakeError::Join)
}

/// Serves an exchange that began with `opening`. A rejected node is told the reason.
pub(super) async fn respond(
    shared: &Shared,
    mut stream: Stream,
    opening: &Join,
) -> Result<(), HandshakeError> {
    let result = serve(shared, &mut stream, opening).await;
    if let Err(HandshakeError::Join(reason)) = &result {
        reject(&mut stream, reason).await;
    }
    let _ = stream.shutdown().await;
    result
}

pub(super) async fn reject(stream: &mut Stream, reason: &str) {
    let refused = Frame::Refused {
        reason: reason.into(),
        is_stranger: false,
    };
    let _ = write_frame(stream, refused.into()).await;
}

async fn serve(shared: &Shared, stream: &mut Stream, opening: &Join) -> Result<(), HandshakeError> {
    let own = shared.options.node_id;
    let joins = shared.state().joins.clone();
    let Some(Joins { secret, requests }) = joins else {
        return Err(HandshakeError::Join(format!(
            "node {own} does not have cluster.auto_join = true"
        )));
    };
    let has_secret = secret.is_some();
    let challenge = challenge()?;
    let session = Session::new(secret, opening, &challenge)?;
    send(stream, challenge).await?;
    let opened = session.open(REQUEST, receive(stream).await?, &shared.options.cluster_name);
    let profile = opened.map_err(HandshakeError::Join)?;
    check_certificate(stream, &profile, has_secret).map_err(HandshakeError::Join)?;
    let busy = || io::Error::other(format!("node {own} is too busy for a join request"));
    let (reply, response) = oneshot::channel();
    requests.try_send((profile, reply)).map_err(|_| busy())?;
    let response = response.await.map_err(|_| busy())?;
    send(stream, session.seal(RESPONSE, &response)).await
}

fn check_certificate(stream: &Stream, profile: &Profile, has_secret: bool) -> Result<(), String> {
    let Some(certificates) = stream.peer_certificates() else {
        return match has_secret {
            true => Ok(()),
            false => Err("joining needs tls.peer or cluster.secret_file".into()),
        };
    };
    let checked = certificates.check_host(&profile.addresses.peer);
    let checked = checked.and_then(|()| certificates.check_for_clients());
    checked.map_err(|reason| {
        format!(
            "the certificate does not identify node {}: {reason}",
            profile.node_id
        )
    })
}

pub(super) fn challenge() -> io::Result<Join> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce).map_err(|_| io::Error::other("failed to get random bytes"))?;
    Ok(Join {
        nonce: Bytes::copy_from_slice(&nonce),
        ..Join::default()
    })
}

pub(super) async fn send(stream: &mut Stream, join: Join) -> Result<(), HandshakeError> {
    write_frame(stream, Packet::Join(Box::new(join))).await
}

/// The sides take turns, so nothing follows the frame.
pub(super) async fn receive(stream: &mut Stream) -> Result<Join, HandshakeError> {
    match read_packet(stream).await?.0 {
        Packet::Join(join) => Ok(*join),
        Packet::Frame(Frame::Refused { reason, is_stranger }) => {
            Err(HandshakeError::RejectedByPeer { reason, is_stranger })
        }
        other => Err(unexpected(other.name(), "Join")),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::raft::NodeId;
    use crate::transport::{Members, Options};

    const SECRET: &str = "0123456789abcdef";

    fn secret(text: &str) -> Option<JoinSecret> {
        JoinSecret::new(text.as_bytes())
    }

    /// Node 2 sends `own` to node 1. `responder` is node 1's secret, or `None` if it lacks the option.
    async fn exchange(responder: Option<&str>, requester: &str, own: &Profile) -> Result<Profile, String> {
        let start = async |id| {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let options = Options::new("prod", NodeId(id));
            (
                Transport::start(options, listener, Members::default(), 7),
                address,
            )
        };
        let (((first, _events), address), ((second, _more_events), _)) = (start(1).await, start(2).await);
        if let Some(text) = responder {
            let mut requests = first.accept_joins(secret(text));
            tokio::spawn(async move {
                let (profile, reply) = requests.recv().await.unwrap();
                assert_eq!(profile, Profile::example(2));
                reply.send(Profile::example(1)).unwrap();
            });
        }
        second.accept_joins(secret(requester));
        second.exchange_profiles(&address, own).await
    }

    #[tokio::test]
    async fn only_nodes_with_the_option_the_secret_and_the_name_exchange_profiles() {
        let own = Profile::example(2);
        assert_eq!(
            exchange(Some(SECRET), "0123456789abcdef\n", &own).await,
            Ok(Profile::example(1))
        );
        let foreign = Profile {
            cluster_name: "test".into(),
            ..own.clone()
        };
        for (responder, requester, own, reason) in [
            (Some(SECRET), "fedcba9876543210", &own, "secrets differ"),
            (Some(SECRET), "", &own, "secrets differ"),
            (Some(""), "", &own, "needs tls.peer or cluster.secret_file"),
            (None, SECRET, &own, "does not have cluster.auto_join"),
            (Some(SECRET), SECRET, &foreign, "check cluster.name"),
        ] {
            let error = exchange(responder, requester, own).await.unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_profile_cannot_be_replayed_reflected_or_altered() {
        let opening = challenge().unwrap();
        let session = || Session::new(secret(SECRET), &opening, &challenge().unwrap()).unwrap();
        let (first, later) = (session(), session());
        let sealed = first.seal(REQUEST, &Profile::example(2));
        assert!(first.open(REQUEST, sealed.clone(), "prod").is_ok());
        assert!(later.open(REQUEST, sealed.clone(), "prod").is_err());
        assert!(first.open(RESPONSE, sealed.clone(), "prod").is_err());
        let altered = Join {
            profile: Profile::example(3).encode(),
            ..sealed
        };
        assert!(first.open(REQUEST, altered, "prod").is_err());
        assert_eq!(format!("{:?}", secret(SECRET).unwrap()), "JoinSecret(redacted)");
    }
}
