//! The order of waiters, on a cluster that has recovered from its faults.
//!
//! Clients block one after another on random nodes, and some then disconnect. Each push is directly followed by a
//! command that empties the key, and must reach the connected client that has waited longest. No offer may be
//! undone, except for a client that has left.

use std::collections::VecDeque;

use raftline::kv::Reply;
use raftline::node::{Answer, AnyOperation, Outcome};
use raftline::raft::Index;
use tokio::sync::mpsc::UnboundedReceiver;

use super::{REQUESTS_MAX, jobs_in, parse};
use crate::simulator::network::STALL_MAX_US;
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
        // A stall is a fault: a push can time out behind it without reaching the leader.
        let may_stall = std::mem::replace(&mut self.network.may_stall, false);
        // So is an entry that takes long to apply. After either, no write waits for that node for a request timeout.
        self.nodes
            .values_mut()
            .for_each(|node| node.entry_cost = Some((Index(0), 0)));
        self.run_until(self.now + STALL_MAX_US + 2 * self.setup.request_timeout_ms * MS);
        let [wait, push, empty] = KINDS[self.jobs.rng.below(3) as usize];
        let mut undone_max = self.readers.returns.undone.len();
        let mut waiters: VecDeque<_> = (0..WAITERS).map(|n| self.add_waiter(wait, n)).collect();
        for number in 0..WAITERS {
            let mut inbox = waiters.pop_front().expect("one for each push");
            // The element of a client that has left returns to its key, so it must not be removed from there.
            if number == 1 && self.jobs.rng.one_in(2) {
                inbox = waiters.pop_front().expect("a later one");
                undone_max += 1;
                waiters.push_back(self.add_waiter(wait, WAITERS));
                self.check_push(&[push], number, inbox);
            } else {
                self.check_push(&[push, empty], number, inbox);
            }
        }
        // Any entry makes the leader log its deferred waiters, so only the newest waiter can still be deferred.
        let newest = self.start_wait(wait, WAITERS + 1, true);
        self.check_push(&[push, empty], WAITERS, newest);
        assert!(
            self.readers.returns.undone.len() <= undone_max,
            "order of waiters: an offer to a connected client of a healthy node was undone"
        );
        self.network.may_stall = may_stall;
        self.nodes.values_mut().for_each(|node| node.entry_cost = None);
    }

    /// Pipelines the commands through any node. The first one pushes the job that `inbox` must receive.
    fn check_push(&mut self, commands: &[&str], number: usize, mut inbox: UnboundedReceiver<Answer>) {
        let node = self.any_member();
        let operations = commands.iter().map(|command| parse(command, number, 0));
        self.submit_pipeline(node, operations, 0);
        let reply = self.await_job_reply(node, &mut inbox);
        assert!(
            reply.as_ref().map(jobs_in) == Some(vec![format!("job{number}").into()]),
            "order of waiters: after push {number}, the longest waiter has {reply:?}"
        );
        self.await_quiet_members();
    }

    fn add_waiter(&mut self, wait: &str, number: usize) -> UnboundedReceiver<Answer> {
        let is_polling = self.jobs.rng.one_in(2);
        self.start_wait(wait, number, is_polling)
    }

    /// A polling client times out once before it waits, so that the leader defers it.
    fn start_wait(&mut self, wait: &str, number: usize, is_polling: bool) -> UnboundedReceiver<Answer> {
        let (node, client) = (self.any_member(), REQUESTS_MAX + number);
        if is_polling {
            let mut inbox = self.submit_job(node, parse(&format!("{wait} 0.001"), 0, 0), client);
            let reply = self.await_job_reply(node, &mut inbox);
            assert!(reply.is_some(), "order of waiters: a wait does not time out");
        }
        let inbox = self.submit_job(node, parse(&format!("{wait} 3600"), 0, 0), client);
        self.await_quiet_members();
        inbox
    }

    pub(in crate::simulator::world) fn any_member(&mut self) -> u64 {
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
    pub(in crate::simulator::world) fn await_job_reply(
        &mut self,
        node: u64,
        inbox: &mut UnboundedReceiver<Answer>,
    ) -> Option<Reply> {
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
