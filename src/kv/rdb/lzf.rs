//! LZF: a series of literal runs and of references to earlier output.
//!
//! ```text
//! run          000 │ count − 1 in 5 bits │ bytes
//! reference    count − 2 in 3 bits │ distance − 1 in 13 bits; after 111, a second byte adds to the count
//! ```

/// The longest reference takes 3 bytes and yields 264.
const RATIO_MAX: usize = 88;

const RUN_MAX: usize = 32;
const REFERENCE_MAX: usize = 264;
const DISTANCE_MAX: usize = 1 << 13;
/// The table has as many slots as a reference can reach bytes, and fits into a processor's first cache.
const TABLE_BITS: u32 = 13;
/// The format allows 3, which saves nothing where it splits a run.
const REFERENCE_MIN: usize = 4;
/// The search takes longer steps after each of this many bytes without a match, so it is quick on random data.
const STEP_BYTES: usize = 128;

/// The longest input of [`Compressor::compress`]. Compressed blocks can be concatenated.
pub(super) const BLOCK_MAX_BYTES: usize = 1 << 16;

/// For each hash of four bytes, the offset at which they last occurred. An offset from an earlier block is harmless,
/// because the bytes are compared.
#[derive(Clone)]
pub(super) struct Compressor(Box<[u16; 1 << TABLE_BITS]>);

impl Compressor {
    pub(super) fn new() -> Compressor {
        Compressor(Box::new([0; 1 << TABLE_BITS]))
    }

    /// Appends to `out`. The result also depends on the earlier blocks.
    pub(super) fn compress(&mut self, block: &[u8], out: &mut Vec<u8>) {
        let mut written = 0;
        while let Some((start, at)) = self.find(block, written) {
            put_runs(out, block.get(written..).unwrap_or_default(), at - written);
            let count = match_length(block, start, at);
            let [high, low] = ((at - start - 1) as u16).to_be_bytes();
            match count - 2 {
                short @ ..7 => out.extend_from_slice(&[(short as u8) << 5 | high, low]),
                long => out.extend_from_slice(&[7 << 5 | high, (long - 7) as u8, low]),
            }
            written = at + count;
        }
        put_runs(
            out,
            block.get(written..).unwrap_or_default(),
            block.len() - written,
        );
    }

    /// Finds the next bytes that repeat earlier ones. Returns the earlier offset and theirs.
    #[inline]
    fn find(&mut self, block: &[u8], from: usize) -> Option<(usize, usize)> {
        let mut at = from;
        loop {
            let word = u32::from_le_bytes(bytes_at(block, at)?);
            let hash = word.wrapping_mul(0x9e37_79b1) >> (32 - TABLE_BITS);
            let start = usize::from(std::mem::replace(self.0.get_mut(hash as usize)?, at as u16));
            // Neither condition is predictable, so they share one branch.
            let difference = u32::from_le_bytes(bytes_at(block, start.min(at))?) ^ word;
            let excess = at.wrapping_sub(start + 1) / DISTANCE_MAX;
            if difference as usize | excess == 0 {
                return Some((start, at));
            }
            at += 1 + (at - from) / STEP_BYTES;
        }
    }
}

#[inline]
fn bytes_at<const N: usize>(block: &[u8], at: usize) -> Option<[u8; N]> {
    block.get(at..at + N)?.try_into().ok()
}

/// The length of the reference for a result of [`Compressor::find`].
#[inline]
fn match_length(block: &[u8], start: usize, at: usize) -> usize {
    let (mut count, most) = (REFERENCE_MIN, REFERENCE_MAX.min(block.len() - at));
    let word = |at| bytes_at(block, at).map(u64::from_le_bytes);
    while count < most
        && let Some(own) = word(at + count)
        && let Some(earlier) = word(start + count)
    {
        if own != earlier {
            return most.min(count + (own ^ earlier).trailing_zeros() as usize / 8);
        }
        count += 8;
    }
    while count < most && block.get(start + count) == block.get(at + count) {
        count += 1;
    }
    count.min(most)
}

/// Appends the first `count` bytes, which may be none.
#[inline]
fn put_runs(out: &mut Vec<u8>, bytes: &[u8], count: usize) {
    // Most runs are short, and a copy of a fixed size needs neither a call nor a branch.
    if let Some(run) = bytes.first_chunk::<RUN_MAX>().filter(|_| count <= RUN_MAX) {
        let end = out.len() + usize::from(count > 0) + count;
        out.push((count as u8).wrapping_sub(1));
        out.extend_from_slice(run);
        return out.truncate(end);
    }
    for run in bytes.get(..count).unwrap_or_default().chunks(RUN_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

/// Returns `None` unless the input yields exactly `length` bytes.
pub(super) fn decompress(mut input: &[u8], length: usize) -> Option<Vec<u8>> {
    if length > input.len().saturating_mul(RATIO_MAX) {
        return None;
    }
    let mut out = Vec::with_capacity(length);
    while let Some(&control) = input.split_off_first() {
        let (high, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        let count = match high {
            0 => low + 1,
            7 => 9 + usize::from(*input.split_off_first()?),
            _ => 2 + high,
        };
        let end = Some(out.len() + count).filter(|end| *end <= length)?;
        if high == 0 {
            out.extend_from_slice(input.split_off(..count)?);
            continue;
        }
        let distance = 1 + (low << 8) + usize::from(*input.split_off_first()?);
        let start = out.len().checked_sub(distance)?;
        // A reference may overlap its own output, which then repeats.
        while out.len() < end {
            out.extend_from_within(start..out.len().min(start + end - out.len()));
        }
    }
    (out.len() == length).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_blocks_decompress_as_one() {
        let (mut rng, mut compressor, mut out) = (fastrand::Rng::with_seed(1), Compressor::new(), Vec::new());
        for length in (0..300).chain([DISTANCE_MAX + 9, BLOCK_MAX_BYTES]) {
            let (mut plain, mut compressed) = (Vec::new(), Vec::new());
            for last in [0, 3, 255] {
                let block = Vec::from_iter((0..length).map(|_| rng.u8(..=last)));
                compressor.compress(&block, &mut out);
                assert!(last > 0 || out.len() <= 6 + length / 80, "{length}");
                compressed.append(&mut out);
                plain.extend(block);
            }
            assert_eq!(decompress(&compressed, plain.len()), Some(plain));
        }
    }

    #[test]
    fn a_repetition_is_exact_at_the_limits_of_distance_and_length() {
        let mut rng = fastrand::Rng::with_seed(1);
        for distance in DISTANCE_MAX - 1..=DISTANCE_MAX + 1 {
            for length in (3..40).chain(REFERENCE_MAX - 9..REFERENCE_MAX + 9) {
                let (mut plain, mut out) = (Vec::from_iter((0..length).map(|_| rng.u8(2..))), Vec::new());
                plain.resize(distance, 0);
                plain.extend_from_within(..length);
                plain.resize(plain.len() + rng.usize(..12), 1);
                Compressor::new().compress(&plain, &mut out);
                assert_eq!(decompress(&out, plain.len()), Some(plain));
            }
        }
    }
}
