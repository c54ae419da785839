//! Log entries of any feature level.

use bytes::Bytes;

use super::{Command, Control, Malformed, Reply, Store};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogEntry {
    /// A command of the base feature level.
    Command(Command),
    /// An entry that the leader proposed itself.
    Control(Control),
}

impl LogEntry {
    /// The base-level command that the entry executes, if any.
    pub fn command(&self) -> Option<&Command> {
        match self {
            LogEntry::Command(command) => Some(command),
            LogEntry::Control(_) => None,
        }
    }
}

impl Store {
    /// Applies an entry of any kind. `index` and `time_ms` are as for [`Store::apply`].
    #[inline]
    pub fn apply_entry(&mut self, index: u64, time_ms: u64, entry: &LogEntry) -> Reply {
        match entry {
            LogEntry::Command(command) => self.apply(index, time_ms, command),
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
