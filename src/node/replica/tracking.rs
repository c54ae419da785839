//! Submits the requests of tracking clients so that their replies pass through `TrackedRequests`.

use super::Replica;
use crate::node::api::{Task, Tasks, TrackedReads};
use crate::node::context::{Host, Local};
use crate::raft::Ticks;

impl<C> Replica<C> {
    #[cold]
    pub(super) fn submit_tracked(
        &mut self,
        submission: Tasks,
        mut reads: TrackedReads,
        host: &mut impl Host<CallId = C>,
    ) {
        let mut in_flight = submission.in_flight;
        for (ticket, task) in submission.requests {
            // A script that only reads may run in the background, so its reply does not show which state it saw.
            let is_write = task.is_write() || matches!(task, Task::Script(..));
            let (answers, keys) = (submission.answers.clone(), reads.keys.remove(&ticket));
            let mut local = Local { answers, ticket };
            if is_write || keys.is_some() {
                local = self.tracked.admit(reads.client, local, is_write, keys);
            }
            let mut single = Tasks::new(vec![(local.ticket, task)], local.answers, submission.at);
            single.in_flight = in_flight;
            let position = self.own_writes.next_position();
            in_flight = self.submit_untracked(single, false, host);
            if is_write {
                let is_numbered = self.own_writes.next_position() > position;
                self.tracked
                    .on_write_submitted(local.ticket, is_numbered.then_some(position));
            }
        }
    }

    /// Sends the replies that are due at `now`. Call it after the iteration's invalidations are queued.
    #[inline]
    pub(super) fn release_tracked(&mut self, now: Ticks) {
        if !self.tracked.is_idle() {
            let acknowledged = self.own_writes.progress().acknowledged;
            self.tracked.release(&self.cx, acknowledged, now);
        }
    }
}
