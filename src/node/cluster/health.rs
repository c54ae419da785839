//! Exchanges health reports between members, and moves leadership away from a node that cannot serve.
//!
//! Every member reports to every other one, so a new leader knows the state of the cluster when it is elected.
//!
//! Problems that the replica cannot see, such as expiring certificates and rejected connections, come from
//! `server::health`. The replica asks for them whenever it builds a status, so all displays of health agree. A report
//! also carries a digest of the users in `[auth]`, and a difference is a problem.

use super::host_check::HostCheck;
use super::protection::common_settings;
use crate::kv::{Code, FeatureLevel, Reply};
use crate::node::context::{Context, Host, list};
use crate::raft::{Health, NodeId, Term, Ticks};
use crate::transport::Report;

/// The time between two reports while nothing changes.
const REPORT_INTERVAL_MS: u64 = 1000;

/// The minimum time between two reviews while nothing changes.
const REVIEW_INTERVAL_MS: u64 = 50;

/// Election timeouts between two attempts to transfer leadership in one term. Reads wait during each attempt.
const TRANSFER_RETRY_TIMEOUTS: u64 = 4;

/// When this node next reports, reviews the reports of others, and tries to transfer leadership.
#[derive(Debug, Default)]
pub(crate) struct HealthMonitor {
    /// The last report sent, without its times and its memory.
    sent: Report,
    report_at: Ticks,
    review_at: Ticks,
    transfer_at: (Term, Ticks),
    /// The level that the host requires of peers.
    enforced_level: FeatureLevel,
    host_check: HostCheck,
    /// Until when this node asks to be told of each commit at once.
    wants_commits_until: Ticks,
}

impl HealthMonitor {
    pub(crate) fn deadline(&self) -> Ticks {
        self.report_at
    }

    pub(crate) fn host_problems(&self, cx: &Context) -> Vec<String> {
        let mut problems = self.host_check.run(cx.raft.membership());
        problems.extend(users_problem(cx, self.host_check.users_digest()));
        problems
    }

    pub(in crate::node) fn directory(&self) -> &super::Directory {
        &self.host_check.directory
    }

    pub(crate) fn set_host_check(&mut self, check: HostCheck) {
        self.host_check = check;
    }

    pub(crate) fn report_now(&mut self) {
        self.report_at = Ticks(0);
    }

    /// Whether the other members were last told that this node is behind.
    pub(crate) fn has_reported_lag(&self) -> bool {
        self.sent.apply_stalled
    }

    /// Asks the leader for prompt commits. The request lasts for a while, so that short connections add no reports.
    pub(crate) fn ask_for_commits(&mut self, now: Ticks) {
        self.wants_commits_until = now.after(REPORT_INTERVAL_MS);
        if !self.sent.wants_commits {
            self.report_now();
        }
    }

    pub(crate) fn review_now(&mut self) {
        self.review_at = Ticks(0);
    }

    pub(crate) fn is_due(&self, now: Ticks) -> bool {
        now >= self.review_at.min(self.report_at)
    }

    /// Sends this node's report if it has changed or is due.
    pub(crate) fn send_report(&mut self, cx: &Context, mut report: Report, host: &mut impl Host) {
        let now = cx.now.ticks;
        report.users_digest = self.host_check.users_digest();
        report.wants_commits = now < self.wants_commits_until;
        if report == self.sent && now < self.report_at {
            return;
        }
        self.sent = report;
        self.report_at = now.after(REPORT_INTERVAL_MS);
        report.allowance = cx.own_allowance();
        report.settings = Some(common_settings(cx));
        report.wall_ms = cx.now.wall_ms;
        report.ticks = Some(now.0);
        report.log_time_ms = cx.established_time_ms();
        for peer in cx.raft.membership().others(cx.raft.id()) {
            host.report(peer, report);
        }
    }

    /// Has the transport reject peers that could not read the log.
    pub(crate) fn enforce_level(&mut self, cx: &Context, host: &mut impl Host) {
        let level = cx.log_level().max(FeatureLevel::FLOOR);
        if std::mem::replace(&mut self.enforced_level, level) != level {
            host.require_level(level.0);
        }
    }

    /// Tells Raft which members are fit to lead, and which are preferred.
    pub(crate) fn review_peers(&mut self, cx: &mut Context) {
        self.review_at = cx.now.ticks.after(REVIEW_INTERVAL_MS);
        let health = cx
            .member_reports()
            .map(|(id, received)| match defect(&received.report) {
                Some(_) => (id, Health::Unhealthy),
                None => (id, Health::Healthy),
            });
        cx.raft.set_peer_health(health.collect());
        let priorities = cx
            .member_reports()
            .filter(|(_, received)| received.report.priority > 0 && !received.report.memory_full)
            .map(|(id, received)| (id, received.report.priority));
        cx.raft.set_peer_priorities(priorities.collect());
        cx.raft
            .set_commit_listeners(|id| cx.peers.report(id).is_some_and(|report| report.wants_commits));
    }

    /// A leader with a defect transfers leadership to a member that has none.
    pub(crate) fn yield_leadership(&mut self, cx: &mut Context, defect: &str) {
        let (term, now) = (cx.raft.term(), cx.now.ticks);
        if cx.raft.is_transferring() || (term, now) < self.transfer_at {
            return;
        }
        let Some(successor) = cx.raft.successor().filter(|id| cx.raft.is_active(*id)) else {
            return;
        };
        if cx.raft.peer_health(successor) != Health::Healthy {
            return;
        }
        let retry_ms = TRANSFER_RETRY_TIMEOUTS * cx.raft.election_timeout_ms();
        self.transfer_at = (term, now.after(retry_ms));
        if cx.raft.transfer(Some(successor)).is_ok() {
            tracing::warn!(%successor, "this leader {defect}; transferring leadership");
        }
    }
}

/// Why the sender of this report should not lead.
pub(super) fn defect(report: &Report) -> Option<&'static str> {
    let defects = [
        (
            report.low_on_space,
            "is low on disk space or has lost its data directory",
        ),
        (report.disk_stalled, "has a stalled disk"),
        (report.apply_stalled, "is behind in applying the log"),
        (report.diverged, "has diverged from the other members"),
        (report.stopping, "is shutting down"),
    ];
    defects
        .into_iter()
        .find_map(|(applies, text)| applies.then_some(text))
}

/// The error for a transfer from a healthy leader to a member that would have to give leadership up again.
pub(crate) fn unfit_successor(cx: &Context, own: &Report, target: NodeId) -> Option<Reply> {
    let reason = defect(cx.peers.report(target)?).filter(|_| defect(own).is_none())?;
    let text = format!("node {target} {reason}, so leadership was not transferred; see STATUS on that node");
    Some(Reply::error(Code::Err, text))
}

/// Names the members whose configured users are known to differ from those with the digest `own`.
fn users_problem(cx: &Context, own: u64) -> Option<String> {
    let differs = |report: &Report| own != 0 && ![0, own].contains(&report.users_digest);
    let others = cx
        .member_reports()
        .filter(|(_, received)| differs(&received.report));
    let others: Vec<NodeId> = others.map(|(id, _)| id).collect();
    (!others.is_empty()).then(|| {
        format!(
            "the users in [auth] differ between this node and {}, so a password may work on only some nodes: give \
             all nodes the same users, with identical hashes, and reload",
            list(others.iter())
        )
    })
}

pub(crate) fn health_problems(cx: &Context, problems: &mut Vec<String>) {
    for (id, received) in cx.member_reports() {
        if let Some(defect) = defect(&received.report) {
            problems.push(format!("node {id} {defect}: see STATUS on that node"));
        }
    }
}
