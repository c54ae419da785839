//! Which writes a node undoes if it cannot send their replies.
//!
//! Only a pop that is a whole write qualifies. A transaction or script may have stored the element elsewhere, a retry
//! under `ONCE` or `SEQ` gets the cached reply, and the state itself records the pops that have a receipt.

use bytes::Bytes;

use crate::kv::{Dedup, Reply, Write};

impl Write {
    /// Whether `delivery` may cover it.
    #[inline]
    pub(crate) fn is_whole_pop(&self) -> bool {
        self.dedup.is_none() && self.mutation.is_any_pop()
    }

    /// Whether [`Write::undo_pop`] may apply to it.
    pub(crate) fn is_pop(&self) -> bool {
        self.dedup.is_none() && self.mutation.popped_from().is_some()
    }

    /// The write that returns what this pop has removed with this reply, if anything.
    pub(crate) fn undo_pop(&self, reply: &Reply) -> Option<Write> {
        let undo = self.mutation.undo_pop(reply).filter(|_| self.is_pop())?;
        Some(Write::new(undo, None).in_database(self.db))
    }

    /// The same write under `ONCE`.
    pub(crate) fn once(mut self, token: Bytes, window_ms: u64) -> Write {
        self.dedup = Some(Box::new(Dedup::Once { token, window_ms }));
        self
    }
}
