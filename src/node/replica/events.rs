//! Events from the transport and the disk, and the health review that some of them trigger.

use super::Replica;
use super::recency::Page;
use crate::node::api::Stamp;
use crate::node::cluster::{
    allowed_level, assign_slots, configure_settings, delayed_write, has_slow_log, raise_level,
    review_commit_mode, review_disks, review_read_leases,
};
use crate::node::context::{Host, SnapshotEvent};
use crate::raft::{Envelope, Index, LeaseEnvelope, Message, NodeId, Payload};
use crate::transport::{Refusal, Release, Report};

impl<C> Replica<C> {
    /// Handles a peer's Raft message.
    pub fn on_message(&mut self, mut envelope: Envelope) {
        match &mut envelope.message {
            Message::TimeoutNow(_) => {
                self.timeout_now = Some(envelope);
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
        let traced = self.diagnostics.trace().on_received(&self.cx, &envelope);
        self.cx.raft.step(envelope);
        if let Some(traced) = traced {
            self.diagnostics.trace().on_handled(&self.cx, traced);
        }
        self.notice_election();
    }

    /// Handles a peer's message about a read lease or commits in memory.
    pub(in crate::node) fn on_lease_message(&mut self, envelope: LeaseEnvelope) {
        self.cx.raft.step_lease(envelope);
        self.notice_election();
    }

    /// Records a new connection to a peer with this incarnation and release.
    pub fn on_connected(&mut self, peer: NodeId, incarnation: u64, release: Release) {
        self.cx.peers.set_release(peer, release);
        self.roster.connected(peer);
        self.applied_by.forget(peer);
        self.copies.insert(peer, Page::Wanted(0));
        self.diagnostics.on_connected(&self.cx, peer);
        self.health.report_now();
        self.restrict_founding();
        self.cx.raft.peer_connected(peer, incarnation);
        self.router.retry_at(self.cx.now.ticks);
    }

    /// A connection with this peer has ended; `by_peer` if the peer's own kernel ended it.
    pub fn on_disconnected(&mut self, peer: NodeId, by_peer: bool) {
        if by_peer {
            // The leader's last report may not have been reviewed yet.
            self.cx.follow_leader_time();
            self.cx.raft.peer_closed(peer);
        }
    }

    /// Records that the last connection to a peer has closed.
    pub fn on_unreachable(&mut self, peer: NodeId) {
        self.roster.unreachable(peer, self.cx.now.ticks);
        self.diagnostics.on_unreachable(&self.cx, peer);
        self.cx.follow_leader_time();
        self.cx.peers.forget_report(peer);
        self.copies.remove(&peer);
        self.health.review_now();
    }

    /// Records why there is no connection to this member.
    pub fn on_refused(&mut self, peer: NodeId, refusal: Refusal) {
        self.roster.rejected(peer, refusal);
        self.restrict_founding();
    }

    /// Records a report that a peer sent with [`Host::report`].
    pub fn on_report(&mut self, from: NodeId, report: Report) {
        if self.cx.peers.report(from).is_none() {
            self.health.report_now();
        }
        self.cx.peers.set_report(from, report, self.cx.now.ticks);
        self.health.review_now();
    }

    /// Records a peer's state hash at an index.
    pub fn on_state_hash(&mut self, from: NodeId, index: Index, hash: u64) {
        self.divergence
            .on_hash(&self.cx, self.reads.feeds(), from, index, hash);
    }

    /// The batch that the host was given is durable.
    pub fn on_persisted(&mut self) {
        self.cx.raft.persisted();
        self.notice_election();
    }

    /// Records when the disk worked on the batch. Optional; call it before [`on_persisted`](Self::on_persisted).
    pub fn measure_batch(&mut self, began: Stamp, ended: Stamp) {
        self.timings.persisted(began, ended, &self.stages);
    }

    pub(in crate::node) fn on_disk_size(&mut self, bytes: u64) {
        self.space.set_size_bytes(bytes);
    }

    /// Records a measurement of free space.
    pub fn on_free_space(&mut self, bytes: u64, host: &mut impl Host<CallId = C>) {
        let was_low = self.space.is_low(&self.cx);
        self.space.record(&self.cx, bytes, host);
        let is_low = self.space.is_low(&self.cx);
        if was_low && !is_low {
            self.compaction.on_space_recovered(&self.cx, self.conditions());
        }
        if was_low || is_low {
            self.health.review_now();
            self.watch_health(host);
        }
    }

    /// The data directory was removed. The process keeps running, because it may hold the last copy of the state.
    pub fn on_folder_gone(&mut self) {
        self.space.mark_gone();
    }

    /// The data directory is durably marked for a resync on the next start. This node counts for nothing until then.
    pub fn on_rebuild_marked(&mut self) {
        self.rebuilds.on_marked();
    }

    /// Handles the result of background work on a snapshot.
    pub fn on_snapshot(&mut self, event: SnapshotEvent, host: &mut impl Host<CallId = C>) {
        match event {
            SnapshotEvent::Filled(envelope) => {
                self.cx.raft.chunk_filled(&envelope);
                host.send(envelope);
            }
            SnapshotEvent::Stored {
                to,
                request_id,
                response,
            } => self.cx.raft.chunk_stored(to, request_id, response),
            SnapshotEvent::Received(received) => self.install(*received, host),
            SnapshotEvent::Lost(last) => self.cx.raft.snapshot_lost(last),
            SnapshotEvent::NotStored(reason) => self.compaction.on_failed(reason, host),
            SnapshotEvent::Written { result, .. } if self.receiver.is_installing() => {
                self.on_copy_written(result, host)
            }
            SnapshotEvent::Written { header, result } => {
                match self.skip.take_if(|skip| skip.is_writing(&header)) {
                    Some(skip) => self.on_skip_written(skip, result, host),
                    None => self.compaction.on_written(&self.cx, &header, result, host),
                }
            }
            SnapshotEvent::Adopted(last) => {
                let conditions = self.conditions();
                self.compaction.on_adopted(&mut self.cx, conditions, last, host);
            }
        }
    }

    /// Prepares a newly elected leader before it proposes anything. Call it after each input that can win an election.
    fn notice_election(&mut self) {
        if self.cx.scan_if_elected() {
            self.cx.inherit_log_time();
            self.review();
            self.health.report_now();
        }
    }

    /// Acts on the reports of the other members and sends this node's own, when either is due.
    pub(super) fn watch_health(&mut self, host: &mut impl Host<CallId = C>) {
        if self.reads.wants_commits() {
            self.health.ask_for_commits(self.cx.now.ticks);
        }
        if self.cx.raft.is_transferring() || self.failovers.is_draining() {
            let pending = self.own_writes.progress().completed..self.own_writes.next_position();
            let (is_stopping, is_popping) = (self.priorities.is_stopping(), self.blocked.accepting() > 0);
            if (self.failovers).watch_drain(&self.cx, is_stopping, pending, is_popping) {
                self.health.report_now();
            }
        }
        if self.health.is_due(self.cx.now.ticks) {
            self.review();
            self.review_founding(host);
            self.health.enforce_level(&self.cx, host);
            self.health.send_report(&self.cx, self.own_report(), host);
        }
    }

    /// Notices when a long script or transaction starts and stops to hold up the log, here or on the leader.
    #[inline]
    pub(super) fn watch_stall(&mut self) {
        let cx = &self.cx;
        let is_applying = self.slow_entry.has_run_for(cx, cx.timely_ms())
            || self.reply_pace.rate.is_limiting(cx)
                && self.lag.backlog.committed_age_ms(cx) >= cx.timely_ms();
        let is_stalled = match cx.raft.leader() {
            None => false,
            Some(leader) if leader == cx.raft.id() => is_applying || self.scripts.stalls(cx),
            // A follower that is slow by itself must send its clients elsewhere.
            Some(_) if is_applying && cx.was_stalled() => true,
            Some(leader) => cx.peers.report(leader).is_some_and(|report| report.executing),
        };
        self.cx.set_stalled(is_stalled);
    }

    /// A node that has caught up reports it at once, so that it can be made the leader as soon as it is ready.
    #[inline]
    pub(super) fn watch_lag(&mut self) {
        self.lag.backlog.observe(&self.cx);
        if self.health.has_reported_lag() && !self.is_behind() {
            self.health.report_now();
        }
    }

    /// Brings everything that depends on reports up to date.
    fn review(&mut self) {
        let keep = |id| self.cx.raft.membership().contains(id) || self.roster.is_connected(id);
        self.cx.peers.prune(self.cx.now.ticks, keep);
        raise_level(&mut self.cx);
        self.health.review_peers(&mut self.cx);
        self.failovers.review(&self.cx, self.reads.feeds().broker());
        self.review_topics();
        if self.clocks.notice_step(self.cx.now) {
            self.health.report_now();
        }
        self.clocks.review(&mut self.cx);
        let needs_space = self.needs_space();
        self.space.review(&mut self.cx, needs_space);
        review_disks(&mut self.cx, &self.space);
        self.cx.review_quorum_memory();
        self.review_buffers();
        self.compaction.shortcut_backlogs(&self.cx);
        assign_slots(&mut self.cx);
        configure_settings(&mut self.cx);
        review_read_leases(&mut self.cx);
        review_commit_mode(&mut self.cx, &self.space);
        if self.needs_space() {
            let defect = match self.space.is_gone() {
                true => "has lost its data directory",
                false => "is low on disk space",
            };
            self.health.yield_leadership(&mut self.cx, defect);
        } else if self.lag.is_overdue(&self.cx, self.reads.freshness())
            && !self.reply_pace.rate.is_limiting(&self.cx)
        {
            self.health
                .yield_leadership(&mut self.cx, "is behind in applying the log");
        }
        self.outages.review(&self.cx);
        // A transfer would make a follower send its large write again.
        let is_busy = self.changes.is_waiting() || self.outages.has_delayed_write();
        if let Some(successor) = self.priorities.review(&self.cx, is_busy) {
            self.log_waiters();
            self.priorities.yield_to(&mut self.cx, successor);
        }
        let report = self.cx.raft.leader().and_then(|id| self.cx.peers.report(id));
        let hears_all_voters = report.is_some_and(|report| report.hears_all_voters);
        self.roster.on_leader_report(hears_all_voters, self.cx.now.ticks);
    }

    pub(super) fn own_report(&self) -> Report {
        Report {
            allowed_level: allowed_level(&self.cx).0,
            low_on_space: self.needs_space(),
            disk_stalled: self.cx.raft.is_disk_stalled(),
            slow_log: has_slow_log(&self.cx, &self.space),
            stopping: self.priorities.is_stopping(),
            draining: self.failovers.is_draining(),
            apply_stalled: self.is_behind(),
            diverged: self.is_diverged(),
            read_only: self.space.is_read_only(&self.cx),
            reserve_depleted: self.space.has_used_half_of_reserve(),
            memory_full: !self.cx.memory.fits(self.cx.store.footprint() + 1),
            memory_tight: self.cx.memory.is_tight(),
            memory_retained: self.cx.memory.is_retaining(),
            write_delay: self.sequencer.delay(&self.cx),
            priority: self.priorities.own(&self.cx),
            hears_all_voters: self.hears_all_voters(),
            delayed_write: delayed_write(&self.cx, self.own_writes.first_sent_at(&self.cx)),
            executing: self.cx.raft.is_leader() && self.cx.is_stalled(),
            needs_promises: self.cx.raft.needs_promises(),
            ..Report::default()
        }
    }

    /// Whether this node is low on space, or snapshots fail and its log is nearly full. The end of the log is a reserve
    /// too: after enough deletes a snapshot may succeed.
    fn needs_space(&self) -> bool {
        self.space.is_low(&self.cx)
            || (self.compaction.failure().is_some() && self.cx.raft.log_is_nearly_full())
    }
}
