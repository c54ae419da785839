//! How far the main thread has applied the changes of one Redis server.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};

use super::rewrite::{Expiries, rewrite};
use super::shared::Feed;
use super::writer::describe;
use super::writers::Writers;
use crate::client::request_keys;
use crate::cmd::remote::{Decoder, Request, request};
use crate::cmd::transfer::library::Library;
use crate::cmd::transfer::rdb_reader::Contents;
use crate::kv::parse_integer;

/// The writers count as stopped after this long without a write.
const QUIET: Duration = Duration::from_secs(1);

/// Times are measured from the start of the import.
pub(super) struct Source {
    pub feed: Arc<Feed>,
    /// The number of copies that have started.
    pub copies: u64,
    /// Whether the cluster has a complete copy, however old.
    pub is_whole: bool,
    /// Whether that copy had data beside its keys, such as a module's, that was left out with a warning.
    pub has_omissions: bool,
    /// The libraries of the first copy, by name; `None` once they have changed.
    pub libraries: Option<Vec<Library>>,
    /// The selected database and the replication offset, after the last change that the writers have.
    database: u32,
    pub offset: u64,
    pub has_field_expiries: bool,
    /// See [`forget_entries_read`].
    omits_entries_read: bool,
    /// A mark whose changes the writers have, and the last one that is committed: the cluster has every change from
    /// before that time.
    pub mark: Option<Duration>,
    pub verified: Option<Duration>,
    /// The time of the first mark after the last write. Deletions do not count, because expiries arrive as such.
    pub quiet_since: Duration,
    pub has_new_writes: bool,
}

impl Source {
    pub(super) fn new(feed: Arc<Feed>) -> Source {
        Source {
            feed,
            copies: 0,
            is_whole: false,
            has_omissions: false,
            libraries: None,
            database: 0,
            offset: 0,
            has_field_expiries: false,
            omits_entries_read: false,
            mark: None,
            verified: None,
            quiet_since: Duration::ZERO,
            has_new_writes: false,
        }
    }

    pub(super) fn on_copy(&mut self, contents: Contents, offset: u64, has_omissions: bool) {
        let Contents { mut libraries, aux } = contents;
        let property = |name: &str| aux.get(name.as_bytes()).map_or(&[][..], |value| value);
        let database = parse_integer(property("repl-stream-db"));
        self.database = database.and_then(|number| number.try_into().ok()).unwrap_or(0);
        self.omits_entries_read = matches!(
            property("redis-ver"),
            [b'6', b'.', ..] | [b'7', b'.', b'0' | b'2', ..]
        );
        libraries.sort_by(|left, right| left.name.cmp(&right.name));
        self.libraries =
            Some(libraries).filter(|new| self.copies == 1 || self.libraries.as_ref() == Some(new));
        (self.offset, self.verified) = (offset, None);
        (self.is_whole, self.has_new_writes, self.has_omissions) = (true, true, has_omissions);
    }

    /// Lets the replica acknowledge what the writers have committed.
    pub(super) fn on_commit(&mut self) {
        let position = (self.copies, self.offset);
        if self.is_whole && *self.feed.applied.borrow() != position {
            self.feed.applied.send_replace(position);
        }
        if let Some(at) = self.mark.take() {
            self.verified = Some(at);
            if take(&mut self.has_new_writes) {
                self.quiet_since = at;
            }
        }
    }

    /// Whether the writes have ceased, and the cluster has all changes from before `stop`.
    pub(super) fn is_quiet(&self, stop: Duration) -> bool {
        !self.has_new_writes && self.verified >= Some(stop.max(self.quiet_since + QUIET))
    }

    /// Returns each transaction, and each command outside one, as commands for the cluster with their databases.
    pub(super) fn parse(&mut self, commands: Bytes, time_ms: u64) -> Result<Vec<Vec<(u32, Request)>>> {
        let (mut input, mut decoder) = (BytesMut::from(commands), Decoder::default());
        let (mut changes, mut change, mut in_transaction) = (Vec::new(), Vec::new(), false);
        while let Some(command) = decoder.decode(&mut input)? {
            let command = command.into_strings()?;
            let (name, arguments) = command.split_first().context("Redis sent an empty command")?;
            let context = || format!("cannot apply {}", describe(&command));
            match (name.to_ascii_uppercase().as_slice(), arguments) {
                (b"MULTI", _) => in_transaction = true,
                (b"EXEC", _) => in_transaction = false,
                (b"SELECT", [number]) => {
                    self.database = String::from_utf8_lossy(number).parse().with_context(context)?;
                }
                (name, _) => {
                    let mut rewritten =
                        rewrite(name, arguments, Expiries::held(time_ms)).with_context(context)?;
                    if self.omits_entries_read {
                        rewritten.extend(forget_entries_read(name, arguments));
                    }
                    self.has_new_writes |=
                        !rewritten.is_empty() && !matches!(name, b"DEL" | b"UNLINK" | b"HDEL");
                    self.has_field_expiries |= rewritten.iter().any(|command| {
                        command
                            .first()
                            .is_some_and(|name| name == "HPEXPIREAT" || name == "HSETEX")
                    });
                    change.extend(rewritten.into_iter().map(|command| (self.database, command)));
                }
            }
            if !in_transaction && !change.is_empty() {
                changes.push(take(&mut change));
            }
        }
        Ok(changes)
    }

    /// Passes on one change. That of a master must not touch what the other masters have.
    pub(super) fn apply(&mut self, change: Vec<(u32, Request)>, writers: &mut Writers) -> Result<()> {
        let Some(slots) = &self.feed.slots else {
            return writers.add_atomic(change);
        };
        let mut pending = Vec::new();
        for (database, command) in change {
            match command.first().map_or(&[][..], |name| name) {
                // Every master sends the same change, at different times. The libraries are read again at the end.
                b"FUNCTION" => self.libraries = None,
                name @ (b"FLUSHALL" | b"FLUSHDB") => {
                    writers.add_atomic(take(&mut pending))?;
                    writers.delete_keys(slots, (name == b"FLUSHDB").then_some(database))?;
                }
                _ => {
                    request_keys(&command)
                        .iter()
                        .try_for_each(|key| self.feed.check_key(key))?;
                    pending.push((database, command));
                }
            }
        }
        writers.add_atomic(pending)
    }
}

/// Before 7.4, Redis may replicate a group's read as a claim alone, which leaves its `entries-read` and thus its lag
/// wrong for good. The returned command makes the counter unknown, so that it is derived from the stream again.
fn forget_entries_read(name: &[u8], arguments: &[Bytes]) -> Option<Request> {
    match (name, arguments) {
        (b"XCLAIM", [key, group, .., option, id]) if option == "LASTID" => Some(request![
            "XGROUP",
            "SETID",
            key.clone(),
            group.clone(),
            id.clone()
        ]),
        _ => None,
    }
}
