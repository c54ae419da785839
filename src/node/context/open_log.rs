//! The only way to append a command to the leader's log.
//!
//! A script's result is valid only if the log has not grown since it started. So a part that appends takes an
//! [`OpenLog`], which it does not get while a script runs. The leader's own entries do not join the queue of writes,
//! because the first write may be waiting for them.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;

use super::Context;
use crate::kv::{Control, Mutation, Write};
use crate::raft::{EntryId, ProposeError};

/// A [`Context`] with the permission to append.
pub(crate) struct OpenLog<'a>(&'a mut Context);

impl<'a> OpenLog<'a> {
    #[inline]
    pub(crate) fn new(cx: &'a mut Context, is_script_running: bool) -> Option<Self> {
        (!is_script_running).then_some(OpenLog(cx))
    }

    /// For the rare entries that must not wait for a script. It starts again after them, as after a new membership.
    pub(crate) fn interrupting(cx: &'a mut Context) -> Self {
        OpenLog(cx)
    }

    /// Appends a command, stamped with log time so that all nodes apply it with the same, never decreasing time.
    pub(crate) fn propose(&mut self, command: impl Into<Mutation>) -> Result<EntryId, ProposeError> {
        let (time_ms, write) = (self.time_ms(), Write::new(command.into(), None));
        let entry = self.entries.encode_write(time_ms, &write);
        self.propose_write(entry, &write)
    }

    /// Appends the entry of this write.
    #[inline]
    pub(crate) fn propose_write(&mut self, entry: Bytes, write: &Write) -> Result<EntryId, ProposeError> {
        let id = self.propose_encoded(entry)?;
        if self.options.commits_in_memory && write.needs_sync() {
            self.raft.set_barrier();
        }
        Ok(id)
    }

    /// Appends an entry that frees the acknowledged records of these clients in every journal.
    pub(crate) fn propose_release(&mut self, clients: &[(u128, u64)]) -> Result<EntryId, ProposeError> {
        let time_ms = self.time_ms();
        let entry = self.entries.encode_release(time_ms, clients);
        self.propose_encoded(entry)
    }

    pub(crate) fn propose_control(&mut self, control: &Control) -> Result<EntryId, ProposeError> {
        let time_ms = match control {
            // A new leader has yet to compare the clocks. Two restores of one backup also write the same entry.
            Control::RaiseLevel(_) => self.store.time_ms(),
            _ => self.time_ms(),
        };
        let entry = self.entries.encode_control(time_ms, control);
        let id = match control {
            // No later entry may overtake it, even if the log is full.
            Control::RaiseLevel(_) => self.raft.propose_beyond_limits(entry)?,
            // If a write came first, a restart could take the lag of cluster time from its TTL.
            Control::SetClockOffset(offset_ms) if *offset_ms > self.clock_offset_ms() => {
                self.raft.propose_beyond_limits(entry)?
            }
            _ => self.propose_encoded(entry)?,
        };
        self.raft.set_barrier();
        if let Some(end) = &mut self.log_end {
            end.append(control);
        }
        Ok(id)
    }

    #[inline]
    pub(crate) fn propose_encoded(&mut self, entry: Bytes) -> Result<EntryId, ProposeError> {
        self.raft.propose(entry)
    }
}

impl Deref for OpenLog<'_> {
    type Target = Context;

    #[inline]
    fn deref(&self) -> &Context {
        self.0
    }
}

impl DerefMut for OpenLog<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Context {
        self.0
    }
}
