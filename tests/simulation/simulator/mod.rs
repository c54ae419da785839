//! Deterministic simulation: the production nodes, from a client's bytes to the storage format, on a simulated network,
//! disks and clocks.
//!
//! [`world`] schedules the events and faults of one run, which depends only on its seed and node count. `node` hosts an
//! engine, `frontend` its connections, and `network` and `disk` perform its effects. Clients send a `request` over a
//! `connection`, whose bytes cross a `socket`, and `request_log` times it. `clients` is the main workload, and
//! `checker`, `elections`, `authority`, `read_leases` and `unsynced` check invariants.
//!
//! # Checks
//!
//! During a run, the simulator checks that:
//!
//! - the five safety properties in figure 3 of the Raft paper hold;
//! - every acknowledged write is durable on a majority, and no rejected write takes effect;
//! - in the mode `memory`, every voter has such a write instead, or knows that it may have lost it;
//! - state hashes agree at equal indexes;
//! - reads are current, and no leader is elected during another's read lease;
//! - a node with a read lease has every committed entry, and no pending entry changes the reply to a local read;
//! - with synchronized clocks, no TTL, lease or token can end earlier than the documented drift allows;
//! - a connection's reads, writes and replies keep their order, and transactions are atomic;
//! - each blocked client has a timer or a request that will end its wait;
//! - no element returns to its queue unless a fault, a limit that was reached or a departed client explains it;
//! - no more jobs are repeated than were resent or have returned.
//!
//! At the end, it checks that feeds match the log and that the history of each key, queue and lease is linearizable.
//! The cluster must also serve again, in some runs with a fault still present.
//!
//! The checker (`tests/support/src/linearizable.rs`) uses the Wing–Gong–Lowe algorithm, with models of a register, a
//! lease and a queue. If it has no early result, the committed log resolves the writes with unknown outcomes. A step
//! limit bounds its time and memory, and histories that remain undecided are counted.
//!
//! # Guarantees
//!
//! - **Requests are linearizable.** The three models. A read also reflects the commit index at its start. Not covered:
//!   `SEQ` outside the register model.
//! - **Acknowledged writes are durable.** Each committed entry is on a majority of the disks, and each acknowledged
//!   value is in the log. A queue's history ends with its final contents.
//! - **A write on a surviving node is applied once.** Each value is in the log as often as its replies allow.
//!   `UNKNOWNRESULT` comes only after the timeout, a stop, a removal or a snapshot.
//! - **Other errors mean no effect.** The models omit such requests, and their values are in no entry. By default, that
//!   includes a request whose connection the node closes. Not covered: `LEASE GRANT`.
//! - **Requests have deadlines.** The bounds of the three phases. At the end of each, no client waits for a key that
//!   has elements. Not covered: a late reply under overlapping faults, on a node with a leader.
//! - **A majority keeps serving.** While one node fails, the others serve every workload without an error. After random
//!   faults, every member does.
//! - **TTLs and leases end on time.** None ends early. No read finds a key over 15 ms after its TTL, or 1 s under
//!   faults, allowing for log time that runs 10% slow.
//!
//! A run with a proxy checks each reply of a pipeline, and that each job and message arrives once.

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
mod unsynced;
pub mod world;
