//! The format's lengths and strings.
//!
//! ```text
//! length    00xxxxxx │ 01xxxxxx u8 │ 0x80 u32 │ 0x81 u64, all big-endian
//! string    length, bytes │ 0xc0 i8 │ 0xc1 i16 │ 0xc2 i32 │ 0xc3, compressed length, length, LZF
//! ```

use std::borrow::Cow;

use super::{bad, ensure, lzf};
use crate::base::limits::REQUEST_MAX_BYTES;
use crate::kv::{Budget, Error};

/// The work of checking, decompressing or parsing a byte.
pub(super) const BYTE_WORK: usize = 8;

/// The longest string in a file: Redis's largest element, in a container.
const FILE_STRING_MAX_BYTES: u64 = 513 << 20;

/// How much is taken from a feed at a time, so that a false length allocates no more than the input has.
const FEED_STEP_BYTES: u64 = 1 << 20;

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
        self.take(width.into()).map(signed)
    }
}

fn signed(bytes: &[u8]) -> i64 {
    let number = bytes.iter().rfold(0, |high, byte| high << 8 | i64::from(*byte));
    let unused = 64 - 8 * bytes.len();
    number << unused >> unused
}

/// Fills a buffer with the next bytes of a file.
pub(crate) type Feed<'a> = &'a mut dyn FnMut(&mut [u8]) -> Result<(), Error>;

pub(super) enum Source<'a> {
    Payload(Input<'a>),
    File(Feed<'a>),
}

impl<'a> Source<'a> {
    pub(super) fn take(&mut self, count: u64) -> Result<Cow<'a, [u8]>, Error> {
        let feed = match self {
            Source::Payload(input) => return input.take(count).map(Cow::Borrowed),
            Source::File(feed) => feed,
        };
        ensure(count <= FILE_STRING_MAX_BYTES, "a string exceeds 512 MiB")?;
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < count {
            let start = bytes.len();
            bytes.resize(count.min(start as u64 + FEED_STEP_BYTES) as usize, 0);
            feed(bytes.split_at_mut(start).1)?;
        }
        Ok(Cow::Owned(bytes))
    }

    fn skip(&mut self, mut count: u64) -> Result<(), Error> {
        while count > 0 {
            count -= self.take(count.min(FEED_STEP_BYTES))?.len() as u64;
        }
        Ok(())
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        match self {
            Source::Payload(input) => input.array(),
            Source::File(feed) => {
                let mut array = [0; N];
                feed(array.as_mut_slice())?;
                Ok(array)
            }
        }
    }

    /// See [`Input::signed`].
    pub(super) fn signed(&mut self, width: u8) -> Result<i64, Error> {
        self.take(width.into()).map(|bytes| signed(&bytes))
    }
}

fn truncated() -> Error {
    bad("the value is truncated")
}

/// Reads lengths and strings, and pays for decompressing them.
pub(in crate::kv) struct Reader<'a, 'b> {
    pub(super) input: Source<'a>,
    pub(super) budget: &'b mut Budget,
    /// Whether strings must be stored as they are, so that the input bounds their size.
    is_plain: bool,
}

impl<'a, 'b> Reader<'a, 'b> {
    pub(in crate::kv) fn new(input: &'a [u8], budget: &'b mut Budget) -> Self {
        let (input, is_plain) = (Source::Payload(Input(input)), false);
        Reader {
            input,
            budget,
            is_plain,
        }
    }

    /// Rejects compressed strings, and those that are stored as integers.
    pub(super) fn plain(input: &'a [u8], budget: &'b mut Budget) -> Self {
        Reader {
            is_plain: true,
            ..Reader::new(input, budget)
        }
    }

    pub(super) fn of_file(feed: Feed<'a>, budget: &'b mut Budget) -> Self {
        let (input, is_plain) = (Source::File(feed), false);
        Reader {
            input,
            budget,
            is_plain,
        }
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        matches!(self.input, Source::Payload(Input([])))
    }

    pub(in crate::kv) fn byte(&mut self) -> Result<u8, Error> {
        self.input.array().map(u8::from_le_bytes)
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

    #[inline]
    pub(in crate::kv) fn string(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        // Most strings are short.
        if let Source::Payload(Input(input)) = &mut self.input
            && let [length @ 0..0x40, rest @ ..] = *input
            && let Some((string, rest)) = rest.split_at_checked((*length).into())
        {
            *input = rest;
            return Ok(Cow::Borrowed(string));
        }
        self.string_up_to(u64::MAX).map(Option::unwrap_or_default)
    }

    /// Skips a string that is longer than `max_bytes`, without holding it.
    pub(super) fn string_up_to(&mut self, max_bytes: u64) -> Result<Option<Cow<'a, [u8]>>, Error> {
        let (compressed, length) = match self.byte()? {
            0xc0.. if self.is_plain => return Err(bad("a string is compressed")),
            first @ 0xc0..=0xc2 => return Ok(Some(decimal(self.input.signed(1 << (first & 3))?))),
            0xc3 => (Some(self.length()?), self.length()?),
            first => (None, self.length_from(first)?),
        };
        match compressed {
            _ if length > max_bytes => self.input.skip(compressed.unwrap_or(length)).map(|()| None),
            Some(compressed) => Ok(Some(Cow::Owned(self.decompress(compressed, length)?))),
            None => self.input.take(length).map(Some),
        }
    }

    fn decompress(&mut self, compressed: u64, length: u64) -> Result<Vec<u8>, Error> {
        let input = self.input.take(compressed)?;
        match self.input {
            // This leaves room for the container around the longest element.
            Source::Payload(_) => ensure(length <= REQUEST_MAX_BYTES as u64, "a string exceeds 64 MiB")?,
            Source::File(_) => ensure(length <= FILE_STRING_MAX_BYTES, "a string exceeds 512 MiB")?,
        }
        self.budget.spend(length as usize * BYTE_WORK)?;
        lzf::decompress(&input, length as usize).ok_or_else(|| bad("invalid LZF data"))
    }
}

/// The string that Redis stores as this integer.
pub(super) fn decimal(number: i64) -> Cow<'static, [u8]> {
    Cow::Owned(number.to_string().into_bytes())
}

pub(crate) fn put_length(out: &mut Vec<u8>, length: u64) {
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

pub(crate) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.extend_from_slice(string);
}
