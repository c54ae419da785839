//! Removes the oldest entries of a stream, and decides what becomes of the groups' references to an entry.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use super::{Name, Stream, StreamId};
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::{Field, enum_field, struct_field};

/// A trim that examines references searches each group once per node, and stops after this many searches.
const SEARCHES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Trim {
    pub(crate) threshold: Threshold,
    /// Whether only whole nodes are removed, unless references have to be examined.
    pub(crate) is_approximate: bool,
    /// It stops before a node that could take it above this many entries. 0 means no limit, and `None` the default.
    pub(crate) limit: Option<u64>,
    pub(crate) references: References,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

/// What happens if a group still refers to an entry that is to be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum References {
    /// `KEEPREF`: the entry is removed, and its ID stays pending.
    Keep,
    /// `DELREF`: the entry is also removed from all pending lists.
    Delete,
    /// `ACKED`: the entry stays until every group has read and acknowledged it.
    Respect,
}

struct_field!(Trim: threshold, is_approximate, limit, references);
enum_field!(Threshold, "unknown trimming strategy"; 0 => MaxLen(len), 1 => MinId(id));
enum_field!(References, "unknown policy for references"; 0 => Keep, 1 => Delete, 2 => Respect);

impl Stream {
    /// Returns the number of entries removed. Before each step, `pay` gets its number of lookups and may end the trim.
    /// `node_entries` is the value of `stream-node-max-entries`.
    pub(in crate::kv) fn trim(
        &mut self,
        trim: &Trim,
        node_entries: u8,
        mut pay: impl FnMut(usize) -> bool,
    ) -> usize {
        let default_limit = if trim.is_approximate {
            100 * u64::from(node_entries)
        } else {
            0
        };
        let limit = trim.limit.unwrap_or(default_limit);
        let searches = match trim.references {
            References::Keep => 0,
            References::Delete | References::Respect => self.groups.len(),
        };
        let mut steps = SEARCHES_MAX.checked_div(searches).unwrap_or(usize::MAX).max(1);
        let (mut removed, mut next) = (0, self.nodes.get_min().map(|(base, _)| *base));
        while let Some(base) = next.filter(|_| steps > 0)
            && let Some((last, excess)) = self.excess(trim.threshold, 0).filter(|(last, _)| base <= *last)
            && let Some(node) = self.nodes.get(&base)
        {
            let is_whole = node.len() <= excess && node.newest <= last;
            let keeps_node = !is_whole && trim.is_approximate && trim.references == References::Keep;
            let exceeds_limit = limit > 0 && (removed + node.len()) as u64 > limit;
            if keeps_node || exceeds_limit || !pay(1 + searches) {
                break;
            }
            removed += match trim.references {
                References::Respect if self.groups().any(|(_, group)| group.last_id < base) => break,
                _ if searches == 0 => self.remove_from_node(base, base..=last, excess),
                references => self.trim_referenced(base, last, excess, references, &mut pay),
            };
            if !is_whole {
                break;
            }
            next = self
                .nodes
                .range((Excluded(base), Unbounded))
                .next()
                .map(|(base, _)| *base);
            steps -= 1;
        }
        removed
    }

    /// A bound on the elements that a trim processes after `added` more entries, if it is known to be small.
    pub(in crate::kv) fn trim_reach(&self, trim: &Trim, added: usize) -> Option<u64> {
        const COUNTED_MAX: usize = 1024;
        let excess = self.excess(trim.threshold, added);
        let Some((last, excess)) = excess.filter(|(last, _)| self.first_id() <= *last) else {
            return Some(0);
        };
        if trim.references != References::Keep && !self.groups.is_empty() {
            return None;
        }
        let entries = match trim.threshold {
            Threshold::MaxLen(_) => excess,
            Threshold::MinId(_) => self.count(StreamId::ZERO..=last, COUNTED_MAX) + added,
        };
        (entries < COUNTED_MAX).then_some(entries as u64)
    }

    /// The highest ID and the number of entries that a trim may remove after `added` more entries, unless it is none.
    fn excess(&self, threshold: Threshold, added: usize) -> Option<(StreamId, usize)> {
        match threshold {
            Threshold::MaxLen(len) => {
                let excess = ((self.len + added) as u64).saturating_sub(len);
                (excess > 0).then_some((StreamId::MAX, excess as usize))
            }
            Threshold::MinId(id) => Some((id.previous()?, usize::MAX)),
        }
    }

    /// Removes up to `count` entries of one node, up to the ID `last`, with regard to the groups.
    fn trim_referenced(
        &mut self,
        base: StreamId,
        last: StreamId,
        count: usize,
        references: References,
        pay: &mut impl FnMut(usize) -> bool,
    ) -> usize {
        let entries = self.nodes.get(&base).into_iter().flat_map(|node| node.entries());
        let mut ids: Vec<_> = entries.map(|entry| entry.id).filter(|id| *id <= last).collect();
        let (Some(&first), Some(&last)) = (ids.first(), ids.last()) else {
            return 0;
        };
        let mut pending: Vec<(Name, StreamId)> = Vec::new();
        for (name, group) in &self.groups {
            let before = pending.len();
            pending.extend(group.pending(first..=last).map(|(id, _)| (name.clone(), id)));
            if !pay(pending.len() - before) {
                return 0;
            }
        }
        if references == References::Respect {
            let read_id = self.groups().map(|(_, group)| group.last_id).min();
            let pending: BTreeSet<_> = pending.drain(..).map(|(_, id)| id).collect();
            ids.retain(|id| Some(*id) <= read_id && !pending.contains(id));
        }
        ids.truncate(count);
        if !pay(ids.len()) {
            return 0;
        }
        for (name, id) in pending.iter().filter(|(_, id)| ids.binary_search(id).is_ok()) {
            self.edit_group(name, |group| group.acknowledge(*id));
        }
        ids.iter()
            .map(|&id| self.remove_from_node(base, id..=id, 1))
            .sum()
    }

    /// Whether a group has yet to read or to acknowledge the entry with this ID.
    pub(in crate::kv) fn is_referenced(&self, id: StreamId) -> bool {
        self.groups()
            .any(|(_, group)| group.last_id < id || group.delivery(id).is_some())
    }

    /// Removes an ID from all pending lists, and returns how many had it.
    pub(in crate::kv) fn delete_references(&mut self, id: StreamId) -> usize {
        let holders = self
            .groups
            .iter()
            .filter(|(_, group)| group.delivery(id).is_some());
        let names: Vec<Name> = holders.map(|(name, _)| name.clone()).collect();
        for name in &names {
            self.edit_group(name, |group| group.acknowledge(id));
        }
        names.len()
    }
}
