//! The limits on sizes that decide the result of an entry, and so depend on the feature level.
//! `legacy::sizes` has those of levels 1 to 3.

use crate::base::limits;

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
    /// From level 4.
    pub(crate) const LEVEL_4: &'static SizeLimits = &SizeLimits {
        key_min_bytes: 0,
        key_max_bytes: limits::KEY_MAX_BYTES,
        value_bytes: limits::VALUE_MAX_BYTES,
        returned_bytes: limits::REQUEST_MAX_BYTES,
        read_bytes: limits::REPLY_MAX_BYTES,
        reply_element_bytes: 80,
        processed_bytes: limits::PROCESSED_MAX_BYTES,
        entry_bytes: limits::REPLY_MAX_BYTES + (32 << 10),
    };

    /// For tools and estimates. The result of an entry must not depend on it, because a later level may change it.
    pub(crate) const LATEST: &'static SizeLimits = SizeLimits::LEVEL_4;

    /// The encoded reply to a transaction, and a script's writes together with its reply.
    pub(in crate::kv) const fn reply_bytes(&self) -> usize {
        self.returned_bytes + limits::STEP_REPLIES_BYTES
    }
}
