//! Bounded versions of the `table` functions. Even a table with few elements can have a length of billions.

use super::base::Views;
use crate::script::runtime::{
    Buffer, Call, ELEMENT_BYTES, Fallible, Fault, Limit, Module, VALUE_STEPS, Value,
};

/// Lua's limit on the stack of a C function, which holds its arguments and results.
const RESULTS_MAX: usize = 8000;

pub(super) fn install(module: &Module<'_>, views: &Views) -> Fallible<()> {
    let views = views.clone();
    module.guard("insert", move |call| {
        views.ensure_writable(call)?;
        if call.count() == 3 {
            charge_shift(call)
        } else {
            Ok(())
        }
    })?;
    module.guard("remove", |call| charge_shift(call))?;
    module.define("concat", concat)
}

/// Lua's `unpack`, without its overflow on extreme ranges (CVE-2025-46817).
pub(super) fn unpack(call: &mut Call<'_>) -> Fallible<()> {
    let table = call.table(1)?;
    let (first, last) = call.bounds(2, table)?;
    let count = (i128::from(last) - i128::from(first) + 1).max(0);
    if count > 0 && count + call.count() as i128 > RESULTS_MAX as i128 {
        return Err(Fault::message("too many results to unpack"));
    }
    call.context.charge(count as usize)?;
    call.reserve(count as usize)?;
    (first..=last).try_for_each(|index| call.push_element(table, index))
}

/// Charges for moving the elements after the position in the second argument.
fn charge_shift(call: &Call<'_>) -> Fallible<()> {
    let length = call.length(call.table(1)?)? as i64;
    let position = call.integer_or(2, length)?;
    if position.unsigned_abs().max(length.unsigned_abs()) >= i32::MAX as u64 {
        return Err(Fault::argument(2, "position out of bounds"));
    }
    let moved = usize::try_from(length - position).unwrap_or(0);
    // The move cannot be interrupted, so it may be no longer than in the largest possible array.
    if moved > call.context.budget().memory_bytes / ELEMENT_BYTES {
        return Err(Limit::Steps.into());
    }
    call.context.charge(moved)
}

fn concat(call: &mut Call<'_>) -> Fallible<()> {
    let separator = (call.argument(2) != Value::Nil)
        .then(|| call.bytes(2))
        .transpose()?;
    let separator = separator.as_deref().unwrap_or_default();
    let table = call.table(1)?;
    let (first, last) = call.bounds(3, table)?;
    let mut out = Buffer::new(call.context);
    for index in first..=last {
        call.context.charge(VALUE_STEPS)?;
        call.push_element(table, index)?;
        let Some(text) = call.last().text() else {
            let kind = call.last().type_name();
            return Err(Fault::Message(format!(
                "invalid value ({kind}) at index {index} in table for 'concat'"
            )));
        };
        out.push(&text)?;
        call.pop();
        if index < last && !separator.is_empty() {
            out.push(separator)?;
        }
    }
    out.finish(call)
}

/// A summary of a table's keys, from which an encoder decides whether the table is an array.
pub(super) struct Keys {
    pub count: i64,
    /// `None` unless all keys are positive integers.
    pub highest_index: Option<i64>,
}

impl Keys {
    /// With `counts_all`, the count is complete even if the table is no array.
    pub(super) fn of(call: &mut Call<'_>, table: usize, counts_all: bool) -> Fallible<Keys> {
        // Traversing a table that was once large takes long even if it is now empty.
        call.tick()?;
        let mut keys = Keys {
            count: 0,
            highest_index: Some(0),
        };
        call.for_each(table, |call| {
            call.context.charge(VALUE_STEPS)?;
            keys.count += 1;
            keys.highest_index = keys.highest_index.and_then(|highest| {
                let index = call.value(call.top() - 1).integer().filter(|&index| index > 0)?;
                Some(highest.max(index))
            });
            Ok(counts_all || keys.highest_index.is_some())
        })?;
        Ok(keys)
    }
}
