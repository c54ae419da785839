//! Whether a write adds data. A leader asks when its memory or the disks are full.
//!
//! The result only decides what is proposed, so it may change between releases without a feature level.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::kv::apply::scripts::effects::Effects;
use crate::kv::commands::strings::SetRange;
use crate::kv::ops::Operation;
use crate::kv::ops::flags::{
    ADDS_NO_DATA, ADDS_RECORDS, CREATES_NO_KEY, KEEPS_DATA, ONLY_REMOVES, OpFlags, REPLACES_KEYS,
    RETURNS_VALUES,
};
use crate::kv::{Budget, Db, Mutation, STEPS_MAX, Scope, Statement, User};

/// The work of all trial runs that share a [`TrialBudget`], in the unit of [`Budget`]: about 4,000
/// elements, or a few milliseconds.
const TRIAL_WORK_BYTES: usize = 4 << 20;

/// What a trial run pays for each step or key.
const KEY_WORK_BYTES: usize = 1024;

/// The largest entry that a full disk admits for its net effect. The log has to hold all that it carries.
const RELEASE_MAX_BYTES: usize = 16 << 10;

/// The most that a script may add for the jobs that it takes.
const JOB_GROWTH_MAX_BYTES: u64 = 64 << 10;

/// What a write does to the amount of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Impact {
    /// It removes or moves data, or changes its expiry. The state grows by at most the names of new keys, and
    /// by the pending lists of streams.
    Rearranges { name_bytes: u64 },
    /// It overwrites data, and the state does not grow.
    Replaces,
    /// A script takes a job from a queue, and adds a little for its lock and its status.
    TakesJob,
    /// It adds data, or is too large to try.
    Adds,
}

/// The work that trial runs have done so far. Without budget, a write that needs a trial counts as [`Impact::Adds`].
#[derive(Debug, Default)]
pub(crate) struct TrialBudget(AtomicUsize);

impl TrialBudget {
    fn left(&self) -> usize {
        TRIAL_WORK_BYTES - self.0.load(Relaxed)
    }

    fn leave(&self, work: usize) {
        self.0.store(TRIAL_WORK_BYTES - work, Relaxed);
    }
}

impl Mutation {
    /// Whether any of its commands may add pending entries to a stream or expiries to a hash.
    pub(crate) fn adds_records(&self) -> bool {
        self.any_part_has(ADDS_RECORDS)
    }

    /// Whether its growth in the current state is known without a trial.
    pub(crate) fn has_known_growth(&self) -> bool {
        self.carries_all() || self.has(REPLACES_KEYS)
    }

    /// Whether it only deletes data or schedules its deletion. Such writes are admitted on a full disk.
    pub(crate) fn only_removes(&self) -> bool {
        // The script that releases a lock may also count down or wake a waiter, so its net effect is enough.
        match self.effects() {
            Some(effects) => {
                effects.growth < 0 && effects.size_hint() <= RELEASE_MAX_BYTES
                    || effects.writes.all_have(ONLY_REMOVES)
            }
            None => self.parts().all(|part| part.has(ONLY_REMOVES)),
        }
    }

    /// Its effects, if they have so many commands that decoding them or looking up their keys would stall the leader.
    pub(super) fn long_effects(&self) -> Option<&Effects> {
        self.effects().filter(|effects| effects.writes.len() > STEPS_MAX)
    }

    /// Whether it removes or moves elements, and returns them.
    pub(super) fn pops(&self) -> bool {
        self.has(ADDS_NO_DATA | RETURNS_VALUES) && !self.has(KEEPS_DATA)
    }

    /// The write commands of a transaction or a script's effects; otherwise the mutation itself.
    pub(super) fn parts(&self) -> impl Iterator<Item = Cow<'_, Mutation>> {
        let (writes, rest) = match (self, self.effects()) {
            (Mutation::Transaction { .. }, _) => Default::default(),
            (_, Some(effects)) => (effects.writes.parsed(), effects.writes.rest()),
            _ => (std::slice::from_ref(self), Default::default()),
        };
        let parsed = self.steps().iter().filter_map(Statement::mutation).chain(writes);
        parsed.map(Cow::Borrowed).chain(rest.map(Cow::Owned))
    }

    /// Whether one of its parts has this flag, which is a single bit.
    #[inline]
    pub(super) fn any_part_has(&self, flags: OpFlags) -> bool {
        match (self, self.effects()) {
            (Mutation::Transaction { steps, .. }, _) => {
                let mut writes = steps.iter().filter_map(Statement::mutation);
                writes.any(|write| write.has(flags))
            }
            (_, Some(effects)) => effects.writes.any_has(flags),
            _ => self.has(flags),
        }
    }
}

impl Db<'_> {
    /// Classifies a write. `is_next` is as for [`Mutation::growth`]. Without it, writes in flight can change the
    /// outcome, but by no more than the bytes that this write carries.
    pub(crate) fn impact(self, mutation: &Mutation, is_next: bool, budget: &TrialBudget) -> Impact {
        // A script is judged later, by its effects.
        if mutation.needs_evaluation() {
            return Impact::Rearranges { name_bytes: 0 };
        }
        if let Some(effects) = mutation.long_effects() {
            return Impact::Rearranges {
                name_bytes: effects.growth.max(0).cast_unsigned(),
            };
        }
        let parts = || self.locate(mutation.parts());
        if parts().all(|(_, part)| part.has(ADDS_NO_DATA)) {
            let name_bytes = self.new_name_bytes(mutation);
            return Impact::Rearranges { name_bytes };
        }
        let growth = match mutation.effects() {
            Some(effects) => Some(effects.growth),
            None => self.trial_growth(&Vec::from_iter(parts()), is_next, budget, 0),
        };
        let Some(name_bytes) = growth.map(|growth| growth.max(0).cast_unsigned()) else {
            return Impact::Adds;
        };
        // A move can also be spelled as a pop and a push.
        let takes_data = parts().any(|(db, part)| part.has(ADDS_NO_DATA) && part.finds_keys(db));
        let has_pop = mutation.effects().is_some_and(|effects| effects.has_pop);
        match name_bytes {
            _ if takes_data && name_bytes <= self.new_name_bytes(mutation) => {
                Impact::Rearranges { name_bytes }
            }
            0 => Impact::Replaces,
            ..=JOB_GROWTH_MAX_BYTES if takes_data && has_pop => Impact::TakesJob,
            _ => Impact::Adds,
        }
    }

    /// Whether a write removes or moves data, and needs little space in the log for anything else.
    pub(crate) fn is_rearranged_by(self, mutation: &Mutation, budget: &TrialBudget) -> bool {
        if let Some(effects) = mutation.long_effects() {
            return effects.writes.carried_bytes() <= RELEASE_MAX_BYTES;
        }
        let parts = || self.locate(mutation.parts()).map(|(_, part)| part);
        let mut carriers = parts().filter(|part| !part.has(ADDS_NO_DATA));
        let take = |left: usize, part: Cow<'_, Mutation>| left.checked_sub(part.size_hint());
        mutation.has_script()
            || (carriers.try_fold(RELEASE_MAX_BYTES, take).is_some()
                && parts().any(|part| part.has(ADDS_NO_DATA))
                && matches!(self.impact(mutation, false, budget), Impact::Rearranges { .. }))
    }

    /// The total size of the keys and other names that a write may create.
    fn new_name_bytes(self, mutation: &Mutation) -> u64 {
        let (mut absent, mut bytes) = (BTreeSet::new(), 0);
        for (db, part) in self.locate(mutation.parts()) {
            for key in part.scope().keys().filter(|_| !part.has(CREATES_NO_KEY)) {
                if db.get(key).is_none() && absent.insert((db.index(), key.clone())) {
                    bytes += key.len();
                }
            }
            if part.has(KEEPS_DATA) {
                bytes += part.cost(db, false).name_bytes;
            }
        }
        bytes as u64
    }

    /// Runs the writes on a copy of the state and returns its growth, or `None` if they cannot be tried.
    /// `own_work` is allowed besides the budget.
    pub(super) fn trial_growth(
        self,
        parts: &[(Db<'_>, Cow<'_, Mutation>)],
        is_next: bool,
        budget: &TrialBudget,
        own_work: usize,
    ) -> Option<i64> {
        let (store, mut work) = (self.store(), budget.left() + own_work);
        for (db, part) in parts {
            let cost = part.cost(*db, false);
            let writes_more_than_it_carries = cost.copies() || part.is::<SetRange>();
            let keys = part.scope().keys().count();
            work = work.checked_sub(cost.processed + keys.max(1) * KEY_WORK_BYTES)?;
            // The trial would skip `SWAPDB`, which changes what the later steps find.
            if matches!(part.scope(), Scope::Databases(..)) {
                return None;
            }
            // A copy names no key if it finds its sources by a pattern.
            if (writes_more_than_it_carries && (!is_next || keys == 0))
                || part.validation_error(self.store().size_limits()).is_some()
            {
                return None;
            }
        }
        let mut copy = store.clone();
        copy.begin_entry(store.applied + 1, store.time_ms);
        let trial = &mut Budget::new(work, usize::MAX, 0);
        // Any other command that names no key adds no data, and may delete more than the budget allows.
        for (db, part) in parts
            .iter()
            .filter(|(_, part)| part.scope().keys().next().is_some())
        {
            part.execute(&mut copy.db_mut(db.index()), trial, &User::ANONYMOUS);
        }
        budget.leave(budget.left().min(work - trial.work_done() as usize));
        let growth = copy.bytes().cast_signed() - store.bytes().cast_signed();
        (!trial.is_exceeded()).then_some(growth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Write;
    use crate::kv::{DbIndex, Store};

    fn store() -> Store {
        let mut store = Store::at_latest_level();
        let data = "RPUSH list a b c; SADD set a b; ZADD zset 1 a 2 b; HSET hash f 10; SET string value";
        store.apply_write(1, 1000, &Write::new(Mutation::parse(data), None));
        store
    }

    #[test]
    fn writes_are_classified_by_their_net_effect() {
        let store = store();
        let rearranges = |name_bytes| Impact::Rearranges { name_bytes };
        for (line, impact) in [
            ("LMOVE list list LEFT RIGHT", rearranges(0)),
            ("BRPOPLPUSH list new 1", rearranges(3)),
            ("SMOVE set new a; SMOVE set new b", rearranges(3)),
            ("PERSIST string; GETEX string PERSIST; DEL absent", rearranges(0)),
            ("ZREM zset a; LPUSH list a", rearranges(0)),
            ("LPOP list; RPUSH new a; PUBLISH channel a", rearranges(3)),
            ("HSET hash f 20", Impact::Replaces),
            (
                "HINCRBY hash f 1; ZADD zset 5 a; SADD set a; LSET list 0 x",
                Impact::Replaces,
            ),
            ("SINTERSTORE set set absent", Impact::Replaces),
            ("HINCRBY hash f 90", Impact::Adds),
            ("LPOP list; RPUSH new longer", Impact::Adds),
            ("LMOVE list new LEFT LEFT; SET k v", Impact::Adds),
            ("DEL absent; SET k ", Impact::Adds),
            ("COPY list new", Impact::Adds),
            ("SORT list BY nosort GET s* STORE new", Impact::Adds),
        ] {
            assert_eq!(
                store
                    .db(DbIndex::ZERO)
                    .impact(&Mutation::parse(line), true, &TrialBudget::default()),
                impact,
                "{line}"
            );
        }
    }

    #[test]
    fn trials_share_their_budget() {
        let (store, budget, write) = (
            store(),
            TrialBudget::default(),
            Mutation::parse("SINTERSTORE set set"),
        );
        let is_tried = |_: &u32| store.db(DbIndex::ZERO).impact(&write, true, &budget) == Impact::Replaces;
        let tried = (0..10_000).take_while(is_tried).count();
        assert!((100..4096).contains(&tried), "{tried}");
    }

    #[test]
    fn a_write_that_is_large_or_depends_on_writes_in_flight_is_not_tried() {
        let store = store();
        for line in ["SETRANGE string 1 x", "SINTERSTORE set set"] {
            assert_eq!(
                store
                    .db(DbIndex::ZERO)
                    .impact(&Mutation::parse(line), true, &TrialBudget::default()),
                Impact::Replaces
            );
            assert_eq!(
                store
                    .db(DbIndex::ZERO)
                    .impact(&Mutation::parse(line), false, &TrialBudget::default()),
                Impact::Adds
            );
        }
        let large = format!("SADD set{}", " a".repeat(5000));
        assert_eq!(
            store
                .db(DbIndex::ZERO)
                .impact(&Mutation::parse(&large), true, &TrialBudget::default()),
            Impact::Adds
        );
    }
}
