//! Serves reads, views and new feeds from the local state, once it is as current as their read mode requires.

use std::sync::Arc;

use bytes::Bytes;

use super::errors::{read_stopped, unavailable};
use super::held_reads::{HeldReads, has_overdue, omits_overdue};
use super::inline_reads::InlineReads;
use super::local_reads::LocalReads;
use super::read_queue::{Read, ReadKind, ReadQueue, WriteProgress};
use crate::kv::{
    self, Budget, Code, DbIndex, Describe, Error, LOOKUP_BATCH_SIZE, Lookups, Reply, Scope, Shard, Store,
    User, Write,
};
use crate::node::api::{Answers, Outcome, ReadMode, Views};
use crate::node::context::{Context, Local, Service};
use crate::node::feeds::{Feeds, Freshness};
use crate::raft::{Index, ReadReady, Ticks};

/// A read of settings waits for the current state for one election timeout, but at least this long.
const SETTINGS_WAIT_MIN_MS: u64 = 500;

/// A script that may not write, with the state that it reads.
#[derive(Debug)]
pub(crate) struct ScriptRead {
    pub write: Arc<Write>,
    pub store: Arc<Store>,
    pub time_ms: u64,
    pub deadline: Ticks,
    pub local: Local,
}

/// The read path.
#[derive(Debug)]
pub(crate) struct Reads {
    queue: ReadQueue,
    held: HeldReads,
    local: LocalReads,
    /// The position of the last write that followed a pending read of its connection.
    last_overlap: Option<u64>,
    /// See [`Reads::set_deadline`].
    earlier_deadline: Option<Ticks>,
    /// The index of the state with which the node has started, and the end of its log at that time.
    first_applied: u64,
    first_logged: u64,
    inline: InlineReads,
    /// The replica takes these in each iteration.
    scripts: Vec<ScriptRead>,
    views: Views,
    feeds: Feeds,
    freshness: Freshness,
}

impl Reads {
    pub(crate) fn new(cx: &Context, feeds: Feeds) -> Reads {
        Reads {
            queue: ReadQueue::default(),
            held: HeldReads::default(),
            local: LocalReads::default(),
            last_overlap: None,
            earlier_deadline: None,
            first_applied: cx.store.applied(),
            first_logged: cx.raft.log().last().index.0,
            inline: InlineReads::default(),
            scripts: Vec::new(),
            views: Views::default(),
            feeds,
            freshness: Freshness::new(cx.options.request_timeout_ms, cx.raft.election_timeout_ms()),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len() + self.held.len() + self.scripts.len()
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let timeout = self
            .queue
            .deadline()
            .into_iter()
            .chain(self.held.deadline())
            .min();
        let timeout = timeout.map(|at| cx.postponed(at));
        timeout
            .into_iter()
            .chain(self.freshness.deadline(cx.gaps_ms()))
            .min()
    }

    pub(crate) fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    pub(crate) fn freshness(&self) -> &Freshness {
        &self.freshness
    }

    /// Whether any read depends on how soon this node learns of a commit. A linearizable one can ask for the index.
    #[inline]
    pub(crate) fn wants_commits(&self) -> bool {
        !self.feeds.stale_readers().is_empty() || !self.held.is_idle()
    }

    pub(crate) fn views(&self) -> &Views {
        &self.views
    }

    /// Sets the deadline of the next reads, because they have already waited elsewhere. `None` ends that.
    pub(crate) fn set_deadline(&mut self, deadline: Option<Ticks>) {
        self.earlier_deadline = deadline;
    }

    #[inline]
    pub(crate) fn next_deadline(&self, cx: &Context) -> Ticks {
        self.earlier_deadline.unwrap_or_else(|| cx.request_deadline())
    }

    #[inline]
    pub(crate) fn submit(&mut self, cx: &mut Context, is_diverged: bool, read: Read, mode: ReadMode) {
        match mode {
            // After a start, or with an empty data directory, every key could be missing.
            ReadMode::Stale if cx.store.applied() == 0 => {
                let text =
                    "this node has no state yet; try again soon, or use another node; nothing was read";
                read.local.reply(Reply::error(Code::ClusterDown, text));
            }
            ReadMode::Stale if read.follows_writes => {
                self.queue.push(read, Some(Index(0)), self.next_deadline(cx))
            }
            ReadMode::Stale if self.held.may_hold(cx) => {
                if let Some(read) = self.held.admit(cx, read, cx.request_deadline()) {
                    self.serve(cx, is_diverged, read);
                }
            }
            ReadMode::Stale => self.serve(cx, is_diverged, read),
            ReadMode::Quorum => self.push(cx, read, None),
            // Without a lease, fall back to ReadIndex, which is always safe (Diss. 6.4).
            ReadMode::Lease => {
                let read_index = self.local.read_index(cx, &read.kind);
                self.push(cx, read, read_index);
            }
        }
    }

    #[inline]
    fn push(&mut self, cx: &Context, read: Read, read_index: Option<Index>) {
        let deadline = match read.kind {
            ReadKind::Settings(..) if cx.raft.is_disk_stalled() && !self.hides_settings(cx, &read, true) => {
                return self.submit_confirmed(cx, read);
            }
            ReadKind::Settings(_, deadline) => {
                let wait_ms = cx.raft.election_timeout_ms().max(SETTINGS_WAIT_MIN_MS);
                deadline.min(cx.now.ticks.after(wait_ms))
            }
            _ => self.next_deadline(cx),
        };
        self.queue.push(read, read_index, deadline);
    }

    /// Whether the applied settings may be older than what this node has shown before its start, or what the read's
    /// connection has set.
    fn hides_settings(&self, cx: &Context, read: &Read, is_confirmed: bool) -> bool {
        let applied = cx.store.applied();
        // Only the gate holds such a read. A client needs the settings to log in, and to ask for the status.
        if is_confirmed && cx.is_below_floor() && cx.has_applied_in_term() {
            return false;
        }
        applied == self.first_applied || is_confirmed && (read.follows_writes || applied < self.first_logged)
    }

    pub(crate) fn local(&self) -> &LocalReads {
        &self.local
    }

    pub(crate) fn local_mut(&mut self) -> &mut LocalReads {
        &mut self.local
    }

    /// Accepts a read for which the applied state is already current.
    pub(crate) fn submit_confirmed(&mut self, cx: &Context, read: Read) {
        self.queue.push_confirmed(read, self.next_deadline(cx));
    }

    /// Requests one read index for all reads that arrived since the last call.
    pub(crate) fn start_batch(&mut self, cx: &mut Context) {
        if let Some(ticket) = self.queue.take_ticket() {
            cx.raft.read(ticket);
        }
    }

    /// Returns a ticket that [`Reads::confirmed_ticket`] reaches once a quorum has confirmed the leader after now.
    pub(crate) fn request_ticket(&mut self) -> u64 {
        self.queue.request_ticket()
    }

    /// Whether [`Reads::start_batch`] has work to do.
    pub(crate) fn needs_ticket(&self) -> bool {
        self.queue.needs_ticket()
    }

    pub(crate) fn confirmed_ticket(&self) -> u64 {
        self.queue.confirmed_ticket()
    }

    pub(crate) fn on_confirmed(&mut self, confirmed: Vec<ReadReady>, now: Ticks) {
        for ready in confirmed {
            self.freshness.confirmed(ready, now);
            self.queue.confirmed(ready);
        }
    }

    /// The scripts that are ready to run.
    pub(crate) fn scripts(&mut self) -> &mut Vec<ScriptRead> {
        &mut self.scripts
    }

    /// Serves the confirmed reads whose read index is applied. See [`HeldReads::release`] for `try_script`.
    pub(crate) fn serve_ready(
        &mut self,
        cx: &Context,
        is_diverged: bool,
        writes: WriteProgress,
        try_script: impl FnMut(&Write, u64) -> Option<Reply>,
    ) {
        self.inline.begin_iteration(cx.own_allocation_bytes());
        self.freshness.on_applied(Index(cx.store.applied()), cx.now.ticks);
        let deadline = self.queue.oldest_deadline();
        let served_upto = if cx.is_below_floor() {
            0
        } else {
            cx.store.applied()
        };
        let mut reads = self.queue.take_ready(Index(served_upto), writes);
        if let Some(deadline) = deadline.filter(|_| self.held.may_hold(cx)) {
            let admit = |read| self.held.admit(cx, read, deadline);
            reads = reads.into_iter().filter_map(admit).collect();
        }
        if !self.held.is_idle() {
            reads.extend(self.held.release(cx, try_script));
        }
        let shard = cx.store.shard();
        // A shard stores only its own keys, so only a miss needs the slot.
        let owns = |shard: Shard, read: &Read, value: &Reply| {
            !shard.is_fenced && !matches!(value, Reply::Nil)
                || read.key().is_some_and(|key| shard.check(Scope::Key(key)).is_ok())
        };
        let mut lookups = Lookups::default();
        while !reads.is_empty() {
            let batch = ..reads.len().min(LOOKUP_BATCH_SIZE);
            let mut values = cx.store.get_many_shared(reads.range(batch).filter_map(Read::key));
            let mut values = values.drain(..);
            for read in reads.drain(batch) {
                match read.key().and_then(|_| values.next().flatten()) {
                    Some(value)
                        if shard.is_none_or(|shard| owns(shard, &read, &value))
                            && !omits_overdue(cx, &read) =>
                    {
                        if let Some(key) = read.key().filter(|_| !read.no_touch) {
                            self.feeds.recency().on_get(&cx.store, DbIndex::ZERO, key, &value);
                        }
                        lookups += Lookups::of(!matches!(value, Reply::Nil));
                        read.local.reply(value)
                    }
                    _ => self.serve(cx, is_diverged, read),
                }
            }
        }
        self.feeds.commands().count_lookups(lookups);
    }

    /// Serves the reads that arrived before this node's write at `position`, which is applied next.
    ///
    /// They cannot wait for overdue keys, and need not: the write's entry is committed, and its time follows their
    /// arrival.
    #[inline]
    pub(crate) fn serve_before(&mut self, cx: &Context, is_diverged: bool, position: u64, entry_ms: u64) {
        let mut later = None;
        while let Some(read) = self.pop_before(position) {
            let store = match has_overdue(cx) {
                true => &**later.get_or_insert_with(|| Box::new(cx.store.at_time(entry_ms))),
                false => &cx.store,
            };
            self.serve_from(store, cx, is_diverged, read);
        }
    }

    #[inline]
    fn pop_before(&mut self, position: u64) -> Option<Read> {
        self.held
            .pop_before(position)
            .or_else(|| self.queue.pop_before(position))
    }

    /// The connections for which [`Reads::serve_before`] would serve a read that follows a write.
    pub(crate) fn connections_before(&self, position: u64) -> impl Iterator<Item = &Answers> {
        let reads = self.queue.before(position).filter(|read| read.follows_writes);
        let mut previous: Option<&Answers> = None;
        reads.map(|read| &read.local.answers).filter(move |next| {
            previous
                .replace(*next)
                .is_none_or(|previous| !previous.same_channel(next))
        })
    }

    /// Records that a pending read must not see the write at this position.
    pub(crate) fn precede(&mut self, position: u64) {
        self.last_overlap = Some(position);
    }

    /// Fails the reads that might otherwise see a later write of their connection in the snapshot.
    pub(crate) fn on_snapshot_installed(&mut self) {
        let Some(position) = self.last_overlap.take() else {
            return;
        };
        while let Some(read) = self.pop_before(position) {
            let text =
                "a snapshot replaced the state before this read was served; nothing was read, try again";
            read.local.reply(Reply::error(Code::TryAgain, text));
        }
    }

    #[inline]
    fn serve(&mut self, cx: &Context, is_diverged: bool, read: Read) {
        match omits_overdue(cx, &read) {
            true => self.serve_without_overdue(cx, is_diverged, read),
            false => self.serve_from(&cx.store, cx, is_diverged, read),
        }
    }

    #[cold]
    fn serve_without_overdue(&mut self, cx: &Context, is_diverged: bool, read: Read) {
        self.serve_from(&cx.store.at_time(cx.time_ms()), cx, is_diverged, read);
    }

    /// `store` is the applied state, perhaps at a later time.
    fn serve_from(&mut self, store: &Store, cx: &Context, is_diverged: bool, read: Read) {
        match read.kind {
            ReadKind::Read(query, db, user) => {
                match self.read_inline(store, db, &query, &user, cx.time_ms(), read.no_touch) {
                    Some(reply) => read.local.reply(reply),
                    None => {
                        let view = self
                            .views
                            .take_for(Some(query), cx.time_ms(), store, db, &self.feeds);
                        read.local.reply_with(Outcome::View(view));
                    }
                }
            }
            ReadKind::Script(write) => self.capture_state(store, cx, write, read.local),
            ReadKind::View(db) | ReadKind::Settings(db, _) => read.local.reply_with(self.view(&cx.store, db)),
            ReadKind::Listing(_, db) => read.local.reply_with(self.view(store, db)),
            ReadKind::Feed(db, prefix, from) => {
                self.start_feed(cx, is_diverged, db, prefix, from, read.local)
            }
        }
    }

    /// Returns `None` if the read is too large. Its keys count as used even then.
    #[inline]
    fn read_inline(
        &mut self,
        store: &Store,
        db: DbIndex,
        query: &kv::Read,
        user: &User,
        now_ms: u64,
        no_touch: bool,
    ) -> Option<Reply> {
        let recency = self.feeds.recency();
        if let Some(describe) = query.as_op::<Describe>() {
            let reply = store
                .db(db)
                .read_within(&describe.to_read(), user, now_ms, &mut Budget::unlimited());
            // The connection expects a list, as from the store.
            return Some(match recency.describe(describe, db, reply) {
                error @ Reply::Error(_) => error,
                description => Reply::List(vec![description]),
            });
        }
        let reply = self.inline.read(store.db(db), query, user, now_ms);
        let lookups = store.db(db).lookups_of_read(query, reply.as_ref());
        self.feeds.commands().count_lookups(lookups);
        match (query, &reply) {
            _ if !recency.is_active() => {}
            (kv::Read::Get(get), Some(reply)) if !no_touch => recency.on_get(store, db, &get.key, reply),
            _ => recency.touch(store, db, query.used_keys(no_touch)),
        }
        reply
    }

    fn capture_state(&mut self, store: &Store, cx: &Context, write: Arc<Write>, local: Local) {
        let last = self.scripts.last().map(|last| &last.store);
        let shared =
            last.filter(|last| (last.applied(), last.time_ms()) == (store.applied(), store.time_ms()));
        let store = shared.map_or_else(|| Arc::new(store.clone()), Arc::clone);
        self.scripts.push(ScriptRead {
            write,
            store,
            time_ms: cx.time_ms(),
            deadline: cx.request_deadline(),
            local,
        });
    }

    fn view(&self, store: &Store, db: DbIndex) -> Outcome {
        Outcome::View(self.views.take(store, db, &self.feeds))
    }

    pub(crate) fn start_feed(
        &self,
        cx: &Context,
        is_diverged: bool,
        db: DbIndex,
        prefix: Bytes,
        from: Option<u64>,
        local: Local,
    ) {
        // Check again, because the feed may have waited for a read index.
        if let Some(error) = unavailable(cx, is_diverged) {
            return local.reply(error);
        }
        if cx.raft.is_recovering() {
            let text = "this node is resyncing from the other nodes and cannot serve feeds until that \
                 completes; use another node";
            return local.reply(Reply::error(Code::ClusterDown, text));
        }
        match self.feeds.start(db, prefix, from) {
            Ok(feed) => local.reply_with(Outcome::Feed(feed)),
            Err(error) => local.reply(Reply::Error(error)),
        }
    }

    /// Runs before Raft's output is collected, so that a new probe is sent in the same iteration. Returns the
    /// reason if this node is out of date or its shard is fenced.
    pub(crate) fn end_stale_feeds(&mut self, cx: &mut Context, has_blocked: bool) -> Option<&'static str> {
        let has_clients = has_blocked || self.feeds.tracker().is_active();
        let has_feeds = has_clients || self.feeds.len() + self.feeds.broker().subscribers() > 0;
        let (now, is_stalled, gaps_ms) = (cx.now.ticks, cx.is_stalled(), cx.gaps_ms());
        let reason = self
            .freshness
            .check(&mut cx.raft, now, has_feeds, is_stalled, gaps_ms);
        let reason = reason.or((cx.service == Service::Ending).then_some(Freshness::NO_QUORUM));
        let reason = reason.or((has_feeds && cx.store.is_fenced()).then_some(Shard::FENCED))?;
        self.feeds.redirect(Code::ClusterDown, reason);
        Some(reason)
    }

    /// Fails the reads whose deadline has passed, or all of them on a removed node, which no leader would confirm.
    /// `keeps_tickets` says that others wait for a requested ticket.
    pub(crate) fn time_out(&mut self, cx: &mut Context, keeps_tickets: bool) {
        if !self.held.is_idle() {
            for read in self.held.take_late(cx.overdue()) {
                let text = "a key is due to expire, and this node did not learn in time whether a write has extended \
                     it; nothing was read";
                read.local.reply(Reply::error(Code::ClusterDown, text));
            }
        }
        let is_removed = self.queue.len() > 0 && cx.raft.is_removed();
        let now = if is_removed { Ticks(u64::MAX) } else { cx.overdue() };
        if self.queue.deadline().is_some_and(|deadline| deadline <= now) {
            let (overdue, needed) = self.queue.take_overdue(now);
            cx.raft.forget_reads_below(needed);
            if keeps_tickets {
                // A later ticket confirms the forgotten ones.
                self.queue.request_ticket();
            }
            for (read, is_confirmed) in overdue {
                if let ReadKind::Settings(db, deadline) = read.kind
                    && !is_removed
                {
                    if self.hides_settings(cx, &read, is_confirmed) {
                        let kind = ReadKind::View(db);
                        self.queue.push(Read { kind, ..read }, None, deadline);
                    } else {
                        read.local.reply_with(self.view(&cx.store, db));
                    }
                    continue;
                }
                let text = if is_removed {
                    &format!("{}; use another node; nothing was read", Error::REMOVED)
                } else if cx.raft.leader().is_none() {
                    "no leader is known; nothing was read"
                } else if is_confirmed && cx.is_below_floor() {
                    "this node serves no client at the cluster's feature level; see STATUS; nothing was read"
                } else if is_confirmed {
                    "this node is behind, and did not apply the earlier writes in time; see STATUS; nothing was read"
                } else {
                    "no quorum confirmed the leader in time; nothing was read"
                };
                read.local.reply(Reply::error(Code::ClusterDown, text.to_owned()));
            }
        }
    }

    pub(crate) fn stop(&mut self) {
        let reads = self.held.take_late(Ticks(u64::MAX)).into_iter();
        let reads = reads.chain(self.queue.take_all()).map(|read| read.local);
        for local in reads.chain(self.scripts.drain(..).map(|script| script.local)) {
            local.reply(read_stopped());
        }
        self.feeds.redirect(Code::ReadOnly, Error::STOPPING);
    }
}
