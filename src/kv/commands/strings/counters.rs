//! Arithmetic on values: `INCR` and its variants.

use crate::kv::commands::prelude::*;
use crate::kv::types::decimal::{Decimal, DecimalError};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const COUNTERS: &'static [Self] = &[
        spec("INCR", 2, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key")
            .summary("adds 1; returns the new value")
            .parser(|args| increment(args, 1)),
        spec("DECR", 2, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key")
            .summary("subtracts 1; returns the new value")
            .parser(|args| increment(args, -1)),
        spec("INCRBY", 3, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key n")
            .summary("adds n; returns the new value")
            .parser(|args| increment(args, args.integer(2)?)),
        spec("DECRBY", 3, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key n")
            .summary("subtracts n; returns the new value")
            .parser(|args| {
                let by = args
                    .integer(2)?
                    .checked_neg()
                    .ok_or_else(|| err("decrement would overflow"))?;
                increment(args, by)
            }),
        spec("INCRBYFLOAT", 3, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key number")
            .summary("adds a decimal number, exact to 17 decimal places; returns the new value")
            .parser(|args| {
                if !is_float(args.bytes(2)) {
                    return Err(err("value is not a valid float"));
                }
                let (key, by) = (args.owned(1), args.owned(2));
                write(IncrementFloat { key, by })
            }),
    ];
}

operations! {
    writes {
        5 => BASE("INCRBY") Increment { key: Bytes, by: i64 } in Scope::Key(key), BOUND_BY_ARGUMENTS | CARRIES_ALL;
        21 => BASE("INCRBYFLOAT") IncrementFloat { key: Bytes, by: Bytes } in Scope::Key(key);
    }
    reads {}
}

fn increment<A: Parsed>(args: &Args<'_>, by: i64) -> Result<A, Error> {
    let key = args.owned(1);
    write(Increment { key, by })
}

impl WriteOp for Increment {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let old = db.overwritten(&self.key, is_next);
        let sum = old.and_then(|old| parse_integer(old.string()?.flat()?)?.checked_add(self.by));
        // The longest number is -9223372036854775808.
        let length = sum.map_or(20, |sum| sum.to_string().len());
        Cost::new(db.put_growth(&self.key, length, is_next), 0).with_source(Source::Computed)
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (key, by) = (&self.key, self.by);
        let Some((old, kept)) = db.string_for_write(key) else {
            return Err(wrong_type());
        };
        let Some(number) = old.map_or(Some(0), |old| parse_integer(old.flat()?)) else {
            return Err(err("value is not an integer or out of range"));
        };
        let Some(sum) = number.checked_add(by) else {
            return Err(err("increment or decrement would overflow"));
        };
        db.put(key, &Bytes::from(sum.to_string()), kept);
        db.notify(EventClass::String, "incrby", key);
        Ok(Reply::Integer(sum))
    }

    fn describe(&self, line: &mut Line) {
        match self.by {
            1 => line.word("INCR").string(&self.key),
            by => line.word("INCRBY").string(&self.key).word(by),
        };
    }
}

impl WriteOp for IncrementFloat {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        // A sign, 21 digits, a point and 17 digits.
        Cost::new(db.put_growth(&self.key, 40, is_next), db.length(&self.key))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (key, by) = (&self.key, &self.by);
        let Some((old, kept)) = db.string_for_write(key) else {
            return Err(wrong_type());
        };
        match sum_of_floats(old.map(Text::to_bytes).as_ref(), by) {
            Ok(sum) => {
                let sum = Bytes::from(sum.to_string());
                db.put(key, &sum, kept);
                db.notify(EventClass::String, "incrbyfloat", key);
                Ok(Reply::Value(sum))
            }
            Err(problem) => Err(err(problem.text())),
        }
    }
}

fn sum_of_floats(old: Option<&Bytes>, by: &[u8]) -> Result<Decimal, DecimalError> {
    let number = old.map_or(Ok(Decimal::ZERO), |old| parse_float(old));
    match (number, parse_float(by)) {
        // As in Redis, a malformed number is reported before an infinite one.
        (Err(DecimalError::Malformed), _) | (_, Err(DecimalError::Malformed)) => Err(DecimalError::Malformed),
        (number, by) => number?.add(by?),
    }
}

/// As in Redis, a text of this length or more is not a float. This bounds the parsing time.
const FLOAT_END_BYTES: usize = 5120;

pub(in crate::kv::commands) fn parse_float(text: &[u8]) -> Result<Decimal, DecimalError> {
    if text.len() >= FLOAT_END_BYTES {
        return Err(DecimalError::Malformed);
    }
    Decimal::parse(text)
}

/// Whether the text is a well-formed argument of `INCRBYFLOAT`.
pub fn is_float(text: &[u8]) -> bool {
    parse_float(text) != Err(DecimalError::Malformed)
}

/// Parses an integer as strictly as Redis's `string2ll`: no plus sign, whitespace or leading zeros.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let negative = text.strip_prefix(b"-");
    let digits = negative.unwrap_or(text);
    let strict = match digits {
        [b'0'] => negative.is_none(),
        [b'1'..=b'9', ..] => true,
        _ => false,
    };
    if !strict {
        return None;
    }
    // Accumulate negatively, because `i64::MIN` has no positive counterpart.
    let below = digits.iter().try_fold(0i64, |below, digit| match digit {
        b'0'..=b'9' => below.checked_mul(10)?.checked_sub(i64::from(digit - b'0')),
        _ => None,
    })?;
    match negative {
        Some(_) => Some(below),
        None => below.checked_neg(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_as_strict_as_redis() {
        let good = [
            ("0", 0),
            ("7", 7),
            ("-1", -1),
            ("100", 100),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808", i64::MIN),
        ];
        for (text, number) in good {
            assert_eq!(parse_integer(text.as_bytes()), Some(number), "{text}");
        }
        for text in [
            "",
            "-",
            "-0",
            "+1",
            "01",
            "00",
            "-01",
            " 1",
            "1 ",
            "1.0",
            "1e3",
            "0x1",
            "--1",
            "9223372036854775808",
            "-9223372036854775809",
            "99999999999999999999999999",
        ] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
