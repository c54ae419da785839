//! Decompresses LZF: a series of literal runs and of references to earlier output.

/// The longest reference takes 3 bytes and yields 264.
const RATIO_MAX: usize = 88;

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
