//! The result of parsing a request.

use std::sync::Arc;

use bytes::Bytes;

use super::administration::Administration;
use super::discovery::Discovery;
use super::invalid::Invalid;
use super::login::Login;
use super::tracking::TrackingAction;
use crate::client::protocol::reply::Response;
use crate::kv::{
    Blocking, DbIndex, Describe, Error, Expansion, KeyListing, Mutation, RangeRead, Read, ScanStep, Scope,
};
use crate::node::{ReadMode, ServerRequest, Task, TopicKind, TopicQuery};

/// A parsed request. No variant is larger than a write, because every request is moved several times.
#[derive(Debug)]
pub(crate) enum Action {
    Write(Mutation),
    /// A command that waits for an element.
    Block(Arc<dyn Blocking>),
    /// A write under ONCE or SEQ.
    Retryable(RetryId, Box<Mutation>),
    /// A read of a few keys.
    Read(Read),
    /// MEMORY USAGE, OBJECT.
    Describe(Describe),
    View(Box<ViewRead>),
    Local(Local),
    Feed {
        /// Only keys with this prefix.
        prefix: Bytes,
        /// Replay the changes after this revision; `None` starts now.
        from: Option<u64>,
    },
    Unfeed,
    /// A cluster operation: transfer leadership, change the membership, or compare states.
    Operate(Task),
    /// An immediate reply.
    Respond(Response),
    /// A command of a transaction that will fail at EXEC.
    Invalid(Box<Invalid>),
    /// Transaction control.
    Transaction(TransactionAction),
    /// Concerns this connection.
    Connection(ConnectionAction),
}

/// A read of many keys. A connection streams it from a view, so that it does not stall the node.
#[derive(Debug)]
pub(crate) enum ViewRead {
    /// RANGE, PREFIX, KEYS.
    Range(RangeRead),
    Scan(ScanStep),
    RandomKey,
    /// CLUSTER COUNTKEYSINSLOT, GETKEYSINSLOT.
    Slot {
        slot: u16,
        /// How many keys to list; `None` counts them.
        listed: Option<u64>,
    },
    Backup(BackupKind),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupKind {
    /// RAFT BACKUP.
    Current,
    /// RAFT BACKUP STALE.
    Stale,
    /// SYNC.
    Dump,
}

/// What a client has announced with REPLCONF.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DumpOptions {
    /// `capa eof`.
    pub(crate) finds_end_mark: bool,
    /// `rdb-only 1`.
    pub(crate) wants_only_dump: bool,
}

impl DumpOptions {
    pub(crate) fn add(&mut self, other: DumpOptions) {
        self.finds_end_mark |= other.finds_end_mark;
        self.wants_only_dump |= other.wants_only_dump;
    }

    pub(crate) fn allow_dump(self) -> bool {
        self.finds_end_mark && self.wants_only_dump
    }
}

/// A command that this node executes outside the log, after at most one task. In a transaction, it follows the commit.
#[derive(Debug)]
pub(crate) enum Local {
    /// SUBSCRIBE, UNSUBSCRIBE and their variants.
    Subscription(TopicChange),
    /// PUBSUB.
    Topics(TopicQuery),
    Page(Page),
    Administer(Administration),
    History(Box<HistoryQuery>),
}

/// RAFT BACKUP DELETIONS, FILES and READ.
#[derive(Debug)]
pub(crate) enum HistoryQuery {
    Deletions,
    /// With a subdirectory of the data directory.
    Files(String),
    Read {
        name: String,
        offset: u64,
        length: usize,
    },
}

/// How a request is ordered within a pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// May start while writes are in flight, but not reads.
    Write,
    /// May start while reads are in flight, but not writes.
    Read,
    /// May start while either is in flight.
    Independent,
}

/// Topics to add to or remove from a connection's subscriptions.
#[derive(Debug)]
pub(crate) struct TopicChange {
    pub(crate) kind: TopicKind,
    pub(crate) subscribes: bool,
    /// Empty for all that the connection has of this kind.
    pub(crate) names: Vec<Bytes>,
}

/// A page made of the node's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    /// INFO, with the requested sections.
    Info(Vec<String>),
    Status,
    /// RAFT STATUS.
    Json,
    /// RAFT MEMBERS.
    Members,
    Role,
    Wait {
        count: u32,
        timeout_ms: u64,
        /// Whether it is WAITAOF, which counts only synced copies.
        is_synced: bool,
    },
    /// SENTINEL, CLUSTER.
    Discovery(Box<Discovery>),
    LastSave,
    /// MEMORY STATS.
    MemoryStats,
    MemoryDoctor,
}

/// Transaction control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransactionAction {
    Multi,
    Exec(RetryId),
    Discard,
    Watch(Vec<Bytes>),
    Unwatch,
}

/// How a retry of a write is recognized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RetryId {
    /// Retries are not recognized: the write runs each time.
    None,
    /// The token of ONCE.
    Once(Bytes),
    /// The number of SEQ.
    Seq {
        /// The session's id.
        session: u64,
        /// The number within it.
        n: u64,
    },
}

/// A command that affects only its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionAction {
    Hello {
        /// Whether to use RESP3 from now on; `None` keeps the protocol.
        resp3: Option<bool>,
        /// AUTH.
        login: Option<Login>,
        /// SETNAME.
        name: Option<String>,
    },
    /// AUTH.
    Login(Login),
    Select(Selection),
    /// ACL WHOAMI.
    WhoAmI,
    /// READ.
    ReadMode(ReadMode),
    ReadOnly,
    /// READWRITE.
    DefaultReadMode,
    /// CLIENT REPLY ON, OFF.
    Replies(bool),
    /// CLIENT REPLY SKIP.
    SkipReply,
    /// CLIENT NO-TOUCH ON, OFF.
    NoTouch(bool),
    /// REPLCONF.
    DumpOptions(DumpOptions),
    /// CLIENT SETNAME.
    SetName(String),
    /// CLIENT SETINFO: `lib-name` or `lib-ver`, and its value.
    SetLibrary(LibraryField, String),
    /// CLIENT GETNAME.
    Name,
    /// CLIENT ID.
    Id,
    /// CLIENT INFO.
    Info,
    Tracking(TrackingAction),
    Monitor,
    Time,
    Quit,
    Reset,
}

/// The argument of SELECT, and what is known about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// The cluster may not have this database.
    Unchecked(DbIndex),
    Checked(DbIndex),
    Rejected(Error),
}

/// The two attributes of CLIENT SETINFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LibraryField {
    /// LIB-NAME.
    Name,
    /// LIB-VER.
    Version,
}

impl Action {
    pub(in crate::client) fn page(page: Page) -> Action {
        Action::Local(Local::Page(page))
    }

    /// The write, with or without ONCE or SEQ.
    #[inline]
    pub(crate) fn mutation(&self) -> Option<&Mutation> {
        match self {
            Action::Write(mutation) => Some(mutation),
            Action::Retryable(_, mutation) => Some(mutation),
            _ => None,
        }
    }

    /// The part of the store that it may access. EXEC has none, because each of its steps has its own.
    #[inline]
    pub(crate) fn scope(&self) -> Option<Scope<'_>> {
        Some(match self {
            Action::Write(mutation) => mutation.scope(),
            Action::Retryable(_, mutation) => mutation.scope(),
            Action::Block(command) => command.scope(),
            Action::Read(read) => read.scope(),
            Action::Describe(describe) => Scope::Key(&describe.key),
            Action::View(read) if matches!(**read, ViewRead::Backup(_)) => Scope::Everything,
            Action::Local(Local::History(_)) => Scope::Everything,
            Action::View(_) => Scope::AllKeys,
            Action::Feed { prefix, .. } => Scope::Prefix(prefix),
            Action::Transaction(TransactionAction::Watch(keys)) => Scope::Keys(keys),
            Action::Invalid(invalid) if !invalid.keys.is_empty() => Scope::Keys(&invalid.keys),
            Action::Local(_)
            | Action::Invalid(_)
            | Action::Unfeed
            | Action::Operate(_)
            | Action::Respond(_)
            | Action::Transaction(_)
            | Action::Connection(_) => return None,
        })
    }

    /// How it is ordered within a pipeline.
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Action::Write(_) | Action::Block(_) | Action::Retryable(..) | Action::Operate(_) => Kind::Write,
            Action::Read(_)
            | Action::Describe(_)
            | Action::View(_)
            | Action::Feed { .. }
            | Action::Local(
                Local::Subscription(_) | Local::Page(_) | Local::Administer(Administration::Users(_)),
            )
            | Action::Transaction(TransactionAction::Watch(_)) => Kind::Read,
            Action::Transaction(TransactionAction::Multi) => Kind::Independent,
            // These must wait for the reply to an earlier WATCH.
            Action::Transaction(_) | Action::Connection(ConnectionAction::Reset) => Kind::Write,
            Action::Respond(_)
            | Action::Invalid(_)
            | Action::Local(_)
            | Action::Connection(_)
            | Action::Unfeed => Kind::Independent,
        }
    }

    /// Whether this is a write whose compressed data must be measured before it starts.
    #[inline]
    pub(crate) fn is_unmeasured(&self) -> bool {
        self.mutation()
            .is_some_and(|write| write.expansion() == Expansion::Unknown)
    }

    /// Whether this is a write whose reply may contain values.
    pub(crate) fn returns_values(&self) -> bool {
        self.mutation().is_some_and(Mutation::returns_values) || self.is_exec()
    }

    #[inline]
    pub(crate) fn is_exec(&self) -> bool {
        matches!(self, Action::Transaction(TransactionAction::Exec(_)))
    }
}

impl From<Mutation> for Action {
    #[inline]
    fn from(mutation: Mutation) -> Action {
        match mutation.blocking() {
            Some(command) => Action::Block(command),
            None => Action::Write(mutation),
        }
    }
}

impl From<Read> for Action {
    #[inline]
    fn from(read: Read) -> Action {
        match read.blocking() {
            Some(command) => Action::Block(command),
            None => Action::Read(read),
        }
    }
}

impl From<KeyListing> for Action {
    fn from(listing: KeyListing) -> Action {
        match listing {
            KeyListing::Matching(pattern) => RangeRead::matching(pattern).into(),
            KeyListing::Scan(step) => Action::View(Box::new(ViewRead::Scan(step))),
            KeyListing::Random => Action::View(Box::new(ViewRead::RandomKey)),
        }
    }
}

impl From<RangeRead> for Action {
    fn from(range: RangeRead) -> Action {
        Action::View(Box::new(ViewRead::Range(range)))
    }
}

impl From<Describe> for Action {
    fn from(describe: Describe) -> Action {
        Action::Describe(describe)
    }
}

impl From<ServerRequest> for Action {
    #[inline]
    fn from(request: ServerRequest) -> Action {
        match request {
            ServerRequest::Reply(reply) => Action::Respond(Response::Reply(reply)),
            ServerRequest::Time => Action::Connection(ConnectionAction::Time),
            ServerRequest::Select(db) => {
                let selection = db.map_or_else(Selection::Rejected, Selection::Unchecked);
                Action::Connection(ConnectionAction::Select(selection))
            }
            ServerRequest::Info(sections) => Action::page(Page::Info(sections)),
            ServerRequest::Wait {
                count,
                timeout_ms,
                is_synced,
            } => Action::page(Page::Wait {
                count,
                timeout_ms,
                is_synced,
            }),
            ServerRequest::Describe(describe) => Action::Describe(describe),
            ServerRequest::Topics(query) => Action::Local(Local::Topics(query)),
        }
    }
}
