//! What the binary, the tests and the benchmarks need of the private modules. The simulator runs the nodes that users
//! run with it. It is **not covered by the compatibility promise**, and
//! may change in any release. New hooks for tests belong here.

pub mod base {
    #[cfg(feature = "mutants")]
    pub use crate::base::mutant;
    pub use crate::base::platform::disable_huge_pages;
    pub use crate::base::{escape, rng, units};
}

pub mod client {
    #[cfg(any(test, feature = "fuzzing"))]
    pub use crate::client::fuzzing;
    #[cfg(feature = "measuring")]
    pub use crate::client::measuring;
    pub use crate::client::{Ends, Options, PasswordHash, Rule, Service, serve_connection};
}

pub mod cmd {
    pub use crate::cmd::chart;
    #[cfg(any(test, feature = "fuzzing"))]
    pub use crate::cmd::fuzzing;
    pub use crate::cmd::run;
}

/// For `raft.commit_mode = "memory"`.
pub mod commits {
    use std::ops::RangeInclusive;

    use crate::raft::invariants::Invariants;
    use crate::raft::{Index, LeaseEnvelope, LeaseMessage, MemoryMessage, Raft, Term};

    /// Whether the server may have lost entries that were committed in memory.
    pub fn is_doubting(raft: &Raft) -> bool {
        raft.is_doubting()
    }

    /// Sets the most committed entries beyond the synced index. All servers need the same value.
    pub fn limit_unsynced(raft: &mut Raft, entries: u64) {
        raft.limit_unsynced(entries);
    }

    /// The indexes of the entries that were lost since the last call, and the lowest index that their gap can have.
    pub fn take_loss(invariants: &mut Invariants) -> Option<(RangeInclusive<Index>, Index)> {
        invariants.take_loss()
    }

    /// The term and the round, if this is the vote or pre-vote of a server that doubts.
    pub fn doubting_vote(envelope: &LeaseEnvelope) -> Option<(Term, u64)> {
        match envelope.message {
            LeaseMessage::Memory(MemoryMessage::DoubtingVote { round }) => Some((envelope.term, round)),
            _ => None,
        }
    }

    /// The term, if this is a receipt for a commit in memory.
    pub fn receipt_term(envelope: &LeaseEnvelope) -> Option<Term> {
        matches!(
            envelope.message,
            LeaseMessage::Memory(MemoryMessage::Receipt { .. })
        )
        .then_some(envelope.term)
    }
}

pub mod config {
    pub use crate::config::{Config, ConfigError, LogFormat, Member};
}

pub mod node {
    pub use crate::node::{
        APPLY_WRITTEN_BYTES, Answer, Feed, Filled, Host, Incoming, JoinAction, Joining, Loaded,
        MachineOptions, MembershipChange, Node, Now, Outcome, Outgoing, Queue, ReadMode, Replica,
        SnapshotEvent, Stamp, Stored, persist_batch, write_snapshot, yield_to_requests,
    };
}

pub mod server {
    pub use crate::server::wait_for_memory_pressure;
}

pub mod transport {
    #[cfg(any(test, feature = "fuzzing"))]
    pub use crate::transport::fuzzing;
    pub use crate::transport::{CallError, CallId, Claim, Event, Members, Profile, Refusal, Release, Report};
}

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::{Ends, Service, StreamHooks};
use crate::kv::{
    Blocking, Command, DbIndex, History, LogEntry, Reply, ReturnPopped, SettleOffer, Statement, Store,
};
pub use crate::net::send_queue::SendQueue;
use crate::node::engine::Start;
pub use crate::node::engine::{Done, Engine, EngineHost, Exit, Inputs, JoinInput};
use crate::node::{
    Answers, Joining, Limit, MachineOptions, Node, Now, Queue, ReadMode, RedisMode, Replica, Stamp, Summary,
    Task, Tasks,
};
pub use crate::proxy::{Close, Discovery, Leader, LinkError, Outage, Relay, Step};
use crate::raft::{NodeId, Raft, Ticks};
use crate::storage::{HistoryExtent, Point};
use crate::transport::{CallId, Event};

/// Starts the engine behind a queue, with an empty feed history.
pub fn engine(
    options: MachineOptions,
    (raft, store): (Raft, Store),
    joining: Option<Joining>,
    queue: &Queue,
    now: Now,
) -> Engine {
    let start = Start {
        options,
        raft,
        history: History::new(store.applied()),
        snapshot: Summary::of(&store),
        store,
        joining,
    };
    Engine::new(start, Arc::clone(&queue.shared), now).checking_local_reads()
}

/// Checks the engine's own invariants between two iterations.
///
/// # Errors
/// The first violation.
pub fn verify(engine: &Engine) -> Result<(), String> {
    engine.replica().verify()
}

/// When the node's short read lease ends, as a follower or as the leader. That time may have passed.
pub fn read_lease_until(raft: &Raft) -> Option<Ticks> {
    raft.follower_lease_until().or_else(|| raft.leader_hold_until())
}

/// The hold time of read leases in the applied state.
pub fn applied_hold_ms(replica: &Replica<CallId>) -> u64 {
    replica.applied_hold_ms()
}

/// The number of reads that the node has served under a lease.
pub fn local_reads(replica: &Replica<CallId>) -> u64 {
    replica.local_reads()
}

/// The requests that count towards `max_pending`, plus those that the next iteration adds from clients and peers.
pub fn demand(engine: &Engine, inputs: &Inputs) -> usize {
    let is_call = |event: &&Event| matches!(event, Event::Call { .. });
    let submitted: usize = inputs.submissions.iter().map(|tasks| tasks.requests.len()).sum();
    engine.replica().pending() + submitted + inputs.events.iter().filter(is_call).count()
}

/// The pops that the node is undoing, or will undo if they commit.
pub fn unsent_pops(engine: &Engine) -> usize {
    engine.replica().unsent_pops()
}

/// The elements of recorded and of unsent pops that have returned since the store was created.
pub fn redelivered(store: &Store) -> u64 {
    store.redelivery_counts().redelivered
}

/// Whether a handle has submitted something that [`take_requests`] would take.
pub fn has_requests(queue: &Queue) -> bool {
    !queue.submissions.is_empty()
}

/// Moves the submissions to the inputs of the next iteration.
pub fn take_requests(queue: &mut Queue, inputs: &mut Inputs) {
    queue.drain(inputs);
}

/// Asks for the changes after a revision that the node has applied. Returns `false` if its queue is full or closed.
pub fn request_feed(node: &Node, prefix: Bytes, from: u64, answers: Answers) -> bool {
    let (db, from, mode) = (DbIndex::ZERO, Some(from), ReadMode::Stale);
    let requests = vec![(
        0,
        Task::Feed {
            db,
            prefix,
            from,
            mode,
        },
    )];
    node.submit_tasks(Tasks::new(requests, answers, Stamp::default()))
        .is_ok()
}

/// Closes the queue of an engine that has stopped, and rejects the requests that remain.
pub fn close_queue(queue: &mut Queue, inputs: &mut Inputs) {
    queue.reject_all(inputs).now_or_never();
}

/// Adds a measurement of the resident memory.
pub fn add_memory_sample(inputs: &mut Inputs, resident_bytes: u64, limit_bytes: u64) {
    inputs.memory = Some((resident_bytes, Limit::new(limit_bytes)));
}

/// The disk's report that its history starts with a state of this cluster time, which is 0 for the empty state.
pub fn history_since(time_ms: u64) -> Done {
    let earliest = Point {
        time_ms,
        ..Point::default()
    };
    Done::History(HistoryExtent {
        earliest,
        size_bytes: 0,
    })
}

/// Identifies a call by its caller, its connection and its number on that.
pub fn call_id(peer: NodeId, connection: u64, request_id: u64) -> CallId {
    CallId {
        peer,
        connection,
        request_id,
    }
}

/// The reverse of [`call_id`].
pub fn call_parts(call: CallId) -> (NodeId, u64, u64) {
    (call.peer, call.connection, call.request_id)
}

/// A service whose random choices follow from the seed. Call it within the runtime that it is to run on.
pub fn service(node: Node, options: client::Options, seed: u64) -> Arc<Service> {
    let service = Service::new(node, options);
    service.set_seed(seed);
    service
}

/// Sets `cluster.delivery` and `cluster.delivery_except`.
pub fn configure_delivery(options: &mut MachineOptions, mode: &str, except: &'static str) {
    options.delivery = crate::kv::DeliveryMode::parse(mode).map(|mode| crate::kv::DeliveryKeys {
        mode,
        except: Some(except.into()),
    });
}

/// Sets `redis.mode = "sentinel"`.
pub fn use_sentinel_mode(options: &mut MachineOptions, service: &Service) {
    options.redis_mode = Some(RedisMode::Sentinel);
    service.set_redis_mode(RedisMode::Sentinel);
}

/// Serves a connection that the listener has accepted.
pub async fn serve_stream<S: AsyncRead + AsyncWrite + Unpin>(
    service: Arc<Service>,
    stream: S,
    send_queue: fn(&S) -> SendQueue,
    ends: Ends,
    shutdown: CancellationToken,
) {
    let hooks = StreamHooks {
        send_queue,
        ..Default::default()
    };
    crate::client::serve_stream(service, stream, hooks, ends, Instant::now(), shutdown).await;
}

/// The first part of a graceful stop, in which a leader transfers its leadership while it still serves.
pub async fn withdraw(node: &Node) {
    node.begin_to_stop();
    node.transfer_leadership().await;
}

/// Completes a graceful stop of the client layer, once all connections have ended.
pub async fn finish_serving(service: &Service) {
    crate::client::finish_serving(service).await;
}

/// A blocking command that the state machine has run, and that its node has yet to accept.
#[derive(Debug)]
pub struct OpenOffer {
    /// The entry that ran it, and its position among the offers of that entry.
    pub id: (u64, u64),
    /// What the client gets if the offer is settled.
    pub reply: Reply,
    command: Arc<dyn Blocking>,
}

impl OpenOffer {
    /// Whether these arguments parse to its command.
    pub fn is_for(&self, arguments: &[String]) -> bool {
        let arguments = arguments
            .iter()
            .map(|text| Bytes::copy_from_slice(text.as_bytes()));
        let parsed = Statement::parse(&arguments.collect());
        let Some(Ok(Statement::Write(mutation))) = parsed else {
            return false;
        };
        mutation
            .blocking()
            .is_some_and(|command| *command == *self.command)
    }
}

/// The open offers of feature level 6 and later.
pub fn open_offers(store: &Store) -> impl Iterator<Item = OpenOffer> {
    store
        .open_offers()
        .map(|(index, position, command, reply)| OpenOffer {
            id: (index, position),
            reply,
            command,
        })
}

/// The command of an entry, or the only write of its script.
pub fn command_of(entry: &LogEntry) -> Option<Command> {
    entry.command().or_else(|| entry.script_command())
}

/// Whether the entry delivers an offer. Any other entry that ends one undoes it.
pub fn settles_offer(entry: &LogEntry) -> bool {
    entry
        .write()
        .is_some_and(|write| write.mutation().as_op::<SettleOffer>().is_some())
}

/// If the entry returns an unsent pop: a number that its retries share, and the elements.
pub fn returned_pop(entry: &LogEntry) -> Option<(u64, &[Bytes])> {
    let write = entry.write()?;
    Some((
        write.retry_id()?,
        &write.mutation().as_op::<ReturnPopped>()?.elements,
    ))
}
