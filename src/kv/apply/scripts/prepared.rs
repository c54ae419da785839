//! Lets the leader take the state that a script's draft has left, instead of running the script's entry again.
//!
//! The draft has run the entry's commands on the same state, at the same index and time, and has served the waiters.
//! That is all that applying does, unless it rejects the entry or caches its reply, and such entries are applied as
//! usual. A debug build checks this by applying the entry too.

use bytes::Bytes;

use super::effects::decoded_reply;
use crate::base::limits::LARGE_BYTES;
use crate::kv::keyspace::changes::Change;
use crate::kv::{Reply, Store, Write};

/// The result of an entry that is not applied yet.
#[derive(Debug)]
pub(crate) struct Prepared {
    /// The hash of the state before the entry.
    before: u64,
    after: Store,
    reply: Reply,
}

impl Prepared {
    /// `entry` is the encoding of `write`, which a draft has made by changing `before` into `after`.
    pub(crate) fn new(before: &Store, after: Store, write: &Write, entry: &Bytes) -> Option<Prepared> {
        // A large value in the draft's state keeps all arguments of its command alive.
        let effects = (write.mutation.effects()).filter(|effects| effects.writes.longest() < LARGE_BYTES)?;
        if after.applied != before.applied + 1 || write.dedup.is_some() || before.rejection(write).is_some() {
            return None;
        }
        // The reply ends the entry, so its values need no further copy.
        let reply = entry.slice(entry.len().checked_sub(effects.reply.len())?..);
        let prepared = Prepared {
            before: before.hash(),
            reply: after.add_receipt(decoded_reply(reply)),
            after,
        };
        // Applying a larger entry could take memory that the node does not have.
        if cfg!(debug_assertions) && entry.len() <= LARGE_BYTES {
            prepared.assert_equals_applying(before.clone(), entry);
        }
        Some(prepared)
    }

    /// Whether it is the result of an entry that is applied to this state.
    pub(crate) fn follows(&self, store: &Store) -> bool {
        (self.after.applied, self.before) == (store.applied + 1, store.hash())
    }

    /// The state after the entry, and its reply.
    pub(crate) fn into_parts(self) -> (Store, Reply) {
        (self.after, self.reply)
    }

    fn assert_equals_applying(&self, mut store: Store, entry: &Bytes) {
        let reply = store.replay(self.after.applied, entry.clone());
        let counters = |store: &Store| (store.hash(), store.footprint(), store.expired());
        let is_same = |(one, other): (&Change, &Change)| {
            std::mem::discriminant(one) == std::mem::discriminant(other) && one.key() == other.key()
        };
        let (changes, expected) = (self.after.changes(), store.changes());
        let has_same_changes = changes.len() == expected.len() && changes.iter().zip(expected).all(is_same);
        assert!(
            reply.as_ref() == Ok(&self.reply)
                && counters(&self.after) == counters(&store)
                && self.after.messages() == store.messages()
                && (has_same_changes || !self.after.has_events() && !store.has_events()),
            "the draft of entry {} differs from the result of applying it",
            store.applied
        );
    }
}
