//! A bounded table from the hash of a key to its last use and its count of uses.
//!
//! A hash selects a segment, and one bucket in it. Each segment is resized by itself, so no resize takes long. It grows
//! when a bucket is full, as far as the number of keys allows. After that, the bucket drops its coldest record.

use std::num::NonZeroU32;

/// These bits select no bucket, and are all set in the hash of a prefix.
pub(super) const PREFIX_BITS: u64 = (1 << 24) - 1;

/// The first byte of a hash selects one.
const SEGMENTS: usize = 256;
const BUCKET_SLOTS: usize = 10;

/// A segment grows to one bucket for this many keys, and again when it has half as many keys more.
const KEYS_PER_BUCKET: usize = 6;
const BUCKETS_MIN: usize = 4;

/// The most memory that the table allocates for each key.
pub(super) const BYTES_PER_KEY: usize = size_of::<Bucket>().div_ceil(KEYS_PER_BUCKET);

/// Segments stop growing once they have moved this many buckets since the last [`Table::fit`].
const MOVED_BUCKETS_MAX: usize = 1 << 13;

/// Seconds have 24 bits, as in Redis, so an idle time restarts from 0 after 194 days.
const SECONDS_MASK: u32 = (1 << 24) - 1;

/// How far another member's log index may be ahead of this node's. Indexes have 32 bits.
const LEAD_MAX: u64 = 1 << 28;

/// The present, to which the truncated times in the table refer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub applied: u64,
    /// By this node's monotonic clock.
    pub second: u32,
}

impl Clock {
    /// Converts a time to an age, or an age to a time.
    fn minus(self, seconds: u32) -> u32 {
        self.second.wrapping_sub(seconds) & SECONDS_MASK
    }

    /// A count falls by one whenever a minute begins.
    pub(crate) fn decay(self, idle_seconds: u32) -> u8 {
        u8::try_from((idle_seconds + 59 - self.second % 60) / 60).unwrap_or(u8::MAX)
    }
}

/// The last use of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Use {
    pub index: u64,
    pub idle_seconds: u32,
    /// The logarithmic count of uses at that time.
    pub count: u8,
}

impl Use {
    pub(crate) fn count_at(self, clock: Clock) -> u8 {
        self.count.saturating_sub(clock.decay(self.idle_seconds))
    }

    /// The later time and the higher count, so a record may arrive twice or late.
    fn merge(self, other: Use, clock: Clock) -> Use {
        let idle_seconds = self.idle_seconds.min(other.idle_seconds);
        let count = |used: Use| {
            let decay = clock.decay(used.idle_seconds) - clock.decay(idle_seconds);
            used.count.saturating_sub(decay)
        };
        Use {
            index: self.index.max(other.index),
            idle_seconds,
            count: count(self).max(count(other)),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// 0 if the slot is free. With fewer bits, deleting a key would often drop the record of another, which would then
    /// seem idle.
    hash: u64,
    index: u32,
    /// The count in the high byte, and the second in the others.
    stamp: u32,
}

impl Slot {
    fn new(hash: u64, used: Use, clock: Clock) -> Slot {
        Slot {
            hash,
            index: used.index as u32,
            stamp: u32::from(used.count) << 24 | clock.minus(used.idle_seconds),
        }
    }

    fn get(self, clock: Clock) -> Use {
        let horizon = clock.applied.saturating_add(LEAD_MAX);
        Use {
            index: horizon.saturating_sub((horizon as u32).wrapping_sub(self.index).into()),
            idle_seconds: clock.minus(self.stamp),
            count: (self.stamp >> 24) as u8,
        }
    }

    /// The members' clocks differ, so they exchange ages.
    fn encode(self, clock: Clock, out: &mut Vec<u8>) {
        let stamp = self.stamp & !SECONDS_MASK | clock.minus(self.stamp);
        out.extend(self.hash.to_le_bytes());
        out.extend([self.index, stamp].map(u32::to_le_bytes).as_flattened());
    }

    fn decode(record: &[u8; 16], clock: Clock) -> Slot {
        let bits = u128::from_le_bytes(*record);
        let (hash, index, stamp) = (bits as u64, (bits >> 64) as u32, (bits >> 96) as u32);
        Slot {
            hash,
            index,
            stamp: stamp & !SECONDS_MASK | clock.minus(stamp),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    slots: [Slot; BUCKET_SLOTS],
    /// The second of the latest use that was dropped. A key without a record may have been used until then.
    ///
    /// Each [`kind`] has its own. A key has many prefixes, so the drops of other keys would shorten most idle times.
    dropped_at: [Option<NonZeroU32>; 2],
}

impl Bucket {
    fn records(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().copied().filter(|slot| slot.hash != 0)
    }

    fn slot_mut(&mut self, hash: u64) -> Option<&mut Slot> {
        self.slots.iter_mut().find(|slot| slot.hash == hash)
    }

    fn insert(&mut self, mut record: Slot, clock: Clock) {
        if let Some(free) = self.slot_mut(0) {
            *free = record;
            return;
        }
        let rank = |slot: &Slot| (slot.get(clock).count_at(clock), slot.get(clock).index);
        // A more recent record enters whatever its count, which could otherwise never rise.
        if let Some(coldest) = self.slots.iter_mut().min_by_key(|slot| rank(slot))
            && (rank(coldest) < rank(&record) || coldest.get(clock).index <= record.get(clock).index)
        {
            std::mem::swap(coldest, &mut record);
        }
        // The high bits only make it nonzero, which keeps the bucket small.
        let second = NonZeroU32::new(record.stamp | !SECONDS_MASK);
        self.on_dropped([0, 1].map(|of| second.filter(|_| of == kind(record.hash))), clock);
    }

    fn on_dropped(&mut self, seconds: [Option<NonZeroU32>; 2], clock: Clock) {
        for (latest, second) in self.dropped_at.iter_mut().zip(seconds) {
            let both = second.into_iter().chain(*latest);
            *latest = both.min_by_key(|second| clock.minus(second.get()));
        }
    }
}

/// 0 for the hash of a key, and 1 for that of a prefix.
fn kind(hash: u64) -> usize {
    usize::from(hash & PREFIX_BITS == PREFIX_BITS)
}

fn segment_of(hash: u64) -> usize {
    (hash >> 56) as usize
}

/// Buckets are in the order of their hashes.
fn position(hash: u64, buckets: usize) -> usize {
    (((hash << 8 >> 32) * buckets as u64) >> 32) as usize
}

/// It takes no memory until a key is used. No hash may be 0.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub clock: Clock,
    segments: Vec<Vec<Bucket>>,
    /// The length to which a segment may grow.
    max_len: usize,
    moved_buckets: usize,
    next_to_shrink: usize,
}

impl Table {
    pub(crate) fn bytes(&self) -> usize {
        self.segments.iter().map(Vec::len).sum::<usize>() * size_of::<Bucket>()
    }

    /// Follows the number of keys. Each call shrinks at most one segment.
    pub(crate) fn fit(&mut self, keys: usize) {
        self.max_len = keys.div_ceil(SEGMENTS * KEYS_PER_BUCKET).max(BUCKETS_MIN);
        (self.moved_buckets, self.next_to_shrink) = (0, (self.next_to_shrink + 1) % SEGMENTS);
        if self.len_of(self.next_to_shrink) > 2 * self.max_len {
            self.resize(self.next_to_shrink, self.max_len);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.segments = Vec::new();
    }

    fn len_of(&self, segment: usize) -> usize {
        self.segments.get(segment).map_or(0, Vec::len)
    }

    fn resize(&mut self, segment: usize, len: usize) {
        self.segments.resize_with(SEGMENTS, Vec::new);
        let Some(buckets) = self.segments.get_mut(segment) else {
            return;
        };
        let old = std::mem::replace(buckets, vec![Bucket::default(); len]);
        self.moved_buckets += old.len();
        for (at, bucket) in old.iter().enumerate() {
            let overlapping = at * len / old.len()..((at + 1) * len).div_ceil(old.len());
            for new in buckets.get_mut(overlapping).unwrap_or_default() {
                new.on_dropped(bucket.dropped_at, self.clock);
            }
            for record in bucket.records() {
                if let Some(new) = buckets.get_mut(position(record.hash, len)) {
                    new.insert(record, self.clock);
                }
            }
        }
    }

    fn bucket(&self, hash: u64) -> Option<&Bucket> {
        let buckets = self.segments.get(segment_of(hash))?;
        buckets.get(position(hash, buckets.len()))
    }

    fn bucket_mut(&mut self, hash: u64) -> Option<&mut Bucket> {
        let buckets = self.segments.get_mut(segment_of(hash))?;
        let at = position(hash, buckets.len());
        buckets.get_mut(at)
    }

    fn slot(&self, hash: u64) -> Option<&Slot> {
        self.bucket(hash)?.slots.iter().find(|slot| slot.hash == hash)
    }

    pub(crate) fn get(&self, hash: u64) -> Option<Use> {
        self.slot(hash).map(|slot| slot.get(self.clock))
    }

    /// For how long the key has certainly not been used. `None` if it never was.
    pub(crate) fn idle_seconds(&self, hash: u64) -> Option<u32> {
        let dropped_at = self
            .bucket(hash)?
            .dropped_at
            .get(kind(hash))?
            .map(NonZeroU32::get);
        let second = self.slot(hash).map(|slot| slot.stamp).or(dropped_at)?;
        Some(self.clock.minus(second))
    }

    pub(crate) fn set(&mut self, hash: u64, used: Use) {
        let (record, clock) = (Slot::new(hash, used, self.clock), self.clock);
        if let Some(slot) = self.bucket_mut(hash).and_then(|bucket| bucket.slot_mut(hash)) {
            *slot = record;
            return;
        }
        let len = self.len_of(segment_of(hash));
        let may_grow = len + len / 2 < self.max_len && self.moved_buckets < MOVED_BUCKETS_MAX;
        if len == 0
            || may_grow
                && self
                    .bucket(hash)
                    .is_some_and(|bucket| bucket.records().count() == BUCKET_SLOTS)
        {
            self.resize(segment_of(hash), (2 * len).min(self.max_len).max(1));
        }
        if let Some(bucket) = self.bucket_mut(hash) {
            bucket.insert(record, clock);
        }
    }

    pub(crate) fn remove(&mut self, hash: u64) {
        if let Some(slot) = self.bucket_mut(hash).and_then(|bucket| bucket.slot_mut(hash)) {
            *slot = Slot::default();
        }
    }

    /// Appends the record of this hash, if there is one.
    pub(crate) fn encode(&self, hash: u64, out: &mut Vec<u8>) {
        if let Some(slot) = self.slot(hash) {
            slot.encode(self.clock, out);
        }
    }

    pub(crate) fn encode_segment(&self, segment: u8, out: &mut Vec<u8>) {
        let buckets = self.segments.get(usize::from(segment)).into_iter().flatten();
        buckets
            .flat_map(Bucket::records)
            .for_each(|record| record.encode(self.clock, out));
    }

    /// Adds the records that another member has encoded.
    pub(crate) fn merge(&mut self, records: &[u8]) {
        let clock = self.clock;
        let (records, _) = records.as_chunks();
        let records = records.iter().map(|record| Slot::decode(record, clock));
        for record in records.filter(|record| record.hash != 0) {
            let theirs = record.get(clock);
            let merged = self
                .get(record.hash)
                .map_or(theirs, |own| own.merge(theirs, clock));
            self.set(record.hash, merged);
        }
    }

    /// The same for whole segments. Their records are in order, and would overflow the buckets of a growing segment.
    pub(crate) fn merge_segments(&mut self, records: &[u8]) {
        let segment = |record: &[u8; 16]| segment_of(Slot::decode(record, Clock::default()).hash);
        for run in records
            .as_chunks()
            .0
            .chunk_by(|left, right| segment(left) == segment(right))
        {
            let (at, len) = (
                run.first().map_or(0, segment),
                run.len().div_ceil(2).min(self.max_len),
            );
            if self.len_of(at) < len {
                self.resize(at, len);
            }
            self.merge(run.as_flattened());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    const KEYS: u64 = 40_000;
    const FIRST_INDEX: u64 = (5 << 32) - KEYS / 2;

    fn hash(n: u64) -> u64 {
        Rng::new(n).next_u64()
    }

    /// One key is used in each second, while both the index and the second wrap.
    fn filled() -> Table {
        let mut table = Table::default();
        for n in 0..KEYS {
            table.clock = Clock {
                applied: FIRST_INDEX + n,
                second: SECONDS_MASK - 99 + n as u32,
            };
            table.fit(KEYS as usize);
            table.set(
                hash(n),
                Use {
                    index: FIRST_INDEX + n,
                    ..Use::default()
                },
            );
        }
        table
    }

    #[test]
    fn a_table_that_shrinks_keeps_the_latest_uses_and_overstates_no_idle_time() {
        let mut table = filled();
        let bytes = table.bytes();
        (0..SEGMENTS).for_each(|_| table.fit(KEYS as usize / 10));
        assert!(table.bytes() < bytes / 5);
        for n in KEYS - 2000..KEYS {
            assert_eq!(table.get(hash(n)).unwrap().index, FIRST_INDEX + n);
        }
        assert!((0..KEYS).all(|n| u64::from(table.idle_seconds(hash(n)).unwrap()) < KEYS - n));
    }

    #[test]
    fn only_a_dropped_prefix_bounds_the_idle_time_of_a_prefix() {
        let (mut table, prefix) = (Table::default(), |n| hash(n) | PREFIX_BITS);
        table.set(prefix(0), Use::default());
        table.clock = Clock {
            applied: 1,
            second: 7,
        };
        let later = Use {
            index: 1,
            ..Use::default()
        };
        (0..KEYS).for_each(|n| table.set(hash(n), later));
        assert_eq!(table.get(prefix(0)), None);
        assert_eq!([0, 1].map(|n| table.idle_seconds(prefix(n))), [Some(7), None]);
    }

    #[test]
    fn a_member_that_lags_and_has_another_clock_copies_the_table() {
        let (source, mut copy, mut records) = (filled(), Table::default(), Vec::new());
        (0..=u8::MAX).for_each(|segment| source.encode_segment(segment, &mut records));
        copy.clock.applied = FIRST_INDEX;
        copy.fit(KEYS as usize);
        copy.merge_segments(&records);
        assert!((KEYS - 9000..KEYS).all(|n| copy.get(hash(n)) == source.get(hash(n))));
    }
}
