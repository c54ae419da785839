//! `table.sort` of only numbers or only strings.
//!
//! Lua's quicksort can take quadratic time, so `sandbox.lua` gives it a comparison in Lua, where the hook fires. That
//! is several times slower. Equal numbers and strings are indistinguishable, so any algorithm has the same result.

use crate::script::runtime::{Call, Fallible, Module, VALUE_STEPS, Value};

/// These bound the copy, and the time in which the sort cannot be interrupted.
const ELEMENTS_MAX: usize = 1 << 18;
const TEXT_MAX_BYTES: usize = 4 << 20;

/// `sort_plain(list)` returns whether it has sorted the list.
pub(super) fn install(helpers: &Module<'_>) -> Fallible<()> {
    helpers.define("sort_plain", |call| {
        let length = call.length(1)?;
        let is_sorted = length <= ELEMENTS_MAX && {
            call.context.charge(length * VALUE_STEPS)?;
            sort_numbers(call, length)? || sort_strings(call, length)?
        };
        call.truncate(0);
        call.push_boolean(is_sorted)
    })
}

/// Charges for a sort in which one pass over the elements takes this many steps.
fn charge(call: &Call<'_>, length: usize, steps: usize) -> Fallible<()> {
    call.context.charge(steps * (1 + length.max(1).ilog2() as usize))
}

fn sort_numbers(call: &mut Call<'_>, length: usize) -> Fallible<bool> {
    let mut numbers = Vec::with_capacity(length);
    for index in 1..=length {
        call.push_element(1, index as i64)?;
        match call.last() {
            // NaN has no order, and negative zero equals zero.
            Value::Number(number) if !number.is_nan() && number.to_bits() != (-0.0f64).to_bits() => {
                numbers.push(number)
            }
            _ => return Ok(false),
        }
        call.pop();
    }
    charge(call, length, length)?;
    numbers.sort_unstable_by(f64::total_cmp);
    for (index, number) in (1..).zip(numbers) {
        call.push_number(number)?;
        call.set_element(1, index)?;
    }
    Ok(true)
}

/// The process keeps the C locale, in which Lua compares bytes.
fn sort_strings(call: &mut Call<'_>, length: usize) -> Fallible<bool> {
    let (mut text, mut ranges) = (Vec::new(), Vec::with_capacity(length));
    for index in 1..=length {
        call.push_element(1, index as i64)?;
        match call.last() {
            Value::String(string) if text.len() + string.len() <= TEXT_MAX_BYTES => {
                call.context.charge_bytes(string.len())?;
                ranges.push((
                    text.len() as u32,
                    (text.len() + string.len()) as u32,
                    index as u32,
                ));
                text.extend_from_slice(string);
            }
            _ => return Ok(false),
        }
        call.pop();
    }
    charge(call, length, length * VALUE_STEPS + text.len() / 64)?;
    ranges.sort_unstable_by_key(|&(start, end, _)| text.get(start as usize..end as usize));
    // Follows each cycle of the permutation, and marks the positions that have their string.
    for first in 1..=length {
        let mut position = first;
        call.push_element(1, first as i64)?;
        while let Some((_, _, source @ 1..)) = ranges.get_mut(position - 1) {
            let source = std::mem::take(source) as usize;
            match source == first {
                true => call.push_copy(call.top())?,
                false => call.push_element(1, source as i64)?,
            }
            call.set_element(1, position)?;
            position = source;
        }
        call.pop();
    }
    Ok(true)
}
