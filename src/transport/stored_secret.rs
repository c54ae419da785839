//! The secret that the members store, with which they admit each other while their configured secrets or passwords
//! differ.
//!
//! It is never in the log or the state, so no snapshot, backup or history has it. A node that has one sends it to each
//! member that it has connected to, and again when it changes. The recipient keeps the greater of the two, so all
//! members converge on the latest generation. No node sends it in response to a request.
//!
//! It has a short connection of its own, which begins with the exchange of `password`. The secret of that exchange
//! then encrypts and signs it.

use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::handshake::HandshakeError;
use super::join::{JoinSecret, Session, receive, send};
use super::{PeerPassword, Shared, Transport};
use crate::base::lock;
use crate::net::Stream;
use crate::raft::NodeId;
use crate::wire::join::Join;

/// In place of the profile in the first frame.
pub(super) const OPENING: &[u8] = b"secret";

/// The roles in a MAC.
const PAD: &[u8] = b"raftline secret pad";
const OFFER: &[u8] = b"raftline secret offer";
const RECEIPT: &[u8] = b"raftline secret receipt";

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// One generation of the secret. Random keys order those that two nodes have created at the same time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Secret {
    generation: u64,
    key: [u8; 32],
}

impl Secret {
    fn after(previous: Option<Secret>) -> io::Result<Secret> {
        let generation = previous.map_or(Some(1), |previous| previous.generation.checked_add(1));
        let generation =
            generation.ok_or_else(|| io::Error::other("the secret has no further generation"))?;
        let mut key = [0; 32];
        getrandom::fill(&mut key)?;
        Ok(Secret { generation, key })
    }

    /// The generation in 8 big-endian bytes, and then the key.
    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.generation.to_be_bytes().as_slice(), &self.key].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Secret> {
        let (generation, key) = bytes.split_first_chunk()?;
        Some(Secret {
            generation: u64::from_be_bytes(*generation),
            key: key.try_into().ok()?,
        })
    }

    /// Encrypts or decrypts the key. A session has new nonces, so no pad is used twice.
    fn masked(mut self, session: &Session) -> Secret {
        let pad = session.mac(PAD).sign();
        (self.key.iter_mut().zip(pad.as_ref())).for_each(|(byte, pad)| *byte ^= pad);
        self
    }
}

/// Makes a secret durable. It may block.
type Save = Box<dyn FnMut(&Secret) -> io::Result<()> + Send>;

/// This node's copy. The node uses a secret only once it is durable.
pub(crate) struct StoredSecret {
    current: watch::Sender<Option<Secret>>,
    save: Mutex<Save>,
}

impl fmt::Debug for StoredSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredSecret(redacted)")
    }
}

impl StoredSecret {
    pub(crate) fn new(current: Option<Secret>, save: Save) -> Arc<StoredSecret> {
        Arc::new(StoredSecret {
            current: watch::Sender::new(current),
            save: Mutex::new(save),
        })
    }

    fn current(&self) -> Option<Secret> {
        *self.current.borrow()
    }

    pub(super) fn key(&self) -> Option<JoinSecret> {
        self.current().map(|secret| JoinSecret::from_key(&secret.key))
    }

    /// Creates the cluster's first secret, unless this node has one.
    pub(crate) async fn create(self: Arc<Self>) {
        let first = |current: Option<Secret>| current.map_or_else(|| Secret::after(None), Ok);
        while let Err(error) = self.replace(first).await {
            tracing::warn!(%error, "cannot store the members' secret; retrying");
            sleep(10 * RETRY_INTERVAL).await;
        }
    }

    /// Stores the result of `next` for the current secret.
    async fn replace(
        self: &Arc<Self>,
        next: impl FnOnce(Option<Secret>) -> io::Result<Secret> + Send + 'static,
    ) -> io::Result<Secret> {
        let stored = Arc::clone(self);
        let replace = move || {
            let mut save = lock(&stored.save);
            let secret = next(stored.current())?;
            save(&secret)?;
            if (stored.current).send_if_modified(|current| current.replace(secret) != Some(secret)) {
                tracing::info!(generation = secret.generation, "stored the members' secret");
            }
            Ok(secret)
        };
        spawn_blocking(replace).await?
    }
}

/// Why a rotation has not reached every member.
#[derive(Debug)]
pub(crate) enum RotationError {
    /// Nothing was changed.
    Rejected(String),
    /// The members that have the new secret keep sending it to the others.
    Incomplete(String),
}

impl Transport {
    /// Replaces the secret, and waits until every member has stored the new one.
    ///
    /// The members must have the same password. Otherwise the secret is all that they share, and this node could not
    /// reach them once it has replaced it.
    pub(crate) async fn rotate_secret(&self) -> Result<(), RotationError> {
        let stored = self.shared.password.stored.as_ref();
        let Some((stored, current)) = stored.and_then(|stored| Some((stored, stored.current()?))) else {
            return Err(RotationError::Rejected(
                "this node stores no secret: only members without tls.peer do, if they have cluster.secret_file or run \
                 as redis-server".into(),
            ));
        };
        self.offer_to_all(current).await.map_err(|failure| {
            RotationError::Rejected(format!(
                "{failure}. All members must be running, with the same secret, or password and users"
            ))
        })?;
        let failed = |error| RotationError::Rejected(format!("cannot store a new secret: {error}"));
        let secret = stored.replace(Secret::after).await.map_err(failed)?;
        self.offer_to_all(secret).await.map_err(RotationError::Incomplete)
    }

    /// Proves only the password.
    async fn offer_to_all(&self, secret: Secret) -> Result<(), String> {
        let password = PeerPassword {
            stored: None,
            ..self.shared.password.clone()
        };
        let offer = async |peer: NodeId| {
            let offered = offer(&self.shared, &password, peer, secret).await;
            offered.map_err(|error| format!("node {peer} has not confirmed the secret: {error}"))
        };
        let peers = Vec::from_iter(self.shared.state().members.keys().copied());
        join_all(peers.into_iter().map(offer)).await.into_iter().collect()
    }
}

/// Sends each secret of this node to a member, until the task is aborted.
pub(super) async fn share(shared: Arc<Shared>, peer: NodeId) {
    let Some(stored) = &shared.password.stored else {
        return;
    };
    let mut secrets = stored.current.subscribe();
    loop {
        let secret = *secrets.borrow_and_update();
        if let Some(secret) = secret
            && let Err(error) = offer(&shared, &shared.password, peer, secret).await
            && !matches!(error, HandshakeError::RejectedByPeer { .. })
        {
            tracing::debug!(%peer, %error, "cannot send the members' secret; retrying");
            sleep(RETRY_INTERVAL).await;
        } else if secrets.changed().await.is_err() {
            return;
        }
    }
}

/// Returns once the member has stored this secret or a greater one. A member that stores none rejects the offer.
async fn offer(
    shared: &Shared,
    password: &PeerPassword,
    peer: NodeId,
    secret: Secret,
) -> Result<(), HandshakeError> {
    let address = shared
        .state()
        .members
        .get(&peer)
        .map(|member| member.address.clone());
    let address = address.ok_or_else(|| io::Error::other("it is no longer a member"))?;
    let exchange = async {
        let mut stream = shared
            .connect(&shared.resolver().resolve(&address).await?)
            .await?;
        let session = password.dial(&mut stream, OPENING, peer).await?;
        send(
            &mut stream,
            session.sign(OFFER, secret.masked(&session).encode().into()),
        )
        .await?;
        let receipt = session.verify(RECEIPT, receive(&mut stream).await?);
        receipt.map(drop).map_err(HandshakeError::Join)
    };
    shared.limit_handshake(&address, exchange).await
}

/// Serves an exchange that began with `opening`.
pub(super) async fn respond(
    shared: &Shared,
    stored: &Arc<StoredSecret>,
    mut stream: Stream,
    opening: &Join,
) -> Result<(), HandshakeError> {
    let (password, own) = (&shared.password, shared.options.node_id);
    let session = password.accept(&mut stream, opening, own).await?;
    let offered = session.verify(OFFER, receive(&mut stream).await?);
    let offered = Secret::decode(&offered.map_err(HandshakeError::Join)?);
    let offered = offered.ok_or_else(|| HandshakeError::Malformed("a secret of the wrong length".into()))?;
    let offered = offered.masked(&session);
    let greater = move |current: Option<Secret>| Ok(current.map_or(offered, |current| current.max(offered)));
    stored.replace(greater).await?;
    send(&mut stream, session.sign(RECEIPT, Bytes::new())).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::join::challenge;

    #[test]
    fn a_key_is_readable_only_in_its_session() {
        let (secret, opening) = (Secret::after(None).unwrap(), challenge().unwrap());
        let session = || {
            let password = Some(JoinSecret::from_key(b"password"));
            Session::new(password, &opening, &challenge().unwrap()).unwrap()
        };
        let (own, other) = (session(), session());
        let sent = Secret::decode(&secret.masked(&own).encode()).unwrap();
        assert!(sent.key != secret.key && sent.masked(&other) != secret);
        assert!(sent.masked(&own) == secret);
        assert!(Secret::decode(&secret.encode()[1..]).is_none());
    }

    #[tokio::test]
    async fn a_secret_that_is_not_durable_is_not_used() {
        let first = Secret::after(None).unwrap();
        let stored = StoredSecret::new(Some(first), Box::new(|_| Err(io::ErrorKind::StorageFull.into())));
        assert!(stored.replace(Secret::after).await.is_err());
        assert!(stored.current() == Some(first));
    }
}
