//! A stream: entries in the order of their IDs, and consumer groups.
//!
//! As in Redis, entries are packed into nodes, and approximate trimming removes whole nodes. The division into nodes is
//! therefore part of the replicated state: the digest covers it, and snapshots store it.
//! A `Sequence` would not do, because its items share no field names, and each append would copy a leaf.

mod encoding;
mod group;
mod id;
mod lag;
mod node;
#[cfg(test)]
mod tests;
mod trim;

use std::ops::RangeInclusive;

use imbl::OrdMap;
use triomphe::Arc;
use xxhash_rust::xxh3::xxh3_64;

use super::summary::Summary;
use crate::base::limits::STREAM_ENTRY_MAX_BYTES;
use group::Name;
use node::{ENTRY_HEAD_MAX_BYTES, NODE_BYTES, Node, fields_bytes};

pub(in crate::kv) use encoding::{Part, PartDecoder};
pub(in crate::kv) use group::{
    CONSUMER_BYTES, Consumer, DELIVERY_BYTES, Delivery, GROUP_BYTES, GROUP_NAME_MAX_BYTES, Group,
};
pub(crate) use id::StreamId;
pub(in crate::kv) use node::StreamEntry;
pub(crate) use node::{NODE_MAX_BYTES, NODE_MAX_ENTRIES};
pub(crate) use trim::{References, Threshold, Trim};

/// What an empty stream counts towards `max_memory`. Snapshots record the total, so this is frozen.
pub(in crate::kv) const STREAM_BYTES: usize = 512;

/// The most that a name, a value or a list counts in a reply besides its content.
const REPLY_ELEMENT_BYTES: usize = 80;

/// Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Stream {
    counters: Counters,
    len: usize,
    /// By base ID. None is empty.
    nodes: OrdMap<StreamId, Arc<Node>>,
    groups: OrdMap<Name, Arc<Group>>,
    /// The sum of [`Group::elements`].
    group_elements: usize,
    /// Of the nodes and the groups.
    summary: Summary,
}

/// What a stream remembers of entries that it may no longer have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// No entry has a higher ID, and each new one must.
    pub(crate) last_id: StreamId,
    /// The highest ID that was deleted other than by trimming.
    pub(crate) max_deleted_id: StreamId,
    pub(crate) entries_added: u64,
}

impl Stream {
    /// The number of entries.
    pub(in crate::kv) fn len(&self) -> usize {
        self.len
    }

    /// The approximate memory of the groups.
    pub(in crate::kv) fn pending_bytes(&self) -> usize {
        self.group_elements * DELIVERY_BYTES
    }

    pub(in crate::kv) fn nodes_len(&self) -> usize {
        self.nodes.len()
    }

    pub(in crate::kv) fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns `false`, without a change, if an entry has a higher ID than `counters.last_id`.
    pub(in crate::kv) fn set_counters(&mut self, counters: Counters) -> bool {
        let is_valid = self.last().is_none_or(|last| last.id <= counters.last_id);
        if is_valid {
            self.counters = counters;
        }
        is_valid
    }

    pub(in crate::kv) fn first(&self) -> Option<StreamEntry<'_>> {
        self.nodes.get_min()?.1.entries().next()
    }

    pub(in crate::kv) fn last(&self) -> Option<StreamEntry<'_>> {
        self.nodes.get_max()?.1.entries().last()
    }

    pub(in crate::kv) fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let found = self.nodes.get_prev(&id)?.1.entries().find(|entry| entry.id >= id);
        found.filter(|entry| entry.id == id)
    }

    /// The entries in a range of IDs.
    pub(in crate::kv) fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let (first, last) = (*ids.start(), *ids.end());
        let entries = self.nodes_with(ids).flat_map(Node::entries);
        entries
            .skip_while(move |entry| entry.id < first)
            .take_while(move |entry| entry.id <= last)
    }

    /// The same, from the highest ID to the lowest.
    pub(in crate::kv) fn reverse_range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let (first, last) = (*ids.start(), *ids.end());
        let entries = self
            .nodes_with(ids)
            .rev()
            .flat_map(move |node| node.entries_back_from(last));
        entries.take_while(move |entry| entry.id >= first)
    }

    /// The number of entries in a range of IDs, or `up_to` if that is less. It decodes at most two nodes.
    pub(in crate::kv) fn count(&self, ids: RangeInclusive<StreamId>, up_to: usize) -> usize {
        let mut count = 0;
        for node in self.nodes_with(ids.clone()) {
            if count >= up_to {
                break;
            }
            count += match ids.contains(&node.base) && ids.contains(&node.newest) {
                true => node.len(),
                false => node.entries().filter(|entry| ids.contains(&entry.id)).count(),
            };
        }
        count.min(up_to)
    }

    /// An upper bound on the number of entries from an ID on, in O(1). It is close if there are few.
    pub(in crate::kv) fn bound_from(&self, first: StreamId) -> usize {
        const COUNTED_NODES: usize = 32;
        let mut nodes = self.nodes_with(first..=StreamId::MAX);
        let counted = nodes.by_ref().take(COUNTED_NODES).map(Node::len).sum();
        nodes.next().map_or(counted, |_| self.len)
    }

    /// The nodes that may have entries in a range of IDs.
    fn nodes_with(&self, ids: RangeInclusive<StreamId>) -> impl DoubleEndedIterator<Item = &Node> {
        let found = (!ids.is_empty() && *ids.start() <= self.counters.last_id).then(|| {
            let first = self
                .nodes
                .get_prev(ids.start())
                .map_or(*ids.start(), |(base, _)| *base);
            self.nodes.range(first..=*ids.end())
        });
        found.into_iter().flatten().map(|(_, node)| &**node)
    }

    /// Whether an entry can have these fields.
    pub(in crate::kv) fn accepts<F: AsRef<[u8]>>(fields: &[(F, F)]) -> bool {
        let strings = fields.iter().map(|(name, value)| (name.as_ref(), value.as_ref()));
        !fields.is_empty() && reply_bytes(strings) <= STREAM_ENTRY_MAX_BYTES
    }

    /// The most that an entry with these fields adds to the size.
    pub(in crate::kv) fn growth<F: AsRef<[u8]>>(fields: &[(F, F)]) -> usize {
        NODE_BYTES + ENTRY_HEAD_MAX_BYTES + fields_bytes(fields)
    }

    /// Appends an entry. Returns `false`, without a change, unless the ID is above the last one and the fields are
    /// [accepted](Stream::accepts).
    pub(in crate::kv) fn append<F: AsRef<[u8]>>(&mut self, id: StreamId, fields: &[(F, F)]) -> bool {
        if id <= self.counters.last_id || !Stream::accepts(fields) {
            return false;
        }
        let last = self.nodes.get_max().map(|(base, _)| *base);
        match last.and_then(|base| self.nodes.get_mut(&base)) {
            Some(node) if node.has_capacity(fields) => {
                self.summary -= node.summary();
                Arc::make_mut(node).push(id, fields);
                self.summary += node.summary();
                self.len += 1;
            }
            full => {
                if let Some(node) = full.and_then(Arc::get_mut) {
                    node.seal();
                }
                self.push_node(Node::new(id, fields));
            }
        }
        self.counters.last_id = id;
        self.counters.entries_added = self.counters.entries_added.saturating_add(1);
        true
    }

    /// Makes the next entry start a node if the last node has received this many.
    pub(in crate::kv) fn end_node_at(&mut self, entries: u8) {
        let last = self.nodes.get_max().filter(|(_, node)| {
            (entries..NODE_MAX_ENTRIES).contains(&node.added) && node.has_capacity::<&[u8]>(&[])
        });
        if let Some(base) = last.map(|(base, _)| *base)
            && let Some(node) = self.nodes.get_mut(&base)
        {
            self.summary -= node.summary();
            Arc::make_mut(node).added = NODE_MAX_ENTRIES;
            self.summary += node.summary();
        }
    }

    fn push_node(&mut self, node: Node) {
        self.summary += node.summary();
        self.len += node.len();
        self.nodes.insert(node.base, Arc::new(node));
    }

    /// Returns whether the entry existed. It stays pending where it is.
    pub(in crate::kv) fn delete(&mut self, id: StreamId) -> bool {
        let base = self.get(id).and(self.nodes.get_prev(&id)).map(|(base, _)| *base);
        if let Some(base) = base {
            self.remove_from_node(base, id..=id, 1);
            self.counters.max_deleted_id = self.counters.max_deleted_id.max(id);
        }
        base.is_some()
    }

    /// Removes the first `count` entries of a node that are in a range of IDs, and returns how many there were.
    fn remove_from_node(&mut self, base: StreamId, ids: RangeInclusive<StreamId>, count: usize) -> usize {
        let Some(node) = self.nodes.get_mut(&base) else {
            return 0;
        };
        self.summary -= node.summary();
        // A large entry is alone in its node, which is dropped without being copied.
        let is_whole = count >= node.len()
            && (ids.contains(&base) && ids.contains(&node.newest)
                || node.entries().all(|entry| ids.contains(&entry.id)));
        let mut removed = node.len();
        if is_whole {
            self.nodes.remove(&base);
        } else {
            // The node keeps an entry, or else it would be whole.
            removed = Arc::make_mut(node).remove(&ids, count);
            self.summary += node.summary();
        }
        self.len -= removed;
        removed
    }

    pub(in crate::kv) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(|group| &**group)
    }

    /// In the order of their names.
    pub(in crate::kv) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    /// Creates or replaces a group. Returns whether it is new. Its name and those of its consumers must not be longer
    /// than [`GROUP_NAME_MAX_BYTES`].
    pub(in crate::kv) fn put_group(&mut self, name: &[u8], group: Group) -> bool {
        let is_new = !self.groups.contains_key(name);
        if is_new {
            self.summary += group.summary(name);
            self.group_elements += group.elements();
            self.groups.insert(name.into(), Arc::new(group));
        } else {
            self.edit_group(name, |old| *old = group);
        }
        is_new
    }

    /// Returns `None` if there is no such group.
    pub(in crate::kv) fn edit_group<T>(
        &mut self,
        name: &[u8],
        edit: impl FnOnce(&mut Group) -> T,
    ) -> Option<T> {
        let group = Arc::make_mut(self.groups.get_mut(name)?);
        self.summary -= group.summary(name);
        self.group_elements -= group.elements();
        let result = edit(group);
        self.summary += group.summary(name);
        self.group_elements += group.elements();
        Some(result)
    }

    pub(in crate::kv) fn remove_group(&mut self, name: &[u8]) {
        if let Some(group) = self.groups.remove(name) {
            self.summary -= group.summary(name);
            self.group_elements -= group.elements();
        }
    }

    /// The number of entries, groups, consumers and pending entries, plus one for the counters. It is never 0, so a
    /// stream without entries keeps its key.
    pub(super) fn elements(&self) -> usize {
        1 + self.len + self.group_elements
    }

    pub(super) fn bytes(&self) -> usize {
        STREAM_BYTES + self.summary.bytes
    }

    pub(super) fn summary(&self) -> Summary {
        let (last, deleted) = (self.counters.last_id, self.counters.max_deleted_id);
        let (added, content) = (self.counters.entries_added, self.summary.digest);
        Summary {
            bytes: self.bytes(),
            digest: hash_words([last.ms, last.seq, deleted.ms, deleted.seq, added, content]),
        }
    }

    /// The memory that this version does not share with a newer one. A group that has changed counts in full.
    pub(super) fn unshared_bytes(&self, newer: &Stream) -> usize {
        let nodes = self.nodes.iter().filter_map(|(base, old)| {
            let is_shared = newer.nodes.get(base).is_some_and(|new| Arc::ptr_eq(old, new));
            (!is_shared).then(|| old.summary().bytes)
        });
        let groups = self.groups.iter().filter_map(|(name, old)| {
            let is_shared = newer.groups.get(name).is_some_and(|new| Arc::ptr_eq(old, new));
            (!is_shared).then(|| old.summary(name).bytes)
        });
        nodes.chain(groups).sum()
    }
}

/// The most that an entry with these fields takes of the limit on a reply, with its ID and its two lists.
pub(in crate::kv) fn reply_bytes<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> usize {
    let strings = fields.map(|(name, value)| name.len() + value.len() + 2 * REPLY_ELEMENT_BYTES);
    4 * REPLY_ELEMENT_BYTES + strings.sum::<usize>()
}

fn hash_words<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}
