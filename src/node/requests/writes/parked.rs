//! A queue of writes that keeps track of their size.

use std::collections::VecDeque;

use crate::base::limits::PARKED_MAX_BYTES;
use crate::base::limits::REQUEST_MAX_BYTES;
use crate::kv::Write;
use crate::node::context::Context;

/// Parked writes outlive their connection and its buffer budget, so they are counted here.
#[derive(Debug)]
pub(crate) struct ParkedWrites<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
}

impl<T: AsRef<Write>> ParkedWrites<T> {
    pub(crate) fn new() -> Self {
        ParkedWrites {
            items: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first write does not count against the free memory: a large one must not make the others fail.
    pub(crate) fn has_capacity(&self, cx: &Context) -> bool {
        let later_bytes = self.bytes - self.items.front().map_or(0, |(_, bytes)| *bytes);
        self.bytes < PARKED_MAX_BYTES && later_bytes < cx.memory.ledger().queue_share(self.bytes)
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.items.front().map(|(item, _)| item)
    }

    pub(crate) fn front_mut(&mut self) -> Option<&mut T> {
        self.items.front_mut().map(|(item, _)| item)
    }

    pub(crate) fn push_front(&mut self, item: T) {
        let bytes = self.count(item.as_ref());
        self.items.push_front((item, bytes));
    }

    pub(crate) fn push_back(&mut self, item: T) {
        let bytes = self.count(item.as_ref());
        self.items.push_back((item, bytes));
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let (item, bytes) = self.items.pop_front()?;
        self.bytes -= bytes;
        Some(item)
    }

    /// Removes the write at this position if it meets the condition.
    pub(crate) fn remove_if(&mut self, at: usize, condition: impl FnOnce(&T) -> bool) -> Option<T> {
        condition(&self.items.get(at)?.0).then_some(())?;
        let (item, bytes) = self.items.remove(at)?;
        self.bytes -= bytes;
        Some(item)
    }

    /// Removes all writes that meet the condition.
    pub(crate) fn extract(&mut self, condition: impl Fn(&T) -> bool) -> Vec<T> {
        let (removed, kept): (VecDeque<_>, _) = self.items.drain(..).partition(|(item, _)| condition(item));
        self.items = kept;
        self.bytes -= removed.iter().map(|(_, bytes)| bytes).sum::<usize>();
        removed.into_iter().map(|(item, _)| item).collect()
    }

    fn count(&mut self, write: &Write) -> usize {
        // One oversized transaction must leave space for other writes.
        let bytes = match write.mutation() {
            large if large.is_oversized() => REQUEST_MAX_BYTES,
            other => other.size_hint(),
        };
        self.bytes += bytes;
        bytes
    }
}
