//! Log time: the time that the leader stamps on entries, by which keys, leases, sessions and tokens expire.
//!
//! Log time follows the leader's monotonic clock, and followers copy it from the leader's reports. Adding the
//! replicated clock offset gives *cluster time*, the Unix time that commands such as EXPIREAT refer to.
//!
//! Wall clocks count only where a majority of the voters agrees, in three ways:
//!
//! - A leader that has not known log time since it started steps it forward, so that downtime counts against TTLs.
//! - The leader slews away a small difference.
//! - The leader removes a large, lasting difference by changing the offset, which preserves remaining TTLs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::kv::{self, Code, Control, FeatureLevel, Reply};
use crate::node::cluster::skew::{self, MemberSkews, Skew, difference};
use crate::node::context::host::{Host, Now};
use crate::node::context::log_time::LogTime;
use crate::node::replica::Machine;
use crate::node::requests::waiters::Origin;
use crate::raft::{EntryId, Envelope, Message, NodeId, Payload, ProposeError, Ticks};

/// Reports take time to arrive, so the clocks of other members may be this much later than they appear.
const TRANSIT_MS: u64 = 100;

/// How long a majority must disagree with cluster time before the leader corrects it.
const CORRECT_AFTER_MS: u64 = 5000;

/// This node's log time, and how it compares with the members' wall clocks.
#[derive(Debug)]
pub(in crate::node) struct Timekeeper {
    log_time: LogTime,
    /// Whether this process has led, or has copied log time from a leader. Until then `log_time` is a lower bound.
    is_established: bool,
    /// How far `log_time` is estimated to lag while it is not established.
    lag_ms: u64,
    started: Now,
    /// How far this process has moved cluster time forward, on balance.
    shifted_ms: i64,
    /// Of cluster time against the majority.
    skew: Skew,
    members: MemberSkews,
}

impl Timekeeper {
    /// `store_ms` is the time of the last applied entry.
    pub(in crate::node) fn new(now: Now, store_ms: u64) -> Timekeeper {
        Timekeeper {
            log_time: LogTime::new(store_ms, now.ticks),
            is_established: false,
            lag_ms: 0,
            started: now,
            shifted_ms: 0,
            skew: Skew::default(),
            members: MemberSkews::default(),
        }
    }

    pub(in crate::node) fn advance(&mut self, now: Ticks, store_ms: u64) {
        self.log_time.advance(now, 0);
        self.lag_ms = self
            .lag_ms
            .saturating_sub(store_ms.saturating_sub(self.log_time.now_ms()));
        self.log_time.advance(now, store_ms);
    }

    fn establish(&mut self, time_ms: u64, now: Ticks) {
        self.log_time = LogTime::new(time_ms, now);
        (self.is_established, self.lag_ms) = (true, 0);
    }
}

/// A majority says that Unix time is at least `earliest_ms`, and a majority says that it is at most `latest_ms`.
#[derive(Clone, Copy, Debug)]
struct Agreed {
    earliest_ms: u64,
    latest_ms: u64,
}

impl Agreed {
    /// The correction that brings `time_ms` into the range, with `slack_ms` added to its end.
    fn correction_ms(self, time_ms: u64, slack_ms: u64) -> i64 {
        let nearest_ms = time_ms
            .min(self.latest_ms.saturating_add(slack_ms))
            .max(self.earliest_ms);
        difference(nearest_ms, time_ms)
    }
}

impl<C> Machine<C> {
    /// Log time now.
    pub(in crate::node) fn time_ms(&self) -> u64 {
        let time_ms = self.time.log_time.now_ms().saturating_add(self.time.lag_ms);
        time_ms.max(self.store.time_ms())
    }

    pub(in crate::node) fn established_time_ms(&self) -> Option<u64> {
        self.time.is_established.then(|| self.time_ms())
    }

    fn cluster_time_ms(&self) -> u64 {
        self.time_ms().saturating_add_signed(self.clock_offset_ms())
    }

    /// Compares log time with the wall clocks. The leader corrects it; a follower copies the leader's.
    pub(in crate::node) fn review_clocks(&mut self) {
        let now = self.now.ticks;
        let clocks = self.wall_clocks();
        self.time.members.observe(&clocks, now);
        let agreed = self.agreed_time(&clocks);
        let from_leader = self.raft.leader().and_then(|leader| self.peers.received(leader));
        if let Some(time_ms) = from_leader.and_then(|received| received.log_time_ms(now)) {
            self.time.establish(time_ms, now);
        } else if !self.time.is_established {
            self.estimate_time(agreed);
        }
        // A follower that is behind may not have applied the latest offset.
        let agreed = agreed.filter(|_| self.has_applied_in_term());
        let correction_ms = agreed.map_or(0, |agreed| {
            agreed.correction_ms(self.cluster_time_ms(), TRANSIT_MS)
        });
        if let Some(skew) = self.time.skew.observe(-correction_ms, now) {
            tracing::warn!("{}", time_problem(&skew));
        }
        let slews = self.raft.is_leader() && (correction_ms < 0 || !self.time.skew.is_large());
        self.time.log_time.slew(if slews { correction_ms } else { 0 });
        if let Some(agreed) =
            agreed.filter(|_| self.raft.is_leader() && self.time.skew.has_lasted(CORRECT_AFTER_MS))
        {
            self.correct_time(agreed.correction_ms(self.cluster_time_ms(), 0));
        }
    }

    fn wall_clocks(&self) -> BTreeMap<NodeId, u64> {
        let others = self
            .member_reports()
            .map(|(id, received)| (id, received.wall_ms(self.now.ticks)));
        others.chain([(self.raft.id(), self.now.wall_ms)]).collect()
    }

    /// `None` while too few clocks are known.
    fn agreed_time(&self, clocks: &BTreeMap<NodeId, u64>) -> Option<Agreed> {
        // A member that runs 0.1.0 reports no clock. It counts as the most cautious of the known clocks, which include
        // this node's own as it was set when the process started.
        let started = self.time.started;
        let unstepped_ms = started
            .wall_ms
            .saturating_add(self.now.ticks.since(started.ticks));
        let clock = |id: NodeId, cautious: fn(u64, u64) -> u64| match self.peers.is_legacy(id) {
            true => Some(clocks.values().copied().fold(unstepped_ms, cautious)),
            false => clocks.get(&id).copied(),
        };
        let earliest_ms = self.raft.quorum_value(|id| clock(id, u64::min))??;
        let Reverse(latest_ms) = self.raft.quorum_value(|id| clock(id, u64::max).map(Reverse))??;
        Some(Agreed {
            earliest_ms,
            latest_ms,
        })
    }

    /// Estimates log time after a start, from the wall clocks and from members that still know it. The lowest estimate
    /// wins, because expiring late is safe. A leader commits to the result.
    fn estimate_time(&mut self, agreed: Option<Agreed>) {
        let now = self.now.ticks;
        // A new cluster needs some time to begin with, and has nothing that could expire.
        let is_new = self.store.time_ms() == 0 && self.raft.log().last().index.0 <= 1;
        let unix_ms = agreed
            .map(|agreed| agreed.earliest_ms)
            .or(is_new.then_some(self.now.wall_ms));
        let by_clocks = unix_ms.map(|ms| ms.saturating_add_signed(self.clock_offset_ms().saturating_neg()));
        let by_members = self
            .member_reports()
            .filter_map(|(_, received)| received.log_time_ms(now));
        let estimate_ms = by_members.chain(by_clocks).min().unwrap_or(0);
        self.time.lag_ms = estimate_ms.saturating_sub(self.time.log_time.now_ms());
        if self.raft.is_leader() {
            self.time.establish(self.time_ms(), now);
        }
    }

    /// A leader that runs 0.1.0 sends no reports, but an entry that it has not committed yet was stamped just now.
    pub(in crate::node) fn learn_time_from(&mut self, envelope: &Envelope) {
        if !self.time.is_established
            && self.peers.is_legacy(envelope.from)
            && envelope.term >= self.raft.term()
            && let Message::AppendEntries(append) = &envelope.message
            && let Some(entry) = append.entries.last()
            && entry.id.term == envelope.term
            && entry.id.index > append.leader_commit
            && let Payload::Command(bytes) = &entry.payload
            && let Some(time_ms) = kv::decode_time(bytes)
        {
            self.time.establish(time_ms, self.now.ticks);
        }
    }

    fn correct_time(&mut self, by_ms: i64) {
        if self.log_level() >= FeatureLevel::V2 {
            // A lone voter only undoes its own corrections. If it followed a slow clock that is then set right during a
            // restart, the difference would count as downtime and expire keys.
            if self.raft.membership().voters.len() > 1 || by_ms.saturating_add(self.time.shifted_ms) >= 0 {
                // The next review tries again.
                let _ = self.shift_cluster_time(by_ms);
            }
        } else if by_ms > 0 && self.may_step_time() {
            tracing::warn!(
                by_ms,
                "stepping log time forward to the wall clocks of a majority"
            );
            self.time
                .establish(self.time_ms().saturating_add_signed(by_ms), self.now.ticks);
        }
    }

    /// Level 1 has no offset, and a step shortens TTLs. So it waits until there are none, and needs real clocks.
    fn may_step_time(&self) -> bool {
        self.store.next_expiry().is_none()
            && self.raft.log().last().index.0 == self.store.applied()
            && self
                .raft
                .quorum_value(|id| id == self.raft.id() || self.peers.report(id).is_some())
                == Some(true)
    }

    fn shift_cluster_time(&mut self, by_ms: i64) -> Result<EntryId, ProposeError> {
        let offset_ms = self.clock_offset_ms().saturating_add(by_ms);
        let id = self.propose_control(&Control::SetClockOffset(offset_ms))?;
        self.time.log_time.slew(0);
        self.time.shifted_ms = self.time.shifted_ms.saturating_add(by_ms).max(0);
        self.time.skew = Skew::default();
        tracing::warn!(
            by_ms,
            "setting cluster time to the wall clocks of a majority; remaining TTLs are preserved"
        );
        Ok(id)
    }

    /// RAFT SYNCTIME on the leader.
    pub(in crate::node) fn sync_time(
        &mut self,
        origin: Origin<C>,
        deadline: Ticks,
        host: &mut impl Host<CallId = C>,
    ) {
        match self.propose_sync() {
            Ok(id) => self.waiters.proposed(id, deadline, origin),
            Err(reply) => self.finish(origin, reply, host),
        }
    }

    fn propose_sync(&mut self) -> Result<EntryId, Reply> {
        if self.log_level() < FeatureLevel::V2 {
            return Err(self.level_error(FeatureLevel::V2, "RAFT SYNCTIME"));
        }
        let agreed = self.agreed_time(&self.wall_clocks());
        let Some(agreed) = agreed.filter(|agreed| skew::agree(agreed.earliest_ms, agreed.latest_ms)) else {
            let text = "no majority of the voters agrees on the time; check their clocks with STATUS; nothing was done";
            return Err(Reply::error(Code::Err, text));
        };
        self.shift_cluster_time(agreed.correction_ms(self.cluster_time_ms(), 0))
            .map_err(|_| {
                Reply::error(
                    Code::TryAgain,
                    "the leader cannot append to its log now; nothing was done",
                )
            })
    }

    /// What to add to this node's wall clock to get cluster time; 0 while the two agree or log time is not known.
    pub(in crate::node) fn wall_clock_error_ms(&self) -> i64 {
        let (cluster_ms, wall_ms) = (self.cluster_time_ms(), self.now.wall_ms);
        match self.time.is_established && !skew::agree(cluster_ms, wall_ms) {
            true => difference(cluster_ms, wall_ms),
            false => 0,
        }
    }

    pub(in crate::node) fn clock_problems(&self, problems: &mut Vec<String>) {
        problems.extend(self.time.members.problems());
        problems.extend(self.time.skew.describe().as_deref().map(time_problem));
    }
}

fn time_problem(skew: &str) -> String {
    format!(
        "cluster time is {skew} the wall clocks, so absolute expiry times (EXPIREAT) are off by that much: check the \
         clocks, then run RAFT SYNCTIME (it needs feature level 2)"
    )
}
