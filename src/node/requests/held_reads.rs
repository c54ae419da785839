//! Reads that are confirmed, but must not see the current state, because they would find a key that is overdue.
//!
//! Only an entry advances the time by which keys expire, and a script or a slow entry can hold up the log for seconds.
//! A read cannot treat such a key as absent either: an entry with an earlier time may still extend its TTL. So the read
//! waits until the log has decided. The later reads of its connection wait behind it, and all others are served.

use std::collections::{BTreeSet, VecDeque};

use super::read_queue::{Read, ReadKind};
use crate::kv::{Reply, Write};
use crate::node::context::Context;
use crate::raft::Ticks;

/// Whether the state shows a key whose deadline has passed. No read may find it: a write that follows the read would
/// not, and could create it again without its TTL. Nothing expires in a fenced shard, which rejects reads of keys.
#[inline]
pub(super) fn has_overdue(cx: &Context) -> bool {
    cx.store.has_overdue(cx.time_ms()) && !cx.store.is_fenced()
}

/// Whether the log cannot decide soon, because there is no leader or a disk has stalled.
fn is_log_stuck(cx: &Context) -> bool {
    let is_stalled = |id| cx.peers.report(id).is_some_and(|report| report.disk_stalled);
    cx.raft.is_disk_stalled() || cx.raft.leader().is_none_or(is_stalled)
}

/// Whether the read treats overdue keys as absent instead of waiting. The read mode `stale` exists for a node that
/// cannot follow the log, and may miss the extension of a TTL like any other write.
#[inline]
pub(super) fn omits_overdue(cx: &Context, read: &Read) -> bool {
    read.is_stale && has_overdue(cx) && is_log_stuck(cx)
}

/// Whether the read may find a key that is due at this time. A script can read keys that it has not declared.
fn must_wait(cx: &Context, read: &Read, due_ms: u64) -> bool {
    if !cx.store.has_overdue(due_ms) || cx.store.is_fenced() || omits_overdue(cx, read) {
        return false;
    }
    match &read.kind {
        ReadKind::Read(query, db, _) => cx.store.db(*db).reads_overdue(query, due_ms),
        ReadKind::Listing(range, db) => cx.store.db(*db).lists_overdue(range, due_ms),
        ReadKind::Script(_) => true,
        ReadKind::View(_) | ReadKind::Settings(..) | ReadKind::Feed(..) => false,
    }
}

/// The caller bounds them by `max_pending`.
#[derive(Debug, Default)]
pub(super) struct HeldReads {
    /// Sorted by position, and within a connection by arrival.
    reads: VecDeque<Held>,
    /// Includes the connections of all these reads.
    connections: BTreeSet<u32>,
    /// The applied index at which all were last examined, and whether the log was stuck.
    examined_at: Option<(u64, bool)>,
    /// No read times out before this.
    deadline: Option<Ticks>,
}

#[derive(Debug)]
struct Held {
    read: Read,
    deadline: Ticks,
    /// Fixed on admission, so that the read does not go on to wait for keys that fall due later.
    due_ms: u64,
    /// Whether it is a script that has had its run.
    is_tried: bool,
}

impl HeldReads {
    pub(super) fn len(&self) -> usize {
        self.reads.len()
    }

    /// Whether reads must pass through [`HeldReads::admit`].
    #[inline]
    pub(super) fn may_hold(&self, cx: &Context) -> bool {
        !self.is_idle() || has_overdue(cx)
    }

    /// Whether [`HeldReads::release`] has nothing to do.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.connections.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Ticks> {
        self.deadline
    }

    fn is_behind_another(&self, read: &Read) -> bool {
        read.follows_reads && self.connections.contains(&read.connection)
    }

    /// Returns the read if it may be served now, and keeps it otherwise.
    #[cold]
    pub(super) fn admit(&mut self, cx: &Context, read: Read, deadline: Ticks) -> Option<Read> {
        let (is_first, due_ms) = (!self.is_behind_another(&read), cx.time_ms());
        if is_first && !must_wait(cx, &read, due_ms) {
            return Some(read);
        }
        if is_first && matches!(read.kind, ReadKind::Script(_)) {
            self.examined_at = None;
        }
        self.deadline = Some(self.deadline.map_or(deadline, |first| first.min(deadline)));
        self.connections.insert(read.connection);
        let at = self
            .reads
            .partition_point(|held| held.read.position <= read.position);
        self.reads.insert(
            at,
            Held {
                read,
                deadline,
                due_ms,
                is_tried: false,
            },
        );
        None
    }

    /// Removes the reads that may be served now. Each script gets one run by `try_script`, which returns its reply
    /// unless it reads a key that is due at the given time.
    #[cold]
    pub(super) fn release(
        &mut self,
        cx: &Context,
        mut try_script: impl FnMut(&Write, u64) -> Option<Reply>,
    ) -> Vec<Read> {
        let mut ready = Vec::new();
        let state = (cx.store.applied(), is_log_stuck(cx));
        if self.examined_at.replace(state) == Some(state) {
            return ready;
        }
        self.connections.clear();
        for mut held in std::mem::take(&mut self.reads) {
            if !self.is_behind_another(&held.read) {
                let due_ms = held.due_ms;
                if !must_wait(cx, &held.read, due_ms) {
                    ready.push(held.read);
                    continue;
                }
                if let ReadKind::Script(write) = &held.read.kind
                    && !std::mem::replace(&mut held.is_tried, true)
                    && let Some(reply) = try_script(write, due_ms)
                {
                    held.read.local.reply(reply);
                    continue;
                }
            }
            self.connections.insert(held.read.connection);
            self.reads.push_back(held);
        }
        self.deadline = self.reads.iter().map(|held| held.deadline).min();
        ready
    }

    /// Removes the oldest read, if it arrived before the write at this position.
    #[inline]
    pub(super) fn pop_before(&mut self, position: u64) -> Option<Read> {
        self.reads
            .front()
            .filter(|first| first.read.position <= position)?;
        self.examined_at = None;
        self.reads.pop_front().map(|held| held.read)
    }

    /// Removes the reads that have timed out.
    pub(super) fn take_late(&mut self, now: Ticks) -> Vec<Read> {
        if self.deadline.is_none_or(|deadline| deadline > now) {
            return Vec::new();
        }
        let (late, timely): (VecDeque<_>, _) = self.reads.drain(..).partition(|held| held.deadline <= now);
        (self.reads, self.examined_at) = (timely, None);
        self.deadline = self.reads.iter().map(|held| held.deadline).min();
        late.into_iter().map(|held| held.read).collect()
    }
}
