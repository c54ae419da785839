//! Formats doubles as Redis does.
//!
//! Cached replies are replicated state, so the text must not depend on the compiler. Redis 7.4 takes its digits from
//! Grisu2 (Loitsch, "Printing floating-point numbers quickly and accurately with integers", 2010). They always read
//! back as the same number, but about one number in a thousand has other digits than the standard library's.

use arrayvec::ArrayString;

use crate::base::decimal::put_digits;

/// It holds a tag and the longest number, which has a sign, 18 digits and 7 zeroes.
type Text = ArrayString<32>;

/// The significands of 10^-348, 10^-340, … 10^340, rounded to 64 bits.
#[rustfmt::skip]
const POWERS: [u64; 87] = [
    0xfa8fd5a0081c0288, 0xbaaee17fa23ebf76, 0x8b16fb203055ac76, 0xcf42894a5dce35ea, 0x9a6bb0aa55653b2d,
    0xe61acf033d1a45df, 0xab70fe17c79ac6ca, 0xff77b1fcbebcdc4f, 0xbe5691ef416bd60c, 0x8dd01fad907ffc3c,
    0xd3515c2831559a83, 0x9d71ac8fada6c9b5, 0xea9c227723ee8bcb, 0xaecc49914078536d, 0x823c12795db6ce57,
    0xc21094364dfb5637, 0x9096ea6f3848984f, 0xd77485cb25823ac7, 0xa086cfcd97bf97f4, 0xef340a98172aace5,
    0xb23867fb2a35b28e, 0x84c8d4dfd2c63f3b, 0xc5dd44271ad3cdba, 0x936b9fcebb25c996, 0xdbac6c247d62a584,
    0xa3ab66580d5fdaf6, 0xf3e2f893dec3f126, 0xb5b5ada8aaff80b8, 0x87625f056c7c4a8b, 0xc9bcff6034c13053,
    0x964e858c91ba2655, 0xdff9772470297ebd, 0xa6dfbd9fb8e5b88f, 0xf8a95fcf88747d94, 0xb94470938fa89bcf,
    0x8a08f0f8bf0f156b, 0xcdb02555653131b6, 0x993fe2c6d07b7fac, 0xe45c10c42a2b3b06, 0xaa242499697392d3,
    0xfd87b5f28300ca0e, 0xbce5086492111aeb, 0x8cbccc096f5088cc, 0xd1b71758e219652c, 0x9c40000000000000,
    0xe8d4a51000000000, 0xad78ebc5ac620000, 0x813f3978f8940984, 0xc097ce7bc90715b3, 0x8f7e32ce7bea5c70,
    0xd5d238a4abe98068, 0x9f4f2726179a2245, 0xed63a231d4c4fb27, 0xb0de65388cc8ada8, 0x83c7088e1aab65db,
    0xc45d1df942711d9a, 0x924d692ca61be758, 0xda01ee641a708dea, 0xa26da3999aef774a, 0xf209787bb47d6b85,
    0xb454e4a179dd1877, 0x865b86925b9bc5c2, 0xc83553c5c8965d3d, 0x952ab45cfa97a0b3, 0xde469fbd99a05fe3,
    0xa59bc234db398c25, 0xf6c69a72a3989f5c, 0xb7dcbf5354e9bece, 0x88fcf317f22241e2, 0xcc20ce9bd35c78a5,
    0x98165af37b2153df, 0xe2a0b5dc971f303a, 0xa8d9d1535ce3b396, 0xfb9b7cd9a4a7443c, 0xbb764c4ca7a44410,
    0x8bab8eefb6409c1a, 0xd01fef10a657842c, 0x9b10a4e5e9913129, 0xe7109bfba19c0c9d, 0xac2820d9623bf429,
    0x80444b5e7aa7cf85, 0xbf21e44003acdd2d, 0x8e679c2f5e44ff8f, 0xd433179d9c8cb841, 0x9e19db92b4e31ba9,
    0xeb96bf6ebadf77d9, 0xaf87023b9bf0ee6b,
];

/// Formats a number like Redis 7.4.
pub(crate) fn format_double(value: f64) -> String {
    prefixed_double("", value)
}

/// The same behind a tag of two bytes, with one allocation.
pub(super) fn prefixed_double(prefix: &str, value: f64) -> String {
    const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
    let mut text = Text::new();
    text.push_str(prefix);
    if value.is_sign_negative() && !value.is_nan() {
        text.push('-');
    }
    match value.abs() {
        value if value.is_nan() => text.push_str("nan"),
        value if value.is_infinite() => text.push_str("inf"),
        value if value <= INTEGER_MAX && value as u64 as f64 == value => {
            push_digits(&mut text, value as u64, 0)
        }
        value => push_scaled(&mut text, grisu2(value)),
    }
    text.as_str().into()
}

/// Appends `digits × 10^scale`.
fn push_scaled(text: &mut Text, (digits, scale): (u64, i32)) {
    let (places, later_digits) = (scale.unsigned_abs() as usize, digits.max(1).ilog10());
    let exponent = scale + later_digits as i32;
    if (0..8).contains(&scale) {
        push_digits(text, digits, 0);
        (0..places).for_each(|_| text.push('0'));
    } else if scale < 0 && (places < 7 || exponent.abs() < 4) {
        push_digits(text, digits, places);
    } else {
        push_digits(text, digits, later_digits as usize);
        text.push_str(if exponent < 0 { "e-" } else { "e+" });
        push_digits(text, exponent.unsigned_abs().into(), 0);
    }
}

/// Appends a number with this many of its digits after a point, and at least one before it.
fn push_digits(text: &mut Text, number: u64, places: usize) {
    const LEN: usize = 24;
    let (mut digits, point) = ([b'0'; LEN], LEN - places);
    let start = put_digits(&mut digits, number).min(point - 1);
    for (at, digit) in digits.into_iter().enumerate().skip(start) {
        if at == point {
            text.push('.');
        }
        text.push(char::from(digit & 0x7f));
    }
}

/// Formats a number like Redis 7.0, which uses C's `%.17g`. Entries below feature level 3 reply with this text.
pub(in crate::kv) fn format_17_digits(value: f64) -> String {
    if value.fract() == 0.0 && value.abs() < 1e15 {
        return value.to_string();
    }
    let scientific = format!("{value:.16e}");
    let parts = scientific.split_once('e');
    let trim = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    match parts.and_then(|(digits, exponent)| Some((digits, exponent.parse::<isize>().ok()?))) {
        None => scientific.to_lowercase(),
        Some((_, 16)) => format!("{value:.0}"),
        Some((_, exponent @ -4..16)) => trim(&format!("{value:.*}", exponent.abs_diff(16))),
        Some((digits, exponent)) => format!("{}e{exponent:+03}", trim(digits)),
    }
}

/// Returns digits and a scale such that `digits × 10^scale` reads back as `value`, which is positive and finite.
fn grisu2(value: f64) -> (u64, i32) {
    let (Interval { low, middle, high }, point, mut scale) = Interval::around(value);
    // `rest` is what `high` has beyond the digits so far, and `unit` is the weight of the last one.
    let (mut width, mut distance) = (high - low, high - middle);
    let (mut digits, mut rest, mut unit) = (high >> point, high % (1 << point), 1 << point);
    // Drops digits before the point while the number stays in the interval, or adds digits until it is there.
    while digits >= 10 && rest + digits % 10 * unit <= width {
        (digits, rest, unit, scale) = (digits / 10, rest + digits % 10 * unit, unit * 10, scale + 1);
    }
    while rest > width {
        (rest, width, distance) = (rest * 10, width * 10, distance * 10);
        (digits, rest, scale) = (digits * 10 + (rest >> point), rest % (1 << point), scale - 1);
    }
    // Of the numbers of this length in the interval, takes the one closest to the value.
    while unit <= width - rest && rest + unit / 2 < distance {
        (digits, rest) = (digits - 1, rest + unit);
    }
    (digits, scale)
}

/// A double, and bounds on the numbers that round to it, in fixed point.
struct Interval {
    low: u64,
    middle: u64,
    high: u64,
}

impl Interval {
    /// Also returns the number of bits after the point, 32 to 60, and the power of ten that was divided out.
    fn around(value: f64) -> (Interval, u32, i32) {
        const HIDDEN_BIT: u64 = 1 << 52;
        let (fraction, biased) = (value.to_bits() % HIDDEN_BIT, (value.to_bits() >> 52) as i32);
        let significand = if biased == 0 {
            fraction
        } else {
            fraction + HIDDEN_BIT
        };
        let shift = significand.leading_zeros();
        let exponent = biased.max(1) - 1075 - shift as i32;
        let (middle, half_step) = (significand << shift, 1 << (shift - 1));
        // The next lower double is closer at a power of two.
        let below = if significand == HIDDEN_BIT {
            half_step / 2
        } else {
            half_step
        };

        // The first power that leaves at most 60 bits after the point. 1741647 / 2^19 is log2(10).
        let least_power = (((-61 - exponent) << 19) + 1_741_646).div_euclid(1_741_647);
        let index = (least_power + 348 + 7) / 8;
        let (power, factor) = (
            8 * index - 348,
            POWERS.get(index as usize).copied().unwrap_or_default(),
        );
        let scaled = |number: u64| ((u128::from(number) * u128::from(factor) + (1 << 63)) >> 64) as u64;
        // Narrowed by the rounding error of the products.
        let interval = Interval {
            low: scaled(middle - below) + 1,
            middle: scaled(middle),
            high: scaled(middle + half_step) - 1,
        };
        let point = -(exponent + ((power * 1_741_647) >> 19) + 1);
        (interval, point.unsigned_abs(), -power)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn doubles_are_formatted_like_redis_7_4_and_7_0() {
        for (value, text, old_text) in [
            (100.0, "100", "100"),
            (-0.0, "-0", "-0"),
            (-1.5, "-1.5", "-1.5"),
            (0.1, "0.1", "0.10000000000000001"),
            (1_700_000_000.123, "1700000000.123", "1700000000.1229999"),
            (12_345.123_456_7, "1.23451234567e+4", "12345.123456699999"),
            (1e-4, "0.0001", "0.0001"),
            (1e-5, "0.00001", "1.0000000000000001e-05"),
            (1e-7, "1e-7", "9.9999999999999995e-08"),
            (1e15, "1000000000000000", "1000000000000000"),
            (1e16, "10000000000000000", "10000000000000000"),
            (1e17, "100000000000000000", "1e+17"),
            (1e19, "1e+19", "1e+19"),
            (1e23, "99999999999999990000000", "9.9999999999999992e+22"),
            (f64::MAX, "1.7976931348623157e+308", "1.7976931348623157e+308"),
            (5e-324, "5e-324", "4.9406564584124654e-324"),
            (f64::NEG_INFINITY, "-inf", "-inf"),
            (f64::NAN, "nan", "nan"),
        ] {
            assert_eq!([format_double(value), format_17_digits(value)], [text, old_text]);
        }
    }

    #[test]
    fn every_text_reads_back_as_the_same_number() {
        let mut rng = Rng::new(1);
        let edges = (1..2047_u64).flat_map(|exponent| [(exponent << 52) - 1, exponent << 52]);
        let subnormals = (0..52).map(|bit| 1 << bit);
        for bits in edges.chain(subnormals).chain((0..20_000).map(|_| rng.next_u64())) {
            let value = f64::from_bits(bits);
            let text = format_double(value);
            assert!(value.is_nan() || text.parse() == Ok(value), "{value:e}: {text}");
        }
    }
}
