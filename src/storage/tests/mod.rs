//! Tests of the whole data directory, mostly on the simulated file system.

mod corruption;
mod crash;
mod end_mark;
mod flag;
mod snapshots;
mod space;
