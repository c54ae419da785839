//! A name or a value in a packed collection: a tag of one byte, and a payload whose length follows from the tag.
//!
//! ```text
//! tag 0 to 191    a string of that length
//! tag 11wwwhhh    an unsigned integer: the bits hhh, followed by www + 1 bytes, most significant first
//! ```
//!
//! A string that is an unsigned integer in its shortest decimal form is stored as one, and so is such a score. Every
//! string has one encoding, so a search compares cells without decoding them.

use crate::kv::types::{Element, Score};

const FIRST_INTEGER_TAG: u8 = 0b1100_0000;
const HIGH_BITS: u32 = 3;
const HIGH_MASK: u8 = (1 << HIGH_BITS) - 1;

/// The longest name or value.
pub(in crate::kv::types) const STRING_MAX_BYTES: usize = FIRST_INTEGER_TAG as usize - 1;

#[derive(Clone, Copy, Default)]
pub(super) struct Cell<'a> {
    pub(super) tag: u8,
    /// Ends with the payload.
    bytes: Element<'a>,
}

impl<'a> Cell<'a> {
    /// Returns `None` if the string is too long.
    pub(super) fn text(text: &'a [u8]) -> Option<Cell<'a>> {
        let append = |number: u64, digit: &u8| {
            let digit = char::from(*digit).to_digit(10)?;
            number.checked_mul(10)?.checked_add(digit.into())
        };
        let number = match text {
            [b'0'] | [b'1'..=b'9', ..] => text.iter().try_fold(0, append),
            _ => None,
        };
        Cell::new(text, number)
    }

    pub(super) fn score(encoded: &'a [u8]) -> Option<Cell<'a>> {
        let score = Score::from_bytes(encoded)?.get();
        Cell::new(
            encoded,
            Some(score as u64).filter(|number| *number as f64 == score),
        )
    }

    fn new(bytes: &'a [u8], number: Option<u64>) -> Option<Cell<'a>> {
        let Some(number) = number else {
            let (tag, is_short) = (bytes.len() as u8, bytes.len() <= STRING_MAX_BYTES);
            let bytes = bytes.into();
            return is_short.then_some(Cell { tag, bytes });
        };
        let width = (u64::BITS - (number >> HIGH_BITS).leading_zeros())
            .div_ceil(8)
            .max(1);
        Some(Cell {
            tag: FIRST_INTEGER_TAG | ((width as u8 - 1) << HIGH_BITS) | number.unbounded_shr(8 * width) as u8,
            bytes: Element::word(number.to_be_bytes()),
        })
    }

    pub(super) fn payload(&self) -> &[u8] {
        self.bytes.split_at(self.bytes.len() - payload_len(self.tag)).1
    }
}

#[inline]
pub(super) fn payload_len(tag: u8) -> usize {
    usize::from(match tag.checked_sub(FIRST_INTEGER_TAG) {
        None => tag,
        Some(bits) => (bits >> HIGH_BITS) + 1,
    })
}

#[inline]
fn number(tag: u8, payload: &[u8]) -> Option<u64> {
    let high = u64::from(tag.checked_sub(FIRST_INTEGER_TAG)? & HIGH_MASK);
    Some(
        payload
            .iter()
            .fold(high, |number, byte| (number << 8) | u64::from(*byte)),
    )
}

/// The inverse of [`Cell::text`].
#[inline]
pub(super) fn text(tag: u8, payload: &[u8]) -> Element<'_> {
    number(tag, payload).map_or(payload.into(), Element::decimal)
}

/// The inverse of [`Cell::score`].
#[inline]
pub(super) fn score(tag: u8, payload: &[u8]) -> Element<'_> {
    let score = number(tag, payload).and_then(|number| Score::new(number as f64));
    score.map_or(payload.into(), |score| Element::word(score.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_string_and_score_is_decoded_as_it_was_given() {
        let edges = (0..=64).flat_map(|bits| [-1, 0, 1].map(|step| (1i128 << bits) + step));
        let texts = edges.flat_map(|n| ["", "0", "-", "+", " "].map(|prefix| format!("{prefix}{n}")));
        let others = ["", "1.5", "1e3", "7 ", "inf", "-inf", "1e300", "5e-324"].map(String::from);
        for given in texts.chain(others).chain(["9".repeat(STRING_MAX_BYTES)]) {
            let cell = Cell::text(given.as_bytes()).unwrap();
            assert_eq!(text(cell.tag, cell.payload()), given.as_bytes().into());
            if let Some(encoded) = Score::parse(given.as_bytes()).map(Score::to_bytes) {
                let cell = Cell::score(&encoded).unwrap();
                assert_eq!(*score(cell.tag, cell.payload()), encoded, "{given}");
            }
        }
        assert!(Cell::text(&[b'x'; STRING_MAX_BYTES + 1]).is_none());
    }

    #[test]
    fn an_integer_takes_fewer_bytes_than_its_digits() {
        let bytes = |text: &str| Cell::text(text.as_bytes()).unwrap().payload().len();
        assert_eq!(
            ["0", "2047", "2048", "99999999", "1800000000000"].map(bytes),
            [1, 1, 2, 3, 5]
        );
    }
}
