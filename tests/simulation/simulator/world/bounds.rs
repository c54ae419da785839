//! Holds every request to the time and the errors that the current phase allows.
//!
//! Bounds are numbers and error codes from the manual. They depend on the simulated conditions, and never on the node's
//! own reason for a delay, so if a check fails, fix the product or the manual.

use std::collections::BTreeMap;

use raftline::kv::{Code, Error};

use super::serving::TIMER_DELAY_MS;
use super::{MS, World};
use crate::simulator::clients::CACHED_REPLIES_FULL;
use crate::simulator::connection::is_end;
use crate::simulator::node::slowest_us;
use crate::simulator::request_log::{Kind, Record};

/// Parts of the errors that the workloads provoke, and that depend only on the data.
const DATA_ERRORS: [&str; 5] = [
    "there is no lease",
    "a lease id must be",
    "BUSYGROUP",
    "equal or smaller",
    CACHED_REPLIES_FULL,
];

/// Parts of the errors of a node that catches up after a restart: for a stale read before it has applied anything, and
/// for the requests in flight when it installs the leader's snapshot.
const RESTART_ERRORS: [&str; 2] = ["has no state yet", "a snapshot replaced the"];

/// What the clients of one node may see. Time in which its process is paused does not count.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) reply_ms: u64,
    /// For a pipelined request, from the last success on its connection.
    pub(super) pipelined_ms: u64,
    /// For a blocking command, beyond its own timeout.
    pub(super) blocking_ms: u64,
    pub(super) errors: &'static [Code],
    pub(super) may_close: bool,
    pub(super) may_restart: bool,
}

/// A phase in which each member has bounds.
pub(super) struct Strict {
    /// The name of its check.
    name: &'static str,
    bounds: BTreeMap<u64, Bounds>,
    /// The requests that have ended within their bounds.
    passed: usize,
}

impl Bounds {
    fn limit_ms(&self, kind: Kind) -> Option<u64> {
        match kind {
            Kind::Single => Some(self.reply_ms),
            Kind::Pipelined => Some(self.pipelined_ms),
            Kind::Blocking { timeout_ms: 0 } | Kind::Untimed => None,
            Kind::Blocking { timeout_ms } => Some(timeout_ms + self.blocking_ms),
        }
    }

    fn allows(&self, error: &Error) -> bool {
        if is_end(error) {
            return self.may_close;
        }
        let says = |text: &str| error.to_string().contains(text);
        self.errors.contains(&error.code)
            || DATA_ERRORS.into_iter().any(says)
            || self.may_restart && RESTART_ERRORS.into_iter().any(says)
    }
}

impl World {
    /// Gives each member the bounds for its ID, also for the requests in flight.
    pub(super) fn impose_bounds(&mut self, name: &'static str, bounds: impl Fn(u64) -> Bounds) {
        self.check_bounds();
        self.strict = Some(Strict {
            name,
            bounds: self.members().into_iter().map(|id| (id, bounds(id))).collect(),
            passed: 0,
        });
    }

    /// Returns how many requests have ended within the bounds.
    pub(super) fn lift_bounds(&mut self) -> usize {
        self.check_bounds();
        self.strict.take().map_or(0, |strict| strict.passed)
    }

    /// Checks the pending requests, and those that have ended since the last call.
    pub(super) fn check_bounds(&mut self) {
        let (ended, pending) = (self.request_log.take_ended(), self.request_log.pending());
        for record in ended.iter().chain(&pending) {
            match &self.strict {
                Some(strict) => self.check_strictly(record, strict),
                None => self.check_leaderless(record),
            }
        }
        if let Some(strict) = &mut self.strict {
            strict.passed += ended.len();
        }
    }

    fn check_strictly(&self, record: &Record, strict: &Strict) {
        let (name, bounds, waited_ms) = (
            strict.name,
            strict.bounds[&record.node],
            self.waited_us(record) / MS,
        );
        assert!(
            record.error.as_ref().is_none_or(|error| bounds.allows(error)),
            "{name}: this error is not allowed: {record:?}"
        );
        if let Some(limit_ms) = bounds.limit_ms(record.kind) {
            let limit_ms = limit_ms + self.memory_pause_ms(record);
            assert!(
                waited_ms < limit_ms,
                "{name}: a request has taken {waited_ms} ms, and may take {limit_ms}: {record:?}"
            );
        }
    }

    /// A leader that is short of memory may pause writes for a quarter of the request timeout. The manual permits that
    /// from 90% of its limit, where a cache stays, but this check does only above the limit. A record does not tell
    /// reads from writes, so both get the time.
    fn memory_pause_ms(&self, record: &Record) -> u64 {
        let pause_ms = self.setup.request_timeout_ms / 4;
        let exceeded_at_us = self
            .newest_leader()
            .and_then(|id| self.nodes[&id].process.as_ref()?.memory.as_ref()?.exceeded_at_us);
        match exceeded_at_us {
            Some(at_us) if at_us + pause_ms * MS >= record.since => pause_ms,
            _ => 0,
        }
    }

    /// Overlapping faults have only this bound: a node that has known no leader since a request arrived ends it within
    /// two timeouts. For a blocking command, each is at least what the manual counts as an election.
    ///
    /// A node buffers stalled pipelines in a 32nd of its free memory, and the timeout of further requests starts when
    /// it reads them. The simulated limit on resident memory leaves next to no such buffer, so the time then counts
    /// from the previous reply.
    fn check_leaderless(&self, record: &Record) {
        let mut timeout_ms = self.setup.request_timeout_ms;
        if matches!(record.kind, Kind::Blocking { .. }) {
            timeout_ms = timeout_ms.max(self.setup.election_timeout_ms * 5 / 2);
        }
        let limit_us = slowest_us(2 * timeout_ms * MS, self.setup.drift_max_ppm);
        let mut waited_us = self.waited_us(record);
        if self.setup.resident_limit_bytes > 0 {
            waited_us = waited_us.min(record.ended_at.unwrap_or(self.now) - record.previous_reply_at);
        }
        assert!(
            record.kind == Kind::Untimed
                || self.nodes[&record.node].led_at >= record.since
                || waited_us < limit_us + TIMER_DELAY_MS * MS,
            "a node without a leader replies: a request has taken {} ms: {record:?}",
            waited_us / MS
        );
    }

    /// How long a request has waited since its node's last pause.
    fn waited_us(&self, record: &Record) -> u64 {
        let since = record.since.max(self.nodes[&record.node].paused_until);
        record.ended_at.unwrap_or(self.now).saturating_sub(since)
    }
}
