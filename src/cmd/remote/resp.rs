//! Encodes requests, and decodes RESP2 and RESP3 replies.
//!
//! A reply may arrive in chunks of any size. Each complete element is removed from the buffer at once, so no byte is
//! scanned twice, however long an array is.
//!
//! **Bounds.** A reply has at most [`REPLY_MAX_BYTES`] and is nested at most [`DEPTH_MAX`] deep. A declared length is
//! trusted only as far as its bytes arrive. Any input is a reply, the start of one, or an error; none panics.
//!
//! Not supported: RESP3's streamed types and attributes, which no node sends.

use bytes::{Buf, Bytes, BytesMut};

use crate::client::resp::{encode_bulk, head};
use crate::kv::parse_integer;

/// The maximum size of a reply, including its framing. Equals Redis's limit for one value.
pub(in crate::cmd) const REPLY_MAX_BYTES: usize = 512 << 20;
/// The maximum nesting depth of arrays.
const DEPTH_MAX: usize = crate::kv::REPLY_DEPTH_MAX + 2;
/// The maximum length of a simple string, an error or a number.
const LINE_MAX_BYTES: usize = 4 << 20;
/// The maximum number of elements allocated before they arrive.
const PREALLOCATED_ITEMS_MAX: usize = 1024;

/// A reply, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cmd) enum Reply {
    /// `+`: a simple string.
    Text(Bytes),
    /// `$`: a bulk string, such as a stored value or a text page.
    Value(Bytes),
    /// `:`.
    Integer(i64),
    /// `#`.
    Boolean(bool),
    /// `,` and `(`: a double or a big number, as text.
    Number(Bytes),
    /// `-`: a code, a space and a message.
    Error(Bytes),
    /// `_`, and the two null replies of RESP2.
    Nil,
    /// `*`.
    List(Vec<Reply>),
    /// `~`.
    Set(Vec<Reply>),
    /// `%`: alternating keys and values.
    Map(Vec<Reply>),
    /// `>`: an out-of-band message.
    Push(Vec<Reply>),
}

/// The input is not valid RESP: the sender is not a node, or the connection is out of sync.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid reply (is this a raftline client port?): {0}")]
pub(in crate::cmd) struct BadReply(String);

/// An aggregate whose elements have not all arrived.
#[derive(Debug)]
struct Partial {
    kind: u8,
    left: usize,
    items: Vec<Reply>,
}

/// One decoded element.
enum Item {
    Complete(Reply),
    Partial(Partial),
}

/// The beginning of a reply.
#[derive(Debug)]
pub(in crate::cmd) enum Head {
    /// An array of this length. The caller reads its elements one by one, because it may not fit into memory.
    List(usize),
    /// A complete reply that is not an array.
    Reply(Reply),
}

/// Decodes a stream of replies.
#[derive(Debug, Default)]
pub(in crate::cmd) struct Decoder {
    /// The incomplete aggregates, outermost first.
    open: Vec<Partial>,
    /// The number of bytes consumed for the current reply.
    taken: usize,
    /// The number of bytes at the start of the buffer that are known to contain no line end.
    searched: usize,
}

impl Decoder {
    /// Removes the next reply from `buffer`; returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// The input is not valid RESP, and the connection is unusable.
    pub(in crate::cmd) fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Reply>, BadReply> {
        loop {
            let Some(item) = self.item(buffer)? else {
                return Ok(None);
            };
            let mut whole = match item {
                Item::Complete(reply) => reply,
                Item::Partial(open) if open.left == 0 => open.close(),
                Item::Partial(_) if self.open.len() == DEPTH_MAX => {
                    return Err(BadReply(format!("arrays nested more than {DEPTH_MAX} deep")));
                }
                Item::Partial(open) => {
                    self.open.push(open);
                    continue;
                }
            };
            // Completing one aggregate may complete those that enclose it.
            loop {
                let Some(mut parent) = self.open.pop() else {
                    self.taken = 0;
                    return Ok(Some(whole));
                };
                parent.items.push(whole);
                parent.left -= 1;
                if parent.left > 0 {
                    self.open.push(parent);
                    break;
                }
                whole = parent.close();
            }
        }
    }

    /// Decodes the head of the next reply.
    ///
    /// # Errors
    /// As for [`Decoder::decode`].
    pub(in crate::cmd) fn decode_head(&mut self, buffer: &mut BytesMut) -> Result<Option<Head>, BadReply> {
        let Some(item) = self.item(buffer)? else {
            return Ok(None);
        };
        self.taken = 0;
        Ok(Some(match item {
            Item::Complete(reply) => Head::Reply(reply),
            Item::Partial(open) => Head::List(open.left),
        }))
    }

    fn item(&mut self, buffer: &mut BytesMut) -> Result<Option<Item>, BadReply> {
        let Some(end) = self.line_end(buffer)? else {
            return Ok(None);
        };
        let line = buffer.get(..end).unwrap_or_default();
        let Some((&kind, rest)) = line.split_first() else {
            return Err(BadReply("an empty line".into()));
        };
        match kind {
            b'$' | b'=' | b'!' => return self.bulk(buffer, kind, end),
            b'*' | b'~' | b'%' | b'>' => {
                let open = length(line)?.map(|len| Partial::new(kind, len));
                self.take(buffer, end + 2)?;
                return Ok(Some(open.map_or(Item::Complete(Reply::Nil), Item::Partial)));
            }
            _ => {}
        }
        let simple = match (kind, rest) {
            (b':', _) => Reply::Integer(parse_integer(rest).ok_or_else(|| unexpected(line))?),
            (b'#', b"t") => Reply::Boolean(true),
            (b'#', b"f") => Reply::Boolean(false),
            (b'_', b"") => Reply::Nil,
            (b'+' | b'-' | b',' | b'(', _) => {
                let text = self.take(buffer, end + 2)?.slice(1..end);
                return Ok(Some(Item::Complete(match kind {
                    b'+' => Reply::Text(text),
                    b'-' => Reply::Error(text),
                    _ => Reply::Number(text),
                })));
            }
            _ => return Err(unexpected(line)),
        };
        self.take(buffer, end + 2)?;
        Ok(Some(Item::Complete(simple)))
    }

    /// Decodes a bulk string whose header line ends at `end`.
    fn bulk(&mut self, buffer: &mut BytesMut, kind: u8, end: usize) -> Result<Option<Item>, BadReply> {
        let line = buffer.get(..end).unwrap_or_default();
        let Some(len) = length(line)? else {
            self.take(buffer, end + 2)?;
            return Ok(Some(Item::Complete(Reply::Nil)));
        };
        let whole = end + 2 + len + 2;
        self.check(whole)?;
        if buffer.len() < whole {
            // The header is short, so it is scanned again when more bytes arrive.
            self.searched = 0;
            return Ok(None);
        }
        let taken = self.take(buffer, whole)?;
        if taken.get(whole - 2..) != Some(b"\r\n") {
            return Err(BadReply(format!("missing CRLF after a string of {len} bytes")));
        }
        let text = taken.slice(end + 2..whole - 2);
        Ok(Some(Item::Complete(match kind {
            b'!' => Reply::Error(text),
            // A verbatim string starts with its format: three letters and a colon.
            b'=' => Reply::Value(text.slice(text.len().min(4)..)),
            _ => Reply::Value(text),
        })))
    }

    /// Where the first line ends, before its CR LF.
    fn line_end(&mut self, buffer: &[u8]) -> Result<Option<usize>, BadReply> {
        let fresh = buffer.get(self.searched..).unwrap_or_default();
        let Some(at) = fresh.iter().position(|byte| *byte == b'\n') else {
            self.searched = buffer.len();
            if buffer.len() > LINE_MAX_BYTES {
                return Err(BadReply(format!("a line of more than {LINE_MAX_BYTES} bytes")));
            }
            return Ok(None);
        };
        let line = buffer.get(..self.searched + at).unwrap_or_default();
        match line.strip_suffix(b"\r") {
            Some(line) => Ok(Some(line.len())),
            None => Err(unexpected(line)),
        }
    }

    /// Removes `len` bytes from the buffer.
    fn take(&mut self, buffer: &mut BytesMut, len: usize) -> Result<Bytes, BadReply> {
        self.check(len)?;
        self.taken += len;
        self.searched = 0;
        Ok(buffer.split_to(len.min(buffer.remaining())).freeze())
    }

    /// Fails if `len` more bytes would make the reply too large.
    fn check(&self, len: usize) -> Result<(), BadReply> {
        if self.taken.saturating_add(len) > REPLY_MAX_BYTES {
            return Err(BadReply(format!("a reply of more than {REPLY_MAX_BYTES} bytes")));
        }
        Ok(())
    }
}

impl Partial {
    fn new(kind: u8, len: usize) -> Partial {
        let left = if kind == b'%' { len * 2 } else { len };
        Partial {
            kind,
            left,
            items: Vec::with_capacity(left.min(PREALLOCATED_ITEMS_MAX)),
        }
    }

    fn close(self) -> Reply {
        match self.kind {
            b'~' => Reply::Set(self.items),
            b'%' => Reply::Map(self.items),
            b'>' => Reply::Push(self.items),
            _ => Reply::List(self.items),
        }
    }
}

/// Parses the length in a header line; returns `None` for -1, which means null.
fn length(line: &[u8]) -> Result<Option<usize>, BadReply> {
    match line.get(1..).and_then(parse_integer) {
        Some(-1) => Ok(None),
        Some(len) if (0..=REPLY_MAX_BYTES as i64).contains(&len) => Ok(usize::try_from(len).ok()),
        _ => Err(unexpected(line)),
    }
}

fn unexpected(line: &[u8]) -> BadReply {
    BadReply(format!("'{}'", crate::base::escape::excerpt(line, 40)))
}

impl Reply {
    /// The code of an error: its first word.
    pub(in crate::cmd) fn code(&self) -> Option<&[u8]> {
        match self {
            Reply::Error(text) => text.split(|byte| *byte == b' ').next(),
            _ => None,
        }
    }

    /// An error that did not come from a node.
    pub(in crate::cmd) fn error(text: impl Into<String>) -> Reply {
        Reply::Error(Bytes::from(text.into()))
    }
}

/// Appends a request.
pub(in crate::cmd) fn encode_request(args: &[impl AsRef<[u8]>], out: &mut BytesMut) {
    head(b'*', args.len() as u64, out);
    args.iter().for_each(|arg| encode_bulk(arg.as_ref(), out));
}

/// Encodes requests back to back.
pub(in crate::cmd) fn encode_requests<'a>(requests: impl IntoIterator<Item = &'a Vec<Bytes>>) -> BytesMut {
    let mut out = BytesMut::new();
    for request in requests {
        encode_request(request, &mut out);
    }
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(bytes: &[u8]) -> Result<Option<Reply>, BadReply> {
        Decoder::default().decode(&mut BytesMut::from(bytes))
    }

    fn one(bytes: &[u8]) -> Reply {
        decode(bytes).unwrap().unwrap()
    }

    fn value(text: &'static str) -> Reply {
        Reply::Value(text.into())
    }

    #[test]
    fn every_type_is_read() {
        assert_eq!(one(b"+OK\r\n"), Reply::Text("OK".into()));
        assert_eq!(one(b"-ERR no\r\n"), Reply::error("ERR no"));
        assert_eq!(one(b"!6\r\nERR no\r\n"), Reply::error("ERR no"));
        assert_eq!(one(b":-42\r\n"), Reply::Integer(-42));
        assert_eq!(one(b"$3\r\na\n\0\r\n"), value("a\n\0"));
        assert_eq!(one(b"=6\r\ntxt:ab\r\n"), value("ab"));
        for nil in [&b"_\r\n"[..], b"$-1\r\n", b"*-1\r\n"] {
            assert_eq!(one(nil), Reply::Nil);
        }
        assert_eq!(one(b"#t\r\n"), Reply::Boolean(true));
        assert_eq!(one(b",1.5\r\n"), Reply::Number("1.5".into()));
        assert_eq!(
            one(b"*2\r\n*1\r\n:1\r\n*0\r\n"),
            Reply::List(vec![Reply::List(vec![Reply::Integer(1)]), Reply::List(vec![])])
        );
        assert_eq!(
            one(b"%1\r\n+a\r\n~1\r\n_\r\n"),
            Reply::Map(vec![Reply::Text("a".into()), Reply::Set(vec![Reply::Nil])])
        );
        assert_eq!(one(b">1\r\n:7\r\n"), Reply::Push(vec![Reply::Integer(7)]));
    }

    #[test]
    fn a_long_list_is_read_one_by_one() {
        let mut buffer = BytesMut::from(&b"*2\r\n:1\r\n$1\r\na\r\n-ERR no\r\n"[..]);
        let mut decoder = Decoder::default();
        assert!(matches!(
            decoder.decode_head(&mut buffer),
            Ok(Some(Head::List(2)))
        ));
        assert_eq!(decoder.decode(&mut buffer).unwrap(), Some(Reply::Integer(1)));
        assert_eq!(decoder.decode(&mut buffer).unwrap(), Some(value("a")));
        let head = decoder.decode_head(&mut buffer).unwrap();
        assert!(matches!(head, Some(Head::Reply(Reply::Error(_)))));
    }

    #[test]
    fn chunks_of_any_size_give_the_same_replies() {
        let bytes = b"*3\r\n$5\r\nhello\r\n%1\r\n+k\r\n:1\r\n_\r\n+OK\r\n";
        let mut decoder = Decoder::default();
        let (mut buffer, mut replies) = (BytesMut::new(), vec![]);
        for byte in bytes {
            buffer.extend_from_slice(&[*byte]);
            replies.extend(decoder.decode(&mut buffer).unwrap());
        }
        let map = Reply::Map(vec![Reply::Text("k".into()), Reply::Integer(1)]);
        assert_eq!(replies[0], Reply::List(vec![value("hello"), map, Reply::Nil]));
        assert_eq!(replies[1], Reply::Text("OK".into()));
        assert!(buffer.is_empty());
    }

    #[test]
    fn an_invalid_reply_is_quoted_in_the_error() {
        let text = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert_eq!(
            text(b"HTTP/1.1 400 Bad Request\r\n"),
            "invalid reply (is this a raftline client port?): 'HTTP/1.1 400 Bad Request'"
        );
        for rubbish in [
            &b"\r\n"[..],
            b"+no cr\n",
            b":x\r\n",
            b"$x\r\n",
            b"$-2\r\n",
            b"$1\r\nabc",
            b"#x\r\n",
            b"_1\r\n",
        ] {
            assert!(decode(rubbish).is_err(), "{rubbish:?}");
        }
        assert!(text(&b"*1\r\n".repeat(140)).contains("130 deep"));
        assert!(decode(b"$99999999999\r\n").is_err());
        assert!(decode(&vec![b'+'; LINE_MAX_BYTES + 1]).is_err());
    }

    #[test]
    fn requests_are_lists_of_strings() {
        let mut out = BytesMut::new();
        encode_request(&["GET", "\r\n"], &mut out);
        assert_eq!(out, "*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\n");
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_reply_or_an_error(chunks: Vec<Vec<u8>>) {
            let mut decoder = Decoder::default();
            let mut buffer = BytesMut::new();
            for chunk in chunks {
                buffer.extend_from_slice(&chunk);
                if decoder.decode(&mut buffer).is_err() {
                    break;
                }
            }
        }

        #[test]
        fn any_framing_is_a_reply_or_an_error(text in "([-+:$*%>_#~=!,]|[0-3]|\r\n|a){0,60}") {
            let mut buffer = BytesMut::from(text.as_bytes());
            let mut decoder = Decoder::default();
            while let Ok(Some(_)) = decoder.decode(&mut buffer) {}
        }
    }
}
