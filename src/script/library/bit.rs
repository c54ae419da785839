//! The `bit` library: operations on signed 32-bit integers.

use crate::script::runtime::{Call, Fallible, Module};

pub(super) fn install(module: &Module<'_>) -> Fallible<()> {
    let unary = |name, apply: fn(i32) -> i32| {
        module.define(name, move |call| call.push_number(apply(bits(call, 1)?).into()))
    };
    unary("tobit", |value| value)?;
    unary("bnot", |value| !value)?;
    unary("bswap", i32::swap_bytes)?;

    let fold = |name, apply: fn(i32, i32) -> i32| {
        module.define(name, move |call| {
            let result = (2..=call.count()).try_fold(bits(call, 1)?, |result, number| {
                bits(call, number).map(|operand| apply(result, operand))
            });
            call.push_number(result?.into())
        })
    };
    fold("band", |a, b| a & b)?;
    fold("bor", |a, b| a | b)?;
    fold("bxor", |a, b| a ^ b)?;

    let shift = |name, apply: fn(i32, u32) -> i32| {
        module.define(name, move |call| {
            call.push_number(apply(bits(call, 1)?, bits(call, 2)? as u32 % 32).into())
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
fn tohex(call: &mut Call<'_>) -> Fallible<()> {
    let value = bits(call, 1)?;
    let width = if call.count() < 2 { 8 } else { bits(call, 2)? };
    let mut digits = [0; 8];
    // The lengths match, so this succeeds.
    _ = hex::encode_to_slice(value.to_be_bytes(), &mut digits);
    if width < 0 {
        digits.make_ascii_uppercase();
    }
    call.push_bytes(digits.split_at(8 - width.unsigned_abs().min(8) as usize).1)
}
