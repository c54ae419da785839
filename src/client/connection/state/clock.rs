//! The times of a connection. The clock is read once per batch, not once per request.

use std::io;

use tokio::time::Instant;

use crate::client::service::Service;
use crate::node::Stamp;

pub(crate) struct Clock {
    opened: Instant,
    /// The time of the last event.
    now: Instant,
    /// When the buffered requests arrived: nothing is read while a complete one is waiting.
    last_read: Stamp,
    /// The time of the last read or successful reply from the node, plus the time spent writing since.
    last_progress: Instant,
}

impl Clock {
    pub(crate) fn start() -> Clock {
        let now = Instant::now();
        Clock {
            opened: now,
            now,
            last_read: Stamp::default(),
            last_progress: now,
        }
    }

    pub(crate) fn opened(&self) -> Instant {
        self.opened
    }

    #[inline]
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    #[inline]
    pub(crate) fn last_read(&self) -> Stamp {
        self.last_read
    }

    pub(crate) fn tick(&mut self) -> Instant {
        self.now = Instant::now();
        self.now
    }

    /// Records a socket read, and returns the current time.
    pub(crate) fn on_read(&mut self) -> Instant {
        let now = self.tick();
        (self.last_read, self.last_progress) = (now.into_std().into(), now);
        now
    }

    /// Restarts the timeout of the buffered requests, because an earlier one has succeeded.
    #[inline]
    pub(crate) fn on_progress(&mut self) {
        self.last_progress = self.now;
    }

    /// Excludes the time that the client took to read its replies from the request timeout. Returns the current time.
    pub(crate) fn on_written(&mut self) -> Instant {
        let ready_at = std::mem::replace(&mut self.now, Instant::now());
        self.last_progress += self.now - ready_at;
        self.now
    }

    /// The start of the buffered requests' timeout.
    pub(crate) fn last_progress(&self) -> Instant {
        self.last_progress
    }

    /// Whether that timeout had ended by the last event.
    #[inline]
    pub(crate) fn is_late(&self, service: &Service) -> bool {
        let (timeout, waited) = (service.options.request_timeout, || self.now - self.last_progress);
        // Comparing is cheaper than subtracting, and the two are equal after every read.
        self.now > self.last_progress
            && waited() >= timeout
            && waited().saturating_sub(service.pauses.since(self.last_progress)) >= timeout
    }
}

pub(crate) fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}
