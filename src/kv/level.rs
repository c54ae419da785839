//! The cluster's feature level.

use std::fmt;

/// Selects the log entries, snapshot format and commands that a cluster may use.
///
/// The level is part of the replicated state, so all members switch at the same log index. It never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The formats and behaviour of release 0.1.0. An empty state has this level, until the first entry raises it.
    pub const BASE: FeatureLevel = FeatureLevel(1);

    /// Release 0.1.1. Adds collections, scripts, notifications, the clock offset, lease extension, `DELPREFIX`, and
    /// owners of leases, sessions and tokens.
    pub const V2: FeatureLevel = FeatureLevel(2);

    /// Release 0.1.2. Adds databases, streams, functions, field TTLs, stored users, redelivery and larger values.
    pub const V3: FeatureLevel = FeatureLevel(3);

    /// Release 0.1.3. Adds waiters, cache databases, shards and longer keys.
    pub const V4: FeatureLevel = FeatureLevel(4);

    /// Release 0.1.4. Adds reservations for waiters, eviction policies, packed collections and splits.
    pub const V5: FeatureLevel = FeatureLevel(5);

    /// Release 0.1.5. Adds offers that settle in order, the return of unsent pops, and `maxmemory` in real bytes.
    pub const V6: FeatureLevel = FeatureLevel(6);

    /// Release 0.1.6. Adds `delivery`, read leases on followers, and the stored secret for members.
    pub const V7: FeatureLevel = FeatureLevel(7);

    /// Release 0.1.7. Adds the proxy's links, configured cache databases, and forwarded writes that expire.
    pub const V8: FeatureLevel = FeatureLevel(8);

    /// Release 0.1.8. The lower levels are frozen, so every new or changed effect of an entry requires this one.
    pub const V9: FeatureLevel = FeatureLevel(9);

    /// The level of the previous release. Below it, a node replicates and applies entries, but serves no client.
    pub const FLOOR: FeatureLevel = FeatureLevel::V8;

    /// The highest level that this release supports.
    pub const LATEST: FeatureLevel = FeatureLevel::V9;
}

impl Default for FeatureLevel {
    fn default() -> FeatureLevel {
        FeatureLevel::BASE
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
