//! Sets up logging: to stderr as text or JSON, or to the journal with structured fields.
//!
//! A dedicated thread writes to stderr, which may be an unread pipe or a file on the same disk as the Raft log: logging
//! must not delay heartbeats. Writes to the journal's socket (`format = "journald"`) are synchronous, and block while
//! the journal hangs.

mod journal;

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

use rustix::fs::fstat;
use tracing::Level;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{EnvFilter, ParseError};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{fmt, reload};

use crate::base::words::plain_error;
use crate::config::{Log, LogFormat};

/// Why logging could not be set up or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoggingError {
    /// The level is not a valid filter. [`Config`](crate::config::Config) rejects such levels.
    #[error("log.level: {0}")]
    Level(#[from] ParseError),
    /// Logging was already set up in this process.
    #[error("logging was set up twice: {0}")]
    Twice(#[from] TryInitError),
    /// The subscriber is gone.
    #[error("cannot change the log level: {0}")]
    Reload(#[from] reload::Error),
}

/// The maximum number of queued lines. Further lines are dropped.
const WAITING_MAX: usize = 10_000;

/// The logging of a running process. Dropping it flushes the queued lines, for at most one second.
#[derive(Debug)]
pub(crate) struct Logging {
    filter: reload::Handle<EnvFilter, Registry>,
    _writer: WorkerGuard,
}

impl Logging {
    /// Starts logging as configured. If the journal is unavailable, logs text to stderr, starting with a warning.
    ///
    /// # Errors
    /// The level is not a valid filter, or logging is already set up.
    pub(crate) fn start(log: &Log) -> Result<Logging, LoggingError> {
        let (filter, handle) = reload::Layer::new(EnvFilter::try_new(&log.level)?);
        let (stderr, writer) = NonBlockingBuilder::default()
            .buffered_lines_limit(WAITING_MAX)
            .thread_name("log")
            .finish(PlainStderr);
        let (lines, warning) = lines(log.format, stderr);
        tracing_subscriber::registry()
            .with(filter)
            .with(lines)
            .try_init()?;
        if let Some(error) = warning {
            tracing::warn!(%error, "cannot connect to journald; logging to stderr as text");
        }
        Ok(Logging {
            filter: handle,
            _writer: writer,
        })
    }

    /// Changes the log filter.
    ///
    /// # Errors
    /// The level is not a valid filter, or the subscriber is gone.
    pub(crate) fn set_level(&self, level: &str) -> Result<(), LoggingError> {
        Ok(self.filter.reload(EnvFilter::try_new(level)?)?)
    }
}

/// Standard error, without the numbers of system errors. The logging thread writes each event in one call.
struct PlainStderr;

impl Write for PlainStderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(plain_error(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

type Lines<S> = Box<dyn Layer<S> + Send + Sync>;
type Filtered = tracing_subscriber::layer::Layered<reload::Layer<EnvFilter, Registry>, Registry>;

/// Returns the layer that writes lines, and the error if it had to fall back to text.
fn lines(format: LogFormat, stderr: NonBlocking) -> (Lines<Filtered>, Option<io::Error>) {
    let stderr = match is_journal() {
        true => BoxMakeWriter::new(journal::Prefixed(stderr, Level::INFO)),
        false => BoxMakeWriter::new(stderr),
    };
    match format {
        LogFormat::Text => (text(stderr), None),
        LogFormat::Json => (fmt::layer().json().with_writer(stderr).boxed(), None),
        LogFormat::Journald => match journal::Native::connect() {
            Ok(layer) => (layer.boxed(), None),
            Err(error) => (text(stderr), Some(error)),
        },
    }
}

fn text(stderr: BoxMakeWriter) -> Lines<Filtered> {
    let layer = fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        .with_writer(stderr);
    // The journal stamps each line itself.
    match is_journal() {
        true => layer.without_time().boxed(),
        false => layer.boxed(),
    }
}

/// Prints an error directly to standard error. In the journal, it gets the priority of an error.
pub(crate) fn print_error(text: &str) {
    let text = plain_error(text);
    let text = match is_journal() {
        true => journal::with_priority(Level::ERROR, &text),
        false => text,
    };
    // There is nowhere else to report a failure.
    let _ = writeln!(io::stderr(), "{text}");
}

/// Whether standard error is connected to the journal.
fn is_journal() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| is_stream(io::stderr(), &stream))
}

/// Whether JOURNAL_STREAM names this output, by device and inode. A process inherits the variable even if its output is
/// redirected, for example by a shell in a unit.
fn is_stream(output: impl AsFd, stream: &str) -> bool {
    fstat(output).is_ok_and(|stat| format!("{}:{}", stat.st_dev, stat.st_ino) == stream)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn only_the_output_that_the_variable_names_goes_to_the_journal() {
        let [journal, file] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let metadata = journal.metadata().unwrap();
        let stream = format!("{}:{}", metadata.dev(), metadata.ino());
        assert!(is_stream(&journal, &stream));
        assert!(!is_stream(&file, &stream) && !is_stream(&file, ""));
    }
}
