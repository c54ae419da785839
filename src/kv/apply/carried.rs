//! Finds by how much a large write would grow the state, so that a leader can reject it.
//!
//! A trial on a copy gives the exact figure. For a write that is too large for that, a count of its arguments favours
//! the write: a command that does not state what it adds is taken to free all of its keys, and zeros, copies and
//! results count nothing. A repeated element counts once, unless there are too many arguments to look them up.
//!
//! The result only decides what is proposed, so it may change between releases without a feature level.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::ops::WriteOp;
use crate::kv::ops::flags::{ADDS_NO_DATA, KEEPS_DATA};
use crate::kv::ops::tally::Tally;
use crate::kv::{Db, DbIndex, Mutation, STEPS_MAX, Scope, TrialBudget};

/// A trial may process a request of up to this size, which takes about as long as encoding its entry.
const TRIED_MAX_BYTES: usize = 32 << 20;

/// The change in the size of each key so far.
#[derive(Default)]
struct Changes {
    keys: BTreeMap<(DbIndex, Bytes), i64>,
    tally: Tally,
    arguments: usize,
}

impl Changes {
    /// Returns `None` if the command may free keys that it does not name.
    fn add(&mut self, db: Db<'_>, op: &dyn WriteOp) -> Option<()> {
        let scope = op.scope();
        if op.has(KEEPS_DATA) || matches!(scope, Scope::Channel { .. }) {
            return Some(());
        }
        let first = scope.keys().next()?;
        // More lookups would stall the leader.
        self.arguments += op.items();
        let may_look_up = self.arguments <= STEPS_MAX;
        if !may_look_up && scope.keys().nth(1).is_some() {
            return None;
        }
        self.tally.select(db.index(), first);
        if op.has(ADDS_NO_DATA) {
            scope.keys().for_each(|key| self.replace(db, key, 0));
        } else if may_look_up && op.is_noop(db) {
            // It stores nothing, as with `NX`.
        } else if let Some(bytes) = may_look_up.then(|| op.added_bytes(db, &mut self.tally)).flatten() {
            *self.keys.entry((db.index(), first.clone())).or_default() += bytes;
        } else if let Scope::Pairs(pairs) = scope {
            (pairs.iter()).for_each(|(key, value)| self.replace(db, key, key.len() + value.len()));
        } else {
            scope.keys().skip(1).for_each(|key| self.replace(db, key, 0));
            let cost = op.cost(db, false);
            let stored_bytes = if cost.copies() { 0 } else { cost.growth };
            self.replace(db, first, stored_bytes.min(op.size_hint()));
        }
        Some(())
    }

    fn replace(&mut self, db: Db<'_>, key: &Bytes, new_bytes: usize) {
        let old_bytes = db.stored(key).map_or(0, |record| key.len() + record.bytes());
        let change = new_bytes as i64 - old_bytes as i64;
        self.keys.insert((db.index(), key.clone()), change);
    }
}

impl Db<'_> {
    /// The net growth from a write without scripts, if it is applied to this state.
    pub(crate) fn carried_growth(self, mutation: &Mutation, budget: &TrialBudget) -> u64 {
        // A trial would skip the commands that name no key.
        let Some(counted) = self.counted_growth(mutation) else {
            return 0;
        };
        let parts = Vec::from_iter(self.locate(mutation.parts()));
        let own_work = mutation.size_hint().min(TRIED_MAX_BYTES);
        let tried = self.trial_growth(&parts, true, budget, own_work);
        tried.map_or(counted, |growth| growth.max(0).cast_unsigned())
    }

    fn counted_growth(self, mutation: &Mutation) -> Option<u64> {
        let mut changes = Changes::default();
        let known = (self.locate(mutation.parts())).try_for_each(|(db, part)| match &*part {
            Mutation::Set(op) => changes.add(db, op),
            Mutation::Op(op) => changes.add(db, &**op),
            Mutation::Transaction { .. } | Mutation::Script(_) => None,
        });
        known.map(|()| changes.keys.values().sum::<i64>().max(0).cast_unsigned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Store, Write};

    #[test]
    fn the_count_is_what_the_arguments_add_and_never_exceeds_the_real_growth() {
        let write = |line| Write::new(Mutation::parse(line), None);
        let mut store = Store::at_latest_level();
        let data = "RPUSH l a b; SADD s aa; ZADD z 1 aa; HSET h f 1234; SET k 1234; XADD x 1-1 f v";
        store.apply_write(1, 1000, &write(data));
        for (line, expected) in [
            ("SET n 123456", 7),
            ("SET k 123456", 2),
            ("SET k 123456 NX", 0),
            ("MSET k 1 n 123456 n 12345", 3),
            ("APPEND k 123", 3),
            ("SETRANGE k 3 123", 2),
            ("SETRANGE k 1000 1", 1),
            ("RPUSH l 123 45; EXPIRE l 99; PUBLISH c 123", 5),
            ("RPUSHX n 123", 0),
            ("SADD s aa bbb", 3),
            ("ZADD z 2 aa 2 bbb", 11),
            ("ZADD z XX 2 aa 2 bbb", 0),
            ("HSET h f 1 g 123456", 4),
            ("XADD x 2-1 f 123", 3),
            ("SADD s bbb bbb; SADD s bbb; SADD n bbb", 6),
            ("ZADD z 1 bbb 2 bbb; ZADD z 3 bbb", 11),
            ("HSET h g 123456 g 12345; HSET h g 1", 2),
            ("SETRANGE k 4 123; SETRANGE k 4 123", 3),
            ("XADD x MAXLEN 2 * f 12345; XADD x MAXLEN 2 * f 12345", 5),
            ("COPY l n", 0),
            ("DEL k; RPUSH l 1234567", 2),
            ("SADD n 123456; DEL n", 0),
            ("SET n 123; RENAME n k", 0),
            ("RPUSH l 1; LTRIM l 1 -1", 0),
            ("SET n 123456; FLUSHDB", 0),
        ] {
            let (write, mut after) = (write(line), store.clone());
            assert_eq!(
                write.db(&store).counted_growth(write.mutation()).unwrap_or(0),
                expected,
                "{line}"
            );
            after.apply_write(2, 1000, &write);
            assert!(expected <= after.bytes().saturating_sub(store.bytes()), "{line}");
        }
    }
}
