//! The size of the largest value, and the bounds on its path that follow from it.

/// The maximum length of a string or an element.
pub(crate) const VALUE_MAX_BYTES: usize = 64 << 20;

/// The largest request: such a value with its key, options and framing.
pub(crate) const REQUEST_MAX_BYTES: usize = VALUE_MAX_BYTES + (1 << 20);

/// What a transaction's reply needs besides values: an error or a number for each of its steps.
pub(crate) const STEP_REPLIES_BYTES: usize = 11 << 20;

/// The largest reply to a write, and the largest entry of a script, which includes its reply. A peer frame fits either.
pub(crate) const REPLY_MAX_BYTES: usize = REQUEST_MAX_BYTES + STEP_REPLIES_BYTES;
