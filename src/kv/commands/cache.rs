//! The setting `cache-databases`, and the entry with which the leader evicts their keys. See `state::cache`.

use super::prelude::*;
use super::redelivery::{event_setting, redelivery_setting, settings_reply};
use crate::kv::{DbSet, FeatureLevel};

operations! {
    writes {
        210 => V4("CONFIG SET cache-databases") SetCacheDatabases { databases: DbSet } in Scope::Everything;
        // `chosen_at` is the index of the state in which the leader chose the keys.
        211 => V4("an eviction") EvictKeys { chosen_at: u64, keys: Vec<(DbIndex, Bytes)> }
            in Scope::Internal, ONLY_REMOVES;
    }
    reads {
        210 => V4("CONFIG GET cache-databases") GetCacheDatabases { with_others: bool } in Scope::Keys(&[]), UNMETERED;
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

impl ReadOp for GetCacheDatabases {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let store = db.store();
        let own = (
            "cache-databases",
            store.settings.cache.unwrap_or_default().to_string().into(),
        );
        let events = self.with_others.then(|| event_setting(store));
        let patterns =
            (self.with_others && store.level() >= FeatureLevel::V3).then(|| redelivery_setting(store));
        Ok(settings_reply([Some(own), events, patterns]))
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
    use crate::kv::{EventFilter, Restore, Store, Write};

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
        EvictKeys {
            chosen_at: store.applied(),
            keys: store.victims(bytes),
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
    fn the_earliest_expiries_of_all_caches_go_first() {
        let expiring = (1000..4000).map(|n| format!("{} SET {n} v EX {}", n % 3, 5000 - n));
        let store = store_with(["1 SET 0 v".to_owned()].into_iter().chain(expiring));
        let expected: Vec<u64> = (1000..4000).rev().filter(|n| n % 3 > 0).take(100).collect();
        assert_eq!(numbers(&eviction(&store, 500)), expected);
    }

    #[test]
    fn old_writes_go_next_until_only_the_other_databases_remain() {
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
    fn one_key_with_a_ttl_does_not_hold_up_the_others() {
        let permanent = (1000..2000).map(|n| format!("1 SET {n} v"));
        let victims = numbers(&eviction(
            &store_with(permanent.chain(["1 SET 0 v EX 9".into()])),
            500,
        ));
        assert!(victims[0] == 0 && victims.len() > 50, "{victims:?}");
    }

    #[test]
    fn a_key_is_evicted_with_an_event_unless_an_entry_in_between_protects_it() {
        for (between, is_evicted) in [
            (Mutation::parse("SET k w"), true),
            (Mutation::parse("SET k w").in_db("1"), false),
            (Mutation::parse("SWAPDB 0 1"), false),
            (setting("2").into(), false),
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
