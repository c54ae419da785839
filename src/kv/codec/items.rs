//! The elements that a command carries, in about as much memory as their encoding.
//!
//! A `Bytes` takes 32 bytes, which is five times a short ID. A decoded list therefore stays a slice of its entry, and a
//! parser encodes many short items at once. The encoding is that of a `Vec`.

use bytes::Bytes;

use super::Field;
use super::fields::{Malformed, Reader, put_number};
use super::line::Line;

/// A field that can be read in place.
pub(in crate::kv) trait Item: Field + Default {
    type Ref<'a>: Default
    where
        Self: 'a;

    fn borrowed(&self) -> Self::Ref<'_>;

    /// Takes one item from input that [`Field::decode`] accepts.
    fn split_off<'a>(input: &mut &'a [u8]) -> Option<Self::Ref<'a>>;
}

impl Item for Bytes {
    type Ref<'a> = &'a [u8];

    #[inline]
    fn borrowed(&self) -> &[u8] {
        self
    }

    #[inline]
    fn split_off<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        let (mut len, mut shift) = (0, 0);
        while let [byte, rest @ ..] = *input {
            len |= usize::from(byte & 0x7f).checked_shl(shift)?;
            (*input, shift) = (rest, shift + 7);
            if *byte < 0x80 {
                let (string, rest) = rest.split_at_checked(len)?;
                *input = rest;
                return Some(string);
            }
        }
        None
    }
}

impl<A: Item + 'static, B: Item + 'static> Item for (A, B) {
    type Ref<'a> = (A::Ref<'a>, B::Ref<'a>);

    #[inline]
    fn borrowed(&self) -> Self::Ref<'_> {
        (self.0.borrowed(), self.1.borrowed())
    }

    #[inline]
    fn split_off<'a>(input: &mut &'a [u8]) -> Option<Self::Ref<'a>> {
        Some((A::split_off(input)?, B::split_off(input)?))
    }
}

/// The items are either all in `parsed` or all in `encoded`.
#[derive(Debug, Default)]
pub(crate) struct Items<T> {
    parsed: Vec<T>,
    encoded: Bytes,
    len: usize,
    size_hint: usize,
}

#[allow(private_bounds)]
impl<T: Item> Items<T> {
    /// Encodes the items if it is given a capacity for that.
    #[inline]
    pub(in crate::kv) fn collect<E>(
        items: impl ExactSizeIterator<Item = Result<T, E>>,
        encoded_bytes: Option<usize>,
    ) -> Result<Self, E> {
        let mut all = Self::default();
        if let Some(mut encoded) = encoded_bytes.map(Vec::with_capacity) {
            for item in items {
                all.count(item?).encode(&mut encoded);
            }
            all.encoded = encoded.into();
        } else {
            all.parsed = Vec::with_capacity(items.len());
            for item in items {
                let item = all.count(item?);
                all.parsed.push(item);
            }
        }
        Ok(all)
    }

    #[inline]
    fn count(&mut self, item: T) -> T {
        self.len += 1;
        self.size_hint += item.size_hint();
        item
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.len
    }

    /// The total length of all strings.
    #[inline]
    pub(in crate::kv) fn string_bytes(&self) -> usize {
        self.size_hint - self.len * T::default().size_hint()
    }

    #[inline]
    pub(in crate::kv) fn iter(&self) -> impl ExactSizeIterator<Item = T::Ref<'_>> + Clone {
        let (mut parsed, mut encoded) = (self.parsed.iter(), &*self.encoded);
        (0..self.len).map(move |_| match parsed.next() {
            Some(item) => item.borrowed(),
            None => T::split_off(&mut encoded).unwrap_or_default(),
        })
    }
}

impl<T: Item> Field for Items<T> {
    fn describe<'a>(&self, name: &str, line: &'a mut Line) -> &'a mut Line {
        let mut reader = Reader::new(self.encoded.clone());
        let decoded = std::iter::from_fn(|| T::decode(&mut reader).ok());
        (self.parsed.describe(name, line)).each(decoded, |line, item| item.describe(name, line))
    }

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.len as u64);
        self.parsed.iter().for_each(|item| item.encode(out));
        out.extend_from_slice(&self.encoded);
    }

    #[inline]
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (mut all, mut start) = (Self::default(), None);
        reader.list(|reader| {
            start.get_or_insert(reader.offset());
            all.count(reader.field()?);
            Ok(())
        })?;
        all.encoded = reader
            .input()
            .slice(start.unwrap_or(reader.offset())..reader.offset());
        Ok(all)
    }

    fn size_hint(&self) -> usize {
        self.size_hint
    }

    fn items(&self) -> usize {
        self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(field: &impl Field) -> (Vec<u8>, [usize; 2], String) {
        let mut out = Vec::new();
        field.encode(&mut out);
        let sizes = [field.size_hint(), field.items()];
        (out, sizes, field.describe("", &mut Line::default()).finish())
    }

    #[test]
    fn every_form_behaves_as_a_vector() {
        for lengths in [&[][..], &[0], &[1, 0, 127, 128, 16_383, 16_384, 3 << 20, 0]] {
            let pair = |len: &usize| (Bytes::from(vec![0x80; *len]), Bytes::from(vec![0; len % 3]));
            let pairs = Vec::from_iter(lengths.iter().map(pair));
            let parse = |bytes| Items::collect(pairs.iter().cloned().map(Ok), bytes);
            let followed = [facts(&pairs).0, vec![0, 0]].concat();
            for items in [parse(None), parse(Some(0)), Reader::new(followed.into()).field()] {
                let items = items.unwrap();
                assert!(facts(&items) == facts(&pairs) && items.iter().eq(pairs.iter().map(Item::borrowed)));
                assert_eq!(
                    items.string_bytes(),
                    lengths.iter().map(|len| len + len % 3).sum::<usize>()
                );
            }
        }
    }
}
