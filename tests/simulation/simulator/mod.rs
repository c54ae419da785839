//! Deterministic simulation: the production nodes, from a client's bytes to the storage format, on a simulated network,
//! disks and clocks.
//!
//! [`world`] schedules the events and faults of one run, which depends only on its seed and node count. `node` hosts an
//! engine, `frontend` its connections, and `network` and `disk` perform its effects. Clients send a `request` over a
//! `connection`, whose bytes cross a `socket`, and `request_log` times it. `clients` is the main workload, and
//! `checker`, `elections`, `authority` and `read_leases` check invariants.

mod authority;
mod checker;
mod clients;
mod connection;
mod disk;
mod elections;
mod frontend;
mod host;
mod memory;
mod network;
mod node;
mod pipeline;
mod proxy;
mod read_leases;
mod registers;
mod request;
mod request_log;
mod scripts;
mod socket;
pub mod world;
