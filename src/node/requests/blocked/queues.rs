//! For each key, the blocked clients in order of arrival and the elements that others have claimed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::kv::{BlockingPop, History, Store, ValueType};

/// A key, and the type that its waiters expect.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) key: Bytes,
    kind: ValueType,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    /// A key has a queue for each expected type.
    by_key: BTreeMap<Bytes, Vec<Queue>>,
    claims: BTreeMap<u64, Claim>,
    /// The queues that may have a client to serve, in the order of their changes.
    changed: VecDeque<Source>,
    /// The position in the history up to which changes were noticed: its revision and the next sequence number.
    noticed: Option<(u64, u64)>,
}

#[derive(Debug)]
struct Queue {
    kind: ValueType,
    /// The waiters without a claim.
    waiting: BTreeSet<u64>,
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

    pub(super) fn join(&mut self, id: u64, pop: &BlockingPop) {
        if self.is_empty() {
            // The history is not read while there are no queues.
            self.noticed = None;
        }
        for source in sources(pop) {
            self.update(source, |queue| _ = queue.waiting.insert(id));
        }
    }

    pub(super) fn leave(&mut self, id: u64, pop: &BlockingPop) {
        for source in sources(pop) {
            self.update(source, |queue| _ = queue.waiting.remove(&id));
        }
    }

    /// Takes a waiter out of its queues, and reserves the elements of `key` that it is about to pop.
    pub(super) fn claim(&mut self, store: &Store, id: u64, pop: &BlockingPop, key: Bytes) {
        let (kind, revision) = (pop.kind(), store.revision(&key));
        let elements = pop.count().min(store.elements_of(&key, kind));
        let source = Source { key, kind };
        self.update(source.clone(), |queue| queue.claimed += elements);
        self.claims.insert(
            id,
            Claim {
                source,
                elements,
                revision,
            },
        );
        self.leave(id, pop);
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
            .is_none_or(|claim| store.revision(&claim.source.key) != claim.revision)
    }

    /// The first waiter of a queue, if there is an unclaimed element for it.
    pub(super) fn next_in_line(&self, store: &Store, source: &Source) -> Option<u64> {
        let queue = self
            .by_key
            .get(&source.key)?
            .iter()
            .find(|queue| queue.kind == source.kind)?;
        queue
            .waiting
            .first()
            .copied()
            .filter(|_| store.elements_of(&source.key, source.kind) > queue.claimed)
    }

    /// The first key for which this waiter is next in line.
    pub(super) fn ready_key(&self, store: &Store, id: u64, pop: &BlockingPop) -> Option<Bytes> {
        sources(pop)
            .find(|source| self.next_in_line(store, source) == Some(id))
            .map(|source| source.key)
    }

    pub(super) fn take_changed(&mut self) -> Option<Source> {
        self.changed.pop_front()
    }

    /// Marks the queues whose keys have changed, or all if the history has a gap, as it does after a snapshot.
    pub(super) fn notice_changes(&mut self, history: &History) {
        let mark = |(key, queues): (&Bytes, &Vec<Queue>)| {
            self.changed.extend(queues.iter().map(|queue| Source {
                key: key.clone(),
                kind: queue.kind,
            }));
        };
        match self.noticed.replace((history.newest(), history.end())) {
            Some((revision, sequence)) if revision >= history.oldest() => {
                history
                    .since(sequence)
                    .filter_map(|(_, event)| self.by_key.get_key_value(event.key))
                    .for_each(mark);
            }
            _ => self.by_key.iter().for_each(mark),
        }
    }

    /// Changes a queue, which exists only while it has waiters or claims.
    fn update(&mut self, source: Source, change: impl FnOnce(&mut Queue)) {
        let (queues, kind) = (self.by_key.entry(source.key.clone()).or_default(), source.kind);
        let mut queue = match queues.iter().position(|queue| queue.kind == kind) {
            Some(at) => queues.swap_remove(at),
            None => Queue {
                kind,
                waiting: BTreeSet::new(),
                claimed: 0,
            },
        };
        change(&mut queue);
        if queue.claimed > 0 || !queue.waiting.is_empty() {
            queues.push(queue);
            self.changed.push_back(source);
        } else if queues.is_empty() {
            self.by_key.remove(&source.key);
        }
    }
}

fn sources(pop: &BlockingPop) -> impl Iterator<Item = Source> {
    pop.sources().iter().map(|key| Source {
        key: key.clone(),
        kind: pop.kind(),
    })
}
