//! The order of waiters, on a cluster that has recovered from its faults.
//!
//! Clients block one after another on random nodes, and some then disconnect. Each push is directly followed by a
//! command that empties the key, and must reach the connected client that has waited longest. No offer may be
//! undone, except for a client that has left. Nor may one whose waiter times out at the same moment.

use std::collections::VecDeque;

use raftline::kv::Reply;

use super::{jobs_in, parse};
use crate::simulator::connection::{Connection, Pending, Terms};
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
const RACES: usize = 6;

impl World {
    /// Runs the scenario in some runs.
    pub(in crate::simulator::world) fn check_waiter_order(&mut self) {
        if !self.jobs.rng.one_in(2) {
            return;
        }
        // A stall is a fault: a push can time out behind it without reaching the leader.
        let may_stall = std::mem::replace(&mut self.network.may_stall, false);
        // So is an entry that takes long to apply. After either, no write waits for that node for a request timeout.
        self.allow_slow_entries(false);
        self.run_until(self.now + STALL_MAX_US + 2 * self.setup.request_timeout_ms * MS);
        self.race_timeouts();
        let [wait, push, empty] = KINDS[self.jobs.rng.below(3) as usize];
        let mut undone_max = self.readers.returns.undone.len();
        let mut waiters: VecDeque<_> = (0..WAITERS).map(|_| self.add_waiter(wait)).collect();
        for number in 0..WAITERS {
            let mut waiter = waiters.pop_front().expect("one for each push");
            // The element of a client that has left returns to its key, so it must not be removed from there.
            if number == 1 && self.jobs.rng.one_in(2) {
                self.give_up(&waiter.connection);
                waiter = waiters.pop_front().expect("a later one");
                undone_max += 1;
                waiters.push_back(self.add_waiter(wait));
                self.check_push(&[push], number, waiter);
            } else {
                self.check_push(&[push, empty], number, waiter);
            }
        }
        // Any entry makes the leader log its deferred waiters, so only the newest waiter can still be deferred.
        let newest = self.start_wait(wait, true);
        self.check_push(&[push, empty], WAITERS, newest);
        assert!(
            self.readers.returns.undone.len() <= undone_max,
            "order of waiters: an offer to a connected client of a healthy node was undone"
        );
        self.network.may_stall = may_stall;
        self.allow_slow_entries(true);
        self.settle_pops();
    }

    /// Pushes jobs just as the waits for them time out.
    fn race_timeouts(&mut self) {
        for number in 0..RACES {
            let (consumer, producer) = (self.any_member(), self.any_member());
            let waiter = self.submit(consumer, parse("BLPOP q/race# 0.05", number, 0));
            let push_at = self.now + 49 * MS + self.jobs.rng.below(3 * MS);
            self.run_until(push_at);
            self.call_node(producer, parse("RPUSH q/race# job", number, 0));
            let reply = self.await_reply(&waiter);
            assert!(
                matches!(reply, Some(Reply::Nil | Reply::List(_))) || !self.is_untroubled(),
                "a healthy node ends no wait: node {consumer} replies {reply:?}"
            );
        }
    }

    /// Pipelines the commands through any node. The first one pushes the job that `waiter` must receive.
    fn check_push(&mut self, commands: &[&str], number: usize, waiter: Pending) {
        let connection = self.connect_anywhere(true);
        for command in commands {
            connection.send(&parse(command, number, 0));
        }
        let reply = self.await_reply(&waiter);
        assert!(
            reply.as_ref().map(jobs_in) == Some(vec![format!("job{number}").into()]),
            "order of waiters: after push {number}, the longest waiter has {reply:?}"
        );
        self.await_quiet_members();
    }

    fn add_waiter(&mut self, wait: &str) -> Pending {
        let is_polling = self.jobs.rng.one_in(2);
        self.start_wait(wait, is_polling)
    }

    /// A polling client times out once before it waits, so that the leader defers it.
    fn start_wait(&mut self, wait: &str, is_polling: bool) -> Pending {
        let connection = self.connect_anywhere(false);
        if is_polling {
            let reply = self.await_reply(&connection.send(&format!("{wait} 0.001").into()));
            assert!(reply.is_some(), "order of waiters: a wait does not time out");
        }
        let waiter = connection.send(&format!("{wait} 3600").into());
        self.await_quiet_members();
        waiter
    }

    pub(in crate::simulator::world) fn connect_anywhere(&mut self, is_brief: bool) -> Connection {
        let id = self.any_member();
        self.connect(
            id,
            Terms {
                is_brief,
                ..Terms::default()
            },
        )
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
}
