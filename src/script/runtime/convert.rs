//! Redis's conversions between replies and Lua values.

use bytes::Bytes;
use mlua::{IntoLua, LuaString, Table, Value};

use super::call::{Call, c_text, number_of};
use super::context::{Context, VALUE_STEPS};
use super::fault::{Fallible, Limit};
use crate::kv::{Error, REPLY_DEPTH_MAX, Reply, Shape};

/// What each element adds to the size of a reply: about its memory.
const ELEMENT_BYTES: usize = 32;

/// About the most of Lua's heap that [`from_reply`] takes.
pub(crate) fn heap_bytes(reply: &Reply, resp3: bool) -> usize {
    /// A table with one field.
    const TABLE_BYTES: usize = 128;
    /// A string's header, and its share of the table of all strings.
    const STRING_BYTES: usize = 48;
    const SLOT_BYTES: usize = 16;
    match reply {
        Reply::Value(value) => STRING_BYTES + value.len(),
        Reply::List(all) => {
            // In RESP3, the elements may be in a hash table or in pairs.
            let slot_bytes = if resp3 { TABLE_BYTES } else { SLOT_BYTES };
            let elements = all.iter().map(|element| slot_bytes + heap_bytes(element, resp3));
            TABLE_BYTES + elements.sum::<usize>()
        }
        scalar => TABLE_BYTES + STRING_BYTES + scalar.text_bytes(),
    }
}

/// Converts a command's reply. `resp3` is the script's choice with `redis.setresp`.
pub(crate) fn from_reply(call: &Call<'_>, reply: &Reply, resp3: bool) -> Fallible<Value> {
    call.context.charge(VALUE_STEPS)?;
    let convert = |reply| from_reply(call, reply, resp3);
    match reply.shape() {
        Shape::Integer(number) => Ok(Value::Number(number as f64)),
        Shape::Bulk(bytes) => call.new_string(bytes),
        Shape::Status(text) => tagged(call, "ok", text),
        Shape::Error(error) => tagged(call, "err", error.to_string()),

        Shape::Null | Shape::NullArray if resp3 => Ok(Value::Nil),
        Shape::Boolean(value) if resp3 => Ok(Value::Boolean(value)),
        Shape::Double(digits) if resp3 => tagged(call, "double", digits.parse().unwrap_or(f64::NAN)),
        Shape::BigNumber(digits) if resp3 => tagged(call, "big_number", digits),
        Shape::Verbatim { format, text } if resp3 => {
            let fields = [
                ("string", call.new_string(text)?),
                ("format", call.new_string(format)?),
            ];
            tagged(call, "verbatim_string", call.lua.create_table_from(fields)?)
        }
        Shape::Set(members) if resp3 => {
            let set = call.lua.create_table()?;
            for member in members {
                set.raw_set(convert(member)?, true)?;
            }
            tagged(call, "set", set)
        }
        Shape::Map(entries) | Shape::NestedMap(entries) if resp3 => {
            let map = call.lua.create_table()?;
            for [key, value] in entries.as_chunks().0 {
                map.raw_set(convert(key)?, convert(value)?)?;
            }
            tagged(call, "map", map)
        }
        Shape::Pairs(elements) if resp3 => pairs(call, elements, resp3),
        Shape::NestedMap(elements) => pairs(call, elements, resp3),

        Shape::Null | Shape::NullArray => Ok(Value::Boolean(false)),
        Shape::Boolean(value) => Ok(Value::Integer(value.into())),
        Shape::Double(digits) | Shape::BigNumber(digits) => call.new_string(digits.as_bytes()),
        Shape::Verbatim { text, .. } => call.new_string(text),
        Shape::Array(elements) | Shape::Set(elements) | Shape::Map(elements) | Shape::Pairs(elements) => {
            sequence(call, elements.iter().map(convert))
        }
    }
}

fn pairs(call: &Call<'_>, elements: &[Reply], resp3: bool) -> Fallible<Value> {
    let pair = |pair: &[Reply]| sequence(call, pair.iter().map(|reply| from_reply(call, reply, resp3)));
    sequence(call, elements.chunks(2).map(pair))
}

fn tagged(call: &Call<'_>, tag: &str, value: impl IntoLua) -> Fallible<Value> {
    Ok(Value::Table(call.lua.create_table_from([(tag, value)])?))
}

fn sequence(call: &Call<'_>, values: impl ExactSizeIterator<Item = Fallible<Value>>) -> Fallible<Value> {
    let table = call.lua.create_table_with_capacity(values.len(), 0)?;
    for (index, value) in (1..).zip(values) {
        table.raw_seti(index, value?)?;
    }
    Ok(Value::Table(table))
}

/// Converts a script's result. Runs no metamethods.
pub(crate) fn to_reply(context: &Context, value: Value, resp3: bool) -> Fallible<Reply> {
    ReplyBuilder {
        context,
        resp3,
        bytes_left: context.budget().reply_bytes,
    }
    .value(value, 0)
}

struct ReplyBuilder<'a> {
    context: &'a Context,
    resp3: bool,
    bytes_left: usize,
}

impl ReplyBuilder<'_> {
    fn reserve(&mut self, bytes: usize) -> Fallible<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Limit::Reply)?;
        self.context.charge(VALUE_STEPS)
    }

    fn bytes(&mut self, string: &LuaString) -> Fallible<Bytes> {
        let bytes = string.as_bytes();
        self.reserve(bytes.len())?;
        Ok(Bytes::copy_from_slice(&bytes))
    }

    fn text(&mut self, string: &LuaString) -> Fallible<String> {
        let text = c_text(string);
        self.reserve(text.len())?;
        Ok(text)
    }

    fn value(&mut self, value: Value, depth: usize) -> Fallible<Reply> {
        self.reserve(ELEMENT_BYTES)?;
        Ok(match value {
            Value::String(string) => Reply::Value(self.bytes(&string)?),
            Value::Integer(number) => Reply::Integer(number),
            Value::Number(number) => Reply::Integer(truncate(number)),
            Value::Boolean(value) if self.resp3 => Reply::boolean(value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == REPLY_DEPTH_MAX => return Err(Limit::Nesting.into()),
            Value::Table(table) => match self.scalar(&table)? {
                Some(reply) => reply,
                None => self.aggregate(&table, depth + 1)?,
            },
            _ => Reply::Nil,
        })
    }

    fn scalar(&mut self, table: &Table) -> Fallible<Option<Reply>> {
        Ok(Some(if let Value::String(text) = table.raw_get("err")? {
            Reply::Error(Error::custom(self.text(&text)?))
        } else if let Value::String(text) = table.raw_get("ok")? {
            Reply::status(&self.text(&text)?)
        } else if let Some(number) = number_of(&table.raw_get("double")?) {
            self.reserve(ELEMENT_BYTES)?;
            Reply::double(number)
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            Reply::big_number(&self.text(&digits)?)
        } else if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && let Value::String(format) = fields.raw_get("format")?
            && let Value::String(text) = fields.raw_get("string")?
        {
            self.reserve(3 * ELEMENT_BYTES)?;
            Reply::verbatim(&format.as_bytes(), self.bytes(&text)?)
        } else {
            return Ok(None);
        }))
    }

    fn aggregate(&mut self, table: &Table, depth: usize) -> Fallible<Reply> {
        if let Value::Table(map) = table.raw_get("map")? {
            let entries = self.entries(&map, |this, key, value| {
                Ok((this.value(key, depth)?, this.value(value, depth)?))
            });
            return entries.map(Reply::map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            return self
                .entries(&set, |this, key, _| this.value(key, depth))
                .map(Reply::set);
        }
        // Only the outermost list is allocated at once, since the length of a sparse table can be far too high.
        let expected = if depth == 1 { table.raw_len() } else { 0 };
        let mut elements = Vec::with_capacity(expected.min(self.bytes_left / ELEMENT_BYTES));
        for element in table.sequence_values() {
            elements.push(self.value(element?, depth)?);
        }
        elements.shrink_to_fit();
        Ok(Reply::List(elements))
    }

    fn entries<T>(
        &mut self,
        table: &Table,
        convert: impl Fn(&mut Self, Value, Value) -> Fallible<T>,
    ) -> Fallible<Vec<T>> {
        self.reserve(ELEMENT_BYTES)?;
        // Traversing a table that was once large takes long even if it is now empty.
        self.context.bridge().poll()?;
        let mut entries = Vec::new();
        for entry in table.pairs() {
            let (key, value) = entry?;
            entries.push(convert(self, key, value)?);
        }
        Ok(entries)
    }
}

/// Converts as Redis does on x86-64, where NaN and numbers out of range become the smallest integer.
fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 {
        number as i64
    } else {
        i64::MIN
    }
}
