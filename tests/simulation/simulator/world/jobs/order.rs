//! The order of waiters, on a cluster that has recovered from its faults.
//!
//! Clients block one after another on random nodes, and some then disconnect. Each push is directly followed by a
//! command that empties the key, and must reach the connected client that has waited longest.

use std::collections::VecDeque;

use raftline::kv::Reply;
use raftline::node::{Answer, AnyOperation, Outcome};
use tokio::sync::mpsc::UnboundedReceiver;

use super::{REQUESTS_MAX, jobs_in, parse};
use crate::simulator::world::{MS, World};

/// The commands that wait, push and empty the key.
const KINDS: [[&str; 3]; 3] = [
    ["BLPOP q/none q/order", "RPUSH q/order job#", "LTRIM q/order 1 0"],
    [
        "BRPOPLPUSH q/order q/served",
        "RPUSH q/order job#",
        "LPOP q/order 9",
    ],
    ["BZPOPMIN q/order", "ZADD q/order # job#", "ZPOPMAX q/order 9"],
];

const WAITERS: usize = 4;

impl World {
    pub(in crate::simulator::world) fn check_waiter_order(&mut self) {
        let [wait, push, empty] = KINDS[self.jobs.rng.below(3) as usize];
        let mut waiters: VecDeque<_> = (0..WAITERS)
            .map(|n| self.add_waiter(wait, REQUESTS_MAX + n))
            .collect();
        for number in 0..WAITERS {
            let node = self.any_member();
            let mut inbox = waiters.pop_front().expect("one for each push");
            // The element of a client that has left returns to its key, so it must not be removed from there.
            let has_left = number == 1 && self.jobs.rng.one_in(2);
            if has_left {
                inbox = waiters.pop_front().expect("a later one");
                waiters.push_back(self.add_waiter(wait, REQUESTS_MAX + WAITERS));
            }
            for command in [push, empty].into_iter().take(if has_left { 1 } else { 2 }) {
                self.submit_job(node, parse(command, number, 0), 0);
            }
            let reply = self.await_job_reply(node, &mut inbox);
            assert!(
                reply.as_ref().map(jobs_in) == Some(vec![format!("job{number}").into()]),
                "order of waiters: after push {number}, the longest waiter has {reply:?}"
            );
            self.await_quiet_members();
        }
    }

    /// Half of the clients time out once before they wait, so that the leader defers them.
    fn add_waiter(&mut self, wait: &str, client: usize) -> UnboundedReceiver<Answer> {
        let node = self.any_member();
        if self.jobs.rng.one_in(2) {
            let mut inbox = self.submit_job(node, parse(&format!("{wait} 0.001"), 0, 0), client);
            let reply = self.await_job_reply(node, &mut inbox);
            assert!(reply.is_some(), "order of waiters: a wait does not time out");
        }
        let inbox = self.submit_job(node, parse(&format!("{wait} 3600"), 0, 0), client);
        self.await_quiet_members();
        inbox
    }

    fn any_member(&mut self) -> u64 {
        let members = self.members();
        members[self.jobs.rng.below(members.len() as u64) as usize]
    }

    fn await_quiet_members(&mut self) {
        let end = self.now + 2 * self.setup.request_timeout_ms * MS;
        self.run_until(self.now + 50 * MS);
        while self.now < end && !self.members().iter().all(|id| self.has_settled(*id)) {
            self.run_until(self.now + 10 * MS);
        }
    }

    /// Also confirms the delivery through this node, in a run with `redeliver-keys`.
    fn await_job_reply(&mut self, node: u64, inbox: &mut UnboundedReceiver<Answer>) -> Option<Reply> {
        let end = self.now + 2 * self.setup.request_timeout_ms * MS;
        while self.now < end && inbox.is_empty() {
            self.run_until(self.now + 10 * MS);
        }
        let Outcome::Reply(mut reply) = inbox.try_recv().ok()?.outcome else {
            return None;
        };
        if let Some(settle) = AnyOperation::settle(&mut reply, true) {
            self.submit_job(node, settle, 0);
        }
        Some(reply)
    }
}
