//! The canonical encoding of numbers and byte strings, and a reader for untrusted input.

use bytes::Bytes;

use crate::base::push_expecting;

/// Whatever stores a shorter value copies it. A slice would keep a whole frame of entries alive, so small values could
/// retain hundreds of times their size.
const COPY_BELOW_BYTES: usize = 64 << 10;

/// A decoding error: the input is truncated, unknown or not canonical.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed at byte {offset}: {reason}")]
pub struct Malformed {
    /// The byte offset of the error.
    pub offset: usize,
    /// What is wrong there.
    pub reason: &'static str,
}

/// Writes a varint (unsigned LEB128).
pub(in crate::kv) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Zigzag: 0, -1, 1, -2, … as 0, 1, 2, 3, …
pub(in crate::kv) fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_number(out, ((number << 1) ^ (number >> 63)) as u64);
}

pub(in crate::kv) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The maximum number of items in a list that another node forwards: as many as a request may have arguments.
const LIST_MAX_ITEMS: u64 = 1 << 20;

/// The maximum decoded size of all lists in a forwarded command or reply, where one byte can become a whole item.
/// The largest transaction without an execution budget fits: 4 Mi watched keys take 160 MiB.
const LISTS_MAX_BYTES: usize = 192 << 20;

/// The reason with which a bounded reader rejects valid input.
pub(in crate::kv) const TOO_MANY_ITEMS: &str = "too many list items";

/// Reads fields in order. Byte strings are slices of the input.
#[derive(Clone)]
pub(in crate::kv) struct Reader {
    input: Bytes,
    /// The read offset. Slicing the input instead would update its reference count.
    at: usize,
    /// How much memory further lists may take, if that is limited.
    list_budget_bytes: Option<usize>,
    /// In a bounded reader, the most steps of a transaction.
    pub(in crate::kv) steps_max: u32,
}

impl Reader {
    pub(in crate::kv) fn new(input: Bytes) -> Reader {
        Reader {
            input,
            at: 0,
            steps_max: u32::MAX,
            list_budget_bytes: None,
        }
    }

    pub(in crate::kv) fn starting_at(input: Bytes, at: usize) -> Reader {
        Reader {
            at,
            ..Reader::new(input)
        }
    }

    pub(in crate::kv) fn input(&self) -> &Bytes {
        &self.input
    }

    pub(in crate::kv) fn offset(&self) -> usize {
        self.at
    }

    /// A reader with limits on lists, for forwarded commands and replies. Log entries have none, because a committed
    /// entry must be applied.
    pub(in crate::kv) fn bounded(input: Bytes) -> Reader {
        Reader::with_list_budget(input, LISTS_MAX_BYTES)
    }

    pub(in crate::kv) fn with_list_budget(input: Bytes, bytes: usize) -> Reader {
        Reader {
            input,
            at: 0,
            steps_max: u32::MAX,
            list_budget_bytes: Some(bytes),
        }
    }

    pub(in crate::kv) fn malformed(&self, reason: &'static str) -> Malformed {
        Malformed {
            offset: self.at,
            reason,
        }
    }

    fn rest(&self) -> &[u8] {
        self.input.get(self.at..).unwrap_or_default()
    }

    /// Consumes `length` bytes, which the caller has checked to exist.
    fn take(&mut self, length: usize) -> Bytes {
        let start = self.at;
        self.at += length;
        self.input.slice(start..self.at)
    }

    pub(in crate::kv) fn version(&mut self, version: u8) -> Result<(), Malformed> {
        if self.peek(0) != Some(version) {
            return Err(self.malformed("unknown version"));
        }
        self.at += 1;
        Ok(())
    }

    pub(in crate::kv) fn byte(&mut self) -> Result<u8, Malformed> {
        let byte = self.peek(0).ok_or_else(|| self.malformed("truncated"))?;
        self.at += 1;
        Ok(byte)
    }

    /// 0 or 1.
    pub(in crate::kv) fn flag(&mut self) -> Result<bool, Malformed> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.malformed("invalid boolean")),
        }
    }

    /// Returns the byte at this distance without consuming it.
    pub(in crate::kv) fn peek(&self, ahead: usize) -> Option<u8> {
        self.rest().get(ahead).copied()
    }

    #[inline]
    pub(in crate::kv) fn number(&mut self) -> Result<u64, Malformed> {
        match self.peek(0) {
            Some(byte) if byte < 0x80 => {
                self.at += 1;
                Ok(byte.into())
            }
            _ => self.long_number(),
        }
    }

    fn long_number(&mut self) -> Result<u64, Malformed> {
        let mut number = 0;
        for (at, &byte) in self.rest().iter().take(10).enumerate() {
            // The tenth byte holds the one bit that is left of 64.
            if at == 9 && byte > 1 {
                return Err(self.malformed("integer exceeds 64 bits"));
            }
            number |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                if byte == 0 {
                    return Err(self.malformed("overlong integer encoding"));
                }
                self.at += at + 1;
                return Ok(number);
            }
        }
        Err(self.malformed("truncated"))
    }

    pub(in crate::kv) fn signed(&mut self) -> Result<i64, Malformed> {
        let number = self.number()?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    pub(in crate::kv) fn bytes(&mut self) -> Result<Bytes, Malformed> {
        let length = self.number()?;
        match usize::try_from(length) {
            Ok(length) if length < COPY_BELOW_BYTES && length <= self.rest().len() => Ok(self.take(length)),
            Ok(length) if length <= self.rest().len() => Ok(self.take_long(length)),
            _ => Err(self.malformed("truncated")),
        }
    }

    /// A long string is stored as it is decoded, so it is copied if it is a small part of the input.
    #[cold]
    fn take_long(&mut self, length: usize) -> Bytes {
        let string = self.take(length);
        if length < self.input.len() / 16 {
            Bytes::copy_from_slice(&string)
        } else {
            string
        }
    }

    pub(in crate::kv) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let Some(array) = self.rest().first_chunk::<N>().copied() else {
            return Err(self.malformed("truncated"));
        };
        self.at += N;
        Ok(array)
    }

    /// Reads a count and its items. Allocates for the items actually read, not for the declared count.
    pub(in crate::kv) fn list<T>(
        &mut self,
        item: impl FnMut(&mut Reader) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        self.list_up_to(LIST_MAX_ITEMS, item)
    }

    /// Like [`Reader::list`], with another limit on the count in a bounded reader.
    pub(in crate::kv) fn list_up_to<T>(
        &mut self,
        max_items: u64,
        mut item: impl FnMut(&mut Reader) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = self.number()?;
        if count > self.rest().len() as u64 {
            return Err(self.malformed("truncated"));
        }
        if let Some(budget) = self.list_budget_bytes {
            let bytes = (count as usize).saturating_mul(size_of::<T>());
            if count > max_items || bytes > budget {
                return Err(self.malformed(TOO_MANY_ITEMS));
            }
            self.list_budget_bytes = Some(budget - bytes);
        }
        let mut list = Vec::new();
        for _ in 0..count {
            push_expecting(&mut list, item(self)?, count as usize);
        }
        Ok(list)
    }

    /// Consumes up to `length` bytes.
    pub(in crate::kv) fn up_to(&mut self, length: usize) -> Bytes {
        self.take(length.min(self.rest().len()))
    }

    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.rest().is_empty()
    }

    pub(in crate::kv) fn end(&self) -> Result<(), Malformed> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(self.malformed("trailing bytes"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_lists_share_one_budget() {
        let mut reader = Reader::bounded(Bytes::from_static(&[2, 2, 0, 0, 2, 0, 0]));
        reader.list_budget_bytes = Some(2 * size_of::<Vec<Bytes>>() + 3 * size_of::<Bytes>());
        let error = reader.list(|reader| reader.list(Reader::bytes)).unwrap_err();
        assert_eq!((error.offset, error.reason), (5, "too many list items"));
    }

    #[test]
    fn numbers_round_trip() {
        for shift in 0..64 {
            for number in [1u64 << shift, (1 << shift) - 1, u64::MAX >> shift] {
                let mut out = Vec::new();
                put_number(&mut out, number);
                put_signed(&mut out, number as i64);
                put_signed(&mut out, (number as i64).wrapping_neg());
                let mut reader = Reader::new(out.into());
                assert_eq!(reader.number(), Ok(number));
                assert_eq!(reader.signed(), Ok(number as i64));
                assert_eq!(reader.signed(), Ok((number as i64).wrapping_neg()));
                assert_eq!(reader.end(), Ok(()));
            }
        }
    }

    #[test]
    fn a_number_has_only_one_encoding() {
        for bytes in [
            &b""[..],
            b"\x80",
            b"\x80\x00",
            b"\xff\x80\x00",
            b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02",
            b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x81\x00",
        ] {
            assert!(
                Reader::new(Bytes::from_static(bytes)).number().is_err(),
                "{bytes:?}"
            );
        }
    }
}
