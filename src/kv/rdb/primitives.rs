//! The format's lengths and strings.
//!
//! ```text
//! length    00xxxxxx │ 01xxxxxx u8 │ 0x80 u32 │ 0x81 u64, all big-endian
//! string    length, bytes │ 0xc0 i8 │ 0xc1 i16 │ 0xc2 i32 │ 0xc3, compressed length, length, LZF
//! ```

use std::borrow::Cow;

use super::{bad, ensure, lzf};
use crate::base::sizes::REQUEST_MAX_BYTES;
use crate::kv::{Budget, Error};

/// The work of checking, decompressing or parsing a byte.
pub(super) const BYTE_WORK: usize = 8;

/// The input that remains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn take(&mut self, count: u64) -> Result<&'a [u8], Error> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        self.0.split_off(..count).ok_or_else(truncated)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (array, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*array)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a signed little-endian integer of 1 to 8 bytes.
    pub(super) fn signed(&mut self, width: u8) -> Result<i64, Error> {
        let bytes = self.take(width.into())?;
        let number = bytes.iter().rfold(0, |high, byte| high << 8 | i64::from(*byte));
        let unused = 64 - 8 * width;
        Ok(number << unused >> unused)
    }
}

fn truncated() -> Error {
    bad("the value is truncated")
}

/// Reads lengths and strings, and pays for decompressing them.
#[derive(Debug)]
pub(in crate::kv) struct Reader<'a, 'b> {
    pub(super) input: Input<'a>,
    pub(super) budget: &'b mut Budget,
}

impl<'a, 'b> Reader<'a, 'b> {
    pub(in crate::kv) fn new(input: &'a [u8], budget: &'b mut Budget) -> Self {
        let input = Input(input);
        Reader { input, budget }
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.input.0.is_empty()
    }

    pub(in crate::kv) fn byte(&mut self) -> Result<u8, Error> {
        self.input.byte()
    }

    pub(super) fn length(&mut self) -> Result<u64, Error> {
        let first = self.byte()?;
        self.length_from(first)
    }

    fn length_from(&mut self, first: u8) -> Result<u64, Error> {
        Ok(match first {
            0x00..=0x3f => first.into(),
            0x40..=0x7f => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.input.array()?).into(),
            0x81 => u64::from_be_bytes(self.input.array()?),
            _ => return Err(bad("invalid length")),
        })
    }

    pub(in crate::kv) fn string(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        match self.byte()? {
            first @ 0xc0..=0xc2 => Ok(decimal(self.input.signed(1 << (first & 3))?)),
            0xc3 => self.compressed().map(Cow::Owned),
            first => {
                let length = self.length_from(first)?;
                self.input.take(length).map(Cow::Borrowed)
            }
        }
    }

    fn compressed(&mut self) -> Result<Vec<u8>, Error> {
        let (compressed, length) = (self.length()?, self.length()?);
        let input = self.input.take(compressed)?;
        // This leaves room for the container around the longest element.
        ensure(length <= REQUEST_MAX_BYTES as u64, "a string exceeds 64 MiB")?;
        self.budget.spend(length as usize * BYTE_WORK)?;
        lzf::decompress(input, length as usize).ok_or_else(|| bad("invalid LZF data"))
    }
}

/// The string that Redis stores as this integer.
pub(super) fn decimal(number: i64) -> Cow<'static, [u8]> {
    Cow::Owned(number.to_string().into_bytes())
}

pub(super) fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend((0x4000 | length as u16).to_be_bytes()),
        0x4000..=0xffff_ffff => {
            out.push(0x80);
            out.extend((length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend(length.to_be_bytes());
        }
    }
}

pub(in crate::kv) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.extend_from_slice(string);
}
