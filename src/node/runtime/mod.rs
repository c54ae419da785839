//! Runs a replica on real sockets, files, threads and clocks.

pub(super) mod clock;
pub(super) mod driver;
pub(super) mod persist;
pub(super) mod pressure;
pub(super) mod snapshot_workers;
