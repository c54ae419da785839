//! Code shared by raftline's tests and benchmarks. Helpers report failure by panicking.
//!
//! This package does not depend on raftline, so that the unit tests need only one compilation of the library.
//!
//! | To | Use |
//! | --- | --- |
//! | Run real nodes and inject faults | [`cluster`], [`proxy`], [`disk`], [`process`] |
//! | Change the members, or cause snapshots | [`membership`], [`snapshots`] |
//! | Copy a data directory, even of a running node | [`files`] |
//! | Run `raftline proxy` | [`sidecar`] |
//! | Talk to a node | [`client`] (line protocol), [`resp`], [`transcript`] |
//! | Run Redis or Valkey, fill it, and compare two servers | [`datasets`] |
//! | Run stock client libraries | [`scripts`] |
//! | Generate load | [`workload`], [`mod@bench`] |
//! | Check what clients saw | [`history`], [`linearizable`] |
//! | Ignore the machine's own variables and data | [`environment`] |
//! | Wait for a state | [`wait`] |
//! | Find a program, or skip a test without it | [`tools`] |
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

pub mod bench;
pub mod client;
pub mod cluster;
pub mod collection_commands;
pub mod datasets;
pub mod disk;
pub mod environment;
pub mod files;
pub mod history;
pub mod linearizable;
pub mod membership;
pub mod process;
pub mod proxy;
pub mod resp;
pub mod scripts;
pub mod sidecar;
pub mod snapshots;
pub mod tools;
pub mod transcript;
pub mod wait;
pub mod workload;
