//! Commands on hashes, sorted sets, lists and sets.
//!
//! A write has two phases. It first reads the collection, which checks the type, and pays the budget for all that it
//! will do. It then makes its changes through `DbMut::edit`, which cannot fail. An error therefore changes nothing.

pub(super) mod access;
pub(super) mod algebra;
pub(super) mod arguments;
pub(super) mod live;
pub(super) mod position;
pub(super) mod prelude;
pub(in crate::kv) mod tables;
