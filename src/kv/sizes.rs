//! The limits on sizes that decide the result of an entry, and so depend on the feature level.

use crate::base::limits;
use crate::kv::{FeatureLevel, KEY_MAX_BYTES, VALUE_MAX_BYTES};

/// The limits of one feature level, in bytes.
#[derive(Debug)]
pub(crate) struct SizeLimits {
    pub(crate) key_min_bytes: usize,
    pub(crate) key_max_bytes: usize,
    /// A string, an element or a message.
    pub(crate) value_bytes: usize,
    /// The values in the reply to a write or a transaction.
    pub(in crate::kv) returned_bytes: usize,
    /// The elements that all reads of a transaction or script return.
    pub(in crate::kv) read_bytes: usize,
    /// What an element of those replies counts besides its content. It keeps a forwarded reply within the decoder's
    /// item limit.
    pub(in crate::kv) reply_element_bytes: u8,
    /// The values that a transaction or script reads or writes.
    pub(in crate::kv) processed_bytes: usize,
    /// An encoded entry or forwarded write, which every member's frames must fit.
    pub(crate) entry_bytes: usize,
}

impl SizeLimits {
    /// Levels 1 and 2.
    pub(crate) const BASE: &'static SizeLimits = &SizeLimits {
        key_min_bytes: 1,
        key_max_bytes: KEY_MAX_BYTES,
        value_bytes: VALUE_MAX_BYTES,
        returned_bytes: 5 << 20,
        read_bytes: 11 << 20,
        reply_element_bytes: 24,
        processed_bytes: 64 << 20,
        entry_bytes: (64 << 20) + (32 << 10),
    };

    pub(crate) const LEVEL_3: &'static SizeLimits = &SizeLimits {
        key_min_bytes: 0,
        key_max_bytes: KEY_MAX_BYTES,
        value_bytes: limits::VALUE_MAX_BYTES,
        returned_bytes: limits::REQUEST_MAX_BYTES,
        read_bytes: limits::REPLY_MAX_BYTES,
        reply_element_bytes: 80,
        processed_bytes: limits::PROCESSED_MAX_BYTES,
        entry_bytes: limits::REPLY_MAX_BYTES + (32 << 10),
    };

    /// From level 4.
    pub(crate) const LEVEL_4: &'static SizeLimits = &SizeLimits {
        key_max_bytes: limits::KEY_MAX_BYTES,
        ..*SizeLimits::LEVEL_3
    };

    /// For tools and estimates. The result of an entry must not depend on it, because a later level may change it.
    pub(crate) const LATEST: &'static SizeLimits = SizeLimits::at(FeatureLevel::LATEST);

    #[inline]
    pub(crate) const fn at(level: FeatureLevel) -> &'static SizeLimits {
        if level.0 >= FeatureLevel::V4.0 {
            SizeLimits::LEVEL_4
        } else if level.0 >= FeatureLevel::V3.0 {
            SizeLimits::LEVEL_3
        } else {
            SizeLimits::BASE
        }
    }

    /// Whether a key over the limit is absent. Below level 4, it fails any entry that names it.
    pub(in crate::kv) const fn long_keys_are_absent(&self) -> bool {
        self.key_max_bytes > KEY_MAX_BYTES
    }

    /// The encoded reply to a transaction, and a script's writes together with its reply.
    pub(in crate::kv) const fn reply_bytes(&self) -> usize {
        self.returned_bytes + limits::STEP_REPLIES_BYTES
    }
}
