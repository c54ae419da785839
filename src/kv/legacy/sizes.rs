//! The limits on sizes at feature levels 1 to 3.

use crate::kv::{FeatureLevel, SizeLimits};

/// The maximum length of a value below feature level 3, which raises it to 64 MiB.
pub const VALUE_MAX_BYTES: usize = 4 << 20;

/// The maximum length of a key below feature level 4, which raises it to 64 KiB. The minimum is 1 below level 3.
pub const KEY_MAX_BYTES: usize = 4096;

/// The maximum encoded length of the reply to a [`Command`](crate::kv::Command) below feature level 3.
pub const REPLY_MAX_BYTES: usize = SizeLimits::BASE.reply_bytes();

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
        key_max_bytes: KEY_MAX_BYTES,
        ..*SizeLimits::LEVEL_4
    };

    /// The limits under which an entry of this level is applied.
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
}
