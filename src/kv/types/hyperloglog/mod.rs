//! A HyperLogLog in Redis's format: a string with a header, and 16,384 registers in a sparse or a dense encoding.
//!
//! The header has room for a cached estimate. Every write marks it as stale and no read uses it, so neither raftline
//! nor a Redis that receives the string can return a wrong one.

mod dense;
mod estimate;
mod sparse;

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

    pub(in crate::kv) fn estimate(self) -> u64 {
        match self {
            HyperLogLog::Dense(_) => estimate(&self.registers()),
            HyperLogLog::Sparse(body) => estimate::from_histogram(&sparse::histogram(body)),
        }
    }

    /// Returns the string that also counts these elements, or `None` if they raise no register.
    pub(in crate::kv) fn add(self, elements: impl Iterator<Item = impl AsRef<[u8]>>) -> Option<Vec<u8>> {
        let mut registers = elements.map(|element| register_of(element.as_ref()));
        match self {
            HyperLogLog::Dense(body) => {
                let first = registers.find(|(index, value)| *value > dense::get(body, *index))?;
                let mut string = header(DENSE, body.len());
                string.extend_from_slice(body);
                let body = string.get_mut(HEADER_BYTES..).unwrap_or_default();
                for (index, value) in std::iter::once(first).chain(registers) {
                    if value > dense::get(body, index) {
                        dense::set(body, index, value);
                    }
                }
                Some(string)
            }
            HyperLogLog::Sparse(body) => {
                let raised = highest(registers);
                let mut out = sparse::Encoder::new(header(SPARSE, body.len() + 3 * raised.len()));
                sparse::raise(body, &raised, &mut out).then(|| {
                    sparse_string(out).unwrap_or_else(|| {
                        let mut registers = self.registers();
                        raise_all(&mut registers, raised.into_iter());
                        encode(&registers, false)
                    })
                })
            }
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

/// The highest value for each index that occurs, in order.
fn highest(mut registers: impl Iterator<Item = (usize, u8)>) -> Vec<(usize, u8)> {
    /// Sorting this many takes as long as a pass over all registers.
    const SORTED_MAX: usize = 512;
    let mut few = Vec::from_iter(registers.by_ref().take(SORTED_MAX));
    if few.len() < SORTED_MAX {
        few.sort_unstable_by_key(|(index, value)| (*index, std::cmp::Reverse(*value)));
        few.dedup_by_key(|(index, _)| *index);
        return few;
    }
    let mut all = vec![0; REGISTERS];
    raise_all(&mut all, few.into_iter().chain(registers));
    all.into_iter()
        .enumerate()
        .filter(|(_, value)| *value > 0)
        .collect()
}

fn raise_all(registers: &mut [u8], raised: impl Iterator<Item = (usize, u8)>) {
    for (index, value) in raised {
        if let Some(register) = registers.get_mut(index) {
            *register = value.max(*register);
        }
    }
}

/// Encodes [`REGISTERS`] values. The string is sparse if that is allowed and short enough.
pub(in crate::kv) fn encode(registers: &[u8], may_be_sparse: bool) -> Vec<u8> {
    let sparse = || {
        let mut out = sparse::Encoder::new(header(SPARSE, SPARSE_MAX_BYTES));
        for values in registers.chunks(8) {
            match values == [0; 8] {
                true => out.push((0, values.len())),
                false => values.iter().for_each(|value| out.push((*value, 1))),
            }
        }
        sparse_string(out)
    };
    may_be_sparse.then(sparse).flatten().unwrap_or_else(|| {
        let mut string = header(DENSE, dense::BYTES);
        dense::encode(registers, &mut string);
        string
    })
}

/// Returns `None` if the registers need the dense encoding.
fn sparse_string(encoder: sparse::Encoder) -> Option<Vec<u8>> {
    encoder.finish().filter(|string| string.len() <= SPARSE_MAX_BYTES)
}

/// The start of a string, with capacity for its body.
fn header(encoding: u8, body_bytes: usize) -> Vec<u8> {
    const STALE_ESTIMATE: [u8; 8] = (1_u64 << 63).to_le_bytes();
    let mut string = Vec::with_capacity(HEADER_BYTES + body_bytes);
    string.extend([b'H', b'Y', b'L', b'L', encoding, 0, 0, 0]);
    string.extend(STALE_ESTIMATE);
    string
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
            raise_all(
                &mut expected,
                elements.clone().map(|element| register_of(&element)),
            );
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

    /// Splits some runs into more opcodes than they need, as Redis may.
    fn wasteful(registers: &[u8], rng: &mut Rng) -> Vec<u8> {
        let mut string = header(SPARSE, 0);
        for mut run in registers.chunk_by(|a, b| a == b) {
            while let [value, ..] = *run {
                let most = run.len().min(if value == 0 { REGISTERS } else { 4 });
                let len = if rng.below(40) == 0 { 1 } else { most };
                match value {
                    0 if len > 64 || rng.below(60) == 0 => string.extend((0x3fff + len as u16).to_be_bytes()),
                    0 => string.push(len as u8 - 1),
                    _ => string.push(0x80 | ((value - 1) << 2) | (len as u8 - 1)),
                }
                run = &run[len..];
            }
        }
        string
    }

    #[test]
    fn adding_to_any_sparse_string_equals_encoding_its_raised_registers() {
        let mut rng = Rng::new(1);
        for round in 0..120_u64 {
            let mut registers = vec![0; REGISTERS];
            for _ in 0..round * 15 {
                let at = rng.below(REGISTERS as u64 - 9) as usize;
                let len = if rng.below(30) == 0 { 1 + rng.below(9) } else { 1 };
                registers[at..][..len as usize].fill(1 + rng.below(3) as u8);
            }
            let string = wasteful(&registers, &mut rng);
            let (old, before) = (HyperLogLog::parse(&string).unwrap(), registers.clone());
            assert_eq!(
                (old.registers(), old.estimate()),
                (before.clone(), estimate(&before))
            );
            let count = [1, 1, 20, 600][round as usize % 4];
            let elements = Vec::from_iter((0..count).map(|_| rng.next_u64().to_le_bytes()));
            raise_all(
                &mut registers,
                elements.iter().map(|element| register_of(element)),
            );
            let expected = (registers != before).then(|| encode(&registers, true));
            assert_eq!(old.add(elements.iter()), expected, "round {round}");
        }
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
