//! Checks that, on a stable network, a node that reports ready serves a read and a write within the request timeout.
//!
//! Some runs have priorities and limited bandwidth, and end with three scenarios: a burst of entries that take time, a
//! restart of a preferred voter that has to apply them again, and a large write on slow links. Meanwhile each member
//! that reports ready is probed. A node cannot foresee slow work, so where such work arrives, it may instead stop
//! reporting ready before the timeout. After the restart there is no such excuse.

use std::collections::{BTreeMap, BTreeSet};

use raftline::kv::Reply;
use raftline::raft::{Envelope, Index, Message, NodeId, Term};
use raftline::unstable::base::rng::Rng;

use super::{Event, MS, Mark, World};
use crate::simulator::connection::Pending;
use crate::simulator::disk::End;
use crate::simulator::node::{Leases, slowest_us};

const PROBES: [&str; 2] = ["GET probe", "SET probe v"];
/// How often the members are polled per request timeout.
const POLLS: u64 = 8;
/// The number of entries that take time, and a size of value that has them applied in the background.
const BURST: u64 = 20;
const SLOW_VALUE_BYTES: usize = 600;
/// Larger than any value of the other workloads.
const LARGE_VALUE_BYTES: usize = 40_000;
/// Longer than a preferred voter must be fit before it takes over.
const TAKEOVER_US: u64 = 12_000 * MS;
/// The time after which a scenario must have ended with all members ready.
const RECOVERY_US: u64 = 120_000 * MS;

pub struct Readiness {
    rng: Rng,
    is_chosen: bool,
    /// Whether the scenarios have begun. No connection breaks by chance from then on.
    is_stable: bool,
    /// The large entries that each term's leader has sent to each follower.
    sent: BTreeSet<(Term, NodeId, Index)>,
    /// The number of probes that were served, and of preferred voters that took over.
    pub served: usize,
    pub takeovers: usize,
}

/// A request to a node that reported ready. It is retried after an error.
struct Probe {
    deadline: u64,
    /// The newest term when it was first sent.
    term: Term,
    pending: Pending,
    last_error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SlowWork {
    Arrives,
    /// It also arrives, and a follower that forwards it starts again with each new leader.
    CrossesLinks,
    IsKnown,
}

impl Readiness {
    pub fn new(seed: u64) -> Readiness {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"is ready"));
        Readiness {
            is_chosen: rng.one_in(6),
            is_stable: false,
            sent: BTreeSet::new(),
            served: 0,
            takeovers: 0,
            rng,
        }
    }

    /// The apply budget with which the burst is applied in the background, and the probes are not.
    pub fn apply_written_bytes(&self) -> Option<u64> {
        self.is_chosen.then_some(4 << 10)
    }

    /// The probes of all members at once must not overload the leader.
    pub fn min_pending(&self) -> usize {
        if self.is_chosen { 100 } else { 0 }
    }

    fn pick(&mut self, of: &[u64]) -> u64 {
        of[self.rng.below(of.len() as u64) as usize]
    }

    /// Checks that a leader sends a large entry to a follower only once.
    pub fn on_send(&mut self, envelope: &Envelope) {
        let (true, Message::AppendEntries(append)) = (self.is_stable, &envelope.message) else {
            return;
        };
        for entry in append
            .entries
            .iter()
            .filter(|entry| entry.size_bytes() >= LARGE_VALUE_BYTES)
        {
            assert!(
                self.sent.insert((envelope.term, envelope.to, entry.id.index)),
                "an entry crosses a link once: node {} sends {} to node {} again",
                envelope.from,
                entry.id,
                envelope.to
            );
        }
    }
}

impl World {
    pub(super) fn submit_large_write(&mut self, id: u64) {
        self.readiness.is_stable = true;
        self.submit(id, format!("SET large {}", "v".repeat(LARGE_VALUE_BYTES)));
    }

    pub(super) fn begin_readiness(&mut self) {
        if self.readiness.is_chosen {
            self.network.bytes_per_second = Some(self.readiness.pick(&[100_000, 1_000_000]));
            for node in self.nodes.values_mut() {
                node.priority = self.readiness.pick(&[0, 0, 1, 2]) as u32;
            }
        }
    }

    /// Runs the scenarios on a cluster that has settled.
    pub(super) fn check_readiness(&mut self) {
        if !self.readiness.is_chosen {
            return;
        }
        (self.readiness.is_stable, self.network.style.is_tcp) = (true, true);
        self.network.may_stall = false;
        let first = self.checker.invariants.commit_index();
        self.send_slow_entries(first);
        self.restart_preferred_voter(first);
        self.allow_slow_entries(false);
        self.send_large_write();
        self.agree();
    }

    fn send_slow_entries(&mut self, first: Index) {
        let timeout_us = self.setup.request_timeout_ms * MS;
        for id in self.members() {
            let cost_us = self.readiness.pick(&[0, 0, timeout_us / 4, 2 * timeout_us]) / BURST;
            self.say(Mark::Fault, |_| {
                format!("a slow entry takes node {id} {} ms", cost_us / MS)
            });
            self.node(id).entry_cost = Some((first, cost_us));
        }
        for _ in 0..BURST {
            self.write_value(SLOW_VALUE_BYTES);
            self.run_until(self.now + 5 * MS);
        }
        self.probe_members(2 * timeout_us, SlowWork::Arrives);
    }

    fn restart_preferred_voter(&mut self, first: Index) {
        let mut followers = self.members();
        followers.retain(|id| !self.nodes[id].is_leader() && self.bears_loss_of(*id));
        if followers.is_empty() {
            return;
        }
        let id = self.readiness.pick(&followers);
        let cost_us = self.readiness.pick(&[300 * MS, 6000 * MS, 18_000 * MS]) / BURST;
        self.say(Mark::Fault, |_| {
            format!(
                "node {id} restarts as preferred; a slow entry takes {} ms",
                cost_us / MS
            )
        });
        self.end(id, End::Killed);
        let node = self.node(id);
        (node.priority, node.entry_cost) = (10, Some((first, cost_us)));
        self.at(self.now + 10 * MS, Event::Start(id));
        self.probe_members(TAKEOVER_US, SlowWork::IsKnown);
        self.readiness.takeovers += usize::from(self.nodes[&id].is_leader());
    }

    fn send_large_write(&mut self) {
        let crossing_ms = self.setup.request_timeout_ms * self.readiness.pick(&[1, 3, 8]) / 4;
        self.start_large_write(crossing_ms);
        self.probe_members(2 * crossing_ms * MS, SlowWork::CrossesLinks);
        self.network.lift_bandwidth_limit();
    }

    /// Slows the links, and sends a write that needs this long for each.
    pub(super) fn start_large_write(&mut self, crossing_ms: u64) {
        self.say(Mark::Fault, |_| {
            format!("a large value takes {crossing_ms} ms on each link")
        });
        self.network.bytes_per_second = Some(LARGE_VALUE_BYTES as u64 * 1000 / crossing_ms);
        self.write_value(LARGE_VALUE_BYTES);
    }

    fn write_value(&mut self, bytes: usize) {
        let id = self.readiness.pick(&self.members());
        self.submit(id, format!("SET slow {}", "v".repeat(bytes)));
    }

    /// Probes the ready members for this long, and then until all are ready and all probes are served.
    fn probe_members(&mut self, duration_us: u64, work: SlowWork) {
        let (began, timeout_us) = (self.now, self.setup.request_timeout_ms * MS);
        let (mut probes, mut is_ending) = (BTreeMap::new(), false);
        while !is_ending || !probes.is_empty() {
            let (members, unready) = (self.members(), self.unready_members());
            assert!(
                self.now < began + RECOVERY_US,
                "liveness: members do not become ready: {unready:?}"
            );
            probes.retain(|&(id, command), probe: &mut Probe| {
                let is_excused = work != SlowWork::IsKnown && unready.contains_key(&id)
                    || work == SlowWork::CrossesLinks && probe.term < self.newest_term();
                !is_excused && self.is_pending(id, command, probe)
            });
            is_ending |= unready.is_empty() && self.now >= began + duration_us;
            for id in members
                .into_iter()
                .filter(|id| !is_ending && !unready.contains_key(id))
            {
                for command in PROBES {
                    probes.entry((id, command)).or_insert_with(|| Probe {
                        deadline: self.now + timeout_us,
                        term: self.newest_term(),
                        pending: self.submit(id, command),
                        last_error: None,
                    });
                }
            }
            self.run_until(self.now + timeout_us / POLLS);
        }
    }

    fn is_pending(&mut self, id: u64, command: &str, probe: &mut Probe) -> bool {
        match probe.pending.reply() {
            Some(Reply::Error(error)) => {
                probe.last_error = Some(format!("{error:?}"));
                probe.pending = self.submit(id, command);
            }
            Some(_) => {
                self.readiness.served += 1;
                return false;
            }
            None => {}
        }
        // A new leader first waits for the read leases, and only then finds the slow work that ends its readiness.
        let has_held = self.setup.leases != Leases::Nobody && probe.term < self.newest_term();
        let hold_us = slowest_us(self.setup.election_timeout_ms * MS / 4, self.setup.drift_max_ppm);
        assert!(
            self.now < probe.deadline + if has_held { hold_us } else { 0 },
            "a ready node serves: node {id} has not served {command:?} within {} ms; the last error is {:?}",
            self.setup.request_timeout_ms,
            probe.last_error
        );
        true
    }

    /// The members that do not report ready, with the reason.
    pub(super) fn unready_members(&self) -> BTreeMap<u64, String> {
        let reason = |id: u64| match &self.nodes[&id].process {
            Some(process) => process
                .machine()
                .status()
                .problems
                .into_iter()
                .find(|text| text.starts_with("not ready: ")),
            None => Some("stopped".into()),
        };
        self.members()
            .into_iter()
            .filter_map(|id| Some((id, reason(id)?)))
            .collect()
    }
}
