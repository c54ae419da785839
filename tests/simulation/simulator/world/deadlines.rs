//! Checks TTLs and leases while writes are held up, on a cluster that has recovered from its faults.
//!
//! One long script, a series of shorter ones or a large write on slow links holds up the others. Meanwhile a key
//! becomes due, and clients read it on all members. Such a read may wait or fail, but must not find the key. A lease
//! would end meanwhile too, but must not, because its renewal arrived in time.

use raftline::kv::{Code, Reply};
use raftline::unstable::base::rng::Rng;

use super::histories::{any_read, finds_key, parse};
use super::{MS, Mark, World};
use crate::simulator::connection::Pending;
use crate::simulator::network::STALL_MAX_US;
use crate::simulator::request::arguments;

/// How long a read may find a key that is due: 5 ms and the latency of a write.
const MARGIN_US: u64 = 15 * MS;

const LEASE_MS: u64 = 2000;

/// It needs too much memory for a slice of the event loop, and touches no key.
const SLOW_SCRIPT: &str = "return #string.rep(string.rep('x', 1024), 2100)";

/// A read of the key, with the time by which that was overdue.
struct Read {
    node: u64,
    description: String,
    overdue_us: u64,
    pending: Pending,
}

impl World {
    /// Runs the scenario in some runs. Returns the number of reads that were sent when the key was due.
    pub(super) fn check_deadlines(&mut self) -> usize {
        let mut rng = Rng::new(self.seed ^ u64::from_le_bytes(*b"deadline"));
        if !rng.one_in(4) {
            return 0;
        }
        self.stabilize_network();
        let lease = self.write_anywhere(&format!("LEASE GRANT {LEASE_MS}"), &mut rng);
        self.run_until(self.now + LEASE_MS * MS / 3);
        let ttl_ms = 50 + rng.below(500);
        let set = self.write_anywhere(&format!("SET token valid PX {ttl_ms}"), &mut rng);
        // A busy node, or one that has lost its leadership, may have rejected them.
        let (Some(Reply::Integer(lease)), Some(Reply::Ok), Some(leader)) = (lease, set, self.newest_leader())
        else {
            self.agree();
            return 0;
        };
        // Log time runs up to 10% slower than true time.
        let due_at = self.now + ttl_ms * MS * 10 / 9;
        let end = self.now + self.hold_writes(leader, &mut rng);
        self.run_until(self.now + 10 * MS);
        let holder = if rng.one_in(2) { leader } else { self.any_member() };
        let renewal = self.submit(holder, parse(&format!("LEASE KEEPALIVE {lease}"), &mut rng));
        let mut reads = Vec::new();
        self.run_until(due_at + MARGIN_US);
        while self.now < end {
            // A follower reports a request that waits at the leader, and that alone would extend the lease.
            let node = if holder == leader {
                leader
            } else {
                self.any_member()
            };
            let (operation, description) = any_read("token", &mut rng);
            reads.push(Read {
                node,
                description,
                overdue_us: self.now - due_at,
                pending: self.submit(node, operation),
            });
            self.run_until(self.now + rng.below(100 * MS));
        }
        self.network.lift_bandwidth_limit();
        self.agree();
        let reply = reply_in(&renewal, "LEASE KEEPALIVE");
        assert!(
            !matches!(&reply, Reply::Error(error) if error.code == Code::Err),
            "a lease outlasts its renewal's wait: node {holder} replies {reply:?}, and {leader} was the leader"
        );
        reads.iter().for_each(Read::check);
        reads.len()
    }

    pub(super) fn stabilize_network(&mut self) {
        (self.network.may_stall, self.network.style.is_tcp) = (false, true);
        self.run_until(self.now + STALL_MAX_US);
    }

    fn write_anywhere(&mut self, command: &str, rng: &mut Rng) -> Option<Reply> {
        let node = self.any_member();
        self.call_node(node, parse(command, rng))
    }

    /// Returns for about how long.
    fn hold_writes(&mut self, leader: u64, rng: &mut Rng) -> u64 {
        let timeout_us = self.setup.request_timeout_ms * MS;
        let (count, each_us) = match rng.below(3) {
            0 => (1, timeout_us / 2 + rng.below(timeout_us * 3 / 4)),
            // None of them is long enough to count as a stall.
            1 => (4, timeout_us / 5),
            _ => {
                let crossing_us = timeout_us / 4 + rng.below(timeout_us / 2);
                self.start_large_write(crossing_us / MS);
                return 2 * crossing_us;
            }
        };
        self.start_slow_scripts(leader, count, each_us);
        count as u64 * each_us
    }

    pub(super) fn start_slow_scripts(&mut self, leader: u64, count: usize, each_us: u64) {
        self.say(Mark::Fault, |_| {
            format!("{count} scripts take {} ms each", each_us / MS)
        });
        self.node(leader).delay_next_scripts(count, each_us);
        for _ in 0..count {
            self.submit(leader, arguments(&["EVAL", SLOW_SCRIPT, "0"]));
        }
    }
}

impl Read {
    fn check(&self) {
        assert!(
            !finds_key(&reply_in(&self.pending, &self.description)),
            "no read finds a key that is due: {} on node {} finds it {} ms after its TTL",
            self.description,
            self.node,
            self.overdue_us / MS
        );
    }
}

fn reply_in(pending: &Pending, command: &str) -> Reply {
    let reply = pending.reply();
    reply.unwrap_or_else(|| panic!("answers in time: {command} has no reply on an idle cluster"))
}
