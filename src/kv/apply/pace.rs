//! Tells entries that take long to apply from the others, so that a node can apply them in the background.
//!
//! The result only decides where an entry runs, so it may change between releases without a feature level. Work is in
//! the unit of [`Budget`](crate::kv::Budget).

use xxhash_rust::xxh3::xxh3_64;

use crate::base::backoff::Backoff;
use crate::kv::apply::scripts::effects::Effects;
use crate::kv::commands::import::ImportKeys;
use crate::kv::commands::strings::counters::Increment;
use crate::kv::keyspace::Record;
use crate::kv::ops::budget::LOOKUP_BYTES;
use crate::kv::ops::flags::{UNKNOWN_WORK, UNMETERED};
use crate::kv::ops::{Source, WriteOp};
use crate::kv::{Db, Expansion, LogEntry, Mutation, Reply, Scope, Set, Statement, Store, Write};

/// The estimate is usually far too high, so it may exceed the slice by this factor.
const ESTIMATE_FACTOR: u64 = 4;

/// The most work for one stored element: a sorted set has two indexes.
const ELEMENT_WORK: u64 = 2 * LOOKUP_BYTES;

/// The most work for one byte of a command on a collection, whose arguments take at least two bytes each.
const ARGUMENT_BYTE_WORK: u64 = LOOKUP_BYTES / 2;

/// The most work for one byte of a stored collection, whose elements count at least eight bytes each.
const STORED_BYTE_WORK: u64 = ELEMENT_WORK / 8;

/// In a smaller state, no command can replace enough bytes to matter.
const LARGE_STATE_BYTES: u64 = 256 << 20;

/// How much work an entry needs, compared with a slice of the event loop.
#[derive(Debug)]
pub(crate) enum Pace {
    Quick,
    /// Only an attempt could show that it is quick. This is the state after the entry, and its reply.
    Applied(Box<(Store, Reply)>),
    Slow,
}

/// A pessimistic estimate of the work of the steps so far.
#[derive(Default)]
struct Estimate {
    /// The work that no budget can interrupt.
    fixed: u64,
    budgeted: u64,
    /// The work of processing all that the steps have put into collections.
    added: u64,
}

impl Estimate {
    fn add_write(&mut self, db: Db<'_>, write: &Mutation) {
        let (cost, is_first) = (write.cost(db, false), self.fixed == 0);
        let unnamed = db.store().revoked_keys(write) + db.store().flushed_pops(write);
        self.add_keys(write.scope().keys().count() + unnamed);
        self.fixed = self.fixed.saturating_add(cost.processed as u64);
        // The operations of the base level do not pay the budget.
        let op = match write {
            Mutation::Op(op) if !write.is_base() => Some(&**op),
            _ => None,
        };
        let op_bytes = op.map_or(0, |op| op.size_hint());
        let arguments = match write.expansion() {
            Expansion::Unknown => u64::MAX,
            Expansion::Bytes(bytes) => {
                // The size is known, so an attempt would only hold the event loop for a slice before it fails.
                let work = (write.size_hint() as u64).max(bytes.into()) * ARGUMENT_BYTE_WORK;
                self.fixed = self.fixed.saturating_add(work);
                work
            }
            Expansion::None => match write.as_op::<ImportKeys>() {
                Some(import) => import.elements.saturating_mul(ELEMENT_WORK),
                None => op_bytes as u64 * ARGUMENT_BYTE_WORK,
            },
        };
        let moved = (cost.source_bytes as u64).saturating_mul(STORED_BYTE_WORK);
        let (work, added) = match (cost.source, op) {
            // `COPY` shares the value with its source.
            (Source::Copied(_), Some(op)) if !matches!(op.scope(), Scope::KeysAcross(..)) => {
                let work = self.combine(db, op.scope(), is_first).saturating_add(moved);
                (work, work)
            }
            (Source::Edited(work), _) => ((self.added / STORED_BYTE_WORK).saturating_add(work as u64), 0),
            (_, Some(op)) if cost.reach > 0 => (self.reach(db, op, cost.reach, is_first), 0),
            (_, Some(op)) => (self.replace(db, op.scope(), op_bytes), moved),
            _ => (0, moved),
        };
        self.budgeted = self.budgeted.saturating_add(arguments).saturating_add(work);
        self.added = self.added.saturating_add(arguments).saturating_add(added);
    }

    /// Stops once the fixed work exceeds `limit`.
    fn add_effects(&mut self, db: Db<'_>, effects: &Effects, limit: u64) {
        for (db, write) in db.locate(effects.writes.iter()) {
            if self.fixed > limit {
                break;
            }
            self.add_write(db, &write);
        }
    }

    fn add_step(&mut self, db: Db<'_>, step: &Statement) {
        match step {
            Statement::Write(write) => self.add_write(db, write),
            Statement::Read(read) => {
                self.add_keys(read.scope().keys().count());
                if !read.op().has(UNMETERED) {
                    let arguments = read.op().size_hint() as u64 * ARGUMENT_BYTE_WORK;
                    let work = match read.op().has(UNKNOWN_WORK) {
                        true => u64::MAX,
                        false => self.scan(db, read.scope(), u64::MAX),
                    };
                    self.budgeted = self.budgeted.saturating_add(arguments).saturating_add(work);
                }
            }
        }
    }

    fn add_keys(&mut self, keys: usize) {
        self.fixed = self.fixed.saturating_add(keys.max(1) as u64 * LOOKUP_BYTES);
    }

    /// The work of hashing the old values that a command of this size replaces or removes.
    fn replace(&self, db: Db<'_>, scope: Scope<'_>, command_bytes: usize) -> u64 {
        let of_record = |record: &Record| {
            let (bytes, elements) = (record.bytes(), record.elements().max(1));
            bytes.min((bytes / elements).saturating_mul(command_bytes / 2)) as u64
        };
        let keys = scope.keys().filter(|_| db.store().bytes() > LARGE_STATE_BYTES);
        keys.map(|key| db.get(key).map_or(0, of_record))
            .fold(self.added / STORED_BYTE_WORK, u64::saturating_add)
    }

    /// The work of storing a result, if that is computed from named collections. It may look up each element in each.
    fn combine(&self, db: Db<'_>, scope: Scope<'_>, is_first: bool) -> u64 {
        let mut records = scope.keys().filter_map(|key| db.get(key));
        if !is_first || records.any(|record| record.collection().is_none()) {
            return u64::MAX;
        }
        let passes = 1 + scope.keys().count() as u64;
        self.scan(db, scope, u64::MAX).saturating_mul(passes)
    }

    /// The work of a write on the stored elements that it does not name.
    fn reach(&self, db: Db<'_>, op: &dyn WriteOp, reach: u64, is_first: bool) -> u64 {
        let work = self.scan(db, op.scope(), reach);
        // The earlier steps may have added to what it finds.
        let in_state = |reach: u64| reach.saturating_mul(ELEMENT_WORK).saturating_add(self.added);
        op.reach_in(db, is_first)
            .map_or(work, |reach| work.min(in_state(reach)))
    }

    /// The work of processing up to `reach` of the elements in `scope`.
    fn scan(&self, db: Db<'_>, scope: Scope<'_>, reach: u64) -> u64 {
        let of_record = |record: &Record| record.elements() as u64 * ELEMENT_WORK + record.bytes() as u64;
        let stored = scope.keys().map(|key| db.get(key).map_or(0, of_record));
        // A command that names no key finds its keys by a prefix or a pattern.
        let stored = stored.reduce(u64::saturating_add).unwrap_or(u64::MAX);
        stored
            .saturating_add(self.added)
            .min(reach.saturating_mul(ELEMENT_WORK))
    }
}

impl Store {
    /// The most work of forgetting the recorded pops and the offers that this write flushes, in lookups.
    #[inline]
    pub(in crate::kv) fn flushed_pops(&self, write: &Mutation) -> usize {
        let pops = self.unconfirmed.pops();
        let has_offers = !self.waiters.order().is_empty();
        if pops.len() == 0 && !has_offers || !write.flushes() {
            return 0;
        }
        let of_offers = self.waiters.offers_len() + (self.waiters.bytes() / LOOKUP_BYTES) as usize;
        pops.len() + (pops.bytes() / LOOKUP_BYTES) as usize + usize::from(has_offers) * of_offers
    }

    /// Finds out whether the next entry needs much more work than `slice`, and does at most that much to find out.
    #[inline]
    pub(crate) fn pace_with(
        &self,
        attempts: &mut Backoff,
        time_ms: u64,
        entry: &LogEntry,
        slice: u64,
    ) -> Pace {
        let is_single = |write: &&Write| write.mutation().is::<Set>() || write.mutation().is::<Increment>();
        match entry.write().filter(|write| !is_single(write)) {
            None => Pace::Quick,
            Some(write) => self.pace_of_write(attempts, time_ms, write, slice),
        }
    }

    #[cfg(test)]
    pub(crate) fn pace(&self, time_ms: u64, entry: &LogEntry, slice: u64) -> Pace {
        self.pace_with(&mut Backoff::default(), time_ms, entry, slice)
    }

    fn pace_of_write(&self, attempts: &mut Backoff, time_ms: u64, write: &Write, slice: u64) -> Pace {
        let limit = slice.saturating_mul(ESTIMATE_FACTOR);
        let (mut estimate, mut db) = (Estimate::default(), write.db(self));
        match write.mutation() {
            Mutation::Transaction { watched, steps } => {
                estimate.add_keys(watched.len());
                for step in steps {
                    if estimate.fixed > limit {
                        break;
                    }
                    estimate.add_step(db, step);
                    db = step.mutation().map_or(db, |write| db.after(write));
                }
            }
            mutation => match mutation.effects() {
                Some(effects) => estimate.add_effects(db, effects, limit),
                None => estimate.add_write(db, mutation),
            },
        }
        match estimate {
            Estimate { fixed, .. } if fixed > limit => Pace::Slow,
            Estimate { budgeted, .. } if budgeted > limit => {
                let kind = kind_of(write.db(self), write.mutation());
                if attempts.skips(kind) {
                    return Pace::Slow;
                }
                let pace = self.attempt(time_ms, write, slice);
                attempts.record(kind, !matches!(pace, Pace::Slow));
                pace
            }
            Estimate { .. } => Pace::Quick,
        }
    }

    /// Applies a write to a copy. That is slower than in place, because it copies the tree nodes that it changes.
    fn attempt(&self, time_ms: u64, write: &Write, slice: u64) -> Pace {
        let mut next = self.clone();
        next.begin_entry(self.applied + 1, time_ms);
        let mut budget = write.budget(self.work_limit(Some(slice)));
        let reply = next.run_write(write, &mut budget);
        if budget.is_exceeded() {
            Pace::Slow
        } else {
            Pace::Applied(Box::new((next, reply)))
        }
    }
}

/// Identifies writes that are likely to take equally long: a hash of the largest key and of the command that names it.
fn kind_of(db: Db<'_>, mutation: &Mutation) -> u64 {
    let effects = mutation
        .effects()
        .into_iter()
        .flat_map(|effects| effects.writes.parsed());
    let writes = effects
        .chain([mutation])
        .map(|write| (write.scope(), write.feature()));
    let steps = mutation
        .steps()
        .iter()
        .map(|step| (step.scope(), step.mutation().and_then(Mutation::feature)));
    let keys = writes
        .chain(steps)
        .flat_map(|(scope, feature)| scope.keys().map(move |key| (key, feature)));
    keys.max_by_key(|(key, _)| db.get(key).map(Record::bytes))
        .map_or(0, |(key, feature)| {
            xxh3_64(key) ^ xxh3_64(feature.map_or("", |feature| feature.name).as_bytes())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: u64 = 256 << 10;

    fn entry(line: &str) -> LogEntry {
        LogEntry::Write(Write::new(Mutation::parse(line), None))
    }

    fn store() -> Store {
        let mut store = Store::at_latest_level();
        let members: String = (0..3000).map(|n| format!(" {n} {n}")).collect();
        let keys: String = (0..500).map(|n| format!(" k/{n} v")).collect();
        let data = format!("ZADD z{members}; SADD s{members}; RPUSH l{members}; ZADD small 1 a; MSET{keys}");
        let data = format!("{data}; HSET h f {}", "v".repeat(100_000));
        store.apply_entry(1, 1000, &entry(&data));
        store
    }

    #[test]
    fn commands_on_a_few_elements_of_a_large_collection_are_quick() {
        let store = store();
        for line in [
            "ZADD z 1 a",
            "LPOP l 10",
            "ZREMRANGEBYSCORE z 1 5; ZADD z 1 a; ZREMRANGEBYRANK z 0 -3001",
            "LPUSH l a; LTRIM l 0 5999",
            "LREM l -1 2",
            "BLMOVE l m LEFT RIGHT 0",
            "COPY z y",
            "ZUNIONSTORE y 2 small small",
            "SORT small ALPHA STORE m",
            "SETBIT b 100000 1; PFADD p a",
            "DEL z l s",
            "ZPOPMIN z; SPOP s; RPUSH l a; ZREMRANGEBYSCORE small 0 5; ZCARD small",
        ] {
            assert!(
                matches!(store.pace(1000, &entry(line), SLICE), Pace::Quick),
                "{line}"
            );
        }
    }

    #[test]
    fn no_command_does_more_than_a_slice_of_work_on_the_event_loop() {
        let store = store();
        let many = |text: &str| text.repeat(2000);
        for line in [
            "ZREMRANGEBYSCORE z 1 +inf",
            "ZPOPMAX z 2000",
            "ZMPOP 1 z MIN COUNT 2000",
            "BZMPOP 0 1 z MIN COUNT 2000",
            "SPOP s 2000",
            "LPOP l 5000",
            "LMPOP 1 l LEFT COUNT 5000",
            "LTRIM l 0 0",
            "ZPOPMIN z; ZREMRANGEBYRANK z -2000 2000",
            "LREM l 0 absent",
            "LINSERT l BEFORE absent a",
            "ZRANGESTORE y z 0 -1",
            "ZUNIONSTORE y 2 z s",
            "SINTERSTORE t s s",
            "SORT l STORE m",
            "DELPREFIX k/",
            "SETBIT b 100000000 1",
            "SETRANGE b 300000 x; DELEX b IFDEQ 0123456789abcdef; BITCOUNT absent",
            "SETRANGE b 200000 x; BITOP NOT c b",
            "SETRANGE b 200000 x; BITCOUNT b; BITPOS b 1",
            "SETRANGE b 2000 x; LCS b b",
            "GEOSEARCHSTORE y z FROMMEMBER 1 BYRADIUS 100 km COUNT 1",
            &format!("PFADD p a{}", "; PFMERGE q p".repeat(20)),
            "SET a b; ZRANGE z 0 -1",
            "SET a b; KEYS *a*b*c*d*e*f*g*h*i*j*k*l*m*n*o*p*",
            "COPY z y; ZREMRANGEBYRANK y 1 -1",
            "RENAME l m; LTRIM m 0 0",
            &format!("SET a b{}", "; COPY h c REPLACE; HDEL c f".repeat(20)),
            &format!("SADD t{}", many(" a")),
            &format!("DEL{}", many(" a")),
            &format!("SET a b{}", many("; GET a")),
        ] {
            assert!(
                matches!(store.pace(1000, &entry(line), SLICE), Pace::Slow),
                "{line:.60}"
            );
        }
    }

    #[test]
    fn attempts_that_keep_failing_are_skipped_for_that_command_and_key() {
        let (store, mut attempts) = (store(), Backoff::default());
        let mut is_slow = |line| {
            matches!(
                store.pace_with(&mut attempts, 1000, &entry(line), SLICE),
                Pace::Slow
            )
        };
        assert!((0..3).all(|_| is_slow("LINSERT l BEFORE absent a")));
        assert!(!is_slow("ZRANGESTORE y z 0 1"));
        assert_eq!(
            [(); 4].map(|()| is_slow("LINSERT l BEFORE 2 a")),
            [true, true, false, false]
        );
    }

    #[test]
    fn an_attempt_that_succeeds_equals_the_entry() {
        let store = store();
        for line in [
            "LINSERT l BEFORE 2 a",
            "LREM l 1 2; ZRANGE z 0 3",
            "DELPREFIX k/49",
        ] {
            let (entry, mut expected) = (entry(line), store.clone());
            let Pace::Applied(applied) = store.pace(2000, &entry, SLICE) else {
                panic!("{line}")
            };
            let (next, reply) = *applied;
            assert_eq!(reply, expected.apply_entry(2, 2000, &entry));
            assert_eq!((next.applied(), next.hash()), (2, expected.hash()));
        }
    }
}
