//! The state of a connection, as one node saves it in a proxy and another restores it.
//!
//! The first byte of a key gives the type of its value. The proxy returns the entries in the order of their keys, so
//! the login comes first. A node trusts none of it.

use bytes::Bytes;
use prost::Message;

pub(crate) const LOGIN: u8 = 1;
pub(crate) const NAMES: u8 = 2;
pub(crate) const TRACKING: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
/// Followed by the kind of the topic, and its name.
pub(crate) const TOPIC: u8 = 5;
/// Followed by the watch's position, big-endian.
pub(crate) const WATCH: u8 = 6;

/// Encodes and decodes the types of this module.
pub(crate) trait Value: Message + Default {
    fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

impl<T: Message + Default> Value for T {}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct SavedLogin {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) user: Bytes,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) password: Vec<u8>,
}

#[derive(PartialEq, Message)]
pub(crate) struct SavedNames {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) library_name: String,
    #[prost(string, tag = "3")]
    pub(crate) library_version: String,
}

#[derive(PartialEq, Message)]
pub(crate) struct SavedTracking {
    /// The options of `CLIENT TRACKING ON`.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) options: Vec<Bytes>,
    #[prost(bool, tag = "2")]
    pub(crate) is_line: bool,
}

/// What any request may change.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SavedSettings {
    #[prost(uint32, tag = "1")]
    pub(crate) db: u32,
    #[prost(bool, tag = "2")]
    pub(crate) was_select_rejected: bool,
    #[prost(bool, tag = "3")]
    pub(crate) resp3: bool,
    /// 0 for the node's default, and then quorum, lease and stale.
    #[prost(uint32, tag = "4")]
    pub(crate) read_mode: u32,
    /// How many replies `CLIENT REPLY` still suppresses. The maximum stands for all.
    #[prost(uint32, tag = "5")]
    pub(crate) silent_replies: u32,
    #[prost(bool, tag = "6")]
    pub(crate) no_touch: bool,
    #[prost(bool, tag = "7")]
    pub(crate) is_tool: bool,
    #[prost(bool, tag = "8")]
    pub(crate) was_watch_rejected: bool,
    #[prost(bool, tag = "9")]
    pub(crate) is_caching_set: bool,
}

#[derive(Message)]
pub(crate) struct SavedTopic {
    /// The subscription began after the entry at this index.
    #[prost(uint64, tag = "1")]
    pub(crate) since: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_line: bool,
}

#[derive(Message)]
pub(crate) struct SavedWatch {
    #[prost(uint32, tag = "1")]
    pub(crate) db: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    /// The index after which an absent key must not have existed.
    #[prost(uint64, tag = "4")]
    pub(crate) since: u64,
}

/// The part of the state that each checkpoint repeats.
#[derive(Message)]
pub(crate) struct Position {
    /// The answered requests that the proxy keeps: an open `MULTI` and what has followed it.
    #[prost(uint64, tag = "1")]
    pub(crate) queued: u64,
    /// Whether the client has seen one of them fail.
    #[prost(bool, tag = "2")]
    pub(crate) has_failed: bool,
    /// For how long the first unanswered request has been blocked.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) waited_ms: Option<u64>,
    /// The encoded reply that has resolved its `$`.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) anchor: Bytes,
    #[prost(message, optional, tag = "5")]
    pub(crate) received: Option<Received>,
    /// The applied index of a node that commits in memory, and otherwise 0. The client has seen no later state.
    #[prost(uint64, tag = "6")]
    pub(crate) seen: u64,
}

/// The last message that a subscriber has.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Received {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// Its position in that entry. The maximum stands for the end of the entry.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    /// A message arrives once for its channel, and then once for each pattern.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(crate) pattern: Option<Bytes>,
}

impl Received {
    /// All messages up to and including the entry at `index`.
    pub(crate) fn through(index: u64) -> Received {
        Received {
            index,
            number: u64::MAX,
            pattern: None,
        }
    }

    pub(crate) fn place(&self) -> (u64, u64) {
        (self.index, self.number)
    }
}
