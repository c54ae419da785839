//! The frames between `raftline proxy` and a node's client port.
//!
//! A connection starts with [`GREETING`]. Each frame is a length of four bytes, big-endian, and a Protobuf message.
//! The receiver handles a frame's fields in the order of their tags. An *offset* counts a client's input bytes, and a
//! *number* its requests, over all of its links.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

/// No request starts with a zero byte, so a release without links replies with an error.
pub(crate) const GREETING: &[u8] = b"\0link 1\n";

pub(crate) const TOKEN_BYTES: usize = 16;

/// The most input that a proxy may send ahead of what the node has read.
pub(crate) const WINDOW_BYTES: usize = 64 << 10;

/// The longest entry of a connection's state. A frame has changes of at most twice this size.
pub(crate) const CHANGE_MAX_BYTES: usize = 1 << 20;

pub(crate) const LENGTH_BYTES: usize = 4;

/// What a proxy sends. The first frame has `watches`, `opening` or `referral`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ToNode {
    /// Asks for announcements. The connection serves no client.
    #[prost(bool, tag = "1")]
    pub(crate) watches: bool,
    #[prost(message, optional, boxed, tag = "2")]
    pub(crate) opening: Option<Box<Opening>>,
    /// [`Checkpoint::answered`] of a checkpoint that the proxy has. It will resume from no earlier one.
    #[prost(uint64, tag = "3")]
    pub(crate) acknowledged: u64,
    /// The frames of the state, each a [`Change`], and then the client's bytes from [`Checkpoint::kept`].
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) input: Bytes,
    /// No input follows, and the proxy will not resume.
    #[prost(bool, tag = "5")]
    pub(crate) ends: bool,
    #[prost(message, optional, tag = "6")]
    pub(crate) report: Option<Report>,
    #[prost(message, optional, boxed, tag = "15")]
    pub(crate) referral: Option<Box<Referral>>,
    /// Comes with `watches`.
    #[prost(message, optional, boxed, tag = "20")]
    pub(crate) identity: Option<Box<Identity>>,
}

/// Asks for [`ToProxy::leader`], on a connection of its own. The first frame has only the cluster's ID. A node of that
/// cluster responds with an empty frame, and the second then has what may hold a client's login.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Referral {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) cluster_id: Bytes,
    /// The first entry of the client's state.
    #[prost(message, optional, tag = "2")]
    pub(crate) entry: Option<Change>,
    /// The start of its input from [`Checkpoint::kept`].
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) input: Bytes,
}

/// The input may hold a password.
impl std::fmt::Debug for Referral {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Referral").finish_non_exhaustive()
    }
}

/// What a proxy says about itself. Anyone can send it, so it is only displayed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Identity {
    /// Random for each process; 0 for none.
    #[prost(fixed32, tag = "1")]
    pub(crate) id: u32,
    #[prost(string, tag = "2")]
    pub(crate) host: String,
    #[prost(string, tag = "3")]
    pub(crate) version: String,
}

/// Where a proxy says that a link comes from. It too is only displayed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Origin {
    /// [`Identity::id`].
    #[prost(fixed32, tag = "1")]
    pub(crate) proxy: u32,
    /// The client's IP address and port; empty on a Unix socket.
    #[prost(string, tag = "2")]
    pub(crate) client: String,
}

/// Starts a link. No input may precede the node's first [`ToProxy::window`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Opening {
    /// Identifies the client. It gives access to the replies in flight, so the log has only its hash.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) token: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) cluster_id: Bytes,
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
    /// The highest offset that was sent on any earlier link.
    #[prost(uint64, tag = "4")]
    pub(crate) sent: u64,
    #[prost(message, required, tag = "5")]
    pub(crate) checkpoint: Checkpoint,
    /// The time since that checkpoint arrived.
    #[prost(uint64, tag = "6")]
    pub(crate) age_ms: u64,
    /// The number of entries in the state.
    #[prost(uint64, tag = "7")]
    pub(crate) entries: u64,
    /// [`Members::digest`] of the addresses that the proxy knows.
    #[prost(fixed64, tag = "8")]
    pub(crate) members: u64,
    #[prost(message, optional, tag = "20")]
    pub(crate) origin: Option<Origin>,
}

/// The send queue of the proxy's connection to the client.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Report {
    /// How much of this link's output the client's host has acknowledged.
    #[prost(uint64, tag = "1")]
    pub(crate) delivered_bytes: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_closed: bool,
    #[prost(bool, tag = "3")]
    pub(crate) is_paused: bool,
    /// How much of that output the client may have read without acknowledging it. It is 0 after an orderly close, which
    /// acknowledges all that has arrived.
    #[prost(uint64, tag = "4")]
    pub(crate) sent_bytes: u64,
}

/// What a node sends.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ToProxy {
    /// The proxy may send this many further bytes of input.
    #[prost(uint32, tag = "1")]
    pub(crate) window: u32,
    /// For the client, once a checkpoint follows.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) output: Bytes,
    /// They belong to the next checkpoint.
    #[prost(message, repeated, tag = "3")]
    pub(crate) changes: Vec<Change>,
    #[prost(message, optional, tag = "4")]
    pub(crate) checkpoint: Option<Checkpoint>,
    /// Asks for an acknowledgement and a report now.
    #[prost(bool, tag = "5")]
    pub(crate) asks: bool,
    /// Ends the client's connection after all output. The proxy must not resume.
    #[prost(bool, tag = "6")]
    pub(crate) closes: bool,
    /// Why a request is in doubt.
    #[prost(enumeration = "Doubt", optional, tag = "7")]
    pub(crate) doubt: Option<i32>,
    #[prost(message, optional, boxed, tag = "8")]
    pub(crate) announcement: Option<Box<Announcement>>,
    #[prost(message, optional, boxed, tag = "9")]
    pub(crate) members: Option<Box<Members>>,
    /// The leader's client address, for a [`Referral`] with a valid login.
    #[prost(string, tag = "15")]
    pub(crate) leader: String,
}

/// A point from which another link can continue. The default is the start of a connection.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Checkpoint {
    /// The number of requests whose replies are in the output so far.
    #[prost(uint64, tag = "1")]
    pub(crate) answered: u64,
    /// Where those requests end.
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
    /// Where the next link's input starts: at `offset`, or at an open `MULTI`.
    #[prost(uint64, tag = "3")]
    pub(crate) kept: u64,
    /// A committed index below every entry that has the reply to a later request.
    #[prost(uint64, tag = "4")]
    pub(crate) floor: u64,
    /// Whether the client expects output without a request.
    #[prost(bool, tag = "5")]
    pub(crate) is_listening: bool,
    #[prost(bool, tag = "6")]
    pub(crate) cannot_resume: bool,
    /// Opaque to the proxy.
    #[prost(bytes = "bytes", tag = "7")]
    pub(crate) position: Bytes,
    /// Whether the output has pops that are not confirmed. If the link is lost, only the next can confirm them.
    #[prost(bool, tag = "8")]
    pub(crate) has_pops: bool,
}

/// A change of the connection's state, which is a sorted map that is opaque to the proxy.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Change {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    /// `None` removes the key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) value: Option<Bytes>,
    /// Removes all keys that start with `key`.
    #[prost(bool, tag = "3")]
    pub(crate) is_prefix: bool,
}

impl Change {
    pub(crate) fn bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// The value may hold a password.
impl std::fmt::Debug for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Change")
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

/// Why a request that was sent again gets an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Doubt {
    ShortJournal = 0,
    LargeReply = 1,
    Rejected = 2,
    Administration = 3,
}

/// What a node tells a watching proxy, after each change and each second.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Announcement {
    /// Empty until the node knows it.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) cluster_id: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(enumeration = "Standing", tag = "3")]
    pub(crate) standing: i32,
    /// A floor for every request that has not been sent yet. It spares idle links their periodic checkpoints.
    #[prost(uint64, tag = "4")]
    pub(crate) applied: u64,
    /// Whether the node knows the leader of that term, and so could give a [`Referral`].
    #[prost(bool, tag = "5")]
    pub(crate) has_leader: bool,
}

/// Whether a node accepts links, or else why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Standing {
    Follows = 0,
    Leads = 1,
    /// Only 0.1.7 sends it, while its cluster is below the floor.
    LeadsAtLowLevel = 2,
    InShard = 3,
}

/// The members' client addresses.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Members {
    #[prost(string, repeated, tag = "1")]
    pub(crate) addresses: Vec<String>,
    #[prost(fixed64, tag = "2")]
    pub(crate) digest: u64,
}

/// Input that is not a frame.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadFrame {
    #[error("a frame has {0} bytes, which is too many")]
    TooLong(usize),
    #[error("a frame is malformed")]
    Malformed,
}

/// A message that is sent with its length.
pub(crate) trait Frame: Message + Default {
    const MAX_BYTES: usize;

    fn put(&self, out: &mut BytesMut) {
        let length = self.encoded_len();
        out.reserve(LENGTH_BYTES + length);
        out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        // The buffer grows, so this cannot fail.
        let _ = self.encode(out);
    }

    /// Removes the first frame, if it is complete.
    fn take(input: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        let Some(length) = input.first_chunk().map(|head| u32::from_be_bytes(*head) as usize) else {
            return Ok(None);
        };
        if length > Self::MAX_BYTES {
            return Err(BadFrame::TooLong(length));
        }
        if input.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        input.advance(LENGTH_BYTES);
        let frame = Self::decode(input.split_to(length).freeze());
        frame.map(Some).map_err(|_| BadFrame::Malformed)
    }
}

impl Frame for ToNode {
    const MAX_BYTES: usize = WINDOW_BYTES + (1 << 10);
}

impl Frame for ToProxy {
    const MAX_BYTES: usize = 4 * CHANGE_MAX_BYTES;
}

impl Frame for Change {
    const MAX_BYTES: usize = CHANGE_MAX_BYTES;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_fixed_bytes_and_is_taken_only_when_complete() {
        let frame = ToNode {
            acknowledged: 7,
            input: "PING\n".into(),
            ..ToNode::default()
        };
        let mut bytes = BytesMut::new();
        frame.put(&mut bytes);
        assert_eq!(bytes, b"\0\0\0\x09\x18\x07\x22\x05PING\n"[..]);
        for length in 0..bytes.len() {
            assert_eq!(ToNode::take(&mut bytes[..length].into()), Ok(None));
        }
        assert_eq!(ToNode::take(&mut bytes), Ok(Some(frame)));
        assert!(bytes.is_empty());
    }

    #[test]
    fn a_long_or_malformed_frame_is_an_error() {
        let take = |bytes: &[u8]| ToNode::take(&mut bytes.into());
        assert_eq!(take(b"\0\x02\0\0"), Err(BadFrame::TooLong(2 << 16)));
        assert_eq!(take(b"\0\0\0\x02\x22\x05"), Err(BadFrame::Malformed));
    }
}
