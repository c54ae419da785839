//! What the replica waits for: its next deadline and its pending requests, which it also ends for a shutdown.
//!
//! Each function names every part, so that a new one does not compile until it is considered here.

use super::Replica;
use crate::node::context::{Host, Service};
use crate::node::membership::Joining;
use crate::node::requests::read_stopped;
use crate::raft::Ticks;

impl<C> Replica<C> {
    /// When `tick` and `work` are needed next, if nothing else happens.
    pub fn deadline(&self) -> Ticks {
        #[rustfmt::skip]
        let Replica {
            cx, router, own_writes, sequencer, scripts, unlogged, local_scripts, slow_entry, reply_pace, reads, blocked,
            transfers, changes, joining, verifications, health, space, compaction, absences, resends, failovers,
            confirmations,
            // In `own_entries_deadline`.
            registrar: _, expiry: _, redelivery: _,
            // These follow the deadline of another part.
            noops: _, tracked: _,
            // These have no timer, or heartbeats and the health check wake them often enough.
            inbound: _, admission: _, copies: _, services: _, roster: _, leader_tasks: _, skip: _, receiver: _,
            divergence: _, rebuilds: _, lag: _, applied_by: _, outages: _, priorities: _, clocks: _, topics: _,
            diagnostics: _, deletions: _, stages: _, timings: _, arrived: _, timeout_now: _, done: _, closed: _,
            carried_work: _, releases: _,
        } = self;
        let others = [
            router.deadline(cx),
            own_writes.deadline(cx),
            absences.deadline(cx),
            confirmations.deadline(),
            resends.first_deadline().map(|at| cx.postponed(at)),
            sequencer.deadline(cx),
            reads.feeds().recency().deadline(),
            reads.deadline(cx),
            blocked.deadline(),
            blocked.acceptance_deadline(cx),
            changes.deadline(),
            joining.as_ref().and_then(Joining::deadline),
            verifications.deadline(),
            scripts.deadline(cx).or_else(|| self.own_entries_deadline()),
            unlogged.deadline().map(|at| cx.postponed(at)),
            local_scripts.deadline(cx),
            compaction.deadline(cx, self.conditions()),
            transfers.deadline(),
            failovers.deadline(cx.now.ticks),
            slow_entry.deadline(cx),
            reply_pace.rate.paused_until(cx),
            Some(space.deadline(cx)),
            Some(health.deadline()),
            Some(cx.next_step()),
            (cx.service == Service::Ending).then_some(cx.now.ticks),
        ];
        others.into_iter().flatten().fold(cx.raft.deadline(), Ord::min)
    }

    /// The requests that count towards `max_pending`.
    pub(crate) fn pending(&self) -> usize {
        #[rustfmt::skip]
        let Replica {
            router, own_writes, sequencer, unlogged, noops, local_scripts, reads, transfers, changes, verifications,
            compaction, resends,
            // A blocked client counts only while it has a read or a pop in flight, and those are in the parts above.
            blocked: _, tracked: _, scripts: _,
            // An operator's request must pass on a full node.
            rebuilds: _, diagnostics: _,
            // These hold no request.
            cx: _, inbound: _, admission: _, copies: _, services: _, slow_entry: _, reply_pace: _, registrar: _,
            roster: _, leader_tasks: _, joining: _, skip: _, receiver: _, divergence: _, health: _, lag: _,
            applied_by: _, outages: _, priorities: _, space: _, clocks: _, expiry: _, redelivery: _, failovers: _,
            deletions: _, stages: _, timings: _, arrived: _, timeout_now: _, done: _, absences: _, closed: _,
            carried_work: _, releases: _, topics: _, confirmations: _,
        } = self;
        let requests = transfers.len() + changes.len() + verifications.len() + compaction.waiting();
        let writes =
            router.pending().len() + own_writes.len() + sequencer.len() + noops.len() + resends.len();
        writes + reads.len() + local_scripts.len() + unlogged.len() + requests
    }

    /// The pops that are being undone, or may yet commit.
    pub(crate) fn unsent_pops(&self) -> usize {
        usize::try_from(self.own_writes.returns.count()).unwrap_or(usize::MAX)
    }

    /// Whether no request waits for its outcome.
    pub fn is_idle(&self) -> bool {
        self.pending() == 0 && self.blocked.accepting() == 0
    }

    /// Replies to all pending requests, for shutdown.
    pub fn stop(&mut self, host: &mut impl Host<CallId = C>) {
        self.stop_links();
        self.router.stop(&self.cx, host);
        self.stop_writes(host);
        #[rustfmt::skip]
        let Replica {
            cx, reads, local_scripts, blocked, compaction, transfers, changes, verifications, rebuilds, diagnostics,
            // Stopped above or below.
            router: _, own_writes: _, sequencer: _, scripts: _, unlogged: _, noops: _, tracked: _, resends: _,
            closed: _,
            // These hold no request.
            inbound: _, admission: _, copies: _, services: _, slow_entry: _, reply_pace: _, registrar: _, roster: _,
            leader_tasks: _, joining: _, skip: _, receiver: _, divergence: _, health: _, lag: _, applied_by: _,
            outages: _, priorities: _, space: _, clocks: _, expiry: _, redelivery: _, failovers: _, deletions: _,
            stages: _, timings: _, arrived: _, timeout_now: _, done: _, absences: _,
            carried_work: _, releases: _, topics: _, confirmations: _,
        } = self;
        reads.stop();
        local_scripts.stop(&read_stopped());
        blocked.stop(&cx.store, cx.now.ticks);
        compaction.stop();
        transfers.stop(host);
        changes.stop(host);
        verifications.stop(host);
        rebuilds.stop();
        diagnostics.stop(cx);
        self.release_tracked(Ticks(u64::MAX));
    }

    /// Checks that each blocked client has something that will end its wait.
    pub(crate) fn verify(&self) -> Result<(), String> {
        self.blocked.verify()
    }
}
