//! Builds a sequence from its first item to its last in O(n), where inserting each item would copy a block.

use super::Sequence;
use super::block::Packer;
use super::node::Node;

#[derive(Debug, Default)]
pub(crate) struct Builder {
    leaves: Vec<Node>,
    packer: Packer,
}

impl Builder {
    /// Appends an item.
    #[inline]
    pub(crate) fn push(&mut self, item: &[u8]) {
        if let Some(block) = self.packer.push(item) {
            self.leaves.push(Node::leaf(block));
        }
    }

    pub(crate) fn finish(mut self) -> Sequence {
        self.leaves.extend(self.packer.take().map(Node::leaf));
        Sequence {
            root: Node::root(self.leaves),
        }
    }
}
