//! The settings for eviction, and the entry with which the leader evicts keys. See `state::cache`.

use super::database::SetSettings;
use super::prelude::*;
use super::redelivery::setting_reply;
use crate::kv::{DbSet, Policy};

operations! {
    writes {
        210 => V4("CONFIG SET cache-databases") SetCacheDatabases { databases: DbSet } in Scope::Everything;
        // `chosen_at` is the index of the state in which the leader chose the keys.
        211 => V4("an eviction") EvictKeys { chosen_at: u64, keys: Vec<(DbIndex, Bytes)> }
            in Scope::Internal, ONLY_REMOVES;
        223 => V5("CONFIG SET maxmemory or maxmemory-policy") SetEviction {
            others: SetSettings, policy: Option<Policy>, max_memory_bytes: Option<u64>
        } in Scope::Everything;
        // The same from a node with `limits.max_memory`, whose unit the value keeps.
        219 => V6("CONFIG SET maxmemory") ReplaceMemoryLimit {
            others: SetSettings, policy: Option<Policy>, bytes: u64
        } in Scope::Everything;
        188 => V8("cluster.cache_databases") ConfigureCacheDatabases { databases: DbSet } in Scope::Internal;
    }
    reads {
        // No entry has `true` in the field, which only keeps the encoding. Tag 211 was never logged.
        210 => V4("CONFIG GET cache-databases") GetCacheDatabases { unused: bool } in Scope::Keys(&[]), UNMETERED;
    }
}

impl WriteOp for SetCacheDatabases {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        self.databases
            .iter()
            .try_for_each(|db| store.check_database(db))?;
        store.set_cache(self.databases);
        Ok(Reply::Ok)
    }
}

impl WriteOp for ConfigureCacheDatabases {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().configure_cache(self.databases);
        Ok(Reply::Ok)
    }
}

impl WriteOp for SetEviction {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        set_with_policy(db, &self.others, self.policy, budget, user)?;
        if let Some(bytes) = self.max_memory_bytes {
            db.store_mut().set_max_memory(bytes, false);
        }
        Ok(Reply::Ok)
    }
}

impl WriteOp for ReplaceMemoryLimit {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        set_with_policy(db, &self.others, self.policy, budget, user)?;
        db.store_mut().set_max_memory(self.bytes, true);
        Ok(Reply::Ok)
    }
}

pub(super) fn set_with_policy(
    db: &mut DbMut<'_>,
    others: &SetSettings,
    policy: Option<Policy>,
    budget: &mut Budget,
    user: &User,
) -> Result<(), Error> {
    others.run(db, budget, user)?;
    if let Some(policy) = policy {
        let index = Some(db.read().index()).filter(|_| others.cache.is_none());
        db.store_mut().set_policy(policy, index);
    }
    Ok(())
}

impl ReadOp for GetCacheDatabases {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let databases = db.store().settings.cache.unwrap_or_default();
        Ok(setting_reply("cache-databases", databases.to_string().into()))
    }
}

impl WriteOp for EvictKeys {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        for (index, key) in &self.keys {
            // Entries in between may have changed the setting, swapped the database or written the key.
            if db.read().store().may_evict_from(*index)
                && let Ok(mut db) = db.other(*index)
                && db.get_for_write(key).is_some()
                && db.read().revision(key) <= self.chosen_at
                && db
                    .read()
                    .stored(key)
                    .is_some_and(|record| db.read().store().may_evict(*index, record))
            {
                db.evict(key);
            }
        }
        Ok(Reply::Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Candidates, EventFilter, Excess, Restore, Sources, Store, Write};

    fn apply(store: &mut Store, mutation: impl Into<Mutation>) -> Reply {
        store.apply_write(store.applied() + 1, 1000, &Write::new(mutation.into(), None))
    }

    fn setting(text: &str) -> SetCacheDatabases {
        SetCacheDatabases {
            databases: DbSet::parse(text).unwrap(),
        }
    }

    fn store_with(lines: impl IntoIterator<Item = String>) -> Store {
        let mut store = Store::at_latest_level();
        assert_eq!(apply(&mut store, setting("2 1")), Reply::Ok);
        for line in lines {
            apply(&mut store, Mutation::parse(&line[2..]).in_db(&line[..1]));
        }
        store
    }

    impl Mutation {
        fn in_db(self, number: &str) -> Mutation {
            let db = DbIndex::new(number.parse::<u16>().unwrap()).unwrap();
            let steps = vec![Mutation::from(crate::kv::Select { db }).into(), self.into()];
            Mutation::Transaction {
                watched: Vec::new(),
                steps,
            }
        }
    }

    fn eviction(store: &Store, bytes: u64) -> EvictKeys {
        let excess = Excess {
            counted_bytes: bytes,
            memory_bytes: 0,
        };
        EvictKeys {
            chosen_at: store.applied(),
            keys: store.victims(excess, &Sources::default(), &mut Candidates::default(), |_, _| {
                (0, 0)
            }),
        }
    }

    fn policy(name: &str) -> SetEviction {
        SetEviction {
            others: SetSettings::default(),
            policy: Policy::parse(name),
            max_memory_bytes: None,
        }
    }

    fn numbers(eviction: &EvictKeys) -> Vec<u64> {
        eviction
            .keys
            .iter()
            .map(|(_, key)| str::from_utf8(key).unwrap().parse().unwrap())
            .collect()
    }

    #[test]
    fn under_volatile_ttl_the_earliest_expiries_of_all_caches_go_first_except_the_newest_keys() {
        let expiring = (1000..4000).map(|n| format!("{} SET {n} v EX {}", n % 3, 5000 - n));
        let mut store = store_with(["1 SET 0 v".to_owned()].into_iter().chain(expiring));
        apply(&mut store, policy("volatile-ttl"));
        let victims = numbers(&eviction(&store, 500));
        assert!(
            victims.len() > 50 && victims.iter().all(|n| (3000..3800).contains(n)),
            "{victims:?}"
        );
        assert!(victims.iter().rev().is_sorted());
    }

    #[test]
    fn old_writes_go_first_until_only_the_other_databases_remain() {
        let mut store = store_with((1000..4000).rev().map(|n| format!("{} SET {n} v", n % 3)));
        let first = numbers(&eviction(&store, 500));
        assert!(first.len() > 50 && first.iter().all(|n| *n > 3000), "{first:?}");
        for _ in 0..200 {
            let entry = eviction(&store, u64::MAX);
            apply(&mut store, entry);
        }
        assert_eq!(
            (
                store.len(),
                store.db(DbIndex::ZERO).len(),
                store.cache_counts().evicted
            ),
            (1000, 1000, 2000)
        );
        store.check_keys();
    }

    #[test]
    fn a_key_that_was_just_written_or_read_stays_whatever_its_ttl() {
        let pages = (1000..2000).map(|n| format!("1 SET {n} v EX 3600"));
        let store = store_with(pages.chain(["1 SET 0 lock EX 9".into()]));
        let excess = Excess {
            counted_bytes: 500,
            memory_bytes: 0,
        };
        let keys = store.victims(
            excess,
            &Sources::default(),
            &mut Candidates::default(),
            |_, key| (0, if key < &b"1100"[..] { store.applied() } else { 0 }),
        );
        let victims = numbers(&EvictKeys { chosen_at: 0, keys });
        assert!(
            victims.len() > 50 && victims.iter().all(|n| (1100..1400).contains(n)),
            "{victims:?}"
        );
    }

    #[test]
    fn under_volatile_ttl_a_few_large_new_keys_go_before_many_with_a_longer_ttl() {
        let sessions = (1000..3000).map(|n| format!("1 SET {n} v EX 99999"));
        let pages = (3000..3100).map(|n| format!("1 SET {n} {} EX 60", "v".repeat(10_000)));
        let mut store = store_with(sessions.chain(pages));
        apply(&mut store, policy("volatile-ttl"));
        let victims = numbers(&eviction(&store, 50_000));
        assert!(
            victims.len() == 5 && victims.iter().all(|n| *n >= 3000),
            "{victims:?}"
        );
    }

    #[test]
    fn a_candidate_is_kept_for_the_next_choice_unless_it_is_used_meanwhile() {
        let mut store = store_with((1000..4000).map(|n| format!("1 SET {n} v")));
        let mut candidates = Candidates::default();
        let mut choose = |read_below: &[u8]| {
            apply(&mut store, Mutation::parse("INCR n"));
            let excess = Excess {
                counted_bytes: 1,
                memory_bytes: 0,
            };
            let uses = |_, key: &[u8]| (0, if key < read_below { store.applied() } else { 0 });
            let keys = store.victims(excess, &Sources::default(), &mut candidates, uses);
            numbers(&EvictKeys { chosen_at: 0, keys })[0]
        };
        let chosen = Vec::from_iter((0..200).map(|_| choose(b"")));
        assert!(chosen[50..].iter().all(|n| *n < 1100), "{chosen:?}");
        assert!(choose(b"2000") >= 2000);
    }

    #[test]
    #[ignore = "slow"]
    fn a_volatile_policy_finds_a_few_keys_with_a_ttl_and_evicts_no_other() {
        for name in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"] {
            let ttl = |n: u64| if n.is_multiple_of(500) { " EX 60" } else { "" };
            let keys = (1..=5000).map(|n| format!("1 SET {n} v{}", ttl(n)));
            let mut store =
                store_with(keys.chain(["1 HSET 0 f v", "1 HEXPIRE 0 9 FIELDS 1 f"].map(String::from)));
            apply(&mut store, policy(name));
            assert!(store.cache_bytes() < store.bytes() / 100);
            for _ in 0..20 {
                let entry = eviction(&store, u64::MAX);
                apply(&mut store, entry);
            }
            assert_eq!(
                (store.len(), store.expiring_len(), store.cache_bytes()),
                (4991, 0, 0),
                "{name}"
            );
        }
    }

    #[test]
    fn the_policy_applies_to_the_cache_databases_or_else_to_all() {
        let mut store = Store::at_latest_level();
        for (change, expected) in [
            (Mutation::from(policy("noeviction")), ["noeviction", "noeviction"]),
            (policy("Volatile-LRU").into(), ["volatile-lru", "volatile-lru"]),
            (setting("1").into(), ["noeviction", "volatile-lru"]),
            // An application's own database already has this policy.
            (policy("noeviction").into(), ["noeviction", "volatile-lru"]),
            (
                Mutation::from(policy("noeviction")).in_db("1"),
                ["noeviction", "noeviction"],
            ),
            (setting("1").into(), ["noeviction", "allkeys-lru"]),
            (policy("allkeys-lfu").into(), ["noeviction", "allkeys-lfu"]),
            (setting("").into(), ["noeviction", "noeviction"]),
        ] {
            apply(&mut store, change);
            let mut restore = Restore::new();
            store
                .view()
                .chunks()
                .for_each(|chunk| restore.push(chunk).unwrap());
            let restored = restore.finish().unwrap();
            assert_eq!(
                [0_u16, 1].map(|db| restored.policy_of(DbIndex::new(db).unwrap()).name()),
                expected
            );
        }
    }

    #[test]
    fn a_key_is_evicted_with_an_event_unless_an_entry_in_between_protects_it() {
        for (between, is_evicted) in [
            (Mutation::parse("SET k w"), true),
            (Mutation::parse("SET k w").in_db("1"), false),
            (Mutation::parse("SWAPDB 0 1"), false),
            (setting("2").into(), false),
            (policy("volatile-lru").into(), false),
        ] {
            let mut store = store_with(["0 SET k v", "1 SET k v"].map(String::from));
            store.set_event_filter(EventFilter::parse(b"Ee").unwrap());
            let entry = eviction(&store, 1);
            apply(&mut store, between);
            apply(&mut store, entry);
            assert_eq!(store.len(), 2 - usize::from(is_evicted));
            let channel = store.messages().first().map(|message| message.channel.clone());
            assert_eq!(channel, is_evicted.then(|| "__keyevent@1__:evicted".into()));
        }
    }

    #[test]
    fn the_unit_of_maxmemory_is_hashed_and_kept_in_snapshots() {
        let sums = [false, true].map(|counts_memory| {
            let (mut store, mut restore) = (Store::at_latest_level(), Restore::new());
            store.settings.eviction.max_memory = crate::kv::MaxMemory {
                bytes: 1000,
                counts_memory,
            };
            store
                .view()
                .chunks()
                .for_each(|chunk| restore.push(chunk).unwrap());
            assert_eq!(restore.finish().unwrap().eviction(), store.eviction());
            store.sum()
        });
        assert_ne!(sums[0], sums[1]);
    }

    #[test]
    fn the_setting_is_validated_hashed_and_kept_in_snapshots() {
        assert_eq!(["1,2", "-1", "1024"].map(DbSet::parse), [None; 3]);
        let (mut store, mut restore) = (store_with([]), Restore::new());
        assert_eq!(apply(&mut store, setting("3 16")), DbIndex::out_of_range().into());
        store
            .view()
            .chunks()
            .for_each(|chunk| restore.push(chunk).unwrap());
        assert_eq!(
            restore.finish().unwrap().settings.cache.unwrap().to_string(),
            "1 2"
        );
        assert_ne!(store.sum(), Store::at_latest_level().sum());
        apply(&mut store, setting(""));
        assert_eq!(store.sum(), Store::at_latest_level().sum());
    }
}
