//! The `bit` library: operations on signed 32-bit integers.

use crate::script::runtime::{Call, Fallible, Module};

pub(super) fn install(module: &Module<'_>) -> mlua::Result<()> {
    let unary = |name, apply: fn(i32) -> i32| module.define(name, move |call| bits(call, 1).map(apply));
    unary("tobit", |value| value)?;
    unary("bnot", |value| !value)?;
    unary("bswap", i32::swap_bytes)?;

    let fold = |name, apply: fn(i32, i32) -> i32| {
        module.define(name, move |call| {
            (2..=call.args.len()).try_fold(bits(call, 1)?, |result, number| {
                Ok(apply(result, bits(call, number)?))
            })
        })
    };
    fold("band", |a, b| a & b)?;
    fold("bor", |a, b| a | b)?;
    fold("bxor", |a, b| a ^ b)?;

    let shift = |name, apply: fn(i32, u32) -> i32| {
        module.define(name, move |call| {
            Ok(apply(bits(call, 1)?, bits(call, 2)? as u32 % 32))
        })
    };
    shift("lshift", |value, count| value << count)?;
    shift("rshift", |value, count| (value as u32 >> count) as i32)?;
    shift("arshift", |value, count| value >> count)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    module.define("tohex", tohex)
}

/// Adding 2^52 + 2^51 rounds a number and leaves it, modulo 2^32, in the low bits of the mantissa.
fn bits(call: &Call<'_>, number: usize) -> Fallible<i32> {
    Ok((call.number(number)? + (3u64 << 51) as f64).to_bits() as i32)
}

/// A negative width selects uppercase.
fn tohex(call: &Call<'_>) -> Fallible<String> {
    let value = bits(call, 1)?;
    let width = if call.args.len() < 2 { 8 } else { bits(call, 2)? };
    let mut digits = if width < 0 {
        format!("{value:08X}")
    } else {
        format!("{value:08x}")
    };
    Ok(digits.split_off(8 - width.unsigned_abs().min(8) as usize))
}
