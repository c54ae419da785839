//! Records up to which position a bounded buffer has dropped the items of each owner, in constant memory.
//!
//! Owners share a bucket by their hash. So a result can be too high, but never too low.

const BUCKETS: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bucket(usize);

impl Bucket {
    pub(crate) fn of(hash: u64) -> Bucket {
        Bucket(hash as usize % BUCKETS)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Gaps<Position> {
    of_all: Position,
    /// Empty until the first use.
    by_bucket: Vec<Position>,
}

impl<Position: Copy + Default + Ord> Gaps<Position> {
    /// Records a gap in one bucket, or in all.
    pub(crate) fn add(&mut self, bucket: Option<Bucket>, end: Position) {
        let own = bucket.and_then(|Bucket(number)| {
            self.by_bucket.resize(BUCKETS, Position::default());
            self.by_bucket.get_mut(number)
        });
        let last = own.unwrap_or(&mut self.of_all);
        *last = end.max(*last);
    }

    /// Where the bucket's last gap ends.
    pub(crate) fn end(&self, Bucket(number): Bucket) -> Position {
        self.by_bucket
            .get(number)
            .map_or(self.of_all, |own| self.of_all.max(*own))
    }
}
