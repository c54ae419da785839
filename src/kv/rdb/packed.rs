//! The containers in which Redis packs short elements into one string.
//!
//! ```text
//! intset      width u32 │ count u32 │ integers
//! ziplist     bytes u32 │ offset of the last u32 │ count u16 │ (length of the previous │ element)… │ 0xff
//! listpack    bytes u32 │ count u16 │ (element │ its length)… │ 0xff
//! ```
//!
//! The offset and the lengths serve to iterate backwards, so they are skipped here.

use std::borrow::Cow;

use super::primitives::{Input, decimal};
use super::write::Output;
use super::{bad, ensure};
use crate::kv::Error;

const END: u8 = 0xff;

/// The count of a ziplist or listpack that has this many elements or more.
const MANY: u16 = u16::MAX;

#[derive(Clone, Copy, Debug)]
pub(super) enum Container {
    Intset,
    Ziplist,
    Listpack,
}

/// Redis stores a string that is a canonical integer as a number.
#[derive(Clone, Copy, Debug)]
pub(super) enum Element<'a> {
    Integer(i64),
    String(&'a [u8]),
}

impl<'a> Element<'a> {
    pub(super) fn text(self) -> Cow<'a, [u8]> {
        match self {
            Element::Integer(number) => decimal(number),
            Element::String(string) => Cow::Borrowed(string),
        }
    }
}

/// Iterates over the elements of a container.
#[derive(Debug)]
pub(super) struct Packed<'a> {
    container: Container,
    input: Input<'a>,
    /// The length of an intset's elements.
    width: u8,
    declared: Option<u64>,
    count: u64,
}

impl<'a> Packed<'a> {
    pub(super) fn new(container: Container, bytes: &'a [u8]) -> Result<Packed<'a>, Error> {
        let mut input = Input(bytes);
        let first = u32::from_le_bytes(input.array()?);
        let (width, declared) = if let Container::Intset = container {
            ensure(matches!(first, 2 | 4 | 8), "invalid intset")?;
            (first as u8, Some(u32::from_le_bytes(input.array()?).into()))
        } else {
            if let Container::Ziplist = container {
                input.take(4)?;
            }
            let count = u16::from_le_bytes(input.array()?);
            let is_whole = first as usize == bytes.len() && input.0.split_off_last() == Some(&END);
            ensure(is_whole, "wrong length of a ziplist or listpack")?;
            (0, (count != MANY).then_some(count.into()))
        };
        Ok(Packed {
            container,
            input,
            width,
            declared,
            count: 0,
        })
    }

    /// Whether another element follows. At the end, checks their number.
    pub(super) fn has_next(&self) -> Result<bool, Error> {
        let has_next = !self.input.0.is_empty();
        let is_right = has_next || self.declared.is_none_or(|declared| declared == self.count);
        ensure(is_right, "wrong number of packed elements").map(|()| has_next)
    }

    pub(super) fn element(&mut self) -> Result<Element<'a>, Error> {
        self.count += 1;
        match self.container {
            Container::Intset => self.input.signed(self.width).map(Element::Integer),
            Container::Ziplist => ziplist_element(&mut self.input),
            Container::Listpack => {
                let before = self.input.0.len();
                let element = listpack_element(&mut self.input)?;
                let length = before - self.input.0.len();
                // Up to Redis 7, the largest length of each size has a leading zero group.
                let padding = u32::from(self.input.0.first() == Some(&0));
                self.input.take((padding + back_length_groups(length)).into())?;
                Ok(element)
            }
        }
    }

    pub(super) fn text(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        self.element().map(Element::text)
    }

    pub(super) fn integer(&mut self) -> Result<i64, Error> {
        match self.element()? {
            Element::Integer(number) => Ok(number),
            Element::String(_) => Err(bad("a packed element is not a number")),
        }
    }
}

/// The elements of a listpack that is being written.
#[derive(Debug, Default)]
pub(super) struct ListpackWriter {
    elements: Vec<u8>,
    len: usize,
}

impl ListpackWriter {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.elements.len()
    }

    pub(super) fn integer(&mut self, number: i64) {
        match i16::try_from(number) {
            Ok(0..=0x7f) => self.push(&[number as u8], &[]),
            Ok(short) => self.push(&[0xf1], &short.to_le_bytes()),
            Err(_) => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        match string.len() {
            length @ 0..0x40 => self.push(&[0x80 | length as u8], string),
            length @ 0x40..0x1000 => self.push(&(0xe000 | length as u16).to_be_bytes(), string),
            length => self.push(&[&[0xf0][..], &(length as u32).to_le_bytes()].concat(), string),
        }
    }

    fn push(&mut self, head: &[u8], content: &[u8]) {
        self.elements.extend_from_slice(head);
        self.elements.extend_from_slice(content);
        let length = head.len() + content.len();
        // With the padding of Redis 7: see `Packed::element`.
        let groups = back_length_groups(if length > 0x7f { length + 1 } else { length });
        let group = |at: u32| ((length >> (7 * at)) as u8 & 0x7f) | if at + 1 < groups { 0x80 } else { 0 };
        self.elements.extend((0..groups).rev().map(group));
        self.len += 1;
    }

    /// Writes these elements and then those of `rest`, as the string that holds their listpack.
    pub(super) fn put_with(&self, rest: &ListpackWriter, out: &mut impl Output) {
        const FRAME_BYTES: usize = 7;
        let bytes = FRAME_BYTES + self.bytes() + rest.bytes();
        let size = (bytes as u32).to_le_bytes();
        let len = u16::try_from(self.len + rest.len).unwrap_or(MANY).to_le_bytes();
        let parts: [&[u8]; 5] = [&size, &len, &self.elements, &rest.elements, &[END]];
        out.put_parts(bytes, || parts.into_iter());
    }
}

fn ziplist_element<'a>(input: &mut Input<'a>) -> Result<Element<'a>, Error> {
    match input.byte()? {
        END => return Err(bad("invalid ziplist element")),
        0xfe => input.take(4).map(drop)?,
        _ => {}
    }
    let first = input.byte()?;
    let length = match first {
        0x00..=0x3f => first.into(),
        0x40..=0x7f => u16::from_be_bytes([first & 0x3f, input.byte()?]).into(),
        0x80..=0xbf => u32::from_be_bytes(input.array()?).into(),
        0xc0 => return input.signed(2).map(Element::Integer),
        0xd0 => return input.signed(4).map(Element::Integer),
        0xe0 => return input.signed(8).map(Element::Integer),
        0xf0 => return input.signed(3).map(Element::Integer),
        0xfe => return input.signed(1).map(Element::Integer),
        0xf1..=0xfd => return Ok(Element::Integer((first - 0xf1).into())),
        _ => return Err(bad("invalid ziplist element")),
    };
    input.take(length).map(Element::String)
}

fn listpack_element<'a>(input: &mut Input<'a>) -> Result<Element<'a>, Error> {
    let first = input.byte()?;
    let length = match first {
        0x00..=0x7f => return Ok(Element::Integer(first.into())),
        0x80..=0xbf => (first & 0x3f).into(),
        0xc0..=0xdf => {
            let thirteen_bits = i16::from_be_bytes([first, input.byte()?]) << 3 >> 3;
            return Ok(Element::Integer(thirteen_bits.into()));
        }
        0xe0..=0xef => u16::from_be_bytes([first & 0x0f, input.byte()?]).into(),
        0xf0 => u32::from_le_bytes(input.array()?).into(),
        0xf1..=0xf3 => return input.signed(first - 0xef).map(Element::Integer),
        0xf4 => return input.signed(8).map(Element::Integer),
        _ => return Err(bad("invalid listpack element")),
    };
    input.take(length).map(Element::String)
}

/// The number of seven-bit groups in the length that follows a listpack's element.
fn back_length_groups(length: usize) -> u32 {
    (usize::BITS - length.leading_zeros()).div_ceil(7)
}
