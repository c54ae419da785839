//! Counts the memory of an interpreter against its limit.

use std::cell::Cell;

use super::fault::{Fallible, Limit};

/// The size from which a block counts in [`Heap::large_blocks_bytes`].
pub(super) const LARGE_BLOCK_BYTES: usize = 4096;

/// The bounds on the size from which a heap [is large](Heap::is_large). Growing a table in a smaller heap exceeds the
/// limit by little. Lua's largest table, which cannot grow, takes over 2 GiB.
const LARGE_HEAP_MIN_BYTES: usize = 4 << 20;
const LARGE_HEAP_MAX_BYTES: usize = 1 << 30;

pub(crate) struct Heap {
    bytes: Cell<usize>,
    large_blocks_bytes: Cell<usize>,
    limit: Cell<usize>,
    large_from: Cell<usize>,
    /// Whether an allocation beyond the limit fails. Otherwise [`Heap::check`] must follow it.
    is_enforced: Cell<bool>,
}

impl Default for Heap {
    fn default() -> Heap {
        Heap {
            bytes: Cell::new(0),
            large_blocks_bytes: Cell::new(0),
            limit: Cell::new(usize::MAX),
            large_from: Cell::new(LARGE_HEAP_MAX_BYTES),
            is_enforced: Cell::new(false),
        }
    }
}

impl Heap {
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// The part of the heap that makes one instruction slowest: long strings, large tables and a deep stack.
    #[inline]
    pub(super) fn large_blocks_bytes(&self) -> usize {
        self.large_blocks_bytes.get()
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        self.limit.set(bytes);
        self.large_from
            .set((bytes / 4).clamp(LARGE_HEAP_MIN_BYTES, LARGE_HEAP_MAX_BYTES));
    }

    #[inline]
    pub(super) fn headroom(&self) -> usize {
        self.limit.get().saturating_sub(self.bytes())
    }

    /// Whether the limit must be enforced while a table grows, which can multiply its size.
    #[inline]
    pub(super) fn is_large(&self) -> bool {
        self.bytes() > self.large_from.get()
    }

    #[inline]
    pub(super) fn check(&self) -> Fallible<()> {
        match self.bytes() <= self.limit.get() {
            true => Ok(()),
            false => Err(Limit::Memory.into()),
        }
    }

    #[inline]
    pub(super) fn enforcing<T>(&self, is_enforced: bool, work: impl FnOnce() -> T) -> T {
        let before = self.is_enforced.replace(is_enforced);
        let result = work();
        self.is_enforced.set(before);
        result
    }

    /// Counts the change of a block's size, unless it must fail. Returns whether it did.
    #[inline]
    pub(super) fn resize(&self, old: usize, new: usize) -> bool {
        let bytes = self.bytes() - old + new;
        if bytes > self.limit.get() && new > old && self.is_enforced.get() {
            return false;
        }
        self.bytes.set(bytes);
        if old | new >= LARGE_BLOCK_BYTES {
            let counted = |size| if size >= LARGE_BLOCK_BYTES { size } else { 0 };
            self.large_blocks_bytes
                .update(|total| total - counted(old) + counted(new));
        }
        true
    }
}
