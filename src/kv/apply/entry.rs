//! Log entries of any feature level.

use bytes::Bytes;

use crate::kv::{Control, Malformed, Reply, Store, Write};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogEntry {
    /// A write of any feature level.
    Write(Write),
    /// An entry that the leader proposed itself.
    Control(Control),
}

impl LogEntry {
    pub(crate) fn write(&self) -> Option<&Write> {
        match self {
            LogEntry::Write(write) => Some(write),
            LogEntry::Control(_) => None,
        }
    }
}

impl Store {
    /// Applies an entry of any kind. `time_ms` is the leader's stamp. Panics unless `index` follows
    /// [`Store::applied`].
    #[inline]
    pub fn apply_entry(&mut self, index: u64, time_ms: u64, entry: &LogEntry) -> Reply {
        match entry {
            LogEntry::Write(write) => self.apply_write(index, time_ms, write),
            LogEntry::Control(control) => self.apply_control(index, time_ms, control),
        }
    }

    /// Decodes and applies the entry at `index`.
    ///
    /// # Errors
    /// As [`LogEntry::decode`]. The store is then unchanged.
    pub fn replay(&mut self, index: u64, entry: Bytes) -> Result<Reply, Malformed> {
        let (time_ms, entry) = LogEntry::decode(entry)?;
        Ok(self.apply_entry(index, time_ms, &entry))
    }
}
