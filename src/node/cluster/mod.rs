//! Cluster-wide policy: health, disk space, clocks, the feature level and expiry.

pub(super) mod clocks;
pub(super) mod expiry;
pub(super) mod gating;
pub(super) mod health;
pub(super) mod level;
pub(super) mod skew;
pub(super) mod space;
