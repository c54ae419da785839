//! Point-in-time copies, on which long reads run without blocking writes.

mod pinned;
pub(in crate::kv) mod settings;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::base::tree::Tree;
use crate::kv::keyspace::key::Key;
use crate::kv::keyspace::notify::EventFilter;
use crate::kv::keyspace::{Keyspace, Record};
use crate::kv::state::cache::Eviction;
use crate::kv::state::databases::weight;
use crate::kv::state::dedup::once::{Token, TokenId};
use crate::kv::state::dedup::session::Session;
use crate::kv::state::delivery::Delivery;
use crate::kv::state::lease::Lease;
use crate::kv::state::libraries::Libraries;
use crate::kv::state::script_cache::CachedScript;
use crate::kv::state::settings::Settings;
use crate::kv::state::shard::roster_weight;
use crate::kv::state::split::split_weight;
use crate::kv::state::store::state_hash;
use crate::kv::state::stored_users::StoredUsers;
use crate::kv::state::timed::{Timed, weigh};
use crate::kv::state::unconfirmed::{Patterns, Pop, PopId};
use crate::kv::state::waiters::Waiters;
use crate::kv::{DbIndex, DbSet, FeatureLevel, Import, Shard, Store, Text, ValueType};

/// An O(1) copy of the state after one entry. It keeps overwritten data alive, so drop it promptly, and drop a large
/// one in the background. Its scans read database 0.
#[derive(Clone)]
pub struct View {
    /// The database that scans read.
    selected: Database,
    /// All that are in use, in order.
    databases: Arc<[Database]>,
    len: usize,
    pub(in crate::kv) leases: Tree<NonZeroU64, Lease>,
    pub(in crate::kv) sessions: Tree<u64, Session>,
    pub(in crate::kv) tokens: Tree<TokenId, Token>,
    scripts: Tree<Key, CachedScript>,
    pub(in crate::kv) libraries: Arc<Libraries>,
    users: Arc<StoredUsers>,
    pub(in crate::kv) redeliver_keys: Option<Arc<Patterns>>,
    pub(in crate::kv) delivery: Delivery,
    pub(in crate::kv) pops: Tree<PopId, Pop>,
    pub(in crate::kv) waiters: Waiters,
    settings: Settings,
    pub(in crate::kv) roster: Bytes,
    pub(in crate::kv) split: Bytes,
    time_ms: u64,
    /// See [`View::read_at`].
    pub(in crate::kv) now_ms: u64,
    applied: u64,
    cluster_id: Option<[u8; 16]>,
    bytes: u64,
    hash: u64,
    pub(in crate::kv) has_structured_values: bool,
}

/// The keys of one database in a view.
#[derive(Clone, Default)]
pub(in crate::kv) struct Database {
    pub(in crate::kv) index: DbIndex,
    /// Includes expired keys that were not removed.
    pub(in crate::kv) map: Tree<Key, Record>,
    pub(in crate::kv) swapped_at: u64,
}

impl Database {
    fn among(databases: &[Database], index: DbIndex) -> Database {
        let at = databases.binary_search_by_key(&index, |db| db.index);
        let found = at.ok().and_then(|at| databases.get(at)).cloned();
        found.unwrap_or_else(|| Database {
            index,
            ..Database::default()
        })
    }
}

/// A range read, performed in chunks over a [`View`] so that it stalls no other client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The first key, included.
    pub from: Bytes,
    /// The end, not included; `None` is the end of the keys.
    pub to: Option<Bytes>,
    /// The maximum number of keys.
    pub limit: Option<u64>,
}

impl Scan {
    /// A range without a limit.
    pub(crate) fn new(from: Bytes, to: Option<Bytes>) -> Scan {
        Scan {
            from,
            to,
            limit: None,
        }
    }
}

impl View {
    pub(in crate::kv) fn new(store: &Store) -> View {
        let databases = store.databases.iter().map(|(index, keys)| Database {
            index,
            map: keys.map().clone(),
            swapped_at: keys.swapped_at,
        });
        let databases: Arc<[Database]> = databases.collect();
        View {
            selected: Database::among(&databases, DbIndex::ZERO),
            databases,
            len: store.len(),
            leases: store.leases.map().clone(),
            sessions: store.sessions.map().clone(),
            tokens: store.tokens.map().clone(),
            scripts: store.scripts.map().clone(),
            libraries: store.libraries.clone(),
            users: Arc::clone(&store.users),
            redeliver_keys: store.unconfirmed.patterns().cloned(),
            delivery: store.unconfirmed.delivery().clone(),
            pops: store.unconfirmed.pops().map().clone(),
            waiters: store.waiters.clone(),
            settings: store.settings,
            roster: store.roster.clone(),
            split: store.split.clone(),
            time_ms: store.time_ms,
            now_ms: 0,
            applied: store.applied,
            cluster_id: store.cluster_id,
            bytes: store.bytes(),
            hash: store.hash(),
            has_structured_values: store.databases.iter().any(|(_, keys)| keys.structured_len() > 0),
        }
    }

    /// Lazily iterates over the unexpired keys of a scan and their values, in byte order. A collection appears as an
    /// empty value.
    pub fn scan<'a>(&'a self, scan: &Scan) -> impl Iterator<Item = (Bytes, Bytes)> + use<'a> {
        let limit = scan.limit.and_then(|limit| limit.try_into().ok());
        self.records(scan)
            .filter(|(_, record)| !record.is_expired(self.time_ms))
            .map(|(key, record)| {
                (
                    Bytes::copy_from_slice(key.as_slice()),
                    record.string().map(Text::to_bytes).unwrap_or_default(),
                )
            })
            .take(limit.unwrap_or(usize::MAX))
    }

    /// Calls `visit` for each key and value until it returns `false` or `keys_max` keys (at least one) were scanned.
    /// Expired keys are skipped but counted. Returns the rest of the scan, if any; resuming costs O(log n). A
    /// collection appears as an empty value.
    pub fn visit(
        &self,
        scan: &Scan,
        keys_max: usize,
        mut visit: impl FnMut(&[u8], &Bytes) -> bool,
    ) -> Option<Scan> {
        self.visit_typed(scan, keys_max, |key, _, string| {
            visit(key, &string.map(Text::to_bytes).unwrap_or_default())
        })
    }

    /// Like [`View::visit`], with each key's type, and its value only if that is a string.
    pub(crate) fn visit_typed(
        &self,
        scan: &Scan,
        keys_max: usize,
        mut visit: impl FnMut(&[u8], ValueType, Option<Text<'_>>) -> bool,
    ) -> Option<Scan> {
        let mut left = scan.limit;
        let mut on = true;
        for (count, (key, record)) in self.records(scan).enumerate() {
            if left == Some(0) {
                return None;
            }
            if !on || count == keys_max.max(1) {
                return Some(Scan {
                    from: Bytes::copy_from_slice(key.as_slice()),
                    to: scan.to.clone(),
                    limit: left,
                });
            }
            if record.is_expired(self.time_ms) {
                continue;
            }
            on = visit(key.as_slice(), record.kind(), record.string());
            left = left.map(|left| left - 1);
        }
        None
    }

    /// The keys in the range of a scan, including expired ones that have not been removed yet. Ignores the limit.
    pub(crate) fn stored_keys<'a>(&'a self, scan: &Scan) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.records(scan).map(|(key, _)| key.as_slice())
    }

    /// The record of a key that has not expired.
    pub(in crate::kv) fn get(&self, key: &[u8]) -> Option<&Record> {
        let record = self.selected.map.get(&Key::new(key));
        record.filter(|record| !record.is_expired(self.time_ms))
    }

    /// Picks one of the stored keys, all alike. Also returns whether it has expired.
    pub(crate) fn sample(&self, rng: &mut Rng) -> Option<(&[u8], bool)> {
        let (key, record) = self.selected.map.sample(rng)?;
        Some((key.as_slice(), record.is_expired(self.time_ms)))
    }

    /// How many keys there are in all databases, expired ones that were not removed included.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The store's time when the view was taken.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// [`Store::cluster_id`] when the view was taken.
    pub fn cluster_id(&self) -> Option<[u8; 16]> {
        self.cluster_id
    }

    /// [`Store::level`] when the view was taken.
    pub fn level(&self) -> FeatureLevel {
        self.settings.level
    }

    /// [`Store::clock_offset_ms`] when the view was taken.
    pub fn clock_offset_ms(&self) -> i64 {
        self.settings.clock_offset_ms
    }

    pub(crate) fn users(&self) -> &Arc<StoredUsers> {
        &self.users
    }

    pub(in crate::kv) fn event_filter(&self) -> EventFilter {
        self.settings.events
    }

    /// [`Store::bytes`] when the view was taken.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// [`Store::hash`] when the view was taken.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Recomputes the hash from every byte. A difference from [`View::hash`] indicates memory corruption or a bug.
    pub fn recompute_hash(&self) -> u64 {
        let mut sum = weigh(&self.leases)
            .wrapping_add(weigh(&self.tokens))
            .wrapping_add(weigh(&self.scripts))
            .wrapping_add(weigh(&self.pops))
            .wrapping_add(self.waiters.recompute_sum())
            .wrapping_add(self.users.recompute_sum())
            .wrapping_add(self.delivery.weight())
            .wrapping_add(self.redeliver_keys.as_deref().map_or(0, Patterns::weight));
        for library in self.libraries.iter() {
            sum = sum.wrapping_add(library.weight());
        }
        for (id, session) in &self.sessions {
            sum = sum.wrapping_add(session.recounted().weight(id));
        }
        for db in self.databases() {
            let weights = db
                .map
                .iter()
                .map(|(key, record)| record.recompute_weight(key.as_slice()));
            sum = sum.wrapping_add(weight(
                db.index,
                weights.fold(0, u64::wrapping_add),
                db.swapped_at,
            ));
        }
        sum = sum.wrapping_add(self.settings.weight());
        sum = sum.wrapping_add(roster_weight(&self.roster));
        sum = sum.wrapping_add(split_weight(&self.split));
        state_hash(sum, self.time_ms, self.cluster_id)
    }

    /// The databases that are in use, in order.
    pub(in crate::kv) fn databases(&self) -> &[Database] {
        &self.databases
    }

    /// The same state, with scans that read this database.
    pub(crate) fn select(mut self, db: DbIndex) -> View {
        if db != self.selected.index {
            self.selected = Database::among(&self.databases, db);
        }
        self
    }

    /// Sets the time from which [`View::read_keys`] counts TTLs and idle times, if it is after the state's.
    pub(crate) fn read_at(self, now_ms: u64) -> View {
        View { now_ms, ..self }
    }

    pub(crate) fn selected(&self) -> DbIndex {
        self.selected.index
    }

    pub(in crate::kv) fn stream_node_entries(&self) -> Option<u8> {
        self.settings.stream_node_entries
    }

    pub(crate) fn shard(&self) -> Option<Shard> {
        self.settings.shard
    }

    pub(in crate::kv) fn id_offset(&self) -> u64 {
        self.settings.id_offset
    }

    /// `None` while it is 0.
    pub(in crate::kv) fn read_lease_hold_ms(&self) -> Option<u64> {
        Some(self.settings.read_lease_hold_ms).filter(|ms| *ms > 0)
    }

    /// `None` while it is 0.
    pub(in crate::kv) fn configured_cache(&self) -> Option<u64> {
        Some(self.settings.configured_cache).filter(|digest| *digest > 0)
    }

    /// `None` while it is 0.
    pub(in crate::kv) fn last_backup_ms(&self) -> Option<u64> {
        Some(self.settings.last_backup_ms).filter(|ms| *ms > 0)
    }

    /// `None` while it is 0.
    pub(in crate::kv) fn last_gap(&self) -> Option<u64> {
        Some(self.settings.last_gap).filter(|index| *index > 0)
    }

    pub(in crate::kv) fn cache(&self) -> Option<&DbSet> {
        self.settings.cache.as_ref()
    }

    /// `None` while they have their defaults.
    pub(in crate::kv) fn eviction(&self) -> Option<Eviction> {
        Some(self.settings.eviction).filter(|eviction| *eviction != Eviction::default())
    }

    pub(in crate::kv) fn import(&self) -> Option<Import> {
        self.settings.import
    }

    pub(in crate::kv) fn added_databases(&self) -> u16 {
        self.settings.added_databases
    }

    #[cfg(test)]
    pub(in crate::kv) fn all(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.selected.map.iter()
    }

    /// A store in which to look up the keys of the selected database, and the libraries. It lacks the indexes and
    /// counters that writes need.
    pub(in crate::kv) fn keys_only(&self) -> Store {
        self.store_of(self.selected.map.clone())
    }

    /// The same for a read of these keys, and at least their size. A read that names none gets all.
    pub(crate) fn excerpt<'a>(&self, names: impl Iterator<Item = &'a Bytes>) -> (Store, u64) {
        let mut names = names.peekable();
        if names.peek().is_none() {
            return (self.keys_only(), self.bytes);
        }
        let (mut map, mut bytes) = (Tree::default(), 0);
        for key in names.map(|name| Key::new(name)) {
            if let Some(record) = self.selected.map.get(&key) {
                bytes += record.bytes() as u64;
                map.insert(key, record.clone());
            }
        }
        (self.store_of(map), bytes)
    }

    fn store_of(&self, map: Tree<Key, Record>) -> Store {
        let Database {
            index, swapped_at, ..
        } = self.selected;
        let mut store = Store {
            time_ms: self.time_ms,
            settings: self.settings,
            libraries: self.libraries.clone(),
            ..Store::default()
        };
        *store.databases.get_mut(index) = Keyspace::for_lookups(map, swapped_at);
        store
    }

    /// The number of keys of each type that occurs, by its name. Visits every key.
    pub(crate) fn count_types(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for (_, record) in self.databases.iter().flat_map(|db| &db.map) {
            *counts.entry(record.kind().name()).or_default() += 1;
        }
        counts
    }

    pub(in crate::kv) fn scripts(&self) -> impl Iterator<Item = &CachedScript> + Send {
        self.scripts.iter().map(|(_, script)| script)
    }

    fn records<'a>(&'a self, scan: &Scan) -> impl Iterator<Item = (&'a Key, &'a Record)> + use<'a> {
        let to = scan.to.clone();
        self.selected
            .map
            .iter_from(&Key::new(&scan.from))
            .take_while(move |(key, _)| to.as_ref().is_none_or(|to| key.as_slice() < &to[..]))
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View")
            .field("applied", &self.applied)
            .field("time_ms", &self.time_ms)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

/// The exclusive upper bound of the keys with this prefix, or `None` if it is empty or all bytes are 255.
pub fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < 255)?;
    let mut end = prefix.get(..=last)?.to_vec();
    *end.last_mut()? += 1;
    Some(end.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Condition, Moment, SetAnswer, SetExpiry};

    fn store(keys: &[(&'static str, Option<i64>)]) -> Store {
        let mut store = Store::new();
        for (key, at_ms) in keys {
            let command = Command::Set {
                key: Bytes::from(*key),
                value: Bytes::from(key.to_uppercase()),
                condition: Condition::Always,
                expiry: at_ms.map_or(SetExpiry::Clear, |at_ms| SetExpiry::At(Moment::At(at_ms))),
                answer: SetAnswer::Status,
            };
            store.apply(store.applied() + 1, 0, &command);
        }
        store
    }

    fn scan(from: &'static str, to: Option<&'static str>, limit: Option<u64>) -> Scan {
        Scan {
            from: Bytes::from(from),
            to: to.map(Bytes::from),
            limit,
        }
    }

    fn keys(view: &View, scan: &Scan) -> String {
        let keys: Vec<String> = view
            .scan(scan)
            .map(|(key, _)| String::from_utf8_lossy(&key).into_owned())
            .collect();
        keys.join(" ")
    }

    #[test]
    fn ranges() {
        let view = store(&[("b", None), ("a", None), ("c", None), ("ab", None)]).view();
        for (from, to, limit, expected) in [
            ("", None, None, "a ab b c"),
            ("a", Some("b"), None, "a ab"),
            ("aa", Some("c"), None, "ab b"),
            ("a", None, Some(2), "a ab"),
            ("a", None, Some(0), ""),
            ("b", Some("b"), None, ""),
            ("c", Some("a"), None, ""),
            ("d", None, None, ""),
            ("", Some(""), None, ""),
        ] {
            assert_eq!(
                keys(&view, &scan(from, to, limit)),
                expected,
                "{from} {to:?} {limit:?}"
            );
        }
        let empty = Store::new().view();
        assert_eq!(keys(&empty, &scan("c", Some("a"), None)), "");
    }

    #[test]
    fn chunks_make_up_the_whole() {
        let mut store = store(&[
            ("a", None),
            ("b", Some(5)),
            ("c", None),
            ("d", None),
            ("e", Some(9)),
        ]);
        store.apply(6, 5, &Command::ExpireDue { limit: 0 });
        let view = store.view();
        for (limit, expected) in [(None, "acde"), (Some(3), "acd"), (Some(0), "")] {
            for keys_max in 1..7 {
                let (mut rest, mut seen) = (Some(scan("", None, limit)), Vec::new());
                while let Some(scan) = rest {
                    rest = view.visit(&scan, keys_max, |key, value| {
                        assert_eq!(key.to_ascii_uppercase(), *value);
                        seen.extend_from_slice(key);
                        key != b"c"
                    });
                }
                assert_eq!(String::from_utf8(seen).unwrap(), expected);
            }
        }
    }

    #[test]
    fn a_view_is_unaffected_by_later_writes() {
        let mut store = store(&[("a", None), ("b", Some(5))]);
        let view = store.view();
        store.apply(3, 100, &Command::ExpireDue { limit: 9 });
        store.apply(4, 100, &Command::FlushAll);
        assert!(store.is_empty());
        assert_eq!(keys(&view, &scan("", None, None)), "a b");
        assert_eq!((view.len(), view.applied(), view.time_ms()), (2, 2, 0));
        assert_eq!(view.hash(), view.recompute_hash());
        assert_ne!(view.hash(), store.hash());
    }

    #[test]
    fn the_end_of_a_prefix() {
        assert_eq!(prefix_end(b"user:"), Some(Bytes::from("user;")));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(Bytes::from("b")));
        assert_eq!(prefix_end(b"a\xfe"), Some(Bytes::from_static(b"a\xff")));
        assert_eq!(prefix_end(b"\xff\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }
}
