//! The times of a connection. The clock is read once per batch, not once per request.
//!
//! A request is *late*, and does not start, once a timeout has passed since both its arrival and the connection's last
//! success. So a pipeline that fails takes two timeouts, however long it is.

use std::io;

use tokio::time::Instant;

use crate::client::service::Service;
use crate::node::Stamp;

pub(crate) struct Clock {
    opened: Instant,
    /// The time of the last event.
    now: Instant,
    /// When the buffered requests were read: nothing is read while a complete one is waiting.
    last_read: Stamp,
    /// The time of the last input or successful reply from the node, plus the time spent writing since.
    last_progress: Instant,
    /// Whether a request has failed since the last one that succeeded.
    is_failing: bool,
    /// An earlier time, and the microseconds from it to `now`.
    measured: (Instant, u64),
}

impl Clock {
    pub(crate) fn start() -> Clock {
        let now = Instant::now();
        Clock {
            opened: now,
            now,
            last_read: Stamp::default(),
            last_progress: now,
            is_failing: false,
            measured: (now, 0),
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
        self.measured = (self.now, 0);
        self.now
    }

    /// The microseconds from `start` to the last event. They are usually the same for all requests of a batch.
    #[inline]
    pub(crate) fn micros_since(&mut self, start: Instant) -> u64 {
        if self.measured.0 != start {
            let took = self.now.saturating_duration_since(start);
            self.measured = (
                start,
                took.as_secs() * 1_000_000 + u64::from(took.subsec_micros()),
            );
        }
        self.measured.1
    }

    /// Records a read, and returns the current time. Input that has waited behind a failure counts from its `arrival`.
    pub(crate) fn on_read(&mut self, arrival: Option<Instant>) -> Instant {
        let now = self.tick();
        self.last_read = now.into_std().into();
        self.last_progress = match arrival {
            Some(arrival) if self.is_failing => arrival.max(self.last_progress),
            _ => now,
        };
        now
    }

    /// Restarts the timeout of the buffered requests, because an earlier one has succeeded.
    #[inline]
    pub(crate) fn on_progress(&mut self) {
        (self.last_progress, self.is_failing) = (self.now, false);
    }

    pub(crate) fn on_failure(&mut self) {
        self.is_failing = true;
    }

    /// Excludes the time that the client took to read its replies from the request timeout. Returns the current time.
    pub(crate) fn on_written(&mut self) -> Instant {
        let (ready_at, now) = (self.now, self.tick());
        self.last_progress += now - ready_at;
        now
    }

    /// Counts the wait for a client's close towards the timeout, unless that alone would fail its requests.
    pub(crate) fn on_checked(&mut self, service: &Service) {
        let (since, now) = (self.now, self.tick());
        if !self.is_failing && self.is_late(service) {
            self.last_progress += now - since;
        }
    }

    /// The start of the buffered requests' timeout.
    pub(crate) fn last_progress(&self) -> Instant {
        self.last_progress
    }

    /// Whether that timeout had ended by the last event.
    #[inline]
    pub(crate) fn is_late(&self, service: &Service) -> bool {
        let (timeout, waited) = (service.options.request_timeout, || self.now - self.last_progress);
        // Comparing is cheaper than subtracting, and the two are equal after most reads.
        self.now > self.last_progress
            && waited() >= timeout
            && waited().saturating_sub(service.pauses.since(self.last_progress)) >= timeout
    }
}

pub(crate) fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::Options;
    use crate::node::Node;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_close_counts_towards_the_timeout_unless_it_alone_exceeds_that() {
        let service = Service::new(Node::channel(1).0, Options::default());
        let timeout = service.options.request_timeout;
        for (is_failing, wait, counted) in [
            (false, timeout / 2, timeout / 2),
            (false, timeout, Duration::ZERO),
            (true, timeout, timeout),
        ] {
            let mut clock = Clock {
                is_failing,
                ..Clock::start()
            };
            tokio::time::sleep(wait).await;
            clock.on_checked(&service);
            assert_eq!(clock.now() - clock.last_progress(), counted);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_duration_follows_both_its_start_and_the_last_event() {
        let mut clock = Clock::start();
        let first = clock.now();
        tokio::time::advance(Duration::from_millis(2)).await;
        let second = clock.tick();
        assert_eq!([second, first].map(|start| clock.micros_since(start)), [0, 2000]);
        tokio::time::advance(Duration::from_millis(3)).await;
        clock.on_written();
        assert_eq!(
            [first, second].map(|start| clock.micros_since(start)),
            [5000, 3000]
        );
    }
}
