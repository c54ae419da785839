//! Exchanges health reports between members, and moves leadership away from a node that cannot serve.
//!
//! Every member reports to every other one, so a new leader knows the state of the cluster when it is elected.

use crate::kv::{Code, Reply};
use crate::node::context::host::Host;
use crate::node::context::peers::Received;
use crate::node::replica::Machine;
use crate::raft::{Health, NodeId, Term, Ticks};
use crate::transport::{Release, Report};

/// The time between two reports while nothing changes.
const REPORT_INTERVAL_MS: u64 = 1000;

/// The minimum time between two reviews while nothing changes.
const REVIEW_INTERVAL_MS: u64 = 50;

/// The minimum time between two transfers to a member of unknown health, which may hand leadership straight back.
const BLIND_TRANSFER_INTERVAL_MS: u64 = 60_000;

/// Election timeouts between two attempts to transfer leadership in one term. Reads wait during each attempt.
const TRANSFER_RETRY_TIMEOUTS: u64 = 4;

/// When this node next reports, reviews the reports of others, and tries to transfer leadership.
#[derive(Debug, Default)]
pub(in crate::node) struct HealthTimers {
    /// The last report sent, without its times.
    sent: Report,
    report_at: Ticks,
    review_at: Ticks,
    transfer_at: (Term, Ticks),
    blind_transfer_at: Ticks,
}

impl HealthTimers {
    pub(in crate::node) fn deadline(&self) -> Ticks {
        self.report_at
    }

    pub(in crate::node) fn report_now(&mut self) {
        self.report_at = Ticks(0);
    }

    pub(in crate::node) fn review_now(&mut self) {
        self.review_at = Ticks(0);
    }
}

/// Why the sender of this report should not lead.
fn defect(report: &Report) -> Option<&'static str> {
    let defects = [
        (report.low_on_space, "is low on disk space"),
        (report.disk_stalled, "has a stalled disk"),
        (report.diverged, "has diverged from the other members"),
    ];
    defects
        .into_iter()
        .find_map(|(applies, text)| applies.then_some(text))
}

impl<C> Machine<C> {
    /// Records the release that a peer named in its handshake. Call it before [`on_connected`](Self::on_connected).
    pub fn on_release(&mut self, peer: NodeId, release: Option<Release>) {
        self.peers.set_release(peer, release);
    }

    /// Records a report that a peer sent with [`Host::report`].
    pub fn on_report(&mut self, from: NodeId, report: Report) {
        if self.peers.report(from).is_none() {
            self.health.report_now();
        }
        self.peers.set_report(from, report, self.now.ticks);
        self.health.review_now();
    }

    /// The latest report of each other member that has sent one.
    pub(in crate::node) fn member_reports(&self) -> impl Iterator<Item = (NodeId, &Received)> {
        let others = self.raft.membership().others(self.raft.id());
        others.filter_map(|id| Some((id, self.peers.received(id)?)))
    }

    /// Acts on the reports of the other members and sends this node's own, when either is due.
    pub(in crate::node) fn watch_health(&mut self, host: &mut impl Host<CallId = C>) {
        let now = self.now.ticks;
        if now < self.health.review_at.min(self.health.report_at) {
            return;
        }
        self.review();
        self.enforce_level(host);
        let mut report = self.own_report();
        if report == self.health.sent && now < self.health.report_at {
            return;
        }
        self.health.sent = report;
        self.health.report_at = now.after(REPORT_INTERVAL_MS);
        report.wall_ms = self.now.wall_ms;
        report.log_time_ms = self.established_time_ms();
        for peer in self.raft.membership().others(self.raft.id()) {
            host.report(peer, report);
        }
    }

    /// Brings everything that depends on reports up to date.
    pub(in crate::node) fn review(&mut self) {
        self.health.review_at = self.now.ticks.after(REVIEW_INTERVAL_MS);
        let keep = |id| self.raft.membership().contains(id) || self.roster.is_connected(id);
        self.peers.prune(self.now.ticks, keep);
        let health = self
            .member_reports()
            .map(|(id, received)| match defect(&received.report) {
                Some(_) => (id, Health::Unhealthy),
                None => (id, Health::Healthy),
            });
        self.raft.set_peer_health(health.collect());
        self.review_clocks();
        self.review_space();
        self.raise_level();
        self.yield_for_space();
    }

    fn own_report(&self) -> Report {
        Report {
            allowed_level: self.allowed_level().0,
            low_on_space: self.needs_space(),
            disk_stalled: self.raft.is_disk_stalled(),
            diverged: self.diverged_at.is_some(),
            read_only: self.is_read_only(),
            reserve_depleted: self.space.has_used_half_of_reserve(),
            ..Report::default()
        }
    }

    /// A leader that is low on space transfers leadership to a member that is not.
    fn yield_for_space(&mut self) {
        let (term, now) = (self.raft.term(), self.now.ticks);
        if !self.needs_space() || self.raft.is_transferring() || (term, now) < self.health.transfer_at {
            return;
        }
        let Some(successor) = self.raft.successor().filter(|id| self.raft.is_active(*id)) else {
            return;
        };
        match self.raft.peer_health(successor) {
            Health::Healthy => {}
            Health::Unknown if self.peers.is_legacy(successor) && self.health.blind_transfer_at <= now => {
                self.health.blind_transfer_at = now.after(BLIND_TRANSFER_INTERVAL_MS);
            }
            Health::Unknown | Health::Unhealthy => return,
        }
        let retry_ms = TRANSFER_RETRY_TIMEOUTS * self.raft.election_timeout_ms();
        self.health.transfer_at = (term, now.after(retry_ms));
        if self.raft.transfer(Some(successor)).is_ok() {
            tracing::warn!(%successor, "this leader is low on disk space; transferring leadership");
        }
    }

    /// The error for a transfer from a healthy leader to a member that would have to give leadership up again.
    pub(in crate::node) fn unfit_successor(&self, target: NodeId) -> Option<Reply> {
        let reason = defect(self.peers.report(target)?).filter(|_| defect(&self.own_report()).is_none())?;
        let text =
            format!("node {target} {reason}, so leadership was not transferred; see STATUS on that node");
        Some(Reply::error(Code::Err, text))
    }

    pub(in crate::node) fn health_problems(&self, problems: &mut Vec<String>) {
        for (id, received) in self.member_reports() {
            if let Some(defect) = defect(&received.report) {
                problems.push(format!("node {id} {defect}: see STATUS on that node"));
            }
        }
    }
}
