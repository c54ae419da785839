//! Support for library functions written in Rust: arguments, callbacks and caught errors.
//!
//! Arguments are numbered from 1, and are coerced as Lua's libraries do.

use std::ops::Deref;

use super::context::SANDBOX_NAME;
use super::digits::{Digits, digits};
use super::fault::{Fallible, Fault, Limit};
use super::stack::{Call, Value};
use crate::base::limits::CALLBACK_DEPTH_MAX;

/// The significant digits of a number that Lua converts to a string.
const PRECISION: u32 = 14;

/// The text of a string or number.
pub(crate) enum Text<'a> {
    String(&'a [u8]),
    Number(Digits),
}

impl Deref for Text<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Text::String(bytes) => bytes,
            Text::Number(digits) => digits.as_slice(),
        }
    }
}

impl<'a> Value<'a> {
    #[inline]
    pub(crate) fn text(self) -> Option<Text<'a>> {
        match self {
            Value::String(bytes) => Some(Text::String(bytes)),
            Value::Number(number) => Some(Text::Number(digits(number, PRECISION))),
            _ => None,
        }
    }

    /// A number that an `i64` represents exactly, which negative zero is not.
    #[inline]
    pub(crate) fn integer(self) -> Option<i64> {
        let Value::Number(number) = self else { return None };
        Some(number as i64)
            .filter(|&integer| (integer as f64).to_bits() == number.to_bits() && integer != i64::MAX)
    }

    pub(crate) fn is_true(self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    /// The result of Lua's `type`.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Null => "userdata",
            Value::Table => "table",
            Value::Function => "function",
            Value::Thread => "thread",
        }
    }
}

impl<'a> Call<'a> {
    pub(crate) fn arguments(&self) -> impl ExactSizeIterator<Item = Value<'a>> {
        (0..self.count()).map(|index| self.argument(index + 1))
    }

    #[cold]
    fn expected(&self, number: usize, kind: &str) -> Fault {
        let is_present = number <= self.count();
        let actual = if is_present {
            self.argument(number).type_name()
        } else {
            "no value"
        };
        Fault::argument(number, format!("{kind} expected, got {actual}"))
    }

    /// The same error as from `expect` in `sandbox.lua`, which does not depend on how the function was called.
    #[cold]
    pub(crate) fn expected_by(&self, name: &str, number: usize, kind: &str) -> Fault {
        let actual = self.argument(number).type_name();
        Fault::Message(format!(
            "bad argument #{number} to '{name}' ({kind} expected, got {actual})"
        ))
    }

    /// Returns the slot.
    #[inline]
    pub(crate) fn table(&self, number: usize) -> Fallible<usize> {
        match self.argument(number) {
            Value::Table => Ok(number),
            _ => Err(self.expected(number, "table")),
        }
    }

    #[inline]
    pub(crate) fn bytes(&self, number: usize) -> Fallible<Text<'a>> {
        self.argument(number)
            .text()
            .ok_or_else(|| self.expected(number, "string"))
    }

    /// The value of a number or numeric string.
    #[inline]
    pub(crate) fn coerce_number(&self, slot: usize) -> Fallible<Option<f64>> {
        match self.value(slot) {
            Value::Number(number) => Ok(Some(number)),
            Value::String(text) => self
                .context
                .charge(text.len())
                .and_then(|()| self.parse_number(slot)),
            _ => Ok(None),
        }
    }

    #[inline]
    pub(crate) fn number(&self, number: usize) -> Fallible<f64> {
        let value = if number <= self.count() {
            self.coerce_number(number)?
        } else {
            None
        };
        value.ok_or_else(|| self.expected(number, "number"))
    }

    /// Saturates where C would overflow.
    #[inline]
    pub(crate) fn integer(&self, number: usize) -> Fallible<i64> {
        Ok(self.number(number)? as i64)
    }

    #[inline]
    pub(crate) fn integer_or(&self, number: usize, default: i64) -> Fallible<i64> {
        match self.argument(number) {
            Value::Nil => Ok(default),
            _ => self.integer(number),
        }
    }

    /// The optional first and last index of a table, at `number` and after it. The default is the whole table.
    pub(crate) fn bounds(&self, number: usize, table: usize) -> Fallible<(i64, i64)> {
        let first = self.integer_or(number, 1)?;
        Ok((first, self.integer_or(number + 1, self.length(table)? as i64)?))
    }

    #[inline]
    pub(crate) fn push_string(&mut self, bytes: &[u8]) -> Fallible<()> {
        self.context.charge_bytes(bytes.len())?;
        self.push_bytes(bytes)
    }

    /// Also returns the value.
    pub(crate) fn push_field(&mut self, table: usize, name: &str) -> Fallible<Value<'_>> {
        self.push_bytes(name.as_bytes())?;
        self.get(table)?;
        Ok(self.last())
    }

    /// Sets a field to the value that `push` adds to the stack.
    pub(crate) fn set_field(
        &mut self,
        table: usize,
        name: &str,
        push: impl FnOnce(&mut Call<'a>) -> Fallible<()>,
    ) -> Fallible<()> {
        self.push_bytes(name.as_bytes())?;
        push(self)?;
        self.set(table)
    }

    /// Pushes a table with one such field.
    pub(crate) fn push_tagged(
        &mut self,
        tag: &str,
        push: impl FnOnce(&mut Call<'a>) -> Fallible<()>,
    ) -> Fallible<()> {
        let table = self.push_table(0, 1)?;
        self.set_field(table, tag, push)
    }

    /// Replaces a function of the script and the `arguments` after it with its first result.
    pub(crate) fn call_back(&mut self, arguments: usize) -> Fallible<()> {
        let depth = self.context.callback_depth.get();
        if depth == CALLBACK_DEPTH_MAX {
            return Err(Limit::Nesting.into());
        }
        self.context.callback_depth.set(depth + 1);
        let succeeded = self.call(arguments, 1, None);
        self.context.callback_depth.set(depth);
        match succeeded? {
            true => Ok(()),
            false => self.catch().and(Err(Fault::Raised)),
        }
    }

    /// Replaces the error in the last slot with the value that a script sees, or fails if the script must not catch it.
    pub(crate) fn catch(&mut self) -> Fallible<()> {
        self.context.check_abort()?;
        let Value::String(message) = self.last() else {
            return Ok(());
        };
        if let Some(limit) = Limit::reported_by(message) {
            return Err(limit.into());
        }
        // A position inside the sandbox would mean nothing to the script's author.
        let in_sandbox = message.strip_prefix(SANDBOX_NAME.as_bytes());
        let Some(text) = in_sandbox.and_then(|rest| rest.splitn(2, |&byte| byte == b' ').nth(1)) else {
            return Ok(());
        };
        let text = text.to_vec();
        self.pop();
        self.push_bytes(&text)
    }
}

/// The bytes before the first NUL, for the places where Lua and Redis use C strings.
#[inline]
pub(crate) fn c_string(bytes: &[u8]) -> &[u8] {
    memchr::memchr(0, bytes)
        .and_then(|end| bytes.get(..end))
        .unwrap_or(bytes)
}

pub(crate) fn c_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(c_string(bytes)).into_owned()
}
