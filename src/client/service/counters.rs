//! Counters of the client port, for INFO and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::counter::{Counter, HitCounters};
use crate::base::lock;
use crate::kv::{Code, Error};

/// Scripts choose their own error codes. As in Redis, further and longer ones count as `ERR`.
const CUSTOM_CODES_MAX: usize = 128;
const CUSTOM_CODE_MAX_BYTES: usize = 32;

/// Declares each counter with its getter and, after a colon, the method that increments it.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident $(: $increment:ident)?,)*) => {
        /// Counters of the client port; all begin at 0 and only `connections` goes down again.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($name: Counter,)*
            connections: AtomicU64,
            /// Error replies, indexed by their code.
            errors: [Counter; Code::ALL.len()],
            /// The part of `Code::Err` that clients see under other codes, such as `WRONGTYPE`.
            custom_errors: Mutex<BTreeMap<String, u64>>,
            command_rate: Rate,
            byte_rates: Mutex<ByteRates>,
            /// The node counts these.
            lookups: Arc<HitCounters>,
        }

        impl Counters {
            $($(#[$doc])* pub fn $name(&self) -> u64 { self.$name.load() })*
            $($(pub(crate) fn $increment(&self) { self.$name.add(1) })?)*
        }
    };
}

counters! {
    /// Connections accepted, excluding rejected ones.
    connections_received,
    /// Connections rejected because of `limits.max_connections`.
    connections_rejected: on_rejected,
    /// Requests read, including rejected ones.
    commands,
    /// Connections closed because of malformed or oversized input.
    protocol_errors: on_protocol_error,
    /// Connections that CLIENT KILL closed.
    killed: on_killed,
    /// Connections closed by `limits.idle_timeout`.
    idle_closed: on_idle_closed,
    /// Connections closed because the client did not read its replies.
    stalled: on_stalled,
    /// Requests rejected because the shared memory budget was exceeded.
    over_budget: on_over_budget,
    /// Bytes read from clients.
    bytes_in,
    /// Bytes written to clients.
    bytes_out,
}

/// Counts the events of the last full second, without a timer.
#[derive(Debug, Default)]
struct Rate {
    /// The second that `current` counts, from the start of the process.
    second: AtomicU64,
    current: AtomicU64,
    /// The count of the previous second.
    previous: AtomicU64,
}

/// The bytes in and out. They are sampled when a client asks, so that reads and writes do no further work.
#[derive(Debug, Default)]
struct ByteRates {
    sampled_at: Duration,
    totals: [u64; 2],
    per_second: [f64; 2],
}

impl Rate {
    /// Concurrent calls may be attributed to an adjacent second.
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
    pub(super) fn new(lookups: Arc<HitCounters>) -> Counters {
        Counters {
            lookups,
            ..Counters::default()
        }
    }

    /// Reads of an existing key.
    pub fn hits(&self) -> u64 {
        self.lookups.hits.load()
    }

    /// Reads of a missing key.
    pub fn misses(&self) -> u64 {
        self.lookups.misses.load()
    }

    /// Clients that are connected.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Counts a client as connected until the guard is dropped.
    pub(crate) fn on_connected(&self) -> Connected<'_> {
        self.connections_received.add(1);
        self.connections.fetch_add(1, Ordering::Relaxed);
        Connected(self)
    }

    /// Counts requests that arrived at `uptime`.
    pub(crate) fn on_commands(&self, count: u64, uptime: Duration) {
        self.commands.add(count);
        self.command_rate.add(count, uptime.as_secs());
    }

    /// The number of requests in the last full second.
    pub(crate) fn commands_per_second(&self, uptime: Duration) -> u64 {
        self.command_rate.per_second(uptime.as_secs())
    }

    /// The bytes read and written per second, since the last call that is at least a second old.
    pub(crate) fn bytes_per_second(&self, uptime: Duration) -> [f64; 2] {
        let mut rates = lock(&self.byte_rates);
        let seconds = uptime.saturating_sub(rates.sampled_at).as_secs_f64();
        if seconds >= 1.0 {
            let ([read, written], totals) = (rates.totals, [self.bytes_in(), self.bytes_out()]);
            let added = [
                self.bytes_in().saturating_sub(read),
                self.bytes_out().saturating_sub(written),
            ];
            *rates = ByteRates {
                sampled_at: uptime,
                totals,
                per_second: added.map(|bytes| bytes as f64 / seconds),
            };
        }
        rates.per_second
    }

    /// The number of error replies.
    pub fn errors(&self) -> u64 {
        self.errors.iter().map(Counter::load).sum()
    }

    /// Error replies with this code.
    pub fn errors_of(&self, code: Code) -> u64 {
        self.errors.get(code as usize).map_or(0, Counter::load)
    }

    /// Error replies by the code that clients see.
    pub(crate) fn errors_by_name(&self) -> BTreeMap<String, u64> {
        let mut counts = lock(&self.custom_errors).clone();
        let custom: u64 = counts.values().sum();
        for code in Code::ALL {
            let count = self
                .errors_of(code)
                .saturating_sub(if code == Code::Err { custom } else { 0 });
            if count > 0 {
                *counts.entry(code.as_str().into()).or_default() += count;
            }
        }
        counts
    }

    #[cold]
    pub(crate) fn on_error(&self, error: &Error) {
        if let Some(counter) = self.errors.get(error.code as usize) {
            counter.add(1);
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        let is_valid =
            |name: &&str| (1..=CUSTOM_CODE_MAX_BYTES).contains(&name.len()) && name.bytes().all(is_plain);
        if let Some(name) = error.custom_code().filter(is_valid) {
            let mut counts = lock(&self.custom_errors);
            if counts.len() < CUSTOM_CODES_MAX || counts.contains_key(name) {
                *counts.entry(name.into()).or_default() += 1;
            }
        }
    }

    /// Resets the counters of INFO, but not its gauges.
    pub(crate) fn reset(&self) {
        let counters = [
            &self.connections_received,
            &self.connections_rejected,
            &self.commands,
            &self.lookups.hits,
            &self.lookups.misses,
            &self.bytes_in,
            &self.bytes_out,
        ];
        counters.into_iter().chain(&self.errors).for_each(Counter::reset);
        lock(&self.custom_errors).clear();
    }

    pub(crate) fn on_read(&self, bytes: usize) {
        self.bytes_in.add(bytes as u64);
    }

    pub(crate) fn on_written(&self, bytes: usize) {
        self.bytes_out.add(bytes as u64);
    }
}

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
