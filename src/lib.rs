//! A Raft-replicated key-value store, and the Raft library that it is built on.
//!
//! # Embedding
//!
//! | Module | Provides |
//! | --- | --- |
//! | [`raft`] | Consensus over opaque commands, without I/O. You supply time, storage, network and state machine. |
//! | [`storage`] | A crash-safe write-ahead log and snapshot files for that core. |
//! | [`wire`] | A Protobuf encoding of its messages and entries. |
//! | [`kv`] | The deterministic key-value state machine. |
//!
//! The rest of the `raftline` server is private; `docs/internals/architecture.md` describes its layers. The hidden
//! module `unstable` serves the binary, the tests and the benchmarks, and may change in any release.
//!
//! The crate links mimalloc and Lua 5.1, and pins `libmimalloc-sys` and `lua-src`. Cargo allows one copy of each native
//! library, so your program cannot depend on another version of these, or on `mlua` with another Lua.
//!
//! # Example
//!
//! Three servers elect a leader and replicate a command. `examples/embed_raft.rs` adds restarts and snapshots.
//!
//! ```
//! use raftline::raft::{NodeId, Options, Payload, Raft, Recovered, Ticks};
//!
//! let ids = [1, 2, 3].map(NodeId);
//! let mut servers = ids.map(|id| {
//!     let mut initial = Recovered::default();
//!     initial.membership.voters = ids.into();
//!     Raft::new(Options::new(id, id.0), initial, Ticks(0))
//! });
//! let (mut proposed, mut applied) = (false, Vec::new());
//!
//! for now in 0..2000 {
//!     let mut network = Vec::new();
//!     for server in &mut servers {
//!         server.tick(Ticks(now));
//!         proposed = proposed || server.propose("hello".into()).is_ok(); // Only the leader accepts.
//!         let ready = server.ready();
//!         network.extend(ready.messages);
//!         if let Some(_batch) = ready.batch {
//!             server.persisted(); // A real server writes and syncs the batch first.
//!         }
//!         for entry in ready.committed {
//!             if let Payload::Command(command) = entry.payload {
//!                 applied.push(command);
//!             }
//!         }
//!     }
//!     for message in network {
//!         servers[message.to.0 as usize - 1].step(message);
//!     }
//! }
//! assert_eq!(applied, ["hello"; 3]);
//! ```
#![warn(unreachable_pub)]

mod base;
pub mod kv;
pub mod raft;
mod script;
pub mod wire;

mod net;
pub mod storage;
mod transport;

mod node;

mod admin;
mod client;
mod proxy;

mod config;

mod logging;
mod systemd;

mod server;

mod cmd;

#[doc(hidden)]
pub mod unstable;
