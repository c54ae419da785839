//! The *flag*: a durable mark that commits may rest on what this server holds only in memory (`receipts`).
//!
//! It is set before the server vouches for any entry. It is cleared a second after the last request for receipts, or
//! before a stop, and only once all entries that the server has vouched for are on its disk. A server that starts with
//! the flag set may therefore have lost such entries (`doubt`), and one that starts without it has not.

use super::node::Raft;
use super::types::{Index, Ticks};

/// How long a request for receipts lasts.
const REQUEST_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Clear,
    Setting,
    Set,
    Clearing,
}

#[derive(Debug, Default)]
pub(super) struct Flag {
    state: State,
    /// Whether this server takes part in commits in memory.
    is_allowed: bool,
    requested_until: Ticks,
    /// The log must be durable up to here before the flag is cleared.
    vouched: Index,
}

impl Flag {
    #[inline]
    pub(super) fn is_in_use(&self) -> bool {
        self.is_allowed || self.state != State::Clear
    }

    pub(super) fn on_found_set(&mut self) {
        self.state = State::Set;
    }

    /// Records a request for receipts. Returns whether this server will give any.
    pub(super) fn on_request(&mut self, now: Ticks) -> bool {
        if self.is_allowed {
            self.requested_until = now.after(REQUEST_MS);
        }
        self.is_allowed
    }

    /// Returns whether a commit may rest on this server's log in memory, and if so records that it does up to `index`.
    pub(super) fn vouch_for(&mut self, index: Index, now: Ticks) -> bool {
        let may_vouch = self.state == State::Set && now < self.requested_until;
        if may_vouch {
            self.keep_until_synced(index);
        }
        may_vouch
    }

    pub(super) fn keep_until_synced(&mut self, index: Index) {
        self.vouched = self.vouched.max(index);
    }
}

impl Raft {
    /// Lets this server give receipts. Without that it clears its flag as soon as it can, as it should before a stop.
    pub(crate) fn allow_receipts(&mut self, is_allowed: bool) {
        self.flag.is_allowed = is_allowed;
        if !is_allowed {
            self.flag.requested_until = Ticks(0);
        }
    }

    /// Whether the flag may be set on the disk.
    pub(crate) fn is_flagged(&self) -> bool {
        self.flag.state != State::Clear
    }

    /// Returns the value to store in the flag, if it must change. [`Raft::flag_written`] must follow when that is
    /// durable. Call it after [`ready`](Raft::ready).
    #[inline]
    pub(crate) fn take_flag_write(&mut self) -> Option<bool> {
        let is_requested = self.now < self.flag.requested_until;
        self.flag.state = match self.flag.state {
            State::Clear if is_requested => State::Setting,
            State::Set if !is_requested && !self.is_doubting() && self.has_synced_vouched() => {
                State::Clearing
            }
            _ => return None,
        };
        Some(is_requested)
    }

    /// A later leader may have replaced some of the entries, but none that was committed.
    fn has_synced_vouched(&self) -> bool {
        self.durability.log_durable() >= self.flag.vouched.min(self.log.last().index)
    }

    /// Reports that the value from [`Raft::take_flag_write`] is durable.
    pub(crate) fn flag_written(&mut self) {
        self.flag.state = match self.flag.state {
            State::Setting | State::Set => State::Set,
            State::Clearing | State::Clear => State::Clear,
        };
        self.advance_commit_index();
    }
}
