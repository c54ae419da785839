//! The hash that assigns elements to registers, and the estimator (Ertl, 2017).
//!
//! The estimator needs only the basic operations and the square root. IEEE 754 defines their results exactly, so every
//! platform gets the same number.

use super::REGISTERS;

const INDEX_BITS: u32 = REGISTERS.ilog2();

/// The bits of a hash that remain for counting zeros.
const RANK_BITS: usize = (u64::BITS - INDEX_BITS) as usize;

/// The register of an element, and the value that it must at least have.
pub(in crate::kv) fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur_64a(element);
    let zeros = ((hash >> INDEX_BITS) | (1 << RANK_BITS)).trailing_zeros();
    (hash as usize % REGISTERS, zeros as u8 + 1)
}

/// MurmurHash64A with Redis's seed.
fn murmur_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mix = |word: u64| word ^ (word >> 47);
    let (words, rest) = bytes.as_chunks();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let word = rest
            .iter()
            .rev()
            .fold(0, |word, byte| (word << 8) | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    mix(mix(hash).wrapping_mul(FACTOR))
}

/// The number of registers that have each value.
pub(super) type Histogram = [u32; 64];

/// The number of distinct elements that [`REGISTERS`] values suggest.
pub(in crate::kv) fn estimate(registers: &[u8]) -> u64 {
    // Neighbours often have the same value, and each would wait for the other's increment.
    let mut parts: [Histogram; 4] = [[0; 64]; 4];
    for values in registers.as_chunks::<4>().0 {
        for (part, value) in parts.iter_mut().zip(values) {
            if let Some(count) = part.get_mut(usize::from(value % 64)) {
                *count += 1;
            }
        }
    }
    from_histogram(&std::array::from_fn(|value| {
        parts.iter().filter_map(|part| part.get(value)).sum()
    }))
}

/// Ignores the values that no hash can produce.
pub(super) fn from_histogram(histogram: &Histogram) -> u64 {
    const ALPHA: f64 = std::f64::consts::LOG2_E / 2.0;
    let counts: [f64; RANK_BITS + 2] =
        std::array::from_fn(|value| histogram.get(value).copied().unwrap_or(0).into());
    let ([empty, others @ .., full], all) = (counts, REGISTERS as f64);
    let sum = (others.iter().rev()).fold(all * tau((all - full) / all), |sum, count| (sum + count) * 0.5);
    (ALPHA * all * all / (sum + all * sigma(empty / all))).round() as u64
}

/// Corrects for the share of registers that are still 0.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut weight) = (x, 1.0);
    loop {
        x *= x;
        let next = sum + x * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// Corrects for the registers that have the highest value. `x` is the share of the others.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut sum, mut weight) = (1.0 - x, 1.0);
    loop {
        (x, weight) = (x.sqrt(), weight * 0.5);
        let next = sum - (1.0 - x) * (1.0 - x) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
    }
}
