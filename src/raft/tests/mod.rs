//! Tests of the Raft core.
//!
//! `world` is an in-memory cluster: servers with their own clocks, disks that may lose unsynced writes, and a network
//! driven by a script or a seed. `disk` models what survives a crash. `scripts` runs the scenarios in `testscripts/`.
//! `random` runs seeded scenarios, in which `operator` changes the membership. The rest are ordinary Rust tests.

mod disk;
mod hazards;
mod holders;
mod lease;
mod members;
mod memory_commits;
mod operator;
mod paper;
mod random;
mod reads;
mod regressions;
mod resending;
mod scripts;
mod show;
mod snapshots;
mod world;
