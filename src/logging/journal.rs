//! Output for the systemd journal: priority prefixes on standard error (sd-daemon(3)), and the native protocol.
//!
//! `tracing-journald` leaves an event's fields out of its message, where `journalctl` does not show them by default.

use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_appender::non_blocking::NonBlocking;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Context, Layer};

use crate::base::words::plain_error;

const SOCKET: &str = "/run/systemd/journal/socket";

/// Longer values are truncated, so that an entry fits into one datagram.
const VALUE_MAX_BYTES: usize = 16 << 10;

/// The syslog priority of a level.
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

/// Starts each line of `text` with the priority, because the journal makes each line an entry.
pub(super) fn with_priority(level: Level, text: &str) -> String {
    let prefix = format!("<{}>", priority(level));
    text.split_inclusive('\n')
        .flat_map(|line| [prefix.as_str(), line])
        .collect()
}

/// Standard error, with priority prefixes. The formatter writes each event in one call.
pub(super) struct Prefixed(pub(super) NonBlocking, pub(super) Level);

impl MakeWriter<'_> for Prefixed {
    type Writer = Prefixed;

    fn make_writer(&self) -> Prefixed {
        Prefixed(self.0.clone(), self.1)
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Prefixed {
        Prefixed(self.0.clone(), *metadata.level())
    }
}

impl Write for Prefixed {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0
            .write_all(with_priority(self.1, &String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Sends each event as an entry. Its fields appear both in the message and as `F_NAME` journal fields.
pub(super) struct Native(UnixDatagram);

impl Native {
    pub(super) fn connect() -> io::Result<Native> {
        let socket = UnixDatagram::unbound()?;
        // The journal ignores an empty datagram.
        socket.send_to(&[], SOCKET)?;
        Ok(Native(socket))
    }
}

impl<S: Subscriber> Layer<S> for Native {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (mut entry, metadata) = (Entry::default(), event.metadata());
        event.record(&mut entry);
        entry.put(
            "MESSAGE",
            &plain_error(&format!("{}{}", entry.message, entry.details)),
        );
        // In this format, info has always been "notice" and debug "info".
        let level = *metadata.level();
        let priority = priority(level) - u8::from(matches!(level, Level::INFO | Level::DEBUG));
        entry.put("PRIORITY", &priority.to_string());
        entry.put("SYSLOG_IDENTIFIER", "raftline");
        entry.put("TARGET", metadata.target());
        entry.put("CODE_FILE", metadata.file().unwrap_or_default());
        entry.put("CODE_LINE", &metadata.line().unwrap_or_default().to_string());
        // There is nowhere to report a failure to log.
        let _ = self.0.send_to(&entry.datagram, SOCKET);
    }
}

#[derive(Default)]
struct Entry {
    datagram: Vec<u8>,
    message: String,
    details: String,
}

impl Entry {
    /// Appends a field in the length-prefixed form, which allows any value.
    fn put(&mut self, name: &str, value: &str) {
        let value = value
            .as_bytes()
            .get(..VALUE_MAX_BYTES)
            .unwrap_or(value.as_bytes());
        let len = (value.len() as u64).to_le_bytes();
        self.datagram
            .extend([name.as_bytes(), b"\n", &len, value, b"\n"].concat());
    }

    fn record(&mut self, field: &Field, value: &str, shown: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.message = value.into();
            return;
        }
        let _ = write!(self.details, " {field}={shown:?}");
        self.put(&format!("F_{}", field.name().to_ascii_uppercase()), value);
    }
}

impl Visit for Entry {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record(field, value, &value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record(field, &format!("{value:?}"), value);
    }
}
