//! The feature level, the clock offset and the hold time of read leases in force at the end of the leader's log.
//!
//! A new entry is applied after every entry before it, so the leader must go by control entries that are not applied
//! yet, including those that it inherits from earlier terms.

use super::Context;
use crate::kv::{self, Control, FeatureLevel};
use crate::raft::{Index, Payload, Term};

/// The effect of all control entries in the log of the leader of `term`.
#[derive(Debug)]
pub(crate) struct LogEnd {
    term: Term,
    level: FeatureLevel,
    clock_offset_ms: i64,
    hold_ms: u64,
}

impl LogEnd {
    pub(super) fn append(&mut self, control: &Control) {
        match control {
            Control::RaiseLevel(level) => self.level = self.level.max(*level),
            Control::SetClockOffset(offset_ms) => self.clock_offset_ms = *offset_ms,
            Control::SetReadLease { hold_ms } => self.hold_ms = *hold_ms,
            Control::ExtendLeases { .. } | Control::Gap => {}
        }
    }
}

impl Context {
    /// Reads the unapplied control entries if this node has just been elected. Returns whether it has.
    pub(crate) fn scan_if_elected(&mut self) -> bool {
        if !self.raft.is_leader() || self.log_end().is_some() {
            return false;
        }
        let mut end = LogEnd {
            term: self.raft.term(),
            level: self.store.level(),
            clock_offset_ms: self.store.clock_offset_ms(),
            hold_ms: self.store.read_lease_hold_ms(),
        };
        let unapplied = (self.store.applied() + 1..).map_while(|index| self.raft.log().entry(Index(index)));
        for entry in unapplied {
            if let Payload::Command(bytes) = &entry.payload
                && let Some(control) = kv::decode_control(bytes)
            {
                end.append(&control);
            }
        }
        self.raft.await_earlier_leases(end.hold_ms);
        self.log_end = Some(end);
        true
    }

    fn log_end(&self) -> Option<&LogEnd> {
        self.log_end.as_ref().filter(|end| end.term == self.raft.term())
    }

    /// On the leader, the level at which an entry proposed now will be applied. Elsewhere, the applied level.
    pub(crate) fn log_level(&self) -> FeatureLevel {
        self.log_end().map_or(self.store.level(), |end| end.level)
    }

    /// The hold time of read leases, in the same sense as [`log_level`](Self::log_level).
    pub(crate) fn logged_hold_ms(&self) -> u64 {
        self.log_end()
            .map_or(self.store.read_lease_hold_ms(), |end| end.hold_ms)
    }

    /// The applied hold time if this node may use read leases, and otherwise 0.
    pub(crate) fn read_lease_hold_ms(&self) -> u64 {
        match self.raft.configured_hold_ms() > 0 {
            true => self.store.read_lease_hold_ms(),
            false => 0,
        }
    }

    /// Cluster time minus log time, in the same sense as [`log_level`](Self::log_level).
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.log_end()
            .map_or(self.store.clock_offset_ms(), |end| end.clock_offset_ms)
    }
}
