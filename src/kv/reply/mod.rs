//! Replies and errors.

pub(super) mod double;
mod limit;
pub(super) mod shape;

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use crate::kv::SizeLimits;

/// A reply from the state machine or the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// `OK`.
    Ok,
    /// A status message.
    Text(Cow<'static, str>),
    /// A number.
    Integer(i64),
    /// The bytes of a value.
    Value(Bytes),
    /// No value.
    Nil,
    /// Several replies.
    List(Vec<Reply>),
    /// An error; its code says whether the command may have taken effect.
    Error(Error),
}

/// An error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// The class, which says whether the command may have taken effect.
    pub code: Code,
    /// One sentence: what is wrong, and where.
    pub text: Cow<'static, str>,
}

impl Error {
    /// Starts a `READONLY` that is due to shutdown.
    pub(crate) const STOPPING: &str = "the node is shutting down";
    /// The text of the `READONLY` for a pinned write.
    pub(crate) const NOT_MASTER: &str =
        "with redis.mode = sentinel, only the leader takes writes; nothing was written";

    pub(crate) fn is_not_master(&self) -> bool {
        self.code == Code::ReadOnly && self.text == Error::NOT_MASTER
    }
    // These start the `CLUSTERDOWN` of a node outside its cluster. The tools of all releases match on them.
    pub(crate) const REMOVED: &str = "this node was removed from its cluster";
    pub(crate) const NOT_ADDED: &str = "this node is waiting to be added to a cluster";
    pub(crate) const NOT_JOINED: &str = "this node is waiting to found or join a cluster";
    /// Part of each error for a request that the cluster's feature level does not allow.
    pub(crate) const NEEDS_LEVEL: &str = "needs feature level";

    /// An error of this class, with this sentence.
    pub fn new(code: Code, text: impl Into<Cow<'static, str>>) -> Error {
        let text = text.into();
        Error { code, text }
    }

    /// An error that clients see as `line`, which starts with any code, such as `WRONGTYPE`. Its class is always
    /// [`Code::Err`], so a script cannot make a node retry a request.
    pub(crate) fn custom(line: impl AsRef<str>) -> Error {
        let line = single_line(line.as_ref());
        match line.strip_prefix("ERR ") {
            Some(text) => Error::new(Code::Err, text.to_owned()),
            None => Error::new(Code::Err, format!("{CUSTOM}{line}")),
        }
    }

    /// The first word of an error from [`Error::custom`].
    pub(crate) fn custom_code(&self) -> Option<&str> {
        self.text.strip_prefix(CUSTOM)?.split(' ').next()
    }
}

/// Starts the text of an error that includes its own code. Other texts start with fixed words.
const CUSTOM: char = '\n';

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text.strip_prefix(CUSTOM) {
            Some(line) => out.write_str(line),
            None => write!(out, "{} {}", self.code.as_str(), self.text),
        }
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Reply {
        Reply::Error(error)
    }
}

pub(super) fn single_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

/// The error classes. All but `UnknownResult` guarantee that the command never takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Code {
    /// Syntax, unknown command, wrong number of arguments, wrong type, out of range.
    Err,
    /// Authentication is needed.
    NoAuth,
    /// The user lacks permission.
    NoPerm,
    /// Wrong user or password.
    WrongPass,
    /// No leader is known.
    ClusterDown,
    /// The leader is changing; the command was not appended.
    TryAgain,
    /// The node is still loading its data directory.
    Loading,
    /// Over a limit; try again later.
    Busy,
    /// The memory bound is reached.
    Oom,
    /// The disk is full, or the node is shutting down.
    ReadOnly,
    /// Another membership change is in progress.
    Conflict,
    /// The change feed's start is before the history that is kept.
    Compacted,
    /// The session is unknown or expired.
    NoSession,
    /// The command was proposed and may have taken effect.
    UnknownResult,
    /// HELLO asked for an unsupported protocol version.
    NoProto,
    /// A transaction was discarded because one of its commands was rejected.
    ExecAbort,
}

impl Code {
    /// All codes, in the order of their numbers on the wire.
    pub const ALL: [Code; 16] = [
        Code::Err,
        Code::NoAuth,
        Code::NoPerm,
        Code::WrongPass,
        Code::ClusterDown,
        Code::TryAgain,
        Code::Loading,
        Code::Busy,
        Code::Oom,
        Code::ReadOnly,
        Code::Conflict,
        Code::Compacted,
        Code::NoSession,
        Code::UnknownResult,
        Code::NoProto,
        Code::ExecAbort,
    ];

    /// The code as clients see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Code::Err => "ERR",
            Code::NoAuth => "NOAUTH",
            Code::NoPerm => "NOPERM",
            Code::WrongPass => "WRONGPASS",
            Code::ClusterDown => "CLUSTERDOWN",
            Code::TryAgain => "TRYAGAIN",
            Code::Loading => "LOADING",
            Code::Busy => "BUSY",
            Code::Oom => "OOM",
            Code::ReadOnly => "READONLY",
            Code::Conflict => "CONFLICT",
            Code::Compacted => "COMPACTED",
            Code::NoSession => "NOSESSION",
            Code::UnknownResult => "UNKNOWNRESULT",
            Code::NoProto => "NOPROTO",
            Code::ExecAbort => "EXECABORT",
        }
    }
}

impl Reply {
    /// An error reply.
    pub fn error(code: Code, text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Error(Error::new(code, text))
    }

    /// Adds up `of_scalar` for everything but lists, and `per_element` for each element of a list.
    #[inline]
    pub(crate) fn size(&self, per_element: usize, of_scalar: impl Fn(&Reply) -> usize + Copy) -> usize {
        match self {
            Reply::List(all) => all
                .iter()
                .map(|reply| per_element + reply.size(per_element, of_scalar))
                .sum(),
            scalar => of_scalar(scalar),
        }
    }

    /// The length of a scalar's string.
    #[inline]
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            Reply::Value(value) => value.len(),
            Reply::Text(text) | Reply::Error(Error { text, .. }) => text.len(),
            Reply::Ok | Reply::Integer(_) | Reply::Nil | Reply::List(_) => 0,
        }
    }

    /// The size of its items and strings, which is at least its encoded length.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Reply>() + self.size(size_of::<Reply>(), |scalar| 1 + scalar.text_bytes())
    }

    /// Whether the leader can encode it on the event loop, and a follower can decode it. Otherwise the follower has to
    /// take it from the log.
    #[inline]
    pub(crate) fn may_be_forwarded(&self) -> bool {
        let element_bytes = SizeLimits::LEVEL_4.reply_element_bytes.into();
        self.size(element_bytes, Reply::text_bytes) <= SizeLimits::LEVEL_4.reply_bytes()
    }
}

#[cold]
pub(super) fn wrong_type() -> Error {
    Error::custom("WRONGTYPE Operation against a key holding the wrong kind of value")
}

/// Counts, lengths and indexes are far below 2^63.
pub(crate) fn integer(number: impl TryInto<i64>) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}
