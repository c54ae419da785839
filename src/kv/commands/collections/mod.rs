//! Commands on hashes, sorted sets, lists and sets.
//!
//! A write has two phases. It first reads the collection, which checks the type, and pays the budget for all that it
//! will do. It then makes its changes through `Store::edit`, which cannot fail. An error therefore changes nothing.

mod access;
mod algebra;
mod arguments;
pub(in crate::kv) mod blocking;
pub(super) mod hashes;
mod interval;
pub(super) mod key_listings;
pub(super) mod list_elements;
pub(super) mod lists;
mod operation;
pub(super) mod position;
mod prelude;
pub(super) mod sets;
pub(super) mod sort;
pub(super) mod sorted_algebra;
pub(super) mod sorted_ranges;
pub(super) mod sorted_sets;
pub(super) mod tables;
