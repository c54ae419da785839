//! Shows a [`Defragmenter`] the leaves of a tree, and the blocks of their keys and values.

use std::slice;

use triomphe::Arc;

use super::{Headed, Node, Tree};
use crate::base::defragment::{Defragmenter, Relocate};

/// Adjacent leaves, and the lower bound of the leaf after them.
type Siblings<'a, K, V> = (&'a mut [Node<K, V>], Option<K>);

impl<K: Headed, V: Clone> Tree<K, V> {
    /// Visits the entries from the key `from` on, or from the first for `None`, until the pass has spent its budget.
    /// Returns `true` at the end of the tree, or at a branch that a clone shares, and otherwise advances `from`.
    pub(crate) fn relocate(&mut self, pass: &mut Defragmenter, from: &mut Option<K>) -> bool
    where
        K: Relocate,
        V: Relocate,
    {
        loop {
            let Some((siblings, next)) = self.siblings_mut(from.as_ref()) else {
                pass.is_partial = true;
                return true;
            };
            for node in siblings {
                let Node::Leaf(leaf, _) = node else { continue };
                let start = from.as_ref().map_or(0, |key| leaf.lower_bound(key));
                for at in start..leaf.keys.len() {
                    let is_spent = pass.budget == 0;
                    let entries = match at {
                        _ if is_spent => None,
                        0 => pass.visit(leaf),
                        _ => Arc::get_mut(leaf),
                    };
                    if let Some(entries) = entries {
                        entries
                            .keys
                            .get_mut(at)
                            .into_iter()
                            .for_each(|key| key.relocate(pass));
                        entries
                            .items
                            .get_mut(at)
                            .into_iter()
                            .for_each(|value| value.relocate(pass));
                    }
                    if is_spent || std::mem::take(&mut pass.has_skipped) {
                        *from = leaf.keys.get(at).cloned();
                        return false;
                    }
                    pass.budget = pass.budget.saturating_sub(1);
                }
            }
            *from = next;
            if from.is_none() {
                return true;
            }
        }
    }

    /// The leaves under the lowest branch on the path to `key`. Returns `None` if a clone shares that path.
    fn siblings_mut(&mut self, key: Option<&K>) -> Option<Siblings<'_, K, V>> {
        let (mut nodes, mut at, mut next) = (slice::from_mut(&mut self.root), 0, None);
        while let Some(Node::Branch(..)) = nodes.first() {
            let Node::Branch(branch, _) = nodes.get_mut(at)? else {
                return None;
            };
            let branch = Arc::get_mut(branch)?;
            at = key.map_or(0, |key| branch.child(key));
            if let Some(Node::Branch(..)) = branch.items.first() {
                next = branch.keys.get(at + 1).cloned().or(next);
            }
            nodes = branch.items.as_mut_slice();
        }
        Some((nodes, next))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::rng::Rng;

    type Numbers = Tree<u64, Arc<[u8]>>;

    impl Relocate for u64 {
        fn relocate(&mut self, _: &mut Defragmenter) {}
    }

    fn value(number: u64) -> Arc<[u8]> {
        Arc::from(number.to_le_bytes().as_slice())
    }

    fn visit_all(pass: &mut Defragmenter, tree: &mut Numbers, mut between: impl FnMut(&mut Numbers)) {
        let mut from = None;
        pass.budget = 50;
        while !tree.relocate(pass, &mut from) {
            between(tree);
            pass.budget = 50;
        }
    }

    /// A pass that empties every page of the tree.
    fn emptying(tree: &mut Numbers) -> Defragmenter {
        let mut pass = Defragmenter::default();
        visit_all(&mut pass, tree, |_| {});
        pass.empty_all_pages();
        pass
    }

    #[test]
    fn every_leaf_and_value_is_counted_once_and_leaves_a_sparse_page() {
        for len in [27, 28, 25_000] {
            let mut tree: Numbers = (0..len).map(|key| (key, value(key))).collect();
            let addresses = |tree: &Numbers| Vec::from_iter(tree.iter().map(|(_, value)| value[..].as_ptr()));
            let (mut pass, before) = (emptying(&mut tree), addresses(&tree));
            assert_eq!(
                pass.blocks() as u64,
                len + len.div_ceil(super::super::CAPACITY as u64)
            );
            visit_all(&mut pass, &mut tree, |_| {});
            assert!(before.iter().zip(addresses(&tree)).all(|(old, new)| *old != new));
            assert!(!pass.is_partial && !pass.end_round() && !pass.release(usize::MAX));
            assert!(tree.iter().all(|(key, own)| *own == value(*key)));
        }
    }

    #[test]
    fn writes_and_clones_between_steps_are_unaffected() {
        let mut rng = Rng::new(1);
        let mut tree: Numbers = (0..5000).map(|key| (2 * key, value(key))).collect();
        let mut model: BTreeMap<_, _> = (0..5000).map(|key| (2 * key, value(key))).collect();
        let mut pass = emptying(&mut tree);
        let mut clone = Some((tree.clone(), model.clone()));
        for round in 0..20 {
            if let Some((clone, content)) = clone.take_if(|_| round == 10) {
                assert!(clone.iter().eq(&content));
            }
            let mut write = |tree: &mut Numbers| {
                let (new, old) = (rng.below(10_000), rng.below(10_000));
                assert_eq!(tree.insert(new, value(old)), model.insert(new, value(old)));
                assert_eq!(tree.remove(&old), model.remove(&old));
            };
            (0..10).for_each(|_| write(&mut tree));
            visit_all(&mut pass, &mut tree, write);
        }
        assert!(pass.is_partial);
        tree.check();
        assert!(tree.iter().eq(&model));
    }
}
