//! When each key of a cache was last read, on any node.
//!
//! This is a hint outside the replicated state: the leader chooses the keys to evict, and logs their names. A time is a
//! log index, so it compares with the revision of a key's last write.
//!
//! The table stores no keys. Each key's hash selects two slots, a read sets both, and the older of them is the key's
//! time. A collision can therefore only make a key look more recent. A node sends the hashes that it has read to all
//! other members, so a new leader has the same table. One that has restarted knows only the reads since then.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::kv::DbIndex;
use crate::raft::Ticks;

/// The table has between this many slots for each key and twice as many.
const SLOTS_PER_KEY: usize = 2;
const SLOTS_MIN: usize = 1 << 12;

/// How long reads are batched. Within a batch, a key is sent once.
const BATCH_MS: u64 = 20;
/// A batch that has reached this number of reads is sent at once.
const BATCH_READS: usize = 1 << 13;

const HASH_BYTES: usize = size_of::<u64>();

/// It takes no memory until a key is read.
#[derive(Debug, Default)]
pub struct Recency {
    /// The low bits of a log index, or 0. The length is 0 or a power of two.
    slots: Vec<u32>,
    /// The hashes that the other members have yet to get.
    unsent: Vec<u8>,
    /// The time of the reads in that batch, and when it is due.
    batch: Option<(u32, Ticks)>,
}

fn hash(db: DbIndex, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, db.get().into())
}

impl Recency {
    pub fn bytes(&self) -> u64 {
        (size_of_val(self.slots.as_slice()) + self.unsent.capacity()) as u64
    }

    /// Follows the number of keys. Doubling keeps all times, because a hash then selects a slot or its copy.
    pub fn fit(&mut self, keys: usize) {
        let wanted = keys.saturating_mul(SLOTS_PER_KEY).max(SLOTS_MIN);
        if self.slots.len() / 4 > wanted {
            self.slots = Vec::new();
        }
        if self.slots.is_empty() {
            self.slots = vec![0; wanted.next_power_of_two()];
        } else if self.slots.len() < wanted {
            self.slots = self.slots.repeat(wanted.next_power_of_two() / self.slots.len());
        }
    }

    fn positions(&self, hash: u64) -> [usize; 2] {
        [hash, hash.rotate_left(32)].map(|bits| bits as usize & self.slots.len().wrapping_sub(1))
    }

    /// Returns whether that changed anything.
    fn set(&mut self, hash: u64, time: u32) -> bool {
        let mut is_changed = false;
        for position in self.positions(hash) {
            if let Some(slot) = self.slots.get_mut(position) {
                is_changed |= std::mem::replace(slot, time) != time;
            }
        }
        is_changed
    }

    /// Records a read by a client of this node, which has applied the log up to `applied`.
    pub(crate) fn touch(&mut self, db: DbIndex, key: &[u8], applied: u64, now: Ticks) {
        let (hash, time) = (hash(db, key), self.batch.map_or(applied as u32, |(time, _)| time));
        // One request can name a million keys.
        if self.unsent.len() < 2 * BATCH_READS * HASH_BYTES && self.set(hash, time) {
            self.unsent.extend(hash.to_le_bytes());
            self.batch.get_or_insert((time, now.after(BATCH_MS)));
        }
    }

    pub fn deadline(&self) -> Option<Ticks> {
        self.batch.map(|(_, due)| due)
    }

    /// The reads to send to the other members, once they are due.
    #[inline]
    pub fn take_batch(&mut self, now: Ticks) -> Option<Vec<u8>> {
        let is_full = self.unsent.len() >= BATCH_READS * HASH_BYTES;
        self.batch.take_if(|(_, due)| is_full || *due <= now)?;
        Some(std::mem::take(&mut self.unsent))
    }

    /// Records another member's batch.
    pub fn on_batch(&mut self, batch: &[u8], applied: u64) {
        for hash in batch.as_chunks::<HASH_BYTES>().0 {
            self.set(u64::from_le_bytes(*hash), applied as u32);
        }
    }

    /// The index at which the key was last read, or 0.
    pub(crate) fn last_read(&self, db: DbIndex, key: &[u8], applied: u64) -> u64 {
        let time = |position| match self.slots.get(position) {
            None | Some(0) => 0,
            Some(time) => applied.saturating_sub((applied as u32).wrapping_sub(*time).into()),
        };
        let [first, second] = self.positions(hash(db, key)).map(time);
        first.min(second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_reaches_another_member_once_and_outlasts_the_growth_of_its_table() {
        let (mut reader, mut leader, applied) = (Recency::default(), Recency::default(), (5 << 32) + 7);
        [&mut reader, &mut leader]
            .into_iter()
            .for_each(|node| node.fit(10));
        (0..3).for_each(|later| reader.touch(DbIndex::ZERO, b"k", applied + later, Ticks(later)));
        assert_eq!(reader.take_batch(Ticks(BATCH_MS - 1)), None);
        let batch = reader.take_batch(Ticks(BATCH_MS)).unwrap();
        assert_eq!((batch.len(), reader.deadline()), (HASH_BYTES, None));
        leader.on_batch(&batch, applied);
        leader.fit(1_000_000);
        let last_read = |db: u16, key| leader.last_read(DbIndex::new(db).unwrap(), key, applied + 900);
        assert_eq!(
            [last_read(0, b"k"), last_read(0, b"j"), last_read(1, b"k")],
            [applied, 0, 0]
        );
    }
}
