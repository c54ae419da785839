//! `DELPREFIX`: deletes the keys that start with a prefix, in one entry.
//!
//! Each key is removed from the hash, the indexes and the map and is reported to feeds, so the cost is linear. An entry
//! cannot be interrupted. The bounds below keep it from delaying heartbeats; they are part of feature level 2.

use bytes::Bytes;

use crate::kv::keyspace::key::Key;
use crate::kv::{Code, Reply, Store, integer};

/// The maximum number of keys that the `DELPREFIX` commands of one entry may visit.
pub(crate) const PREFIX_KEYS_MAX: u64 = 100_000;

/// The maximum total length of those keys.
const PREFIX_KEYS_MAX_BYTES: usize = 16 << 20;

/// The arguments of `DELPREFIX`. It replies with the number of deleted keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletePrefix {
    pub(crate) prefix: Bytes,
    /// The maximum number of keys to delete, in key order.
    pub(crate) limit: Option<u64>,
}

/// The keys that one entry has visited. A rejected command counts too, since it also takes time.
#[derive(Debug, Default)]
pub(in crate::kv) struct Visited {
    keys: u64,
    bytes: usize,
}

impl Visited {
    fn admit(&mut self, key: &Key) -> bool {
        self.keys += 1;
        self.bytes += key.as_slice().len();
        self.keys <= PREFIX_KEYS_MAX && self.bytes <= PREFIX_KEYS_MAX_BYTES
    }
}

impl DeletePrefix {
    pub(in crate::kv) fn execute(&self, store: &mut Store, visited: &mut Visited) -> Reply {
        let visited_before = visited.keys;
        let Some(keys) = self.select(store, visited) else {
            store.keys.count_visits(visited.keys - visited_before);
            let text = format!(
                "DELPREFIX exceeds {PREFIX_KEYS_MAX} keys or {} MiB of key names; use LIMIT; nothing was done",
                PREFIX_KEYS_MAX_BYTES >> 20
            );
            return Reply::error(Code::Err, text);
        };
        for (key, is_live) in &keys {
            if *is_live {
                store.keys.remove(key.as_slice());
            } else {
                store.keys.expire(key.as_slice());
            }
        }
        integer(keys.iter().filter(|(_, is_live)| *is_live).count())
    }

    pub(in crate::kv) fn finds_keys(&self, store: &Store) -> bool {
        let first = store.keys.map().iter_from(&Key::new(&self.prefix)).next();
        first.is_some_and(|(key, _)| key.as_slice().starts_with(&self.prefix))
    }

    /// Returns the keys to remove and whether each is still live, or `None` if they exceed the bounds.
    fn select(&self, store: &Store, visited: &mut Visited) -> Option<Vec<(Key, bool)>> {
        let (mut keys, mut live) = (Vec::new(), 0);
        for (key, record) in store.keys.map().iter_from(&Key::new(&self.prefix)) {
            if Some(live) == self.limit || !key.as_slice().starts_with(&self.prefix) {
                break;
            }
            if !visited.admit(key) {
                return None;
            }
            let is_live = !record.is_expired(store.time_ms);
            live += u64::from(is_live);
            keys.push((key.clone(), is_live));
        }
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Control, FeatureLevel, KEY_MAX_BYTES, Mutation, Statement, Write};

    fn delete(limit: Option<u64>) -> Mutation {
        Mutation::DeletePrefix(DeletePrefix {
            prefix: "0".into(),
            limit,
        })
    }

    #[test]
    fn the_bounds_apply_to_the_whole_entry_and_an_excess_deletes_nothing() {
        let longest = (PREFIX_KEYS_MAX_BYTES / KEY_MAX_BYTES) as u64;
        for (most, width) in [(PREFIX_KEYS_MAX, 8), (longest, KEY_MAX_BYTES)] {
            let mut store = Store::new();
            store.apply_control(1, 0, &Control::RaiseLevel(FeatureLevel::V2));
            let pairs = (0..=most)
                .map(|n| (format!("{n:0width$}").into(), Bytes::new()))
                .collect();
            store.apply(2, 0, &Command::MultiSet { pairs });
            let (hash, work) = (store.hash(), store.written_bytes());

            let rejected = store.apply_write(3, 0, &Write::new(delete(None), None));
            assert!(matches!(&rejected, Reply::Error(error) if error.text.contains("use LIMIT")));
            assert_eq!(store.hash(), hash);
            assert!(
                store.written_bytes() > work,
                "the node must yield between such entries"
            );

            let steps = [Some(most), None].map(delete).map(Statement::Write).to_vec();
            let both = Write::new(
                Mutation::Transaction {
                    watched: vec![],
                    steps,
                },
                None,
            );
            assert_eq!(
                store.apply_write(4, 0, &both),
                Reply::List(vec![integer(most), rejected])
            );
            assert_eq!(
                store.apply_write(5, 0, &Write::new(delete(None), None)),
                Reply::Integer(1)
            );
        }
    }
}
