//! The score of a sorted set's member.

use super::hex_float;

const SIGN: u64 = 1 << 63;

/// A double other than NaN and -0, as an integer with the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Score(u64);

impl Default for Score {
    fn default() -> Score {
        Score(SIGN)
    }
}

impl Score {
    pub(in crate::kv) const BYTES: usize = 8;

    /// Returns `None` for NaN.
    #[inline]
    pub(in crate::kv) fn new(value: f64) -> Option<Score> {
        let bits = value.to_bits();
        (!value.is_nan()).then_some(Score(if value < 0.0 { !bits } else { bits | SIGN }))
    }

    /// Parses a decimal or hexadecimal number. Like Redis, rejects one that overflows or underflows.
    pub(crate) fn parse(text: &[u8]) -> Option<Score> {
        Score::parse_decimal(text).or_else(|| Score::new(hex_float::parse(text)?))
    }

    /// For the end of a range, where a decimal number may overflow or underflow.
    pub(in crate::kv) fn parse_bound(text: &[u8]) -> Option<Score> {
        let decimal = str::from_utf8(text).ok()?.parse().ok();
        Score::new(decimal.or_else(|| hex_float::parse(text))?)
    }

    pub(in crate::kv) fn parse_decimal(text: &[u8]) -> Option<Score> {
        let value: f64 = str::from_utf8(text).ok()?.parse().ok()?;
        let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        let is_out_of_range =
            (value == 0.0 || value.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
        Score::new(value).filter(|_| !is_out_of_range)
    }

    #[inline]
    pub(crate) fn get(self) -> f64 {
        f64::from_bits(if self.0 & SIGN == 0 {
            !self.0
        } else {
            self.0 & !SIGN
        })
    }

    /// A number with the same order.
    #[inline]
    pub(in crate::kv) fn ordinal(self) -> u64 {
        self.0
    }

    /// An encoding whose byte order is the numeric order.
    #[inline]
    pub(in crate::kv) fn to_bytes(self) -> [u8; Score::BYTES] {
        self.0.to_be_bytes()
    }

    /// The lowest byte string that is above everything that starts with this score.
    pub(super) fn upper_bound(self) -> [u8; Score::BYTES] {
        (self.0 + 1).to_be_bytes()
    }

    #[inline]
    pub(in crate::kv) fn from_bytes(bytes: &[u8]) -> Option<Score> {
        let score = Score(u64::from_be_bytes(bytes.try_into().ok()?));
        Score::new(score.get()).filter(|valid| *valid == score)
    }
}
