//! MONITOR: broadcasts the requests that this node's clients send.
//!
//! All monitors share one ring of lines, which exists only while there is a monitor. A slow monitor delays no client.

use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::broadcast::{self, Receiver, Sender};

use crate::base::lock;
use crate::client::commands::{self, flag};
use crate::kv::{Argv, DbIndex};

/// The capacity of the ring, and the length at which a line is truncated: about 64 MiB together.
const LINES_MAX: usize = 16 << 10;
const LINE_MAX_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(crate) struct Monitors {
    /// Whether `ring` exists. Requests check this without locking.
    is_active: AtomicBool,
    ring: Mutex<Option<Sender<Bytes>>>,
}

impl Monitors {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Each item is an encoded status reply, which is the same in all protocols.
    pub(crate) fn subscribe(&self) -> Receiver<Bytes> {
        let mut ring = lock(&self.ring);
        self.is_active.store(true, Ordering::Relaxed);
        ring.get_or_insert_with(|| broadcast::channel(LINES_MAX).0)
            .subscribe()
    }

    /// Shows a request that was accepted. A rejected one could be a mistyped AUTH.
    #[cold]
    pub(crate) fn show(&self, argv: &Argv, db: DbIndex, address: &str, now: Duration) {
        let Some(line) = line(argv, db, address, now) else {
            return;
        };
        let mut ring = lock(&self.ring);
        if ring.take_if(|ring| ring.send(line).is_err()).is_some() {
            self.is_active.store(false, Ordering::Relaxed);
        }
    }
}

/// Formats a request like Redis, which also omits administrative commands.
fn line(argv: &Argv, db: DbIndex, address: &str, now: Duration) -> Option<Bytes> {
    let spec = commands::find(argv.get(0)?).filter(|spec| !spec.has(flag::ADMIN))?;
    let public = match spec.name {
        "AUTH" => 1,
        "HELLO" => 2,
        "ACL" if commands::secrets::has_secret(&Vec::from_iter(argv.iter().take(2))) => 2,
        _ => argv.len(),
    };
    let mut line = format!("+{}.{:06} [{db} {address}]", now.as_secs(), now.subsec_micros());
    for at in 0..argv.len() {
        if line.len() >= LINE_MAX_BYTES {
            let _ = write!(line, " \"... ({} more arguments)\"", argv.len() - at);
            break;
        }
        quote(if at < public { argv.get(at)? } else { b"(redacted)" }, &mut line);
    }
    Some([&line, "\r\n"].concat().into())
}

fn quote(argument: &[u8], line: &mut String) {
    line.push_str(" \"");
    for (at, byte) in argument.iter().enumerate() {
        match byte {
            _ if line.len() >= LINE_MAX_BYTES => {
                let _ = write!(line, "... ({} more bytes)", argument.len() - at);
                break;
            }
            b'\'' => line.push('\''),
            byte => line.extend(byte.escape_ascii().map(char::from)),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn argv(request: &str) -> Argv {
        request
            .split(' ')
            .map(|argument| Bytes::from(argument.to_owned()))
            .collect()
    }

    fn shown(request: &str) -> Option<String> {
        let line = line(&argv(request), DbIndex::ZERO, "h:1", Duration::from_millis(1002))?;
        Some(
            String::from_utf8_lossy(&line)
                .strip_prefix("+1.002000 [0 h:1] ")
                .unwrap()
                .trim_end()
                .into(),
        )
    }

    #[test]
    fn lines_are_escaped_redacted_and_bounded() {
        assert_eq!(shown("get '\"\r\né").unwrap(), r#""get" "'\"\r\n\xc3\xa9""#);
        assert_eq!(shown("auth secret").unwrap(), r#""auth" "(redacted)""#);
        assert!(
            !shown("HELLO 3 SETNAME n AUTH user secret")
                .unwrap()
                .contains("secret")
        );
        assert_eq!(shown("CONFIG SET requirepass secret"), None);
        let long = shown(&format!("SET k {} EX 1", "\0".repeat(1 << 20))).unwrap();
        assert!(
            long.len() < LINE_MAX_BYTES + 64 && long.ends_with(r#"more bytes)" "... (2 more arguments)""#)
        );
    }

    #[test]
    fn the_ring_is_freed_after_the_last_monitor() {
        let monitors = Monitors::default();
        drop(monitors.subscribe());
        monitors.show(&argv("PING"), DbIndex::ZERO, "", Duration::ZERO);
        assert!(!monitors.is_active() && lock(&monitors.ring).is_none());
    }
}
