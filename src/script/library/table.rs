//! Bounded versions of the `table` functions. Even a table with few elements can have a length of billions.

use mlua::{MultiValue, Table, Value};

use super::base::Views;
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Limit, Module, VALUE_STEPS, type_name};

/// The size of an array element in Lua.
const ELEMENT_BYTES: usize = 16;

pub(super) fn install(module: &Module<'_>, views: &Views) -> mlua::Result<()> {
    let (insert, views) = (module.get("insert")?, views.clone());
    module.define("insert", move |call| {
        let table = views.writable(call)?;
        match call.args.as_slice() {
            [_, value] => {
                table.raw_push(value)?;
                return Ok(MultiValue::new());
            }
            [_, _, _] => charge_shift(call)?,
            _ => {}
        }
        call.forward(&insert)
    })?;
    let remove = module.get("remove")?;
    module.define("remove", move |call| match call.args.as_slice() {
        [Value::Table(table)] if (1..i32::MAX as usize).contains(&table.raw_len()) => {
            Ok(MultiValue::from_iter([table.raw_pop()?]))
        }
        _ => charge_shift(call).and_then(|()| call.forward(&remove)),
    })?;
    module.define("concat", concat)
}

/// Charges for moving the elements after the position in the second argument.
fn charge_shift(call: &Call<'_>) -> Fallible<()> {
    let length = call.table(1)?.raw_len() as i64;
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

fn concat(call: &Call<'_>) -> Fallible<Value> {
    let separator = (!call.value(2).is_nil()).then(|| call.bytes(2)).transpose()?;
    let table = call.table(1)?;
    let (first, last) = call.bounds(3, table)?;
    let mut out = Buffer::new(call);
    for index in first..=last {
        call.context.charge(VALUE_STEPS)?;
        let value = table.raw_get(index)?;
        let Some(text) = call.coerce_bytes(&value)? else {
            let kind = type_name(&value);
            return Err(Fault::Message(format!(
                "invalid value ({kind}) at index {index} in table for 'concat'"
            )));
        };
        out.push(&text)?;
        if index < last {
            out.push(separator.as_deref().unwrap_or_default())?;
        }
    }
    out.finish()
}

/// A summary of a table's keys, from which an encoder decides whether the table is an array.
pub(super) struct Keys {
    pub count: i64,
    /// `None` unless all keys are positive integers.
    pub highest_index: Option<i64>,
}

impl Keys {
    pub(super) fn of(call: &Call<'_>, table: &Table) -> Fallible<Keys> {
        // Traversing a table that was once large takes long even if it is now empty.
        call.context.tick(call.lua)?;
        let mut keys = Keys {
            count: 0,
            highest_index: Some(0),
        };
        for entry in table.pairs::<Value, bool>() {
            call.context.charge(VALUE_STEPS)?;
            keys.count += 1;
            keys.highest_index = match entry?.0 {
                Value::Integer(index @ 1..) => keys.highest_index.map(|highest| highest.max(index)),
                _ => None,
            };
        }
        Ok(keys)
    }
}
