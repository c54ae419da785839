//! Iterates over a view in chunks for RANGE, PREFIX, KEYS, SCAN and RANDOMKEY, which bounds latency and memory.
//!
//! A list begins with its length. A short result is encoded while it is counted; a long one takes two passes, which see
//! the same keys because a view is immutable.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use tokio::task::yield_now;

use crate::base::glob::Glob;
use crate::kv::{Reply, Scan, Text, ValueType, View};
use crate::node::HeldView;

use crate::client::commands::RangeRead;
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding};

/// The number of keys examined per chunk, which takes about 50 µs.
pub(crate) const CHUNK_KEYS: usize = 512;

/// The time limit of a chunk. Matching a long pattern against a long key can be slow.
const CHUNK_TIME: Duration = Duration::from_millis(1);

/// The size up to which a result of one chunk takes a single pass.
const SHORT_BYTES: usize = 16 << 10;

/// A scan in progress.
#[derive(Debug)]
pub(crate) struct RangeEncoder {
    view: HeldView,
    range: RangeRead,
    /// The compiled pattern of the range.
    glob: Option<Glob>,
    /// The remainder of the current pass.
    rest: Option<Scan>,
    /// A value that ended the last chunk and is too large to be encoded at once.
    large_value: Option<Bytes>,
}

impl RangeEncoder {
    pub(crate) fn new(view: HeldView, range: &RangeRead) -> RangeEncoder {
        RangeEncoder {
            view,
            range: range.clone(),
            glob: range.pattern.as_deref().map(Glob::new),
            rest: None,
            large_value: None,
        }
    }

    /// Encodes the first chunk and returns its length. Unless [`RangeEncoder::is_done`], count the rest and restart.
    pub(crate) fn first(&mut self, encoding: Encoding, out: &mut BytesMut) -> u64 {
        self.restart();
        self.chunk(encoding, SHORT_BYTES, out).unwrap_or(0)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.rest.is_none() && self.large_value.is_none()
    }

    /// Begins a pass over all keys.
    pub(crate) fn restart(&mut self) {
        self.rest = Some(self.range.scan.clone());
        self.large_value = None;
    }

    /// Counts the elements of one chunk; `None` after the last.
    pub(crate) fn count(&mut self) -> Option<u64> {
        let scan = self.rest.take()?;
        let (glob, per_key) = (self.glob.as_ref(), self.per_key());
        let (mut count, until) = (0, Instant::now() + CHUNK_TIME);
        self.rest = self.view.visit_typed(&scan, CHUNK_KEYS, |key, kind, _| {
            if is_match(glob, self.range.kind, key, kind) {
                count += per_key;
            }
            glob.is_none() || Instant::now() < until
        });
        Some(count)
    }

    /// The last element of the last chunk, if the caller has to stream it.
    pub(crate) fn take_large_value(&mut self) -> Option<Bytes> {
        self.large_value.take()
    }

    /// Encodes one chunk, or less once `out` has `max_bytes`. Returns the number of its elements, including that of
    /// [`RangeEncoder::take_large_value`]; `None` after the last chunk.
    pub(crate) fn chunk(&mut self, encoding: Encoding, max_bytes: usize, out: &mut BytesMut) -> Option<u64> {
        let scan = self.rest.take()?;
        let mut count = 0;
        let (glob, per_key, values) = (self.glob.as_ref(), self.per_key(), self.range.values);
        let until = Instant::now() + CHUNK_TIME;
        self.rest = self.view.visit_typed(&scan, CHUNK_KEYS, |key, kind, value| {
            if is_match(glob, self.range.kind, key, kind) {
                count += per_key;
                encoding.put_value(key, out);
                match value {
                    _ if !values => {}
                    Some(value) if value.len() > CHUNK_BYTES => {
                        self.large_value = Some(value.to_bytes());
                        return false;
                    }
                    Some(Text::Flat(value)) => encoding.put_value(&value, out),
                    Some(value) => encoding.put_value(&value.to_bytes(), out),
                    None => encoding.put(&Reply::Nil, out),
                }
            }
            out.len() < max_bytes && (glob.is_none() || Instant::now() < until)
        });
        Some(count)
    }

    fn per_key(&self) -> u64 {
        if self.range.values { 2 } else { 1 }
    }
}

/// Returns the key that follows the first `skip` keys of a range, or as `Err` the number of keys if there is none.
pub(super) async fn nth_key(view: &View, mut range: Scan, skip: u64) -> Result<Bytes, u64> {
    let mut skipped = 0;
    loop {
        let mut found = None;
        let rest = view.visit_typed(&range, CHUNK_KEYS, |key, _, _| {
            found = (skipped == skip).then(|| Bytes::copy_from_slice(key));
            skipped += 1;
            found.is_none()
        });
        if let Some(key) = found {
            return Ok(key);
        }
        range = rest.ok_or(skipped)?;
        yield_now().await;
    }
}

/// Picks the key that `random` selects. The choice is uniform unless the view contains expired keys.
pub(crate) async fn random_key(view: &View, random: u64) -> Option<Bytes> {
    let all = Scan::new(Bytes::new(), None);
    let skip = random.checked_rem(view.selected_len() as u64)?;
    match nth_key(view, all.clone(), skip).await {
        Ok(key) => Some(key),
        // The length included expired keys. Retry among the live ones.
        Err(live) => nth_key(view, all, skip.checked_rem(live)?).await.ok(),
    }
}

/// An unpredictable number.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

fn is_match(glob: Option<&Glob>, wanted: Option<ValueType>, key: &[u8], kind: ValueType) -> bool {
    wanted.is_none_or(|wanted| wanted == kind) && glob.is_none_or(|glob| glob.matches(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Condition, Moment, SetAnswer, SetExpiry, Store};

    #[tokio::test]
    async fn every_number_draws_a_key_and_every_key_is_drawn() {
        let mut store = Store::new();
        assert_eq!(random_key(&store.view(), 7).await, None);
        for n in 0..1200u64 {
            // Two of three expire, and nothing has removed them when the view is taken.
            let at = if n % 3 == 0 { i64::MAX } else { 1000 };
            let set = Command::Set {
                key: n.to_string().into(),
                value: Bytes::new(),
                condition: Condition::Always,
                expiry: SetExpiry::At(Moment::At(at)),
                answer: SetAnswer::Status,
            };
            store.apply(n + 1, 0, &set);
        }
        store.apply(1201, 1000, &Command::ExpireDue { limit: 0 });
        let (view, mut keys) = (store.view(), Vec::new());
        for random in 0..1200 {
            keys.push(random_key(&view, random).await.unwrap());
        }
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 400);
        assert!(
            keys.iter()
                .all(|key| std::str::from_utf8(key).unwrap().parse::<u64>().unwrap() % 3 == 0)
        );
    }
}
