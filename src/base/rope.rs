//! A persistent byte string, with O(1) clones and writes that cost what they write.
//!
//! The bytes are in blocks of one size, which are the leaves of a radix tree. A write replaces the blocks that it
//! touches, and copies the branches above them if a clone shares those. The digest is a sum over the blocks, so it is
//! updated with them and depends only on the content.

use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::lock;

/// The length of every block but the last. Stored digests depend on it.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// A branch has up to 16 children.
const FANOUT_BITS: u32 = 4;
const FANOUT: usize = 1 << FANOUT_BITS;

/// A bound on the memory that a write allocates besides its data: a block, and the branches above it.
pub(crate) const WRITE_OVERHEAD_BYTES: usize = BLOCK_BYTES + 4 * FANOUT * size_of::<Node>();

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

#[derive(Clone, Debug, Default)]
pub(crate) struct Rope {
    root: Node,
    /// The number of branches above each block.
    height: u32,
    len: usize,
    digest: u64,
    flat: LatestCopy,
}

/// The latest copy in one piece, while a reader holds it. Many readers then cost one copy.
#[derive(Debug, Default)]
struct LatestCopy(Mutex<Weak<Bytes>>);

impl Clone for LatestCopy {
    /// A rope is cloned to be changed.
    fn clone(&self) -> LatestCopy {
        LatestCopy::default()
    }
}

struct SharedCopy(Arc<Bytes>);

impl AsRef<[u8]> for SharedCopy {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Clone, Debug)]
enum Node {
    Block(Bytes),
    Branch(Arc<Vec<Node>>),
}

impl Default for Node {
    fn default() -> Node {
        Node::Block(Bytes::new())
    }
}

impl Rope {
    /// Shares the allocation of `bytes`.
    pub(crate) fn new(bytes: &Bytes) -> Rope {
        let mut rope = Rope::default();
        for (index, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
            rope.set_block(index, bytes.slice_ref(block));
        }
        rope
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Overwrites or appends bytes. A gap before them is filled with zeros.
    pub(crate) fn write(&mut self, offset: usize, data: &[u8]) {
        self.flat = LatestCopy::default();
        let end = offset + data.len();
        let len = self.len.max(end);
        for index in offset.min(self.len) / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES) {
            let (start, old) = (index * BLOCK_BYTES, self.block(index));
            if old.is_empty() && start + BLOCK_BYTES <= offset {
                self.set_block(index, Bytes::from_static(&ZEROS));
                continue;
            }
            let block_len = BLOCK_BYTES.min(len - start);
            let mut block = Vec::with_capacity(block_len);
            block.extend_from_slice(old);
            block.resize(block_len, 0);
            let targets = block.get_mut(offset.saturating_sub(start)..).unwrap_or_default();
            let sources = data.get(start.saturating_sub(offset)..).unwrap_or_default();
            let common = targets.len().min(sources.len());
            if let (Some(targets), Some(sources)) = (targets.get_mut(..common), sources.get(..common)) {
                targets.copy_from_slice(sources);
            }
            self.set_block(index, block.into());
        }
    }

    /// The content, in order.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len.div_ceil(BLOCK_BYTES)).map(|index| self.block(index))
    }

    /// Copies the part of `range` that exists.
    pub(crate) fn copy(&self, range: Range<usize>) -> Bytes {
        let end = range.end.min(self.len);
        let mut out = Vec::with_capacity(end.saturating_sub(range.start));
        for index in range.start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES) {
            let start = index * BLOCK_BYTES;
            let within = range.start.saturating_sub(start)..BLOCK_BYTES.min(end - start);
            out.extend_from_slice(self.block(index).get(within).unwrap_or_default());
        }
        out.into()
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let latest = lock(&self.flat.0).upgrade();
        let copy = latest.unwrap_or_else(|| Arc::new(self.copy(0..self.len)));
        *lock(&self.flat.0) = Arc::downgrade(&copy);
        Bytes::from_owner(SharedCopy(copy))
    }

    pub(crate) fn equals(&self, other: &[u8]) -> bool {
        self.len == other.len() && self.blocks().eq(other.chunks(BLOCK_BYTES))
    }

    /// The size of the blocks that a later version does not share. Takes time in proportion to the difference.
    pub(crate) fn unshared_bytes(&self, newer: &Rope) -> usize {
        let same_height = (self.height..newer.height).try_fold(&newer.root, |node, _| node.child(0));
        self.root.unshared_bytes(same_height)
    }

    /// Returns an empty block beyond the end.
    pub(crate) fn block(&self, index: usize) -> &[u8] {
        let mut path = (0..self.height).rev().map(|level| branch_of(index, level));
        match path.try_fold(&self.root, |node, at| node.child(at)) {
            Some(Node::Block(block)) if index * BLOCK_BYTES < self.len => block,
            _ => &[],
        }
    }

    /// Replaces a block with one that is at least as long, or adds one after a full last block.
    fn set_block(&mut self, index: usize, block: Bytes) {
        let removed = block_digest(index, self.block(index));
        self.digest = self
            .digest
            .wrapping_sub(removed)
            .wrapping_add(block_digest(index, &block));
        self.len = self.len.max(index * BLOCK_BYTES + block.len());
        if index >> (FANOUT_BITS * self.height) > 0 {
            self.root = Node::Branch(Arc::new(vec![std::mem::take(&mut self.root)]));
            self.height += 1;
        }
        self.root.set(self.height, index, block);
    }
}

impl Node {
    fn child(&self, at: usize) -> Option<&Node> {
        match self {
            Node::Branch(children) => children.get(at),
            Node::Block(_) => None,
        }
    }

    fn set(&mut self, height: u32, index: usize, block: Bytes) {
        let Some(level) = height.checked_sub(1) else {
            *self = Node::Block(block);
            return;
        };
        let mut shared = match std::mem::take(self) {
            Node::Branch(children) => children,
            Node::Block(_) => Arc::default(),
        };
        let (children, at) = (Arc::make_mut(&mut shared), branch_of(index, level));
        children.resize_with(children.len().max(at + 1), Node::default);
        if let Some(child) = children.get_mut(at) {
            child.set(level, index, block);
        }
        *self = Node::Branch(shared);
    }

    fn unshared_bytes(&self, newer: Option<&Node>) -> usize {
        match (self, newer) {
            (Node::Block(old), Some(Node::Block(new))) if old.as_ptr() == new.as_ptr() => 0,
            (Node::Block(old), _) => old.len(),
            (Node::Branch(old), Some(Node::Branch(new))) if Arc::ptr_eq(old, new) => 0,
            (Node::Branch(old), _) => (old.iter().enumerate())
                .map(|(at, child)| child.unshared_bytes(newer.and_then(|new| new.child(at))))
                .sum(),
        }
    }
}

/// The child that leads to a block, in a branch with `level` branches below it.
fn branch_of(index: usize, level: u32) -> usize {
    (index >> (FANOUT_BITS * level)) % FANOUT
}

fn block_digest(index: usize, block: &[u8]) -> u64 {
    match block {
        [] => 0,
        _ => xxh3_64_with_seed(block, index as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn writes_match_a_vector_and_leave_clones_unchanged() {
        let mut rng = Rng::new(1);
        let (mut rope, mut model) = (Rope::default(), Vec::new());
        for step in 1..=120_u8 {
            let (before, model_before) = (rope.clone(), model.clone());
            let offset = match rng.below(4) {
                0 => model.len(),
                1 => rng.below(model.len() as u64 / 4096 + 2) as usize * BLOCK_BYTES,
                _ => rng.below(model.len() as u64 + 20_000) as usize,
            };
            let data = vec![step; [1, 100, BLOCK_BYTES, 9000][rng.below(4) as usize]];
            rope.write(offset, &data);
            model.resize(model.len().max(offset + data.len()), 0);
            model[offset..offset + data.len()].copy_from_slice(&data);
            assert!(rope.equals(&model) && before.equals(&model_before));
            assert_ne!(rope.digest(), before.digest());
            let start = rng.below(model.len() as u64) as usize;
            let end = model.len().min(start + 10_000);
            assert_eq!(rope.copy(start..start + 10_000), model[start..end]);
        }
        assert!(rope.height > 1);
        assert_eq!(rope.digest(), Rope::new(&model.into()).digest());
    }

    #[test]
    fn a_short_write_replaces_only_the_blocks_that_it_touches() {
        let old = Rope::new(&vec![7; 256 * BLOCK_BYTES].into());
        let mut new = old.clone();
        new.write(new.len(), b"grows the tree");
        assert_eq!((old.unshared_bytes(&new), new.height), (0, old.height + 1));
        new.write(100 * BLOCK_BYTES - 1, b"ab");
        assert_eq!(old.unshared_bytes(&new), 2 * BLOCK_BYTES);
    }

    #[test]
    fn the_digest_depends_on_the_order_of_blocks() {
        let digest = |a, b| Rope::new(&[[a; BLOCK_BYTES], [b; BLOCK_BYTES]].concat().into()).digest();
        assert_ne!(digest(1, 2), digest(2, 1));
    }

    #[test]
    fn readers_share_one_copy_until_the_next_write() {
        let mut rope = Rope::new(&Bytes::from(vec![1; 3 * BLOCK_BYTES]));
        let first = rope.to_bytes();
        assert_eq!(rope.to_bytes().as_ptr(), first.as_ptr());
        rope.write(0, &[2]);
        assert_eq!((first[0], rope.to_bytes()[0]), (1, 2));
    }
}
