//! Commands that work on keys of any type.

pub(in crate::kv) mod deletion;
pub(in crate::kv) mod describe;
pub(in crate::kv) mod expiry;
pub(in crate::kv) mod intent;
pub(in crate::kv) mod keys;
pub(in crate::kv) mod listings;
pub(in crate::kv) mod metadata;
pub(in crate::kv) mod serialization;
pub(in crate::kv) mod sort;
