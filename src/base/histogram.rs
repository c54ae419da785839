//! A lock-free histogram with a relative error of at most one eighth.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

/// Each power of two is divided into 2³ buckets, so a value is known to within an eighth.
const DIVISIONS_BITS: u32 = 3;
const DIVISIONS: u64 = 1 << DIVISIONS_BITS;

/// Enough for all 64-bit values.
const BUCKETS: usize = ((u64::BITS - DIVISIONS_BITS + 1) as usize) << DIVISIONS_BITS;

/// Counts values in buckets whose width grows with the value. It always takes 4 KiB, and starts empty.
#[derive(Debug)]
pub(crate) struct Histogram {
    buckets: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram {
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    /// Records `n` occurrences of a value.
    pub(crate) fn record_n(&self, value: u64, n: u64) {
        if let Some(bucket) = self.buckets.get(bucket_of(value))
            && n > 0
        {
            bucket.fetch_add(n, Ordering::Relaxed);
            self.sum.fetch_add(value.wrapping_mul(n), Ordering::Relaxed);
        }
    }

    /// Returns the current counts. Concurrent updates may be partly included.
    pub(crate) fn read(&self) -> Distribution {
        let counts = self.buckets.iter().enumerate().filter_map(|(bucket, count)| {
            let count = count.load(Ordering::Relaxed);
            (count > 0).then(|| (greatest_in(bucket), count))
        });
        Distribution {
            counts: counts.collect(),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

fn bucket_of(value: u64) -> usize {
    if value < DIVISIONS {
        return value as usize;
    }
    let power = u64::BITS - 1 - value.leading_zeros();
    let shift = power - DIVISIONS_BITS;
    let (block, offset) = (u64::from(shift) + 1, (value >> shift) - DIVISIONS);
    (block * DIVISIONS + offset) as usize
}

/// The greatest value that is counted in this bucket.
fn greatest_in(bucket: usize) -> u64 {
    let (block, offset) = (bucket as u64 / DIVISIONS, bucket as u64 % DIVISIONS);
    match block.checked_sub(1) {
        None => offset,
        Some(shift) => ((DIVISIONS + offset) << shift) + ((1 << shift) - 1),
    }
}

/// A snapshot of a [`Histogram`]. It is printed and parsed as `count=3,sum=41,le_7=1,le_17=2`, where `le_17=2` means
/// that two values were at most 17 and above the previous bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// The number of values in each bucket, by the bucket's upper bound.
    counts: BTreeMap<u64, u64>,
    /// The sum of all values.
    sum: u64,
}

impl Distribution {
    /// Builds one from each bucket's upper bound and count, and the sum of the values.
    pub(crate) fn from_buckets(buckets: impl Iterator<Item = (u64, u64)>, sum: u64) -> Distribution {
        let counts = buckets.filter(|(_, count)| *count > 0).collect();
        Distribution { counts, sum }
    }

    /// The number of values.
    pub fn count(&self) -> u64 {
        self.counts.values().sum()
    }

    /// The sum of all values.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The mean, or 0 if there are no values.
    pub fn mean(&self) -> f64 {
        self.sum as f64 / self.count().max(1) as f64
    }

    /// Returns the upper bound of the bucket that contains this percentile, or 0 if there are no values.
    pub fn percentile(&self, percent: f64) -> u64 {
        let wanted = (self.count() as f64 * percent / 100.0).ceil() as u64;
        let mut seen = 0;
        let reached = self.counts.iter().find(|(_, count)| {
            seen += **count;
            seen >= wanted
        });
        reached.map_or(0, |(greatest, _)| *greatest)
    }

    /// The number of values up to `bound`. Exact if `bound + 1` is a power of two.
    pub fn at_most(&self, bound: u64) -> u64 {
        self.counts.range(..=bound).map(|(_, count)| count).sum()
    }

    /// Returns the values added since `earlier`. Counts saturate at 0 if the histogram was reset in between.
    pub fn since(&self, earlier: &Distribution) -> Distribution {
        let count = |(greatest, count): (&u64, &u64)| {
            let before = earlier.counts.get(greatest).copied().unwrap_or_default();
            Some((*greatest, count.saturating_sub(before))).filter(|(_, more)| *more > 0)
        };
        Distribution {
            counts: self.counts.iter().filter_map(count).collect(),
            sum: self.sum.saturating_sub(earlier.sum),
        }
    }

    /// Merges another distribution into this one.
    pub fn add(&mut self, other: &Distribution) {
        for (greatest, count) in &other.counts {
            *self.counts.entry(*greatest).or_default() += count;
        }
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},sum={}", self.count(), self.sum)?;
        self.counts
            .iter()
            .try_for_each(|(greatest, count)| write!(f, ",le_{greatest}={count}"))
    }
}

impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Distribution, String> {
        let mut distribution = Distribution::default();
        for field in text.split(',') {
            let bad = || format!("invalid histogram field '{field}'");
            let (name, number) = field.split_once('=').ok_or_else(bad)?;
            let number: u64 = number.parse().map_err(|_| bad())?;
            match (name, name.strip_prefix("le_")) {
                (_, Some(greatest)) => {
                    let greatest = greatest.parse().map_err(|_| bad())?;
                    distribution.counts.insert(greatest, number);
                }
                ("sum", None) => distribution.sum = number,
                // Redundant: it is the sum of the buckets.
                ("count", None) => {}
                _ => return Err(bad()),
            }
        }
        Ok(distribution)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_in_the_bucket_that_ends_at_most_an_eighth_above_it() {
        let powers = (0..64).map(|power| 1u64 << power);
        let values = powers.flat_map(|power| [power - 1, power, power + power / 3, power | (power - 1)]);
        for value in values.chain([u64::MAX]) {
            let (bucket, greatest) = (bucket_of(value), greatest_in(bucket_of(value)));
            assert!(bucket < BUCKETS, "{value}");
            assert!(
                value <= greatest && greatest - value <= value / DIVISIONS,
                "{value} up to {greatest}"
            );
            assert!(bucket == 0 || greatest_in(bucket - 1) < value, "{value}");
        }
        assert_eq!(greatest_in(BUCKETS - 1), u64::MAX);
    }

    #[test]
    fn values_are_counted_and_described() {
        let histogram = Histogram::default();
        assert_eq!(histogram.read().percentile(50.0), 0);
        for (value, n) in [(5, 1), (17, 2), (1000, 1), (9, 0)] {
            histogram.record_n(value, n);
        }
        let read = histogram.read();
        assert_eq!((read.count(), read.sum(), read.mean()), (4, 1039, 259.75));
        assert_eq!(
            [25.0, 26.0, 75.0, 76.0].map(|at| read.percentile(at)),
            [5, 17, 17, 1023]
        );
        assert_eq!(
            [4, 5, 15, 31, 1023].map(|bound| read.at_most(bound)),
            [0, 1, 1, 3, 4]
        );
    }

    #[test]
    fn a_difference_holds_the_later_values_and_round_trips_as_text() {
        let histogram = Histogram::default();
        histogram.record_n(5, 3);
        let before = histogram.read();
        histogram.record_n(5, 1);
        histogram.record_n(70, 2);
        let later = histogram.read().since(&before);
        assert_eq!(later.to_string(), "count=3,sum=145,le_5=1,le_71=2");
        assert_eq!(later.to_string().parse(), Ok(later.clone()));
        let mut sum = before.clone();
        sum.add(&later);
        assert_eq!(sum, histogram.read());
        assert_eq!(Distribution::default().since(&before), Distribution::default());
        for bad in ["", "count", "le_x=1", "count=-1", "mean=3"] {
            assert!(bad.parse::<Distribution>().is_err(), "{bad:?}");
        }
    }
}
