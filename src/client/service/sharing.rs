//! Lets equal large replies share their memory. Readers of an unchanged value then hold one copy together, which the
//! bound on pinned memory allows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use tokio::task::yield_now;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::lock;
use crate::client::protocol::reply::CHUNK_BYTES;
use crate::kv::Reply;

/// What the connections of a node are sending, by its hash. Clones refer to the same table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sharing(Arc<Mutex<BTreeMap<u64, Weak<Registered>>>>);

struct Registered {
    table: Sharing,
    hash: u64,
    bytes: Bytes,
}

impl Drop for Registered {
    fn drop(&mut self) {
        let mut sending = lock(&self.table.0);
        if sending
            .get(&self.hash)
            .is_some_and(|known| known.strong_count() == 0)
        {
            sending.remove(&self.hash);
        }
    }
}

struct Owner(Arc<Registered>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Sharing {
    /// Returns equal bytes that are being sent, or else registers these.
    pub(crate) fn share(&self, bytes: Bytes) -> Bytes {
        let (table, hash) = (self.clone(), xxh3_64(&bytes));
        let own = Arc::new(Registered { table, hash, bytes });
        let known = lock(&self.0)
            .entry(hash)
            .or_insert_with(|| Arc::downgrade(&own))
            .upgrade();
        let equal = known.filter(|known| !Arc::ptr_eq(known, &own) && known.bytes == own.bytes);
        Bytes::from_owner(Owner(equal.unwrap_or(own)))
    }

    /// Applies [`Sharing::share`] to each large value.
    pub(crate) async fn share_values(&self, reply: &mut Reply) {
        let mut lists = vec![std::slice::from_mut(reply)];
        while let Some(list) = lists.pop() {
            for reply in list {
                match reply {
                    Reply::List(inner) => lists.push(inner),
                    Reply::Value(value) if value.len() > CHUNK_BYTES => {
                        *value = self.share(std::mem::take(value));
                        yield_now().await;
                    }
                    _ => {}
                }
            }
        }
    }
}

#[inline]
pub(crate) fn has_large_value(reply: &Reply) -> bool {
    reply.size(0, |scalar| usize::from(scalar.text_bytes() > CHUNK_BYTES)) > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_bytes_are_one_copy_until_the_last_reader_is_done() {
        let sharing = Sharing::default();
        let [first, second, other] =
            ["shared", "shared", "other"].map(|text| sharing.share(text.to_owned().into()));
        assert_eq!((first.as_ptr(), &other[..]), (second.as_ptr(), &b"other"[..]));
        for bytes in [first, second] {
            assert!(lock(&sharing.0).contains_key(&xxh3_64(&bytes)));
        }
        assert!(!lock(&sharing.0).contains_key(&xxh3_64(b"shared")));
    }
}
