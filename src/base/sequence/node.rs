//! The nodes of a sequence's B+ tree. All leaves have the same depth, and only the root may be empty.

use triomphe::Arc;

use super::block::{Block, Item};
use crate::base::defragment::{Defragmenter, Relocate};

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

/// The first eight bytes, padded with zeros. Items with different heads are ordered like their heads.
fn head(item: &[u8]) -> u64 {
    let bytes = item.first_chunk().copied().unwrap_or_else(|| {
        let mut bytes = [0; 8];
        bytes.iter_mut().zip(item).for_each(|(to, byte)| *to = *byte);
        bytes
    });
    u64::from_be_bytes(bytes)
}

fn total(nodes: &[Node]) -> usize {
    nodes.iter().map(Node::len).sum()
}

/// Returns the child that holds `index`, or else the last one, and the index within that child.
fn locate(children: &[Node], mut index: usize) -> (usize, usize) {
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

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the block that holds `index`, and the index within it.
    pub(super) fn find(&self, index: usize) -> Option<(&Block, usize)> {
        match &self.body {
            Body::Leaf(block) => (index < block.len()).then_some((block, index)),
            Body::Branch(children) => {
                let (at, index) = locate(children, index);
                children.get(at)?.find(index)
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

    /// Removes up to `count` items at `index`, stopping at the end of their block, and inserts `new` there.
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
                let (at, index) = locate(children, index);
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
