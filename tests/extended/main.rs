//! Tests on real processes that are too many for `cargo test`, or need outside tools, root or an optimized node.
//! `.ci/run` runs them, as does `cargo optimized --test extended`.
//!
//! The launcher, clients and checkers are in `tests/support`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod databases;
mod terminal;
mod terminal_client;
mod threads;
mod tmpfs;

mod absences;
mod access;
mod auth;
mod auto_join;
mod backlogs;
mod backup;
mod bench;
mod blocking;
mod census;
mod cli;
mod clocks;
mod containers;
mod corruption;
mod daily;
mod delivery;
mod directory;
mod failover;
mod feeds;
mod file_limit;
mod frames;
mod full_disk;
mod hangups;
mod health;
mod history;
mod hostile;
mod init;
mod libraries;
mod local_reads;
mod lost_tail;
mod memory;
mod memory_commits;
mod overload;
mod ownership;
mod partitions;
mod proxy;
mod pubsub;
mod readiness;
mod reads;
mod redis_config;
mod redis_loading;
mod redis_node;
mod redis_saves;
mod regressions;
mod release;
mod restores;
mod retries;
mod rollbacks;
mod round_trips;
mod scans;
mod scripts;
mod sentinel;
mod sizes;
mod slow_readers;
mod split;
mod stalls;
mod telnet;
mod time;
mod tls;
mod tracking;
mod training;
mod users;

support::isolate_environment!();
