//! An ordered map with O(1) clones: a copy-on-write B+ tree, whose nodes are shared until a clone changes them.
//!
//! The layout minimizes cache misses. In a large map almost nothing is cached, so a binary search of a node would miss
//! on one key after another. Each node therefore also stores the head of each key: the eight bytes after the prefix
//! that all its keys share. A search compares the heads, which are contiguous, and usually reads only one key.

mod deadline;
mod defragment;
mod diff;

use std::fmt;
use std::hint::black_box;
use std::num::NonZeroU64;
use std::slice;

use arrayvec::ArrayVec;
use triomphe::Arc;

use super::rng::Rng;
pub(crate) use deadline::Deadline;
use deadline::{DeadlineOf, Schedule};

/// The maximum number of entries in a node. A node of the state machine's map then takes 2 KiB, which is one of the
/// allocator's size classes.
const CAPACITY: usize = 27;

/// The longest common prefix that a node skips. Keys that share more may have equal heads, and are then compared in
/// full.
const SKIP_MAX: usize = 64;

/// A key of a tree, such as a byte string or a number.
pub trait Headed: Ord + Clone {
    /// Returns the eight bytes starting at `from` as a number, padded with zeroes. If two keys are equal before `from`,
    /// the one with the smaller head must be the smaller key.
    fn head(&self, from: usize) -> u64;

    /// Returns the length of the common prefix, up to `most`. A search calls this for each node on its path.
    fn common(&self, other: &Self, most: usize) -> usize;
}

impl Headed for u64 {
    fn head(&self, from: usize) -> u64 {
        self.unbounded_shl(8 * from as u32)
    }

    fn common(&self, other: &u64, most: usize) -> usize {
        most.min((self ^ other).leading_zeros() as usize / 8)
    }
}

impl Headed for u128 {
    fn head(&self, from: usize) -> u64 {
        (self.unbounded_shl(8 * from as u32) >> 64) as u64
    }

    fn common(&self, other: &u128, most: usize) -> usize {
        most.min((self ^ other).leading_zeros() as usize / 8)
    }
}

impl Headed for NonZeroU64 {
    fn head(&self, from: usize) -> u64 {
        self.get().head(from)
    }

    fn common(&self, other: &NonZeroU64, most: usize) -> usize {
        self.get().common(&other.get(), most)
    }
}

/// The map. Memory: leaves filled in key order are full, and others about four fifths full. After many removals, they
/// are still more than a quarter full.
#[derive(Clone)]
pub struct Tree<K, V> {
    root: Node<K, V>,
    len: usize,
}

/// A subtree, and a summary of its deadlines. All leaves are at the same depth.
enum Node<K, V> {
    Leaf(Arc<Entries<K, V>>, Schedule),
    Branch(Arc<Entries<K, Node<K, V>>>, Schedule),
}

/// A node's keys in order, each with one item. In a branch, the keys are lower bounds: all keys under a child are at
/// least its bound, and less than the next child's. The first bound is never compared, so it may be any key.
#[derive(Clone)]
#[repr(C)] // what each search reads lies together, behind the count of references
struct Entries<K, T> {
    /// All keys share a prefix of at least this length.
    skip: usize,
    /// The eight bytes after that prefix, for each key.
    heads: ArrayVec<u64, CAPACITY>,
    keys: ArrayVec<K, CAPACITY>,
    items: ArrayVec<T, CAPACITY>,
}

impl<K: Headed, V: Clone> Tree<K, V> {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(branch, _) => node = branch.items.get(branch.child(key))?,
                Node::Leaf(leaf, _) => return leaf.items.get(leaf.find(key)?),
            }
        }
    }

    /// Returns the values of several keys. The lookups advance together, level by level, and [prefetch](fetch) their
    /// nodes, because overlapping cache misses take little longer than a single one.
    pub fn get_many<'a, const N: usize>(&'a self, keys: &ArrayVec<K, N>) -> ArrayVec<Option<&'a V>, N> {
        let mut nodes: ArrayVec<&Node<K, V>, N> = keys.iter().map(|_| &self.root).collect();
        while let Some(Node::Branch(..)) = nodes.first() {
            for (node, key) in nodes.iter_mut().zip(keys) {
                if let Node::Branch(branch, _) = node
                    && let Some(child) = branch.items.get(branch.child(key))
                {
                    *node = child;
                }
            }
            fetch(&nodes, |node| match node {
                Node::Leaf(leaf, _) => leaf.sample(),
                Node::Branch(branch, _) => branch.sample(),
            });
        }
        let mut guesses: ArrayVec<_, N> = ArrayVec::new();
        for (node, key) in nodes.iter().zip(keys) {
            if let Node::Leaf(leaf, _) = node {
                guesses.push((&**leaf, leaf.guess(key)));
            }
        }
        fetch(&guesses, |(leaf, at)| {
            leaf.keys.get(*at).map_or(0, |key| key.head(0))
        });
        let guesses = guesses.iter().zip(keys);
        guesses
            .map(|((leaf, at), key)| leaf.items.get(leaf.find_from(*at, key)?))
            .collect()
    }

    /// Returns the value of a key for modification. Shared nodes on its path are copied first.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Branch(branch, _) => {
                    let at = branch.child(key);
                    node = Arc::make_mut(branch).items.get_mut(at)?;
                }
                Node::Leaf(leaf, _) => {
                    let at = leaf.find(key)?;
                    return Arc::make_mut(leaf).items.get_mut(at);
                }
            }
        }
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(old) = self.get_mut(&key) {
            return Some(std::mem::replace(old, value));
        }
        self.insert_scheduled(key, value, |_| Deadline::NEVER);
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.remove_scheduled(key, |_| Deadline::NEVER)
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter::default();
        iter.descend(&self.root);
        iter
    }

    /// Iterates in key order, starting at the first key that is not less than `key`.
    pub fn iter_from(&self, key: &K) -> Iter<'_, K, V> {
        let (mut iter, mut node) = (Iter::default(), &self.root);
        loop {
            match node {
                Node::Branch(branch, _) => {
                    let mut children = branch.items.iter();
                    let Some(child) = children.nth(branch.child(key)) else {
                        return iter;
                    };
                    iter.branches.push(children);
                    node = child;
                }
                Node::Leaf(leaf, _) => {
                    iter.leaf = leaf.iter_from(leaf.lower_bound(key));
                    return iter;
                }
            }
        }
    }

    /// Returns a random entry. All are equally likely: below the root, each step picks a position of a full node, and
    /// the search starts again if that is vacant.
    pub(crate) fn sample(&self, rng: &mut Rng) -> Option<(&K, &V)> {
        let attempt = || {
            let (mut node, mut at) = (&self.root, rng.below(self.root.len() as u64) as usize);
            loop {
                match node {
                    Node::Branch(branch, _) => node = branch.items.get(at)?,
                    Node::Leaf(leaf, _) => return leaf.keys.get(at).zip(leaf.items.get(at)),
                }
                at = rng.below(CAPACITY as u64) as usize;
            }
        };
        if self.is_empty() {
            return None;
        }
        std::iter::repeat_with(attempt).flatten().next()
    }

    /// Returns the entry with the smallest key.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.root.first()
    }

    /// Returns the entry with the largest key.
    pub fn last(&self) -> Option<(&K, &V)> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(branch, _) => node = branch.items.last()?,
                Node::Leaf(leaf, _) => return leaf.keys.last().zip(leaf.items.last()),
            }
        }
    }
}

/// Prefetches the memory that `read` accesses for each item. A processor looks about 200 instructions ahead, so it
/// overlaps many cache misses only in a loop that does nothing else.
pub(crate) fn fetch<T>(items: &[T], read: impl Fn(&T) -> u64) {
    black_box(items.iter().fold(0, |all, item| all ^ read(item)));
}

impl<K: Headed, V: Clone> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf, _) => leaf.keys.len(),
            Node::Branch(branch, _) => branch.keys.len(),
        }
    }

    /// Returns the entry with the smallest key in this subtree.
    fn first(&self) -> Option<(&K, &V)> {
        let mut node = self;
        loop {
            match node {
                Node::Branch(branch, _) => node = branch.items.first()?,
                Node::Leaf(leaf, _) => return leaf.keys.first().zip(leaf.items.first()),
            }
        }
    }

    /// Inserts a new key. If this node was full, it is split, and the new right sibling is returned with its first key.
    /// `due` is the value's deadline, and `is_last` says whether this is the rightmost node at its depth.
    fn insert(
        &mut self,
        key: K,
        value: V,
        due: Deadline,
        is_last: bool,
        deadline: DeadlineOf<V>,
    ) -> Option<(K, Node<K, V>)> {
        self.include(due.into());
        let (bound, mut right) = match self {
            Node::Leaf(leaf, _) => {
                let at = leaf.lower_bound(&key);
                let (bound, right) = Arc::make_mut(leaf).insert(at, key, value, is_last)?;
                (bound, Node::Leaf(Arc::new(right), Schedule::EMPTY))
            }
            Node::Branch(branch, _) => {
                let mut at = branch.child(&key);
                let branch = Arc::make_mut(branch);
                if branch.relieve(at, deadline) {
                    at = branch.child(&key);
                }
                let is_last_child = is_last && at + 1 == branch.items.len();
                let child = branch.items.get_mut(at)?;
                let (bound, child) = child.insert(key, value, due, is_last_child, deadline)?;
                let (bound, right) = branch.insert(at + 1, bound, child, is_last)?;
                (bound, Node::Branch(Arc::new(right), Schedule::EMPTY))
            }
        };
        self.update_siblings(&mut right, deadline);
        Some((bound, right))
    }

    /// `due` is the deadline of the key's value.
    fn remove(&mut self, key: &K, due: Deadline, deadline: DeadlineOf<V>) -> Option<V> {
        let value = match self {
            Node::Leaf(leaf, _) => {
                let at = leaf.find(key)?;
                Arc::make_mut(leaf).remove(at).1
            }
            Node::Branch(branch, _) => {
                let at = branch.child(key);
                let branch = Arc::make_mut(branch);
                let value = branch.items.get_mut(at)?.remove(key, due, deadline)?;
                branch.rebalance(at);
                value
            }
        };
        self.update_schedule(due, Deadline::NEVER, deadline);
        Some(value)
    }

    /// Appends the entries of the right sibling, whose lower bound is `bound`.
    fn append(&mut self, bound: K, next: Node<K, V>) {
        self.include(next.schedule());
        match (self, next) {
            (Node::Leaf(leaf, _), Node::Leaf(next, _)) => {
                Arc::make_mut(leaf).append(Arc::unwrap_or_clone(next))
            }
            (Node::Branch(branch, _), Node::Branch(next, _)) => {
                let mut next = Arc::unwrap_or_clone(next);
                if let Some(first) = next.keys.first_mut() {
                    // This bound is no longer the first, so searches will compare it.
                    *first = bound;
                }
                Arc::make_mut(branch).append(next);
            }
            // Siblings are always of the same kind.
            _ => {}
        }
    }
}

impl<K: Headed, T> Entries<K, T> {
    fn new(keys: ArrayVec<K, CAPACITY>, items: ArrayVec<T, CAPACITY>) -> Entries<K, T> {
        let first = keys.first();
        let shared = keys.iter().filter_map(|key| Some(first?.common(key, SKIP_MAX)));
        let skip = shared.min().unwrap_or(SKIP_MAX);
        Entries {
            skip,
            heads: keys.iter().map(|key| key.head(skip)).collect(),
            keys,
            items,
        }
    }

    /// Counts the keys from index `from` on that satisfy `is_before`, which must mean "less than `key`" or "at most
    /// `key`".
    fn count(&self, from: usize, key: &K, is_before: impl Fn(&K) -> bool) -> usize {
        match self.keys.get(from) {
            None => 0,
            Some(first) if first.common(key, self.skip) == self.skip => self.search(from, key, is_before),
            Some(first) if is_before(first) => self.keys.len() - from,
            Some(_) => 0,
        }
    }

    /// Like [`count`](Self::count), for a key that has this node's common prefix.
    fn search(&self, from: usize, key: &K, is_before: impl Fn(&K) -> bool) -> usize {
        let head = key.head(self.skip);
        let heads = self.heads.get(from..).unwrap_or_default();
        let less = heads.partition_point(|own| *own < head);
        if heads.get(less) != Some(&head) {
            return less;
        }
        // Usually only one key has this head.
        let upto = heads.partition_point(|own| *own <= head);
        let alike = self.keys.get(from + less..from + upto).unwrap_or_default();
        less + alike.partition_point(is_before)
    }

    /// The number of keys less than `key`.
    fn lower_bound(&self, key: &K) -> usize {
        self.count(0, key, |own| own < key)
    }

    /// Returns the index of a key, if it is present. A key without this node's prefix fails the final comparison.
    fn find(&self, key: &K) -> Option<usize> {
        self.find_from(self.guess(key), key)
    }

    /// Returns the index of a key, provided that it is present and its head is unique.
    fn guess(&self, key: &K) -> usize {
        let head = key.head(self.skip);
        self.heads.partition_point(|own| *own < head)
    }

    /// Like [`find`](Self::find), given the result of [`guess`](Self::guess).
    fn find_from(&self, guess: usize, key: &K) -> Option<usize> {
        if self.keys.get(guess)? == key {
            return Some(guess);
        }
        let at = self.search(guess, key, |own| own < key) + guess;
        (self.keys.get(at)? == key).then_some(at)
    }

    /// Reads from each cache line that a search needs before it knows the key's index.
    fn sample(&self) -> u64 {
        // Avoids branching on the length, which is unknown until the cache miss is resolved.
        let last = self.heads.len().wrapping_sub(1);
        let head = |at: usize| self.heads.get(at.min(last)).copied().unwrap_or(0);
        head(8) ^ head(16) ^ (self.keys.len() ^ self.items.len()) as u64
    }

    /// Returns the index of the child that covers `key`. For branches only.
    fn child(&self, key: &K) -> usize {
        self.count(1, key, |bound| bound <= key)
    }

    /// Inserts an entry. A full node is split, and its right part is returned with that part's first key. The split is
    /// in the middle unless the key is appended. Ascending inserts then leave the rightmost node full, and any other
    /// node three quarters full, because descending inserts could follow there and would each hit the same full node.
    fn insert(&mut self, at: usize, key: K, item: T, is_last: bool) -> Option<(K, Entries<K, T>)> {
        if !self.keys.is_full() {
            let shared = self.keys.first().unwrap_or(&key).common(&key, self.skip);
            self.heads.insert(at, key.head(self.skip));
            self.keys.insert(at, key);
            self.items.insert(at, item);
            if shared < self.skip {
                self.skip = shared;
                self.heads = self.keys.iter().map(|key| key.head(shared)).collect();
            }
            return None;
        }
        let kept = match at {
            CAPACITY if is_last => CAPACITY,
            CAPACITY => CAPACITY * 3 / 4,
            _ => CAPACITY / 2,
        };
        self.heads.truncate(kept);
        let mut right = Entries::new(
            self.keys.drain(kept..).collect(),
            self.items.drain(kept..).collect(),
        );
        match at.checked_sub(kept) {
            Some(at) => right.insert(at, key, item, is_last),
            None => self.insert(at, key, item, is_last),
        };
        let bound = right.keys.first()?.clone();
        Some((bound, right))
    }

    fn remove(&mut self, at: usize) -> (K, T) {
        self.heads.remove(at);
        (self.keys.remove(at), self.items.remove(at))
    }

    fn append(&mut self, next: Entries<K, T>) {
        let keys = self.keys.drain(..).chain(next.keys).collect();
        let items = self.items.drain(..).chain(next.items).collect();
        *self = Entries::new(keys, items);
    }

    /// Moves entries between this leaf and its right sibling until their lengths differ by at most one.
    fn even_out(&mut self, right: &mut Entries<K, T>) {
        while self.keys.len() > right.keys.len() + 1 {
            let (key, item) = self.remove(self.keys.len() - 1);
            right.insert(0, key, item, false);
        }
        while right.keys.len() > self.keys.len() + 1 {
            let (key, item) = right.remove(0);
            self.insert(self.keys.len(), key, item, false);
        }
    }

    fn iter_from(&self, at: usize) -> LeafIter<'_, K, T> {
        let keys = self.keys.get(at..).unwrap_or_default();
        keys.iter().zip(self.items.get(at..).unwrap_or_default())
    }
}

impl<K: Headed, V: Clone> Entries<K, Node<K, V>> {
    /// If the child at `at` is a full leaf, evens it out with the emptier of its siblings, provided that both then have
    /// free space. That avoids a split, which would leave two leaves half empty. Returns whether entries have moved.
    fn relieve(&mut self, at: usize, deadline: DeadlineOf<V>) -> bool {
        if !matches!(self.items.get(at), Some(Node::Leaf(leaf, _)) if leaf.keys.is_full()) {
            return false;
        }
        let len = |at: usize| self.items.get(at).map_or(CAPACITY, Node::len);
        let (before, after) = (at.checked_sub(1).map_or(CAPACITY, len), len(at + 1));
        if before.min(after) + 2 > CAPACITY {
            return false;
        }
        let left_at = if before < after { at - 1 } else { at };
        let (mut bound, mut right) = self.remove(left_at + 1);
        if let Some(left) = self.items.get_mut(left_at) {
            if let (Node::Leaf(left, _), Node::Leaf(right, _)) = (&mut *left, &mut right) {
                Arc::make_mut(left).even_out(Arc::make_mut(right));
                bound = right.keys.first().cloned().unwrap_or(bound);
            }
            left.update_siblings(&mut right, deadline);
        }
        self.insert(left_at + 1, bound, right, false);
        true
    }

    /// Rebalances after a removal under the child at `at`. Removes the child if it is empty, and merges it with a
    /// sibling if together they fill at most three quarters of a node.
    fn rebalance(&mut self, at: usize) {
        let len = |at: usize| self.items.get(at).map_or(CAPACITY, Node::len);
        if len(at) == 0 {
            self.remove(at);
            return;
        }
        if len(at) > CAPACITY / 2 {
            return;
        }
        let fit = |left: &usize| len(*left) + len(left + 1) <= CAPACITY * 3 / 4;
        if let Some(left) = at.checked_sub(1).into_iter().chain([at]).find(fit) {
            let (bound, next) = self.remove(left + 1);
            if let Some(node) = self.items.get_mut(left) {
                node.append(bound, next);
            }
        }
    }
}

impl<K, V> Clone for Node<K, V> {
    fn clone(&self) -> Node<K, V> {
        match self {
            Node::Leaf(leaf, schedule) => Node::Leaf(Arc::clone(leaf), *schedule),
            Node::Branch(branch, schedule) => Node::Branch(Arc::clone(branch), *schedule),
        }
    }
}

impl<K, T> Default for Entries<K, T> {
    fn default() -> Entries<K, T> {
        Entries {
            skip: SKIP_MAX,
            heads: ArrayVec::new(),
            keys: ArrayVec::new(),
            items: ArrayVec::new(),
        }
    }
}

impl<K, V> Default for Node<K, V> {
    fn default() -> Node<K, V> {
        Node::Leaf(Arc::new(Entries::default()), Schedule::EMPTY)
    }
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Tree<K, V> {
        Tree {
            root: Node::default(),
            len: 0,
        }
    }
}

impl<K: Headed, V: Clone> FromIterator<(K, V)> for Tree<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Tree<K, V> {
        let mut tree = Tree::default();
        for (key, value) in entries {
            tree.insert(key, value);
        }
        tree
    }
}

impl<K: Headed + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for Tree<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<'a, K: Headed, V: Clone> IntoIterator for &'a Tree<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

type LeafIter<'a, K, V> = std::iter::Zip<slice::Iter<'a, K>, slice::Iter<'a, V>>;

/// An iterator over the entries of a [`Tree`], in key order.
pub struct Iter<'a, K, V> {
    /// The unvisited children of each branch above the current leaf, starting at the root.
    branches: Vec<slice::Iter<'a, Node<K, V>>>,
    leaf: LeafIter<'a, K, V>,
}

impl<K, V> Default for Iter<'_, K, V> {
    fn default() -> Self {
        Iter {
            branches: Vec::new(),
            leaf: [].iter().zip([].iter()),
        }
    }
}

impl<'a, K, V> Iter<'a, K, V> {
    /// Moves to the first leaf under this node.
    fn descend(&mut self, mut node: &'a Node<K, V>) {
        loop {
            match node {
                Node::Branch(branch, _) => {
                    let mut children = branch.items.iter();
                    let Some(first) = children.next() else { return };
                    self.branches.push(children);
                    node = first;
                }
                Node::Leaf(leaf, _) => {
                    self.leaf = leaf.keys.iter().zip(&leaf.items);
                    return;
                }
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(entry);
            }
            match self.branches.last_mut()?.next() {
                Some(node) => self.descend(node),
                None => drop(self.branches.pop()),
            }
        }
    }
}

#[cfg(test)]
impl<K: Headed + fmt::Debug, V: Clone> Tree<K, V> {
    /// Checks the invariants of every node.
    pub fn check(&self) {
        assert_eq!(self.root.check(None, None), (self.len, self.depth()));
    }

    fn depth(&self) -> usize {
        let (mut node, mut depth) = (&self.root, 0);
        while let Node::Branch(branch, _) = node {
            (node, depth) = (&branch.items[0], depth + 1);
        }
        depth
    }
}

#[cfg(test)]
impl<K: Headed + fmt::Debug, V: Clone> Node<K, V> {
    /// Checks that all keys are in `low..high`. Returns the number of entries and the depth.
    fn check(&self, low: Option<&K>, high: Option<&K>) -> (usize, usize) {
        match self {
            Node::Leaf(leaf, _) => {
                leaf.check(0, low, high);
                (leaf.keys.len(), 0)
            }
            Node::Branch(branch, _) => {
                branch.check(1, low, high);
                let mut found = Vec::new();
                for (at, child) in branch.items.iter().enumerate() {
                    let low = if at == 0 { low } else { Some(&branch.keys[at]) };
                    found.push(child.check(low, branch.keys.get(at + 1).or(high)));
                }
                assert!(found.iter().all(|(len, depth)| *len > 0 && *depth == found[0].1));
                (found.iter().map(|(len, _)| len).sum(), found[0].1 + 1)
            }
        }
    }
}

#[cfg(test)]
impl<K: Headed + fmt::Debug, T> Entries<K, T> {
    fn check(&self, from: usize, low: Option<&K>, high: Option<&K>) {
        assert!(self.keys.len() == self.items.len());
        let bounds = low.into_iter().chain(&self.keys[from.min(self.keys.len())..]);
        let ordered: Vec<&K> = bounds.collect();
        assert!(
            ordered.is_sorted()
                && ordered
                    .last()
                    .is_none_or(|last| high.is_none_or(|high| *last < high))
        );
        let heads = self.keys.iter().map(|key| key.head(self.skip));
        assert!(heads.eq(self.heads.iter().copied()));
        assert!(
            self.keys
                .iter()
                .all(|key| key.common(&self.keys[0], self.skip) == self.skip)
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::rng::Rng;

    type Both = (Tree<u64, u64>, BTreeMap<u64, u64>);

    fn compare((tree, model): &Both) {
        tree.check();
        assert!(tree.iter().eq(model) && tree.len() == model.len());
        assert_eq!(
            (tree.first(), tree.last()),
            (model.first_key_value(), model.last_key_value())
        );
    }

    fn step((tree, model): &mut Both, key: u64, value: u64, rng: &mut Rng) {
        match rng.below(10) {
            0..6 => assert_eq!(tree.insert(key, value), model.insert(key, value)),
            6 => assert_eq!(
                tree.get_mut(&key).map(|v| *v += 1),
                model.get_mut(&key).map(|v| *v += 1)
            ),
            _ => assert_eq!(tree.remove(&key), model.remove(&key)),
        }
        assert_eq!(tree.get(&key), model.get(&key));
        let near = key.wrapping_add(rng.below(3)).wrapping_sub(1);
        assert!(tree.iter_from(&near).take(3).eq(model.range(near..).take(3)));
        let several: ArrayVec<u64, 9> = (0..9).map(|n| near.wrapping_add(n)).collect();
        assert!(
            tree.get_many(&several)
                .into_iter()
                .eq(several.iter().map(|key| model.get(key)))
        );
    }

    #[test]
    #[ignore = "slow"]
    fn behaves_like_an_ordered_map_and_leaves_clones_unchanged() {
        for seed in 0..60 {
            let mut rng = Rng::new(seed);
            // Keys with few and with many bytes in common.
            let shift = 8 * rng.below(6);
            let most = 1 << (3 + rng.below(12));
            let (mut both, mut copy) = (Both::default(), Both::default());
            for value in 0..4000 {
                let high = if rng.below(50) == 0 {
                    rng.next_u64()
                } else {
                    0xab << 56
                };
                let key = high ^ rng.below(most) << shift;
                step(&mut both, key, value, &mut rng);
                if rng.below(500) == 0 {
                    compare(&copy);
                    copy = both.clone();
                }
            }
            compare(&both);
            compare(&copy);
            let keys: Vec<u64> = both.1.keys().copied().collect();
            for key in keys {
                assert_eq!(both.0.remove(&key), both.1.remove(&key));
                both.0.check();
            }
            compare(&both);
        }
    }

    #[test]
    fn sequential_inserts_fill_the_nodes() {
        let tree: Tree<u64, ()> = (0..10_000).map(|key| (key, ())).collect();
        tree.check();
        let Node::Branch(root, _) = &tree.root else {
            panic!()
        };
        let Node::Branch(first, _) = &root.items[0] else {
            panic!()
        };
        assert!(first.items.is_full() && first.items.iter().all(|leaf| leaf.len() == CAPACITY));
    }

    fn leaves<V: Clone>(tree: &Tree<u64, V>) -> usize {
        let (mut iter, mut leaves) = (tree.iter(), 0);
        while iter.next().is_some() {
            leaves += usize::from(iter.leaf.len() == 0);
        }
        leaves
    }

    #[test]
    fn random_inserts_fill_the_leaves_to_four_fifths() {
        let mut rng = Rng::new(1);
        let tree: Tree<u64, ()> = (0..20_000).map(|_| (rng.next_u64(), ())).collect();
        tree.check();
        let percent = 100 * tree.len() / (leaves(&tree) * CAPACITY);
        assert!(percent >= 80, "{percent}");
    }

    #[test]
    fn no_insertion_order_leaves_nearly_empty_nodes() {
        let up: Vec<u64> = (0..(CAPACITY * CAPACITY) as u64).collect();
        let down: Vec<u64> = (10_000..20_000).rev().collect();
        let inward = (0..5000).flat_map(|n| [30_000 + n, 50_000 - n]).collect();
        let outward = (0..5000).flat_map(|n| [70_000 - n, 70_001 + n]).collect();
        for order in [[up.clone(), down.clone()], [down, up], [inward, outward]] {
            let tree: Tree<u64, ()> = order.concat().into_iter().map(|key| (key, ())).collect();
            tree.check();
            let most = 4 * tree.len() / CAPACITY;
            assert!(leaves(&tree) < most, "{} for {}", leaves(&tree), tree.len());
        }
    }

    #[test]
    fn removals_leave_nodes_more_than_a_quarter_full() {
        for kept_of_16 in [1, 4, 5, 8] {
            let mut tree: Tree<u64, ()> = (0..10_000).map(|key| (key, ())).collect();
            let mut rng = Rng::new(kept_of_16);
            for key in 0..10_000 {
                if rng.below(16) >= kept_of_16 {
                    assert!(tree.remove(&key).is_some());
                }
            }
            tree.check();
            let most = 4 * tree.len() / CAPACITY;
            assert!(leaves(&tree) < most, "{} for {}", leaves(&tree), tree.len());
        }
    }
}
