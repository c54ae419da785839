//! Numbers as Lua and `cjson` write them.

use std::fmt::Write;

use arrayvec::{ArrayString, ArrayVec};

use crate::base::decimal::put_digits;

/// The text of a number. None fills it, so appending cannot fail.
pub(crate) type Digits = ArrayVec<u8, 32>;

/// C's `%.*g`, for a precision of 1 to 17.
pub(crate) fn digits(number: f64, precision: u32) -> Digits {
    let (mut out, magnitude) = (Digits::new(), number.abs());
    out.extend(number.is_sign_negative().then_some(b'-'));
    let integer = magnitude as u64;
    if integer as f64 == magnitude && integer < 10u64.pow(precision) {
        let length = 1 + integer.checked_ilog10().unwrap_or(0) as usize;
        out.extend(std::iter::repeat_n(0, length));
        put_digits(&mut out, integer);
    } else if magnitude.is_finite() {
        write_rounded(&mut out, magnitude, precision);
    } else {
        out.extend(if magnitude.is_nan() { *b"nan" } else { *b"inf" });
    }
    out
}

fn write_rounded(out: &mut Digits, magnitude: f64, precision: u32) {
    let mut scientific = ArrayString::<32>::new();
    _ = write!(scientific, "{:.*e}", precision as usize - 1, magnitude);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
    if !(-4..precision as i32).contains(&exponent) {
        let mut text = ArrayString::<32>::new();
        _ = write!(text, "{mantissa}e{exponent:+03}");
        return out.extend(text.bytes());
    }
    let mut significant = mantissa.bytes().filter(|&byte| byte != b'.').peekable();
    if exponent < 0 {
        out.push(b'0');
    }
    out.extend((0..=exponent).map(|_| significant.next().unwrap_or(b'0')));
    if significant.peek().is_some() {
        out.push(b'.');
        out.extend((exponent..-1).map(|_| b'0').chain(significant));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_and_get_an_exponent_as_in_c() {
        for (number, precision, text) in [
            (0.0, 14, "0"),
            (-0.0, 14, "-0"),
            (-99_999_999_999_999.0, 14, "-99999999999999"),
            (1e14, 14, "1e+14"),
            (99.0, 2, "99"),
            (100.0, 2, "1e+02"),
            (-0.25, 14, "-0.25"),
            (0.125, 2, "0.12"),
            (0.375, 2, "0.38"),
            (2.5, 1, "2"),
            (99.5, 2, "1e+02"),
            (99.96, 3, "100"),
            (1200.5, 14, "1200.5"),
            (0.000_125, 14, "0.000125"),
            (0.000_012_5, 14, "1.25e-05"),
            (-f64::NAN, 14, "-nan"),
            (f64::MIN, 17, "-1.7976931348623157e+308"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(digits(number, precision).as_slice(), text.as_bytes());
        }
    }
}
