//! The requests and responses of a write stream. Numbers are 8 bytes, big-endian.
//!
//! ```text
//! request    70 │ sender │ stream │ offset │ position │ write     append
//!            71 │ sender │ stream                                 close
//!            73 │ the fields of 70                                append, unless it changes nothing
//!            74 │ the fields of 70                                the same, with nothing in flight before it
//!            76 │ 70, 73 or 74                                    the same, unless its scripts change data
//!            75 │ time │ 70, 73, 74 or 76                         the same, unless the leader's clock is past that
//! response   70 │ index │ reply                                   applied
//!            71 │ index                                           closed
//!            72                                                   returned
//!            reply                                                failed
//! ```

use bytes::{Buf, BufMut, Bytes};

use crate::kv::{self, Reply, Write};
use crate::node::requests::errors::unknown;
use crate::raft::{Index, Ticks};

/// These differ from the kinds of `PeerRequest`, and from the first byte of a reply.
const WRITE: u8 = 70;
const CLOSE: u8 = 71;
const RETURNED: u8 = 72;
const SKIPPABLE: u8 = 73;
/// Release 0.1.7 sends it for some skippable writes.
const LONE_SCRIPT: u8 = 74;
const EXPIRING: u8 = 75;
const PINNED: u8 = 76;

/// Fits the header and a small write.
const USUAL_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamId {
    /// Identifies the sending process.
    pub sender: u64,
    /// Increases with each of its streams.
    pub number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub stream: StreamId,
    /// The number of earlier writes in the stream.
    pub offset: u64,
    /// The number of earlier writes of the sender. It stays the same when the write is sent again.
    pub position: u64,
    pub kind: WriteKind,
    /// See [`Write::pin`].
    pub is_pinned: bool,
}

/// What the leader may assume about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// It needs an entry.
    Logged,
    /// It needs no entry if it changes nothing. It has scripts, or its sender expects it to change nothing.
    Skippable,
}

impl WriteKind {
    pub(crate) fn may_skip_log(self) -> bool {
        self != WriteKind::Logged
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamRequest {
    /// An encoded [`Write`], and when it expires on the receiver's clock.
    Write(Header, Bytes, Option<Ticks>),
    Close(StreamId),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamResponse {
    /// The write was committed at this index, in the stream's term. If it has no entry, it read the state there.
    Applied(Index, Reply),
    /// The stream has no entry after this index, and never will.
    Closed(Index),
    /// Neither this write nor a later one of the stream is appended.
    Returned,
    /// The leader rejected the write, or gave up waiting for it.
    Failed(Reply),
}

impl StreamId {
    pub(super) fn encode_close(self) -> Bytes {
        encode(CLOSE, &[self.sender, self.number]).into()
    }
}

impl Header {
    pub(super) fn encode_with(self, write: &Write, expires_at: Option<Ticks>) -> Bytes {
        let StreamId { sender, number } = self.stream;
        let kind = match self.kind {
            WriteKind::Logged => WRITE,
            WriteKind::Skippable => SKIPPABLE,
        };
        let mut out = Vec::with_capacity(USUAL_BYTES);
        if let Some(time) = expires_at {
            put(&mut out, EXPIRING, &[time.0]);
        }
        out.extend(self.is_pinned.then_some(PINNED));
        put(&mut out, kind, &[sender, number, self.offset, self.position]);
        write.encode(&mut out);
        out.into()
    }
}

impl StreamRequest {
    /// Returns `None` for any other request.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<StreamRequest> {
        let (expires_at, kind) = match bytes.try_get_u8().ok()? {
            EXPIRING => (Some(Ticks(bytes.try_get_u64().ok()?)), bytes.try_get_u8().ok()?),
            kind => (None, kind),
        };
        let is_pinned = kind == PINNED;
        let kind = if is_pinned { bytes.try_get_u8().ok()? } else { kind };
        let mut number = || bytes.try_get_u64().ok();
        let stream = StreamId {
            sender: number()?,
            number: number()?,
        };
        match kind {
            WRITE | SKIPPABLE | LONE_SCRIPT => {
                let (offset, position) = (number()?, number()?);
                Some(StreamRequest::Write(
                    Header {
                        stream,
                        offset,
                        position,
                        is_pinned,
                        kind: match kind {
                            SKIPPABLE => WriteKind::Skippable,
                            LONE_SCRIPT => WriteKind::Skippable,
                            _ => WriteKind::Logged,
                        },
                    },
                    bytes,
                    expires_at,
                ))
            }
            CLOSE if bytes.is_empty() => Some(StreamRequest::Close(stream)),
            _ => None,
        }
    }
}

impl StreamResponse {
    /// The response to a write that was applied. The sender gets a very large reply when it applies the entry itself.
    #[inline]
    pub(crate) fn for_entry(index: Index, reply: Reply) -> StreamResponse {
        match reply.may_be_forwarded() {
            true => StreamResponse::Applied(index, reply),
            false => StreamResponse::Failed(unknown()),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        match self {
            StreamResponse::Applied(index, reply) => {
                let parts: [&[u8]; 3] = [&[WRITE], &index.0.to_be_bytes(), &kv::encode_reply(reply)];
                parts.concat().into()
            }
            StreamResponse::Closed(index) => encode(CLOSE, &[index.0]).into(),
            StreamResponse::Returned => Bytes::from_static(&[RETURNED]),
            StreamResponse::Failed(reply) => kv::encode_reply(reply),
        }
    }

    pub(super) fn decode(bytes: Bytes) -> Option<StreamResponse> {
        let (&kind, mut rest) = bytes.split_first()?;
        Some(match kind {
            WRITE => {
                let index = Index(rest.try_get_u64().ok()?);
                StreamResponse::Applied(index, kv::decode_reply(bytes.slice_ref(rest)).ok()?)
            }
            CLOSE => StreamResponse::Closed(Index(u64::from_be_bytes(rest.try_into().ok()?))),
            RETURNED if rest.is_empty() => StreamResponse::Returned,
            _ => StreamResponse::Failed(kv::decode_reply(bytes).ok()?),
        })
    }
}

fn encode(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let mut out = Vec::with_capacity(USUAL_BYTES);
    put(&mut out, kind, numbers);
    out
}

fn put(out: &mut Vec<u8>, kind: u8, numbers: &[u64]) {
    out.put_u8(kind);
    numbers.iter().for_each(|number| out.put_u64(*number));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Code, Command};

    #[test]
    fn requests_round_trip_and_truncated_headers_are_rejected() {
        let stream = StreamId {
            sender: u64::MAX,
            number: 2,
        };
        let header = Header {
            is_pinned: true,
            stream,
            offset: 3,
            position: 4,
            kind: WriteKind::Skippable,
        };
        for (expires_at, header_bytes) in [(None, 33), (Some(Ticks(5)), 42)] {
            let write = header.encode_with(&Command::FlushAll.into(), expires_at);
            assert!((0..header_bytes).all(|length| StreamRequest::decode(write.slice(..length)).is_none()));
            let expected = StreamRequest::Write(header, kv::encode_command(&Command::FlushAll), expires_at);
            assert_eq!(StreamRequest::decode(write), Some(expected));
        }
        assert_eq!(
            StreamRequest::decode(stream.encode_close()),
            Some(StreamRequest::Close(stream))
        );
    }

    #[test]
    fn responses_round_trip_and_truncated_ones_are_rejected() {
        for response in [
            StreamResponse::Applied(Index(9), Reply::Integer(1)),
            StreamResponse::Closed(Index(9)),
            StreamResponse::Returned,
            StreamResponse::Failed(Reply::error(Code::Busy, "full")),
        ] {
            let bytes = response.encode();
            assert!((0..bytes.len()).all(|length| StreamResponse::decode(bytes.slice(..length)).is_none()));
            assert_eq!(StreamResponse::decode(bytes), Some(response));
        }
    }
}
