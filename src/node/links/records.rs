//! The records of the journal, and the bounds on their memory.
//!
//! A record is needed until its proxy has acknowledged the reply. The client's next note says so. For a client that
//! has stopped writing, the leader appends a *release*, but only while the journal is *crowded*: above its usual size,
//! including the values that it shares with the state. A crowded journal also drops the records that a proxy would have
//! given up. It drops others only at its limit, which follows the node's free memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::discard::discard;
use crate::base::gaps::{Bucket, Gaps};
use crate::base::limits::{
    INLINE_REPLY_MAX_BYTES, JOURNAL_BYTES, JOURNAL_MAX_BYTES, LARGE_BYTES, LINKED_POP_MS,
    RECORD_ELEMENTS_MAX, REQUEST_MAX_BYTES,
};
use crate::kv::{DbIndex, Read, Reply, Store, encode_reply};

/// The approximate memory of a record in all tables, without its reply, and that of an excerpt without its values.
const RECORD_BYTES: usize = 256;
const EXCERPT_BYTES: usize = 4 << 10;

/// The approximate length of an encoded element, without its string.
const ELEMENT_BYTES: usize = 8;

/// Many records can share one value, which the state usually has too. So shared values cause no eviction for this long.
const SHARED_MIN_MS: u64 = 5000;

/// A client's token, and the number of its request.
pub(super) type Key = (u128, u64);

/// What the journal keeps of a reply.
#[derive(Clone, Debug)]
pub(crate) enum Kept {
    /// A copy, which keeps neither an entry nor a deleted value alive.
    Encoded(Bytes),
    /// A reply that is too long to copy on the event loop.
    Shared(Arc<Large<Reply>>, Size),
    /// A read that is too large or too costly for the event loop. It runs only if a link asks for it.
    Excerpt(Arc<Large<Excerpt>>, Size),
    /// The reply was too large.
    Nothing,
}

/// The memory that only records have, and that of the values which they share with the state or keep alive.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(super) own_bytes: usize,
    shared_bytes: usize,
}

/// A read, with its keys as they were at its time.
#[derive(Debug)]
pub(crate) struct Excerpt {
    pub(in crate::node) read: Read,
    pub(in crate::node) db: DbIndex,
    pub(in crate::node) store: Store,
    pub(in crate::node) time_ms: u64,
}

/// A value that may be the last owner of much memory, and so is dropped in the background.
#[derive(Debug)]
pub(crate) struct Large<T: Send + 'static>(Option<Box<T>>);

impl<T: Send> Deref for Large<T> {
    type Target = Option<Box<T>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T: Send> Drop for Large<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            discard(value);
        }
    }
}

impl Kept {
    /// The reply to a write, which may be the only owner of its values.
    pub(super) fn of_write(reply: &Reply) -> Kept {
        Kept::of(reply, LARGE_BYTES, Reply::text_bytes)
    }

    /// The reply to a read, which shares its long values with the state.
    pub(super) fn of_read(reply: &Reply) -> Kept {
        Kept::of(reply, INLINE_REPLY_MAX_BYTES, |_| 0)
    }

    fn of(reply: &Reply, copied_max_bytes: usize, owned_bytes: fn(&Reply) -> usize) -> Kept {
        if reply.size(ELEMENT_BYTES, Reply::text_bytes) <= copied_max_bytes {
            Kept::Encoded(encode_reply(reply))
        } else if reply.size(1, |_| 0) <= RECORD_ELEMENTS_MAX {
            let own_bytes = reply.size(size_of::<Reply>(), owned_bytes);
            let shared_bytes = reply.size(size_of::<Reply>(), Reply::text_bytes) - own_bytes;
            Kept::Shared(
                Arc::new(Large(Some(Box::new(reply.clone())))),
                Size {
                    own_bytes,
                    shared_bytes,
                },
            )
        } else {
            Kept::Nothing
        }
    }

    /// `key_bytes` is the size of its keys. Writes rarely replace all of a huge one, so only a part of that counts.
    pub(super) fn of_excerpt(excerpt: Excerpt, key_bytes: u64) -> Kept {
        let size = Size {
            own_bytes: EXCERPT_BYTES,
            shared_bytes: key_bytes.min(JOURNAL_BYTES as u64) as usize,
        };
        Kept::Excerpt(Arc::new(Large(Some(Box::new(excerpt)))), size)
    }

    /// The memory of its record.
    pub(super) fn size(&self) -> Size {
        let mut size = Size::default();
        match self {
            Kept::Encoded(bytes) => size.own_bytes = bytes.len(),
            Kept::Shared(_, known) | Kept::Excerpt(_, known) => size = *known,
            Kept::Nothing => {}
        }
        size.own_bytes += RECORD_BYTES;
        size
    }
}

/// The index and the time of a record's entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) index: u64,
    pub(super) time_ms: u64,
}

#[derive(Debug)]
pub(super) struct Records {
    by_request: BTreeMap<Key, (Origin, Kept)>,
    /// By the index of their entries.
    by_age: BTreeSet<(u64, Key)>,
    pub(super) total: Size,
    usual_bytes: usize,
    max_bytes: usize,
    /// The latest log time that it has seen.
    now_ms: u64,
    /// The acknowledgements that this node's links have received and the log lacks. Each token has a record.
    releasable: BTreeMap<u128, u64>,
    /// The index after which no record is missing, by token.
    pub(super) gaps: Gaps<u64>,
    /// The same for each open link, by token and serial. Other clients in its bucket cannot raise it.
    pub(super) followed: BTreeMap<(u128, u64), u64>,
}

impl Default for Records {
    fn default() -> Records {
        Records {
            by_request: BTreeMap::new(),
            by_age: BTreeSet::new(),
            total: Size::default(),
            usual_bytes: JOURNAL_BYTES,
            // Until the node has measured its memory, as while it replays its log.
            max_bytes: JOURNAL_BYTES + REQUEST_MAX_BYTES,
            now_ms: 0,
            releasable: BTreeMap::new(),
            gaps: Gaps::default(),
            followed: BTreeMap::new(),
        }
    }
}

pub(super) fn bucket(token: u128) -> Bucket {
    Bucket::of(token as u64)
}

impl Records {
    pub(super) fn is_oversized(&self) -> bool {
        self.total.own_bytes > self.usual_bytes
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.total.own_bytes + self.total.shared_bytes > self.usual_bytes
    }

    /// A client's records for these numbers.
    pub(super) fn of(&self, token: u128, numbers: Range<u64>) -> impl Iterator<Item = (u64, &Kept)> {
        let own = self
            .by_request
            .range((token, numbers.start)..(token, numbers.end));
        own.map(|((_, number), (_, kept))| (*number, kept))
    }

    pub(super) fn set_sizes(&mut self, usual_bytes: usize, max_bytes: Option<usize>) {
        self.usual_bytes = usual_bytes.min(JOURNAL_BYTES);
        self.max_bytes = max_bytes
            .unwrap_or(self.max_bytes)
            .clamp(self.usual_bytes, JOURNAL_MAX_BYTES);
        self.evict(self.now_ms);
    }

    pub(super) fn insert(&mut self, key: Key, origin: Origin, mut kept: Kept) {
        self.remove(key);
        if kept.size().own_bytes > self.max_bytes {
            kept = Kept::Nothing;
        }
        self.total.own_bytes += kept.size().own_bytes;
        self.total.shared_bytes += kept.size().shared_bytes;
        self.by_request.insert(key, (origin, kept));
        self.by_age.insert((origin.index, key));
        self.evict(origin.time_ms);
    }

    fn remove(&mut self, key: Key) {
        if let Some((origin, kept)) = self.by_request.remove(&key) {
            self.total.own_bytes -= kept.size().own_bytes;
            self.total.shared_bytes -= kept.size().shared_bytes;
            self.by_age.remove(&(origin.index, key));
        }
    }

    /// Removes the records that the log shows to be acknowledged.
    pub(super) fn free(&mut self, (token, acknowledged): Key) {
        while let Some((&key, _)) = self.by_request.range((token, 0)..(token, acknowledged)).next() {
            self.remove(key);
        }
        if let Some(later) = self.releasable.remove(&token) {
            self.on_acknowledged(token, later);
        }
    }

    pub(super) fn on_acknowledged(&mut self, token: u128, acknowledged: u64) {
        if self.of(token, 0..acknowledged).next().is_some() {
            let known = self.releasable.entry(token).or_default();
            *known = acknowledged.max(*known);
        }
    }

    pub(super) fn take_releasable(&mut self, max: usize) -> Vec<Key> {
        Vec::from_iter(std::iter::from_fn(|| self.releasable.pop_first()).take(max))
    }

    /// A record up to this index is missing, of this client or of any.
    pub(super) fn on_gap(&mut self, index: u64, token: Option<u128>) {
        self.gaps.add(token.map(bucket), index);
        let links = (token.unwrap_or(0), 0)..=(token.unwrap_or(u128::MAX), u64::MAX);
        for (_, after) in self.followed.range_mut(links) {
            *after = index.max(*after);
        }
    }

    pub(super) fn evict(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        while self.is_crowded()
            && let Some(&(index, key)) = self.by_age.first()
            && self.age_ms(key) >= self.kept_ms()
        {
            self.remove(key);
            self.free((key.0, 0));
            self.on_gap(index, Some(key.0));
        }
    }

    fn age_ms(&self, key: Key) -> u64 {
        let record = self.by_request.get(&key);
        record.map_or(0, |(origin, _)| self.now_ms.saturating_sub(origin.time_ms))
    }

    /// For how long a crowded journal keeps a record.
    fn kept_ms(&self) -> u64 {
        match self.max_bytes.checked_sub(self.total.own_bytes) {
            None => 0,
            Some(free_bytes) if free_bytes < self.total.shared_bytes => SHARED_MIN_MS,
            Some(_) => LINKED_POP_MS,
        }
    }
}
