//! The `struct` library, with the native sizes and byte order of x86-64 on every platform.

use crate::script::runtime::{Buffer, Call, Context, Fallible, Fault, Module, c_string};

const INTEGER_BYTES_MAX: usize = 32;

pub(super) fn install(module: &Module<'_>) -> Fallible<()> {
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
    context: &'a Context,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(context: &'a Context, text: &'a [u8]) -> Format<'a> {
        Format {
            context,
            rest: c_string(text),
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// The next field, given that the previous one ended at `offset`.
    fn field(&mut self, offset: usize) -> Fallible<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.context.charge(1)?;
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
            self.context.charge(1)?;
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            if number > Some(i32::MAX as usize) {
                return Err(Fault::message("integral size overflow"));
            }
            self.rest = rest;
        }
        Ok(number.unwrap_or(default))
    }

    fn encode(&self, field: &Field, number: f64, out: &mut Buffer<'_>) -> Fallible<()> {
        let bits = match field.kind {
            Kind::Float => (number as f32).to_bits().into(),
            Kind::Double => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        let mut widest = [0; INTEGER_BYTES_MAX];
        widest.split_at_mut(8).0.copy_from_slice(&bits.to_le_bytes());
        let bytes = widest.get_mut(..field.size).unwrap_or_default();
        if self.is_big_endian {
            bytes.reverse();
        }
        out.push(bytes)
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

fn pack(call: &mut Call<'_>) -> Fallible<()> {
    let text = call.bytes(1)?;
    let (mut format, mut out, mut argument) =
        (Format::new(call.context, &text), Buffer::new(call.context), 1);
    while let Some(field) = format.field(out.len())? {
        (0..field.gap).try_for_each(|_| out.push(&[0]))?;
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
            _ => format.encode(&field, call.number(argument)?, &mut out)?,
        }
    }
    out.finish(call)
}

/// Returns the values, then the position after them.
fn unpack(call: &mut Call<'_>) -> Fallible<()> {
    let (text, data) = (call.bytes(1)?, call.bytes(2)?);
    let position @ 1.. = call.integer_or(3, 1)? else {
        return Err(Fault::argument(3, "offset must be 1 or greater"));
    };
    let too_short = || Fault::argument(2, "data string too short");
    let (mut format, mut offset) = (Format::new(call.context, &text), position as usize - 1);
    if offset > data.len() && !format.rest.is_empty() {
        return Err(too_short());
    }
    while let Some(Field { kind, size, gap }) = format.field(offset)? {
        let rest = data.get(offset + gap..).ok_or_else(too_short)?;
        let size = match kind {
            Kind::Terminated => {
                1 + memchr::memchr(0, rest).ok_or_else(|| Fault::message("unfinished string in data"))?
            }
            Kind::Chars if size == 0 => match pop_number(call)? {
                Some(size @ 0.0..) => size as usize,
                Some(_) => return Err(too_short()),
                None => return Err(Fault::message("format 'c0' needs a previous size")),
            },
            _ => size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        match kind {
            Kind::Padding => {}
            Kind::Chars => call.push_string(bytes)?,
            Kind::Terminated => call.push_string(c_string(bytes))?,
            _ => call.push_number(format.decode(kind, bytes))?,
        }
        offset += gap + size;
    }
    call.push_number((offset + 1) as f64)
}

/// Removes the last result, if there is one.
fn pop_number(call: &mut Call<'_>) -> Fallible<Option<f64>> {
    if call.top() == call.count() {
        return Ok(None);
    }
    call.coerce_number(call.top()).inspect(|_| call.pop())
}

fn size(call: &mut Call<'_>) -> Fallible<()> {
    let text = call.bytes(1)?;
    let (mut format, mut total) = (Format::new(call.context, &text), 0);
    while let Some(field) = format.field(total)? {
        match (field.kind, field.size) {
            (Kind::Terminated, _) => return Err(Fault::argument(1, "option 's' has no fixed size")),
            (Kind::Chars, 0) => return Err(Fault::argument(1, "option 'c0' has no fixed size")),
            (_, size) => total += field.gap + size,
        }
    }
    call.push_number(total as f64)
}
