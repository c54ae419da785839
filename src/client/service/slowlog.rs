//! SLOWLOG: the most recent slow commands.

use std::collections::VecDeque;

use bytes::Bytes;

use super::registry::Client;
use crate::base::platform::unix_time;
use crate::client::commands::secrets::has_secret;
use crate::client::protocol::codec::first_arguments;
use crate::client::protocol::reply::{Response, value};
use crate::kv::Reply;

/// The number of arguments kept per command, and of bytes per argument, as in Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_MAX_BYTES: usize = 128;

/// The maximum of `slowlog-max-len`, which bounds the log to about 20 MiB.
pub(crate) const LEN_MAX: usize = 4096;

/// The limit on entries per second. If all commands are slow, decoding each again would make them slower still.
const SECOND_MAX: usize = 1000;

#[derive(Debug)]
pub(crate) struct Slowlog {
    /// `slowlog-max-len`, at most [`LEN_MAX`].
    len_max: usize,
    next_id: u64,
    /// A Unix time in seconds, and the number of entries added in that second.
    second: (u64, usize),
    /// Newest first.
    entries: VecDeque<Entry>,
}

#[derive(Debug)]
struct Entry {
    id: u64,
    time_s: u64,
    micros: u64,
    argv: Vec<Bytes>,
    address: String,
    name: String,
}

impl Slowlog {
    /// Creates a log with Redis's default length.
    pub(crate) fn new() -> Slowlog {
        Slowlog {
            len_max: 128,
            next_id: 0,
            second: (0, 0),
            entries: VecDeque::new(),
        }
    }

    /// Adds an entry, unless `decode` returns no arguments.
    pub(crate) fn keep(&mut self, decode: impl FnOnce() -> Vec<Bytes>, micros: u64, client: &Client) {
        let now = unix_time();
        let time_s = now.as_secs();
        if self.second.0 != time_s {
            self.second = (time_s, 0);
        }
        if self.second.1 == SECOND_MAX {
            return;
        }
        let argv = decode();
        if argv.is_empty() {
            return;
        }
        self.second.1 += 1;
        self.entries.push_front(Entry {
            id: self.next_id,
            time_s,
            micros,
            argv: argv.iter().map(excerpt).collect(),
            // Libraries expect six elements, and take the port from the end of this one.
            address: client.address.clone() + &client.claim_field(),
            name: client.details().name.clone(),
        });
        self.next_id += 1;
        self.entries.truncate(self.len_max);
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn len_max(&self) -> usize {
        self.len_max
    }

    pub(crate) fn set_len_max(&mut self, len: usize) {
        self.len_max = len.min(LEN_MAX);
        self.entries.truncate(self.len_max);
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    /// The reply to SLOWLOG GET.
    pub(crate) fn newest(&self, count: usize) -> Response {
        let entries = self.entries.iter().take(count).map(|entry| {
            Reply::List(vec![
                Reply::Integer(entry.id as i64),
                Reply::Integer(entry.time_s as i64),
                Reply::Integer(i64::try_from(entry.micros).unwrap_or(i64::MAX)),
                Reply::List(entry.argv.iter().cloned().map(Reply::Value).collect()),
                value(entry.address.clone()),
                value(entry.name.clone()),
            ])
        });
        Reply::List(entries.collect()).into()
    }
}

/// Truncates a command's arguments for the log. Commands that contain a password are omitted.
pub(crate) fn loggable_arguments(request: &Bytes) -> Vec<Bytes> {
    let (mut argv, count) = first_arguments(request, ARGUMENTS_MAX);
    if has_secret(&argv) {
        return Vec::new();
    }
    if count <= ARGUMENTS_MAX {
        return argv;
    }
    let more = count - (ARGUMENTS_MAX - 1);
    argv.truncate(ARGUMENTS_MAX - 1);
    argv.push(Bytes::from(format!("... ({more} more arguments)")));
    argv
}

/// Copies, so that the log does not keep a read buffer alive.
fn excerpt(argument: &Bytes) -> Bytes {
    match argument.get(..ARGUMENT_MAX_BYTES) {
        Some(start) if argument.len() > ARGUMENT_MAX_BYTES => {
            let more = format!("... ({} more bytes)", argument.len() - ARGUMENT_MAX_BYTES);
            Bytes::from([start, more.as_bytes()].concat())
        }
        _ => Bytes::copy_from_slice(argument),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::AbortHandle;

    use super::*;
    use crate::client::service::registry::Registry;
    use crate::node::ReadMode;

    #[test]
    fn slow_commands_are_logged_truncated_and_counted() {
        let registry = Arc::new(Registry::default());
        let client = registry.register(
            "a:1".into(),
            String::new(),
            ReadMode::Quorum,
            AbortHandle::new_pair().0,
        );
        let mut log = Slowlog::new();
        log.set_len_max(2);
        let argv = [Bytes::from_static(b"SET"), Bytes::from(vec![b'x'; 200])];
        for micros in [10_000, 20_000, 30_000] {
            log.keep(|| argv.to_vec(), micros, client.client());
        }
        assert_eq!(log.len(), 2);
        let Response::Reply(Reply::List(entries)) = log.newest(1) else {
            panic!()
        };
        let Reply::List(newest) = &entries[0] else {
            panic!()
        };
        assert_eq!(
            (&newest[0], &newest[2]),
            (&Reply::Integer(2), &Reply::Integer(30_000))
        );
        let cut = format!("{}... (72 more bytes)", "x".repeat(128));
        assert_eq!(newest[3], Reply::List(vec![value("SET"), value(cut)]));
        log.clear();
        assert_eq!(log.len(), 0);
    }

    #[test]
    fn the_number_of_commands_logged_per_second_is_limited() {
        let registry = Arc::new(Registry::default());
        let client = registry.register(
            "a:1".into(),
            String::new(),
            ReadMode::Quorum,
            AbortHandle::new_pair().0,
        );
        let (mut log, mut read) = (Slowlog::new(), 0);
        let began = std::time::SystemTime::now();
        for _ in 0..10 * SECOND_MAX {
            let argv = || {
                read += 1;
                vec![Bytes::from_static(b"PING")]
            };
            log.keep(argv, 1, client.client());
        }
        let seconds = 2 + began.elapsed().unwrap().as_secs() as usize;
        assert!((SECOND_MAX..=seconds * SECOND_MAX).contains(&read), "{read}");
    }

    #[test]
    fn passwords_are_not_logged_and_long_commands_are_truncated() {
        let argv = |line: &str| Bytes::from(line.to_owned());
        assert!(loggable_arguments(&argv("auth secret")).is_empty());
        assert!(loggable_arguments(&argv("HELLO 3 AUTH me secret")).is_empty());
        let kept = loggable_arguments(&argv(&["DEL"; 40].join(" ")));
        assert_eq!((kept.len(), &kept[31][..]), (32, &b"... (9 more arguments)"[..]));
    }
}
