//! A HyperLogLog in Redis's format: a string with a header, and 16,384 registers in a sparse or a dense encoding.
//!
//! The header has room for a cached estimate. Every write marks it as stale and no read uses it, so neither raftline
//! nor a Redis that receives the string can return a wrong one.

mod dense;
mod estimate;
mod sparse;

use std::collections::BTreeMap;

pub(in crate::kv) use estimate::{estimate, register_of};

pub(in crate::kv) const REGISTERS: usize = 1 << 14;

/// `HYLL`, the encoding, three unused bytes, and the cached estimate in little-endian order.
const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// The length of the dense encoding, which no write exceeds.
pub(in crate::kv) const DENSE_BYTES: usize = HEADER_BYTES + dense::BYTES;

/// The length of the longest valid string: two bytes for each register.
pub(in crate::kv) const VALID_MAX_BYTES: usize = HEADER_BYTES + 2 * REGISTERS;

/// A write that would leave a longer sparse string makes it dense. It is Redis's default, and affects the state hash.
const SPARSE_MAX_BYTES: usize = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) enum Invalid {
    /// The header or the length is wrong.
    Foreign,
    /// The runs of a sparse string do not add up to the registers.
    Corrupt,
}

/// The registers of a valid string.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum HyperLogLog<'a> {
    Dense(&'a [u8]),
    Sparse(&'a [u8]),
}

impl<'a> HyperLogLog<'a> {
    pub(in crate::kv) const EMPTY: HyperLogLog<'static> = HyperLogLog::Sparse(sparse::EMPTY);

    pub(in crate::kv) fn parse(string: &'a [u8]) -> Result<HyperLogLog<'a>, Invalid> {
        let (header, body) = string
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(Invalid::Foreign)?;
        match header {
            [b'H', b'Y', b'L', b'L', DENSE, ..] if body.len() == dense::BYTES => Ok(HyperLogLog::Dense(body)),
            [b'H', b'Y', b'L', b'L', SPARSE, ..] if sparse::is_valid(body) => Ok(HyperLogLog::Sparse(body)),
            [b'H', b'Y', b'L', b'L', SPARSE, ..] => Err(Invalid::Corrupt),
            _ => Err(Invalid::Foreign),
        }
    }

    pub(in crate::kv) fn is_dense(self) -> bool {
        matches!(self, HyperLogLog::Dense(_))
    }

    /// Raises each of [`REGISTERS`] values to that of its register.
    pub(in crate::kv) fn merge_into(self, registers: &mut [u8]) {
        match self {
            HyperLogLog::Dense(body) => dense::merge_into(body, registers),
            HyperLogLog::Sparse(body) => sparse::merge_into(body, registers),
        }
    }

    pub(in crate::kv) fn registers(self) -> Vec<u8> {
        let mut registers = vec![0; REGISTERS];
        self.merge_into(&mut registers);
        registers
    }

    /// Returns the string that also counts these elements, or `None` if they raise no register.
    pub(in crate::kv) fn add(self, elements: impl Iterator<Item = impl AsRef<[u8]>>) -> Option<Vec<u8>> {
        let mut raised = BTreeMap::new();
        for (index, value) in elements.map(|element| register_of(element.as_ref())) {
            let known = raised.entry(index).or_insert(0);
            *known = value.max(*known);
        }
        match self {
            HyperLogLog::Dense(body) => {
                raised.retain(|index, value| *value > dense::get(body, *index));
                let mut body = (!raised.is_empty()).then(|| body.to_vec())?;
                raised
                    .into_iter()
                    .for_each(|(index, value)| dense::set(&mut body, index, value));
                Some(with_header(DENSE, &body))
            }
            HyperLogLog::Sparse(body) => sparse::raise(body, raised).map(|runs| from_runs(&runs)),
        }
    }

    /// The opcodes of a sparse string, as `PFDEBUG DECODE` shows them.
    pub(in crate::kv) fn describe(self) -> Option<String> {
        match self {
            HyperLogLog::Dense(_) => None,
            HyperLogLog::Sparse(body) => Some(sparse::describe(body)),
        }
    }
}

/// Encodes [`REGISTERS`] values. The string is sparse if that is allowed and short enough.
pub(in crate::kv) fn encode(registers: &[u8], may_be_sparse: bool) -> Vec<u8> {
    if !may_be_sparse {
        return with_header(DENSE, &dense::encode(registers));
    }
    let runs = registers.chunk_by(|a, b| a == b);
    from_runs(
        &runs
            .filter_map(|run| Some((*run.first()?, run.len())))
            .collect::<Vec<_>>(),
    )
}

fn from_runs(runs: &[sparse::Run]) -> Vec<u8> {
    match sparse::encode(runs).filter(|body| HEADER_BYTES + body.len() <= SPARSE_MAX_BYTES) {
        Some(body) => with_header(SPARSE, &body),
        None => {
            let registers = runs
                .iter()
                .flat_map(|&(value, len)| std::iter::repeat_n(value, len));
            encode(&registers.collect::<Vec<_>>(), false)
        }
    }
}

fn with_header(encoding: u8, body: &[u8]) -> Vec<u8> {
    const STALE_ESTIMATE: [u8; 8] = (1_u64 << 63).to_le_bytes();
    [b"HYLL".as_slice(), &[encoding, 0, 0, 0], &STALE_ESTIMATE, body].concat()
}

/// The number of elements that [`self_test`] counts.
pub(in crate::kv) const SELF_TEST_ELEMENTS: u64 = 100_000;

/// Counts more and more elements. Returns whether both encodings hold the registers that those raise, and the estimate
/// is within six standard errors.
pub(in crate::kv) fn self_test() -> bool {
    let mut expected = vec![0; REGISTERS];
    let (mut strings, mut added) = ([true, false].map(|sparse| encode(&expected, sparse)), 0);
    let counts = std::iter::successors(Some(1), |count| Some(count * 10));
    counts
        .take_while(|count| *count <= SELF_TEST_ELEMENTS)
        .all(|count| {
            let elements = (std::mem::replace(&mut added, count)..count).map(u64::to_le_bytes);
            for (index, value) in elements.clone().map(|element| register_of(&element)) {
                expected
                    .get_mut(index)
                    .into_iter()
                    .for_each(|old| *old = value.max(*old));
            }
            let holds = strings.iter_mut().all(|string| {
                let next = HyperLogLog::parse(string)
                    .ok()
                    .and_then(|old| old.add(elements.clone()));
                *string = next.unwrap_or_default();
                HyperLogLog::parse(string).is_ok_and(|new| new.registers() == expected)
            });
            holds && estimate(&expected).abs_diff(count) <= count / 20
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn both_encodings_count_alike() {
        assert!(self_test());
    }

    #[test]
    fn the_bytes_are_those_of_redis() {
        let string = HyperLogLog::EMPTY.add(["a", "b", "c"].iter()).unwrap();
        assert_eq!(
            string,
            b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80`\xf3\x80P\xb1\x84K\xfb\x80BZ"
        );
        assert_eq!(HyperLogLog::parse(&string).unwrap().add(["b"].iter()), None);
    }

    #[test]
    fn a_register_above_32_needs_the_dense_encoding() {
        for (value, is_dense) in [(32, false), (33, true), (63, true)] {
            let mut registers = vec![0; REGISTERS];
            registers[REGISTERS - 5..].fill(value);
            let string = encode(&registers, true);
            let parsed = HyperLogLog::parse(&string).unwrap();
            assert_eq!((parsed.is_dense(), parsed.registers()), (is_dense, registers));
        }
    }

    #[test]
    fn a_corrupt_string_is_rejected_or_usable() {
        let (mut rng, mut rejected) = (Rng::new(1), 0);
        let valid = HyperLogLog::EMPTY.add((0..50_u8).map(|n| [n])).unwrap();
        for _ in 0..300 {
            let mut string = valid.clone();
            string[rng.below(valid.len() as u64) as usize] ^= 1 << rng.below(8);
            string.truncate(valid.len() - rng.below(9) as usize / 8);
            match HyperLogLog::parse(&string).map(|parsed| parsed.add(["new"].iter())) {
                Ok(next) => assert!(HyperLogLog::parse(&next.unwrap()).is_ok()),
                Err(_) => rejected += 1,
            }
        }
        assert!((100..300).contains(&rejected), "{rejected}");
        // No estimate exists for registers that no hash can produce.
        assert_eq!(estimate(&[63; REGISTERS]), u64::MAX);
    }
}
