//! `raftline export` and `raftline import`.
//!
//! Both pass a stream of `record`s from a source to a sink. The sources are `scan`, which reads a cluster or a Redis
//! server, `backup`, and `file`, which reads `jsonl` and the `foreign` formats. The sinks are `jsonl` and the `loader`.
//! A `library` of functions is not a key, and travels beside the records. `follow` replicates a Redis server.
//!
//! A source has one or more `masters`, which a `sentinel` may name, and a cluster one or more shards. `settings` and
//! `capacity` check a move. `compare` finds the keys that a target has already.

mod backup;
mod bundle;
pub(super) mod capacity;
mod chunker;
mod compare;
mod eviction;
pub(super) mod export;
pub(super) mod extract;
pub(super) mod file;
mod follow;
mod foreign;
mod held;
pub(super) mod import;
mod jsonl;
mod library;
mod loader;
mod loaders;
mod masters;
mod page_size;
mod rdb_reader;
#[cfg(test)]
mod rdb_tests;
mod rdb_writer;
pub(super) mod record;
pub(super) mod redis;
mod redis_writer;
mod scan;
mod senders;
mod sentinel;
mod server;
mod session;
mod settings;
mod slots;
mod spool;
mod staging;
mod stream;
mod stream_reader;
pub(super) mod tally;
#[cfg(test)]
mod tests;
mod users;

pub(super) use follow::rewrite::{Expiries, rewrite};
