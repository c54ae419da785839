//! The `cmsgpack` library. Like Redis's, it has no binary or extension types.

use mlua::{MultiValue, Table, Value};
use rmp::Marker;
use rmp::encode::{self, ByteBuf};

use super::stack::RESULTS_MAX;
use super::table::Keys;
use crate::base::limits::RECURSION_MAX;
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Limit, Module, VALUE_STEPS};

/// Tables at this depth are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

pub(super) fn install(module: &Module<'_>) -> mlua::Result<()> {
    module.set("_NAME", "cmsgpack")?;
    module.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    module.define("pack", pack)?;
    module.define("unpack", |call| unpack(call, 0, 0))?;
    module.define("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?))?;
    module.define("unpack_limit", |call| {
        unpack(call, call.integer(2)?, call.integer_or(3, 0)?)
    })
}

fn pack(call: &Call<'_>) -> Fallible<Value> {
    if call.args.is_empty() {
        return Err(Fault::argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer {
        call,
        out: Buffer::new(call),
        head: ByteBuf::new(),
    };
    for value in &call.args {
        packer.value(value, 0)?;
    }
    packer.out.finish()
}

struct Packer<'a> {
    call: &'a Call<'a>,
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

    fn value(&mut self, value: &Value, depth: usize) -> Fallible<()> {
        self.call.context.charge(VALUE_STEPS)?;
        match *value {
            Value::Boolean(value) => self.put(|out| encode::write_bool(out, value)),
            Value::Integer(number) => self.put(|out| encode::write_sint(out, number)),
            // Negative zero.
            Value::Number(0.0) => self.put(|out| encode::write_sint(out, 0)),
            Value::Number(number) if f64::from(number as f32) == number => {
                self.put(|out| encode::write_f32(out, number as f32))
            }
            Value::Number(number) => self.put(|out| encode::write_f64(out, number)),
            Value::String(ref text) => {
                let bytes = text.as_bytes();
                self.put(|out| encode::write_str_len(out, bytes.len() as u32))?;
                self.out.push(&bytes)
            }
            Value::Table(ref table) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1),
            _ => self.put(encode::write_nil),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Fallible<()> {
        let keys = Keys::of(self.call, table)?;
        if keys.highest_index == Some(keys.count) {
            self.put(|out| encode::write_array_len(out, keys.count as u32))?;
            return (1..=keys.count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        self.put(|out| encode::write_map_len(out, keys.count as u32))?;
        for entry in table.pairs() {
            let (key, value) = entry?;
            self.value(&key, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }
}

/// Returns the next offset (-1 at the end) and up to `limit` values. If both arguments are 0, returns all values.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Fallible<MultiValue> {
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
    let (mut unpacker, mut values) = (Unpacker { call, rest }, MultiValue::new());
    while !unpacker.rest.is_empty() && (wants_all || values.len() < limit as usize) {
        if values.len() == RESULTS_MAX {
            return Err(Limit::Values.into());
        }
        values.push_back(
            call.context
                .building(call.lua, unpacker.rest.len(), || unpacker.value(0))?,
        );
    }
    if !wants_all {
        let left = unpacker.rest.len();
        values.push_front(Value::Integer(if left == 0 {
            -1
        } else {
            (length - left) as i64
        }));
    }
    Ok(values)
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

/// A scalar, or the length of what follows.
enum Head {
    Scalar(Value),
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
        let number = |number: f64| Head::Scalar(Value::Number(number));
        Ok(match Marker::from_u8(self.unsigned(1)? as u8) {
            Marker::Null => Head::Scalar(Value::Nil),
            Marker::True => Head::Scalar(Value::Boolean(true)),
            Marker::False => Head::Scalar(Value::Boolean(false)),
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

    fn value(&mut self, depth: usize) -> Fallible<Value> {
        self.call.context.charge(2 * VALUE_STEPS)?;
        let (length, has_keys) = match self.head()? {
            Head::Scalar(value) => return Ok(value),
            Head::String(length) => return self.call.new_string(self.take(length)?),
            _ if depth == RECURSION_MAX => return Err(Limit::Nesting.into()),
            Head::Array(length) => (length, false),
            Head::Map(length) => (length, true),
        };
        let table = self.call.lua.create_table()?;
        for index in 1..=length {
            let key = if has_keys {
                self.value(depth + 1)?
            } else {
                Value::Number(index as f64)
            };
            match (key, self.value(depth + 1)?) {
                (Value::Nil, _) => return Err(Fault::message("table index is nil")),
                (Value::Number(key), _) if key.is_nan() => return Err(Fault::message("table index is NaN")),
                (key, value) => table.raw_set(key, value)?,
            }
        }
        Ok(Value::Table(table))
    }
}
