//! Log entries of any feature level.

use bytes::Bytes;

use crate::kv::{Command, Control, Malformed, Mutation, Reply, Statement, Store, Write};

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
    /// A copy of the command that the entry executes, if release 0.1.0 has it. See [`Write::into_command`].
    pub fn command(&self) -> Option<Command> {
        self.write()?.clone().into_command()
    }

    /// For the simulator's checker: a script's write commands of release 0.1.0, as a transaction.
    #[doc(hidden)]
    pub fn script_command(&self) -> Option<Command> {
        let mut write = self.write()?.clone();
        let writes = write
            .mutation
            .effects()?
            .writes
            .iter()
            .filter(|write| write.base().is_some());
        let (watched, steps) = (Vec::new(), writes.cloned().map(Statement::Write).collect());
        write.mutation = Mutation::Transaction { watched, steps };
        write.into_command()
    }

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
