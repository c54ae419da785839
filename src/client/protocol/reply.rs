//! Replies, and their encoding in each protocol.

use std::sync::OnceLock;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::escape;
use crate::kv::{COPIED_MAX_BYTES, Error, Event, Reply};

use super::codec::Protocol;
use super::line;
use super::resp;

/// A [`Reply`], or text whose shape depends on the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Reply(Reply),
    /// Lines of text, which RESP sends as one string, as for INFO.
    Page(Vec<String>),
    /// Like `Page`, but with LF line endings, as for CLIENT LIST.
    Lines(Vec<String>),
    /// One list for the line protocol, and another for RESP.
    PerProtocol {
        line: Box<Reply>,
        resp: Box<Reply>,
    },
    Constant(&'static Constant),
}

/// A long list that is the same for the life of the process, such as the reply to COMMAND. Its encodings take a tenth
/// of its memory, so only those are kept.
#[derive(Debug)]
pub(crate) struct Constant {
    build: fn() -> Reply,
    /// In the order of [`Encoding`].
    encoded: [OnceLock<Box<[u8]>>; 3],
}

impl Constant {
    pub(crate) const fn new(build: fn() -> Reply) -> Constant {
        let encoded = [const { OnceLock::new() }; 3];
        Constant { build, encoded }
    }

    pub(crate) fn to_reply(&self) -> Reply {
        (self.build)()
    }

    pub(crate) fn encoded(&self, encoding: Encoding) -> &[u8] {
        let [line, resp2, resp3] = &self.encoded;
        let encoded = match encoding {
            Encoding::Line => line,
            Encoding::Resp2 => resp2,
            Encoding::Resp3 => resp3,
        };
        encoded.get_or_init(|| {
            let mut out = BytesMut::new();
            encoding.put(&self.to_reply(), &mut out);
            Box::from(&*out)
        })
    }
}

impl PartialEq for Constant {
    fn eq(&self, other: &Constant) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Constant {}

/// The protocol of a reply: that of its request, in the current RESP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Line,
    Resp2,
    Resp3,
}

impl Encoding {
    /// The encoding of a reply to a request in `protocol`.
    pub(crate) fn of(protocol: Protocol, resp3: bool) -> Encoding {
        match (protocol, resp3) {
            (Protocol::Line, _) => Encoding::Line,
            (Protocol::Resp, false) => Encoding::Resp2,
            (Protocol::Resp, true) => Encoding::Resp3,
        }
    }

    /// The same protocol in this version of RESP.
    pub(crate) fn at_version(self, resp3: bool) -> Encoding {
        match self {
            Encoding::Line => Encoding::Line,
            Encoding::Resp2 | Encoding::Resp3 => Encoding::of(Protocol::Resp, resp3),
        }
    }

    pub(crate) fn put(self, reply: &Reply, out: &mut BytesMut) {
        match self {
            Encoding::Line => line::encode(reply, out),
            Encoding::Resp2 | Encoding::Resp3 => resp::encode(reply, self == Encoding::Resp3, out),
        }
    }

    /// Appends the head of a list of `len` replies, which are to follow.
    pub(crate) fn put_list_head(self, len: u64, out: &mut BytesMut) {
        resp::head(b'*', len, out);
    }

    /// Appends the head of a push of `len` fields. RESP2 has no such type and gets a list.
    pub(crate) fn put_push_head(self, len: u64, out: &mut BytesMut) {
        resp::head(if self == Encoding::Resp2 { b'*' } else { b'>' }, len, out);
    }

    /// Appends an event of a change feed: revision, kind, key, value.
    pub(crate) fn put_event(self, event: &Event, out: &mut BytesMut) {
        self.put_event_head(event, out);
        self.put_optional(event.value().map(AsRef::as_ref), out);
    }

    /// Appends an event without its value, which must follow.
    pub(crate) fn put_event_head(self, event: &Event, out: &mut BytesMut) {
        self.put_push_head(4, out);
        let revision = i64::try_from(event.revision()).unwrap_or(i64::MAX);
        self.put(&Reply::Integer(revision), out);
        self.put(&Reply::Text(event.kind().into()), out);
        self.put_optional(event.key(), out);
    }

    fn put_optional(self, bytes: Option<&[u8]>, out: &mut BytesMut) {
        match bytes {
            Some(bytes) => self.put_value(bytes, out),
            None => self.put(&Reply::Nil, out),
        }
    }

    #[inline]
    pub(crate) fn put_value(self, value: &[u8], out: &mut BytesMut) {
        match self {
            Encoding::Line => line::encode_value(value, out),
            Encoding::Resp2 | Encoding::Resp3 => resp::encode_bulk(value, out),
        }
    }

    /// Appends the chunk of `value` that starts at `from`. Returns the offset of the next chunk, if any.
    pub(crate) fn put_chunk(self, value: &[u8], from: usize, out: &mut BytesMut) -> Option<usize> {
        let to = chunk_end(value, from);
        let chunk = value.get(from..to).unwrap_or_default();
        match self {
            Encoding::Line => {
                if from == 0 {
                    out.put_u8(b'+');
                }
                escape::escape(chunk, out);
            }
            Encoding::Resp2 | Encoding::Resp3 => {
                if from == 0 {
                    resp::head(b'$', value.len() as u64, out);
                }
                out.put_slice(chunk);
            }
        }
        if to < value.len() {
            return Some(to);
        }
        out.put_slice(b"\r\n");
        None
    }

    pub(crate) fn put_response(self, response: &Response, out: &mut BytesMut) {
        match response {
            Response::Reply(reply) => self.put(reply, out),
            Response::Page(lines) => self.put(&self.page(lines, "\r\n"), out),
            Response::Lines(lines) => self.put(&self.page(lines, "\n"), out),
            other => self.put(&other.clone().into_reply(self), out),
        }
    }

    fn page(self, lines: &[String], end: &str) -> Reply {
        match self {
            Encoding::Line => strings(lines),
            Encoding::Resp2 | Encoding::Resp3 => {
                let mut text = String::with_capacity(lines.iter().map(|line| line.len() + end.len()).sum());
                text.extend(lines.iter().flat_map(|line| [line.as_str(), end]));
                Reply::verbatim(b"txt", text.into())
            }
        }
    }
}

/// How much of a large value is encoded at once.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// The end of the chunk that starts at `from`. Never splits a character, which the line protocol encodes as a unit.
fn chunk_end(value: &[u8], from: usize) -> usize {
    let end = from + CHUNK_BYTES;
    let is_inside = |at: &usize| value.get(*at).is_some_and(|byte| byte & 0xc0 == 0x80);
    match value.len() {
        len if len <= end => len,
        // UTF-8 has at most three continuation bytes; a longer run is not a character.
        _ => (end - 3..=end).rev().find(|at| !is_inside(at)).unwrap_or(end),
    }
}

impl Response {
    /// The equivalent reply. A page is a list of lines in the line protocol.
    pub(crate) fn into_reply(self, encoding: Encoding) -> Reply {
        match self {
            Response::Reply(reply) => reply,
            Response::Page(lines) => encoding.page(&lines, "\r\n"),
            Response::Lines(lines) => encoding.page(&lines, "\n"),
            Response::Constant(constant) => constant.to_reply(),
            Response::PerProtocol { line, .. } if encoding == Encoding::Line => *line,
            Response::PerProtocol { resp, .. } => *resp,
        }
    }

    /// Whether it is a list in RESP2.
    pub(crate) fn is_list(&self) -> bool {
        matches!(
            self,
            Response::Reply(Reply::List(_)) | Response::PerProtocol { .. } | Response::Constant(_)
        )
    }

    pub(crate) fn error(&self) -> Option<&Error> {
        match self {
            Response::Reply(Reply::Error(error)) => Some(error),
            _ => None,
        }
    }

    /// The memory of a read's reply without the values that it shares with the store: list slots and a copied value.
    pub(crate) fn overhead_bytes(&self) -> usize {
        match self {
            Response::Reply(Reply::Value(value)) if value.len() <= COPIED_MAX_BYTES => value.len(),
            Response::Reply(Reply::List(replies)) => replies.len() * size_of::<Reply>(),
            _ => 0,
        }
    }

    /// Roughly the memory that it takes until it is written, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let inner: usize = match self {
            Response::Reply(reply) => reply.size(size_of::<Reply>(), Reply::text_bytes),
            Response::Page(lines) | Response::Lines(lines) => lines.iter().map(|line| 24 + line.len()).sum(),
            Response::PerProtocol { line, resp } => line.memory_bytes() + resp.memory_bytes(),
            Response::Constant(_) => 0,
        };
        size_of::<Response>() + inner
    }
}

pub(crate) fn value(text: impl Into<String>) -> Reply {
    Reply::Value(Bytes::from(text.into()))
}

/// A list of strings.
pub(crate) fn strings(all: impl IntoIterator<Item = impl Into<String>>) -> Reply {
    Reply::List(all.into_iter().map(value).collect())
}

/// A map whose keys are strings.
pub(crate) fn map(fields: impl IntoIterator<Item = (impl Into<String>, Reply)>) -> Reply {
    Reply::map(fields.into_iter().map(|(name, field)| (value(name), field)))
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Response {
        Response::Reply(reply)
    }
}

impl From<Error> for Response {
    fn from(error: Error) -> Response {
        Response::Reply(Reply::Error(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_lines_in_the_line_protocol_and_one_string_in_resp() {
        let page = Response::Page(vec!["# Server".into(), "a:1".into()]);
        let mut out = BytesMut::new();
        Encoding::Line.put_response(&page, &mut out);
        assert_eq!(out, "*2\r\n+# Server\r\n+a:1\r\n");
        out.clear();
        Encoding::Resp2.put_response(&page, &mut out);
        assert_eq!(out, "$15\r\n# Server\r\na:1\r\n\r\n");
        out.clear();
        Encoding::Resp3.put_response(&page, &mut out);
        assert_eq!(out, "=19\r\ntxt:# Server\r\na:1\r\n\r\n");
    }

    #[test]
    fn maps_and_sets_have_their_own_types_only_in_resp3() {
        let map = Response::from(map([("proto", Reply::set([Reply::Integer(3)]))]));
        let mut out = BytesMut::new();
        Encoding::Resp3.put_response(&map, &mut out);
        Encoding::Resp2.put_response(&map, &mut out);
        Encoding::Line.put_response(&map, &mut out);
        assert_eq!(
            out,
            "%1\r\n$5\r\nproto\r\n~1\r\n:3\r\n\
             *2\r\n$5\r\nproto\r\n*1\r\n:3\r\n\
             *2\r\n+proto\r\n*1\r\n:3\r\n"
        );
    }

    #[test]
    fn typed_replies_survive_forwarding_in_every_protocol() {
        let pair = || (value("a"), Reply::double(1.5));
        let nested = Reply::set([Reply::map([]), Reply::null_array()]);
        for (reply, expected) in [
            (
                Reply::map([pair()]),
                ["%1 $1 a ,1.5", "*2 $1 a $3 1.5", "*2 +a +1.5"],
            ),
            (
                Reply::pairs([pair(), (Reply::Ok, Reply::Nil)]),
                [
                    "*2 *2 $1 a ,1.5 *2 +OK _",
                    "*4 $1 a $3 1.5 +OK $-1",
                    "*4 +a +1.5 +OK _",
                ],
            ),
            (nested, ["~2 %0 _", "*2 *0 *-1", "*2 *0 _"]),
            (Reply::boolean(false), ["#f", ":0", ":0"]),
            (Reply::big_number("12"), ["(12", "$2 12", "+12"]),
            (Reply::verbatim(b"mkdn", "x".into()), ["=5 mkd:x", "$1 x", "+x"]),
            (Error::custom("MINE").into(), ["-MINE"; 3]),
        ] {
            let reply = crate::kv::decode_reply(crate::kv::encode_reply(&reply)).unwrap();
            for (encoding, lines) in [Encoding::Resp3, Encoding::Resp2, Encoding::Line]
                .iter()
                .zip(expected)
            {
                let mut out = BytesMut::new();
                encoding.put(&reply, &mut out);
                assert_eq!(out, format!("{lines} ").replace(' ', "\r\n"));
            }
        }
    }

    #[test]
    fn chunked_encoding_equals_whole_encoding() {
        let mut values = vec![
            vec![b'x'; 3 * CHUNK_BYTES],
            vec![0xbf; CHUNK_BYTES + 9],
            Vec::new(),
        ];
        // Characters of 2 to 4 bytes, at every place around the end of a piece.
        for (character, shift) in ["ä", "€", "😀"]
            .iter()
            .flat_map(|c| (0..4).map(move |shift| (c, shift)))
        {
            let text = format!("{}{}", "y".repeat(CHUNK_BYTES - 8 + shift), character.repeat(9));
            values.push(text.into_bytes());
        }
        for value in values {
            for encoding in [Encoding::Line, Encoding::Resp2] {
                let (mut whole, mut chunks) = (BytesMut::new(), BytesMut::new());
                encoding.put_value(&value, &mut whole);
                let mut from = Some(0);
                while let Some(at) = from {
                    from = encoding.put_chunk(&value, at, &mut chunks);
                }
                assert!(whole == chunks, "a value of {} bytes", value.len());
            }
        }
    }
}
