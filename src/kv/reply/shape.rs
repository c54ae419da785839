//! The RESP3 types, represented as [`Reply`] values.
//!
//! [`Reply`] is a closed public enum with the types of RESP2. The other types are marked by a tag: a status text that
//! starts with a line feed. A scalar is its tag followed by its text, and an aggregate is a list whose first element
//! is its tag. Transactions, forwarding and the reply caches therefore carry them like any other reply.
//!
//! Users cannot forge a tag. Their data is either a [`Reply::Value`] or passes through [`Reply::status`], which
//! replaces line breaks. Only this module knows the tags; other code uses the constructors and [`Reply::shape`].
//! Release 0.1.0 does not know them, so commands of the base level never use these types.

use std::iter::once;

use bytes::Bytes;

use super::double::prefixed_double;
use super::{Error, Reply, single_line};
pub(crate) use crate::base::limits::REPLY_DEPTH_MAX;

const TAG_BYTES: usize = 2;
const NULL_ARRAY: &str = "\n_";
const TRUE: &str = "\nt";
const FALSE: &str = "\nf";
const DOUBLE: &str = "\n,";
const BIG_NUMBER: &str = "\n(";
const VERBATIM: &str = "\n=";
const SET: &str = "\n~";
const MAP: &str = "\n%";
const PAIRS: &str = "\n2";
const ANNOTATED: &str = "\n|";
const NESTED_MAP: &str = "\n&";
const RECEIPT: &str = "\n#";

/// A reply by its RESP3 type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape<'a> {
    Status(&'a str),
    Error(&'a Error),
    Integer(i64),
    Bulk(&'a Bytes),
    Null,
    /// RESP2 distinguishes it from the null string.
    NullArray,
    Boolean(bool),
    /// As written by [`Reply::double`] or [`Reply::fixed_double`].
    Double(&'a str),
    BigNumber(&'a str),
    /// Text with a format of three bytes, such as `txt`.
    Verbatim {
        format: &'a [u8],
        text: &'a Bytes,
    },
    Array(&'a [Reply]),
    Set(&'a [Reply]),
    /// Alternating keys and values.
    Map(&'a [Reply]),
    /// Alternating first and second elements: a flat array in RESP2, an array of pairs in RESP3.
    Pairs(&'a [Reply]),
    /// Alternating keys and values: an array of pairs in RESP2, a map in RESP3.
    NestedMap(&'a [Reply]),
}

impl Reply {
    /// A status with text from a user. As in Redis, line breaks become spaces.
    pub(crate) fn status(text: &str) -> Reply {
        match text {
            "OK" => Reply::Ok,
            text => Reply::Text(single_line(text).into()),
        }
    }

    pub(crate) fn null_array() -> Reply {
        Reply::Text(NULL_ARRAY.into())
    }

    pub(crate) fn boolean(value: bool) -> Reply {
        Reply::Text(if value { TRUE } else { FALSE }.into())
    }

    pub(crate) fn double(value: f64) -> Reply {
        Reply::Text(prefixed_double(DOUBLE, value).into())
    }

    pub(in crate::kv) fn formatted_double(text: &str) -> Reply {
        Reply::Text([DOUBLE, text].concat().into())
    }

    /// A finite double with up to 17 decimals and no exponent, as Redis writes coordinates.
    pub(crate) fn fixed_double(value: f64) -> Reply {
        let text = format!("{DOUBLE}{value:.17}");
        Reply::Text(text.trim_end_matches('0').trim_end_matches('.').to_owned().into())
    }

    pub(crate) fn big_number(digits: &str) -> Reply {
        Reply::Text([BIG_NUMBER, &single_line(digits)].concat().into())
    }

    /// Truncates or pads `format` to three bytes.
    pub(crate) fn verbatim(format: &[u8], text: Bytes) -> Reply {
        let format = format.iter().chain(b"   ").take(3).copied().collect();
        tagged(VERBATIM, [format, text].map(Reply::Value))
    }

    pub(crate) fn set(members: impl IntoIterator<Item = Reply>) -> Reply {
        tagged(SET, members)
    }

    pub(crate) fn map(entries: impl IntoIterator<Item = (Reply, Reply)>) -> Reply {
        tagged(MAP, entries.into_iter().flat_map(<[Reply; 2]>::from))
    }

    pub(crate) fn pairs(pairs: impl IntoIterator<Item = (Reply, Reply)>) -> Reply {
        tagged(PAIRS, pairs.into_iter().flat_map(<[Reply; 2]>::from))
    }

    pub(crate) fn nested_map(entries: impl IntoIterator<Item = (Reply, Reply)>) -> Reply {
        tagged(NESTED_MAP, entries.into_iter().flat_map(<[Reply; 2]>::from))
    }

    /// Adds information for the client's node, which removes it before the client sees the reply.
    pub(crate) fn annotated(self, annotations: impl IntoIterator<Item = Reply>) -> Reply {
        tagged(ANNOTATED, once(self).chain(annotations))
    }

    /// The reverse of [`Reply::annotated`]. Other replies are left alone.
    pub(crate) fn take_annotations(&mut self) -> Option<Vec<Reply>> {
        let Reply::List(list) = self else { return None };
        if !matches!(&list[..], [Reply::Text(tag), _, ..] if tag == ANNOTATED) {
            return None;
        }
        let mut elements = std::mem::take(list).into_iter().skip(1);
        *self = elements.next()?;
        Some(elements.collect())
    }

    /// Adds the receipt for the recorded pops that the reply reports. The client's node removes it.
    pub(in crate::kv) fn with_receipt(self, receipt: u64) -> Reply {
        tagged(RECEIPT, [Reply::Integer(receipt.cast_signed()), self])
    }

    #[inline]
    pub(crate) fn receipt(&self) -> Option<u64> {
        let Reply::List(list) = self else { return None };
        match &list[..] {
            [Reply::Text(tag), Reply::Integer(receipt), _] if tag == RECEIPT => Some(receipt.cast_unsigned()),
            _ => None,
        }
    }

    /// The reverse of [`Reply::with_receipt`]. Other replies are left alone.
    #[inline]
    pub(crate) fn take_receipt(&mut self) -> Option<u64> {
        let (Some(receipt), Reply::List(list)) = (self.receipt(), &mut *self) else {
            return None;
        };
        *self = list.pop()?;
        Some(receipt)
    }

    #[inline]
    pub(crate) fn shape(&self) -> Shape<'_> {
        match self {
            Reply::Ok => Shape::Status("OK"),
            Reply::Text(text) => scalar(text),
            Reply::Integer(number) => Shape::Integer(*number),
            Reply::Value(value) => Shape::Bulk(value),
            Reply::Nil => Shape::Null,
            Reply::List(elements) => aggregate(elements),
            Reply::Error(error) => Shape::Error(error),
        }
    }
}

fn tagged(tag: &'static str, elements: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::List(once(Reply::Text(tag.into())).chain(elements).collect())
}

fn scalar(text: &str) -> Shape<'_> {
    match text.split_at_checked(TAG_BYTES) {
        Some((NULL_ARRAY, "")) => Shape::NullArray,
        Some((TRUE, "")) => Shape::Boolean(true),
        Some((FALSE, "")) => Shape::Boolean(false),
        Some((DOUBLE, digits)) => Shape::Double(digits),
        Some((BIG_NUMBER, digits)) => Shape::BigNumber(digits),
        _ => Shape::Status(text),
    }
}

fn aggregate(list: &[Reply]) -> Shape<'_> {
    let [Reply::Text(tag), elements @ ..] = list else {
        return Shape::Array(list);
    };
    match (&**tag, elements) {
        (SET, _) => Shape::Set(elements),
        (MAP, _) if elements.len() % 2 == 0 => Shape::Map(elements),
        (PAIRS, _) if elements.len() % 2 == 0 => Shape::Pairs(elements),
        (NESTED_MAP, _) if elements.len() % 2 == 0 => Shape::NestedMap(elements),
        (VERBATIM, [Reply::Value(format), Reply::Value(text)]) => Shape::Verbatim { format, text },
        _ => Shape::Array(list),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Code;

    #[test]
    fn user_text_cannot_forge_a_tag() {
        for tag in [
            NULL_ARRAY, TRUE, FALSE, DOUBLE, BIG_NUMBER, VERBATIM, SET, MAP, PAIRS, NESTED_MAP, ANNOTATED,
            RECEIPT,
        ] {
            assert_eq!(Reply::status(tag).shape(), Shape::Status(&tag.replace('\n', " ")));
            for first in [
                Reply::status(tag),
                Reply::Value(tag.into()),
                Reply::big_number(tag),
            ] {
                let list = [first, Reply::Value("txt".into()), Reply::Value("v".into())];
                assert_eq!(Reply::List(list.to_vec()).shape(), Shape::Array(&list));
            }
        }
    }

    #[test]
    fn a_custom_error_is_never_retryable() {
        let error = Error::custom("TRYAGAIN a\nb");
        assert_eq!(
            (error.code, error.to_string()),
            (Code::Err, "TRYAGAIN a b".into())
        );
        assert_eq!(Error::custom("ERR no"), Error::new(Code::Err, "no"));
    }
}
