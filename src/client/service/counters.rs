//! What has happened on the client port, for INFO and metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::counter::Counter;
use crate::kv::Code;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters of the client port; all begin at 0 and only `connections` goes down again.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($name: Counter,)*
            connections: AtomicU64,
            /// Error replies by their code, in the order of [`Code::ALL`].
            errors: [Counter; Code::ALL.len()],
            command_rate: Rate,
        }

        impl Counters {
            $($(#[$doc])* pub fn $name(&self) -> u64 { self.$name.load() })*
        }
    };
}

counters! {
    /// Clients that ever connected, those refused not counted.
    connections_received,
    /// Clients refused because of `limits.max_connections`.
    connections_rejected,
    /// Requests that were read, refused ones included.
    commands,
    /// Connections closed because of what is no request, or is too large.
    protocol_errors,
    /// Connections that CLIENT KILL closed.
    killed,
    /// Connections closed because nothing came for `limits.idle_timeout`.
    idle_closed,
    /// Connections cut because their clients did not read their replies.
    stalled,
    /// Requests that were refused because all connections together held too much, see `budget`.
    over_budget,
    /// Reads of a key that was there.
    hits,
    /// Reads of a key that was not.
    misses,
    /// Bytes read from clients.
    bytes_in,
    /// Bytes written to clients.
    bytes_out,
}

/// How much there was in the last whole second, without a clock that ticks for it.
#[derive(Debug, Default)]
struct Rate {
    /// The second that `current` counts, from the start of the process.
    second: AtomicU64,
    current: AtomicU64,
    /// What the second before had.
    previous: AtomicU64,
}

impl Rate {
    /// Who comes at the same moment from another thread may be counted a second too early or late.
    fn add(&self, n: u64, second: u64) {
        let last = self.second.swap(second, Ordering::Relaxed);
        if last != second {
            let count = self.current.swap(0, Ordering::Relaxed);
            let previous = if last + 1 == second { count } else { 0 };
            self.previous.store(previous, Ordering::Relaxed);
        }
        self.current.fetch_add(n, Ordering::Relaxed);
    }

    fn per_second(&self, second: u64) -> u64 {
        match second.saturating_sub(self.second.load(Ordering::Relaxed)) {
            0 => self.previous.load(Ordering::Relaxed),
            1 => self.current.load(Ordering::Relaxed),
            _ => 0,
        }
    }
}

impl Counters {
    /// Clients that are connected.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn on_rejected(&self) {
        self.connections_rejected.add(1);
    }

    /// Counts a client as connected until the guard is dropped.
    pub(crate) fn on_connected(&self) -> Connected<'_> {
        self.connections_received.add(1);
        self.connections.fetch_add(1, Ordering::Relaxed);
        Connected(self)
    }

    /// So many requests came, at this time after the start.
    pub(crate) fn on_commands(&self, count: u64, uptime: Duration) {
        self.commands.add(count);
        self.command_rate.add(count, uptime.as_secs());
    }

    /// How many requests came in the last whole second.
    pub(crate) fn commands_per_second(&self, uptime: Duration) -> u64 {
        self.command_rate.per_second(uptime.as_secs())
    }

    /// Error replies that were made.
    pub fn errors(&self) -> u64 {
        self.errors.iter().map(Counter::load).sum()
    }

    /// Error replies with this code.
    pub fn errors_of(&self, code: Code) -> u64 {
        let by_code = Code::ALL.iter().zip(&self.errors);
        by_code
            .filter(|(of, _)| **of == code)
            .map(|(_, counter)| counter.load())
            .sum()
    }

    pub(crate) fn on_error(&self, code: Code) {
        let place = Code::ALL.iter().position(|of| *of == code);
        if let Some(counter) = place.and_then(|place| self.errors.get(place)) {
            counter.add(1);
        }
    }

    pub(crate) fn on_protocol_error(&self) {
        self.protocol_errors.add(1);
    }

    pub(crate) fn on_killed(&self) {
        self.killed.add(1);
    }

    pub(crate) fn on_idle_closed(&self) {
        self.idle_closed.add(1);
    }

    pub(crate) fn on_stalled(&self) {
        self.stalled.add(1);
    }

    pub(crate) fn on_over_budget(&self) {
        self.over_budget.add(1);
    }

    /// CONFIG RESETSTAT: those of INFO at 0, but for what says what is now.
    pub(crate) fn reset(&self) {
        let counters = [
            &self.connections_received,
            &self.connections_rejected,
            &self.commands,
            &self.hits,
            &self.misses,
            &self.bytes_in,
            &self.bytes_out,
        ];
        counters.into_iter().chain(&self.errors).for_each(Counter::reset);
    }

    pub(crate) fn on_lookup(&self, found: bool) {
        if found {
            self.hits.add(1)
        } else {
            self.misses.add(1)
        }
    }

    pub(crate) fn on_read(&self, bytes: usize) {
        self.bytes_in.add(bytes as u64);
    }

    pub(crate) fn on_written(&self, bytes: usize) {
        self.bytes_out.add(bytes as u64);
    }
}

/// A connected client.
#[derive(Debug)]
pub(crate) struct Connected<'a>(&'a Counters);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_that_of_the_last_whole_second() {
        let rate = Rate::default();
        rate.add(3, 7);
        rate.add(4, 7);
        assert_eq!([7, 8, 9].map(|second| rate.per_second(second)), [0, 7, 0]);
        rate.add(1, 8);
        assert_eq!([8, 9, 10].map(|second| rate.per_second(second)), [7, 1, 0]);
        rate.add(2, 20);
        assert_eq!(rate.per_second(20), 0, "nothing came in the second before");
    }
}
