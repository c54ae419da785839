//! A byte string that was read from a collection.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use crate::base::decimal::put_digits;

/// The digits of the largest `u64`.
const DECODED_MAX_BYTES: usize = 20;

/// A list's element, a member, a field, a value or an encoded score. It compares as its bytes do.
#[derive(Clone, Copy)]
pub(in crate::kv) struct Element<'a>(Repr<'a>);

#[derive(Clone, Copy)]
enum Repr<'a> {
    Borrowed(&'a [u8]),
    /// A packed collection stores it as a number, so there are no bytes to borrow. They start at this index.
    Decoded(u8, [u8; DECODED_MAX_BYTES]),
}

impl<'a> Element<'a> {
    #[inline]
    pub(super) fn decimal(number: u64) -> Element<'a> {
        let mut digits = [0; DECODED_MAX_BYTES];
        let start = put_digits(&mut digits, number);
        Element(Repr::Decoded(start as u8, digits))
    }

    #[inline]
    pub(super) fn word(word: [u8; 8]) -> Element<'a> {
        let mut bytes = [0; DECODED_MAX_BYTES];
        let (start, end) = bytes.split_at_mut(DECODED_MAX_BYTES - word.len());
        end.copy_from_slice(&word);
        Element(Repr::Decoded(start.len() as u8, bytes))
    }

    #[inline]
    pub(in crate::kv) fn len(self) -> usize {
        self.as_ref().len()
    }

    /// Copies only a decoded number.
    pub(in crate::kv) fn to_cow(self) -> Cow<'a, [u8]> {
        match self.0 {
            Repr::Borrowed(bytes) => Cow::Borrowed(bytes),
            Repr::Decoded(..) => Cow::Owned(self.to_vec()),
        }
    }
}

impl<'a> From<&'a [u8]> for Element<'a> {
    #[inline]
    fn from(bytes: &'a [u8]) -> Element<'a> {
        Element(Repr::Borrowed(bytes))
    }
}

impl Default for Element<'_> {
    #[inline]
    fn default() -> Self {
        Element(Repr::Borrowed(&[]))
    }
}

impl Deref for Element<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Borrowed(bytes) => bytes,
            Repr::Decoded(start, bytes) => bytes.get(usize::from(*start)..).unwrap_or_default(),
        }
    }
}

impl AsRef<[u8]> for Element<'_> {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Ord for Element<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl PartialOrd for Element<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Element<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Element<'_> {}

impl fmt::Debug for Element<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}
