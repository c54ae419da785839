//! Finds out whether one command of an entry has changed anything.
//!
//! The journal shows every write of a key, even one that stores the same value, and every message. The hash shows what
//! has no event, such as the time at which a stream's consumer was last seen.

use crate::kv::Store;
use crate::kv::keyspace::changes::ChangeMark;

/// The state before a command.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Mark {
    sum: u64,
    messages: usize,
    changes: ChangeMark,
}

impl Store {
    /// It does not cover the settings, the roster and the split, which no command on keys changes.
    #[inline]
    pub(in crate::kv) fn mark(&self) -> Mark {
        Mark {
            sum: self.sum_of_tables(),
            messages: self.messages().len(),
            changes: self.journal.changes.mark(),
        }
    }

    /// Returns whether nothing has changed since the mark. The journal is then as if no command had run.
    #[inline]
    pub(in crate::kv) fn rewind_to(&mut self, mark: Mark) -> bool {
        let is_unchanged = !self.journal.changes.has_any_since(mark.changes)
            && self.messages().len() == mark.messages
            && self.sum_of_tables() == mark.sum;
        if is_unchanged {
            self.journal.changes.rewind(mark.changes);
        }
        is_unchanged
    }
}
