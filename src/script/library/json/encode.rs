//! `cjson.encode`.

use super::settings::Settings;
use crate::base::limits::RECURSION_MAX;
use crate::script::library::table::Keys;
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Limit, VALUE_STEPS, Value, digits};

/// Pushes the text of the first argument.
pub(super) fn encode(call: &mut Call<'_>, settings: Settings) -> Fallible<()> {
    let mut encoder = Encoder {
        settings,
        out: Buffer::new(call.context),
    };
    encoder.value(call, 1, 0)?;
    encoder.out.finish(call)
}

struct Encoder<'a> {
    settings: Settings,
    out: Buffer<'a>,
}

impl Encoder<'_> {
    fn value(&mut self, call: &mut Call<'_>, slot: usize, depth: usize) -> Fallible<()> {
        call.context.charge(2 * VALUE_STEPS)?;
        match call.value(slot) {
            Value::Nil | Value::Null => self.out.push(b"null"),
            Value::Boolean(true) => self.out.push(b"true"),
            Value::Boolean(false) => self.out.push(b"false"),
            Value::Number(number) => self.number(number),
            Value::String(text) => self.string(text),
            Value::Table => match self.array_length(call, slot, depth + 1)? {
                Some(length) => self.array(call, slot, length, depth + 1),
                None => self.object(call, slot, depth + 1),
            },
            other => Err(unsupported(other.type_name(), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Fallible<()> {
        if !number.is_finite() && self.settings.invalid_as_null {
            self.out.push(b"null")
        } else if !number.is_finite() && !self.settings.encode_invalid {
            Err(unsupported("number", "must not be NaN or Inf"))
        } else if number.is_nan() {
            self.out.push(b"nan")
        } else {
            self.out.push(&digits(number, self.settings.precision as u32))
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
    fn array_length(&self, call: &mut Call<'_>, table: usize, depth: usize) -> Fallible<Option<i64>> {
        let settings = &self.settings;
        if depth as i64 > settings.encode_depth {
            return Err(Fault::Message(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        if depth > RECURSION_MAX {
            return Err(Limit::Nesting.into());
        }
        let keys = Keys::of(call, table, false)?;
        let longest = settings.sparse_safe.max(keys.count * settings.sparse_ratio);
        match keys.highest_index {
            None | Some(0) => Ok(None),
            Some(length) if length <= longest || settings.sparse_ratio == 0 => Ok(Some(length)),
            Some(_) if settings.sparse_as_object => Ok(None),
            Some(_) => Err(unsupported("table", "excessively sparse array")),
        }
    }

    fn array(&mut self, call: &mut Call<'_>, table: usize, length: i64, depth: usize) -> Fallible<()> {
        for index in 1..=length {
            self.out.push(if index == 1 { b"[" } else { b"," })?;
            call.push_element(table, index)?;
            self.value(call, call.top(), depth)?;
            call.pop();
        }
        self.out.push(b"]")
    }

    fn object(&mut self, call: &mut Call<'_>, table: usize, depth: usize) -> Fallible<()> {
        self.out.push(b"{")?;
        let (start, key) = (self.out.len(), call.top() + 1);
        call.for_each(table, |call| {
            if self.out.len() > start {
                self.out.push(b",")?;
            }
            self.key(call.value(key))?;
            self.value(call, key + 1, depth).map(|()| true)
        })?;
        self.out.push(b"}")
    }

    fn key(&mut self, key: Value<'_>) -> Fallible<()> {
        match key {
            Value::String(text) => self.string(text)?,
            Value::Number(number) => {
                self.out.push(b"\"")?;
                self.number(number)?;
                self.out.push(b"\"")?;
            }
            _ => {
                return Err(unsupported(
                    key.type_name(),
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
