//! Pauses the disks of all members, or of all followers, on a cluster that has recovered from its faults.
//!
//! The pause outlasts the request timeout and the disk stall timeout, and each member has a pop in flight. The leader
//! must stay, and reads must continue. If requests wait for disks, no pop may time out. Otherwise its element returns,
//! as does that of a client that gives up and closes its connection.

use raftline::kv::{Code, Reply};
use raftline::unstable::base::rng::Rng;

use super::{MS, Mark, World};

/// Shorter than in production, so that the hangs among the faults can exceed it.
const WAIT_MS: u64 = 8000;

/// Waiting for disks is the default, which an explicit timeout turns off.
pub(super) fn any_wait_ms(rng: &mut Rng) -> u64 {
    if rng.one_in(3) { 0 } else { WAIT_MS }
}

impl World {
    /// Runs the scenario in some runs.
    pub(super) fn check_disk_pause(&mut self) {
        let mut rng = Rng::new(self.seed ^ u64::from_le_bytes(*b"diskhang"));
        let members = self.members();
        // The list could be evicted, and a preferred voter could take over.
        let is_plain = self.setup.max_memory_bytes + self.setup.resident_limit_bytes == 0
            && self.nodes.values().all(|node| node.priority == 0);
        if !rng.one_in(2) || !is_plain {
            return;
        }
        self.allow_slow_entries(false);
        self.stabilize_network();
        self.agree();
        let push = format!("RPUSH paused{}", " job".repeat(members.len()));
        if let Some(leader) = self.newest_leader()
            && let Some(Reply::Integer(jobs)) = self.call_node(leader, push)
        {
            let mut paused = members;
            if rng.one_in(2) {
                paused.retain(|id| *id != leader);
            }
            let popped = self.pop_during_pause(leader, &paused, &mut rng);
            if self.setup.is_at_least_once {
                // A recorded pop that no node confirms returns after a while.
                self.settle_pops();
            }
            let left = self.call_node(leader, "LLEN paused");
            assert!(
                left == Some(Reply::Integer(jobs - popped)),
                "an unsent pop returns: {popped} of {jobs} jobs were received, and {left:?} are left"
            );
        }
        self.agree();
        self.allow_slow_entries(true);
    }

    /// Returns how many pops received a job.
    fn pop_during_pause(&mut self, leader: u64, paused: &[u64], rng: &mut Rng) -> i64 {
        let pause_us = (self.setup.request_timeout_ms + 3000) * MS;
        self.say(Mark::Fault, |_| {
            format!("the disks of {paused:?} pause for {} ms", pause_us / MS)
        });
        for &id in paused {
            let dues = self.node(id).disk.hang(2 * pause_us);
            self.expect_disk(id, dues);
        }
        let mut pops: Vec<_> = self
            .members()
            .into_iter()
            .map(|id| self.submit(id, ["LPOP paused", "BLPOP paused 0"][rng.below(2) as usize]))
            .collect();
        self.run_until(self.now + pause_us / 2);
        for pop in pops.extract_if(.., |pop| pop.is_waiting() && rng.one_in(3)) {
            self.give_up(&pop.connection);
        }
        self.run_until(self.now + pause_us / 2);
        assert!(
            self.nodes[&leader].is_leader(),
            "a leader yields only to better disks: node {leader} has stepped down"
        );
        let read = self.call_node(leader, "LLEN paused");
        // The pops can fill a small `max_pending`.
        assert!(
            matches!(read, Some(Reply::Integer(_))) || has_code(read.as_ref(), Code::Busy),
            "reads outlast a disk pause: node {leader} replies {read:?}"
        );
        for &id in paused {
            let now = self.now;
            let dues = self.node(id).disk.hurry(now);
            self.expect_disk(id, dues);
        }
        self.agree();
        let mut popped = 0;
        for pop in pops {
            let (id, reply) = (pop.connection.node, self.await_reply(&pop));
            assert!(
                self.setup.disk_wait_ms == 0 || !has_code(reply.as_ref(), Code::UnknownResult),
                "writes outlast a disk pause: node {id} replies {reply:?}"
            );
            popped += i64::from(matches!(reply, Some(Reply::Value(_) | Reply::List(_))));
        }
        popped
    }
}

fn has_code(reply: Option<&Reply>, code: Code) -> bool {
    matches!(reply, Some(Reply::Error(error)) if error.code == code)
}
