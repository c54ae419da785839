//! Iterates over a view in chunks for RANGE, PREFIX, KEYS, SCAN and RANDOMKEY, which bounds latency and memory.
//!
//! A list begins with its length. A short result is encoded while it is counted; a long one takes two passes, which see
//! the same keys because a view is immutable.

use std::task::Poll;

use bytes::{Bytes, BytesMut};
use tokio::task::yield_now;

use crate::base::glob::{Glob, Progress, Steps};
use crate::base::rng::Rng;
use crate::base::slot::key_slot;
use crate::kv::{Reply, Scan, Text, View};
use crate::node::HeldView;

use crate::client::commands::RangeRead;
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding};

/// The number of keys examined per chunk, which takes about 50 µs.
pub(crate) const CHUNK_KEYS: usize = 512;

/// The matching that one chunk may do. A long pattern can take a billion steps for a single long key.
const CHUNK_STEPS: usize = 256 << 10;

/// The size up to which a result of one chunk takes a single pass.
const SHORT_BYTES: usize = 16 << 10;

/// A scan in progress.
#[derive(Debug)]
pub(crate) struct RangeEncoder {
    view: HeldView,
    range: RangeRead,
    /// The compiled pattern of the range.
    glob: Option<Glob>,
    /// Omits the keys of other slots.
    slot: Option<u16>,
    /// How far the first key of `rest` has been matched.
    progress: Progress,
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
            slot: None,
            progress: Progress::default(),
            rest: None,
            large_value: None,
        }
    }

    pub(crate) fn in_slot(self, slot: u16) -> RangeEncoder {
        let slot = Some(slot);
        RangeEncoder { slot, ..self }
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
        self.progress = Progress::default();
        self.large_value = None;
    }

    /// Counts the elements of one chunk; `None` after the last.
    pub(crate) fn count(&mut self) -> Option<u64> {
        self.visit(|_, _| true)
    }

    /// The last element of the last chunk, if the caller has to stream it.
    pub(crate) fn take_large_value(&mut self) -> Option<Bytes> {
        self.large_value.take()
    }

    /// Encodes one chunk, or less once `out` has `max_bytes`. Returns the number of its elements, including that of
    /// [`RangeEncoder::take_large_value`]; `None` after the last chunk.
    pub(crate) fn chunk(&mut self, encoding: Encoding, max_bytes: usize, out: &mut BytesMut) -> Option<u64> {
        let (values, mut large_value) = (self.range.values, None);
        let count = self.visit(|key, value| {
            encoding.put_value(key, out);
            match value {
                _ if !values => {}
                Some(value) if value.len() > CHUNK_BYTES => large_value = Some(value.to_bytes()),
                Some(Text::Flat(value)) => encoding.put_value(&value, out),
                Some(value) => encoding.put_value(&value.to_bytes(), out),
                None => encoding.put(&Reply::Nil, out),
            }
            large_value.is_none() && out.len() < max_bytes
        })?;
        self.large_value = large_value;
        Some(count)
    }

    /// Passes the matching keys of one chunk to `on_match` until it returns `false`, and counts their elements.
    fn visit(&mut self, mut on_match: impl FnMut(&[u8], Option<Text<'_>>) -> bool) -> Option<u64> {
        let scan = self.rest.take()?;
        let (mut steps, mut visited, mut count, mut paused_at) = (Steps::new(CHUNK_STEPS), 0, 0, None);
        self.rest = self.view.visit_typed(&scan, CHUNK_KEYS, |key, kind, value| {
            let matched = match &self.glob {
                _ if self.range.kind.is_some_and(|wanted| wanted != kind) => Poll::Ready(false),
                _ if self.slot.is_some_and(|wanted| wanted != key_slot(key)) => Poll::Ready(false),
                Some(glob) => glob.resume(key, &mut self.progress, &mut steps),
                None => Poll::Ready(true),
            };
            let Poll::Ready(is_match) = matched else {
                paused_at = Some(Bytes::copy_from_slice(key));
                return false;
            };
            self.progress = Progress::default();
            visited += 1;
            count += u64::from(is_match);
            !is_match || on_match(key, value)
        });
        if let Some(from) = paused_at {
            let limit = scan.limit.map(|limit| limit - visited);
            self.rest = Some(Scan { from, limit, ..scan });
        }
        Some(if self.range.values { 2 * count } else { count })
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

/// Picks the key that `random` selects. The choice is uniform unless nearly all keys have expired.
pub(crate) async fn random_key(view: &View, random: u64) -> Option<Bytes> {
    const ATTEMPTS: usize = 100;
    let (mut rng, mut last) = (Rng::new(random), &[][..]);
    for _ in 0..ATTEMPTS {
        match view.sample(&mut rng)? {
            (key, false) => return Some(Bytes::copy_from_slice(key)),
            (key, true) => last = key,
        }
    }
    let last = Bytes::copy_from_slice(last);
    match nth_key(view, Scan::new(last.clone(), None), 0).await {
        Ok(key) => Some(key),
        Err(_) => nth_key(view, Scan::new(Bytes::new(), Some(last)), 0).await.ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Condition, Moment, Mutation, SetAnswer, SetExpiry, Store, Write};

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
        for random in 0..6000 {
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

    #[tokio::test]
    async fn the_only_key_that_has_not_expired_is_always_found() {
        let mut store = Store::at_latest_level();
        let expiring = Vec::from_iter((0..2000).map(|n| format!("SET {n} v PX 1"))).join("; ");
        store.apply_write(1, 0, &Write::new(Mutation::parse(&expiring), None));
        store.apply(2, 1000, &Command::ExpireDue { limit: 0 });
        assert_eq!(random_key(&store.view(), 7).await, None);
        store.apply_write(3, 1000, &Write::new(Mutation::parse("SET 15 v"), None));
        for random in 0..20 {
            assert_eq!(random_key(&store.view(), random).await.unwrap(), "15");
        }
    }
}
