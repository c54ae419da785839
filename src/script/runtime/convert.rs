//! Redis's conversions between replies and Lua values.

use bytes::Bytes;

use super::call::c_text;
use super::context::VALUE_STEPS;
use super::fault::{Fallible, Limit};
use super::stack::{Call, Value};
use crate::kv::{Error, REPLY_DEPTH_MAX, Reply, Shape};

/// What each element adds to the size of a reply: about its memory.
const ELEMENT_BYTES: usize = 32;

/// Converts a command's reply. `resp3` is the script's choice with `redis.setresp`.
pub(crate) fn push_reply(call: &mut Call<'_>, reply: &Reply, resp3: bool) -> Fallible<()> {
    call.context.charge(VALUE_STEPS)?;
    match reply.shape() {
        Shape::Integer(number) => call.push_number(number as f64),
        Shape::Bulk(bytes) => call.push_string(bytes),
        Shape::Status(text) => tagged(call, "ok", text),
        Shape::Error(error) => tagged(call, "err", &error.to_string()),

        Shape::Null | Shape::NullArray if resp3 => call.push_nil(),
        Shape::Boolean(value) if resp3 => call.push_boolean(value),
        Shape::Double(digits) if resp3 => call.push_tagged("double", |call| {
            call.push_number(digits.parse().unwrap_or(f64::NAN))
        }),
        Shape::BigNumber(digits) if resp3 => tagged(call, "big_number", digits),
        Shape::Verbatim { format, text } if resp3 => call.push_tagged("verbatim_string", |call| {
            let fields = call.push_table(0, 2)?;
            call.set_field(fields, "string", |call| call.push_string(text))?;
            call.set_field(fields, "format", |call| call.push_string(format))
        }),
        Shape::Set(members) if resp3 => call.push_tagged("set", |call| {
            let set = call.push_table(0, 0)?;
            members.iter().try_for_each(|member| {
                push_reply(call, member, resp3)?;
                call.push_boolean(true)?;
                call.set(set)
            })
        }),
        Shape::Map(entries) | Shape::NestedMap(entries) if resp3 => call.push_tagged("map", |call| {
            let map = call.push_table(0, 0)?;
            entries.as_chunks().0.iter().try_for_each(|[key, value]| {
                push_reply(call, key, resp3)?;
                push_reply(call, value, resp3)?;
                call.set(map)
            })
        }),
        Shape::Pairs(elements) if resp3 => pairs(call, elements, resp3),
        Shape::NestedMap(elements) => pairs(call, elements, resp3),

        Shape::Null | Shape::NullArray => call.push_boolean(false),
        Shape::Boolean(value) => call.push_number(u8::from(value).into()),
        Shape::Double(digits) | Shape::BigNumber(digits) => call.push_string(digits.as_bytes()),
        Shape::Verbatim { text, .. } => call.push_string(text),
        Shape::Array(elements) | Shape::Set(elements) | Shape::Map(elements) | Shape::Pairs(elements) => {
            sequence(call, elements, resp3)
        }
    }
}

fn tagged(call: &mut Call<'_>, tag: &str, text: &str) -> Fallible<()> {
    call.push_tagged(tag, |call| call.push_bytes(text.as_bytes()))
}

fn pairs(call: &mut Call<'_>, elements: &[Reply], resp3: bool) -> Fallible<()> {
    let table = call.push_table(elements.len().div_ceil(2), 0)?;
    (1..).zip(elements.chunks(2)).try_for_each(|(index, pair)| {
        sequence(call, pair, resp3)?;
        call.set_element(table, index)
    })
}

fn sequence(call: &mut Call<'_>, elements: &[Reply], resp3: bool) -> Fallible<()> {
    let table = call.push_table(elements.len(), 0)?;
    (1..).zip(elements).try_for_each(|(index, element)| {
        push_reply(call, element, resp3)?;
        call.set_element(table, index)
    })
}

/// Converts a script's result, which is in the last slot. Runs no metamethods.
pub(crate) fn to_reply(call: &mut Call<'_>, resp3: bool) -> Fallible<Reply> {
    let (slot, bytes_left) = (call.top(), call.context.budget().reply_bytes);
    ReplyBuilder { resp3, bytes_left }.value(call, slot, 0)
}

struct ReplyBuilder {
    resp3: bool,
    bytes_left: usize,
}

impl ReplyBuilder {
    fn reserve(&mut self, bytes: usize) -> Fallible<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Limit::Reply)?;
        Ok(())
    }

    fn bytes(&mut self, string: &[u8]) -> Fallible<Bytes> {
        self.reserve(string.len())?;
        Ok(Bytes::copy_from_slice(string))
    }

    fn text(&mut self, string: &[u8]) -> Fallible<String> {
        let text = c_text(string);
        self.reserve(text.len())?;
        Ok(text)
    }

    fn value(&mut self, call: &mut Call<'_>, slot: usize, depth: usize) -> Fallible<Reply> {
        self.reserve(ELEMENT_BYTES)?;
        call.context.charge(4 * VALUE_STEPS)?;
        Ok(match call.value(slot) {
            Value::String(string) => Reply::Value(self.bytes(string)?),
            Value::Number(number) => Reply::Integer(truncate(number)),
            Value::Boolean(value) if self.resp3 => Reply::boolean(value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table if depth == REPLY_DEPTH_MAX => return Err(Limit::Nesting.into()),
            Value::Table => {
                let top = call.top();
                let scalar = self.scalar(call, slot)?;
                call.truncate(top);
                let reply = scalar.map_or_else(|| self.aggregate(call, slot, depth + 1), Ok)?;
                call.truncate(top);
                reply
            }
            _ => Reply::Nil,
        })
    }

    fn scalar(&mut self, call: &mut Call<'_>, table: usize) -> Fallible<Option<Reply>> {
        if let Value::String(text) = call.push_field(table, "err")? {
            return Ok(Some(Reply::Error(Error::custom(self.text(text)?))));
        }
        if let Value::String(text) = call.push_field(table, "ok")? {
            return Ok(Some(Reply::status(&self.text(text)?)));
        }
        if let Value::Number(number) = call.push_field(table, "double")? {
            self.reserve(ELEMENT_BYTES)?;
            return Ok(Some(Reply::double(number)));
        }
        if let Value::String(digits) = call.push_field(table, "big_number")? {
            return Ok(Some(Reply::big_number(&self.text(digits)?)));
        }
        if call.push_field(table, "verbatim_string")? == Value::Table {
            let fields = call.top();
            call.push_field(fields, "format")?;
            call.push_field(fields, "string")?;
            if let (Value::String(format), Value::String(text)) = (call.value(fields + 1), call.last()) {
                self.reserve(3 * ELEMENT_BYTES)?;
                return Ok(Some(Reply::verbatim(format, self.bytes(text)?)));
            }
        }
        Ok(None)
    }

    fn aggregate(&mut self, call: &mut Call<'_>, table: usize, depth: usize) -> Fallible<Reply> {
        if call.push_field(table, "map")? == Value::Table {
            let entries = self.entries(call, |this, call, key| {
                Ok((this.value(call, key, depth)?, this.value(call, key + 1, depth)?))
            });
            return entries.map(Reply::map);
        }
        if call.push_field(table, "set")? == Value::Table {
            return self
                .entries(call, |this, call, key| this.value(call, key, depth))
                .map(Reply::set);
        }
        // Only the outermost list is allocated at once, since the length of a sparse table can be far too high.
        let expected = if depth == 1 { call.length(table)? } else { 0 };
        let mut elements = Vec::with_capacity(expected.min(self.bytes_left / ELEMENT_BYTES));
        let slot = call.top() + 1;
        for index in 1.. {
            call.push_element(table, index)?;
            if call.last() == Value::Nil {
                break;
            }
            elements.push(self.value(call, slot, depth)?);
            call.pop();
        }
        elements.shrink_to_fit();
        Ok(Reply::List(elements))
    }

    /// Converts the entries of the table in the last slot. `convert` gets the slot of a key, which its value follows.
    fn entries<T>(
        &mut self,
        call: &mut Call<'_>,
        convert: impl Fn(&mut Self, &mut Call<'_>, usize) -> Fallible<T>,
    ) -> Fallible<Vec<T>> {
        self.reserve(ELEMENT_BYTES)?;
        // Traversing a table that was once large takes long even if it is now empty.
        call.context.bridge().poll()?;
        let (table, mut entries) = (call.top(), Vec::new());
        call.for_each(table, |call| {
            entries.push(convert(self, call, table + 1)?);
            Ok(true)
        })?;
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
