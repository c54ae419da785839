//! The writes and reads that an embedder can state: those of the base feature level.

use bytes::Bytes;

use crate::kv::{Condition, ExpireCondition, Moment, SetAnswer, SetExpiry};

/// A write: one log entry, applied in the order of the log on every node.
///
/// This is the closed set of the base feature level. [`Write`](crate::kv::Write) also covers later levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// SET, SETNX, SETEX, PSETEX, GETSET.
    Set {
        /// The key.
        key: Bytes,
        /// Its new value.
        value: Bytes,
        /// The condition for writing.
        condition: Condition,
        /// The effect on the key's expiry.
        expiry: SetExpiry,
        /// What to return.
        answer: SetAnswer,
    },
    /// DEL, UNLINK: returns how many keys there were.
    Delete {
        /// The keys; one named twice counts once.
        keys: Vec<Bytes>,
    },
    /// DELIFEQ: returns 1 if the key had this value and is deleted, else 0.
    DeleteIfEqual {
        /// The key.
        key: Bytes,
        /// The value it must have.
        old: Bytes,
    },
    /// GETDEL: returns the old value, or `Nil`.
    GetDelete {
        /// The key.
        key: Bytes,
    },
    /// GETEX with an option: returns the value, or `Nil`.
    GetExpire {
        /// The key.
        key: Bytes,
        /// Its new expiry. `None` removes the expiry, and a past moment deletes the key. The lease is kept.
        at: Option<Moment>,
    },
    /// INCR, DECR, INCRBY, DECRBY: returns the new value. The expiry is kept.
    Increment {
        /// The key; an absent one counts as 0.
        key: Bytes,
        /// What to add.
        by: i64,
    },
    /// INCRBYFLOAT: returns the new value, a decimal with at most 17 digits behind the point. The expiry is kept.
    IncrementFloat {
        /// The key; an absent one counts as 0.
        key: Bytes,
        /// What to add, as the client wrote it.
        by: Bytes,
    },
    /// APPEND: returns the new length. The expiry is kept.
    Append {
        /// The key; an absent one counts as empty.
        key: Bytes,
        /// What to append.
        value: Bytes,
    },
    /// MSET: returns `Ok`.
    MultiSet {
        /// Keys and values. For a duplicate key, the last value wins.
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// MSETNX: returns 1, or 0 and writes nothing when one of the keys is there.
    MultiSetIfAbsent {
        /// Keys and values. For a duplicate key, the last value wins.
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// SETRANGE: returns the new length. The expiry is kept.
    SetRange {
        /// The key; an absent one counts as empty, and stays absent where nothing is written.
        key: Bytes,
        /// The byte offset to write at. A gap before it is filled with zeros.
        offset: u64,
        /// The bytes to write at the offset.
        value: Bytes,
    },
    /// RENAME: returns `Ok`; RENAMENX: 1, or 0 if `to` exists. Fails if `from` is absent. Keeps the expiry and lease.
    Rename {
        /// The old name.
        from: Bytes,
        /// The new name.
        to: Bytes,
        /// Whether it is RENAMENX.
        if_absent: bool,
    },
    /// COPY: returns 1, or 0 if `from` is absent or `to` exists without `replace`. The copy has the same expiry and no
    /// lease.
    Copy {
        /// The source key.
        from: Bytes,
        /// The destination key.
        to: Bytes,
        /// Whether to overwrite an existing `to`.
        replace: bool,
    },
    /// EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT: returns 1 if the expiry was set (or the key deleted, because
    /// that time has passed), else 0.
    Expire {
        /// The key.
        key: Bytes,
        /// When it expires.
        at: Moment,
        /// Redis's NX, XX, GT, LT.
        condition: ExpireCondition,
    },
    /// PERSIST: returns 1 if an expiry was removed, else 0.
    Persist {
        /// The key.
        key: Bytes,
    },
    /// FLUSHDB: returns `Ok`. While database 0 is the only one, this is also FLUSHALL.
    FlushAll,
    /// EXEC: returns a list with the reply of each step, or `Nil` and does nothing when a watched key has changed.
    Transaction {
        /// Keys, and the revisions that they must have; 0 is an absent key.
        watched: Vec<(Bytes, u64)>,
        /// What to do, one after the other; at most [`STEPS_MAX`](crate::kv::STEPS_MAX).
        steps: Vec<Step>,
    },
    /// LEASE GRANT: returns the lease's id, which is the entry's index.
    GrantLease {
        /// Its TTL in milliseconds, from 1 to [`LIFE_MAX_MS`](crate::kv::LIFE_MAX_MS).
        ttl_ms: u64,
    },
    /// LEASE KEEPALIVE: restarts the TTL and returns it, in milliseconds.
    RenewLease {
        /// The lease's id.
        id: u64,
    },
    /// LEASE REVOKE: ends it now; returns how many keys went with it.
    RevokeLease {
        /// The lease's id.
        id: u64,
    },
    /// ONCE: executes the command, or returns the cached reply for its token.
    Once {
        /// 1 to [`TOKEN_MAX_BYTES`](crate::kv::TOKEN_MAX_BYTES) bytes.
        token: Bytes,
        /// How long the reply stays cached, in milliseconds.
        window_ms: u64,
        /// What to do; see [`Command::may_be_wrapped`].
        command: Box<Command>,
    },
    /// SESSION OPEN: returns the session's id, which is the entry's index.
    OpenSession {
        /// Its TTL in milliseconds, from 1 to [`LIFE_MAX_MS`](crate::kv::LIFE_MAX_MS).
        life_ms: u64,
    },
    /// SEQ: executes the command, or returns the cached reply for its sequence number.
    Seq {
        /// The session's id.
        session: u64,
        /// The sequence number, starting at 1.
        n: u64,
        /// What to do; see [`Command::may_be_wrapped`].
        command: Box<Command>,
    },
    /// SESSION CLOSE: returns `Ok`.
    CloseSession {
        /// The session's id.
        id: u64,
    },
    /// Proposed by a new leader: restarts the TTL of every lease. Returns their number.
    RenewLeases,
    /// Proposed by the leader: removes the keys, leases, sessions and tokens that are due. Returns their number.
    ExpireDue {
        /// Stops after this many items. A lease and its keys are always removed together.
        limit: u32,
    },
    /// Proposed by the first leader: sets the cluster id, unless it is already set. Returns `Ok`.
    Bootstrap {
        /// 128 random bits.
        cluster_id: [u8; 16],
    },
}

/// A step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A write. It may not contain other commands, grant a lease, open or close a session, or be the leader's own.
    Write(Command),
    /// A read, which is executed at the entry's time.
    Read(Query),
}

/// A read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// GET: the value, or `Nil`.
    Get(Bytes),
    /// MGET: a list of values and `Nil`s.
    MultiGet(Vec<Bytes>),
    /// EXISTS: the number of keys that exist; a key named twice counts twice.
    Exists(Vec<Bytes>),
    /// STRLEN: the length in bytes, 0 if absent.
    Length(Bytes),
    /// TYPE: the name of the value's type, or `none`.
    Type(Bytes),
    /// TTL and PTTL: what is left in the given unit; -1 without expiry, -2 if absent.
    TimeToLive {
        /// The key.
        key: Bytes,
        /// Whether in milliseconds rather than (rounded, as Redis does) seconds.
        milliseconds: bool,
    },
    /// GETRANGE, SUBSTR: a substring of the value, empty if absent.
    Slice {
        /// The key.
        key: Bytes,
        /// Its first byte; a negative one counts from the value's end.
        start: i64,
        /// Its last byte, which is part of it; a negative one counts from the value's end.
        end: i64,
    },
    /// EXPIRETIME and PEXPIRETIME: when the key expires, since 1970-01-01 UTC in the given unit; -1 without expiry,
    /// -2 if absent.
    ExpireTime {
        /// The key.
        key: Bytes,
        /// Whether in milliseconds rather than (rounded, as Redis does) seconds.
        milliseconds: bool,
    },
    /// REV: the revision of the key's last write, 0 if absent.
    Revision(Bytes),
    /// WATCH: a list of the keys' revisions, 0 where absent.
    Revisions(Vec<Bytes>),
    /// DBSIZE: how many keys there are.
    Size,
    /// LEASE INFO: a list of names and values: `ttl` and `remaining` in milliseconds, `keys` as a list.
    Lease(u64),
}

impl Command {
    /// Whether it may run under ONCE or SEQ. Those two and the leader's own commands may not.
    pub fn may_be_wrapped(&self) -> bool {
        !matches!(
            self,
            Command::Once { .. }
                | Command::Seq { .. }
                | Command::RenewLeases
                | Command::ExpireDue { .. }
                | Command::Bootstrap { .. }
        )
    }

    /// The command inside ONCE or SEQ, or else the command itself.
    pub fn unwrapped(&self) -> &Command {
        match self {
            Command::Once { command, .. } | Command::Seq { command, .. } => command,
            command => command,
        }
    }
}
