//! Reads of a key's metadata.

use crate::kv::commands::prelude::*;

operations! {
    writes {}
    reads {
        12 => BASE Revisions(keys: Vec<Bytes>) in Scope::Keys(keys);
    }
}

impl ReadOp for Revisions<'_> {
    fn execute(&self, store: &Store, _: &User, _: u64) -> Reply {
        Reply::List(self.keys.iter().map(|key| integer(store.revision(key))).collect())
    }
}
