//! The size and digest of a collection. Both are sums over its elements, so a change updates them in O(1).

use std::ops::{AddAssign, SubAssign};

/// What an element counts towards `max_memory` besides its content. Snapshots record the total, so this is frozen.
pub(in crate::kv) const ELEMENT_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) bytes: usize,
    pub(super) digest: u64,
}

impl Summary {
    #[inline]
    pub(super) fn element(content_bytes: usize, digest: u64) -> Summary {
        Summary {
            bytes: content_bytes + ELEMENT_BYTES,
            digest,
        }
    }
}

impl AddAssign for Summary {
    #[inline]
    fn add_assign(&mut self, other: Summary) {
        self.bytes += other.bytes;
        self.digest = self.digest.wrapping_add(other.digest);
    }
}

impl SubAssign for Summary {
    #[inline]
    fn sub_assign(&mut self, other: Summary) {
        self.bytes -= other.bytes;
        self.digest = self.digest.wrapping_sub(other.digest);
    }
}
