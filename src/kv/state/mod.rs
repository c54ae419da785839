//! The replicated state: the keys, and the tables of leases, sessions, tokens, scripts, libraries, users, pops and
//! waiters.

mod browse;
pub(super) mod cache;
pub(super) mod databases;
pub(super) mod db;
pub(super) mod dedup;
pub(super) mod defragment;
pub(super) mod delivery;
pub(super) mod digests;
pub(super) mod estimate;
pub(super) mod feed;
pub(super) mod garbage;
pub(super) mod import;
pub(super) mod lease;
pub(super) mod libraries;
pub(super) mod library;
mod mark;
pub(super) mod max_memory;
pub(super) mod offers;
mod overdue;
pub(super) mod ownership;
pub(super) mod quota;
pub(super) mod reservations;
pub(super) mod script_cache;
pub(super) mod settings;
pub(super) mod sha;
pub(super) mod shard;
pub(super) mod split;
pub(super) mod store;
pub(super) mod stored_users;
pub(super) mod timed;
pub(super) mod unconfirmed;
pub(super) mod user;
pub(super) mod victims;
pub(super) mod view;
pub(super) mod waiter;
pub(super) mod waiters;
