//! The options of `SET` and `EXPIRE`. These enums are public and frozen.

use bytes::Bytes;

/// A point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Milliseconds after the entry's time; may be negative.
    In(i64),
    /// Milliseconds since 1970-01-01 UTC.
    At(i64),
}

/// When a SET writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    #[default]
    Always,
    /// NX: if the key is absent.
    IfAbsent,
    /// XX: if the key exists.
    IfPresent,
    /// IFEQ: if the key has this value.
    IfEqual(Bytes),
    /// IFREV: if the key's last write has this revision; 0 is an absent key.
    IfRevision(u64),
}

/// What a SET does to the key's expiry and lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetExpiry {
    /// Removes both.
    #[default]
    Clear,
    /// KEEPTTL: leaves both.
    Keep,
    /// EX, PX, EXAT, PXAT: gives it another expiry and no lease. A moment in the past leaves the key absent.
    At(Moment),
    /// LEASE: removes the expiry and attaches the key to this lease.
    Lease(u64),
}

/// What a SET returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetAnswer {
    /// `Ok`, or `Nil` when the condition failed.
    #[default]
    Status,
    /// SET … GET, GETSET: the old value or `Nil`, whether or not the condition held.
    OldValue,
    /// SETNX: 1, or 0 when the condition failed.
    Count,
}

/// When an EXPIRE writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpireCondition {
    /// Always.
    #[default]
    Always,
    /// NX: if the key has no expiry.
    IfNone,
    /// XX: if the key has one.
    IfSome,
    /// GT: if the new one is later; no expiry counts as the latest.
    IfLater,
    /// LT: if the new one is earlier; no expiry counts as the latest.
    IfEarlier,
    /// XX with LT: if the key has one and the new one is earlier.
    IfSomeAndEarlier,
}
