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
const TABLE_BITS: u32 = 14;

/// The longest input of [`Compressor::compress`]. Compressed blocks can be concatenated.
pub(super) const BLOCK_MAX_BYTES: usize = 1 << 16;

/// For each hash of three bytes, the offset at which they last occurred. An offset from an earlier block is harmless,
/// because the bytes are compared.
#[derive(Clone)]
pub(super) struct Compressor(Vec<u16>);

impl Compressor {
    pub(super) fn new() -> Compressor {
        Compressor(vec![0; 1 << TABLE_BITS])
    }

    /// Replaces the content of `out`. The result also depends on the earlier blocks.
    pub(super) fn compress(&mut self, block: &[u8], out: &mut Vec<u8>) {
        out.clear();
        let (mut written, mut at) = (0, 0);
        while at < block.len() {
            let (distance, count) = self.find(block, at).unwrap_or_default();
            if count < 3 {
                at += 1;
                continue;
            }
            put_runs(out, block.get(written..at).unwrap_or_default());
            let [high, low] = (distance as u16 - 1).to_be_bytes();
            match count - 2 {
                short @ ..7 => out.extend([(short as u8) << 5 | high, low]),
                long => out.extend([7 << 5 | high, (long - 7) as u8, low]),
            }
            at += count;
            written = at;
        }
        put_runs(out, block.get(written..).unwrap_or_default());
    }

    /// The distance and the length of an earlier occurrence of the bytes at this offset.
    fn find(&mut self, block: &[u8], at: usize) -> Option<(usize, usize)> {
        let rest = block.get(at..)?;
        let &[a, b, c] = rest.first_chunk()?;
        let hash = u32::from_le_bytes([a, b, c, 0]).wrapping_mul(0x9e37_79b1) >> (32 - TABLE_BITS);
        let start = usize::from(std::mem::replace(self.0.get_mut(hash as usize)?, at as u16));
        let distance = at
            .checked_sub(start)
            .filter(|distance| (1..=DISTANCE_MAX).contains(distance))?;
        let pairs = block.get(start..)?.iter().zip(rest).take(REFERENCE_MAX);
        Some((
            distance,
            pairs.take_while(|(earlier, own)| earlier == own).count(),
        ))
    }
}

fn put_runs(out: &mut Vec<u8>, bytes: &[u8]) {
    for run in bytes.chunks(RUN_MAX) {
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
                assert!(last > 0 || out.len() <= 5 + length / 80, "{length}");
                compressed.extend(&out);
                plain.extend(block);
            }
            assert_eq!(decompress(&compressed, plain.len()), Some(plain));
        }
    }
}
