//! Small utilities, which do no I/O except in `platform`. Every layer may use them, and they depend on no other layer.

pub mod address;
pub(crate) mod backoff;
pub mod blocks;
pub mod copies;
pub mod counter;
pub(crate) mod defragment;
pub mod escape;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod glob;
pub mod histogram;
pub(crate) mod limits;
pub mod mutant;
#[doc(hidden)]
pub mod platform;
pub mod rng;
pub(crate) mod rope;
pub(crate) mod sequence;
pub(crate) mod slot;
pub mod tree;
pub mod units;
pub(crate) mod words;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex and ignores poisoning. For data that stays consistent if a holder panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
