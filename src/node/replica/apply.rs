//! What is committed becomes the state, and whoever asked for it gets the answer.

use arrayvec::ArrayVec;
use bytes::Bytes;

use super::{Machine, UnreadableEntry, together};
use crate::kv::{self, Code, Command, LogEntry, Reply, TOGETHER};
use crate::node::api::stages::Stage;
use crate::node::context::founding::Founding;
use crate::node::context::host::Host;
use crate::node::requests::waiters::Origin;
use crate::raft::{Entry, EntryId, Index, Payload, Term};

/// A committed entry.
struct Decoded {
    id: EntryId,
    /// With its time; of a no-op and a membership, none.
    command: Option<Result<(u64, LogEntry), kv::Malformed>>,
}

impl From<Entry> for Decoded {
    fn from(entry: Entry) -> Decoded {
        let command = match entry.payload {
            Payload::Command(bytes) => Some(LogEntry::decode(bytes)),
            Payload::Noop | Payload::Membership(_) => None,
        };
        Decoded {
            id: entry.id,
            command,
        }
    }
}

impl Decoded {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let command = self.command.as_ref().and_then(|decoded| decoded.as_ref().ok());
        let command = command.and_then(|(_, entry)| entry.write()?.mutation().base());
        command.into_iter().flat_map(Command::keys)
    }
}

impl<C> Machine<C> {
    /// Applies these entries, or the first of them where that takes long: short requests may each write a long value
    /// anew, and meanwhile nobody would hear from this node.
    ///
    /// Answers are given at the end: nobody could take one before, and so one look at the clock is enough.
    pub(in crate::node) fn apply_all(
        &mut self,
        committed: Vec<Entry>,
        host: &mut impl Host<CallId = C>,
    ) -> Result<(), UnreadableEntry> {
        if committed.is_empty() {
            return Ok(());
        }
        let began = host.stamp();
        let enough = self.store.written_bytes() + self.options.apply_written_bytes;
        let mut result = Ok(());
        for piece in together(committed.into_iter().map(Decoded::from)) {
            result = self.apply_together(piece, enough, host);
            if result.is_err() || self.store.written_bytes() >= enough {
                break;
            }
        }
        let ended = host.stamp();
        let applied = Index(self.store.applied());
        self.raft.applied_only(applied);
        let writes = self.under_way.committed(applied, began, &self.stages);
        self.stages.record_n(Stage::Apply, began, ended, writes);
        for (local, reply) in self.done.drain(..) {
            local.answer_done(reply, ended);
        }
        result
    }

    /// Applies entries, until it is enough. What all of them need of the state is asked for first.
    fn apply_together(
        &mut self,
        entries: ArrayVec<Decoded, TOGETHER>,
        enough: u64,
        host: &mut impl Host<CallId = C>,
    ) -> Result<(), UnreadableEntry> {
        self.store.prefetch(entries.iter().flat_map(Decoded::keys));
        for entry in entries {
            if self.store.written_bytes() >= enough {
                break;
            }
            self.apply(entry, host)?;
        }
        Ok(())
    }

    fn apply(&mut self, entry: Decoded, host: &mut impl Host<CallId = C>) -> Result<(), UnreadableEntry> {
        let index = entry.id.index;
        if self.chores.applied_in != entry.id.term {
            self.chores.applied_in = entry.id.term;
            self.expiry.served_at(self.store.time_ms());
        }
        let keys = self.store.len();
        let reply = match entry.command {
            Some(decoded) => {
                let (time_ms, content) = decoded.map_err(|error| UnreadableEntry {
                    index,
                    reason: error.to_string(),
                })?;
                let reply = self.store.apply_entry(index.0, time_ms, &content);
                self.applied_own(&content, entry.id.term, index, host);
                self.feeds.record(&mut self.store);
                if let Some(garbage) = self.store.take_garbage() {
                    host.discard(garbage);
                }
                Some(reply)
            }
            // A membership is in force since it was appended; see `members`.
            None => {
                self.store.advance(index.0);
                self.feeds.record(&mut self.store);
                None
            }
        };
        self.views.on_applied(keys.abs_diff(self.store.len()));
        self.hashes.applied(index, self.store.hash());
        self.growing.applied(index);
        let (own, replaced) = self.waiters.applied(entry.id);
        for origin in replaced {
            let text = "another leader's entry replaced this write; nothing was written";
            self.finish(origin, Reply::error(Code::TryAgain, text), host);
        }
        match (own, reply) {
            (Some(Origin::Local(local)), Some(reply)) => self.done.push((local, reply)),
            (Some(origin), Some(reply)) => self.finish(origin, reply, host),
            _ => {}
        }
        Ok(())
    }

    /// What follows from the commands that nodes give themselves.
    fn applied_own(&mut self, entry: &LogEntry, term: Term, index: Index, host: &mut impl Host<CallId = C>) {
        match entry.write().and_then(|write| write.mutation().base()) {
            Some(Command::Bootstrap { .. }) => {
                if let Some(cluster_id) = self.store.cluster_id() {
                    host.adopt_cluster_id(cluster_id);
                    self.founding = Founding::Done;
                    self.retry_parked_at = self.now.ticks;
                }
            }
            Some(Command::ExpireDue { .. }) => {
                self.expiry.applied(EntryId { term, index });
            }
            _ => {}
        }
    }
}
