//! Commands on hashes, sorted sets, lists and sets.
//!
//! A write has two phases. It first reads the collection, which checks the type, and pays the budget for all that it
//! will do. It then makes its changes through `Store::edit`, which cannot fail. An error therefore changes nothing.

mod access;
mod arguments;
pub(super) mod hashes;
mod operation;
pub(super) mod position;
mod prelude;
pub(super) mod tables;
