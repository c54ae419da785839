//! Links between the nodes of different shards.
//!
//! A link opens like a join exchange, and then carries one request and its response at a time. Each message is a
//! length, a body, and a MAC that also covers the nonces, the direction and the message's number. Without a secret the
//! key is empty, and the MAC is a checksum. Links have file descriptors of their own, so they displace no member.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ring::hmac;
use subtle::ConstantTimeEq;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::handshake::HandshakeError;
use super::join::{JoinSecret, Session, challenge, check_name, receive, reject, send};
use super::{FRAME_TARGET_BYTES, Shared, Transport, limits};
use crate::base::limits::RELAY_MAX_BYTES;
use crate::base::platform;
use crate::net::{Endpoint, Stream};
use crate::wire::join::Join;
use crate::wire::shards::{decode_hello, encode_hello};

/// The roles in a MAC.
const DIALER: &[u8] = b"raftline shard dialer";
const ACCEPTOR: &[u8] = b"raftline shard acceptor";
const MAC_BYTES: usize = 32;
/// How many messages of more than [`FRAME_TARGET_BYTES`] all links may hold.
const LONG_MESSAGES_MAX: usize = 2;

/// What the transport of a shard has in addition.
#[derive(Debug)]
pub(super) struct ShardPort {
    secret: Option<JoinSecret>,
    accepted: mpsc::UnboundedSender<ShardLink>,
    inbound: Arc<Semaphore>,
    outbound: Arc<Semaphore>,
    long_messages: Arc<Semaphore>,
}

/// An authenticated connection. Drop it after an error or a cancelled call.
pub(crate) struct ShardLink {
    stream: BufStream<Stream>,
    /// For sending and for receiving.
    macs: [hmac::Context; 2],
    messages: u64,
    max_bytes: u32,
    long_messages: Arc<Semaphore>,
    _descriptor: OwnedSemaphorePermit,
}

impl Transport {
    /// Starts to accept links, and to allow dialing them. Call it once.
    pub(crate) fn accept_shards(&self, secret: Option<JoinSecret>) -> mpsc::UnboundedReceiver<ShardLink> {
        // Bounded by the permits that the links hold.
        let (accepted, receiver) = mpsc::unbounded_channel();
        let mut state = self.shared.state();
        let links = limits::shard_links(state.descriptors_max.unwrap_or(usize::MAX), state.members.len());
        state.descriptors_max = state.descriptors_max.map(|max| max - links);
        state.shards = Some(Arc::new(ShardPort {
            secret,
            accepted,
            inbound: Arc::new(Semaphore::new(links - links / 3)),
            outbound: Arc::new(Semaphore::new(links / 3)),
            long_messages: Arc::new(Semaphore::new(LONG_MESSAGES_MAX)),
        }));
        receiver
    }

    /// Opens a link, within the handshake timeout once the name is resolved. The limit does not grow, because the
    /// caller waits for it before it tries another member.
    pub(crate) async fn dial_shard(&self, address: &str) -> io::Result<ShardLink> {
        let endpoint = self.shared.resolver().resolve(address).await?;
        let dialed = timeout(
            self.shared.options.handshake_timeout,
            dial(&self.shared, &endpoint),
        )
        .await;
        dialed
            .unwrap_or(Err(HandshakeError::TimedOut))
            .map_err(io::Error::other)
    }
}

async fn dial(shared: &Shared, endpoint: &Endpoint<'_>) -> Result<ShardLink, HandshakeError> {
    let port = port(shared)?;
    let permit = descriptor(&port.outbound)?;
    let mut stream = shared.connect(endpoint).await?;
    let opening = Join {
        is_shard: true,
        ..challenge()?
    };
    send(&mut stream, opening.clone()).await?;
    let session = Session::new(port.secret.clone(), &opening, &receive(&mut stream).await?)?;
    send(&mut stream, session.sign(DIALER, hello(shared))).await?;
    open(shared, &session, ACCEPTOR, receive(&mut stream).await?).map_err(HandshakeError::Join)?;
    Ok(port.link(
        shared,
        stream,
        [DIALER, ACCEPTOR].map(|role| session.mac(role)),
        permit,
    ))
}

/// Accepts a link that began with `opening`. A rejected node is told the reason.
pub(super) async fn respond(
    shared: &Shared,
    mut stream: Stream,
    opening: &Join,
) -> Result<(), HandshakeError> {
    let admitted = async {
        let (port, challenge) = (port(shared)?, challenge()?);
        let session = Session::new(port.secret.clone(), opening, &challenge)?;
        send(&mut stream, challenge).await?;
        let address =
            open(shared, &session, DIALER, receive(&mut stream).await?).map_err(HandshakeError::Join)?;
        if let Some(certificates) = stream.peer_certificates() {
            let checked = certificates
                .check_host(&address)
                .and_then(|()| certificates.check_for_clients());
            checked.map_err(|why| HandshakeError::Join(format!("the certificate is not a node's: {why}")))?;
        }
        let permit = descriptor(&port.inbound)?;
        send(&mut stream, session.sign(ACCEPTOR, hello(shared))).await?;
        Ok((port, [ACCEPTOR, DIALER].map(|role| session.mac(role)), permit))
    };
    match admitted.await {
        Ok((port, macs, permit)) => drop(port.accepted.send(port.link(shared, stream, macs, permit))),
        Err(HandshakeError::Join(reason)) => {
            reject(&mut stream, &reason).await;
            // Seeds are dialed while they start, which is no incident.
            if port(shared).is_ok() {
                return Err(HandshakeError::Join(format!(
                    "a link from another shard: {reason}"
                )));
            }
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

fn port(shared: &Shared) -> Result<Arc<ShardPort>, HandshakeError> {
    let port = shared.state().shards.clone();
    port.ok_or_else(|| HandshakeError::Join("the node has no slots in its log".into()))
}

fn descriptor(pool: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, HandshakeError> {
    let permit = Arc::clone(pool).try_acquire_owned();
    permit
        .map_err(|_| HandshakeError::Join("too many links between shards: raise the open file limit".into()))
}

fn hello(shared: &Shared) -> Bytes {
    let address = shared
        .state()
        .membership
        .peer(shared.options.node_id)
        .map(String::from);
    encode_hello(shared.options.cluster_name.clone(), address.unwrap_or_default())
}

/// Returns the other side's peer address.
fn open(shared: &Shared, session: &Session, role: &[u8], join: Join) -> Result<String, String> {
    let (name, address) = decode_hello(session.verify(role, join)?).map_err(|error| error.to_string())?;
    check_name(&name, &shared.options.cluster_name).map(|()| address)
}

impl ShardPort {
    fn link(
        &self,
        shared: &Shared,
        stream: Stream,
        macs: [hmac::Context; 2],
        permit: OwnedSemaphorePermit,
    ) -> ShardLink {
        ShardLink {
            stream: BufStream::with_capacity(2048, 2048, stream),
            macs,
            messages: 0,
            max_bytes: shared.options.frame_max_bytes.min(RELAY_MAX_BYTES as u32),
            long_messages: Arc::clone(&self.long_messages),
            _descriptor: permit,
        }
    }
}

impl ShardLink {
    /// What a message takes in addition to its body.
    pub(crate) const FRAMING_BYTES: usize = 4 + MAC_BYTES;

    pub(crate) fn is_closed(&self) -> bool {
        platform::has_hung_up(self.stream.get_ref().socket())
    }

    pub(crate) async fn send(&mut self, body: &[u8]) -> io::Result<()> {
        let mut mac = self.macs[0].clone();
        self.stream
            .write_u32(body.len().try_into().map_err(io::Error::other)?)
            .await?;
        for chunk in body.chunks(FRAME_TARGET_BYTES) {
            self.stream.write_all(chunk).await?;
            absorb(&mut mac, chunk).await;
        }
        let tag = self.finish(mac);
        self.stream.write_all(tag.as_ref()).await?;
        self.stream.flush().await
    }

    /// A long body comes with a permit, which the caller holds until it has processed the body.
    pub(crate) async fn receive(&mut self) -> io::Result<(Bytes, Option<OwnedSemaphorePermit>)> {
        let len = self.stream.read_u32().await?;
        if len > self.max_bytes {
            return Err(io::Error::other(format!("a message of {len} bytes is too long")));
        }
        let permit = match len as usize > FRAME_TARGET_BYTES {
            true => Arc::clone(&self.long_messages).acquire_owned().await.ok(),
            false => None,
        };
        let (mut mac, mut body, mut tag) = (self.macs[1].clone(), vec![0; len as usize], [0; MAC_BYTES]);
        for chunk in body.chunks_mut(FRAME_TARGET_BYTES) {
            self.stream.read_exact(chunk).await?;
            absorb(&mut mac, chunk).await;
        }
        self.stream.read_exact(&mut tag).await?;
        match self.finish(mac).as_ref().ct_eq(&tag).into() {
            true => Ok((body.into(), permit)),
            false => Err(io::Error::other("a message was altered in transit")),
        }
    }

    fn finish(&mut self, mut mac: hmac::Context) -> hmac::Tag {
        self.messages += 1;
        mac.update(&self.messages.to_be_bytes());
        mac.sign()
    }
}

/// Yields within a long message, because the driver shares this thread.
async fn absorb(mac: &mut hmac::Context, chunk: &[u8]) {
    mac.update(chunk);
    if chunk.len() == FRAME_TARGET_BYTES {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::raft::NodeId;
    use crate::transport::{EventReceiver, Members, Options};

    const SECRET: &str = "0123456789abcdef";

    struct End {
        transport: Transport,
        address: String,
        links: mpsc::UnboundedReceiver<ShardLink>,
        _events: EventReceiver,
    }

    async fn start(name: &str, secret: &str, descriptors: usize) -> End {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (transport, _events) =
            Transport::start(Options::new(name, NodeId(1)), listener, Members::default(), 7);
        transport.limit_descriptors(descriptors);
        let links = transport.accept_shards(JoinSecret::new(secret.as_bytes()));
        End {
            transport,
            address,
            links,
            _events,
        }
    }

    #[tokio::test]
    async fn a_link_needs_the_name_and_the_secret() {
        let acceptor = start("prod", SECRET, 1000).await;
        for (name, secret, reason) in [("test", SECRET, "cluster.name"), ("prod", "", "secrets differ")] {
            let dialer = start(name, secret, 1000).await;
            for (from, to) in [(&dialer, &acceptor), (&acceptor, &dialer)] {
                let error = from.transport.dial_shard(&to.address).await.err().unwrap();
                assert!(error.to_string().contains(reason), "{error}");
            }
        }
    }

    #[tokio::test]
    async fn a_repeated_or_oversized_message_is_rejected() {
        let mut end = start("prod", SECRET, 1000).await;
        let mut dialed = end.transport.dial_shard(&end.address).await.unwrap();
        let mut accepted = end.links.recv().await.unwrap();
        dialed.send(b"a").await.unwrap();
        assert_eq!(accepted.receive().await.unwrap().0, "a");
        dialed.messages -= 1;
        dialed.send(b"a").await.unwrap();
        assert!(accepted.receive().await.is_err());
        dialed.stream.get_mut().write_u32(u32::MAX).await.unwrap();
        assert!(
            accepted
                .receive()
                .await
                .unwrap_err()
                .to_string()
                .contains("too long")
        );
    }

    #[tokio::test]
    async fn links_are_bounded_and_leave_the_port_open() {
        let (acceptor, dialer) = (start("prod", "", 200).await, start("prod", "", 1000).await);
        let mut links = Vec::new();
        let error = loop {
            match dialer.transport.dial_shard(&acceptor.address).await {
                Ok(link) => links.push(link),
                Err(error) => break error.to_string(),
            }
        };
        assert!(error.contains("rejected by the peer: too many links"), "{error}");
        assert!(links.len() > acceptor.transport.shared.state().inbound_limits().connections);
    }
}
