//! Tells an outage of this node from an election, for connections that decide whether to close.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::sync::Notify;

use crate::node::replica::Outlook;

/// The shortest time without service that counts as an outage, however fast elections are.
const OUTAGE_MIN_MS: u64 = 2000;

/// What the engine last published.
#[derive(Debug, Default)]
pub(crate) struct Availability {
    rejects_all: AtomicBool,
    has_leader: AtomicBool,
    leads: AtomicBool,
    is_out_of_service: AtomicBool,
    is_cut_off: AtomicBool,
    on_cut_off: Notify,
    election_ms: AtomicU64,
    leaderless_ms: AtomicU64,
}

impl Availability {
    pub(super) fn publish(&self, outlook: Outlook) {
        let outage_ms = outlook.election_ms.max(OUTAGE_MIN_MS);
        let is_out = outlook.rejects_all
            || outlook.has_given_up
            || outlook.leaderless_ms.is_some_and(|ms| ms >= outage_ms);
        self.rejects_all.store(outlook.rejects_all, Relaxed);
        self.is_out_of_service.store(is_out, Relaxed);
        self.has_leader.store(outlook.leaderless_ms.is_none(), Relaxed);
        self.leaderless_ms
            .store(outlook.leaderless_ms.unwrap_or(0), Relaxed);
        self.leads.store(outlook.leads, Relaxed);
        self.election_ms.store(outlook.election_ms, Relaxed);
        self.set_cut_off(outlook.is_cut_off);
    }

    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        if self.is_cut_off.load(Relaxed) != is_cut_off {
            self.is_cut_off.store(is_cut_off, Relaxed);
            self.on_cut_off.notify_waiters();
        }
    }

    /// Whether the node has had no leader for longer than an election, so that another node may serve better.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Relaxed)
    }

    /// Completes when [`Availability::is_cut_off`] is no longer `known`.
    pub(crate) async fn cut_off_changed(&self, known: bool) {
        let changed = self.on_cut_off.notified();
        if self.is_cut_off() == known {
            changed.await;
        }
    }

    /// Whether the node was removed, has diverged or is not a member yet. No election changes that.
    pub(crate) fn rejects_all(&self) -> bool {
        self.rejects_all.load(Relaxed)
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.has_leader.load(Relaxed)
    }

    /// For how long the node has known no leader.
    pub(crate) fn leaderless(&self) -> Duration {
        Duration::from_millis(self.leaderless_ms.load(Relaxed))
    }

    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Relaxed)
    }

    /// `raft.election_timeout`, of which an ordinary election takes up to 2.5.
    pub(crate) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_ms.load(Relaxed) / 5 * 2)
    }

    #[cfg(test)]
    pub(crate) fn set_out_of_service(&self) {
        self.is_out_of_service.store(true, Relaxed);
    }

    /// Whether the node rejects all requests, or has had no leader for longer than an election.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.is_out_of_service.load(Relaxed)
    }

    /// Whether a request that failed with `CLUSTERDOWN` after `waited` shows an outage.
    pub(crate) fn is_outage(&self, waited: Duration) -> bool {
        let long = Duration::from_millis(self.election_ms.load(Relaxed).max(OUTAGE_MIN_MS));
        self.is_out_of_service() || waited >= long
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_outage(rejects_all: bool, leaderless_ms: Option<u64>, waited_ms: u64) -> bool {
        let availability = Availability::default();
        availability.publish(Outlook {
            rejects_all,
            leaderless_ms,
            has_given_up: false,
            is_cut_off: false,
            leads: false,
            election_ms: 2500,
        });
        let waited = Duration::from_millis(waited_ms);
        assert_eq!(availability.rejects_all(), rejects_all);
        availability.is_outage(waited)
    }

    #[test]
    fn an_election_is_no_outage() {
        assert!(!is_outage(false, Some(2400), 500));
        assert!(is_outage(false, Some(2500), 500));
        assert!(is_outage(false, Some(1000), 4000));
        assert!(is_outage(false, None, 4000));
        assert!(is_outage(true, None, 0));
    }
}
