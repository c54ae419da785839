//! Lets the buffered requests of a connection share one confirmation by a quorum.
//!
//! Once a linearizable read has succeeded, the node has applied every write that completed before that read started.
//! Its state is then current for all requests that had arrived by that start, however late they run. So a pipeline
//! whose requests wait for each other, such as `SUBSCRIBE`s, still takes one round trip.
//!
//! A confirmation ends with the next input. It also ends with any task that may write, because a follower can have the
//! reply to a write before it has applied it.
//!
//! A lease can serve a read while entries for other keys are not applied. In that mode, only a barrier confirms.
//! The same holds after a read of settings, which can succeed without a quorum.

use crate::kv::{Read, Reply};
use crate::node::{Answer, Outcome, ReadMode, Task, Tasks};

/// No request has this ticket.
const NO_TICKET: u64 = u64::MAX;

/// Added to the ticket of a request for the barrier that follows it, which has no slot in the pipeline.
const BARRIER_TICKET: u64 = 1 << 63;

pub(crate) struct Confirmation {
    mode: Option<ReadMode>,
    /// The ticket and the mode of the read that will provide it.
    awaited: (u64, ReadMode),
    /// Whether the read also confirmed the stored users.
    has_users: bool,
}

impl Default for Confirmation {
    fn default() -> Confirmation {
        Confirmation {
            mode: None,
            awaited: (NO_TICKET, ReadMode::Quorum),
            has_users: false,
        }
    }
}

impl Confirmation {
    #[inline]
    pub(crate) fn end(&mut self) {
        *self = Confirmation::default();
    }

    /// See [`InFlight::confirmed`](crate::node::InFlight::confirmed).
    #[inline]
    pub(crate) fn mode(&self) -> Option<ReadMode> {
        self.mode
    }

    /// Call it before tasks are submitted, unless the confirmation ends anyway. `has_deferred` says that a request is
    /// waiting for them.
    pub(crate) fn on_batch(&mut self, batch: &mut Tasks, has_deferred: bool) {
        let (mut in_flight, mut unconfirmed) = (batch.in_flight, None);
        for (ticket, task) in &batch.requests {
            let is_covered = match read_mode(task) {
                Some(mode) => mode == ReadMode::Stale || in_flight.confirms(mode),
                None => matches!(task, Task::Status),
            };
            if !is_covered {
                (in_flight.confirmed, unconfirmed) = (None, Some((ticket, task)));
            }
        }
        // The node serves a connection's reads in order, so the last one stands for all.
        let Some((ticket, last)) = unconfirmed else {
            return;
        };
        self.end();
        match (*ticket, read_mode(last), last) {
            (_, None, _) => {}
            (ticket, Some(mode @ ReadMode::Quorum), _)
            | (ticket, Some(mode), Task::Read(Read::Barrier, ..))
                if !matches!(last, Task::Settings(..)) =>
            {
                self.awaited = (ticket, mode);
            }
            (ticket, Some(mode), _) if has_deferred => {
                self.awaited = (BARRIER_TICKET + ticket, mode);
                batch
                    .requests
                    .push((BARRIER_TICKET + ticket, Task::barrier(mode)));
            }
            _ => {}
        }
    }

    #[inline]
    pub(crate) fn on_answer(&mut self, answer: &Answer) {
        if answer.ticket == self.awaited.0 {
            let has_failed = matches!(answer.outcome, Outcome::Reply(Reply::Error(_)));
            (self.mode, self.awaited.0) = ((!has_failed).then_some(self.awaited.1), NO_TICKET);
        }
    }

    pub(crate) fn has_users(&self) -> bool {
        self.has_users
    }

    /// Call it after a login has read the stored users, with no request in flight.
    pub(crate) fn on_users_read(&mut self, mode: ReadMode) {
        self.end();
        (self.mode, self.has_users) = (Some(mode).filter(|mode| *mode == ReadMode::Quorum), true);
    }
}

/// `None` unless the task is a read that the node orders with the connection's other reads.
fn read_mode(task: &Task) -> Option<ReadMode> {
    match task {
        Task::Read(.., mode) | Task::Listing(.., mode) | Task::Settings(_, mode) | Task::View(_, mode) => {
            Some(*mode)
        }
        _ => None,
    }
}
