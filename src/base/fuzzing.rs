//! Helpers for the fuzz targets, and for the tests that replay their corpus.
//!
//! A target is a function in the `fuzzing` module of the layer whose decoder it tests. It takes arbitrary bytes and
//! panics if the decoder violates an invariant. `fuzz/` runs the targets with coverage guidance. `fuzz/cases/` keeps
//! the inputs that reached new code, one per line in hexadecimal. The tests replay them, along with small mutations
//! from a fixed seed.

/// Splits the input into chunks whose length is given by the first byte, where 0 means one chunk. Also returns the
/// input without that byte.
pub(crate) fn pieces(data: &[u8]) -> (impl Iterator<Item = &[u8]> + Clone, &[u8]) {
    let (piece, input) = data
        .split_first()
        .map_or((0, data), |(first, rest)| (*first, rest));
    let len = match piece {
        0 => input.len().max(1),
        len => usize::from(len),
    };
    (input.chunks(len), input)
}

/// Splits the input into parts, each with a two-byte big-endian length prefix. The last part may be truncated.
pub(crate) fn parts(mut data: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = data.split_first_chunk::<2>()?;
        let len = usize::from(u16::from_be_bytes(*len)).min(rest.len());
        let (part, rest) = rest.split_at_checked(len)?;
        data = rest;
        Some(part)
    })
}

/// Replays the cases in a file of `fuzz/cases/`, followed by `changed` mutations of them.
#[cfg(test)]
pub(crate) fn play(cases: &str, changed: usize, target: fn(&[u8])) {
    use crate::base::{escape::hex_digit, rng::Rng};

    let byte = |pair: &[u8]| hex_digit(pair[0]).unwrap() << 4 | hex_digit(pair[1]).unwrap();
    let bytes = |line: &str| line.as_bytes().chunks(2).map(byte).collect();
    let cases: Vec<Vec<u8>> = cases.lines().map(bytes).collect();
    assert!(!cases.is_empty());
    cases.iter().for_each(|case| target(case));
    let mut rng = Rng::new(7238);
    for _ in 0..changed {
        let mut case = pick(&cases, &mut rng).clone();
        for _ in 0..=rng.below(4) {
            change(&mut case, &cases, &mut rng);
        }
        target(&case);
    }
}

#[cfg(test)]
fn pick<'a>(cases: &'a [Vec<u8>], rng: &mut super::rng::Rng) -> &'a Vec<u8> {
    &cases[rng.below(cases.len() as u64) as usize]
}

/// Applies one mutation: flips a bit, sets or inserts a byte, truncates, repeats the tail, or splices in another case.
#[cfg(test)]
fn change(case: &mut Vec<u8>, cases: &[Vec<u8>], rng: &mut super::rng::Rng) {
    let len = case.len() as u64;
    let at = rng.below(len) as usize;
    match rng.below(6) {
        0 if len > 0 => case[at] ^= 1 << rng.below(8),
        1 if len > 0 => case[at] = [0, 1, 0x7f, 0x80, 0xff][rng.below(5) as usize],
        2 => case.truncate(at),
        3 => case.insert(at, rng.next_u64() as u8),
        4 => case.extend_from_within(at..),
        _ => {
            let other = pick(cases, rng);
            case.truncate(at);
            case.extend_from_slice(&other[rng.below(other.len() as u64) as usize..]);
        }
    }
}
