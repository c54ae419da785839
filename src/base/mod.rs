//! Small utilities, which do no I/O except in `platform`. Every layer may use them, and they depend on no other layer.

pub(crate) mod address;
pub(crate) mod backoff;
pub(crate) mod blocks;
pub(crate) mod copies;
pub(crate) mod counter;
pub(crate) mod decimal;
pub(crate) mod defragment;
pub(crate) mod discard;
pub mod escape;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
pub(crate) mod gaps;
pub(crate) mod glob;
pub(crate) mod histogram;
pub(crate) mod limits;
#[cfg(feature = "mutants")]
pub mod mutant;
pub(crate) mod platform;
pub mod rng;
pub(crate) mod rope;
pub(crate) mod sequence;
pub(crate) mod slot;
pub(crate) mod sort;
pub(crate) mod text;
pub(crate) mod tree;
pub mod units;
pub(crate) mod words;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex and ignores poisoning. For data that stays consistent if a holder panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Appends to a list whose final length untrusted input has announced. Doubling would leave as much freed memory behind
/// as a long list takes, whereas capacity that is never filled takes none.
#[inline]
pub(crate) fn push_expecting<T>(list: &mut Vec<T>, item: T, final_len: usize) {
    if list.len() == list.capacity() {
        // The last step is the largest.
        let mut capacity = final_len;
        while capacity > 16 * list.len().max(1) {
            capacity = capacity.div_ceil(16);
        }
        list.reserve(capacity.saturating_sub(list.len()));
    }
    list.push(item);
}
