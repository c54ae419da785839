//! Discards a transaction or script in which a command exceeds one of raftline's own limits.
//!
//! A script runs on a copy of the state anyway. A transaction keeps a copy to return to, which makes its writes copy
//! the tree nodes that they change. [`Db::is_within_limits`] spares ordinary small transactions that cost.

use crate::base::limits::VALUE_MAX_BYTES;
use crate::kv::commands::lists::ListPop;
use crate::kv::legacy::rules;
use crate::kv::ops::flags::{BOUND_BY_ARGUMENTS, BOUND_BY_FIELDS, BOUND_BY_KEYS, BOUNDS};
use crate::kv::{Db, DbIndex, Error, Reply, Statement, Store};

/// A byte of arguments takes under 1 KiB of work, so this is an eighth of what an entry's writes may do.
const ARGUMENTS_MAX_BYTES: usize = 1 << 20;

/// Half of what an entry's writes may do.
const OVERWRITTEN_MAX_BYTES: u64 = 4 << 30;

/// A stored byte takes under 1 KiB of work, so this is half of what an entry's reads may do.
const VISITED_MAX_BYTES: usize = 128 << 10;

/// The least that a field and its value add to the size hint of a command.
const FIELD_MIN_BYTES: usize = 6;

impl Db<'_> {
    /// Whether it is certain that no step will exceed a limit, unless the reply is cached. Releases may differ in
    /// which transactions they recognize.
    pub(super) fn is_within_limits(self, steps: &[Statement]) -> bool {
        let (mut arguments, mut overwritten, mut visited) = (0, 0, 0);
        let records_pops = self.store().unconfirmed.patterns().is_some();
        steps.iter().all(|step| {
            let (flags, bytes) = match step {
                // The table of unconfirmed pops can be full.
                Statement::Write(write) if records_pops && write.is::<ListPop>() => return false,
                Statement::Write(write) => (write.flags(), write.size_hint()),
                Statement::Read(read) => (read.op().flags(), read.op().size_hint()),
            };
            // The steps so far may have added all their arguments to any key.
            arguments += bytes;
            let stored = || {
                step.scope()
                    .keys()
                    .map(|key| self.size(key) + arguments)
                    .sum::<usize>()
            };
            match flags & BOUNDS {
                _ if arguments > ARGUMENTS_MAX_BYTES => return false,
                BOUND_BY_ARGUMENTS => {}
                BOUND_BY_FIELDS => {
                    overwritten += stored().min(VALUE_MAX_BYTES) as u64 * (bytes / FIELD_MIN_BYTES) as u64;
                }
                BOUND_BY_KEYS => visited += stored(),
                _ => return false,
            }
            overwritten <= OVERWRITTEN_MAX_BYTES && visited <= VISITED_MAX_BYTES
        })
    }
}

impl Store {
    /// Fails if this reply to a command must discard the transaction or script that it is part of.
    #[inline]
    pub(crate) fn check_step(&self, reply: &Reply) -> Result<(), Error> {
        match reply {
            Reply::Error(error) if rules::rolls_back_at_limits(self.level()) && error.is_own_limit() => {
                Err(error.clone())
            }
            _ => Ok(()),
        }
    }

    /// Returns to an earlier copy from the same entry, with its events. The time spent still counts.
    pub(super) fn roll_back(&mut self, checkpoint: Store) {
        let work = self.written_bytes() - checkpoint.written_bytes();
        *self = checkpoint;
        self.db_mut(DbIndex::ZERO).count_work(work);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::kv::Mutation;
    use crate::kv::{Code, Dedup, FeatureLevel, SetRedeliverKeys, Write};

    fn write(lines: &str) -> Write {
        Write::new(Mutation::parse(lines), None)
    }

    fn apply(store: &mut Store, write: &Write) -> Reply {
        store.apply_write(store.applied() + 1, 0, write)
    }

    fn store() -> Store {
        let (mut store, large) = (Store::at_latest_level(), "x".repeat(1 << 20));
        let data = format!("RPUSH l {large}; SET s {large}; HSET h f {large}; RPUSH q a b; XADD x 1 f v");
        apply(&mut store, &write(&data));
        store
    }

    #[track_caller]
    fn assert_discarded(mut store: Store, write: &Write, reason: &str) {
        let before = store.hash();
        let Reply::Error(error) = apply(&mut store, write) else {
            panic!("committed despite: {reason}")
        };
        assert!(
            error.code != Code::Err && error.to_string().contains(reason),
            "{error}"
        );
        assert_eq!((store.hash(), store.has_events()), (before, false), "{reason}");
        store.check_keys();
    }

    #[test]
    fn a_step_over_any_limit_discards_the_steps_before_and_after_it() {
        let store = store();
        for (steps, reason) in [
            (&*format!("HMGET h{}", " f".repeat(80)), "reply too large"),
            (&["GET s"; 80].join("; "), "too many bytes"),
            (&["LRANGE l 0 -1"; 80].join("; "), "too "),
            (&format!("HSET h{}", " f v".repeat(9000)), "work limit"),
            ("SETRANGE s 67108864 x", "string exceeds"),
            ("MOVE h 1; FLUSHALL; SETBIT s 536870912 1", "bit offset"),
            ("INCRBYFLOAT n 1e30", "a float"),
            ("HINCRBYFLOAT h n 1e30", "a float"),
            ("LCS s s", "LCS"),
            (
                &format!("XGROUP CREATE x {} 0", "g".repeat(70_000)),
                "name of a group",
            ),
        ] {
            let write = write(&format!("LPOP q; PUBLISH c m; {steps}; DEL l"));
            assert_discarded(store.clone(), &write, reason);
        }
    }

    #[test]
    fn a_copy_over_the_memory_limit_keeps_its_source_and_leaves_no_receipt() {
        let (mut store, mut write) = (store(), write("BLPOP q 0; COPY l m; DEL l"));
        apply(
            &mut store,
            &Write::new(SetRedeliverKeys { patterns: "q".into() }.into(), None),
        );
        write.memory_limit = NonZeroU64::new(store.bytes() + 1000);
        assert_discarded(store, &write, "OOM");
    }

    #[test]
    fn a_discarded_transaction_uses_up_no_token_or_sequence_number() {
        let mut store = store();
        apply(&mut store, &write("SESSION OPEN 1000"));
        let (token, session) = ("t".into(), store.applied());
        for dedup in [
            Dedup::Once {
                token,
                window_ms: 1000,
            },
            Dedup::Seq { session, n: 1 },
        ] {
            for (lines, reason) in [
                ("DEL q; LPOP l", "too long to be remembered"),
                ("DEL q; GET s", "too many bytes"),
            ] {
                let write = Write::new(Mutation::parse(lines), Some(dedup.clone()));
                assert_discarded(store.clone(), &write, reason);
            }
        }
    }

    #[test]
    fn errors_that_redis_has_and_limits_at_level_3_fail_only_their_step() {
        for (level, step) in [
            (FeatureLevel::V4, "GET l"),
            (FeatureLevel::V4, "INCRBYFLOAT s 1"),
            (FeatureLevel::V4, "SETRANGE s 536870912 x"),
            (FeatureLevel::V3, "SETRANGE s 67108864 x"),
        ] {
            let mut store = store();
            store.settings.level = level;
            let Reply::List(replies) = apply(&mut store, &write(&format!("{step}; DEL l"))) else {
                panic!("{step}")
            };
            assert!(
                matches!(replies[..], [Reply::Error(_), Reply::Integer(1)]),
                "{step}"
            );
        }
    }

    #[test]
    fn the_transactions_of_job_queues_need_no_copy() {
        let store = store();
        for lines in [
            "SADD queues l; LPUSH l job; LLEN l",
            "ZADD index 1 tag; HSET h tag job; ZREM index tag; HDEL h tag",
            "SETEX result 60 v; PUBLISH result v; INCR n; EXPIRE n 5; GET n",
            "HINCRBY w n 1; LREM q 1 a; XADD x MAXLEN 10 * f v; HGETALL w; RPOP q",
            "ZREMRANGEBYSCORE z 0 5; ZCARD z; ZRANGE z 0 0; ZSCORE z a",
        ] {
            assert!(
                store
                    .db(DbIndex::ZERO)
                    .is_within_limits(Mutation::parse(lines).steps()),
                "{lines}"
            );
        }
    }
}
