//! Tests of the state machine as a whole.

mod browse;
mod collections;
mod databases;
mod edits;
mod effects;
mod hash_expiry;
mod import;
mod long_keys;
mod noops;
mod offers;
mod packing;
mod pending;
mod redelivery;
pub(super) mod reference_model;
mod reservations;
mod ropes;
mod saves;
pub(super) mod scripts;
pub(super) mod serialization;
mod shards;
pub(super) mod shorthands;
mod sizes;
mod streams;
pub(super) mod waiters;
