//! Log time: the time that the leader stamps on entries, by which keys, leases, sessions and tokens expire.
//!
//! Log time follows the leader's monotonic clock, and followers copy it from the leader's reports. Adding the
//! replicated clock offset gives *cluster time*, the Unix time that commands such as EXPIREAT refer to.
//!
//! Wall clocks count only where a majority of the voters agrees, in three ways:
//!
//! - A leader that has not known log time since it started steps it forward, so that downtime counts against TTLs.
//! - The leader slews away a small difference.
//! - The leader removes a larger difference by changing the offset, which preserves remaining TTLs. If cluster time is
//!   behind, it does so at once: after a restart, any lag that the offset does not cover would count as downtime.
//!
//! Slewing is 1% forward and 10% back (see `context/log_time.rs`), and covers a lag of up to [`LAG_MAX_MS`]. So a TTL
//! ends at most 1% early, and a restart takes at most that lag from it. Cluster time that is over two seconds ahead
//! is set back only after [`CORRECT_AFTER_MS`], because delayed reports make clocks look slow. A lone voter only
//! undoes its own forward corrections. A paused node's log time keeps running, and late reports do not set it back.
//!
//! A node can win an election before its voters' reports arrive. Unless it has verified its time as a follower, it then
//! holds clients' writes until it has the reports and has recorded any lag. Members report every second.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::skew::{self, MemberSkews, Skew, difference};
use crate::kv::{Code, Control, Reply};
use crate::node::context::{Context, Now, OpenLog};
use crate::raft::{EntryId, Envelope, Message, NodeId, ProposeError};

/// Reports take time to arrive, so the clocks of other members may be this much later than they appear.
const TRANSIT_MS: u64 = 100;

/// The largest lag of cluster time that is left to slewing, and thus the most that a restart takes from a TTL. It is
/// above the usual noise, because a change of the offset shifts absolute expiry times.
const LAG_MAX_MS: i64 = 100;

/// How long a majority must disagree with cluster time before the leader sets it back.
const CORRECT_AFTER_MS: u64 = 5000;

/// Compares log time with the members' wall clocks, and corrects it.
#[derive(Debug)]
pub(crate) struct ClockSync {
    /// The last reading of [`ClockSync::notice_step`].
    last: Now,
    /// How far this process has moved cluster time forward, on balance.
    shifted_ms: i64,
    /// Of cluster time against the majority.
    skew: Skew,
    members: MemberSkews,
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

impl ClockSync {
    pub(crate) fn new(started: Now) -> ClockSync {
        ClockSync {
            last: started,
            shifted_ms: 0,
            skew: Skew::default(),
            members: MemberSkews::default(),
        }
    }

    /// Returns whether this node's wall clock was set forward since the last call. The leader must learn of that soon.
    pub(crate) fn notice_step(&mut self, now: Now) -> bool {
        let last = std::mem::replace(&mut self.last, now);
        let expected_ms = last.wall_ms.saturating_add(now.ticks.since(last.ticks));
        difference(now.wall_ms, expected_ms) > LAG_MAX_MS
    }

    /// Compares log time with the wall clocks. The leader corrects it; a follower copies the leader's.
    pub(crate) fn review(&mut self, cx: &mut Context) {
        let now = cx.now.ticks;
        let clocks = wall_clocks(cx);
        self.members.observe(&clocks, now);
        let agreed = agreed_time(cx, &clocks);
        if !cx.follow_leader_time() && !cx.clock.is_established() {
            estimate_time(cx, agreed);
        }
        // A follower that is behind may not have applied the latest offset.
        let agreed = agreed.filter(|_| cx.raft.is_leader() || cx.has_applied_in_term());
        let correction_ms = agreed.map_or(0, |agreed| agreed.correction_ms(cx.cluster_time_ms(), TRANSIT_MS));
        if let Some(skew) = self.skew.observe(-correction_ms, now) {
            tracing::warn!("{}", time_problem(&skew));
        }
        let slews = cx.raft.is_leader() && (correction_ms < 0 || !self.skew.is_large());
        cx.clock.slew(if slews { correction_ms } else { 0 });
        if let Some(agreed) = agreed.filter(|_| cx.raft.is_leader()) {
            self.correct_time(cx, agreed.correction_ms(cx.cluster_time_ms(), 0));
        }
        if let Some(agreed) = agreed.filter(|_| cx.clock.is_established()) {
            cx.clock.is_verified = agreed.correction_ms(cx.cluster_time_ms(), 0) <= LAG_MAX_MS;
        }
    }

    fn correct_time(&mut self, cx: &mut Context, by_ms: i64) {
        let may_go_back = match cx.raft.membership().voters.len() {
            // A lone voter only undoes its own corrections. If it followed a slow clock that is then set right
            // during a restart, the difference would count as downtime and expire keys.
            1 => self.skew.is_large() && by_ms.saturating_add(self.shifted_ms) >= -LAG_MAX_MS,
            // Delayed reports make clocks look slow, but never fast.
            _ => self.skew.has_lasted(CORRECT_AFTER_MS),
        };
        if by_ms > LAG_MAX_MS || may_go_back {
            // The next review tries again.
            let _ = self.shift_cluster_time(cx, by_ms);
        }
    }

    fn shift_cluster_time(&mut self, cx: &mut Context, by_ms: i64) -> Result<EntryId, ProposeError> {
        let offset_ms = cx.clock_offset_ms().saturating_add(by_ms);
        let id = OpenLog::interrupting(cx).propose_control(&Control::SetClockOffset(offset_ms))?;
        cx.clock.slew(0);
        self.shifted_ms = self.shifted_ms.saturating_add(by_ms).max(0);
        self.skew = Skew::default();
        tracing::warn!(
            by_ms,
            "setting cluster time to the wall clocks of a majority; remaining TTLs are preserved"
        );
        Ok(id)
    }

    /// RAFT SYNCTIME on the leader.
    pub(crate) fn propose_sync(&mut self, cx: &mut Context) -> Result<EntryId, Reply> {
        let agreed = agreed_time(cx, &wall_clocks(cx));
        let Some(agreed) = agreed.filter(|agreed| skew::agree(agreed.earliest_ms, agreed.latest_ms)) else {
            let text = "no majority of the voters agrees on the time; check their clocks with STATUS; nothing was done";
            return Err(Reply::error(Code::Err, text));
        };
        self.shift_cluster_time(cx, agreed.correction_ms(cx.cluster_time_ms(), 0))
            .map_err(|_| {
                Reply::error(
                    Code::TryAgain,
                    "the leader cannot append to its log now; nothing was done",
                )
            })
    }

    pub(crate) fn problems(&self, problems: &mut Vec<String>) {
        problems.extend(self.members.problems());
        problems.extend(self.skew.describe().as_deref().map(time_problem));
    }
}

/// `None` while too few clocks are known.
fn agreed_time(cx: &Context, clocks: &BTreeMap<NodeId, u64>) -> Option<Agreed> {
    let earliest_ms = cx.raft.quorum_value(|id| clocks.get(&id).copied())??;
    let Reverse(latest_ms) = cx
        .raft
        .quorum_value(|id| clocks.get(&id).copied().map(Reverse))??;
    Some(Agreed {
        earliest_ms,
        latest_ms,
    })
}

fn wall_clocks(cx: &Context) -> BTreeMap<NodeId, u64> {
    let others = cx
        .member_reports()
        .map(|(id, received)| (id, received.wall_ms(cx.now.ticks)));
    others.chain([(cx.raft.id(), cx.now.wall_ms)]).collect()
}

/// Estimates log time after a start, from the wall clocks and from members that still know it. The lowest estimate
/// wins, because expiring late is safe. A leader commits to the result.
fn estimate_time(cx: &mut Context, agreed: Option<Agreed>) {
    let now = cx.now.ticks;
    // A new cluster needs some time to begin with, and has nothing that could expire.
    let is_new = cx.store.time_ms() == 0 && (cx.raft.log().last().index.0 <= 1 || cx.is_new_cluster());
    let unix_ms = agreed
        .map(|agreed| agreed.earliest_ms)
        .or(is_new.then_some(cx.now.wall_ms));
    let by_clocks = unix_ms.map(|ms| ms.saturating_add_signed(cx.clock_offset_ms().saturating_neg()));
    let by_members = cx
        .member_reports()
        .filter_map(|(_, received)| received.log_time_ms(now));
    let estimate_ms = by_members.chain(by_clocks).min().unwrap_or(0);
    cx.clock.estimate(estimate_ms);
    if cx.raft.is_leader() {
        cx.clock.establish(cx.time_ms(), now);
    }
}

/// Whether this message transfers leadership to a follower whose log time is ahead, so that TTLs would end early. That
/// follower has yet to get this leader's report. The transfer then times out.
pub(crate) fn would_advance_time(cx: &Context, envelope: &Envelope) -> bool {
    /// More than any drift between two reports.
    const AHEAD_MS: u64 = 1000;
    let reported = cx
        .peers
        .received(envelope.to)
        .and_then(|received| received.log_time_ms(cx.now.ticks));
    matches!(envelope.message, Message::TimeoutNow(_))
        && reported > Some(cx.time_ms().saturating_add(AHEAD_MS))
}

/// What to add to this node's wall clock to get cluster time; 0 while the two agree or log time is not known.
pub(crate) fn wall_clock_error_ms(cx: &Context) -> i64 {
    let (cluster_ms, wall_ms) = (cx.cluster_time_ms(), cx.now.wall_ms);
    match cx.clock.is_established() && !skew::agree(cluster_ms, wall_ms) {
        true => difference(cluster_ms, wall_ms),
        false => 0,
    }
}

fn time_problem(skew: &str) -> String {
    format!(
        "cluster time is {skew} the wall clocks, so absolute expiry times (EXPIREAT) are off by that much: check the \
         clocks, then run RAFT SYNCTIME"
    )
}
