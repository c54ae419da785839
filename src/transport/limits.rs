//! Bounds on inbound connections, scaled down to fit the file descriptors that the transport may use.

const CONNECTIONS_MAX: usize = 256;
const HANDSHAKES_MAX: usize = 64;
pub(super) const NON_MEMBERS_MAX: usize = 64;

/// A connection's socket is duplicated for direct writes.
const PER_CONNECTION: usize = 2;
/// The connection that we dial, and the file of a snapshot that is being sent over it.
const PER_MEMBER: usize = PER_CONNECTION + 1;

/// The links with other shards, in both directions. Each takes one descriptor.
pub(crate) const SHARD_LINKS_MAX: usize = 2048;

/// The part of the descriptors that a shard uses for those links. The members and some handshakes come first.
pub(super) fn shard_links(descriptors: usize, members: usize) -> usize {
    let reserved = (PER_MEMBER + PER_CONNECTION) * members + HANDSHAKES_MAX;
    (descriptors.saturating_sub(reserved) / 8 * 7).min(SHARD_LINKS_MAX)
}

/// How many inbound connections may be open.
pub(super) struct InboundLimits {
    pub(super) connections: usize,
    /// How many of them may be in their handshake.
    pub(super) handshakes: usize,
    /// How many of them may come from non-members.
    pub(super) non_members: usize,
}

impl InboundLimits {
    /// Reserves descriptors for the members first, so that handshakes and non-members cannot crowd them out.
    pub(super) fn new(descriptors: usize, members: usize) -> InboundLimits {
        let affordable = descriptors.saturating_sub(PER_MEMBER * members) / PER_CONNECTION;
        let spare = affordable.saturating_sub(members);
        InboundLimits {
            connections: affordable.min(CONNECTIONS_MAX),
            handshakes: (spare / 2).clamp(1, HANDSHAKES_MAX),
            non_members: (spare / 3).clamp(1, NON_MEMBERS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_fit_the_budget_and_leave_a_connection_for_every_member() {
        for members in 0..64 {
            for descriptors in 5 * members + 16..1000 {
                let limits = InboundLimits::new(descriptors, members);
                assert!(PER_CONNECTION * limits.connections + PER_MEMBER * members <= descriptors);
                assert!(members + limits.handshakes + limits.non_members < limits.connections);
            }
        }
    }
}
