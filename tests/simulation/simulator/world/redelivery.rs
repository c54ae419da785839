//! The queue workload with `redeliver-keys`: no acknowledged job may be lost, whatever happens to a consumer's node.
//!
//! This file plays the consumers' connections. A reply reaches its consumer only if its node is still running a little
//! later, and some connections die first. A job may be received more than once.

use raftline::kv::{FeatureLevel, Reply};
use raftline::node::{Answer, AnyOperation, Outcome};
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::{MS, World};

/// The time for a few rounds of returning a job and handing it to the next consumer.
const SETTLE_MAX_US: u64 = 60_000 * MS;

/// Longer than a blocked consumer needs to notice a job and pop it.
const QUIET_US: u64 = 500 * MS;

/// The progress of `CONFIG SET redeliver-keys`.
pub(super) enum Redelivery {
    Off,
    /// The replies to the attempts so far.
    Requested(Vec<UnboundedReceiver<Answer>>),
    On,
}

impl World {
    /// Returns `false`, after another attempt through this node, while the run waits for the setting.
    pub(super) fn prepare_redelivery(&mut self, node: u64) -> bool {
        let Redelivery::Requested(attempts) = &mut self.jobs.redelivery else {
            return true;
        };
        let mut answers = attempts.iter_mut().filter_map(|inbox| inbox.try_recv().ok());
        if answers.any(|answer| matches!(answer.outcome, Outcome::Reply(Reply::Ok))) {
            self.jobs.redelivery = Redelivery::On;
            return true;
        }
        let mut attempts = std::mem::take(attempts);
        attempts.retain(|inbox| !inbox.is_closed());
        attempts.push(self.submit_job(node, AnyOperation::set_redeliver_keys("q/*".into()), 0));
        self.jobs.redelivery = Redelivery::Requested(attempts);
        false
    }

    /// Passes the replies that have arrived on to their consumers, or loses them. Returns whether there was any.
    pub(super) fn deliver_jobs(&mut self) -> bool {
        if !matches!(self.jobs.redelivery, Redelivery::On) {
            return false;
        }
        let mut has_replies = false;
        for number in 0..self.jobs.requests.len() {
            let request = &mut self.jobs.requests[number];
            if request.is_push || request.is_settled {
                continue;
            }
            let Ok(mut answer) = request.inbox.try_recv() else {
                continue;
            };
            (has_replies, request.is_settled) = (true, true);
            let (node, boot) = (request.node, request.boot);
            let is_running = self.is_running(node, boot);
            let is_delivered = is_running && (self.is_calm || !self.jobs.rng.one_in(8));
            if let Outcome::Reply(reply) = &mut answer.outcome
                && let Some(settle) = AnyOperation::settle(reply, is_delivered)
                && is_running
            {
                self.submit_job(node, settle, 0);
            }
            // The final check reads what the consumer has received.
            let (consumer, inbox) = mpsc::unbounded_channel();
            if is_delivered {
                consumer.send(answer).expect("the inbox is open");
            }
            self.jobs.requests[number].inbox = inbox;
        }
        has_replies
    }

    /// Runs until every pop is confirmed or returned, every offer is accepted or undone, and the members agree again.
    pub(super) fn settle_jobs(&mut self) {
        self.settle_pops();
        let process = self.nodes[&self.members()[0]].process.as_ref();
        let level = process.map(|process| process.machine.versions().level);
        if level >= Some(FeatureLevel::V4) && self.jobs.rng.one_in(2) {
            self.check_waiter_order();
            self.settle_pops();
        }
    }

    fn settle_pops(&mut self) {
        let (end, mut quiet_since) = (self.now + SETTLE_MAX_US, self.now);
        while self.now < quiet_since + QUIET_US {
            assert!(
                self.now < end,
                "redelivery: some pops are neither confirmed nor returned"
            );
            self.run_until(self.now + 50 * MS);
            let is_quiet = |id: &u64| {
                let process = self.nodes[id].process.as_ref();
                self.has_settled(*id)
                    && process.is_some_and(|process| !process.machine.has_unconfirmed_pops())
            };
            if !self.members().iter().all(is_quiet) | self.deliver_jobs() {
                quiet_since = self.now;
            }
        }
    }
}
