//! The `struct` library, with the native sizes and byte order of x86-64 on every platform.

use mlua::{MultiValue, Value};

use super::stack::RESULTS_MAX;
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Limit, Module, c_string};

const INTEGER_BYTES_MAX: usize = 32;

pub(super) fn install(module: &Module<'_>) -> mlua::Result<()> {
    module.define("pack", pack)?;
    module.define("unpack", unpack)?;
    module.define("size", size)
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// A string of the field's size, or of variable size if that is 0.
    Chars,
    /// A string that ends with NUL.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// The bytes to skip for alignment.
    gap: usize,
}

/// Reads the fields of a format string.
struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, text: &'a [u8]) -> Format<'a> {
        Format {
            call,
            rest: c_string(text),
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// The next field, given that the previous one ended at `offset`.
    fn field(&mut self, offset: usize) -> Fallible<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.call.context.charge(1)?;
            let integer = if option.is_ascii_lowercase() {
                Kind::Signed
            } else {
                Kind::Unsigned
            };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.number_or(4)?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Double, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.number_or(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.configure(option)?;
                    continue;
                }
            };
            if kind == integer && size > INTEGER_BYTES_MAX {
                return Err(Fault::Message(format!(
                    "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                )));
            }
            let unit = if kind == Kind::Chars {
                1
            } else {
                size.clamp(1, self.alignment)
            };
            let gap = (unit - (offset & (unit - 1))) & (unit - 1);
            return Ok(Some(Field { kind, size, gap }));
        }
        Ok(None)
    }

    fn configure(&mut self, option: u8) -> Fallible<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.number_or(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return Err(Fault::Message(format!("alignment {other} is not a power of 2"))),
            },
            _ => {
                return Err(Fault::argument(
                    1,
                    format!("invalid format option '{}'", char::from(option)),
                ));
            }
        }
        Ok(())
    }

    fn number_or(&mut self, default: usize) -> Fallible<usize> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.call.context.charge(1)?;
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            if number > Some(i32::MAX as usize) {
                return Err(Fault::message("integral size overflow"));
            }
            self.rest = rest;
        }
        Ok(number.unwrap_or(default))
    }

    fn encode(&self, field: &Field, number: f64) -> Vec<u8> {
        let bits = match field.kind {
            Kind::Float => (number as f32).to_bits().into(),
            Kind::Double => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        let mut bytes = bits.to_le_bytes().to_vec();
        bytes.resize(field.size, 0);
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn decode(&self, kind: Kind, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian {
            bytes.iter().fold(0, append)
        } else {
            bytes.iter().rfold(0, append)
        };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match kind {
            Kind::Float => f32::from_bits(bits as u32).into(),
            Kind::Double => f64::from_bits(bits),
            Kind::Signed => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(call: &Call<'_>) -> Fallible<Value> {
    let text = call.bytes(1)?;
    let (mut format, mut out, mut argument) = (Format::new(call, &text), Buffer::new(call), 1);
    while let Some(field) = format.field(out.len())? {
        out.push(&vec![0; field.gap])?;
        argument += usize::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => out.push(&[0])?,
            Kind::Terminated => {
                out.push(&call.bytes(argument)?)?;
                out.push(&[0])?;
            }
            Kind::Chars if field.size == 0 => out.push(&call.bytes(argument)?)?,
            Kind::Chars => match call.bytes(argument)?.get(..field.size) {
                Some(bytes) => out.push(bytes)?,
                // Redis names the following argument.
                None => return Err(Fault::argument(argument + 1, "string too short")),
            },
            _ => out.push(&format.encode(&field, call.number(argument)?))?,
        }
    }
    out.finish()
}

/// Returns the values, then the position after them.
fn unpack(call: &Call<'_>) -> Fallible<MultiValue> {
    let (text, data) = (call.bytes(1)?, call.bytes(2)?);
    let position @ 1.. = call.integer_or(3, 1)? else {
        return Err(Fault::argument(3, "offset must be 1 or greater"));
    };
    let too_short = || Fault::argument(2, "data string too short");
    let (mut format, mut values, mut offset) =
        (Format::new(call, &text), MultiValue::new(), position as usize - 1);
    if offset > data.len() && !format.rest.is_empty() {
        return Err(too_short());
    }
    while let Some(Field { kind, size, gap }) = format.field(offset)? {
        if values.len() == RESULTS_MAX {
            return Err(Limit::Values.into());
        }
        let rest = data.get(offset + gap..).ok_or_else(too_short)?;
        let size = match kind {
            Kind::Terminated => {
                1 + memchr::memchr(0, rest).ok_or_else(|| Fault::message("unfinished string in data"))?
            }
            Kind::Chars if size == 0 => match call.coerce_number(&values.pop_back().unwrap_or(Value::Nil))? {
                Some(size @ 0.0..) => size as usize,
                Some(_) => return Err(too_short()),
                None => return Err(Fault::message("format 'c0' needs a previous size")),
            },
            _ => size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        match kind {
            Kind::Padding => {}
            Kind::Chars => values.push_back(call.new_string(bytes)?),
            Kind::Terminated => values.push_back(call.new_string(c_string(bytes))?),
            _ => values.push_back(Value::Number(format.decode(kind, bytes))),
        }
        offset += gap + size;
    }
    values.push_back(Value::Integer(offset as i64 + 1));
    Ok(values)
}

fn size(call: &Call<'_>) -> Fallible<usize> {
    let text = call.bytes(1)?;
    let (mut format, mut total) = (Format::new(call, &text), 0);
    while let Some(field) = format.field(total)? {
        match (field.kind, field.size) {
            (Kind::Terminated, _) => return Err(Fault::argument(1, "option 's' has no fixed size")),
            (Kind::Chars, 0) => return Err(Fault::argument(1, "option 'c0' has no fixed size")),
            (_, size) => total += field.gap + size,
        }
    }
    Ok(total)
}
