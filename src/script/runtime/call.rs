//! Support for library functions written in Rust: registration, arguments and output buffers.

use std::rc::Rc;

use mlua::{BorrowedBytes, Function, IntoLua, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use super::context::{Context, VALUE_STEPS};
use super::fault::{Fallible, Fault};

/// A table of library functions under construction.
pub(crate) struct Module<'a> {
    pub lua: &'a Lua,
    pub context: &'a Rc<Context>,
    table: Table,
}

impl<'a> Module<'a> {
    pub(crate) fn new(lua: &'a Lua, context: &'a Rc<Context>, table: Table) -> Module<'a> {
        Module { lua, context, table }
    }

    /// Opens the table with this name, creating it if necessary.
    pub(crate) fn child(&self, name: &str) -> mlua::Result<Module<'a>> {
        let existing: Option<Table> = self.table.raw_get(name)?;
        let table = existing.map_or_else(|| self.lua.create_table(), Ok)?;
        self.set(name, &table)?;
        Ok(Module { table, ..*self })
    }

    pub(crate) fn get(&self, name: &str) -> mlua::Result<Function> {
        self.table.raw_get(name)
    }

    pub(crate) fn set(&self, name: &str, value: impl IntoLua) -> mlua::Result<()> {
        self.table.raw_set(name, value)
    }

    pub(crate) fn define<R: IntoLuaMulti>(
        &self,
        name: &str,
        body: impl Fn(&Call<'_>) -> Fallible<R> + 'static,
    ) -> mlua::Result<()> {
        let context = self.context.clone();
        let function = self.lua.create_function(move |lua, args: MultiValue| {
            let call = Call {
                lua,
                context: &context,
                args: args.into_vec(),
            };
            let result = context
                .charge((1 + call.args.len()) * VALUE_STEPS)
                .and_then(|()| body(&call));
            result.map_err(|fault| context.raise(lua, fault))
        })?;
        self.set(name, function)
    }

    /// Puts a check in front of one of Lua's own functions.
    pub(crate) fn guard(
        &self,
        name: &str,
        check: impl Fn(&Call<'_>) -> Fallible<()> + 'static,
    ) -> mlua::Result<()> {
        let original = self.get(name)?;
        self.define(name, move |call| {
            check(call).and_then(|()| call.forward(&original))
        })
    }
}

/// A call of a library function. Arguments are numbered from 1, and are coerced as Lua's libraries do.
pub(crate) struct Call<'a> {
    pub lua: &'a Lua,
    pub context: &'a Rc<Context>,
    pub args: Vec<Value>,
}

impl Call<'_> {
    /// Nil if the argument is absent.
    pub(crate) fn value(&self, number: usize) -> &Value {
        self.args.get(number - 1).unwrap_or(&Value::Nil)
    }

    pub(crate) fn is_true(&self, number: usize) -> bool {
        !matches!(self.value(number), Value::Nil | Value::Boolean(false))
    }

    pub(crate) fn expected(&self, number: usize, kind: &str) -> Fault {
        let actual = self.args.get(number - 1).map_or("no value", type_name);
        Fault::argument(number, format!("{kind} expected, got {actual}"))
    }

    pub(crate) fn table(&self, number: usize) -> Fallible<&Table> {
        self.value(number)
            .as_table()
            .ok_or_else(|| self.expected(number, "table"))
    }

    /// The text of a string or number.
    pub(crate) fn coerce_bytes(&self, value: &Value) -> Fallible<Option<BorrowedBytes>> {
        Ok(match value {
            Value::String(text) => Some(text.as_bytes()),
            other => self.lua.coerce_string(other.clone())?.map(|text| text.as_bytes()),
        })
    }

    pub(crate) fn bytes(&self, number: usize) -> Fallible<BorrowedBytes> {
        self.coerce_bytes(self.value(number))?
            .ok_or_else(|| self.expected(number, "string"))
    }

    /// The value of a number or numeric string.
    pub(crate) fn coerce_number(&self, value: &Value) -> Fallible<Option<f64>> {
        let Value::String(text) = value else {
            return Ok(number_of(value));
        };
        self.context.charge(text.as_bytes().len())?;
        Ok(self.lua.coerce_number(value.clone())?)
    }

    pub(crate) fn number(&self, number: usize) -> Fallible<f64> {
        self.coerce_number(self.value(number))?
            .ok_or_else(|| self.expected(number, "number"))
    }

    /// Saturates where C would overflow.
    pub(crate) fn integer(&self, number: usize) -> Fallible<i64> {
        Ok(self.number(number)? as i64)
    }

    pub(crate) fn integer_or(&self, number: usize, default: i64) -> Fallible<i64> {
        if self.value(number).is_nil() {
            Ok(default)
        } else {
            self.integer(number)
        }
    }

    /// The optional first and last index of a table, at `number` and after it. The default is the whole table.
    pub(crate) fn bounds(&self, number: usize, table: &Table) -> Fallible<(i64, i64)> {
        let first = self.integer_or(number, 1)?;
        Ok((first, self.integer_or(number + 1, table.raw_len() as i64)?))
    }

    pub(crate) fn new_string(&self, bytes: &[u8]) -> Fallible<Value> {
        self.context.charge_bytes(bytes.len())?;
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    /// Passes the arguments to one of Lua's own functions, and attributes its errors to this call.
    pub(crate) fn forward(&self, original: &Function) -> Fallible<MultiValue> {
        let result = self
            .context
            .call(self.lua, original, MultiValue::from_vec(self.args.clone()));
        let Err(Fault::Value(Value::String(message))) = result else {
            return result;
        };
        let message = message.to_string_lossy();
        let argument = message.strip_prefix("bad argument #").and_then(|rest| {
            let (number, problem) = rest.strip_suffix(')')?.split_once(" to '?' (")?;
            Some(Fault::argument(number.parse().ok()?, problem))
        });
        Err(argument.unwrap_or(Fault::Message(message)))
    }
}

/// Builds a string within the script's budget, which the buffers of nested calls share.
pub(crate) struct Buffer<'a> {
    call: &'a Call<'a>,
    bytes: Vec<u8>,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(call: &'a Call<'a>) -> Buffer<'a> {
        Buffer {
            call,
            bytes: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Fallible<()> {
        self.call.context.ensure_fits(bytes.len())?;
        self.call.context.charge_bytes(bytes.len())?;
        self.call
            .context
            .buffered_bytes
            .update(|total| total + bytes.len());
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn finish(self) -> Fallible<Value> {
        self.call.new_string(&self.bytes)
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.call
            .context
            .buffered_bytes
            .update(|total| total - self.bytes.len());
    }
}

/// Lua 5.1 has one number type, which mlua splits in two.
pub(crate) fn number_of(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// The result of Lua's `type`.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// The bytes before the first NUL, for the places where Lua and Redis use C strings.
pub(crate) fn c_string(bytes: &[u8]) -> &[u8] {
    memchr::memchr(0, bytes)
        .and_then(|end| bytes.get(..end))
        .unwrap_or(bytes)
}

pub(crate) fn c_text(text: &LuaString) -> String {
    String::from_utf8_lossy(c_string(&text.as_bytes())).into_owned()
}
