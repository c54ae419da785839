//! What all parts of the replica work on: the Raft core, the state machine, the time, and the [`Host`] for effects.

mod delays;
mod execution;
mod founding;
mod gaps;
mod host;
mod log_end;
mod log_time;
mod memory;
mod open_log;
mod options;
mod origin;
mod peer_request;
mod peers;
mod reply_rate;

use std::sync::Arc;

use bytes::Bytes;

use crate::base::slot::SlotRange;
use crate::kv::{
    self, Control, EntryEncoder, FeatureLevel, LogEntry, Mutation, OriginTag, Store, TrialBudget, Write,
};
use crate::node::api::RedisMode;
use crate::node::links::Links;
use crate::node::memory::Usage;
use crate::raft::{EntryId, Index, NodeId, Payload, Raft, Term, Ticks};
use delays::Delays;
pub(crate) use founding::Founding;
use gaps::Gaps;
pub(crate) use host::Received;
pub use host::{Host, Now, SnapshotEvent};
use log_end::LogEnd;
use log_time::LogClock;
use memory::QuorumMemory;
pub(crate) use memory::{BURST_MS, TURNOVER_MS};
pub(crate) use open_log::OpenLog;
pub use options::{APPLY_WRITTEN_BYTES, Options};
pub(crate) use origin::{Local, Origin};
pub(crate) use peer_request::{
    CENSUS, PROBE, PeerRequest, TopicsUpdate, is_confirmation, is_for_any_member, is_unordered_write,
};
pub(crate) use peers::list;
use peers::{Peers, TimedReport};
pub(crate) use reply_rate::ReplyRate;

/// A node waits at least this long for a leader, however fast elections are.
const GIVE_UP_MIN_MS: u64 = 1000;

/// Whether a node in Sentinel or Cluster mode has had no leader for longer than an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Normal,
    /// The connections learn of it at the end of this iteration, before they get any error.
    Ending,
    /// Every request times out at once, so that its client moves to another node.
    Ended,
}

/// The state that the replica lends to each of its parts.
#[derive(Debug)]
pub(crate) struct Context {
    pub options: Options,
    pub now: Now,
    pub raft: Raft,
    pub store: Store,
    pub clock: LogClock,
    pub peers: Peers,
    pub(in crate::node) links: Links,
    pub memory: Usage,
    /// Renewed in each iteration, so that a pipeline of rejected writes cannot delay heartbeats.
    pub trials: TrialBudget,
    pub founding: Founding,
    /// A leader parks writes until then, to give a snapshot or large copies time to finish. Admission sets it.
    pub writes_paused_until: Ticks,
    /// The last entry with `cluster.delivery` that this node has proposed.
    pub configured_entry: EntryId,
    pub service: Service,
    /// Set when this node is elected.
    log_end: Option<LogEnd>,
    quorum_memory: QuorumMemory,
    delays: Delays,
    gaps: Gaps,
    entries: EntryEncoder,
    /// The term of the last applied entry.
    applied_term: Term,
    sequence: u64,
}

impl Context {
    pub(crate) fn new(options: Options, mut raft: Raft, store: Store, now: Now) -> Context {
        raft.allow_receipts(options.commits_in_memory);
        raft.set_gap_command(LogEntry::Control(Control::Gap).encode(0));
        Context {
            clock: LogClock::new(now.ticks, store.time_ms()),
            founding: Founding::new(options.cluster_id, &store),
            options,
            now,
            raft,
            store,
            peers: Peers::default(),
            links: Links::default(),
            memory: Usage::new(Arc::default()),
            quorum_memory: QuorumMemory::default(),
            trials: TrialBudget::default(),
            writes_paused_until: Ticks(0),
            configured_entry: EntryId::default(),
            log_end: None,
            delays: Delays::default(),
            gaps: Gaps::default(),
            service: Service::Normal,
            entries: EntryEncoder::default(),
            applied_term: Term(0),
            sequence: 0,
        }
    }

    pub(crate) fn tick(&mut self, now: Now) {
        self.measure_step(now.ticks);
        self.now = now;
        self.trials = TrialBudget::default();
        self.clock.advance(now.ticks, self.store.time_ms());
        self.raft.advance(now.ticks);
    }

    /// Returns a new number for a call to a peer. It also orders parked requests.
    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Calls a peer in the current term. Returns the call's number, or `None` if it cannot be sent now.
    pub(crate) fn call(
        &mut self,
        to: NodeId,
        request: Bytes,
        deadline: Ticks,
        host: &mut impl Host,
    ) -> Option<u64> {
        let sequence = self.next_sequence();
        host.call(to, self.raft.term(), sequence, request, deadline)
            .then_some(sequence)
    }

    /// The mode in effect. A split makes a running cluster a shard, which needs Cluster clients.
    #[inline]
    pub(crate) fn redis_mode(&self) -> RedisMode {
        match self.store.shard() {
            Some(_) => RedisMode::Cluster,
            None => self.options.redis_mode.unwrap_or_default(),
        }
    }

    /// Whether the writes of applications run only on their own node, while it leads.
    #[inline]
    pub(crate) fn pins_writes(&self) -> bool {
        self.redis_mode() != RedisMode::Standalone
    }

    /// Records the term of the entry that is applied next. Returns whether it differs from the previous entry's.
    pub(crate) fn enter_applied_term(&mut self, term: Term) -> bool {
        std::mem::replace(&mut self.applied_term, term) != term
    }

    /// Whether the state includes everything that earlier leaders committed.
    pub(crate) fn has_applied_in_term(&self) -> bool {
        self.applied_term == self.raft.term()
    }

    /// A longer entry is not even decoded on the event loop: it can have a million arguments.
    pub(crate) fn quick_entry_max_bytes(&self) -> usize {
        // The node reads its own commands, which are short, when it applies them.
        const MIN_BYTES: usize = 256;
        MIN_BYTES.max(self.options.apply_written_bytes as usize / 8)
    }

    pub(crate) fn request_deadline(&self) -> Ticks {
        self.now.ticks.after(self.options.request_timeout_ms)
    }

    /// How long an ordinary election may take.
    pub(crate) fn election_ms(&self) -> u64 {
        self.raft.election_timeout_ms().saturating_mul(5) / 2
    }

    /// The time without a leader after which [`Service`] ends.
    pub(crate) fn give_up_ms(&self) -> u64 {
        self.election_ms().max(GIVE_UP_MIN_MS)
    }

    /// When a request with this deadline has arrived, at the latest.
    pub(crate) fn arrival(&self, deadline: Ticks) -> Ticks {
        Ticks(deadline.0.saturating_sub(self.options.request_timeout_ms)).min(self.now.ticks)
    }

    /// Log time now.
    pub(crate) fn time_ms(&self) -> u64 {
        self.clock.now_ms().max(self.store.time_ms())
    }

    pub(crate) fn established_time_ms(&self) -> Option<u64> {
        self.clock.is_established().then(|| self.time_ms())
    }

    /// Copies log time from the leader's latest report. Returns `false` if there is none to copy.
    ///
    /// A follower must not stay ahead of its leader, or TTLs would be shortened when it takes over. It goes back only
    /// by as much as a delay of the report cannot explain.
    pub(crate) fn follow_leader_time(&mut self) -> bool {
        let now = self.now.ticks;
        let received = self.raft.leader().and_then(|leader| self.peers.received(leader));
        let Some((earliest_ms, delay_ms)) =
            received.and_then(|received| Some((received.log_time_ms(now)?, received.delay_ms)))
        else {
            return false;
        };
        let own_ms = self.established_time_ms().unwrap_or(0);
        let time_ms = own_ms.clamp(earliest_ms, earliest_ms.saturating_add(delay_ms));
        self.clock.establish(time_ms, now);
        true
    }

    /// Advances a new leader's log time to that of the entries it has yet to apply, so that it does not jump later.
    pub(crate) fn inherit_log_time(&mut self) {
        let unapplied = (self.store.applied() + 1..).map_while(|index| self.raft.log().entry(Index(index)));
        let times = unapplied.filter_map(|entry| match &entry.payload {
            Payload::Command(bytes) => kv::decode_time(bytes),
            Payload::Noop | Payload::Membership(_) => None,
        });
        self.clock.advance(self.now.ticks, times.max().unwrap_or(0));
    }

    pub(crate) fn cluster_time_ms(&self) -> u64 {
        self.time_ms().saturating_add_signed(self.clock_offset_ms())
    }

    /// Makes the entry for a client's write.
    #[inline]
    pub(crate) fn encode_write(&mut self, write: &Write, time_ms: u64, tag: Option<OriginTag>) -> Bytes {
        let execution = match write.mutation() {
            Mutation::Transaction { .. } => self.transaction_budget(),
            _ => None,
        };
        self.entries.encode_proposal(time_ms, tag, write, execution)
    }

    /// Whether the write comes from a link that may append nothing more.
    #[inline]
    pub(crate) fn is_unlinked(&self, write: &Write) -> bool {
        write
            .note()
            .is_some_and(|note| !self.links.admits(&self.raft, note.link))
    }

    pub(crate) fn leader_in_term(&self) -> Option<(Term, NodeId)> {
        self.raft.leader().map(|leader| (self.raft.term(), leader))
    }

    /// Whether the cluster is new or restored, and has stored nothing for a client since.
    pub(crate) fn is_new_cluster(&self) -> bool {
        self.founding.is_unnamed(&self.raft)
    }

    /// Whether this node must hold its clients' writes, linearizable reads and waits, because it has not applied the
    /// entry that raises the level to the floor. That includes the first moments of every node without a snapshot.
    #[inline]
    pub(crate) fn is_below_floor(&self) -> bool {
        self.store.level() < FeatureLevel::FLOOR
    }

    /// Whether a leader cannot serve requests yet, or any longer.
    pub(crate) fn holds_requests(&self) -> bool {
        self.raft.is_transferring() || !self.founding.is_done() || self.is_below_floor()
    }

    /// Whether a leader may have a lag that the next restart would take from a new TTL.
    #[inline]
    pub(crate) fn awaits_clocks(&self) -> bool {
        !self.clock.is_verified
    }

    /// Whether a leader takes the writes of streams. Otherwise they wait at their senders.
    pub(crate) fn accepts_streams(&self) -> bool {
        !self.holds_requests()
            && !self.awaits_clocks()
            && self.awaited_slots().is_none_or(|slots| slots == SlotRange::ALL)
    }

    /// The configured slots, while the log has yet to assign them.
    #[inline]
    pub(crate) fn awaited_slots(&self) -> Option<SlotRange> {
        self.options.slots.filter(|slots| self.store.may_own(*slots))
    }

    /// Whether this node is empty, and gets its first state from a split or from a member that has it.
    #[inline]
    pub(crate) fn awaits_copy(&self) -> bool {
        self.options.awaits_split && self.store.applied() == 0 && !self.raft.is_recovering()
    }

    pub(crate) fn pauses_writes(&self) -> bool {
        self.now.ticks < self.writes_paused_until
    }

    /// Whether this leader was removed and is stepping down. It will not learn its successor, so peers must retry.
    pub(crate) fn is_retiring(&self) -> bool {
        self.raft.is_transferring() && !self.raft.membership().addresses.contains_key(&self.raft.id())
    }

    /// Whether this node has not joined a cluster yet.
    pub(crate) fn waits_to_be_added(&self) -> bool {
        self.raft.membership().voters.is_empty() && !self.raft.is_recovering()
    }

    /// The command that adds or readmits a member.
    pub(crate) fn add_command(&self, id: NodeId) -> String {
        let addresses = match self.raft.membership().addresses.get(&id) {
            Some(addresses) => addresses,
            None => &self.options.addresses,
        };
        format!("RAFT ADD {id} {} {}", addresses.peer, addresses.client)
    }

    /// The latest report of each other member that has sent one.
    pub(crate) fn member_reports(&self) -> impl Iterator<Item = (NodeId, &TimedReport)> {
        let others = self.raft.membership().others(self.raft.id());
        others.filter_map(|id| Some((id, self.peers.received(id)?)))
    }
}
