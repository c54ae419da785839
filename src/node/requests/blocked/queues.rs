//! For each key, the blocked clients in order of arrival and the elements that others have claimed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{Blocking, DbIndex, History, Note, Pool, Store};
use crate::node::api::{LinkedWait, Permit};
use crate::node::context::APPLY_WRITTEN_BYTES;

/// The size at which a call to the leader is full: that of the longest quick entry. A longer command waits locally.
pub(super) const CALL_BYTES: usize = APPLY_WRITTEN_BYTES as usize / 8;

/// A blocking command, and the database that it waits in.
#[derive(Debug)]
pub(crate) struct Command {
    pub db: DbIndex,
    pub op: Arc<dyn Blocking>,
    pub permit: Option<Arc<dyn Permit>>,
    pub link: Option<Arc<LinkedWait>>,
    /// Whether it may take an element only while this node leads.
    pub is_pinned: bool,
    /// Whether it waits in the cluster's table: see [`Command::can_be_ordered`].
    pub is_ordered: bool,
}

impl Command {
    pub(crate) fn note(&self) -> Option<Arc<Note>> {
        self.link.as_ref().map(|wait| Arc::clone(&wait.note))
    }

    /// See [`LinkedWait::waited_ms`].
    pub(super) fn waited_before_ms(&self) -> u64 {
        self.link.as_ref().map_or(0, |wait| wait.waited_ms)
    }

    /// What is left of its timeout. 0 means no limit.
    pub(super) fn timeout_ms(&self) -> u64 {
        let whole_ms = self.op.timeout_ms();
        whole_ms
            .saturating_sub(self.waited_before_ms())
            .max(whole_ms.min(1))
    }

    /// Whether it takes elements, and fits into a call to the leader.
    pub(crate) fn can_be_ordered(op: &dyn Blocking) -> bool {
        let fits = |pool: Pool| op.size_hint() + pool.name().len() * op.sources().len() <= CALL_BYTES;
        op.consumes().is_some_and(|taken| fits(taken.pool))
    }

    /// See [`crate::kv::Db::offer_ahead_of`].
    pub(super) fn offer_ahead(&self, store: &Store) -> Option<u64> {
        store.db(self.db).offer_ahead_of(&*self.op)
    }

    /// Whether one of its keys has an element for it.
    pub(super) fn is_ready(&self, store: &Store) -> bool {
        self.op.first_ready(store.db(self.db)).is_some()
    }
}

/// Identifies a queue.
#[derive(Clone, Debug)]
pub(super) struct Source {
    db: DbIndex,
    pub(super) key: Bytes,
    line: Line,
}

/// Which of a key's queues a waiter is in.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Line {
    Shared(Pool),
    /// A waiter that consumes nothing competes with no other.
    Own(u64),
}

impl Line {
    fn of(id: u64, command: &Command) -> Line {
        command
            .op
            .consumes()
            .map_or(Line::Own(id), |taken| Line::Shared(taken.pool))
    }
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    by_key: BTreeMap<DbIndex, BTreeMap<Bytes, Lines>>,
    /// The number of keys that have a queue for a consumer group.
    group_keys: usize,
    claims: BTreeMap<u64, Claim>,
    /// The queues that may have a client to serve, in the order of their changes.
    changed: VecDeque<Source>,
    /// The position in the history up to which changes were noticed: its revision and the next sequence number.
    noticed: Option<(u64, u64)>,
}

/// The queues of one key.
type Lines = BTreeMap<Line, Queue>;

#[derive(Debug, Default)]
struct Queue {
    /// The waiters without a claim.
    waiting: BTreeMap<u64, Arc<dyn Blocking>>,
    claimed: u64,
}

#[derive(Debug)]
struct Claim {
    source: Source,
    elements: u64,
    /// The key's revision when it was claimed.
    revision: u64,
}

impl Queues {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.claims.is_empty()
    }

    pub(super) fn key_counts(&self) -> (usize, usize) {
        (self.by_key.values().map(BTreeMap::len).sum(), self.group_keys)
    }

    /// Whether the waiter is in the queue of each of its keys.
    pub(super) fn contains(&self, id: u64, command: &Command) -> bool {
        let queue = |source: Source| self.by_key.get(&source.db)?.get(&source.key)?.get(&source.line);
        sources(id, command).all(|source| queue(source).is_some_and(|queue| queue.waiting.contains_key(&id)))
    }

    pub(super) fn has_claim(&self, id: u64) -> bool {
        self.claims.contains_key(&id)
    }

    pub(super) fn join(&mut self, id: u64, command: &Command) {
        if self.is_empty() {
            // The history is not read while there are no queues.
            self.noticed = None;
        }
        for source in sources(id, command) {
            self.update(source, |queue| _ = queue.waiting.insert(id, command.op.clone()));
        }
    }

    pub(super) fn leave(&mut self, id: u64, command: &Command) {
        for source in sources(id, command) {
            self.update(source, |queue| _ = queue.waiting.remove(&id));
        }
    }

    /// Takes a waiter out of its queues, and reserves the elements of `key` that it is about to pop.
    pub(super) fn claim(&mut self, store: &Store, id: u64, command: &Command, key: Bytes) {
        let db = store.db(command.db);
        let (line, revision) = (Line::of(id, command), db.revision(&key));
        let wanted = command.op.consumes().map_or(0, |taken| taken.count);
        let elements = wanted.min(command.op.available(db, &key, wanted));
        let source = Source {
            db: command.db,
            key,
            line,
        };
        self.update(source.clone(), |queue| queue.claimed += elements);
        self.claims.insert(
            id,
            Claim {
                source,
                elements,
                revision,
            },
        );
        self.leave(id, command);
    }

    pub(super) fn release(&mut self, id: u64) {
        if let Some(claim) = self.claims.remove(&id) {
            self.update(claim.source, |queue| queue.claimed -= claim.elements);
        }
    }

    /// Whether the claimed key has changed since, usually through the waiter's own pop.
    pub(super) fn is_claim_outdated(&self, store: &Store, id: u64) -> bool {
        self.claims
            .get(&id)
            .is_none_or(|claim| store.db(claim.source.db).revision(&claim.source.key) != claim.revision)
    }

    /// The first waiter of a queue, if there is an element for it that is not claimed.
    pub(super) fn next_in_line(&self, store: &Store, source: &Source) -> Option<u64> {
        let queue = self.by_key.get(&source.db)?.get(&source.key)?.get(&source.line)?;
        let (id, command) = queue.waiting.first_key_value()?;
        let (db, taken) = (store.db(source.db), queue.claimed);
        (command.available(db, &source.key, taken + 1) > taken).then_some(*id)
    }

    /// The first key for which this waiter is next in line.
    pub(super) fn ready_key(&self, store: &Store, id: u64, command: &Command) -> Option<Bytes> {
        sources(id, command)
            .find(|source| self.next_in_line(store, source) == Some(id))
            .map(|source| source.key)
    }

    pub(super) fn take_changed(&mut self) -> Option<Source> {
        self.changed.pop_front()
    }

    /// Marks the queues whose keys have changed, or all if the history has a gap, as it does after a snapshot.
    pub(super) fn notice_changes(&mut self, history: &History) {
        let mut mark = |db: DbIndex, (key, lines): (&Bytes, &Lines)| {
            self.changed.extend(lines.keys().map(|line| Source {
                db,
                key: key.clone(),
                line: line.clone(),
            }));
        };
        match self.noticed.replace((history.newest(), history.end())) {
            Some((revision, sequence)) if revision >= history.oldest() => {
                let mut marked = BTreeSet::new();
                for (_, event) in history.since(sequence) {
                    if let Some(found) = self
                        .by_key
                        .get(&event.db)
                        .and_then(|keys| keys.get_key_value(event.key))
                        && marked.insert((event.db, found.0))
                    {
                        mark(event.db, found);
                    }
                }
            }
            _ => {
                for (db, keys) in &self.by_key {
                    keys.iter().for_each(|found| mark(*db, found));
                }
            }
        }
    }

    /// Changes a queue, which exists only while it has waiters or claims.
    fn update(&mut self, source: Source, change: impl FnOnce(&mut Queue)) {
        let keys = self.by_key.entry(source.db).or_default();
        let queues = keys.entry(source.key.clone()).or_default();
        self.group_keys -= usize::from(has_group(queues));
        let queue = queues.entry(source.line.clone()).or_default();
        change(queue);
        if queue.claimed > 0 || !queue.waiting.is_empty() {
            self.group_keys += usize::from(has_group(queues));
            return self.changed.push_back(source);
        }
        queues.remove(&source.line);
        self.group_keys += usize::from(has_group(queues));
        if queues.is_empty() {
            keys.remove(&source.key);
        }
        if keys.is_empty() {
            self.by_key.remove(&source.db);
        }
    }
}

fn has_group(lines: &Lines) -> bool {
    let mut from_groups = lines.range(Line::Shared(Pool::Group(Bytes::new()))..);
    matches!(from_groups.next(), Some((Line::Shared(Pool::Group(_)), _)))
}

fn sources(id: u64, command: &Command) -> impl Iterator<Item = Source> {
    command.op.sources().iter().map(move |key| Source {
        db: command.db,
        key: key.clone(),
        line: Line::of(id, command),
    })
}
