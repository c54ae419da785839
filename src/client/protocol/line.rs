//! The line protocol, for netcat, telnet and shell scripts.
//!
//! A request is one line. Arguments are separated by spaces and tabs. `"…"` accepts `\n \r \t \" \\ \xHH`, and `'…'`
//! only `\'`; outside quotes a backslash is literal. As in Redis, a quote may open within an argument, and a closing
//! quote must be followed by a blank or the end of the line.
//!
//! A malformed line gets an error that names the column (in bytes, from 1). Unlike in Redis, the connection stays open,
//! because the start of the next line is known. A reply is one line ending in CR LF, which is a valid RESP3 frame.

mod hint;

use std::fmt;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use memchr::memchr2;

use crate::base::escape::{self, len_before};
use crate::base::push_expecting;
use crate::kv::{Reply, Shape, Span};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LineError {
    /// A quote is opened at this column and never closed.
    Unbalanced(usize),
    /// Text follows a closing quote at this column.
    TextAfterQuote(usize),
    /// An escape that does not exist starts at this column.
    BadEscape(usize),
    TooManyArguments(usize),
}

impl LineError {
    /// The error message for `line`, including the correct quoting where it can be inferred.
    pub(crate) fn explain(&self, line: &[u8]) -> String {
        let hint = match self {
            LineError::Unbalanced(column) | LineError::TextAfterQuote(column) => {
                hint::for_quote_at(line, column - 1)
            }
            LineError::BadEscape(_) | LineError::TooManyArguments(_) => None,
        };
        hint.map_or_else(|| self.to_string(), |hint| format!("{self}; {hint}"))
    }
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LineError::Unbalanced(column) => {
                write!(
                    f,
                    "unbalanced quotes in request: the quote at column {column} is never closed"
                )
            }
            LineError::TextAfterQuote(column) => write!(
                f,
                "unbalanced quotes in request: text right after a closing quote at column {column}, where a \
                 space is required"
            ),
            LineError::BadEscape(column) => write!(
                f,
                "unknown escape in request at column {column}: inside \"…\" the valid escapes are \\n \\r \\t \
                 \\\" \\\\ \\xHH"
            ),
            LineError::TooManyArguments(max) => write!(f, "a request can have at most {max} arguments"),
        }
    }
}

/// Finds the arguments of a line that has no terminator. Arguments with escapes are unescaped and appended to `line`,
/// after an LF.
pub(crate) fn split(line: &mut Bytes, arguments_max: usize, ranges: &mut Vec<Span>) -> Result<(), LineError> {
    let mut behind = Vec::new();
    let mut at = 0;
    loop {
        at += blanks(line.get(at..).unwrap_or_default());
        if at >= line.len() {
            break;
        }
        if ranges.len() == arguments_max {
            return Err(LineError::TooManyArguments(arguments_max));
        }
        let (range, end) = argument(line, at, &mut behind)?;
        push_expecting(
            ranges,
            Span::new(range),
            arguments_max.min(line.len().div_ceil(2)),
        );
        at = end;
    }
    if !behind.is_empty() {
        *line = [line.as_ref(), &behind].concat().into();
    }
    Ok(())
}

/// The arguments of a line without its terminator.
pub(crate) fn to_arguments(line: &Bytes, arguments_max: usize) -> Result<Vec<Bytes>, LineError> {
    let mut ranges = Vec::new();
    let mut text = line.clone();
    split(&mut text, arguments_max, &mut ranges)?;
    Ok(ranges.into_iter().map(|span| text.slice(span.range())).collect())
}

/// Up to `max` of them, and the number of all.
pub(super) fn first_arguments(line: &Bytes, max: usize) -> Result<(Vec<Bytes>, usize), LineError> {
    let (mut at, mut count, mut kept) = (blanks(line), 0, 0);
    while at < line.len() {
        let (_, end) = argument(line, at, &mut Vec::new())?;
        kept = if count < max { end } else { kept };
        (at, count) = (end + blanks(line.get(end..).unwrap_or_default()), count + 1);
    }
    Ok((to_arguments(&line.slice(..kept), max)?, count))
}

/// Whether the line is the start of an HTTP request, or what a browser can be made to send to any port.
pub(crate) fn is_http(line: &[u8]) -> bool {
    const METHODS: [&[u8]; 9] = [
        b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"OPTIONS", b"PATCH", b"TRACE", b"CONNECT",
    ];
    let mut tokens = line.split(|b| is_blank(*b)).filter(|w| !w.is_empty());
    let Some(first) = tokens.next() else { return false };
    // PRI is how HTTP/2 begins.
    if [&b"post"[..], b"host:", b"pri"]
        .iter()
        .any(|token| first.eq_ignore_ascii_case(token))
    {
        return true;
    }
    // `GET key` is a command; `GET path HTTP/1.1` is not.
    METHODS.contains(&first)
        && tokens.next().is_some()
        && tokens.next().is_some_and(|w| w.starts_with(b"HTTP/"))
        && tokens.next().is_none()
}

/// Appends the reply, each line ended by CR LF.
pub(crate) fn encode(reply: &Reply, out: &mut BytesMut) {
    match reply.shape() {
        Shape::Status("OK") => out.put_slice(b"+OK"),
        Shape::Status(text) | Shape::Double(text) | Shape::BigNumber(text) => {
            encode_text(text.as_bytes(), out)
        }
        Shape::Bulk(text) | Shape::Verbatim { text, .. } => encode_text(text, out),
        Shape::Integer(number) => super::resp::put_number(b':', number, out),
        Shape::Boolean(value) => super::resp::put_number(b':', value.into(), out),
        Shape::Null | Shape::NullArray => out.put_slice(b"_"),
        Shape::Error(error) => return super::resp::encode_error(error, out),
        Shape::Array(all) | Shape::Set(all) | Shape::Map(all) | Shape::Pairs(all) => {
            super::resp::head(b'*', all.len() as u64, out);
            return all.iter().for_each(|reply| encode(reply, out));
        }
        Shape::NestedMap(all) => {
            super::resp::head(b'*', all.len() as u64 / 2, out);
            return all.chunks(2).for_each(|pair| {
                super::resp::head(b'*', 2, out);
                pair.iter().for_each(|reply| encode(reply, out));
            });
        }
    }
    out.put_slice(b"\r\n");
}

/// Appends bytes as a line of text.
pub(crate) fn encode_value(text: &[u8], out: &mut BytesMut) {
    encode_text(text, out);
    out.put_slice(b"\r\n");
}

fn encode_text(text: &[u8], out: &mut BytesMut) {
    out.reserve(text.len() + 3);
    out.put_u8(b'+');
    escape::escape(text, out);
}

pub(crate) fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

fn blanks(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|b| is_blank(**b)).count()
}

/// The argument that starts at `start`, and its end in the line.
fn argument(line: &[u8], start: usize, behind: &mut Vec<u8>) -> Result<(Range<usize>, usize), LineError> {
    let plain = plain(line.get(start..).unwrap_or_default());
    let end = start + plain;
    match line.get(end) {
        Some(b'"' | b'\'') => quoted_word(line, start, plain, behind),
        _ => Ok((start..end, end)),
    }
}

/// How many bytes there are before the first blank or quote.
fn plain(bytes: &[u8]) -> usize {
    len_before(bytes, |byte| {
        (byte == b' ') | (byte == b'\t') | (byte == b'"') | (byte == b'\'')
    })
}

/// Parses an argument that has `plain` bytes before its first quote.
fn quoted_word(
    line: &[u8],
    start: usize,
    plain: usize,
    behind: &mut Vec<u8>,
) -> Result<(Range<usize>, usize), LineError> {
    let open = start + plain;
    let quote = line.get(open).copied().unwrap_or(b'"');
    let inside = line.get(open + 1..).unwrap_or_default();
    // The common case needs no copy: fully quoted, without a backslash.
    let run = memchr2(quote, b'\\', inside).unwrap_or(inside.len());
    if plain == 0 && inside.get(run) == Some(&quote) {
        let end = open + run + 2;
        after_quote(line, end)?;
        return Ok((open + 1..open + 1 + run, end));
    }
    if behind.is_empty() {
        behind.push(b'\n');
    }
    let unescaped_at = line.len() + behind.len();
    behind.extend_from_slice(line.get(start..open).unwrap_or_default());
    let mut at = open + 1;
    loop {
        match (line.get(at), line.get(at + 1)) {
            (None, _) => return Err(LineError::Unbalanced(open + 1)),
            (Some(byte), _) if *byte == quote => break,
            (Some(b'\\'), Some(b'\'')) if quote == b'\'' => {
                behind.push(b'\'');
                at += 2;
            }
            (Some(b'\\'), Some(_)) if quote == b'"' => {
                let (byte, len) =
                    escaped(line.get(at..).unwrap_or_default()).ok_or(LineError::BadEscape(at + 1))?;
                behind.push(byte);
                at += len;
            }
            (Some(byte), _) => {
                behind.push(*byte);
                at += 1;
            }
        }
    }
    after_quote(line, at + 1)?;
    Ok((unescaped_at..line.len() + behind.len(), at + 1))
}

fn after_quote(line: &[u8], end: usize) -> Result<(), LineError> {
    match line.get(end) {
        Some(byte) if !is_blank(*byte) => Err(LineError::TextAfterQuote(end + 1)),
        _ => Ok(()),
    }
}

/// The byte that the escape at the start of `text` stands for, and the escape's length.
fn escaped(text: &[u8]) -> Option<(u8, usize)> {
    match text.get(1)? {
        b'n' => Some((b'\n', 2)),
        b'r' => Some((b'\r', 2)),
        b't' => Some((b'\t', 2)),
        b'"' => Some((b'"', 2)),
        b'\\' => Some((b'\\', 2)),
        b'x' => {
            let high = escape::hex_digit(*text.get(2)?)?;
            let low = escape::hex_digit(*text.get(3)?)?;
            Some((high << 4 | low, 4))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kv::Code;

    fn split(line: &str) -> Result<Vec<String>, LineError> {
        let argv = to_arguments(&Bytes::copy_from_slice(line.as_bytes()), 100)?;
        Ok(argv
            .iter()
            .map(|w| String::from_utf8_lossy(w).into_owned())
            .collect())
    }

    #[test]
    fn arguments_are_split_at_whitespace_outside_quotes() {
        assert_eq!(split("  set\ta  b ").unwrap(), ["set", "a", "b"]);
        assert_eq!(split(r#"set "a b" 'c d'"#).unwrap(), ["set", "a b", "c d"]);
        assert_eq!(split(r#""" ''"#).unwrap(), ["", ""]);
        assert_eq!(split(r#""\n\r\t\"\\\x41""#).unwrap(), ["\n\r\t\"\\A"]);
        assert_eq!(split(r"'it\'s \n \x41 \\ '").unwrap(), [r"it's \n \x41 \\ "]);
        assert_eq!(split(r"a\nb").unwrap(), [r"a\nb"]);
        assert_eq!(split(r#"foo"bar baz""#).unwrap(), ["foobar baz"]);
        assert_eq!(split("").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn errors_name_the_column() {
        assert_eq!(split(r#"set a "b c"#), Err(LineError::Unbalanced(7)));
        assert_eq!(split("set a don't"), Err(LineError::Unbalanced(10)));
        assert_eq!(split(r#"set a "b"c"#), Err(LineError::TextAfterQuote(10)));
        assert_eq!(split(r#"set a "b\q""#), Err(LineError::BadEscape(9)));
        assert_eq!(split(r#"set a "b\x4g""#), Err(LineError::BadEscape(9)));
        assert_eq!(split(r#"set a "b\"#), Err(LineError::Unbalanced(7)));
        assert_eq!(
            to_arguments(&Bytes::from_static(b"a b c"), 2),
            Err(LineError::TooManyArguments(2))
        );
    }

    #[test]
    fn http_is_distinguished_from_commands() {
        assert!(is_http(b"GET / HTTP/1.1"));
        assert!(is_http(b"OPTIONS * HTTP/1.0"));
        assert!(is_http(b"POST"));
        assert!(is_http(b"Host: localhost"));
        assert!(!is_http(b"GET key"));
        assert!(!is_http(b"GET HTTP/1.1"));
        assert!(!is_http(b"SET page HTTP/1.1"));
        assert!(!is_http(b""));
    }

    #[test]
    fn each_reply_is_one_line() {
        let list = Reply::List(vec![
            Reply::Ok,
            Reply::Text("a\r\nb".into()),
            Reply::Value(Bytes::from_static(b"\xff\\")),
            Reply::Integer(-42),
            Reply::Nil,
            Reply::error(Code::Err, "no\nway"),
            Reply::List(vec![]),
        ]);
        let mut out = BytesMut::new();
        encode(&list, &mut out);
        assert_eq!(
            &out[..],
            b"*7\r\n+OK\r\n+a\\r\\nb\r\n+\\xff\\\\\r\n:-42\r\n_\r\n-ERR no\\nway\r\n*0\r\n"
        );
    }

    proptest! {
        #[test]
        fn quoted_bytes_round_trip(parts: Vec<Vec<u8>>) {
            let mut line = Vec::new();
            for part in &parts {
                escape::quote(part, &mut line);
                line.push(b' ');
            }
            prop_assert!(!line.contains(&b'\n'));
            prop_assert_eq!(to_arguments(&Bytes::from(line), 1000).unwrap(), parts);
        }

        #[test]
        fn any_line_parses_to_arguments_or_an_error(line: Vec<u8>) {
            let _ = to_arguments(&Bytes::from(line.clone()), 1000);
            let _ = is_http(&line);
        }

        #[test]
        fn any_quoting_parses_to_arguments_or_an_error(line in "[ab\"'\\\\xn4 ]{0,40}") {
            let _ = to_arguments(&Bytes::from(line), 1000);
        }
    }
}
