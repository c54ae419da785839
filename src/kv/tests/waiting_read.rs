//! A blocking command that only reads, for the tests of a node's waiters.

use bytes::Bytes;

use crate::kv::ops::{Feature, Operation};
use crate::kv::{Blocking, Consumption, Db, Query, Read, Scope, Statement};

/// Waits until a string has this length, and returns it.
#[derive(Debug)]
pub(crate) struct AwaitLength(pub(crate) Bytes, pub(crate) usize);

impl Operation for AwaitLength {
    fn feature(&self) -> Option<Feature> {
        None
    }

    fn scope(&self) -> Scope<'_> {
        Scope::Key(&self.0)
    }

    fn size_hint(&self) -> usize {
        self.0.len()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.1.to_le_bytes().iter().chain(&self.0));
    }
}

impl Blocking for AwaitLength {
    fn sources(&self) -> &[Bytes] {
        std::slice::from_ref(&self.0)
    }

    fn timeout_ms(&self) -> u64 {
        0
    }

    fn available(&self, db: Db<'_>, key: &[u8]) -> u64 {
        (db.length(key) >= self.1).into()
    }

    fn consumes(&self) -> Option<Consumption> {
        None
    }

    fn would_fail(&self, _: Db<'_>) -> bool {
        false
    }

    fn attempt(&self, _: Option<&Bytes>) -> Statement {
        Read::Base(Query::Get(self.0.clone())).into()
    }
}
