//! Digests of what all shards should have in common. Shards of different releases compare them, so they are frozen.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::codec::Field;
use crate::kv::keyspace::hash_words;
use crate::kv::{Store, StoredUser};

/// Caches the digest of the stored users, which takes a pass over all of them.
#[derive(Default)]
pub(crate) struct UsersDigest {
    sum: u64,
    digest: u64,
}

impl Store {
    /// The digests of the functions, the stored users and the replicated settings.
    pub(crate) fn common_digests(&self, users: &mut UsersDigest) -> [u64; 3] {
        if users.sum != self.users.sum() {
            users.sum = self.users.sum();
            users.digest = self
                .users
                .iter()
                .fold(0, |digest, user| digest ^ user_digest(user));
        }
        let settings = hash_words([
            self.settings.events.bits(),
            self.unconfirmed
                .patterns()
                .map_or(0, |patterns| patterns.weight()),
            self.settings.cache.map_or(0, |cache| hash_words(cache.0)),
            self.databases().into(),
            self.stream_node_entries().into(),
        ]);
        let settings = self.unconfirmed.delivery().mix_into(settings);
        [
            self.libraries.sum(),
            users.digest,
            self.settings.eviction.mix_into(settings),
        ]
    }
}

/// Ignores when the user was created, orders that have no effect, and the contents of salted hashes.
fn user_digest(user: &StoredUser) -> u64 {
    let mut user = StoredUser {
        created: 0,
        ..user.clone()
    };
    user.hashes
        .iter_mut()
        .filter(|hash| hash.starts_with(b"$"))
        .for_each(Bytes::clear);
    for list in [&mut user.hashes, &mut user.keys, &mut user.channels] {
        list.sort();
    }
    let mut encoded = Vec::new();
    user.encode(&mut encoded);
    xxh3_64(&encoded)
}
