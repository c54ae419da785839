//! Encodes a state as a stream of chunks, and restores it (Raft 7).
//!
//! ```text
//! head      1 │ 1 │ applied │ time │ 0, or 1 and the cluster id │ count │ bytes │ hash u64 │ check u64
//! chunk     1 │ kind │ the rest of a value │ item │ item │ ... │ item, perhaps without the end of its value
//! items     4: lease │ 5: session │ 6: cached reply │ 7: token │ 2 or 3: record
//! lease     number │ ttl │ deadline
//! session   number │ ttl │ deadline
//! cached    session id │ sequence number │ fingerprint u64 │ reply
//! token     token │ deadline │ fingerprint u64 │ reply
//! record    key │ revision │ expiry, 0 for none │ in chunks of kind 3: lease, 0 for none │ value
//! ```
//!
//! A chunk's first byte is the format version. The head comes first, then the items in the listed order, each kind
//! sorted by its first fields. Only a value or a reply can span chunks. Records are of kind 3 if there is any lease,
//! otherwise of kind 2. Numbers are varints, byte strings are length-prefixed, and `u64` is little-endian. `count` is
//! the number of keys. `hash` is `Store::hash`, which omits the applied index; `check` hashes the preceding bytes of
//! the head, which include it.
//!
//! **Feature levels.** The layout above is that of the base level. From level 2 on, the head starts with
//! `2 │ 1 │ level │ clock offset │ event filter` instead of `1 │ 1`, and a lease ends with a flag: whether its grace
//! period is used. Each lease, session and token then starts with its owner, encoded like the user of a write.
//! Cached scripts follow the tokens, in chunks of kind 20: `rank │ source`.
//!
//! **Libraries.** From level 3, function libraries follow the scripts, in chunks of kind 40. Each is one string, as
//! defined in `state::library`.
//!
//! **Users.** From level 3, stored users follow the libraries, in chunks of kind 41. Each is one string, as defined in
//! `state::stored_users`.
//!
//! **Redelivery.** From level 3, `redeliver-keys` follows the users as one string in chunks of kind 50, unless it
//! is empty. The unconfirmed pops follow in chunks of kind 51: `index │ position │ database │ deadline │ number of
//! elements │ pop`, where the last is a string as defined in `commands::redelivery`. From level 7, `delivery` precedes
//! the pops once it is set, as one string in chunks of kind 52. `state::delivery` defines it. From level 9,
//! a pop's fate follows its deadline.
//!
//! **Waiters.** From level 4, blocked commands follow the pops, in chunks of kind 70. Each is one string, as defined in
//! `state::waiters`.
//!
//! **Collections.** If there is any, all records are of kind 8, which is kind 3 with a type byte before the value. In
//! place of its value, a collection has the number of its elements. Each element then follows as an item of its own.
//! From level 3, a field of a hash that expires is directly followed by one more element, which repeats its name.
//! The value of that element is the expiry as a big-endian `u64`.
//! `types::stream::encoding` describes the elements of a stream. A chunk of kind 30 precedes the records if
//! `stream-node-max-entries` differs from its default: `number`.
//!
//! **Databases.** From level 3, a chunk of kind 21 precedes the records if the cluster has added databases to the
//! default: `number added`. A chunk of kind 22 precedes the records of each database: `number │ index of its last swap,
//! or 0`. It is omitted for a database 0 that has not been swapped.
//!
//! **Import.** From level 4, a chunk of kind 60 precedes the records while an import owns the cluster: `session │
//! whether its copy is complete`.
//!
//! **Cache.** From level 4, a chunk of kind 61 precedes the records unless `cache-databases` is empty:
//! `count │ numbers`. From level 5, a chunk of kind 64 follows it once `maxmemory-policy` or `maxmemory` is set:
//! `0, or 1 and the policy │ bytes`. From level 6, it ends with the byte 1 if those bytes count memory.
//! From level 8, a chunk of kind 67 precedes that once `cluster.cache_databases` has been applied: `digest`.
//!
//! **Shard.** From level 4, a chunk of kind 62 follows the head of a shard: `first slot │ last slot │ whether it is
//! fenced │ skipped IDs`. From level 5, its roster follows as one string in chunks of kind 63, unless it is empty.
//! The record of a split follows likewise in chunks of kind 65, as defined in `state::split`.
//!
//! **Read leases.** From level 7, a chunk of kind 66 precedes the records unless the hold time is 0: `milliseconds`.
//!
//! **Last backup.** From level 9, a chunk of kind 68 follows that once a backup is recorded: `Unix milliseconds`.
//!
//! **Last gap.** From level 9, a chunk of kind 69 follows that once a gap has been applied: `index`.
//!
//! **Ropes.** A string that is held as a rope also makes all records of kind 8, and has the type byte 128.
//!
//! **Validation.** [`Restore`] checks each chunk on arrival and the whole state at the end. It allocates for the bytes
//! received, never for a declared length.
//!
//! **Memory.** Chunks are generated lazily from a `View`, which keeps overwritten data alive until it is dropped.

mod collections;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod listing;
mod part;
mod restore;
mod write;

use crate::kv::KEY_MAX_BYTES;

pub(crate) use listing::Content;
pub use restore::{Restore, RestoreError};

const VERSION: u8 = 1;
/// The version of a head that states the feature level.
const VERSION_WITH_LEVEL: u8 = 2;
const HEAD: u8 = 1;
const RECORDS: u8 = 2;
const RECORDS_AND_LEASES: u8 = 3;
const LEASES: u8 = 4;
const SESSIONS: u8 = 5;
const CACHED_REPLIES: u8 = 6;
const TOKENS: u8 = 7;
const TYPED_RECORDS: u8 = 8;
const SCRIPTS: u8 = 20;
const LIBRARIES: u8 = 40;
const USERS: u8 = 41;
const REDELIVER_KEYS: u8 = 50;
const POPS: u8 = 51;
const DELIVERY: u8 = 52;
const IMPORT: u8 = 60;
const CACHE: u8 = 61;
const SHARD: u8 = 62;
const ROSTER: u8 = 63;
const EVICTION: u8 = 64;
const SPLIT: u8 = 65;
const READ_LEASE: u8 = 66;
const CONFIGURED_CACHE: u8 = 67;
const LAST_BACKUP: u8 = 68;
const LAST_GAP: u8 = 69;
const WAITERS: u8 = 70;

/// The type byte of a string that is held as a rope. The other type bytes are those of `ValueType`.
const ROPE: u8 = 128;
const DATABASE_COUNT: u8 = 21;
const DATABASE: u8 = 22;
const STREAM_NODE_ENTRIES: u8 = 30;

/// The target size of a chunk. It may be exceeded by one record without its value.
const CHUNK_BYTES: usize = 128 << 10;

/// How far a record without its value may exceed that: a key and its length, and at most four numbers. A longer key,
/// which needs level 4, starts a new chunk if necessary.
const RECORD_HEAD_MAX_BYTES: usize = KEY_MAX_BYTES + 50;

/// The maximum length of a chunk.
pub const CHUNK_MAX_BYTES: usize = CHUNK_BYTES + RECORD_HEAD_MAX_BYTES;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::rng::Rng;
    use crate::base::slot::{SlotRange, key_slot};
    use crate::kv::Command;
    use crate::kv::codec::fields::{put_bytes, put_number};
    use crate::kv::tests::reference_model::any_command;
    use crate::kv::{FeatureLevel, Store, VALUE_MAX_BYTES};
    use bytes::Bytes;

    fn any_store(seed: u64, steps: u64) -> Store {
        let mut rng = Rng::new(seed);
        let mut store = Store::new();
        for index in 1..=steps {
            let time_ms = 1000 + index;
            store.apply(index, time_ms, &any_command(&mut rng, time_ms));
        }
        store
    }

    fn with(pairs: &[(&str, usize)]) -> Store {
        let mut store = Store::new();
        for (key, length) in pairs {
            let bytes: Vec<u8> = (0..*length).map(|n| (n / 7) as u8).collect();
            let pairs = vec![(Bytes::copy_from_slice(key.as_bytes()), bytes.into())];
            store.apply(store.applied() + 1, 5, &Command::MultiSet { pairs });
        }
        store
    }

    fn chunks(store: &Store) -> Vec<Bytes> {
        store.view().chunks().collect()
    }

    fn restore(chunks: &[Bytes]) -> Result<Store, RestoreError> {
        let mut restore = Restore::new();
        for chunk in chunks {
            restore.push(chunk.clone())?;
        }
        restore.finish()
    }

    #[test]
    fn an_unsupported_level_asks_for_an_upgrade() {
        let mut store = with(&[("k", 1)]);
        store.settings.level = FeatureLevel(FeatureLevel::LATEST.0 + 1);
        let error = restore(&chunks(&store)).unwrap_err().to_string();
        assert!(error.ends_with("upgrade raftline"), "{error}");
    }

    fn assert_equal(store: &Store, again: &Store) {
        assert_eq!(
            (again.hash(), again.applied(), again.time_ms(), again.cluster_id()),
            (store.hash(), store.applied(), store.time_ms(), store.cluster_id())
        );
        assert_eq!(
            (
                again.len(),
                again.bytes(),
                again.next_expiry(),
                again.expiring_len()
            ),
            (
                store.len(),
                store.bytes(),
                store.next_expiry(),
                store.expiring_len()
            )
        );
        assert_eq!(again.view().recompute_hash(), store.hash());
        again.check_keys();
        again.leases.check();
        again.sessions.check();
        again.tokens.check();
        let counts = |store: &Store| (store.leases_len(), store.sessions_len(), store.tokens_len());
        assert_eq!(counts(again), counts(store));
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn a_restored_store_behaves_like_the_original(seed: u64, steps in 0u64..400) {
            let mut store = any_store(seed, steps);
            let mut again = restore(&chunks(&store)).unwrap();
            assert_equal(&store, &again);
            prop_assert_eq!(chunks(&again), chunks(&store));
            let mut rng = Rng::new(seed ^ 1);
            for index in steps + 1..steps + 50 {
                let command = any_command(&mut rng, index);
                prop_assert_eq!(again.apply(index, index, &command), store.apply(index, index, &command));
                prop_assert_eq!(again.hash(), store.hash());
            }
        }

        #[test]
        #[ignore = "slow"]
        fn a_restore_of_some_slots_equals_that_part_of_the_whole(seed: u64, steps in 0u64..400, last in 0u64..16384) {
            let (store, slots) = (any_store(seed, steps), SlotRange::new(0, last).unwrap());
            let mut restore = Restore::of_slots(slots);
            for chunk in chunks(&store) {
                restore.push(chunk).unwrap();
            }
            let part = restore.finish().unwrap();
            part.check_keys();
            prop_assert!(part.view().all().all(|(key, _)| slots.contains(key_slot(key.as_slice()))));
            prop_assert_eq!(part.into_shard(slots).hash(), store.into_shard(slots).hash());
        }

        #[test]
        fn any_bytes_are_restored_or_rejected(mut bytes: Vec<u8>) {
            let mut restore = Restore::new();
            restore.push(chunks(&with(&[("a", 9)]))[0].clone()).unwrap();
            bytes.splice(0..0, [VERSION, RECORDS]);
            let _ = restore.push(bytes.clone().into());
            bytes[1] = HEAD;
            let _ = Restore::new().push(bytes.into());
        }
    }

    #[test]
    fn every_flipped_byte_and_every_truncation_is_detected() {
        // The head, leases, sessions, their cached replies, tokens, records.
        let mut wholes = (0..).map(|seed| chunks(&any_store(seed, 60)));
        let whole = wholes.find(|whole| whole.len() == 6).unwrap();
        for (at, chunk) in whole.iter().enumerate() {
            for offset in 0..chunk.len() {
                for bits in [1, 0x10, 0x80, 0xff] {
                    let mut bytes = chunk.to_vec();
                    bytes[offset] ^= bits;
                    let mut broken = whole.clone();
                    broken[at] = bytes.into();
                    assert!(restore(&broken).is_err(), "chunk {at}, byte {offset}");
                }
                let mut broken = whole.clone();
                broken[at] = chunk.slice(..offset);
                assert!(restore(&broken).is_err(), "chunk {at} cut at {offset}");
            }
        }
    }

    #[test]
    fn a_restore_of_some_slots_detects_a_change_in_the_others() {
        let whole = chunks(&with(&[("a", 9)]));
        let mut records = whole[1].to_vec();
        *records.last_mut().unwrap() ^= 1;
        let mut restore = Restore::of_slots(SlotRange::new(0, 0).unwrap());
        restore.push(whole[0].clone()).unwrap();
        restore.push(records.into()).unwrap();
        assert!(matches!(restore.finish(), Err(RestoreError::Hash { .. })));
    }

    #[test]
    fn large_values_span_chunks_and_chunks_keep_their_size() {
        let store = with(&[
            ("a", 10),
            ("b", 600_000),
            ("c", 0),
            ("d", VALUE_MAX_BYTES),
            ("e", 131_000),
        ]);
        let whole = chunks(&store);
        let (last, full) = whole[1..].split_last().unwrap();
        assert!(full.len() > 30);
        for chunk in full {
            assert!((CHUNK_BYTES..CHUNK_BYTES + RECORD_HEAD_MAX_BYTES).contains(&chunk.len()));
        }
        assert!(last.len() <= CHUNK_BYTES + RECORD_HEAD_MAX_BYTES);
        assert_equal(&store, &restore(&whole).unwrap());
        for missing in 0..whole.len() {
            let mut broken = whole.clone();
            broken.remove(missing);
            assert!(restore(&broken).is_err(), "without chunk {missing}");
            let mut broken = whole.clone();
            broken.insert(missing, whole[missing].clone());
            assert!(restore(&broken).is_err(), "chunk {missing} twice");
            assert!(restore(&whole[..missing]).is_err(), "only {missing} chunks");
        }
    }

    #[test]
    fn a_restored_value_does_not_keep_its_chunk_alive() {
        let chunks = chunks(&with(&[("a", 10), ("b", 100_000)]));
        let mut restore = Restore::new();
        for chunk in &chunks {
            restore.push(chunk.clone()).unwrap();
        }
        let store = restore.finish().unwrap();
        assert!(chunks.iter().all(Bytes::is_unique));
        assert_eq!(store.len(), 2);
    }

    #[test]
    fn an_announced_length_is_not_preallocated() {
        let mut restore = Restore::new();
        restore
            .push(chunks(&with(&[("a", VALUE_MAX_BYTES)]))[0].clone())
            .unwrap();
        let mut chunk = vec![VERSION, RECORDS];
        put_bytes(&mut chunk, b"a");
        chunk.extend_from_slice(&[1, 0]);
        put_number(&mut chunk, VALUE_MAX_BYTES as u64);
        chunk.push(b'x');
        restore.push(chunk.into()).unwrap();
        assert!(restore.partial.as_ref().unwrap().value.capacity() < 100);
        let end = restore.finish().unwrap_err();
        assert_eq!(end.to_string(), "the snapshot ends after 0 of 1 keys");
    }

    /// If this fails, old snapshots are no longer readable: add a version, and leave these.
    #[test]
    fn golden() {
        let mut store = with(&[("a", 3), ("b", 0)]);
        let cluster_id = *b"0123456789abcdef";
        store.apply(3, 300, &Command::Bootstrap { cluster_id });
        store.apply(
            4,
            300,
            &Command::Expire {
                key: Bytes::from("b"),
                at: crate::kv::Moment::At(1000),
                condition: crate::kv::ExpireCondition::Always,
            },
        );
        let [head, records] = &chunks(&store)[..] else {
            panic!("two chunks");
        };
        assert_eq!(
            head[..],
            b"\x01\x01\x04\xac\x02\x010123456789abcdef\x02\x05\
              \x57\x0f\x19\x82\x4f\xba\x60\x09\x76\xd8\xa3\xd5\x72\x5f\x72\x40"[..]
        );
        assert_eq!(
            records[..],
            b"\x01\x02\x01a\x01\0\x03\0\0\0\x01b\x04\xe8\x07\0"[..]
        );
    }

    /// The same for the later chunk kinds.
    #[test]
    fn golden_with_leases() {
        let mut store = with(&[("a", 3)]);
        store.apply(2, 300, &Command::GrantLease { ttl_ms: 30_000 });
        let set = Command::Set {
            key: Bytes::from("b"),
            value: Bytes::new(),
            condition: crate::kv::Condition::Always,
            expiry: crate::kv::SetExpiry::Lease(2),
            answer: crate::kv::SetAnswer::Status,
        };
        store.apply(3, 300, &set);
        let chunks = chunks(&store);
        assert_eq!(chunks[0].len(), 24);
        assert_eq!(chunks[1][..], b"\x01\x04\x02\xb0\xea\x01\xdc\xec\x01"[..]);
        assert_eq!(
            chunks[2][..],
            b"\x01\x03\x01a\x01\0\0\x03\0\0\0\x01b\x03\0\x02\0"[..]
        );
        assert_eq!(store.hash(), 8_829_790_302_892_935_858);
        assert_equal(&store, &restore(&chunks).unwrap());
    }

    #[test]
    fn golden_with_cached_replies() {
        let mut store = Store::new();
        let get_set = |value: Bytes| Command::Set {
            key: Bytes::from("k"),
            value,
            condition: crate::kv::Condition::Always,
            expiry: crate::kv::SetExpiry::Clear,
            answer: crate::kv::SetAnswer::OldValue,
        };
        store.apply(1, 300, &Command::OpenSession { life_ms: 1000 });
        let seq = |n, value| Command::Seq {
            session: 1,
            n,
            command: Box::new(get_set(value)),
        };
        store.apply(2, 300, &seq(2, Bytes::from("v")));
        let once = Command::Once {
            token: Bytes::from("t"),
            window_ms: 500,
            command: Box::new(get_set(Bytes::new())),
        };
        store.apply(3, 300, &once);
        let whole = chunks(&store);
        assert_eq!(whole[1][..], b"\x01\x05\x01\xe8\x07\x94\x0a"[..]);
        assert_eq!(
            whole[2][..],
            b"\x01\x06\x01\x02\x9b\xa8\x26\x15\x9e\x08\x14\xe1\x02\x01\x05"[..]
        );
        assert_eq!(
            whole[3][..],
            b"\x01\x07\x01t\xa0\x06\x08\x06\xcc\x1c\x9d\x0a\x97\x23\x04\x01\x04\x01v"[..]
        );
        assert_eq!(whole[4][..], b"\x01\x02\x01k\x03\0\0"[..]);
        assert_eq!(store.hash(), 2_146_748_682_210_663_808);
        assert_equal(&store, &restore(&whole).unwrap());

        // A reply that spans chunks must continue in chunks of the same kind.
        store.apply(4, 300, &seq(3, Bytes::from(vec![7; 300_000])));
        store.apply(5, 300, &seq(4, Bytes::new()));
        let whole = chunks(&store);
        assert_eq!(whole.len(), 7);
        assert_equal(&store, &restore(&whole).unwrap());
        let mut broken = whole.clone();
        broken.swap(3, 5);
        assert!(restore(&broken).is_err());
        for missing in 0..whole.len() {
            let mut broken = whole.clone();
            broken.remove(missing);
            assert!(restore(&broken).is_err(), "without chunk {missing}");
        }
    }
}
