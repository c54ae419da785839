//! A pass that moves the keys and values of all databases together in memory. It changes no state.

use std::fmt;

use crate::base::defragment::Defragmenter;
use crate::kv::keyspace::key::Key;
use crate::kv::{DbIndex, Store};

/// The blocks that one step visits, moves or frees, which takes about a millisecond.
const STEP_BLOCKS: usize = 8192;

/// The progress of a pass. The store may change, or be replaced, between its steps.
pub(crate) struct Defragmentation {
    blocks: Defragmenter,
    /// The database and the key at which the next step starts; `None` once only freeing remains.
    position: Option<(DbIndex, Option<Key>)>,
}

impl Defragmentation {
    pub(crate) fn new() -> Defragmentation {
        Defragmentation {
            blocks: Defragmenter::default(),
            position: Some((DbIndex::ZERO, None)),
        }
    }

    /// Returns whether more steps remain.
    pub(crate) fn step(&mut self, store: &mut Store) -> bool {
        self.blocks.budget = STEP_BLOCKS;
        while let Some((db, from)) = self.position.as_mut().filter(|_| !self.blocks.is_futile()) {
            let keys = store.databases.existing_mut(*db);
            if keys.is_some_and(|keys| !keys.defragment(&mut self.blocks, from)) {
                return true;
            }
            let next = store.databases.after(*db);
            let next = next.or_else(|| self.blocks.end_round().then_some(DbIndex::ZERO));
            self.position = next.map(|db| (db, None));
        }
        self.blocks.release(STEP_BLOCKS)
    }

    /// Whether a copy of the state kept the pass from visiting all keys.
    pub(crate) fn is_partial(&self) -> bool {
        self.blocks.is_partial
    }
}

impl fmt::Debug for Defragmentation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Defragmentation").finish_non_exhaustive()
    }
}
