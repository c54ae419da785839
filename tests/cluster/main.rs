//! Clusters of real `raftline serve` processes, through elections, crashes, snapshots and membership changes.
//!
//! `cargo test` runs these, so they need no outside tool, and pass with unoptimized nodes on a busy machine. Other
//! tests of real processes belong in `tests/extended`.
//!
//! The launcher, clients and checkers are in `tests/support`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod crashes;
mod elections;
mod membership;
mod protocols;
mod snapshots;

support::isolate_environment!();
