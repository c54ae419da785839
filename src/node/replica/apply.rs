//! Applies committed entries and the leader's snapshots to the state.

use arrayvec::ArrayVec;
use bytes::Bytes;

use super::{Replica, UnreadableEntry};
use crate::kv::{
    self, Bootstrap, BulkDeletion, ExpireDue, LOOKUP_BATCH_SIZE, LogEntry, Mutation, OriginTag, Pace, Reply,
    Store, Write,
};
use crate::node::api::Stage;
use crate::node::context::{Host, Origin, Received};
use crate::node::links::Recording;
use crate::node::requests::StreamResponse;
use crate::node::snapshot::{Compaction, Summary};
use crate::raft::{Entry, EntryId, Index, Payload};
use crate::storage::{Deletion, Deletions};

/// A committed entry.
struct Decoded {
    id: EntryId,
    tag: Option<OriginTag>,
    /// See [`LogEntry::note_of`].
    note: Option<Box<(u64, Bytes)>>,
    content: Content,
}

enum Content {
    /// A no-op or a membership.
    None,
    /// A command and its time.
    Command(u64, LogEntry),
    Malformed(kv::Malformed),
    /// A command that is decoded in the background.
    Long,
}

impl Decoded {
    #[inline]
    fn new(entry: Entry, max_bytes: usize) -> Decoded {
        let note = match &entry.payload {
            Payload::Command(bytes) => LogEntry::note_of(bytes).map(Box::new),
            Payload::Noop | Payload::Membership(_) => None,
        };
        let (tag, content) = match entry.payload {
            Payload::Noop | Payload::Membership(_) => (None, Content::None),
            Payload::Command(bytes) if bytes.len() > max_bytes => (OriginTag::of(&bytes), Content::Long),
            Payload::Command(bytes) => (
                OriginTag::of(&bytes),
                LogEntry::decode(bytes).map_or_else(Content::Malformed, |(time_ms, entry)| {
                    Content::Command(time_ms, entry)
                }),
            ),
        };
        Decoded {
            id: entry.id,
            tag,
            note,
            content,
        }
    }

    /// 0 unless it is a decoded command.
    fn time_ms(&self) -> u64 {
        match self.content {
            Content::Command(time_ms, _) => time_ms,
            Content::None | Content::Malformed(_) | Content::Long => 0,
        }
    }

    fn mutation(&self) -> Option<&Mutation> {
        match &self.content {
            Content::Command(_, entry) => entry.write().map(Write::mutation),
            Content::None | Content::Malformed(_) | Content::Long => None,
        }
    }
}

impl<C> Replica<C> {
    /// Describes the newest snapshot to a new replica whose state already includes later entries.
    pub(in crate::node) fn with_snapshot(self, snapshot: Summary) -> Replica<C> {
        let compaction = Compaction::after(&self.cx, snapshot);
        Replica { compaction, ..self }
    }

    /// Adds the bulk deletions that it applies to this list.
    pub(in crate::node) fn with_deletions(mut self, deletions: Deletions) -> Replica<C> {
        // Until the history is listed, the list may lack a deletion of any time.
        self.on_history_start(u64::MAX);
        self.diagnostics.deletions = deletions.clone();
        Replica { deletions, ..self }
    }

    /// Applies entries until the budget is used up: short requests may each rewrite a long value, and this node must
    /// keep sending heartbeats. Replies are sent at the end, with one clock reading; no connection could run earlier.
    pub(super) fn apply_all(
        &mut self,
        committed: Vec<Entry>,
        host: &mut impl Host<CallId = C>,
    ) -> Result<(), UnreadableEntry> {
        if committed.is_empty() {
            return Ok(());
        }
        let began = host.stamp();
        let limit_bytes =
            self.cx.store.written_bytes() + self.carried_work + self.cx.options.apply_written_bytes;
        let mut entries = committed.into_iter();
        let mut result = self.finish_slow_entry(&mut entries, host);
        let max_bytes = self.cx.quick_entry_max_bytes();
        // Reused and never moved, because it takes several kilobytes even if it holds one entry.
        let mut batch = ArrayVec::<Decoded, LOOKUP_BATCH_SIZE>::new();
        while entries.len() > 0 && result.is_ok() && self.may_apply(limit_bytes) {
            batch.clear();
            let next = entries.by_ref().take(LOOKUP_BATCH_SIZE);
            batch.extend(next.map(|entry| Decoded::new(entry, max_bytes)));
            result = self.apply_batch(&batch, limit_bytes, host);
        }
        let ended = host.stamp();
        let applied = Index(self.cx.store.applied());
        self.cx.raft.applied_only(applied);
        let writes = self.timings.committed(applied, began, &self.stages);
        self.stages.record_n(Stage::Apply, began, ended, writes);
        for (local, reply) in self.done.drain(..) {
            local.reply_at(reply, ended);
        }
        result
    }

    fn may_apply(&self, limit_bytes: u64) -> bool {
        self.cx.store.written_bytes() + self.carried_work < limit_bytes
            && !self.slow_entry.is_started()
            && !self.reply_pace.rate.is_paused(&self.cx)
    }

    /// Completes the first entry if it was applied in the background.
    fn finish_slow_entry(
        &mut self,
        entries: &mut impl Iterator<Item = Entry>,
        host: &mut impl Host<CallId = C>,
    ) -> Result<(), UnreadableEntry> {
        if self.slow_entry.is_started()
            && let Some(entry) = entries.next()
        {
            let (applied, previous) = (self.slow_entry.finish(), self.cx.store.clone());
            let max_bytes = if applied.is_some() {
                self.cx.quick_entry_max_bytes()
            } else {
                usize::MAX
            };
            self.apply(&Decoded::new(entry, max_bytes), applied.map(Box::new), host)?;
            host.discard(previous.into());
        }
        Ok(())
    }

    /// Prefetches the keys of all entries, then applies them within the budget.
    fn apply_batch(
        &mut self,
        entries: &[Decoded],
        limit_bytes: u64,
        host: &mut impl Host<CallId = C>,
    ) -> Result<(), UnreadableEntry> {
        let mutations = entries.iter().filter_map(Decoded::mutation);
        self.cx
            .store
            .prefetch(mutations.flat_map(|mutation| mutation.scope().keys()));
        for entry in entries {
            if !self.may_apply(limit_bytes) {
                break;
            }
            if let Some(applied) = self.scripts.take_prepared(entry.id, &self.cx, host) {
                let previous = self.cx.store.clone();
                self.apply(entry, Some(applied), host)?;
                host.discard(previous.into());
                continue;
            }
            let pace = match &entry.content {
                Content::Command(time_ms, content) => self.slow_entry.pace(&self.cx, *time_ms, content),
                Content::Long => Pace::Slow,
                Content::None | Content::Malformed(_) => Pace::Quick,
            };
            match pace {
                Pace::Quick => self.apply(entry, None, host)?,
                Pace::Applied(applied) => self.apply(entry, Some(applied), host)?,
                Pace::Slow => self.slow_entry.start(&mut self.cx, host),
            }
        }
        Ok(())
    }

    /// `applied` is the state after the entry and its reply, if the entry was applied to a copy.
    fn apply(
        &mut self,
        entry: &Decoded,
        applied: Option<Box<(Store, Reply)>>,
        host: &mut impl Host<CallId = C>,
    ) -> Result<(), UnreadableEntry> {
        let index = entry.id.index;
        if self.cx.enter_applied_term(entry.id.term) {
            self.on_applied_term();
        }
        self.release_before(entry.id, host);
        let own = self.own_writes.recognize(entry.id, entry.tag);
        if let Some(position) = own {
            let time_ms = applied
                .as_ref()
                .map_or(entry.time_ms(), |after| after.0.time_ms());
            self.before_own_write(position, time_ms, host);
        }
        let (keys, recording) = (self.cx.store.len(), self.read_for_note(entry));
        let reply = match (applied, &entry.content) {
            (Some(applied), _) => {
                self.cx.store = applied.0;
                Some(applied.1)
            }
            (None, Content::Command(time_ms, content)) => {
                Some(self.cx.store.apply_entry(index.0, *time_ms, content))
            }
            (None, Content::Malformed(error)) => {
                let reason = error.to_string();
                return Err(UnreadableEntry { index, reason });
            }
            // A membership took effect when it was appended. A long command always comes with its result.
            (None, Content::None | Content::Long) => {
                self.cx.store.advance(index.0);
                None
            }
        };
        self.on_internal_command(entry, host);
        self.reads.local_mut().check_predictions(&self.cx);
        self.record_changes(own);
        self.cx
            .links
            .journal()
            .end(&self.cx.store, recording.zip(reply.as_ref()));
        self.discard_garbage(index, host);
        self.reads.views().on_applied(keys.abs_diff(self.cx.store.len()));
        self.divergence.on_applied(index, self.cx.store.hash());
        self.admission.on_applied(index);
        let own = own.and_then(|position| self.own_writes.on_applied(&self.cx, &self.stages, position));
        if let Some(reply) = &reply {
            self.own_writes
                .returns
                .on_applied(&mut self.cx, entry.id, entry.tag, reply);
        }
        let caller = self.router.on_applied(entry.id, host);
        let own = own.or_else(|| self.blocked_caller(entry.mutation()));
        if let Some((origin, reply)) = own.map(Origin::Local).or(caller).zip(reply) {
            self.send_reply(entry, origin, reply, host);
        }
        self.wake_readers(host);
        Ok(())
    }

    /// Runs the reads that the entry's note carries.
    #[inline]
    fn read_for_note(&mut self, entry: &Decoded) -> Option<Box<Recording>> {
        let (time_ms, note) = entry.note.as_deref()?;
        let recording = self
            .cx
            .links
            .journal()
            .begin(&self.cx.store, *time_ms, note.clone())?;
        self.carried_work += recording.work as u64;
        Some(recording)
    }

    /// The feeds go last, because they take the changes of the entry.
    #[inline]
    fn record_changes(&mut self, own: Option<u64>) {
        if !self.tracked.is_idle() {
            let acknowledged = self.own_writes.progress().acknowledged;
            self.tracked.before_changes(&self.cx, acknowledged, own);
        }
        if own.is_some() {
            self.services.commands.count_lookups(self.cx.store.lookups());
        }
        self.reads.feeds().recency().on_applied(&self.cx.store);
        self.noops.on_applied(&self.cx.store);
        self.reads.feeds().record(&mut self.cx.store);
    }

    #[inline]
    fn send_reply(
        &mut self,
        entry: &Decoded,
        origin: Origin<C>,
        reply: Reply,
        host: &mut impl Host<CallId = C>,
    ) {
        self.reply_pace.charge(&self.cx, &self.lag.backlog, &reply);
        match origin {
            Origin::Local(local) => self.done.push((local, reply)),
            Origin::Remote(call) if entry.tag.is_some() => {
                host.answer(call, StreamResponse::for_entry(entry.id.index, reply).encode());
            }
            origin => origin.reply(reply, host),
        }
    }

    /// Completes the reads that must not see this node's write at `position`, whose entry has this time.
    #[inline]
    fn before_own_write(&mut self, position: u64, time_ms: u64, host: &mut impl Host<CallId = C>) {
        self.recover_skipped(position, time_ms, host);
        self.reads
            .serve_before(&self.cx, self.is_diverged(), position, time_ms);
    }

    /// Call before applying the first entry of a term.
    #[cold]
    fn on_applied_term(&mut self) {
        self.expiry.served_at(self.cx.store.time_ms());
        self.blocked.on_applied_term();
        let is_proposer = self.cx.raft.is_leader() && self.cx.has_applied_in_term();
        self.reads.feeds().broker().relay().set_proposer(is_proposer);
    }

    #[inline]
    fn discard_garbage(&mut self, index: Index, host: &mut impl Host<CallId = C>) {
        if let Some(garbage) = self.cx.store.take_garbage() {
            if let Some(deletion) = garbage.bulk_deletion() {
                self.audit(deletion, index);
            }
            host.discard(garbage);
        }
    }

    /// Every node logs this, so that the line outlives any one of them.
    #[cold]
    fn audit(&self, deletion: BulkDeletion, index: Index) {
        let entry = match self.cx.raft.log().entry(index).map(|entry| &entry.payload) {
            Some(Payload::Command(bytes)) => Some(bytes),
            _ => None,
        };
        let deletion = Deletion::new(&self.cx.store, deletion, entry);
        tracing::info!(
            target: "raftline::audit",
            user = deletion.user.as_str(),
            command = deletion.command.as_str(),
            keys = deletion.keys,
            revision = index.0,
            undo_revision = index.0 - 1,
            "bulk deletion"
        );
        self.deletions.add(deletion);
    }

    fn on_internal_command(&mut self, entry: &Decoded, host: &mut impl Host<CallId = C>) {
        match entry.mutation() {
            Some(write) if write.is::<Bootstrap>() => self.on_cluster_id(host),
            Some(write) if write.is::<ExpireDue>() => self.expiry.applied(entry.id),
            _ => {}
        }
    }

    /// Gives up the state, if the leader's snapshot that ends at `last` would replace it. The replica's next input must
    /// be that snapshot, unless the node stops.
    pub(in crate::node) fn release_state(
        &mut self,
        last: EntryId,
        host: &mut impl Host<CallId = C>,
    ) -> Option<Store> {
        self.cx.raft.would_install(last).then(|| {
            self.slow_entry.cancel(&mut self.cx, host);
            std::mem::take(&mut self.cx.store)
        })
    }

    /// Replaces the state with the leader's snapshot, unless the log has already caught up.
    pub(super) fn install(&mut self, received: Received, host: &mut impl Host<CallId = C>) {
        let (last, store) = (received.header.last, received.store);
        if !self.cx.raft.install_snapshot(received.header) {
            host.discard(store.into());
            if self.cx.raft.log().holds(last) {
                // The file can serve as this node's own snapshot.
                host.adopt_snapshot(received.committed, EntryId::default());
            }
            return;
        }
        tracing::info!(%last, keys = store.len(), "replacing the local state with the leader's snapshot");
        self.slow_entry.cancel(&mut self.cx, host);
        let old = std::mem::replace(&mut self.cx.store, store);
        self.reads.views().on_replaced();
        host.discard(old.into());
        self.tracked
            .before_snapshot(&self.cx, self.own_writes.progress().acknowledged);
        self.reads.feeds().jump(last.index.0);
        self.cx.links.journal().skip_to(last.index.0);
        self.divergence.on_replaced(last.index, self.cx.store.hash());
        self.router.on_replaced(last, host);
        self.own_writes.on_snapshot_installed(last);
        self.reads.on_snapshot_installed();
        self.blocked.on_replaced(&self.cx.store);
        self.compaction.on_replaced(&self.cx, last);
        self.cx.founding.on_snapshot_installed(&self.cx.store);
        if let Some(cluster_id) = self.cx.store.cluster_id() {
            host.adopt_cluster_id(cluster_id);
        }
    }
}
