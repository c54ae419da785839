//! `cjson.encode`.

use mlua::{Function, LuaString, Table, Value};

use super::settings::Settings;
use crate::base::limits::RECURSION_MAX;
use crate::script::library::table::Keys;
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Limit, VALUE_STEPS, number_of, type_name};

pub(super) fn encode(
    call: &Call<'_>,
    settings: Settings,
    format: &Function,
    value: &Value,
) -> Fallible<Value> {
    let mut encoder = Encoder {
        call,
        settings,
        format,
        out: Buffer::new(call),
    };
    encoder.value(value, 0)?;
    encoder.out.finish()
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    format: &'a Function,
    out: Buffer<'a>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Fallible<()> {
        self.call.context.charge(VALUE_STEPS)?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.out.push(b"null"),
            Value::Boolean(true) => self.out.push(b"true"),
            Value::Boolean(false) => self.out.push(b"false"),
            Value::Integer(number) => self.number(*number as f64),
            Value::Number(number) => self.number(*number),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(table) => match self.array_length(table, depth + 1)? {
                Some(length) => self.array(table, length, depth + 1),
                None => self.object(table, depth + 1),
            },
            other => Err(unsupported(type_name(other), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Fallible<()> {
        let precision = self.settings.precision;
        if !number.is_finite() && self.settings.invalid_as_null {
            self.out.push(b"null")
        } else if !number.is_finite() && !self.settings.encode_invalid {
            Err(unsupported("number", "must not be NaN or Inf"))
        } else if number.is_nan() {
            self.out.push(b"nan")
        } else if number.fract() == 0.0 && number.abs() < 10u64.pow(precision as u32) as f64 {
            self.out.push(number.to_string().as_bytes())
        } else {
            let digits: LuaString = self.format.call((format!("%.{precision}g"), number))?;
            self.out.push(&digits.as_bytes())
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> Fallible<()> {
        self.out.push(b"\"")?;
        loop {
            let plain = rest
                .iter()
                .position(|byte| matches!(byte, b'"' | b'\\' | b'/' | ..b' ' | 0x7f));
            self.out
                .push(rest.split_off(..plain.unwrap_or(rest.len())).unwrap_or_default())?;
            match rest.split_off_first() {
                None => return self.out.push(b"\""),
                Some(&byte @ (b'"' | b'\\' | b'/')) => self.out.push(&[b'\\', byte]),
                Some(0x08) => self.out.push(b"\\b"),
                Some(0x0c) => self.out.push(b"\\f"),
                Some(b'\n') => self.out.push(b"\\n"),
                Some(b'\r') => self.out.push(b"\\r"),
                Some(b'\t') => self.out.push(b"\\t"),
                Some(byte) => self.out.push(format!("\\u{byte:04x}").as_bytes()),
            }?;
        }
    }

    /// Checks that a table can be encoded at this depth. Returns `None` for an object.
    fn array_length(&self, table: &Table, depth: usize) -> Fallible<Option<i64>> {
        let settings = &self.settings;
        if depth as i64 > settings.encode_depth {
            return Err(Fault::Message(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        if depth > RECURSION_MAX {
            return Err(Limit::Nesting.into());
        }
        let keys = Keys::of(self.call, table)?;
        let longest = settings.sparse_safe.max(keys.count * settings.sparse_ratio);
        match keys.highest_index {
            None | Some(0) => Ok(None),
            Some(length) if length <= longest || settings.sparse_ratio == 0 => Ok(Some(length)),
            Some(_) if settings.sparse_as_object => Ok(None),
            Some(_) => Err(unsupported("table", "excessively sparse array")),
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Fallible<()> {
        for index in 1..=length {
            self.out.push(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.out.push(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Fallible<()> {
        self.out.push(b"{")?;
        for (index, entry) in table.pairs().enumerate() {
            let (key, value) = entry?;
            if index > 0 {
                self.out.push(b",")?;
            }
            self.key(&key)?;
            self.value(&value, depth)?;
        }
        self.out.push(b"}")
    }

    fn key(&mut self, key: &Value) -> Fallible<()> {
        match (key, number_of(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(number)) => {
                self.out.push(b"\"")?;
                self.number(number)?;
                self.out.push(b"\"")?;
            }
            _ => {
                return Err(unsupported(
                    type_name(key),
                    "table key must be a number or string",
                ));
            }
        }
        self.out.push(b":")
    }
}

fn unsupported(kind: &str, reason: &str) -> Fault {
    Fault::Message(format!("Cannot serialise {kind}: {reason}"))
}
