//! What a node does, without waiting for anything: Raft and the state machine, and between them the requests.
//!
//! The driver tells the machine what happened and then lets it [`work`](Machine::work) until nothing is left to do.
//! Everything that needs a socket, the disk or a clock is asked of the [`Host`]. The same inputs give the same
//! effects, so the simulation runs this code as it is.

mod apply;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrayvec::ArrayVec;
use bytes::Bytes;

use crate::base::copies::Copies;
use crate::kv::{
    self, Code, Command, EntryEncoder, Error, FeatureLevel, History, Reply, Store, TOGETHER, User,
};
use crate::node::api::request::{Operation, Outcome, ReadMode, Submission};
use crate::node::api::stages::{Stage, Stages, Stamp, UnderWay};
use crate::node::api::task::{Task, Tasks};
use crate::node::api::views::Views;
use crate::node::cluster::clocks::Timekeeper;
use crate::node::cluster::expiry::Expiry;
use crate::node::cluster::health::HealthTimers;
use crate::node::cluster::space::Space;
use crate::node::context::founding::Founding;
use crate::node::context::host::{Host, Now};
use crate::node::context::log_end::LogEnd;
use crate::node::context::peer_request::{Order, is_write};
use crate::node::context::peers::Peers;
use crate::node::feeds::{Feeds, Freshness};
use crate::node::integrity::hashes::{Hashes, Verdict};
use crate::node::integrity::rebuild::Rebuilds;
use crate::node::integrity::verify::Verifications;
use crate::node::membership::changes::Changes;
use crate::node::membership::roster::Roster;
use crate::node::requests::read_queue::{Read, ReadQueue, Wanted};
use crate::node::requests::router::Growing;
use crate::node::requests::waiters::{Local, Origin, Overdue, Waiters};
use crate::node::snapshot::policy::Compaction;
use crate::raft::{
    Addresses, Entry, Envelope, Index, Message, NodeId, Payload, Raft, ReadReady, Ready, Term, Ticks,
};

/// How a node treats its requests.
#[derive(Clone, Debug)]
pub struct Options {
    /// `cluster.name` of the configuration.
    pub cluster_name: String,
    /// The cluster's identity as the data folder has it; `None` before there was one.
    pub cluster_id: Option<[u8; 16]>,
    /// This data folder's random number.
    pub incarnation: u64,
    /// Where others reach this node, as far as its configuration says.
    pub addresses: Addresses,
    /// How long a request may take before it gets an error.
    pub request_timeout_ms: u64,
    /// How many requests may wait for their outcome.
    pub max_pending: usize,
    /// Bytes of keys and values beyond which writes that grow are refused; 0 is no bound.
    pub max_memory_bytes: u64,
    /// Free bytes on the disk below which writes are refused.
    pub min_free_space_bytes: u64,
    /// Whether the log is synced to the disk before anything is said of it.
    pub fsync: bool,
    /// How long RAFT SNAPSHOT may wait until it is written: a large state on a slow disk takes minutes.
    pub snapshot_timeout_ms: u64,
    /// Bytes of the log behind the last snapshot beyond which the next one is taken at the latest.
    pub snapshot_log_bytes: u64,
    /// After so many bytes of values, applying stops for this turn. See [`APPLY_WRITTEN_BYTES`].
    pub apply_written_bytes: u64,
}

/// Further settings of a node. Unlike [`Options`], this type can gain fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// `cluster.max_feature_level`: while this node is a member, the leader does not raise the level above it.
    pub max_feature_level: Option<u32>,
}

/// What is applied in one turn as a rule: some milliseconds of work.
pub const APPLY_WRITTEN_BYTES: u64 = 8 << 20;

/// As many at a time as the store looks for together.
fn together<T>(items: impl IntoIterator<Item = T>) -> impl Iterator<Item = ArrayVec<T, TOGETHER>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let piece: ArrayVec<T, TOGETHER> = items.by_ref().take(TOGETHER).collect();
        (!piece.is_empty()).then_some(piece)
    })
}

/// A committed entry that this version can't read: it must not be skipped, or the states would differ.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot decode committed log entry {index} ({reason}); it was probably written by a newer version: start \
     this node with the version that the other nodes run"
)]
pub struct UnreadableEntry {
    /// Its index.
    pub index: Index,
    /// What is wrong.
    pub reason: String,
}

/// A node.
#[derive(Debug)]
pub struct Machine<C> {
    pub(in crate::node) options: Options,
    pub(in crate::node) now: Now,
    pub(in crate::node) settings: Settings,
    pub(in crate::node) time: Timekeeper,
    pub(in crate::node) expiry: Expiry,
    pub(in crate::node) peers: Peers,
    pub(in crate::node) health: HealthTimers,
    /// Set when this node is elected.
    pub(in crate::node) log_end: Option<LogEnd>,
    /// The level that the host requires of peers.
    pub(in crate::node) enforced_level: FeatureLevel,
    pub(in crate::node) entries: EntryEncoder,
    /// Commands from other nodes that the log keeps.
    arrived: Copies,
    pub(in crate::node) raft: Raft,
    pub(in crate::node) store: Store,
    pub(in crate::node) waiters: Waiters<C>,
    pub(in crate::node) reads: ReadQueue,
    pub(in crate::node) transfers: Vec<PendingTransfer<C>>,
    pub(in crate::node) compaction: Compaction,
    pub(in crate::node) changes: Changes<C>,
    pub(in crate::node) verifications: Verifications<C>,
    pub(in crate::node) rebuilds: Rebuilds,
    pub(in crate::node) hashes: Hashes,
    pub(in crate::node) growing: Growing,
    pub(in crate::node) feeds: Feeds,
    freshness: Freshness,
    pub(in crate::node) views: Views,
    /// Since when the state here is known to differ from that of the others.
    pub(in crate::node) diverged_at: Option<Index>,
    pub(in crate::node) space: Space,
    pub(in crate::node) sequence: u64,
    /// The term and leader for which forwarded writes were last looked at.
    pub(in crate::node) hastened_for: Option<(Term, NodeId)>,
    /// When parked writes are tried again, and the leader they were last tried with.
    pub(in crate::node) retry_parked_at: Ticks,
    pub(in crate::node) tried_leader: Option<(Term, NodeId)>,
    /// The leader's order to take over. It may have waited in a socket for long, and what came behind it then shows
    /// that it is out of date: so that is heard first.
    take_over: Option<Envelope>,
    /// The data folder is to be marked, and then the process ends: nothing is said any more until the next start.
    is_ending: bool,
    chores: Chores,
    pub(in crate::node) founding: Founding,
    pub(in crate::node) roster: Roster,
    /// When this node last knew a leader.
    pub(in crate::node) leader_seen: Ticks,
    pub(in crate::node) stages: Arc<Stages>,
    pub(in crate::node) under_way: UnderWay,
    /// Writes that were applied in this turn, and their replies; empty between turns.
    done: Vec<(Local, Reply)>,
}

/// What a leader does unasked.
#[derive(Debug, Default)]
struct Chores {
    /// The term in which it was seen to that the log names cluster and members.
    founded_in: Option<Term>,
    /// The term of the last entry applied.
    applied_in: Term,
    next_hash_at: Ticks,
}

/// A hand-over of leadership that somebody waits for.
#[derive(Debug)]
pub(in crate::node) struct PendingTransfer<C> {
    pub target: Option<NodeId>,
    pub deadline: Ticks,
    pub origin: Origin<C>,
    /// It was asked for while another one was under way: if that fails, it is tried.
    pub is_second: bool,
}

const HASH_INTERVAL_MS: u64 = 1000;

impl<C> Machine<C> {
    /// A node with what was recovered: `store` is what the snapshot holds, or empty without one.
    pub fn new(options: Options, raft: Raft, store: Store, now: Now) -> Machine<C> {
        let mut hashes = Hashes::default();
        if store.applied() > 0 {
            hashes.jumped_to(Index(store.applied()), store.hash());
        }
        Machine {
            compaction: Compaction::new(&store),
            freshness: Freshness::new(options.request_timeout_ms, raft.election_timeout_ms()),
            founding: Founding::new(options.cluster_id, &store),
            roster: Roster::new(raft.id(), raft.membership(), now.ticks),
            options,
            now,
            entries: EntryEncoder::default(),
            arrived: Copies::default(),
            settings: Settings::default(),
            time: Timekeeper::new(now, store.time_ms()),
            expiry: Expiry::default(),
            peers: Peers::default(),
            health: HealthTimers::default(),
            log_end: None,
            enforced_level: FeatureLevel::BASE,
            raft,
            feeds: Feeds::new(store.applied()),
            views: Views::default(),
            store,
            waiters: Waiters::default(),
            reads: ReadQueue::default(),
            transfers: Vec::new(),
            changes: Changes::default(),
            verifications: Verifications::default(),
            rebuilds: Rebuilds::default(),
            hashes,
            diverged_at: None,
            space: Space::new(now.ticks),
            sequence: 0,
            hastened_for: None,
            retry_parked_at: Ticks(0),
            tried_leader: None,
            growing: Growing::default(),
            take_over: None,
            is_ending: false,
            chores: Chores::default(),
            leader_seen: now.ticks,
            stages: Arc::default(),
            under_way: UnderWay::default(),
            done: Vec::new(),
        }
    }

    /// Counts in these how long writes take, instead of where nobody looks.
    pub fn measured_in(self, stages: Arc<Stages>) -> Machine<C> {
        Machine { stages, ..self }
    }

    /// Replaces the default settings.
    pub fn with_settings(self, settings: Settings) -> Machine<C> {
        Machine { settings, ..self }
    }

    /// Starts with a saved feed history, which must lead to the current state.
    pub(in crate::node) fn with_history(self, history: History) -> Machine<C> {
        let feeds = Feeds::from_history(history);
        Machine { feeds, ..self }
    }

    /// Time has passed. To be called before anything else in each turn of the driver. Timers run out in `work`, after
    /// what has arrived was heard.
    pub fn tick(&mut self, now: Now) {
        self.now = now;
        self.time.advance(now.ticks, self.store.time_ms());
        self.raft.advance(now.ticks);
        if self.raft.leader().is_some() {
            self.leader_seen = now.ticks;
        }
    }

    /// When `tick` and `work` are needed next, if nothing else happens.
    pub fn deadline(&self) -> Ticks {
        let expiry = self.next_expiry_at();
        let parked = self.waiters.has_parked().then_some(self.retry_parked_at);
        let snapshots = self.snapshot_deadline();
        let transfers = self.transfers.iter().map(|transfer| transfer.deadline).min();
        let others = [
            self.waiters.deadline(),
            self.reads.deadline(),
            self.freshness.deadline(),
            self.changes.deadline(),
            self.verifications.deadline(),
            expiry,
            parked,
            snapshots,
            transfers,
            Some(self.space_deadline()),
            Some(self.health.deadline()),
        ];
        others.into_iter().flatten().fold(self.raft.deadline(), Ord::min)
    }

    /// Requests of one connection.
    pub fn submit(&mut self, submission: Submission, host: &mut impl Host<CallId = C>) {
        self.submit_tasks(submission.into(), host);
    }

    pub(in crate::node) fn submit_tasks(&mut self, submission: Tasks, host: &mut impl Host<CallId = C>) {
        self.stages
            .record_n(Stage::Queue, submission.at, self.now.at, submission.writes());
        // The last one gets the original.
        let answers = std::iter::repeat_n(submission.answers, submission.requests.len());
        for ((ticket, task), answers) in submission.requests.into_iter().zip(answers) {
            let local = Local { answers, ticket };
            if let Some(refusal) = self.refusal(&task) {
                local.answer(refusal);
                continue;
            }
            match task {
                Task::Write(write) => self.write(write, Origin::Local(local), host),
                Task::Read(read, user, mode) => self.query(Wanted::Read(read, user), mode, local),
                Task::SyncTime => self.order(&Order::SyncTime, local, host),
                Task::Base(operation) => self.operate(operation, local, host),
            }
        }
    }

    fn operate(&mut self, operation: Operation, local: Local, host: &mut impl Host<CallId = C>) {
        match operation {
            Operation::Write(command) => self.write(command.into(), Origin::Local(local), host),
            Operation::Query(query, mode) => {
                self.query(Wanted::Read(kv::Read::Base(query), User::ANONYMOUS), mode, local)
            }
            Operation::View(mode) => self.query(Wanted::View, mode, local),
            Operation::Feed { prefix, from, mode } => match from {
                Some(revision) if revision <= self.store.applied() => self.start_feed(prefix, from, local),
                // Another node may be ahead of this one.
                Some(_) => self.query(Wanted::Feed(prefix, from), ReadMode::Quorum, local),
                None => self.query(Wanted::Feed(prefix, from), mode, local),
            },
            Operation::Transfer(target) => self.order(&Order::Transfer(target), local, host),
            Operation::Snapshot => self.ask_for_snapshot(local),
            Operation::Change(change) => self.order(&Order::Change(change), local, host),
            Operation::Verify => self.order(&Order::Verify, local, host),
            Operation::Rebuild => self.rebuild(local, host),
            Operation::Status => local.answer_with(Outcome::Status(Box::new(self.status()))),
        }
    }

    /// Why this node can't take the request at all.
    fn refusal(&self, task: &Task) -> Option<Reply> {
        if !task.waits() {
            return None;
        }
        if let Some(reply) = self.unfit() {
            return Some(reply);
        }
        if self.pending() >= self.options.max_pending {
            let text = format!(
                "{} requests are pending on this node, the maximum (limits.max_pending); nothing was done, try \
                 again later",
                self.pending()
            );
            return Some(Reply::error(Code::Busy, text));
        }
        None
    }

    /// Why this node serves nothing.
    fn unfit(&self) -> Option<Reply> {
        if self.raft.is_removed() {
            let text = "this node was removed from its cluster and no longer serves requests; use another node; \
                 nothing was done";
            return Some(Reply::error(Code::ClusterDown, text));
        }
        if self.waits_to_be_added() {
            let text = format!(
                "this node is waiting to be added to a cluster: run {} on a member; nothing was done",
                self.add_command(self.raft.id())
            );
            return Some(Reply::error(Code::ClusterDown, text));
        }
        if self.diverged_at.is_some() {
            let text = "this node's state has diverged from the other nodes, so it does not serve requests; use \
                 another node; nothing was done";
            return Some(Reply::error(Code::ClusterDown, text));
        }
        None
    }

    /// How many requests wait.
    pub(in crate::node) fn pending(&self) -> usize {
        let orders = self.transfers.len() + self.changes.len() + self.verifications.len();
        self.waiters.len() + self.reads.len() + orders + self.compaction.waiting()
    }

    fn query(&mut self, wanted: Wanted, mode: ReadMode, local: Local) {
        let read = Read { wanted, local };
        match mode {
            // It may lack everything that there is: after a start, or with an empty data folder.
            ReadMode::Stale if self.store.applied() == 0 => {
                let text =
                    "this node has no state yet; try again soon, or use another node; nothing was read";
                read.local.answer(Reply::error(Code::ClusterDown, text));
            }
            ReadMode::Stale => self.answer_read(read),
            ReadMode::Quorum => self.reads.push(read),
            // Without a lease a quorum confirms the read, which is always right (Diss. 6.4).
            ReadMode::Lease => match self.raft.lease_read() {
                Some(index) => self.reads.push_confirmed(read, index, self.request_deadline()),
                None => self.reads.push(read),
            },
        }
    }

    /// Answers the reads that have been confirmed, as far as the state has come.
    fn answer_reads(&mut self) {
        for piece in together(self.reads.take_ready(Index(self.store.applied()))) {
            let keys = piece.iter().filter_map(Read::key);
            let mut values = self.store.get_many(keys).into_iter();
            for read in piece {
                match read.key().and_then(|_| values.next()) {
                    Some(value) => read.local.answer(value),
                    None => self.answer_read(read),
                }
            }
        }
    }

    fn answer_read(&self, read: Read) {
        match read.wanted {
            Wanted::Read(query, user) => read.local.answer(self.store.read(&query, &user, self.time_ms())),
            Wanted::View => read
                .local
                .answer_with(Outcome::View(self.views.take(&self.store, &self.feeds))),
            Wanted::Feed(prefix, from) => self.start_feed(prefix, from, read.local),
        }
    }

    fn start_feed(&self, prefix: Bytes, from: Option<u64>, local: Local) {
        // Also of a feed that has waited to begin.
        if let Some(refusal) = self.unfit() {
            return local.answer(refusal);
        }
        if self.raft.is_recovering() {
            let text = "this node is resyncing from the other nodes and cannot serve feeds until that \
                 completes; use another node";
            return local.answer(Reply::error(Code::ClusterDown, text));
        }
        match self.feeds.start(prefix, from) {
            Ok(feed) => local.answer_with(Outcome::Feed(feed)),
            Err(error) => local.answer(Reply::Error(error)),
        }
    }

    /// Runs before Raft's output is collected, so that a new probe is sent in the same iteration.
    fn end_stale_feeds(&mut self) {
        let (applied, has_feeds) = (Index(self.store.applied()), self.feeds.len() > 0);
        if let Some(reason) = self
            .freshness
            .check(&mut self.raft, self.now.ticks, applied, has_feeds)
        {
            self.end_feeds(Code::ClusterDown, reason);
        }
    }

    /// Ends all change feeds; `why` goes before the advice.
    pub(in crate::node) fn end_feeds(&self, code: Code, why: &str) {
        let text = format!("{why}: the feed ends; resume it on another node");
        self.feeds.end(&Error::new(code, text));
    }

    /// A message of another node's core.
    pub fn on_message(&mut self, mut envelope: Envelope) {
        self.learn_time_from(&envelope);
        match &mut envelope.message {
            Message::TimeoutNow(_) => {
                self.take_over = Some(envelope);
                return;
            }
            Message::AppendEntries(append) => {
                for entry in &mut append.entries {
                    if let Payload::Command(command) = &mut entry.payload {
                        *command = self.arrived.keep(std::mem::take(command));
                    }
                }
            }
            _ => {}
        }
        self.raft.step(envelope);
        self.notice_election();
    }

    /// A connection with this peer has ended; `by_peer` if the peer's own kernel ended it.
    pub fn on_disconnected(&mut self, peer: NodeId, by_peer: bool) {
        if by_peer {
            self.raft.peer_closed(peer);
        }
    }

    /// Another node says what its state hashes to at an index.
    pub fn on_state_hash(&mut self, from: NodeId, index: Index, hash: u64) {
        if self.hashes.is_next(from, self.raft.leader(), index) {
            self.begin_comparison(index);
        }
        self.hashes.told(from, index, hash);
    }

    /// Who has said nothing of the index before does not do so any more.
    fn begin_comparison(&mut self, index: Index) {
        self.judge_state();
        self.hashes.compare_at(index);
    }

    /// Tells the others what they want to know of the state here, and sees whether it is theirs.
    fn compare_states(&mut self, host: &mut impl Host<CallId = C>) {
        if let Some((index, hash)) = self.hashes.own_news(self.raft.id()) {
            host.tell_state_hash(index, hash);
        }
        if self.hashes.is_complete(&self.raft.membership().voters) {
            self.judge_state();
        }
    }

    fn judge_state(&mut self) {
        let (own, leader, voters) = (self.raft.id(), self.raft.leader(), &self.raft.membership().voters);
        let (index, verdict) = self.hashes.verdict(own, leader, voters);
        if verdict == Verdict::Wrong && self.diverged_at.is_none() {
            tracing::error!(
                %index,
                "this node's state has diverged from the other nodes at this index, so it has stopped serving \
                 requests; keep a copy of its data directory and log for analysis, then run RAFT REBUILD on it. \
                 If only two nodes could be compared, the leader may be the faulty one: run RAFT VERIFY when \
                 the others are back",
            );
            self.diverged_at = Some(index);
            self.end_feeds(
                Code::ClusterDown,
                "this node's state has diverged from the other nodes",
            );
        } else if verdict == Verdict::Right && self.diverged_at.take().is_some() {
            tracing::warn!(%index, "this node's state matches the majority; serving requests again");
        }
    }

    /// The batch that the host was given is durable.
    pub fn on_persisted(&mut self) {
        self.raft.persisted();
        self.notice_election();
    }

    /// To be called before [`on_persisted`](Self::on_persisted), where anybody measures: from when to when the disk has
    /// worked on the batch.
    pub fn measure_batch(&mut self, began: Stamp, ended: Stamp) {
        self.under_way.persisted(began, ended, &self.stages);
    }

    /// Does what there is to do. `true` if there is more: call again, after looking at new inputs.
    ///
    /// # Errors
    /// If a committed entry can't be read. The node must stop.
    pub fn work(&mut self, host: &mut impl Host<CallId = C>) -> Result<bool, UnreadableEntry> {
        self.end_stale_feeds();
        let (committed, reads) = self.hand_out(host);
        self.apply_all(committed, host)?;
        self.feeds.tell();
        for ready in reads {
            self.freshness.confirmed(ready);
            self.reads.confirmed(ready);
        }
        self.answer_reads();
        self.settle_transfers(host);
        self.advance_changes(host);
        self.settle_verifications(host);
        self.follow_membership(host);
        self.notice_removal();
        self.do_chores(host);
        self.drive_expiry();
        self.watch_space(host);
        self.compare_states(host);
        let more_to_drop = self.compact(host);
        Ok(more_to_drop || self.raft.has_more())
    }

    /// What others wait for comes first: messages go out, and a batch to the disk. Gives back what is left to be done.
    fn hand_out(&mut self, host: &mut impl Host<CallId = C>) -> (Vec<Entry>, Vec<ReadReady>) {
        if let Some(envelope) = self.take_over.take() {
            self.raft.step(envelope);
        }
        self.raft.tick(self.now.ticks);
        self.watch_health(host);
        self.hasten_forwarded();
        self.give_up_overdue(host);
        self.retry_parked(host);
        self.measure_replication();
        if let Some(ticket) = self.reads.start_batch(self.request_deadline()) {
            self.raft.read(ticket);
        }
        let Ready {
            messages,
            batch,
            committed,
            reads,
            chunks_to_send,
            chunks_to_store,
            recovered,
            recovering,
        } = self.raft.ready();
        self.mark_folder(recovered, recovering, host);
        // What was lost is known by the leader's word alone: it must not forget that before the mark is durable. And
        // one that is about to be rebuilt is not to be counted on, however long its disk takes to mark it.
        if !self.is_ending {
            messages.into_iter().for_each(|envelope| host.send(envelope));
        }
        if let Some(batch) = batch {
            if let Some(last) = batch.entries.last() {
                self.under_way.handed(last.id.index);
            }
            host.persist(batch);
        }
        chunks_to_send
            .into_iter()
            .for_each(|chunk| host.send_chunk(chunk));
        chunks_to_store
            .into_iter()
            .for_each(|chunk| host.store_chunk(chunk));
        (committed, reads)
    }

    /// Writes down what the data folder is worth, where that has changed.
    fn mark_folder(&mut self, recovered: bool, recovering: bool, host: &mut impl Host<CallId = C>) {
        if recovered {
            host.clear_recovering();
        }
        let begins_rebuild = self.begins_rebuild();
        if recovering || begins_rebuild {
            host.mark_rebuild();
            self.is_ending = true;
        }
    }

    pub(in crate::node) fn request_deadline(&self) -> Ticks {
        self.now.ticks.after(self.options.request_timeout_ms)
    }

    /// How far the others are with the writes that this node leads.
    fn measure_replication(&mut self) {
        self.under_way.keep_if(self.raft.is_leader(), self.raft.term());
        if !self.raft.is_leader() {
            // What was proposed may have been cut from the log.
            self.growing = Growing::default();
        }
        if self.under_way.awaits_others() {
            let upto = self.raft.replicated_index();
            self.under_way.replicated(upto, self.now.at, &self.stages);
        }
    }

    /// What a leader does unasked, once it knows what is committed.
    fn do_chores(&mut self, host: &mut impl Host<CallId = C>) {
        if !self.raft.has_committed_in_term() {
            return;
        }
        self.found_cluster(host);
        if self.chores.founded_in == Some(self.raft.term()) {
            self.bind_members();
        }
        self.have_states_compared();
    }

    /// A new cluster gets its identity and its membership as entries of the log.
    fn found_cluster(&mut self, host: &mut impl Host<CallId = C>) {
        let term = self.raft.term();
        if self.chores.founded_in == Some(term) {
            return;
        }
        let named = self.store.cluster_id().is_some() || {
            let cluster_id = self.founding.new_id(term, host.mint_cluster_id());
            self.propose(&Command::Bootstrap { cluster_id }).is_ok()
        };
        if named && self.raft.record_membership().is_ok() {
            self.chores.founded_in = Some(term);
        }
    }

    /// Whether this leader's state has all that earlier ones have committed.
    pub(in crate::node) fn has_applied_in_term(&self) -> bool {
        self.chores.applied_in == self.raft.term()
    }

    /// Names an index at which all states are compared. Also where nothing has changed: a node that has just started
    /// has not been compared yet. One whose state is known to differ lets another one lead.
    fn have_states_compared(&mut self) {
        if self.chores.next_hash_at > self.now.ticks {
            return;
        }
        self.chores.next_hash_at = self.now.ticks.after(HASH_INTERVAL_MS);
        if self.diverged_at.is_some() {
            // And asks nobody: where only one other is left, that one would take the leader's word for it. Without any
            // other voter there is nobody to differ from either.
            let _ = self.raft.transfer(None);
        } else {
            self.begin_comparison(Index(self.store.applied()));
        }
    }

    /// Requests whose time is up get the error that is true of them.
    fn give_up_overdue(&mut self, host: &mut impl Host<CallId = C>) {
        let now = self.now.ticks;
        while let Some(overdue) = self.waiters.take_overdue(now) {
            self.give_up(overdue, host);
        }
        if self.reads.deadline().is_some_and(|deadline| deadline <= now) {
            let (overdue, wanted) = self.reads.take_overdue(now);
            self.raft.forget_reads_below(wanted);
            let text = if self.raft.leader().is_some() {
                "no quorum confirmed the leader in time; nothing was read"
            } else {
                "no leader is known; nothing was read"
            };
            for read in overdue {
                read.local.answer(Reply::error(Code::ClusterDown, text));
            }
        }
    }

    fn give_up(&mut self, overdue: Overdue<C>, host: &mut impl Host<CallId = C>) {
        match overdue {
            Overdue::Proposed(origin) => self.finish(origin, unknown(), host),
            Overdue::Forwarded(sequence, forwarded) => {
                host.cancel(sequence);
                let reply = if is_write(&forwarded.order) {
                    unknown()
                } else {
                    unknown_order()
                };
                forwarded.local.answer(reply);
            }
            Overdue::Parked(parked) => {
                let text = if self.raft.leader().is_some() {
                    "the leader could not be reached in time; nothing was written"
                } else {
                    "no leader is known; nothing was written"
                };
                self.finish(parked.origin, Reply::error(Code::ClusterDown, text), host);
            }
        }
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// The core, to be looked at.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The last applied index, and what the state there hashes to.
    pub fn applied(&self) -> (Index, u64) {
        (Index(self.store.applied()), self.store.hash())
    }

    /// Whether no request waits for its outcome.
    pub fn is_idle(&self) -> bool {
        self.pending() == 0
    }

    /// The node stops: everything that still waits gets its answer.
    pub fn stop(&mut self, host: &mut impl Host<CallId = C>) {
        for waiting in self.waiters.take_all() {
            self.give_up(waiting, host);
        }
        for read in self.reads.take_all() {
            let text = "the node is shutting down; nothing was read";
            read.local.answer(Reply::error(Code::ReadOnly, text));
        }
        self.end_feeds(Code::ReadOnly, "the node is shutting down");
        self.compaction.stop();
        for transfer in std::mem::take(&mut self.transfers) {
            let text = "the node is shutting down before leadership was transferred";
            self.finish(transfer.origin, Reply::error(Code::TryAgain, text), host);
        }
        self.stop_changes(host);
        self.stop_verifications(host);
        self.stop_rebuilds();
    }
}

fn unknown() -> Reply {
    let text = "the write was proposed, but its outcome did not arrive in time; read to check, or retry if the \
         write is idempotent";
    Reply::error(Code::UnknownResult, text)
}

/// What is said when a leader gave no answer to anything but a write.
pub(in crate::node) fn unknown_order() -> Reply {
    let text = "the request was forwarded to the leader, but its reply did not arrive in time; check RAFT \
         MEMBERS and STATUS for the outcome";
    Reply::error(Code::UnknownResult, text)
}
