//! The numbers of INCRBYFLOAT: exact decimals with 17 fractional digits.
//!
//! Redis adds in `long double`, which depends on the platform. Replicas must agree on every digit, so this module adds
//! decimals instead: 1000 + 0.1 is 1000.1, where Redis prints 1000.09999999999999998. In exchange, a number has at most
//! 21 integer digits.

use std::fmt;

/// The number of fractional digits. Further ones are rounded.
const PLACES: i64 = 17;

/// Digits before the point, at most.
const WHOLE_DIGITS_MAX: i64 = 21;

/// One, as a count of 10^-17.
const ONE: u128 = 10u128.pow(PLACES as u32);

/// The first number that is too large; it fits into 127 bits.
const LIMIT: u128 = ONE * 10u128.pow(WHOLE_DIGITS_MAX as u32);

/// A decimal, as a count of 10^-17.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) struct Decimal(i128);

/// Why parsing or addition failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) enum DecimalError {
    /// Not a number.
    Malformed,
    /// It is infinite.
    Infinite,
    /// It has too many digits before the point.
    TooLarge,
}

impl DecimalError {
    /// The error message, which matches Redis where Redis has one.
    pub(in crate::kv) fn text(self) -> &'static str {
        match self {
            DecimalError::Malformed => "value is not a valid float",
            DecimalError::Infinite => "increment would produce NaN or Infinity",
            DecimalError::TooLarge => "a float has at most 21 digits before the point",
        }
    }
}

impl Decimal {
    pub(in crate::kv) const ZERO: Decimal = Decimal(0);

    /// Parses like C's `strtold`, but rejects leading spaces and hexadecimal.
    pub(in crate::kv) fn parse(text: &[u8]) -> Result<Decimal, DecimalError> {
        let (negative, rest) = match text.split_first() {
            Some((b'-', rest)) => (true, rest),
            Some((b'+', rest)) => (false, rest),
            _ => (false, text),
        };
        if [&b"inf"[..], b"infinity"]
            .iter()
            .any(|word| rest.eq_ignore_ascii_case(word))
        {
            return Err(DecimalError::Infinite);
        }
        let (mantissa, exponent) = match split_at_byte(rest, |byte| matches!(byte, b'e' | b'E')) {
            (mantissa, Some(exponent)) => (mantissa, parse_exponent(exponent)?),
            (mantissa, None) => (mantissa, 0),
        };
        let (whole, fraction) = split_at_byte(mantissa, |byte| byte == b'.');
        let fraction = fraction.unwrap_or_default();
        let mut digits = whole.iter().chain(fraction);
        if whole.is_empty() && fraction.is_empty() || !digits.clone().all(u8::is_ascii_digit) {
            return Err(DecimalError::Malformed);
        }
        // The number of integer digits.
        let mut point = exponent.saturating_add(whole.len() as i64);
        while digits.clone().next() == Some(&b'0') {
            digits.next();
            point -= 1;
        }
        let units = count_units(digits.map(|digit| u128::from(digit - b'0')), point)?;
        let units = i128::try_from(units).map_err(|_| DecimalError::TooLarge)?;
        in_range(if negative { -units } else { units })
    }

    /// The exact sum.
    pub(in crate::kv) fn add(self, other: Decimal) -> Result<Decimal, DecimalError> {
        in_range(self.0.saturating_add(other.0))
    }
}

fn in_range(units: i128) -> Result<Decimal, DecimalError> {
    if units.unsigned_abs() < LIMIT {
        Ok(Decimal(units))
    } else {
        Err(DecimalError::TooLarge)
    }
}

/// Formats like Redis: no exponent, trailing zeros or negative zero.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, units) = (if self.0 < 0 { "-" } else { "" }, self.0.unsigned_abs());
        write!(f, "{sign}{}", units / ONE)?;
        let fraction = format!("{:017}", units % ONE);
        match fraction.trim_end_matches('0') {
            "" => Ok(()),
            digits => write!(f, ".{digits}"),
        }
    }
}

/// Converts digits without leading zeros, of which `point` are integer digits, to units of 10^-17.
fn count_units(mut digits: impl Iterator<Item = u128> + Clone, point: i64) -> Result<u128, DecimalError> {
    if digits.clone().next().is_none() {
        return Ok(0);
    }
    if point > WHOLE_DIGITS_MAX {
        return Err(DecimalError::TooLarge);
    }
    let Ok(kept) = usize::try_from(point + PLACES) else {
        return Ok(0);
    };
    let mut units = 0;
    for _ in 0..kept {
        units = units * 10 + digits.next().unwrap_or(0);
    }
    Ok(units + u128::from(digits.next() >= Some(5)))
}

/// Parses a sign and digits, saturating on overflow.
fn parse_exponent(text: &[u8]) -> Result<i64, DecimalError> {
    let (negative, digits) = match text.split_first() {
        Some((b'-', digits)) => (true, digits),
        Some((b'+', digits)) => (false, digits),
        _ => (false, text),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(DecimalError::Malformed);
    }
    let number = digits.iter().fold(0i64, |number, digit| {
        number.saturating_mul(10).saturating_add(i64::from(digit - b'0'))
    });
    // Half of the range is left for the number of digits.
    let number = number.min(i64::MAX / 2);
    Ok(if negative { -number } else { number })
}

/// Splits around the first matching byte, if there is one.
fn split_at_byte(text: &[u8], is_it: impl Fn(u8) -> bool) -> (&[u8], Option<&[u8]>) {
    let mut parts = text.splitn(2, |byte| is_it(*byte));
    (parts.next().unwrap_or_default(), parts.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        Decimal::parse(text.as_bytes()).map_or_else(|error| format!("{error:?}"), |number| number.to_string())
    }

    fn sum(a: &str, b: &str) -> String {
        let (a, b) = (
            Decimal::parse(a.as_bytes()).unwrap(),
            Decimal::parse(b.as_bytes()).unwrap(),
        );
        assert_eq!(a.add(b), b.add(a));
        a.add(b)
            .map_or_else(|error| format!("{error:?}"), |number| number.to_string())
    }

    #[test]
    fn texts_are_read_as_redis_reads_them() {
        for (text, expected) in [
            ("0", "0"),
            ("-0.0", "0"),
            ("+1", "1"),
            ("007", "7"),
            (".5", "0.5"),
            ("5.", "5"),
            ("-5.0e3", "-5000"),
            ("2E-2", "0.02"),
            ("1e+20", "100000000000000000000"),
            ("0e99999999999999999999", "0"),
            ("1e-99999999999999999999", "0"),
            ("1e-20", "0"),
            ("4e-18", "0"),
            ("5e-18", "0.00000000000000001"),
            ("0.123456789012345678", "0.12345678901234568"),
            ("0.00000000000000000000000000001e29", "1"),
            ("999999999999999999999", "999999999999999999999"),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
        for text in [
            "", "+", "-", ".", "e5", "1e", "1e+", "1e1.0", "1 ", " 1", "1,5", "--1", "1.2.3", "0x10", "nan",
            "x",
        ] {
            assert_eq!(shown(text), "Malformed", "{text:?}");
        }
        for text in ["inf", "-INF", "+Infinity"] {
            assert_eq!(shown(text), "Infinite", "{text:?}");
        }
        for text in [
            "1e21",
            "-1000000000000000000000",
            "999999999999999999999.999999999999999999",
            "1e99999999999999999999",
        ] {
            assert_eq!(shown(text), "TooLarge", "{text:?}");
        }
    }

    #[test]
    fn sums_are_exact() {
        for (a, b, expected) in [
            ("0.1", "0.2", "0.3"),
            ("10.5", "0.1", "10.6"),
            ("1000", "0.1", "1000.1"),
            ("5.0e3", "2.0e2", "5200"),
            ("1", "-1.1", "-0.1"),
            ("1.1", "-1.1", "0"),
            ("-1.5", "-1.5", "-3"),
            ("17179869184", "1.5", "17179869185.5"),
            ("999999999999999999999", "1", "TooLarge"),
            ("-999999999999999999999", "-999999999999999999999", "TooLarge"),
        ] {
            assert_eq!(sum(a, b), expected, "{a} + {b}");
        }
    }
}
