//! The nodes of a sequence's B+ tree. All leaves have the same depth, and only the root may be empty.

use std::ops::Range;

use triomphe::Arc;

use super::block::{Block, Item};
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sort::head;

const CHILDREN_MAX: usize = 32;

/// A subtree, with the summary that lets a search skip it without following a pointer.
#[derive(Clone, Debug)]
pub(super) struct Node {
    len: usize,
    /// The [`head`] of its first item.
    head: u64,
    body: Body,
}

#[derive(Clone, Debug)]
enum Body {
    Leaf(Block),
    Branch(Arc<Vec<Node>>),
}

fn total(nodes: &[Node]) -> usize {
    nodes.iter().map(Node::len).sum()
}

/// Returns the child that holds `index`, or else the last one, and the index within that child. `len` is their total.
fn locate(children: &[Node], len: usize, mut index: usize) -> (usize, usize) {
    if index > len / 2 {
        let mut first = len;
        for (at, child) in children.iter().enumerate().rev() {
            first -= child.len;
            if first <= index {
                return (at, index - first);
            }
        }
    }
    let mut at = 0;
    while let Some([child, _, ..]) = children.get(at..)
        && index >= child.len
    {
        index -= child.len;
        at += 1;
    }
    (at, index)
}

impl Body {
    fn summary(&self) -> (usize, u64) {
        match self {
            Body::Leaf(block) => (block.len(), head(block.item(0))),
            Body::Branch(children) => (total(children), children.first().map_or(0, |first| first.head)),
        }
    }
}

impl Default for Node {
    fn default() -> Node {
        Node::leaf(Block::default())
    }
}

impl Node {
    fn new(body: Body) -> Node {
        let (len, head) = body.summary();
        Node { len, head, body }
    }

    pub(super) fn leaf(block: Block) -> Node {
        Node::new(Body::Leaf(block))
    }

    fn branch(children: Vec<Node>) -> Node {
        Node::new(Body::Branch(Arc::new(children)))
    }

    /// The root of a tree with these nodes, which must have the same depth.
    pub(super) fn root(mut nodes: Vec<Node>) -> Node {
        while nodes.len() > 1 {
            nodes = nodes
                .chunks(CHILDREN_MAX)
                .map(|children| Node::branch(children.to_vec()))
                .collect();
        }
        nodes.pop().unwrap_or_default()
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the block that holds `index`, and the index within it.
    pub(super) fn find(&self, index: usize) -> Option<(&Block, usize)> {
        match &self.body {
            Body::Leaf(block) => (index < block.len()).then_some((block, index)),
            Body::Branch(children) => {
                let (at, index) = locate(children, self.len, index);
                children.get(at)?.find(index)
            }
        }
    }

    /// The total length of the items at those of these indexes that exist.
    pub(super) fn content_bytes(&self, mut range: Range<usize>) -> usize {
        match &self.body {
            _ if range.start >= range.end.min(self.len) => 0,
            Body::Leaf(block) => block.run().span(range).len(),
            Body::Branch(children) => {
                let of_child = |child: &Node| {
                    let bytes = child.content_bytes(range.clone());
                    range = range.start.saturating_sub(child.len)..range.end.saturating_sub(child.len);
                    bytes
                };
                children.iter().map(of_child).sum()
            }
        }
    }

    /// The number of items below `probe` in a sorted subtree, and the next item if it is in the searched block.
    pub(super) fn rank(&self, probe: &[u8]) -> (usize, Option<&[u8]>) {
        let (mut node, mut skipped, head) = (self, 0, head(probe));
        loop {
            let children = match &node.body {
                Body::Leaf(block) => {
                    let rank = block.rank(probe);
                    return (skipped + rank, (rank < block.len()).then(|| block.item(rank)));
                }
                Body::Branch(children) => children,
            };
            // Unlike a binary search, a pass over all children waits for memory only once.
            let count = |count: usize, child: &Node| count + usize::from(child.head < head);
            let (lower, rest) = children.split_at(children.iter().fold(0, count));
            let starts_below = |child: &Node| {
                child.head == head && child.find(0).is_some_and(|(block, _)| block.item(0) < probe)
            };
            let tied = match rest.first() {
                Some(next) if next.head == head => rest.partition_point(starts_below),
                _ => 0,
            };
            let [below @ .., last] = children.split_at(lower.len() + tied).0 else {
                return (skipped, None);
            };
            (node, skipped) = (last, skipped + total(below));
        }
    }

    /// Removes up to `count` items at `index`, and inserts `new` there. It stops at the end of a node.
    pub(super) fn splice_root(&mut self, index: usize, count: usize, new: Option<Item<'_>>) {
        let mut siblings = self.splice(index, count, new);
        if !siblings.is_empty() {
            siblings.insert(0, std::mem::take(self));
            *self = Node::branch(siblings);
        }
        while let Body::Branch(children) = &self.body
            && children.len() < 2
        {
            *self = children.first().cloned().unwrap_or_default();
        }
    }

    /// Returns the nodes that follow this one if it had to be split.
    fn splice(&mut self, index: usize, count: usize, new: Option<Item<'_>>) -> Vec<Node> {
        let siblings = match &mut self.body {
            Body::Leaf(block) => {
                let range = index.min(self.len)..(index + count).min(self.len);
                block.splice(range, new).into_iter().map(Node::leaf).collect()
            }
            Body::Branch(children) => {
                let children = Arc::make_mut(children);
                let (at, index) = locate(children, self.len, index);
                if new.is_none() && index == 0 && remove_whole(children, at, count) {
                    (self.len, self.head) = self.body.summary();
                    return Vec::new();
                }
                let Some(child) = children.get_mut(at) else {
                    return Vec::new();
                };
                let (len, size) = (child.len, child.size());
                let added = child.splice(index, count, new);
                if added.is_empty() && child.size() >= size && child.len > 0 {
                    self.len = self.len + child.len - len;
                    self.head = children.first().map_or(0, |first| first.head);
                    return added;
                }
                rebalance(children, at, added).into_iter().collect()
            }
        };
        (self.len, self.head) = self.body.summary();
        siblings
    }

    /// What decides whether it can be merged with a sibling.
    fn size(&self) -> usize {
        match &self.body {
            Body::Leaf(block) => block.bytes(),
            Body::Branch(children) => children.len(),
        }
    }

    fn merged(&self, next: &Node) -> Option<Node> {
        match (&self.body, &next.body) {
            (Body::Leaf(left), Body::Leaf(right)) => left.merged(right).map(Node::leaf),
            (Body::Branch(left), Body::Branch(right)) if left.len() + right.len() <= CHILDREN_MAX * 3 / 4 => {
                Some(Node::branch([left.as_slice(), right.as_slice()].concat()))
            }
            _ => None,
        }
    }
}

/// Removes the children from `at` on that hold only the next `count` items. Returns whether there were any.
fn remove_whole(children: &mut Vec<Node>, at: usize, mut count: usize) -> bool {
    let is_covered = |child: &&Node| count.checked_sub(child.len).map(|rest| count = rest).is_some();
    let whole = children.iter().skip(at).take_while(is_covered).count();
    if whole > 0 {
        children.drain(at..at + whole);
        rebalance(children, at, Vec::new());
    }
    whole > 0
}

/// Restores the size limits after the child at `at` changed and split off `added`. Returns the excess as a new branch.
fn rebalance(children: &mut Vec<Node>, at: usize, added: Vec<Node>) -> Option<Node> {
    let last = at + added.len();
    if !added.is_empty() {
        children.reserve_exact(added.len());
        children.splice(at + 1..at + 1, added);
    } else if children.get(at).is_some_and(|child| child.len == 0) {
        children.remove(at);
    }
    for at in (at.saturating_sub(1)..=last).rev() {
        if let Some([left, right, ..]) = children.get_mut(at..)
            && let Some(merged) = left.merged(right)
        {
            *left = merged;
            children.remove(at + 1);
        }
    }
    (children.len() > CHILDREN_MAX).then(|| {
        let right = children.split_off(children.len() / 2);
        children.shrink_to_fit();
        Node::branch(right)
    })
}

impl Relocate for Node {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        match &mut self.body {
            Body::Leaf(block) => block.relocate(pass),
            Body::Branch(children) => pass
                .visit(children)
                .into_iter()
                .flatten()
                .for_each(|child| child.relocate(pass)),
        }
    }
}
