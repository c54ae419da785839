//! The operations and effects that only entries below the floor reach. See `kv::legacy`.

pub(in crate::kv) mod offers;
pub(in crate::kv) mod reservations;
mod scan;
