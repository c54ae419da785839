//! The `cmsgpack` library. Like Redis's, it has no binary or extension types.

use rmp::Marker;
use rmp::encode::{self, ByteBuf};

use super::table::Keys;
use crate::base::limits::RECURSION_MAX;
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Limit, Module, VALUE_STEPS, Value};

/// Tables at this depth are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

pub(super) fn install(module: &Module<'_>) -> Fallible<()> {
    module.set("_NAME", |call| call.push_bytes(b"cmsgpack"))?;
    module.set("_VERSION", |call| call.push_bytes(b"lua-cmsgpack 0.4.0"))?;
    module.define("pack", pack)?;
    module.define("unpack", |call| unpack(call, 0, 0))?;
    module.define("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?))?;
    module.define("unpack_limit", |call| {
        unpack(call, call.integer(2)?, call.integer_or(3, 0)?)
    })
}

fn pack(call: &mut Call<'_>) -> Fallible<()> {
    if call.count() == 0 {
        return Err(Fault::argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer {
        out: Buffer::new(call.context),
        head: ByteBuf::with_capacity(16),
    };
    (1..=call.count()).try_for_each(|slot| packer.value(call, slot, 0))?;
    packer.out.finish(call)
}

struct Packer<'a> {
    out: Buffer<'a>,
    head: ByteBuf,
}

impl Packer<'_> {
    /// Appends a marker with its length or number. Writing to a `ByteBuf` cannot fail.
    fn put<R>(&mut self, write: impl FnOnce(&mut ByteBuf) -> R) -> Fallible<()> {
        self.head.as_mut_vec().clear();
        write(&mut self.head);
        self.out.push(self.head.as_slice())
    }

    fn value(&mut self, call: &mut Call<'_>, slot: usize, depth: usize) -> Fallible<()> {
        call.context.charge(VALUE_STEPS)?;
        let value = call.value(slot);
        if let Some(number) = value.integer() {
            return self.put(|out| encode::write_sint(out, number));
        }
        match value {
            Value::Boolean(value) => self.put(|out| encode::write_bool(out, value)),
            // Negative zero.
            Value::Number(0.0) => self.put(|out| encode::write_sint(out, 0)),
            Value::Number(number) if f64::from(number as f32) == number => {
                self.put(|out| encode::write_f32(out, number as f32))
            }
            Value::Number(number) => self.put(|out| encode::write_f64(out, number)),
            Value::String(bytes) => {
                self.put(|out| encode::write_str_len(out, bytes.len() as u32))?;
                self.out.push(bytes)
            }
            Value::Table if depth < PACK_DEPTH_MAX => self.table(call, slot, depth + 1),
            _ => self.put(encode::write_nil),
        }
    }

    fn table(&mut self, call: &mut Call<'_>, table: usize, depth: usize) -> Fallible<()> {
        let (keys, free) = (Keys::of(call, table, true)?, call.top() + 1);
        if keys.highest_index == Some(keys.count) {
            self.put(|out| encode::write_array_len(out, keys.count as u32))?;
            return (1..=keys.count).try_for_each(|index| {
                call.push_element(table, index)?;
                self.value(call, free, depth).map(|()| call.pop())
            });
        }
        self.put(|out| encode::write_map_len(out, keys.count as u32))?;
        call.for_each(table, |call| {
            self.value(call, free, depth)?;
            self.value(call, free + 1, depth).map(|()| true)
        })
    }
}

/// Returns the next offset (-1 at the end) and up to `limit` values. If both arguments are 0, returns all values.
fn unpack(call: &mut Call<'_>, limit: i64, offset: i64) -> Fallible<()> {
    let input = call.bytes(1)?;
    let length = input.len();
    if limit < 0 || offset < 0 {
        return Err(Fault::Message(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Fault::Message(format!(
            "Start offset {offset} greater than input length {length}."
        )));
    };
    let wants_all = limit == 0 && offset == 0;
    if !wants_all {
        call.push_number(-1.0)?;
    }
    let (mut unpacker, first) = (Unpacker { rest }, call.top());
    while !unpacker.rest.is_empty() && (wants_all || call.top() - first < limit as usize) {
        unpacker.value(call, 0)?;
    }
    if !wants_all && !unpacker.rest.is_empty() {
        call.push_number((length - unpacker.rest.len()) as f64)?;
        call.replace(first)?;
    }
    Ok(())
}

struct Unpacker<'a> {
    rest: &'a [u8],
}

/// A scalar, or the length of what follows.
enum Head {
    Nil,
    Boolean(bool),
    Number(f64),
    String(u64),
    Array(u64),
    Map(u64),
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, bytes: u64) -> Fallible<&'a [u8]> {
        self.rest
            .split_off(..bytes as usize)
            .ok_or_else(|| Fault::message("Missing bytes in input."))
    }

    fn unsigned(&mut self, bytes: u64) -> Fallible<u64> {
        Ok(self
            .take(bytes)?
            .iter()
            .fold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    fn head(&mut self) -> Fallible<Head> {
        let number = Head::Number;
        Ok(match Marker::from_u8(self.unsigned(1)? as u8) {
            Marker::Null => Head::Nil,
            Marker::True => Head::Boolean(true),
            Marker::False => Head::Boolean(false),
            Marker::FixPos(value) => number(value.into()),
            Marker::FixNeg(value) => number(value.into()),
            Marker::U8 => number(self.unsigned(1)? as f64),
            Marker::U16 => number(self.unsigned(2)? as f64),
            Marker::U32 => number(self.unsigned(4)? as f64),
            Marker::I8 => number((self.unsigned(1)? as i8).into()),
            Marker::I16 => number((self.unsigned(2)? as i16).into()),
            Marker::I32 => number((self.unsigned(4)? as i32).into()),
            // Redis reads both as signed.
            Marker::I64 | Marker::U64 => number(self.unsigned(8)? as i64 as f64),
            Marker::F32 => number(f32::from_bits(self.unsigned(4)? as u32).into()),
            Marker::F64 => number(f64::from_bits(self.unsigned(8)?)),
            Marker::FixStr(length) => Head::String(length.into()),
            Marker::Str8 => Head::String(self.unsigned(1)?),
            Marker::Str16 => Head::String(self.unsigned(2)?),
            Marker::Str32 => Head::String(self.unsigned(4)?),
            Marker::FixArray(length) => Head::Array(length.into()),
            Marker::Array16 => Head::Array(self.unsigned(2)?),
            Marker::Array32 => Head::Array(self.unsigned(4)?),
            Marker::FixMap(length) => Head::Map(length.into()),
            Marker::Map16 => Head::Map(self.unsigned(2)?),
            Marker::Map32 => Head::Map(self.unsigned(4)?),
            _ => return Err(Fault::message("Bad data format in input.")),
        })
    }

    /// Pushes the next value.
    fn value(&mut self, call: &mut Call<'_>, depth: usize) -> Fallible<()> {
        call.context.charge(2 * VALUE_STEPS)?;
        let (length, has_keys) = match self.head()? {
            Head::Nil => return call.push_nil(),
            Head::Boolean(value) => return call.push_boolean(value),
            Head::Number(number) => return call.push_number(number),
            Head::String(length) => return call.push_string(self.take(length)?),
            _ if depth == RECURSION_MAX => return Err(Limit::Nesting.into()),
            Head::Array(length) => (length, false),
            Head::Map(length) => (length, true),
        };
        let table = call.push_table(0, 0)?;
        for index in 1..=length as usize {
            self.value(call, depth + 1)?;
            if has_keys {
                self.value(call, depth + 1)?;
                call.set(table)?;
            } else {
                call.set_element(table, index)?;
            }
        }
        Ok(())
    }
}
