//! Commands on the bits of a string. As in Redis, bit 0 is the most significant bit of the first byte.

pub(super) mod combine;
mod editor;
pub(super) mod fields;

use multiversion::multiversion;

use super::collections::prelude::*;
use super::strings::slice_range;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const BITMAPS: &'static [Self] = &[
        spec("BITCOUNT", -2, READ, &[Key::Read.at(1)])
            .syntax("key [start end [BYTE|BIT]]")
            .summary("returns the number of bits that are set")
            .parser(count),
        spec("BITPOS", -3, READ, &[Key::Read.at(1)])
            .syntax("key bit [start [end [BYTE|BIT]]]")
            .summary("returns the offset of the first bit that is 0 or 1, or -1 if there is none")
            .parser(position),
    ];
}

operations! {
    writes {}
    reads {
        66 => V3("BITCOUNT") CountBits { key: Bytes, start: i64, end: i64, in_bits: bool }
            in Scope::Key(key), UNKNOWN_WORK;
        67 => V3("BITPOS") FindBit { key: Bytes, bit: bool, start: i64, end: Option<i64>, in_bits: bool }
            in Scope::Key(key), UNKNOWN_WORK;
    }
}

/// Parses the optional `BYTE` or `BIT`.
fn is_in_bits(args: &Args<'_>, at: usize) -> Result<bool, Error> {
    match args.is(at, "BIT") {
        false if at < args.len() && !args.is(at, "BYTE") => Err(args.syntax(at)),
        in_bits => Ok(in_bits),
    }
}

fn count<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (start, end) = match args.len() {
        2 => (0, -1),
        4 | 5 => (args.integer(2)?, args.integer(3)?),
        len => return Err(args.syntax(len.min(5))),
    };
    let (key, in_bits) = (args.owned(1), is_in_bits(args, 4)?);
    read(CountBits {
        key,
        start,
        end,
        in_bits,
    })
}

fn position<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let bit = args.integer_in(2, 0..=1, "The bit argument must be 1 or 0.")? == 1;
    if args.len() > 6 {
        return Err(args.syntax(6));
    }
    let index = |at: usize| (at < args.len()).then(|| args.integer(at)).transpose();
    read(FindBit {
        key: args.owned(1),
        bit,
        start: index(3)?.unwrap_or(0),
        in_bits: is_in_bits(args, 5)?,
        end: index(4)?,
    })
}

/// Converts inclusive indexes of bytes or bits to a range of bits.
fn bit_range(string: Text<'_>, start: i64, end: i64, in_bits: bool) -> Range<usize> {
    let unit = if in_bits { 1 } else { 8 };
    let range = slice_range(string.len() * 8 / unit, start, end);
    range.start * unit..range.end * unit
}

/// Splits a range of bits into the whole bytes, and the bits before and after them.
fn split(bits: &Range<usize>) -> (Range<usize>, Range<usize>, Range<usize>) {
    let first = bits.start.next_multiple_of(8).min(bits.end);
    let last = (bits.end / 8 * 8).max(first);
    (bits.start..first, first / 8..last / 8, last..bits.end)
}

fn is_set(string: Text<'_>, offset: usize) -> bool {
    let byte = string.parts(offset / 8..offset / 8 + 1).flatten().next();
    byte.is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

/// The baseline of x86-64 has no instruction for this.
#[multiversion(targets("x86_64+avx2+popcnt"))]
fn count_ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let of_words = words
        .iter()
        .map(|word| u64::from_ne_bytes(*word).count_ones() as usize);
    let of_rest = rest.iter().map(|byte| byte.count_ones() as usize);
    of_words.sum::<usize>() + of_rest.sum::<usize>()
}

impl ReadOp for CountBits {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let Some(string) = string_of(db.get(&self.key))? else {
            return Ok(Reply::Integer(0));
        };
        let (head, bytes, tail) = split(&bit_range(string, self.start, self.end, self.in_bits));
        budget.spend(bytes.len())?;
        let at_edges = head.chain(tail).filter(|offset| is_set(string, *offset)).count();
        Ok(integer(
            at_edges + string.parts(bytes).map(count_ones).sum::<usize>(),
        ))
    }
}

impl FindBit {
    fn find(
        &self,
        string: Text<'_>,
        bits: &Range<usize>,
        budget: &mut Budget,
    ) -> Result<Option<usize>, Error> {
        let (head, bytes, tail) = split(bits);
        let among = |mut bits: Range<usize>| bits.find(|offset| is_set(string, *offset) == self.bit);
        if let Some(offset) = among(head) {
            return Ok(Some(offset));
        }
        let (mut start, other) = (bytes.start, if self.bit { 0 } else { u8::MAX });
        for part in string.parts(bytes) {
            budget.spend(part.len())?;
            // Unlike the search, the fold is vectorized.
            if part.iter().fold(0, |found, byte| found | (byte ^ other)) != 0 {
                let at = start + part.iter().take_while(|byte| **byte == other).count();
                return Ok(among(at * 8..at * 8 + 8));
            }
            start += part.len();
        }
        Ok(among(tail))
    }
}

impl ReadOp for FindBit {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let Some(string) = string_of(db.get(&self.key))? else {
            return Ok(Reply::Integer(if self.bit { -1 } else { 0 }));
        };
        // Unlike BITCOUNT, Redis clamps the start before it compares two negative indexes.
        let len = (string.len() * if self.in_bits { 8 } else { 1 }) as i64;
        let start = if self.start <= -len { 0 } else { self.start };
        let bits = bit_range(string, start, self.end.unwrap_or(-1), self.in_bits);
        // Without an end, the string counts as padded with zeros.
        let padding = (!self.bit && self.end.is_none() && !bits.is_empty()).then_some(bits.end);
        Ok(self
            .find(string, &bits, budget)?
            .or(padding)
            .map_or(Reply::Integer(-1), integer))
    }
}
