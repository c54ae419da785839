//! `ACL LOG`: this node's recent failed logins and denied commands.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use super::registry::Client;
use crate::base::lock;
use crate::client::protocol::reply::{map, value};
use crate::kv::{Error, Reply};

/// The number of entries, and how long an entry absorbs equal events. Both are Redis's defaults.
const ENTRIES_MAX: usize = 128;
const GROUPING: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<Log>);

#[derive(Debug, Default)]
struct Log {
    /// Newest first.
    entries: VecDeque<Entry>,
    next_id: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Denial {
    reason: &'static str,
    object: String,
    user: String,
    in_transaction: bool,
}

#[derive(Debug)]
struct Entry {
    denial: Denial,
    id: u64,
    count: u64,
    client: String,
    /// In Unix time.
    created: Duration,
    updated: Duration,
}

impl Denial {
    pub(crate) fn of_login(user: &str) -> Denial {
        Denial {
            reason: "auth",
            object: "AUTH".into(),
            user: user.into(),
            in_transaction: false,
        }
    }

    /// Takes the reason and the object from a `NOPERM` error.
    pub(crate) fn of_request(user: &str, error: &Error, in_transaction: bool) -> Denial {
        let (_, action) = error
            .text
            .split_once(" has no permissions to ")
            .unwrap_or_default();
        let between = |start, end| action.strip_prefix(start)?.strip_suffix(end);
        let (reason, object) = None
            .or_else(|| Some(("command", between("run the '", "' command")?)))
            .or_else(|| Some(("key", between("access the key '", "'")?)))
            .or_else(|| Some(("channel", between("access the channel '", "'")?)))
            .unwrap_or(("key", action));
        Denial {
            reason,
            object: object.into(),
            user: user.into(),
            in_transaction,
        }
    }
}

impl Denials {
    pub(crate) fn record(&self, denial: Denial, client: &Client, now: Duration) {
        let client = client.line();
        let mut log = lock(&self.0);
        let is_same = |entry: &Entry| entry.denial == denial && now.saturating_sub(entry.updated) < GROUPING;
        let same = log.entries.iter().position(is_same);
        let (id, count, created) = match same.and_then(|at| log.entries.remove(at)) {
            Some(entry) => (entry.id, entry.count + 1, entry.created),
            None => {
                log.next_id += 1;
                (log.next_id - 1, 1, now)
            }
        };
        log.entries.truncate(ENTRIES_MAX - 1);
        log.entries.push_front(Entry {
            denial,
            id,
            count,
            client,
            created,
            updated: now,
        });
    }

    pub(crate) fn newest(&self, count: usize, now: Duration) -> Reply {
        let log = lock(&self.0);
        Reply::List(
            log.entries
                .iter()
                .take(count)
                .map(|entry| entry.fields(now))
                .collect(),
        )
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).entries.clear();
    }
}

impl Entry {
    fn fields(&self, now: Duration) -> Reply {
        let denial = &self.denial;
        let age_ms = now.saturating_sub(self.updated).as_millis();
        map([
            ("count", Reply::Integer(self.count as i64)),
            ("reason", value(denial.reason)),
            (
                "context",
                value(if denial.in_transaction {
                    "multi"
                } else {
                    "toplevel"
                }),
            ),
            ("object", value(&denial.object)),
            ("username", value(&denial.user)),
            ("age-seconds", Reply::double(age_ms as f64 / 1000.0)),
            ("client-info", value(&self.client)),
            ("entry-id", Reply::Integer(self.id as i64)),
            (
                "timestamp-created",
                Reply::Integer(self.created.as_millis() as i64),
            ),
            (
                "timestamp-last-updated",
                Reply::Integer(self.updated.as_millis() as i64),
            ),
        ])
    }
}
