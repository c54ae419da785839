//! Iterates over a view in chunks for RANGE, PREFIX, KEYS, SCAN and RANDOMKEY, which bounds latency and memory.
//!
//! A list begins with its length. A short result is encoded while it is counted; a long one takes two passes, which see
//! the same keys because a view is immutable.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use crate::base::glob::Glob;
use crate::kv::{Reply, Scan, ValueType};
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
    scan: Scan,
    glob: Option<Glob>,
    kind: Option<ValueType>,
    values: bool,
    /// The remainder of the current pass.
    rest: Option<Scan>,
    /// A value that ended the last chunk and is too large to be encoded at once.
    large_value: Option<Bytes>,
}

impl RangeEncoder {
    pub(crate) fn new(view: HeldView, range: &RangeRead) -> RangeEncoder {
        RangeEncoder {
            view,
            scan: range.scan.clone(),
            glob: range.pattern.as_deref().map(Glob::new),
            kind: range.kind,
            values: range.values,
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
        self.rest = Some(self.scan.clone());
        self.large_value = None;
    }

    /// Counts the elements of one chunk; `None` after the last.
    pub(crate) fn count(&mut self) -> Option<u64> {
        let scan = self.rest.take()?;
        let (glob, per_key) = (self.glob.as_ref(), self.per_key());
        let (mut count, until) = (0, Instant::now() + CHUNK_TIME);
        self.rest = self.view.visit_typed(&scan, CHUNK_KEYS, |key, kind, _| {
            if is_match(glob, self.kind, key, kind) {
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
        let (glob, per_key, values) = (self.glob.as_ref(), self.per_key(), self.values);
        let until = Instant::now() + CHUNK_TIME;
        self.rest = self.view.visit_typed(&scan, CHUNK_KEYS, |key, kind, value| {
            if is_match(glob, self.kind, key, kind) {
                count += per_key;
                encoding.put_value(key, out);
                match value {
                    _ if !values => {}
                    Some(value) if value.len() > CHUNK_BYTES => {
                        self.large_value = Some(value.clone());
                        return false;
                    }
                    Some(value) => encoding.put_value(value, out),
                    None => encoding.put(&Reply::Nil, out),
                }
            }
            out.len() < max_bytes && (glob.is_none() || Instant::now() < until)
        });
        Some(count)
    }

    fn per_key(&self) -> u64 {
        if self.values { 2 } else { 1 }
    }
}

/// Picks a random key. The choice is uniform unless the view contains expired keys.
#[derive(Debug)]
pub(crate) struct RandomKey {
    view: HeldView,
    rest: Option<Scan>,
    /// The number of keys still to skip.
    left: u64,
    /// How many keys this pass has found.
    live: u64,
    key: Option<Bytes>,
}

impl RandomKey {
    /// `random` selects the key.
    pub(crate) fn new(view: HeldView, random: u64) -> RandomKey {
        let left = random % (view.len() as u64).max(1);
        RandomKey {
            view,
            rest: Some(Scan::new(Bytes::new(), None)),
            left,
            live: 0,
            key: None,
        }
    }

    /// Examines one chunk; returns `false` when done.
    pub(crate) fn step(&mut self) -> bool {
        let Some(scan) = self.rest.take() else {
            return false;
        };
        let (left, live, drawn) = (&mut self.left, &mut self.live, &mut self.key);
        let rest = self.view.visit(&scan, CHUNK_KEYS, |key, _| {
            *live += 1;
            if *left == 0 {
                *drawn = Some(Bytes::copy_from_slice(key));
                return false;
            }
            *left -= 1;
            true
        });
        if self.key.is_some() {
            return false;
        }
        self.rest = rest;
        if self.rest.is_none() && self.live > 0 {
            // The count included expired keys. Retry among the live ones.
            self.left %= self.live;
            self.live = 0;
            self.rest = Some(Scan::new(Bytes::new(), None));
        }
        self.rest.is_some()
    }

    pub(crate) fn key(self) -> Option<Bytes> {
        self.key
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
    use crate::node::{Feeds, Views};

    fn drawn(store: &Store, random: u64) -> Option<Bytes> {
        let mut draw = RandomKey::new(Views::default().take(store, &Feeds::new(0)), random);
        while draw.step() {}
        draw.key()
    }

    #[test]
    fn every_number_draws_a_key_and_every_key_is_drawn() {
        let mut store = Store::new();
        assert_eq!(drawn(&store, 7), None);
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
        let mut keys: Vec<Bytes> = (0..1200).map(|random| drawn(&store, random).unwrap()).collect();
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 400);
        assert!(
            keys.iter()
                .all(|key| std::str::from_utf8(key).unwrap().parse::<u64>().unwrap() % 3 == 0)
        );
    }
}
