//! Deterministic simulation: the production replica and storage code on a simulated network, disks and clocks.
//!
//! [`world`] schedules the events and faults of one run, which depends only on its seed and node count. `network`,
//! `disk` and `node` host the replicas, `clients` generates requests, `connection` runs the production connection
//! code for pipelines, and `checker`, `elections` and `authority` check invariants.

mod authority;
mod checker;
mod clients;
mod connection;
mod disk;
mod elections;
mod memory;
mod network;
mod node;
mod pipeline;
mod scripts;
pub mod world;
