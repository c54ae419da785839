//! When a forwarded write expires.
//!
//! A write can wait in a peer connection for longer than its node waits for it. By then its client may have resent it
//! and written newer values. So it carries its deadline, as a reading of the *leader's* monotonic clock: the one in the
//! leader's last report, plus the time from that report's arrival to the deadline. A late report only makes it earlier.
//!
//! The leader returns a write that arrives later, with those behind it, and reports its clock. A sender that has
//! extended its deadline, or has estimated it too early, then sends them again. If one of them is late this time, the
//! leader rejects it and takes the others. Returning them again would never end under a steady load, because the
//! oldest write of a backlog is always about to expire.
//!
//! The leader's own queue needs no such check, because no newer write overtakes one there.
//!
//! A node that ends its service gives up before the deadline. It then aborts the connection instead.

use crate::node::context::Context;
use crate::raft::{NodeId, Ticks};

/// The time on the leader's clock after which it must not take a write with this deadline.
#[inline]
pub(super) fn expires_at(cx: &Context, leader: NodeId, deadline: Ticks) -> Option<Ticks> {
    cx.peers
        .received(leader)?
        .ticks(cx.postponed(deadline).max(deadline))
}
