//! Long-lived connections between nodes. Sending never blocks, and all input arrives as one stream of events.
//!
//! Every node dials every other member, so each pair of nodes has two connections. A node sends its requests on the
//! connection that it dialed, and the responses return on the same one. A peer that dials again has lost its old
//! connection, so the new one replaces it.
//!
//! A connection starts with a `handshake` that checks the version, the cluster and both node ids. After that, each
//! request has an id that its response repeats, and responses arrive in any order. [`Transport::send`] drops a Raft
//! message if the queue is full, because Raft resends. Forwarded commands are calls ([`Transport::call`]): each ends in
//! exactly one event, which distinguishes "never sent" from "possibly executed". Small frames overtake large ones
//! (`outbox`, `parts`). The dialing side pings an idle peer, and both sides use TCP keepalive (`connection`). A lost
//! connection is redialed after a backoff (`peer`). Inbound connections are trusted only after the handshake, and
//! limited both before and after it (`inbound`).
//!
//! A peer that floods, stalls or violates the protocol affects only its own connection. Its frames queue fairly with
//! those of other peers (`event`), lengths are checked before memory is allocated (`codec`), and a malformed or corrupt
//! frame closes the connection.
//!
//! Reading order: `event`, `connection`, `outbox`, `shortcut`, `parts`, `slow_frames`, `calls`, `members`, `handshake`,
//! `peer`, `patience`, `inbound`, `existence`, `join`, `password`, `stored_secret`, `shards`.
//!
//! Memory: `events_max_bytes` for queued events. Each connection has two lanes of `queue_max_bytes` (four times that
//! for replies), `calls_max` calls, and buffers for about four frames of the maximum size plus 320 KiB. `inbound` and
//! the membership limit the number of connections. Only two connections of non-members may receive frames longer than
//! 512 KiB. `wire::limits` bounds what decoding a frame allocates.

mod calls;
mod codec;
mod connection;
mod event;
mod existence;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod handshake;
mod inbound;
mod incidents;
mod join;
mod limits;
mod members;
mod outbox;
mod parts;
mod password;
mod patience;
mod peer;
mod restored;
mod shards;
mod shortcut;
mod slow_frames;
mod stored_secret;
mod yielding;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::connection::{End, Link};
pub(crate) use self::event::EventReceiver;
use self::event::EventSender;
pub use self::event::{CallError, CallId, Event};
pub(crate) use self::existence::respond_while_loading;
use self::handshake::Identity;
pub(crate) use self::join::{JoinRequest, JoinSecret};
use self::limits::InboundLimits;
pub(crate) use self::limits::SHARD_LINKS_MAX;
pub use self::members::{Claim, Members, Refusal};
pub(crate) use self::password::PeerPassword;
use self::peer::{Dialer, Member};
pub(crate) use self::restored::Restored;
pub(crate) use self::shards::ShardLink;
pub(crate) use self::stored_secret::{RotationError, Secret, StoredSecret};
use crate::base::words::nonzero;
use crate::base::{counter::Counter, lock};
use crate::kv::FeatureLevel;
use crate::net::{LogLimit, Resolver, SocketOptions, Tls};
use crate::raft::{Envelope, Index, LeaseEnvelope, NodeId, Term};
use crate::wire::checksum::Mismatch;
pub use crate::wire::join::Profile;
pub use crate::wire::member::{Release, Report};
use crate::wire::packet::Packet;
pub(crate) use crate::wire::peer::ClusterId;
use crate::wire::peer::{Frame, HANDSHAKE_MAX_BYTES};

/// The target size of a frame with many entries, which is the size of one socket write. An AppendEntries should stay
/// below it, but always carries at least one entry.
pub(crate) const FRAME_TARGET_BYTES: usize = outbox::BATCH_BYTES;

/// A generous bound on the bytes that a frame needs in addition to its entry.
const FRAME_OVERHEAD_BYTES: usize = 4096;

/// How long [`Transport::shutdown`] waits for queued frames to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// How many unsent bytes the kernel may buffer; see [`SocketOptions`].
const UNSENT_MAX_BYTES: u32 = 128 * 1024;

/// The settings of a [`Transport`].
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The cluster's name. Nodes with a different one are rejected.
    pub cluster_name: String,
    /// The cluster's id, once this node knows it.
    pub cluster_id: Option<ClusterId>,
    /// This node.
    pub node_id: NodeId,
    /// A random number generated when the data directory was created.
    pub incarnation: u64,
    /// The longest frame that this node accepts; at least 4096. [`frame_max_bytes`] computes the required value.
    pub frame_max_bytes: u32,
    /// How many bytes may wait in each of the two lanes of a connection.
    pub queue_max_bytes: usize,
    /// How many frames may wait in each of the two lanes of a connection.
    pub queue_max_frames: usize,
    /// The maximum number of pending calls per connection.
    pub calls_max: usize,
    /// How many bytes of events may wait for the driver.
    pub events_max_bytes: usize,
    /// How long connecting and the handshake may take together at first. The DNS lookup does not count. After a slow
    /// attempt, and on the accepting node, the limit is up to eight times as long.
    pub handshake_timeout: Duration,
    /// How long a dialed connection may be silent before this node pings the peer. Must not be 0.
    pub ping_interval: Duration,
    /// How long the peer may stay silent after a ping before the connection is closed.
    pub ping_timeout: Duration,
    /// The idle time before the kernel sends keepalive probes, on both sides; at least 1 s.
    pub keepalive: Duration,
    /// How long bytes that were sent may stay unacknowledged by the peer's kernel.
    pub user_timeout: Duration,
    /// This node's certificate and the CAs that it trusts; `None` without TLS.
    pub tls: Option<Tls>,
    /// The initial delay before redialing.
    pub backoff_min: Duration,
    /// The maximum delay before redialing.
    pub backoff_max: Duration,
}

impl Options {
    /// The defaults, for entries of up to 1 MiB.
    pub(crate) fn new(cluster_name: &str, node_id: NodeId) -> Options {
        Options {
            cluster_name: cluster_name.to_owned(),
            cluster_id: None,
            node_id,
            incarnation: 0,
            frame_max_bytes: frame_max_bytes(1024 * 1024),
            queue_max_bytes: 16 * 1024 * 1024,
            queue_max_frames: 65_536,
            calls_max: 65_536,
            events_max_bytes: 16 * 1024 * 1024,
            handshake_timeout: Duration::from_secs(2),
            ping_interval: Duration::from_secs(5),
            ping_timeout: Duration::from_secs(5),
            keepalive: Duration::from_secs(5),
            user_timeout: Duration::from_secs(15),
            tls: None,
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
        }
    }

    fn check(&self) {
        let limit = self.frame_max_bytes as usize;
        assert!(
            limit >= HANDSHAKE_MAX_BYTES,
            "the frame limit must be at least 4096 bytes"
        );
        assert!(
            self.keepalive >= Duration::from_secs(1),
            "the kernel counts keepalive in whole seconds"
        );
        assert!(
            !self.ping_interval.is_zero(),
            "pings without a pause would be a polling loop"
        );
        assert!(self.node_id.0 > 0, "node ids start at 1");
    }

    fn socket(&self) -> SocketOptions {
        SocketOptions {
            keepalive: self.keepalive,
            user_timeout: Some(self.user_timeout),
            unsent_max_bytes: Some(UNSENT_MAX_BYTES),
        }
    }
}

/// The frame limit needed for entries of up to `entry_max_bytes`: 256 KiB, the largest entry, and some overhead.
pub(crate) const fn frame_max_bytes(entry_max_bytes: usize) -> u32 {
    let bytes = FRAME_TARGET_BYTES + FRAME_OVERHEAD_BYTES + entry_max_bytes;
    if bytes > u32::MAX as usize {
        u32::MAX
    } else {
        bytes as u32
    }
}

/// Monotonic counters since the transport started.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Connections that completed their handshake. Without failures, there are two per peer: one in each direction.
    pub connections_opened: Counter,
    /// Frames received after handshakes.
    pub frames_in: Counter,
    /// Frames written after handshakes.
    pub frames_out: Counter,
    /// Bytes received after handshakes.
    pub bytes_in: Counter,
    /// Bytes written after handshakes.
    pub bytes_out: Counter,
    /// Messages and responses dropped because there was no connection, the queue was full, or they were too large for
    /// the peer.
    pub sends_dropped: Counter,
    /// Inbound connections that were rejected: wrong cluster, wrong node, handshake timeout, or too many connections.
    pub handshakes_refused: Counter,
    /// Connections closed because of invalid input.
    pub malformed_frames: Counter,
    /// Responses that match no request on their connection, because they are late or belong to an earlier connection.
    pub answers_unmatched: Counter,
}

/// This node's connections to all other nodes. Dropping it closes them immediately.
#[derive(Debug)]
pub(crate) struct Transport {
    shared: Arc<Shared>,
    _kill: DropGuard,
}

/// What all connections share.
#[derive(Debug)]
struct Shared {
    options: Options,
    password: PeerPassword,
    seed: u64,
    counters: Counters,
    corrupt_frames: Counter,
    /// Permits for non-members to send long frames.
    long_frames: Arc<Semaphore>,
    events: EventSender,
    log_rejected: LogLimit,
    log_join_rejected: LogLimit,
    log_duplicate: LogLimit,
    log_malformed: LogLimit,
    log_too_large: LogLimit,
    next_request_id: AtomicU64,
    next_connection: AtomicU64,
    state: Mutex<State>,
    /// Cancelled when this empty node learns that its cluster exists.
    cluster_exists: CancellationToken,
    tasks: TaskTracker,
    /// Starts a graceful shutdown: open no new connections, write what is queued, and close.
    drain: CancellationToken,
    /// Closes all connections immediately.
    kill: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    cluster_id: Option<ClusterId>,
    /// The feature level that a peer must support.
    required_level: u32,
    /// Decides which peers are admitted.
    membership: Arc<Members>,
    /// The members that this node dials.
    members: BTreeMap<NodeId, Arc<Member>>,
    /// The newest connection that each node has dialed.
    inbound: BTreeMap<NodeId, Arc<Link>>,
    /// One token per inbound handshake, oldest first. It is cancelled when the handshake ends or is evicted.
    handshakes: VecDeque<CancellationToken>,
    /// The file descriptor budget, if there is one.
    descriptors_max: Option<usize>,
    incidents: incidents::Incidents,
    resolver: Resolver,
    handshake_limits: patience::Limits,
    /// Set with `cluster.auto_join`.
    joins: Option<join::Joins>,
    /// Set once the cluster is a shard.
    shards: Option<Arc<shards::ShardPort>>,
}

impl Transport {
    #[cfg(test)]
    fn start(
        options: Options,
        listener: TcpListener,
        members: Members,
        seed: u64,
    ) -> (Transport, EventReceiver) {
        Transport::start_on(options, Some(listener), PeerPassword::default(), members, seed)
    }

    /// Accepts connections from any `listener`, and dials all other members. `seed` determines the backoff jitter. Must
    /// be called within a Tokio runtime. Panics if an option is outside its documented range.
    pub(crate) fn start_on(
        options: Options,
        listener: Option<TcpListener>,
        password: PeerPassword,
        members: Members,
        seed: u64,
    ) -> (Transport, EventReceiver) {
        options.check();
        let (events, receiver) = event::queue(options.events_max_bytes);
        let kill = CancellationToken::new();
        let state = State {
            cluster_id: options.cluster_id,
            required_level: FeatureLevel::FLOOR.0,
            ..State::default()
        };
        let shared = Arc::new(Shared {
            options,
            password,
            seed,
            counters: Counters::default(),
            corrupt_frames: Counter::default(),
            long_frames: Arc::new(Semaphore::new(codec::LONG_FRAME_PERMITS)),
            events,
            log_rejected: LogLimit::default(),
            log_join_rejected: LogLimit::default(),
            log_duplicate: LogLimit::default(),
            log_malformed: LogLimit::default(),
            log_too_large: LogLimit::default(),
            next_request_id: AtomicU64::new(1),
            next_connection: AtomicU64::new(1),
            state: Mutex::new(state),
            cluster_exists: CancellationToken::new(),
            tasks: TaskTracker::new(),
            drain: kill.child_token(),
            kill: kill.clone(),
        });
        if let Some(listener) = listener {
            shared.tasks.spawn(inbound::accept(Arc::clone(&shared), listener));
        }
        let transport = Transport {
            shared,
            _kill: kill.drop_guard(),
        };
        transport.set_members(members);
        (transport, receiver)
    }

    /// Accepts only as many connections as keep the transport within this number of file descriptors.
    pub(crate) fn limit_descriptors(&self, max: usize) {
        self.shared.state().descriptors_max = Some(max);
    }

    /// Replaces the members that are dialed and that handshakes are checked against. Closes the connections dialed to
    /// nodes that were removed or have moved, and all connections with a member whose data directory is not the one
    /// bound to it. A connection that a removed node has dialed stays open.
    pub(crate) fn set_members(&self, members: Members) {
        let own = self.shared.options.node_id;
        let members = Arc::new(members);
        let others = members.peers().filter(|(id, _)| *id != own);
        let peers: BTreeMap<NodeId, String> = others.map(|(id, peer)| (id, peer.to_owned())).collect();
        let mut state = self.shared.state();
        let before = std::mem::replace(&mut state.membership, Arc::clone(&members));
        state.members.retain(|id, member| {
            let stays = peers.get(id) == Some(&member.address);
            if !stays {
                member.removed.cancel();
            } else if before.is_bound(*id) && !members.is_bound(*id) {
                // A readmitted member without a membership does not dial this node.
                member.is_up.notify_one();
            }
            stays
        });
        for (id, address) in peers {
            state.members.entry(id).or_insert_with(|| {
                let member = Arc::new(Member {
                    address,
                    removed: self.shared.kill.child_token(),
                    ..Member::default()
                });
                self.shared
                    .tasks
                    .spawn(Dialer::new(&self.shared, id, &member).run());
                member
            });
        }
        drop(state);
        self.shared.close_unfit();
    }

    /// Sets the cluster's id once this node has learned it. Later handshakes include it, and connections with nodes of
    /// another cluster are closed.
    pub(crate) fn set_cluster_id(&self, id: ClusterId) {
        self.shared.state().cluster_id = Some(id);
        self.shared.close_unfit();
        let links = self.shared.state().links();
        links.iter().for_each(|link| link.announce(id));
    }

    /// The cluster's id, once this node knows it.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.shared.cluster_id()
    }

    /// From now on, rejects peers that do not support this feature level, and closes existing connections to them.
    pub(crate) fn require_level(&self, level: u32) {
        self.shared.state().required_level = level;
        self.shared.close_unfit();
    }

    /// Sends this node's health to a peer, on the dialed connection or else on the inbound one. Returns `false` if
    /// there is no connection, or if its queue is full.
    pub(crate) fn report(&self, to: NodeId, report: Report) -> bool {
        let link = {
            let state = self.shared.state();
            state.dialed(to).or_else(|| state.inbound.get(&to).cloned())
        };
        link.is_some_and(|link| link.push(0, Packet::Report(report)))
    }

    /// Sends a message about a read lease or commits in memory on the connection of the related Raft messages: the one
    /// that the leader or the candidate has dialed. It may be lost.
    pub(crate) fn send_lease(&self, envelope: LeaseEnvelope) {
        let link = match envelope.message.is_dialed() {
            true => self.shared.state().dialed(envelope.to),
            false => self.shared.state().inbound.get(&envelope.to).cloned(),
        };
        let packet = Packet::Lease(envelope.term, envelope.message);
        self.shared
            .count_drop(link.is_some_and(|link| link.send(0, packet, &self.shared.counters)));
    }

    /// Sends a Raft message without blocking. A request uses the connection that this node dialed, and gets a new
    /// `request_id` in place of the envelope's. A response uses the newest connection that the recipient dialed.
    /// Returns `false` if the message was dropped because there is no connection or its queue is full.
    pub(crate) fn send(&self, envelope: Envelope) -> bool {
        let Envelope {
            to,
            term,
            request_id,
            message,
            ..
        } = envelope;
        let (link, request_id) = if message.is_request() {
            (self.shared.state().dialed(to), self.shared.new_request_id())
        } else {
            (self.shared.state().inbound.get(&to).cloned(), request_id)
        };
        self.shared.count_drop(
            link.is_some_and(|link| {
                link.send(request_id, Frame::Raft { term, message }, &self.shared.counters)
            }),
        )
    }

    /// Forwards a command to the node that is believed to lead in `term`. Returns `false`, and produces no event, if
    /// there is no connection or its queue is full. Otherwise exactly one [`Event::Answer`] with `token` follows,
    /// unless the call is cancelled first. Commands to one node arrive in call order. Pending calls must have distinct
    /// tokens.
    pub(crate) fn call(&self, to: NodeId, term: Term, token: u64, command: Bytes, deadline: Instant) -> bool {
        let frame = Frame::Forward { term, command };
        let request_id = self.shared.new_request_id();
        let link = self.shared.state().dialed(to);
        link.is_some_and(|link| link.push_call(request_id, frame, token, deadline))
    }

    /// Cancels a call. No event follows unless one is already queued, and a command that has not been written is
    /// dropped. Does nothing if the call has ended.
    pub(crate) fn cancel(&self, token: u64) {
        let links = self.shared.state().links();
        // Stops at the first connection that has the call.
        let _ = links.iter().any(|link| link.cancel(token));
    }

    /// Resets the connection that this node has dialed, so that the kernel sends no more of it. A new one follows.
    pub(crate) fn abort(&self, peer: NodeId) {
        let link = self.shared.state().dialed(peer);
        link.inspect(|link| link.abort());
    }

    /// Responds to a peer's call. Returns `false` if the reply was dropped because the call's connection has ended or
    /// its queue is full. The peer then sees a lost connection or a timeout.
    pub(crate) fn answer(&self, id: CallId, reply: Bytes) -> bool {
        let link = self.shared.state().inbound.get(&id.peer).cloned();
        let link = link.filter(|link| link.number == id.connection);
        self.shared
            .count_drop(link.is_some_and(|link| link.push(id.request_id, Frame::ForwardResponse { reply })))
    }

    /// Sends all connected members the hash of this node's state after the entry at `index`. It is not resent.
    pub(crate) fn tell_state_hash(&self, index: Index, hash: u64) {
        let links = self.shared.state().all_dialed();
        for link in links {
            self.shared
                .count_drop(link.push(0, Frame::StateHash { index, hash }));
        }
    }

    /// Whether the connection that this node dials to `peer` is established.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.shared.state().dialed(peer).is_some()
    }

    /// Returns the counters.
    pub(crate) fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// The number of frames that failed their checksum. They also count in [`Counters::malformed_frames`].
    pub(crate) fn corrupt_frames(&self) -> u64 {
        self.shared.corrupt_frames.load()
    }

    /// Stops dialing and accepting, writes queued frames for at most half a second, and closes all connections. Pending
    /// calls fail as if their connection had broken. Returns when the last task has ended.
    pub(crate) async fn shutdown(&self) {
        self.shared.drain.cancel();
        self.shared.tasks.close();
        if timeout(FLUSH_TIMEOUT, self.shared.tasks.wait()).await.is_err() {
            self.shared.kill.cancel();
            self.shared.tasks.wait().await;
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.state().cluster_id
    }

    fn identity(&self) -> Identity {
        let state = self.state();
        Identity {
            required_level: state.required_level,
            ..Identity::new(&self.options, state.cluster_id, Arc::clone(&state.membership))
        }
    }

    /// The identity for a handshake with a peer that has proved no password.
    fn identity_without_proof(&self) -> Identity {
        Identity {
            unproven_from_level: (self.password.secret.as_ref()).map(|_| self.password.required_from_level),
            ..self.identity()
        }
    }

    /// Tells the driver why there is no connection to a member, unless it already knows. Does nothing while there is
    /// one: either another process used the member's id, or the member has restarted unnoticed and will dial again.
    async fn report_refusal(&self, peer: NodeId, refusal: Refusal) {
        let member = {
            let state = self.state();
            let unconnected = state.members.get(&peer).filter(|_| state.dialed(peer).is_none());
            unconnected.cloned()
        };
        let Some(member) = member else {
            return;
        };
        let known = lock(&member.refusal).replace(refusal.clone());
        if known.as_ref() != Some(&refusal) {
            // A driver that has stopped never frees capacity, and waiting for it must not block shutdown.
            tokio::select! {
                () = self.kill.cancelled() => {}
                permit = self.events.reserve_event() => self.events.push(Event::Refused { peer, refusal }, permit),
            }
        }
    }

    fn new_request_id(&self) -> u64 {
        self.next_request_id.fetch_add(1, Ordering::Relaxed)
    }

    fn count_drop(&self, sent: bool) -> bool {
        if !sent {
            self.counters.sends_dropped.add(1);
        }
        sent
    }

    fn fail_call(&self, token: u64, error: CallError) {
        self.events.push(
            Event::Answer {
                token,
                result: Err(error),
            },
            None,
        );
    }

    /// Closes a connection whose peer is no longer acceptable, given what either side has learned since the handshake.
    fn close_if_unfit(&self, link: &Link) {
        let us = self.identity();
        if let Err(reason) = us.check_peer(&link.peer, link.peer_cluster_id()) {
            tracing::warn!(peer = %link.peer.claim.node_id, reason, "closing the connection");
            link.close.cancel();
        } else if us.members.refuses_wiped(&link.peer.claim) {
            link.close.cancel();
        }
    }

    fn close_unfit(&self) {
        let links = self.state().links();
        links.iter().for_each(|link| self.close_if_unfit(link));
    }

    /// Counts and logs the end of a connection if a bad frame caused it.
    fn on_end(&self, from: &str, end: &End) {
        match end {
            End::Corrupt => self.on_corrupt(from),
            End::Malformed(reason) => self.on_malformed(from, reason),
            End::ByPeer | End::ByUs | End::Silent | End::Io(_) => {}
        }
    }

    fn on_corrupt(&self, from: &str) {
        self.corrupt_frames.add(1);
        self.on_malformed(from, &Mismatch.to_string());
    }

    /// Counts and logs a protocol violation.
    fn on_malformed(&self, from: &str, reason: &str) {
        self.counters.malformed_frames.add(1);
        if let Some(suppressed) = self.log_malformed.allow() {
            tracing::warn!(
                from,
                reason,
                suppressed = nonzero(suppressed),
                "bad frame; connection closed"
            );
        }
    }
}

impl State {
    fn inbound_limits(&self) -> InboundLimits {
        InboundLimits::new(self.descriptors_max.unwrap_or(usize::MAX), self.members.len())
    }

    /// Returns all established connections, in both directions.
    fn links(&self) -> Vec<Arc<Link>> {
        let inbound = self.inbound.values().cloned();
        self.all_dialed().into_iter().chain(inbound).collect()
    }

    fn all_dialed(&self) -> Vec<Arc<Link>> {
        let members = self.members.values();
        members.filter_map(|member| lock(&member.link).clone()).collect()
    }

    fn dialed(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.members
            .get(&peer)
            .and_then(|member| lock(&member.link).clone())
    }

    /// Registers a handshake, and evicts the oldest if `max` are in progress. Returns the token that aborts it.
    fn begin_handshake(&mut self, max: usize) -> CancellationToken {
        self.handshakes.retain(|handshake| !handshake.is_cancelled());
        if self.handshakes.len() >= max
            && let Some(oldest) = self.handshakes.pop_front()
        {
            oldest.cancel();
        }
        let abort = CancellationToken::new();
        self.handshakes.push_back(abort.clone());
        abort
    }

    /// Makes this the connection on which its node gets responses, and closes the previous one. Returns `false`, and
    /// does not register it, if too many non-members are connected.
    fn keep_inbound(&mut self, link: &Arc<Link>) -> bool {
        let peer = link.peer.claim.node_id;
        let member = self.members.get(&peer);
        let non_members = self
            .inbound
            .keys()
            .filter(|id| !self.members.contains_key(id))
            .count();
        if member.is_none()
            && non_members >= self.inbound_limits().non_members
            && !self.inbound.contains_key(&peer)
        {
            return false;
        }
        if let Some(member) = member {
            member.is_up.notify_one();
        }
        self.incidents.on_accepted(peer);
        if let Some(older) = self.inbound.insert(peer, Arc::clone(link)) {
            link.replaces(&older);
        }
        true
    }

    fn drop_inbound(&mut self, link: &Link) {
        let peer = link.peer.claim.node_id;
        if self
            .inbound
            .get(&peer)
            .is_some_and(|newest| newest.number == link.number)
        {
            self.inbound.remove(&peer);
        }
    }
}

#[cfg(test)]
mod tests;
