//! The deterministic part of a node.
//!
//! The driver passes in events, then calls [`work`](Replica::work) until nothing is left to do. All I/O goes through
//! the [`Host`]. The same inputs give the same effects, so the simulator runs this code unchanged.
//!
//! A replica is made of parts that keep their state private. It lends each a `Context`, and runs them in a fixed
//! order.

mod apply;
mod blocking;
mod dispatch;
mod events;
mod files;
mod founding;
mod links;
mod memory;
mod noops;
mod readiness;
mod recency;
mod reply_pace;
mod rescue;
mod resends;
mod scripts;
mod slow_entry;
mod split;
mod status;
#[cfg(test)]
mod tests;
mod topics;
mod tracking;
mod waits;
mod withdrawals;
mod writes;

use std::sync::Arc;

use crate::base::copies::ByteArena;
use crate::kv::{Reply, Store, Write};
use crate::node::api::{Stages, WriteTimings};
use crate::node::cluster::{
    Absences, AppliedBy, ClockSync, Confirmations, Expiry, FailoverAnnouncer, HealthMonitor, Lag, Outages,
    Priorities, Redelivery, Releases, Space, would_advance_time,
};
use crate::node::context::{Context, Host, Local, Now, Options};
use crate::node::diagnostics::Diagnostics;
use crate::node::feeds::Feeds;
use crate::node::integrity::{Divergence, Rebuilds, Verifications};
use crate::node::membership::{Changes, Joining, LeaderTasks, Roster};
use crate::node::requests::{
    Admission, Blocked, InboundStreams, OwnWrites, Reads, Registrar, Router, TrackedRequests, Transfers,
};
use crate::node::scripts::{LocalScripts, Scripts, Services, Unlogged};
use crate::node::sequencer::Sequencer;
use crate::node::snapshot::{Compaction, Conditions, Skip};
use crate::raft::{Entry, Envelope, Index, Raft, ReadReady, Ready, Ticks};
use crate::storage::Deletions;
use reply_pace::ReplyPace;
use slow_entry::SlowEntry;
pub(super) use status::Outlook;

/// A committed entry that this version cannot decode. Skipping it would make the states diverge.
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

/// A node without I/O. It routes each input to one of its parts, and runs the parts in a fixed order.
#[derive(Debug)]
pub struct Replica<C> {
    cx: Context,
    router: Router<C>,
    own_writes: OwnWrites,
    inbound: InboundStreams,
    sequencer: Sequencer<C>,
    admission: Admission,
    copies: recency::Copies,
    scripts: Scripts,
    unlogged: Unlogged<C>,
    noops: noops::Noops,
    resends: resends::Resends,
    absences: Absences,
    closed: Vec<withdrawals::Closed>,
    local_scripts: LocalScripts,
    services: Services,
    slow_entry: SlowEntry,
    reply_pace: ReplyPace,
    reads: Reads,
    blocked: Blocked,
    registrar: Registrar,
    tracked: TrackedRequests,
    transfers: Transfers<C>,
    roster: Roster,
    changes: Changes<C>,
    leader_tasks: LeaderTasks,
    joining: Option<Joining>,
    skip: Option<Box<Skip>>,
    receiver: split::Receiver,
    divergence: Divergence,
    verifications: Verifications<C>,
    rebuilds: Rebuilds,
    health: HealthMonitor,
    lag: Lag,
    applied_by: AppliedBy,
    outages: Outages,
    priorities: Priorities,
    space: Space,
    clocks: ClockSync,
    expiry: Expiry,
    redelivery: Redelivery,
    confirmations: Confirmations,
    releases: Releases,
    failovers: FailoverAnnouncer,
    topics: topics::TopicSharing,
    compaction: Compaction,
    diagnostics: Diagnostics,
    deletions: Deletions,
    stages: Arc<Stages>,
    timings: WriteTimings,
    /// Holds the commands from other nodes that the log keeps.
    arrived: ByteArena,
    /// A TimeoutNow is handled after the other messages of its iteration. It may have waited in a socket for long, and
    /// later messages then show that it is stale.
    timeout_now: Option<Envelope>,
    /// The replies to the writes applied in this iteration; empty between iterations.
    done: Vec<(Local, Reply)>,
    /// The total work of the reads that notes have carried.
    carried_work: u64,
}

impl<C> Replica<C> {
    /// Creates a replica from recovered state. `store` holds the snapshot, or is empty without one.
    pub fn new(options: Options, raft: Raft, store: Store, now: Now) -> Replica<C> {
        let cx = Context::new(options, raft, store, now);
        let feeds = Feeds::new(cx.store.applied());
        let own_writes = OwnWrites::new(&cx);
        let mut replica = Replica {
            router: Router::new(),
            blocked: Blocked::new(cx.raft.id(), own_writes.sender()),
            registrar: Registrar::default(),
            own_writes,
            inbound: InboundStreams::default(),
            sequencer: Sequencer::new(),
            admission: Admission::new(cx.memory.ledger()),
            copies: recency::Copies::new(),
            scripts: Scripts::default(),
            unlogged: Unlogged::new(),
            noops: noops::Noops::default(),
            resends: resends::Resends::default(),
            absences: Absences::default(),
            closed: Vec::new(),
            local_scripts: LocalScripts::default(),
            services: Services::new(&feeds),
            slow_entry: SlowEntry::default(),
            reply_pace: ReplyPace::default(),
            tracked: TrackedRequests::new(feeds.tracker().clone()),
            reads: Reads::new(&cx, feeds),
            transfers: Transfers::new(),
            roster: Roster::new(cx.raft.id(), cx.raft.membership(), now.ticks),
            changes: Changes::new(),
            leader_tasks: LeaderTasks::default(),
            joining: None,
            skip: None,
            receiver: split::Receiver::default(),
            divergence: Divergence::starting_from(&cx.store),
            verifications: Verifications::new(),
            rebuilds: Rebuilds::default(),
            health: HealthMonitor::default(),
            lag: Lag::new(&cx),
            applied_by: AppliedBy::default(),
            outages: Outages::default(),
            priorities: Priorities::default(),
            space: Space::new(now.ticks),
            clocks: ClockSync::new(now),
            expiry: Expiry::default(),
            redelivery: Redelivery::default(),
            confirmations: Confirmations::default(),
            releases: Releases::default(),
            failovers: FailoverAnnouncer::default(),
            topics: topics::TopicSharing::default(),
            compaction: Compaction::new(&cx),
            diagnostics: Diagnostics::new(&cx),
            deletions: Deletions::default(),
            stages: Arc::default(),
            timings: WriteTimings::default(),
            arrived: ByteArena::default(),
            timeout_now: None,
            done: Vec::new(),
            carried_work: 0,
            cx,
        };
        replica.restrict_founding();
        replica
    }

    /// Records write latencies in `stages`.
    pub fn measured_in(self, stages: Arc<Stages>) -> Replica<C> {
        Replica { stages, ..self }
    }

    /// Starts with these feeds, whose history must lead to the current state.
    pub(in crate::node) fn with_feeds(self, feeds: Feeds) -> Replica<C> {
        let services = Services::new(&feeds);
        let tracked = TrackedRequests::new(feeds.tracker().clone());
        let reads = Reads::new(&self.cx, feeds);
        Replica {
            reads,
            services,
            tracked,
            ..self
        }
    }

    /// Advances the clocks. Call it first in each iteration. Timers fire in `work`, after the inputs are handled.
    pub fn tick(&mut self, now: Now) {
        self.absences.measure_step(&self.cx, now.ticks);
        self.cx.tick(now);
        self.own_writes.is_held = self.absences.holds_writes(&self.cx);
        self.update_recency();
        if self.cx.raft.leader().is_some() {
            self.roster.saw_leader(now.ticks);
        }
    }

    /// Runs one iteration. Returns `true` if there is more to do: pass in new inputs, then call it again.
    ///
    /// # Errors
    /// If a committed entry cannot be decoded. The node must stop.
    pub fn work(&mut self, host: &mut impl Host<CallId = C>) -> Result<bool, UnreadableEntry> {
        let (committed, confirmed) = self.run_raft(host);
        self.advance_all(committed, confirmed, host)
    }

    /// Like [`Replica::work`], if the last iteration left nothing to do, the deadline has not passed, and the only
    /// inputs since were acknowledgements from the disk or from followers.
    ///
    /// Only one of a write's acknowledgements commits it. For the others, the iteration ends after Raft, and the result
    /// is `None`. Parts that follow the followers' progress without a request see it by the next heartbeat.
    pub(in crate::node) fn work_on_acknowledgements(
        &mut self,
        host: &mut impl Host<CallId = C>,
    ) -> Result<Option<bool>, UnreadableEntry> {
        // Counted first, because the timers may end a script, whose reply other requests wait for.
        let waiting = self.transfers.len() + self.changes.len() + self.sequencer.len();
        let (committed, confirmed) = self.run_raft(host);
        let raft = &self.cx.raft;
        let has_output = !committed.is_empty() || !confirmed.is_empty() || raft.has_more();
        if !has_output && waiting == 0 && raft.has_committed_in_term() {
            return Ok(None);
        }
        self.advance_all(committed, confirmed, host).map(Some)
    }

    /// The first part of an iteration. Returns the entries to apply and the confirmed reads.
    fn run_raft(&mut self, host: &mut impl Host<CallId = C>) -> (Vec<Entry>, Vec<ReadReady>) {
        self.watch_stall();
        self.watch_service();
        self.watch_absence(host);
        self.end_stale_listeners();
        self.run_timers(host);
        self.confirmations.review(&mut self.cx, host);
        self.confirmations
            .before_flush(self.scripts.open_log(&mut self.cx));
        self.releases.before_flush(self.scripts.open_log(&mut self.cx));
        self.flush_ready(host)
    }

    /// The rest of an iteration. Returns whether there is more to do.
    fn advance_all(
        &mut self,
        committed: Vec<Entry>,
        confirmed: Vec<ReadReady>,
        host: &mut impl Host<CallId = C>,
    ) -> Result<bool, UnreadableEntry> {
        self.apply_all(committed, host)?;
        self.follow_links();
        self.update_recency();
        self.copy_uses(host);
        self.share_topics(host);
        self.reply_pace.poll(&mut self.cx, self.slow_entry.is_started());
        self.slow_entry.poll(&mut self.cx);
        self.reads
            .feeds()
            .tracker()
            .follow_time(&self.cx.store, self.cx.time_ms());
        self.reads.feeds().tell();
        let more_reads = self.advance_requests(confirmed, host);
        self.watch_lag();
        if self.transfers.len() > 0 {
            let health = self.own_report();
            self.transfers.advance(&mut self.cx, &health, host);
        }
        self.advance_changes(host);
        self.verifications.advance(&self.cx, &self.divergence, host);
        let retired = self.cx.raft.is_removed() && self.is_idle();
        let (cx, feeds) = (&mut self.cx, self.reads.feeds());
        let is_awaited =
            |id| self.router.pending().is_forwarded_to(id) || self.own_writes.is_forwarded_to(id);
        self.roster.sync(cx, is_awaited, retired, host);
        self.roster.notice_removal(cx, feeds);
        if cx.raft.has_committed_in_term() {
            self.leader_tasks.advance(cx, self.changes.is_waiting(), host);
            self.divergence.start_if_due(cx, feeds);
        }
        self.propose_removals();
        let (cx, feeds) = (&mut self.cx, self.reads.feeds());
        self.failovers.advance(cx, feeds.broker());
        self.space.measure_if_due(cx, host);
        self.divergence.advance(cx, feeds, host);
        let conditions = self.conditions();
        let more_to_drop = self.compaction.advance(&mut self.cx, conditions, feeds, host);
        self.admission
            .end_iteration(&mut self.cx, self.compaction.pause());
        self.sequencer
            .count_paced(&self.cx, self.admission.pause_reason());
        self.noops.end_iteration();
        self.scripts.end_iteration(&self.cx, host);
        let more_scripts = self.sequencer.awaits_slice(&self.cx, &self.scripts);
        self.diagnostics.observe(&mut self.cx, &self.stages);
        let has_submitted = self.advance_blocked(host);
        self.release_tracked(self.cx.overdue());
        let more_messages = self.reads.feeds().broker().is_behind();
        let more_requests = has_submitted || more_scripts || more_reads;
        Ok(more_to_drop || more_requests || more_messages || self.cx.raft.has_more())
    }

    /// Ends what is due: keys, leases and the pops that no node has confirmed. Then evicts keys.
    #[inline]
    fn propose_removals(&mut self) {
        let (held_since, backlog) = (self.held_since(), &self.lag.backlog);
        if let Some(mut log) = self.scripts.open_log(&mut self.cx) {
            self.outages.advance(&log, backlog, held_since);
            self.expiry.advance(&mut log, &self.outages, backlog);
            self.redelivery.advance(&mut log, &self.outages);
            let next = self.sequencer.first_to_evict_for(&log);
            self.admission.evict(&mut log, self.reads.feeds().recency(), next);
        } else if self.cx.is_stalled() {
            self.outages.advance(&self.cx, backlog, held_since);
            self.expiry.on_script_stalling();
            self.redelivery.on_outage(&self.cx);
        } else {
            self.expiry.on_script_running(&self.cx, &self.outages);
        }
    }

    /// When the leader next appends an entry of its own, if no script runs.
    #[inline]
    fn own_entries_deadline(&self) -> Option<Ticks> {
        let deadlines = [
            self.registrar.deadline(),
            self.expiry.deadline(&self.cx),
            self.redelivery.deadline(&self.cx),
            self.confirmations.log_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Advances the writes and reads that waited for entries or for a quorum. Returns whether there is more to do.
    fn advance_requests(&mut self, confirmed: Vec<ReadReady>, host: &mut impl Host<CallId = C>) -> bool {
        self.reads.on_confirmed(confirmed, self.cx.now.ticks);
        self.advance_unlogged(host);
        self.advance_writes(host);
        let (cx, is_diverged) = (&self.cx, self.is_diverged());
        let try_script = |write: &Write, due_ms| {
            self.local_scripts
                .try_held(write, due_ms, cx, &self.services, host)
        };
        self.reads
            .serve_ready(cx, is_diverged, self.own_writes.progress(), try_script);
        let more_scripts = self
            .local_scripts
            .advance(self.reads.scripts(), cx, &self.services, host);
        more_scripts || self.reads.needs_ticket()
    }

    fn run_timers(&mut self, host: &mut impl Host<CallId = C>) {
        if let Some(envelope) = self.timeout_now.take() {
            self.cx.raft.step(envelope);
        }
        self.cx.raft.tick(self.cx.now.ticks);
        if self.router.notice_leader_change(&self.cx) {
            // Its log time may differ from that of the former leader.
            self.cx.follow_leader_time();
        }
        self.watch_health(host);
        if self.reads.feeds().recency().is_active() {
            self.share_uses(host);
        }
        self.router.time_out(&self.cx, host);
        self.reads.time_out(&mut self.cx, self.unlogged.len() > 0);
        self.advance_queue(host);
        self.retry_parked(host);
    }

    /// Starts network and disk I/O first, because others wait for it. Returns the entries and reads to process.
    fn flush_ready(&mut self, host: &mut impl Host<CallId = C>) -> (Vec<Entry>, Vec<ReadReady>) {
        self.measure_replication();
        self.reads.start_batch(&mut self.cx);
        self.own_writes.request_commit_index(&mut self.cx);
        let Ready {
            mut messages,
            batch,
            committed,
            reads,
            chunks_to_send,
            chunks_to_store,
            recovered,
            recovering,
        } = self.cx.raft.ready();
        if self.cx.raft.is_transferring() {
            messages.retain(|envelope| !would_advance_time(&self.cx, envelope));
        }
        self.rebuilds.update_marks(&self.cx, recovered, recovering, host);
        // Only the leader knows that this node has lost entries, and must not forget it before the mark is durable. Nor
        // may it count on a node that is about to be rebuilt, however long the marking takes.
        let lease_messages = self.cx.raft.take_lease_messages();
        if self.rebuilds.is_ending() {
            drop(lease_messages);
        } else {
            lease_messages.for_each(|envelope| host.send_lease(envelope));
            self.diagnostics.trace().on_sent(&self.cx, &messages);
            messages.into_iter().for_each(|envelope| host.send(envelope));
        }
        if let Some(batch) = batch {
            if let Some(last) = batch.entries.last() {
                self.timings.persisting(last.id.index);
            }
            host.persist(batch);
        }
        if let Some(is_set) = self.cx.raft.take_flag_write() {
            host.write_flag(is_set);
        }
        self.diagnostics.trace().on_sent(&self.cx, &chunks_to_send);
        chunks_to_send
            .into_iter()
            .for_each(|chunk| host.send_chunk(chunk));
        chunks_to_store
            .into_iter()
            .for_each(|chunk| host.store_chunk(chunk));
        (committed, reads)
    }

    fn measure_replication(&mut self) {
        self.timings
            .keep_if(self.cx.raft.is_leader(), self.cx.raft.term());
        if !self.cx.raft.is_leader() {
            self.admission.on_following();
        }
        if self.timings.awaits_replication() {
            let upto = self.cx.raft.replicated_index();
            self.timings.replicated(upto, self.cx.now.at, &self.stages);
        }
    }

    fn advance_changes(&mut self, host: &mut impl Host<CallId = C>) {
        self.changes
            .advance(&mut self.cx, &self.roster, &self.rebuilds, &mut self.router, host);
    }

    fn is_diverged(&self) -> bool {
        self.divergence.found_at().is_some()
    }

    fn conditions(&self) -> Conditions {
        Conditions {
            is_low_on_space: self.space.is_low(&self.cx),
            free_bytes: self.space.free_bytes(),
            is_diverged: self.is_diverged(),
        }
    }

    pub(in crate::node) fn context(&self) -> &Context {
        &self.cx
    }

    /// Whether an entry has taken so long that a watchdog should restart the process.
    pub(in crate::node) fn hangs(&self) -> bool {
        self.slow_entry.hangs(&self.cx)
    }

    pub(crate) fn applied_hold_ms(&self) -> u64 {
        self.cx.store.read_lease_hold_ms()
    }

    pub(crate) fn local_reads(&self) -> u64 {
        self.reads.local().served
    }

    pub(in crate::node) fn check_local_reads(&mut self) {
        self.reads.local_mut().is_checked = true;
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.cx.raft.is_leader()
    }

    /// The Raft core.
    pub fn raft(&self) -> &Raft {
        &self.cx.raft
    }

    /// The last applied index, and what the state there hashes to.
    pub fn applied(&self) -> (Index, u64) {
        (Index(self.cx.store.applied()), self.cx.store.hash())
    }
}
