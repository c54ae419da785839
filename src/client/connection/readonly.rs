//! Distinguishes an application's READONLY, which selects stale reads, from one that ioredis sends by itself.
//!
//! In Cluster mode ioredis sends READONLY to every replica, even if it is configured to read only from the master.
//! When the master's connection closes, version 5 sends requests to arbitrary nodes until one redirects it, which never
//! happens here. Obeying that READONLY would make its reads stale after a failover.
//!
//! ioredis ends its handshake with a ready check. It sends READONLY before the check if the node is a replica, and
//! later if a master becomes one. A false match only makes reads linearizable, and `READ stale` is always obeyed.

use crate::raft::Term;

/// Older versions do not send their library name, so the check is recognized by its spelling and its position.
pub(super) const READY_CHECK: &[u8] = b"*1\r\n$4\r\ninfo\r\n";

/// The maximum number of requests in a handshake.
pub(super) const HANDSHAKE_MAX: u64 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReadOnlyOrigin {
    #[default]
    Unknown,
    /// READONLY was obeyed, and no ready check has followed.
    Unchecked,
    /// The ready check found this node leading in this term.
    CheckedLeader(Term),
    Application,
    Library,
}

impl ReadOnlyOrigin {
    /// Returns whether to obey READONLY. `leading` is the term in which this node currently leads.
    pub(super) fn on_readonly(&mut self, leading: Option<Term>) -> bool {
        *self = match *self {
            Self::Unknown => Self::Unchecked,
            Self::CheckedLeader(term) if leading == Some(term) => Self::Application,
            Self::CheckedLeader(_) => Self::Library,
            known => known,
        };
        *self != Self::Library
    }

    /// Returns whether to undo an earlier READONLY.
    pub(super) fn on_ready_check(&mut self, leading: Option<Term>) -> bool {
        let before = *self;
        *self = match before {
            Self::Unknown => leading.map_or(Self::Application, Self::CheckedLeader),
            Self::Unchecked => Self::Library,
            known => known,
        };
        before == Self::Unchecked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readonly_before_the_ready_check_is_undone_for_good() {
        let mut origin = ReadOnlyOrigin::default();
        assert!(origin.on_readonly(None));
        assert!(origin.on_ready_check(None));
        assert!(!origin.on_readonly(None));
    }

    #[test]
    fn a_later_readonly_is_ignored_only_by_a_deposed_leader() {
        let leading = Some(Term(1));
        for (at_check, now, is_obeyed) in [
            (None, None, true),
            (leading, leading, true),
            (leading, None, false),
        ] {
            let mut origin = ReadOnlyOrigin::default();
            assert!(!origin.on_ready_check(at_check));
            assert_eq!(origin.on_readonly(now), is_obeyed);
        }
    }
}
