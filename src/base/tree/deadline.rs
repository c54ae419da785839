//! Finds the value with the earliest deadline, without an index that would repeat the keys.
//!
//! Each reference to a node holds the earliest deadline below it, and their number. A tree whose values have deadlines
//! must be changed only through the methods here, except that a value may be modified in place and then rescheduled.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use triomphe::Arc;

use super::{Entries, Headed, Node, Tree};
use crate::base::rng::Rng;

/// A point in time, or never, which is later than all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline(u64);

impl Deadline {
    pub(crate) const NEVER: Deadline = Deadline(u64::MAX);

    #[inline]
    pub(crate) fn new(time: Option<NonZeroU64>) -> Deadline {
        Deadline(time.map_or(0, NonZeroU64::get).wrapping_sub(1))
    }

    pub(crate) fn time(self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.0.wrapping_add(1))
    }
}

/// The deadlines in a subtree. It is packed so that the count fits beside the tag of a [`Node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(super) struct Schedule {
    /// It may wrap, which only makes sampling uneven.
    len: u32,
    earliest: Deadline,
}

impl Schedule {
    pub(super) const EMPTY: Schedule = Schedule {
        len: 0,
        earliest: Deadline::NEVER,
    };

    #[inline]
    fn join(self, other: Schedule) -> Schedule {
        Schedule {
            len: self.len.wrapping_add(other.len),
            earliest: Ord::min(self.earliest, other.earliest),
        }
    }
}

impl From<Deadline> for Schedule {
    #[inline]
    fn from(earliest: Deadline) -> Schedule {
        Schedule {
            len: u32::from(earliest != Deadline::NEVER),
            earliest,
        }
    }
}

/// Returns the deadline of a value.
pub(crate) type DeadlineOf<V> = fn(&V) -> Deadline;

impl<K: Headed, V: Clone> Tree<K, V> {
    pub(crate) fn earliest_deadline(&self) -> Deadline {
        self.root.earliest()
    }

    /// Iterates over the entries that have a deadline, earliest first.
    pub(crate) fn by_deadline(&self, deadline: DeadlineOf<V>) -> impl Iterator<Item = (Deadline, &K, &V)> {
        enum Item<'a, K, V> {
            Subtree(&'a Node<K, V>),
            Entry(&'a K, &'a V),
        }
        // Among equal deadlines the newest item is first, so that the search descends before it widens.
        let mut rank = usize::MAX;
        let mut queue = BTreeMap::from([((self.root.earliest(), rank), Item::Subtree(&self.root))]);
        std::iter::from_fn(move || {
            loop {
                let ((at, _), item) = queue.pop_first()?;
                at.time()?;
                let mut push = |at, item| {
                    rank -= 1;
                    queue.insert((at, rank), item);
                };
                match item {
                    Item::Entry(key, value) => return Some((at, key, value)),
                    Item::Subtree(Node::Leaf(leaf, _)) => {
                        leaf.iter_from(0)
                            .for_each(|(key, value)| push(deadline(value), Item::Entry(key, value)));
                    }
                    Item::Subtree(Node::Branch(branch, _)) => {
                        branch
                            .items
                            .iter()
                            .for_each(|child| push(child.earliest(), Item::Subtree(child)));
                    }
                }
            }
        })
    }

    /// The number of entries that have a deadline.
    pub(crate) fn scheduled_len(&self) -> usize {
        self.root.schedule().len as usize
    }

    /// Returns a random entry that has a deadline. All are equally likely.
    pub(crate) fn sample_scheduled(&self, rng: &mut Rng, deadline: DeadlineOf<V>) -> Option<(&K, &V)> {
        let (mut node, mut rank) = (&self.root, rng.below(self.scheduled_len() as u64) as u32);
        loop {
            match node {
                Node::Branch(branch, _) => {
                    node = branch.items.iter().find(|child| {
                        let rest = rank.checked_sub(child.schedule().len);
                        rank = rest.unwrap_or(rank);
                        rest.is_none()
                    })?
                }
                Node::Leaf(leaf, _) => {
                    let mut scheduled = leaf
                        .iter_from(0)
                        .filter(|(_, value)| deadline(value) != Deadline::NEVER);
                    return scheduled.nth(rank as usize);
                }
            }
        }
    }

    /// Returns the first entry by (deadline, key), unless no value has a deadline.
    pub(crate) fn first_due(&self, deadline: DeadlineOf<V>) -> Option<(&K, &V)> {
        let (mut node, earliest) = (&self.root, self.root.earliest());
        earliest.time()?;
        loop {
            match node {
                Node::Branch(branch, _) => {
                    node = branch.items.iter().find(|child| child.earliest() == earliest)?
                }
                Node::Leaf(leaf, _) => {
                    return leaf.iter_from(0).find(|(_, value)| deadline(value) == earliest);
                }
            }
        }
    }

    /// Visits, in order, the entries from this key on whose deadline is at most `until`, while `visit` returns `true`.
    /// Returns whether it has visited all of them.
    pub(crate) fn visit_due(
        &self,
        from: &K,
        until: Deadline,
        deadline: DeadlineOf<V>,
        visit: &mut impl FnMut(&K, &V) -> bool,
    ) -> bool {
        self.root.visit_due(from, until, deadline, visit)
    }

    /// Inserts a key that must be absent.
    pub(crate) fn insert_scheduled(&mut self, key: K, value: V, deadline: DeadlineOf<V>) {
        self.len += 1;
        let (due, schedule) = (deadline(&value), self.root.schedule());
        if let Some((bound, right)) = self.root.insert(key, value, due, true, deadline) {
            let left = std::mem::take(&mut self.root);
            let keys = [bound.clone(), bound].into_iter().collect();
            let items = [left, right].into_iter().collect();
            self.root = Node::Branch(Arc::new(Entries::new(keys, items)), schedule.join(due.into()));
        }
    }

    /// Removes a key, and returns its value.
    pub(crate) fn remove_scheduled(&mut self, key: &K, deadline: DeadlineOf<V>) -> Option<V> {
        // Also avoids copying shared nodes if the key is absent.
        let due = deadline(self.get(key)?);
        let value = self.root.remove(key, due, deadline)?;
        self.len -= 1;
        while let Node::Branch(branch, _) = &self.root
            && branch.items.len() < 2
        {
            self.root = branch.items.first().cloned().unwrap_or_default();
        }
        Some(value)
    }

    /// Must follow a modification that changed the deadline of this key's value from `old` to `new`.
    pub(crate) fn reschedule(&mut self, key: &K, old: Deadline, new: Deadline, deadline: DeadlineOf<V>) {
        self.root.reschedule(key, old, new, deadline);
    }
}

impl<K: Headed, V: Clone> Node<K, V> {
    pub(super) fn schedule(&self) -> Schedule {
        let (Node::Leaf(_, schedule) | Node::Branch(_, schedule)) = self;
        *schedule
    }

    fn earliest(&self) -> Deadline {
        self.schedule().earliest
    }

    fn visit_due(
        &self,
        from: &K,
        until: Deadline,
        deadline: DeadlineOf<V>,
        visit: &mut impl FnMut(&K, &V) -> bool,
    ) -> bool {
        match self {
            _ if self.earliest() > until => true,
            Node::Leaf(leaf, _) => leaf
                .iter_from(leaf.lower_bound(from))
                .all(|(key, value)| deadline(value) > until || visit(key, value)),
            Node::Branch(branch, _) => {
                let mut children = branch.items.iter().skip(branch.child(from));
                children.all(|child| child.visit_due(from, until, deadline, visit))
            }
        }
    }

    fn schedule_mut(&mut self) -> &mut Schedule {
        let (Node::Leaf(_, schedule) | Node::Branch(_, schedule)) = self;
        schedule
    }

    /// Accounts for new entries below this node.
    pub(super) fn include(&mut self, added: Schedule) {
        *self.schedule_mut() = self.schedule().join(added);
    }

    /// Reads the deadlines of all items.
    fn find_schedule(&self, deadline: DeadlineOf<V>) -> Schedule {
        match self {
            Node::Leaf(leaf, _) => leaf
                .items
                .iter()
                .map(|value| deadline(value).into())
                .fold(Schedule::EMPTY, Schedule::join),
            Node::Branch(branch, _) => branch
                .items
                .iter()
                .map(Node::schedule)
                .fold(Schedule::EMPTY, Schedule::join),
        }
    }

    /// Accounts for a deadline below this node that has changed from `old` to `new`. The children must be up to date.
    pub(super) fn update_schedule(&mut self, old: Deadline, new: Deadline, deadline: DeadlineOf<V>) {
        if old == self.earliest() && old < new {
            *self.schedule_mut() = self.find_schedule(deadline);
        } else {
            self.schedule_mut().len = self.schedule().len.wrapping_sub(Schedule::from(old).len);
            self.include(new.into());
        }
    }

    /// Accounts for items that have moved between this node and its sibling.
    pub(super) fn update_siblings(&mut self, sibling: &mut Node<K, V>, deadline: DeadlineOf<V>) {
        if self.earliest().min(sibling.earliest()) != Deadline::NEVER {
            *self.schedule_mut() = self.find_schedule(deadline);
            *sibling.schedule_mut() = sibling.find_schedule(deadline);
        }
    }

    fn reschedule(&mut self, key: &K, old: Deadline, new: Deadline, deadline: DeadlineOf<V>) {
        if let Node::Branch(branch, _) = self {
            let at = branch.child(key);
            if let Some(child) = Arc::make_mut(branch).items.get_mut(at) {
                child.reschedule(key, old, new, deadline);
            }
        }
        self.update_schedule(old, new, deadline);
    }
}

#[cfg(test)]
impl<K: Headed, V: Clone> Tree<K, V> {
    /// Checks the schedule of every node.
    pub(crate) fn check_deadlines(&self, deadline: DeadlineOf<V>) {
        let mut pending = vec![&self.root];
        while let Some(node) = pending.pop() {
            assert_eq!(node.schedule(), node.find_schedule(deadline));
            if let Node::Branch(branch, _) = node {
                pending.extend(&branch.items);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::rng::Rng;

    const OWN: DeadlineOf<Deadline> = |deadline| *deadline;

    #[test]
    fn entries_come_due_by_deadline_and_then_by_key() {
        for (seed, times) in [2, 5, 300, u64::MAX].into_iter().enumerate() {
            let mut rng = Rng::new(seed as u64);
            let (mut tree, mut model) = (Tree::<u64, Deadline>::default(), BTreeMap::new());
            let mut copy = tree.clone();
            for step in 0..6000 {
                let (key, new) = (rng.below(2500), Deadline::new(NonZeroU64::new(rng.below(times))));
                if rng.one_in(5) {
                    assert_eq!(tree.remove_scheduled(&key, OWN), model.remove(&key));
                } else if let Some(old) = model.insert(key, new) {
                    *tree.get_mut(&key).unwrap() = new;
                    tree.reschedule(&key, old, new, OWN);
                } else {
                    tree.insert_scheduled(key, new, OWN);
                }
                if step % 100 == 0 {
                    tree.check_deadlines(OWN);
                    std::mem::replace(&mut copy, tree.clone()).check_deadlines(OWN);
                }
            }
            tree.check();
            let mut due: Vec<_> = model.into_iter().map(|(key, deadline)| (deadline, key)).collect();
            due.sort_unstable();
            for (deadline, key) in due.into_iter().filter(|(deadline, _)| deadline.time().is_some()) {
                assert_eq!(tree.earliest_deadline(), deadline);
                assert_eq!(tree.first_due(OWN), Some((&key, &deadline)));
                tree.remove_scheduled(&key, OWN);
            }
            assert_eq!(tree.first_due(OWN), None);
        }
    }

    #[test]
    fn entries_in_sparse_nodes_are_sampled_as_often_as_others() {
        assert_eq!(size_of::<Node<u64, Deadline>>(), 24);
        let (mut tree, mut rng) = (Tree::<u64, Deadline>::default(), Rng::new(1));
        // The last keys are alone in the second child of the root.
        for key in 0..735 {
            let time = NonZeroU64::new((key < 100 || key % 50 == 0).into());
            tree.insert_scheduled(key, Deadline::new(time), OWN);
        }
        for (is_scheduled, len) in [(false, 735), (true, 113)] {
            let mut counts = BTreeMap::new();
            for _ in 0..100 * len {
                let entry = if is_scheduled {
                    tree.sample_scheduled(&mut rng, OWN)
                } else {
                    tree.sample(&mut rng)
                };
                *counts.entry(*entry.unwrap().0).or_insert(0) += 1;
            }
            assert!(
                counts.len() == len && counts.values().all(|count| (55..150).contains(count)),
                "{counts:?}"
            );
        }
    }

    #[test]
    fn the_last_time_is_earlier_than_never() {
        let last = Deadline::new(Some(NonZeroU64::MAX));
        assert!(last < Deadline::new(None) && last.time() == Some(NonZeroU64::MAX));
    }
}
