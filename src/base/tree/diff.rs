//! Measures the memory that one copy of a tree does not share with another.

use triomphe::Arc;

use super::{Headed, Node, Tree};

impl<K: Headed, V: Clone> Tree<K, V> {
    /// Returns the size of the nodes that `other` does not share, plus `heap_bytes` of each entry in them, which is
    /// also given the key's value in `other`. Shared subtrees are skipped, so the time depends on the difference.
    pub(crate) fn unshared_bytes(
        &self,
        other: &Tree<K, V>,
        heap_bytes: impl Fn(&K, &V, Option<&V>) -> usize,
    ) -> usize {
        let (mut bytes, mut pending) = (0, vec![&self.root]);
        while let Some(node) = pending.pop() {
            let Some((first, _)) = node.first().filter(|(first, _)| !other.has_node(node, first)) else {
                continue;
            };
            match node {
                Node::Branch(branch, _) => {
                    bytes += size_of_val(&**branch);
                    pending.extend(&branch.items);
                }
                Node::Leaf(leaf, _) => {
                    bytes += size_of_val(&**leaf);
                    let mut others = other.iter_from(first).peekable();
                    for (key, value) in leaf.iter_from(0) {
                        while others.next_if(|(other, _)| *other < key).is_some() {}
                        let same_key = others.next_if(|(other, _)| *other == key);
                        bytes += heap_bytes(key, value, same_key.map(|(_, value)| value));
                    }
                }
            }
        }
        bytes
    }

    /// Whether `wanted` is on the path to `key`.
    fn has_node(&self, wanted: &Node<K, V>, key: &K) -> bool {
        let mut path = std::iter::successors(Some(&self.root), |node| match node {
            Node::Branch(branch, _) => branch.items.get(branch.child(key)),
            Node::Leaf(..) => None,
        });
        path.any(|node| match (node, wanted) {
            (Node::Branch(a, _), Node::Branch(b, _)) => Arc::ptr_eq(a, b),
            (Node::Leaf(a, _), Node::Leaf(b, _)) => Arc::ptr_eq(a, b),
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn changed_entries_count_once_and_shared_nodes_do_not_count() {
        let old: Tree<u64, u64> = (0..2000).map(|key| (2 * key, 0)).collect();
        let (mut new, mut rng) = (old.clone(), Rng::new(1));
        let nodes = |new: &Tree<u64, u64>| old.unshared_bytes(new, |_, _, _| 0);
        assert_eq!(nodes(&new), 0);
        new.insert(0, 1);
        assert!((1..nodes(&Tree::default()) / 10).contains(&nodes(&new)));
        for round in 0..50 {
            for _ in 0..round {
                new.insert(rng.below(4000), 1);
                new.remove(&rng.below(4000));
            }
            let changed = old
                .iter()
                .filter(|(key, value)| new.get(key) != Some(value))
                .count();
            let measured = old.unshared_bytes(&new, |_, old, new| usize::from(Some(old) != new));
            assert_eq!(measured - nodes(&new), changed);
        }
    }
}
