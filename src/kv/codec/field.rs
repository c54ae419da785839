//! Encodes the fields of operations. A family implements [`Field`] for its own option types.

use std::fmt::Debug;

use bytes::Bytes;

use crate::kv::Malformed;
use crate::kv::codec::fields::{Reader, put_bytes, put_number, put_signed};
use crate::kv::codec::line::Line;

/// A value with exactly one encoding.
pub(in crate::kv) trait Field: Debug + Sized {
    fn encode(&self, out: &mut Vec<u8>);

    fn decode(reader: &mut Reader) -> Result<Self, Malformed>;

    /// The approximate encoded length of the strings and lists in it.
    fn size_hint(&self) -> usize {
        0
    }

    /// Its length, if it is a list.
    fn items(&self) -> usize {
        0
    }

    /// Appends it for people to read. `name` is that of the operation's field.
    fn describe<'a>(&self, name: &str, line: &'a mut Line) -> &'a mut Line {
        line.word(format_args!("{name}={self:?}"))
    }
}

impl Reader {
    #[inline]
    pub(in crate::kv) fn field<T: Field>(&mut self) -> Result<T, Malformed> {
        T::decode(self)
    }
}

impl Field for Bytes {
    fn describe<'a>(&self, _: &str, line: &'a mut Line) -> &'a mut Line {
        line.string(self)
    }

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self);
    }

    #[inline]
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.bytes()
    }

    #[inline]
    fn size_hint(&self) -> usize {
        self.len() + 3
    }
}

impl Field for u64 {
    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, *self);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.number()
    }
}

impl Field for u32 {
    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, (*self).into());
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        u32::try_from(reader.number()?).map_err(|_| reader.malformed("limit exceeds 32 bits"))
    }
}

impl Field for i64 {
    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, *self);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.signed()
    }
}

impl Field for bool {
    fn describe<'a>(&self, name: &str, line: &'a mut Line) -> &'a mut Line {
        if *self { line.word(name) } else { line }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.flag()
    }
}

impl<const N: usize> Field for [u8; N] {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.array()
    }
}

impl<T: Field> Field for Option<T> {
    fn describe<'a>(&self, name: &str, line: &'a mut Line) -> &'a mut Line {
        line.each(self, |line, item| item.describe(name, line))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.is_some().encode(out);
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.flag()?.then(|| reader.field()).transpose()
    }

    fn size_hint(&self) -> usize {
        self.as_ref().map_or(0, T::size_hint)
    }
}

impl<T: Field> Field for Vec<T> {
    fn describe<'a>(&self, name: &str, line: &'a mut Line) -> &'a mut Line {
        line.each(self, |line, item| item.describe(name, line))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.len() as u64);
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.list(T::decode)
    }

    fn size_hint(&self) -> usize {
        self.iter().map(T::size_hint).sum()
    }

    fn items(&self) -> usize {
        self.len()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn describe<'a>(&self, name: &str, line: &'a mut Line) -> &'a mut Line {
        self.1.describe(name, self.0.describe(name, line))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok((reader.field()?, reader.field()?))
    }

    fn size_hint(&self) -> usize {
        self.0.size_hint() + self.1.size_hint()
    }
}

/// Implements [`Field`] for an enum: a tag byte, then the variant's value if it has one.
macro_rules! enum_field {
    ($type:ty, $unknown:literal; $($tag:literal => $variant:ident $(($value:ident))?),*) => {
        impl Field for $type {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($value))? => { out.push($tag); $($value.encode(out);)? })*
                }
            }

            #[inline]
            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                match reader.byte()? {
                    $($tag => { $(let $value = reader.field()?;)? Ok(Self::$variant $(($value))?) })*
                    _ => Err(reader.malformed($unknown)),
                }
            }

            #[inline]
            fn size_hint(&self) -> usize {
                match self { $(Self::$variant $(($value))? => 0 $(+ $value.size_hint())?,)* }
            }
        }
    };
}

/// Implements [`Field`] for a struct: its fields in the given order.
macro_rules! struct_field {
    ($type:ty: $($field:ident),*) => {
        impl Field for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$field.encode(out);)*
            }

            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                Ok(Self { $($field: reader.field()?),* })
            }

            fn size_hint(&self) -> usize {
                0 $(+ self.$field.size_hint())*
            }
        }
    };
}

pub(in crate::kv) use {enum_field, struct_field};
