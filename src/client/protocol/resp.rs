//! The binary-safe Redis protocol: RESP2, or RESP3 after `HELLO 3`.
//!
//! A request is an array of bulk strings. Anything else is a protocol error in Redis's wording. It closes the
//! connection, because the start of the next request is unknown.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::decimal::put_digits;
use crate::base::push_expecting;
use crate::kv::{Error, Reply, Shape, Span, parse_integer};

use super::codec::{Limits, NAME_MAX_BYTES, SKIPPED_MAX_BYTES};

/// The maximum length of a header (`*n` or `$n`) without CR LF.
const HEAD_MAX_BYTES: usize = 24;

/// The length of an empty bulk string with its framing.
const ARGUMENT_MIN_BYTES: usize = 6;

/// Why decoding stopped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    Incomplete,
    /// The error message.
    Invalid(String),
    /// The request exceeds a limit, but can be skipped. Holds the error message.
    TooLarge(String),
}

impl From<String> for Halt {
    fn from(error: String) -> Halt {
        Halt::Invalid(error)
    }
}

/// The position within a partly received request. Each byte is examined once, however fragmented the input is.
#[derive(Debug, Default)]
pub(crate) struct Partial {
    at: usize,
    /// The declared number of arguments.
    count: Option<usize>,
    /// The declared length of the incomplete argument.
    argument_len: Option<usize>,
}

impl Partial {
    /// Resumes decoding and returns the request's length. Allocates for arguments as they arrive, not as declared.
    pub(crate) fn decode(
        &mut self,
        buffer: &[u8],
        limits: &Limits,
        ranges: &mut Vec<Span>,
    ) -> Result<usize, Halt> {
        let count = match self.count {
            Some(count) => count,
            None => {
                let count = self.head(buffer, b'*', "multibulk")?;
                *self.count.insert(checked_count(count, limits)?)
            }
        };
        while ranges.len() < count {
            let len = match self.argument_len.take() {
                Some(len) => len,
                None => {
                    let len = self.head(buffer, b'$', "bulk")?;
                    self.checked_argument_len(len, limits)?
                }
            };
            push_expecting(ranges, Span::new(self.argument(buffer, len)?), count);
        }
        Ok(std::mem::take(self).at)
    }

    /// The length of the request up to the end of the argument that is arriving.
    pub(super) fn announced_len(&self) -> Option<usize> {
        self.argument_len.map(|len| self.at + len + 2)
    }

    /// Reads a header of the given kind.
    #[inline(always)]
    fn head(&mut self, buffer: &[u8], kind: u8, name: &str) -> Result<i64, Halt> {
        let rest = buffer.get(self.at..).unwrap_or_default();
        let (number, len) = match short_head(rest, kind) {
            Some(read) => read,
            None => any_head(rest, kind, name)?,
        };
        self.at += len;
        Ok(number)
    }

    fn checked_argument_len(&self, len: i64, limits: &Limits) -> Result<usize, Halt> {
        let len = usize::try_from(len).map_err(|_| "invalid bulk length".to_string())?;
        // Including CR LF.
        if self.at.saturating_add(len).saturating_add(2) > limits.request_max_bytes {
            let (max, set_by) = (limits.request_max_bytes, limits.set_by);
            let error = format!("the request is larger than {max} bytes ({set_by})");
            return Err(over_limit(limits, len, "bulk", error));
        }
        Ok(len)
    }

    /// The position of the next argument, once it has arrived with its CR LF.
    fn argument(&mut self, buffer: &[u8], len: usize) -> Result<Range<usize>, Halt> {
        let (start, end) = (self.at, self.at + len);
        match buffer.get(end..end + 2) {
            Some(b"\r\n") => {
                self.at = end + 2;
                Ok(start..end)
            }
            Some(_) => Err(Halt::Invalid(format!(
                "expected CRLF after a bulk string of {len} bytes"
            ))),
            None => {
                self.argument_len = Some(len);
                Err(Halt::Incomplete)
            }
        }
    }
}

fn checked_count(count: i64, limits: &Limits) -> Result<usize, Halt> {
    let count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
    if count > limits.arguments_max {
        let error = format!("{count} arguments, at most {} are allowed", limits.arguments_max);
        return Err(over_limit(
            limits,
            count.saturating_mul(ARGUMENT_MIN_BYTES),
            "multibulk",
            error,
        ));
    }
    Ok(count)
}

/// Rejects a request whose header called `name` announces at least `bytes`.
#[cold]
fn over_limit(limits: &Limits, bytes: usize, name: &str, error: String) -> Halt {
    match limits.skips_oversized && bytes <= SKIPPED_MAX_BYTES {
        true => Halt::TooLarge(error),
        false => Halt::Invalid(format!("invalid {name} length: {error}")),
    }
}

/// The start of a request, which is all that is kept of one that is skipped.
pub(super) struct Opening<'a> {
    /// The length of the array's header.
    pub(super) head_len: usize,
    pub(super) count: usize,
    /// The first argument; empty if it is too long for a command name.
    pub(super) name: &'a [u8],
}

pub(super) fn opening(request: &[u8]) -> Result<Opening<'_>, Halt> {
    let (count, head_len) = any_head(request, b'*', "multibulk")?;
    let arguments = request.get(head_len..).unwrap_or_default();
    let name = match bulk_head(arguments)? {
        (len @ 0..=NAME_MAX_BYTES, at) => arguments.get(at..at + len).ok_or(Halt::Incomplete)?,
        _ => &[],
    };
    let count = usize::try_from(count).unwrap_or_default();
    Ok(Opening {
        head_len,
        count,
        name,
    })
}

/// Up to `max` arguments of a complete request, and the number of all.
pub(super) fn first_arguments(request: &Bytes, max: usize) -> Option<(Vec<Bytes>, usize)> {
    let Opening { head_len, count, .. } = opening(request).ok()?;
    let mut rest = request.get(head_len..)?;
    let next = |_| {
        let (len, at) = bulk_head(rest).ok()?;
        Some(request.slice_ref(rest.split_off(..at + len + 2)?.get(at..at + len)?))
    };
    Some(((0..count.min(max)).map(next).collect::<Option<_>>()?, count))
}

/// Reads the header of a bulk string. Returns the string's length and the header's.
pub(super) fn bulk_head(input: &[u8]) -> Result<(usize, usize), Halt> {
    let (len, head_len) = any_head(input, b'$', "bulk")?;
    let len = usize::try_from(len).map_err(|_| "invalid bulk length".to_string())?;
    Ok((len, head_len))
}

/// The fast path for a header of one to three digits. Returns its number and its length.
#[inline(always)]
fn short_head(line: &[u8], kind: u8) -> Option<(i64, usize)> {
    // A complete argument has at least six bytes.
    let [first, a, b, c, d, e] = *line.first_chunk()?;
    let digit = |digit: u8| i64::from(digit - b'0');
    match [a, b, c, d, e] {
        _ if first != kind => None,
        [b'0'..=b'9', b'\r', b'\n', ..] => Some((digit(a), 4)),
        [b'1'..=b'9', b'0'..=b'9', b'\r', b'\n', _] => Some((10 * digit(a) + digit(b), 5)),
        [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9', b'\r', b'\n'] => {
            Some((100 * digit(a) + 10 * digit(b) + digit(c), 6))
        }
        _ => None,
    }
}

/// The general case of [`short_head`].
fn any_head(line: &[u8], kind: u8, name: &str) -> Result<(i64, usize), Halt> {
    let first = line.first().ok_or(Halt::Incomplete)?;
    if *first != kind {
        let (kind, first) = (char::from(kind), first.escape_ascii());
        return Err(Halt::Invalid(format!("expected '{kind}', got '{first}'")));
    }
    let window = line.get(..line.len().min(HEAD_MAX_BYTES)).unwrap_or_default();
    let end = match window.iter().position(|b| *b == b'\n') {
        None if window.len() < HEAD_MAX_BYTES => return Err(Halt::Incomplete),
        end => end.unwrap_or_default(),
    };
    let text = window.get(1..end).and_then(|text| text.strip_suffix(b"\r"));
    match text.and_then(parse_integer) {
        Some(number) => Ok((number, end + 1)),
        None => Err(Halt::Invalid(format!("invalid {name} length"))),
    }
}

/// Appends `kind` and the number, without a line end.
pub(crate) fn put_number(kind: u8, number: i64, out: &mut BytesMut) {
    put_line(kind, number, b"", out);
}

fn put_line<const N: usize>(kind: u8, number: i64, end: &[u8; N], out: &mut BytesMut) {
    // Built backwards, then appended at once. The 19 digits of the longest number leave room for the rest.
    let mut line = [b'-'; 24];
    let (front, back) = line.split_at_mut(24 - N);
    back.copy_from_slice(end);
    let start = put_digits(front, number.unsigned_abs()) - usize::from(number < 0) - 1;
    if let Some(first) = line.get_mut(start) {
        *first = kind;
    }
    out.extend_from_slice(line.get(start..).unwrap_or_default());
}

/// Appends the reply; `resp3` chooses the version.
pub(crate) fn encode(reply: &Reply, resp3: bool, out: &mut BytesMut) {
    match reply {
        // The replies to SET and GET need no classification.
        Reply::Ok => out.put_slice(b"+OK\r\n"),
        Reply::Value(value) => encode_bulk(value, out),
        reply => encode_shape(reply, resp3, out),
    }
}

#[inline(never)]
fn encode_shape(reply: &Reply, resp3: bool, out: &mut BytesMut) {
    match reply.shape() {
        Shape::Status(text) => encode_text(b'+', text, out),
        Shape::Error(error) => encode_error(error, out),
        Shape::Integer(number) => put_line(b':', number, b"\r\n", out),
        Shape::Null | Shape::NullArray if resp3 => out.put_slice(b"_\r\n"),
        Shape::Null => out.put_slice(b"$-1\r\n"),
        Shape::NullArray => out.put_slice(b"*-1\r\n"),
        Shape::Boolean(value) if resp3 => encode_text(b'#', if value { "t" } else { "f" }, out),
        Shape::Boolean(value) => put_line(b':', value.into(), b"\r\n", out),
        Shape::Double(digits) if resp3 => encode_text(b',', digits, out),
        Shape::BigNumber(digits) if resp3 => encode_text(b'(', digits, out),
        Shape::Double(digits) | Shape::BigNumber(digits) => encode_bulk(digits.as_bytes(), out),
        Shape::Verbatim { format, text } if resp3 => encode_verbatim(format, text, out),
        Shape::Bulk(text) | Shape::Verbatim { text, .. } => encode_bulk(text, out),
        Shape::Array(_) | Shape::Set(_) | Shape::Map(_) | Shape::Pairs(_) | Shape::NestedMap(_) => {
            let mut scalars = Scalars::new(reply, resp3);
            while let Some(scalar) = scalars.next(out) {
                encode(scalar, resp3, out);
            }
        }
    }
}

/// Traverses a nested reply, so that the caller can encode it in parts.
pub(crate) struct Scalars<'a> {
    resp3: bool,
    /// The remaining elements of each open aggregate, and whether they are sent as pairs.
    open: Vec<(&'a [Reply], bool)>,
}

impl<'a> Scalars<'a> {
    pub(crate) fn new(reply: &'a Reply, resp3: bool) -> Scalars<'a> {
        let mut open = Vec::with_capacity(4);
        open.push((std::slice::from_ref(reply), false));
        Scalars { resp3, open }
    }

    /// Returns the next scalar, after appending the heads of the aggregates that precede it.
    #[inline]
    pub(crate) fn next(&mut self, out: &mut BytesMut) -> Option<&'a Reply> {
        match self.open.last_mut() {
            Some((remaining, false)) if matches!(remaining, [Reply::Value(_), ..]) => {
                remaining.split_off_first()
            }
            _ => self.next_of_any_kind(out),
        }
    }

    fn next_of_any_kind(&mut self, out: &mut BytesMut) -> Option<&'a Reply> {
        loop {
            let (remaining, is_paired) = self.open.last_mut()?;
            let Some(reply) = remaining.split_off_first() else {
                self.open.pop();
                continue;
            };
            if *is_paired && remaining.len() % 2 == 1 {
                head(b'*', 2, out);
            }
            let (kind, len, open) = match reply.shape() {
                Shape::Set(all) if self.resp3 => (b'~', all.len(), (all, false)),
                Shape::Map(all) | Shape::NestedMap(all) if self.resp3 => (b'%', all.len() / 2, (all, false)),
                Shape::NestedMap(all) => (b'*', all.len() / 2, (all, true)),
                Shape::Pairs(all) if self.resp3 => (b'*', all.len() / 2, (all, true)),
                Shape::Array(all) | Shape::Set(all) | Shape::Map(all) | Shape::Pairs(all) => {
                    (b'*', all.len(), (all, false))
                }
                _ => return Some(reply),
            };
            head(kind, len as u64, out);
            self.open.push(open);
        }
    }
}

pub(crate) fn encode_error(error: &Error, out: &mut BytesMut) {
    out.put_u8(b'-');
    crate::base::escape::sentence(&error.to_string(), out);
    out.put_slice(b"\r\n");
}

/// Appends the head of a list (`*`), map (`%`), set (`~`), bulk (`$`) or verbatim string (`=`) of `len`.
#[inline]
pub(crate) fn head(kind: u8, len: u64, out: &mut BytesMut) {
    let digit = |weight: u64| b'0' + (len / weight % 10) as u8;
    match len {
        ..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        _ => put_line(kind, i64::try_from(len).unwrap_or(i64::MAX), b"\r\n", out),
    }
}

#[inline]
pub(crate) fn encode_bulk(bytes: &[u8], out: &mut BytesMut) {
    out.reserve(bytes.len() + 24);
    head(b'$', bytes.len() as u64, out);
    // Unlike `put_slice`, this is inlined, so the line end takes no call of `memcpy`.
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a text as RESP3's verbatim string, which programs show as it is.
pub(crate) fn encode_verbatim(format: &[u8], text: &[u8], out: &mut BytesMut) {
    head(b'=', (format.len() + 1 + text.len()) as u64, out);
    out.put_slice(format);
    out.put_u8(b':');
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

/// A simple string cannot hold a line end; a text that has one goes as a bulk string.
fn encode_text(kind: u8, text: &str, out: &mut BytesMut) {
    if text.bytes().any(|b| b == b'\r' || b == b'\n') {
        return encode_bulk(text.as_bytes(), out);
    }
    out.put_u8(kind);
    out.put_slice(text.as_bytes());
    out.put_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Code;

    const LIMITS: Limits = Limits {
        request_max_bytes: 100,
        set_by: "",
        arguments_max: 10,
        skips_oversized: false,
    };

    fn decode(bytes: &[u8]) -> Result<Option<Vec<Bytes>>, String> {
        let mut ranges = Vec::new();
        let argument = |place| Bytes::copy_from_slice(&bytes[place]);
        match Partial::default().decode(bytes, &LIMITS, &mut ranges) {
            Ok(_) => Ok(Some(ranges.into_iter().map(Span::range).map(argument).collect())),
            Err(Halt::Incomplete) => Ok(None),
            Err(Halt::Invalid(error) | Halt::TooLarge(error)) => Err(error),
        }
    }

    #[test]
    fn requests_are_arrays_of_bulk_strings() {
        let argv = decode(b"*2\r\n$3\r\nGET\r\n$2\r\na\n\r\nrest").unwrap().unwrap();
        assert_eq!(argv, ["GET", "a\n"]);
        assert_eq!(decode(b"*0\r\n").unwrap(), Some(vec![]));
        assert_eq!(decode(b"*-1\r\n").unwrap(), Some(vec![]));
        assert_eq!(decode(b"*1\r\n$0\r\n\r\n").unwrap(), Some(vec![Bytes::new()]));
        assert_eq!(decode(b"*1\r\n$4\r\nPIN").unwrap(), None);
    }

    #[test]
    fn protocol_errors_say_what_was_expected() {
        let error = |bytes: &[u8]| decode(bytes).unwrap_err();
        assert_eq!(error(b"*1\r\n:1\r\n"), "expected '$', got ':'");
        assert_eq!(error(b"*x\r\n"), "invalid multibulk length");
        assert_eq!(error(b"*1\n"), "invalid multibulk length");
        assert_eq!(error(b"*00000000000000000000000000"), "invalid multibulk length");
        assert!(error(b"*11\r\n").starts_with("invalid multibulk length"));
        assert_eq!(error(b"*1\r\n$-1\r\n"), "invalid bulk length");
        assert!(error(b"*1\r\n$1000000000000\r\n").contains("100 bytes"));
        assert!(error(b"*1\r\n$1\r\nabc").starts_with("expected CRLF"));
    }

    #[test]
    fn numbers_are_written_as_they_are() {
        for number in [0, 7, -10, i64::MAX, i64::MIN] {
            let mut out = BytesMut::new();
            put_number(b':', number, &mut out);
            assert_eq!(out, format!(":{number}"));
        }
        for len in 0..=100 {
            let mut out = BytesMut::new();
            head(b'$', len, &mut out);
            assert_eq!(out, format!("${len}\r\n"));
        }
    }

    #[test]
    fn replies_in_both_versions() {
        let list = Reply::List(vec![
            Reply::Ok,
            Reply::Text("a\nb".into()),
            Reply::Value(Bytes::from_static(b"\xff\r\n")),
            Reply::Nil,
            Reply::error(Code::Busy, "later"),
        ]);
        let mut out = BytesMut::new();
        encode(&list, false, &mut out);
        assert_eq!(
            &out[..],
            b"*5\r\n+OK\r\n$3\r\na\nb\r\n$3\r\n\xff\r\n\r\n$-1\r\n-BUSY later\r\n"
        );
        out.clear();
        encode(&Reply::Nil, true, &mut out);
        assert_eq!(out, "_\r\n");
    }
}
