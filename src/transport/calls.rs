//! The pending calls of one connection, by request id and by deadline.
//!
//! A call stays in the table from when it is queued until its response, its deadline, its cancellation or the end of
//! the connection. `written` is set just before its first write to the socket, so "not written" is certain and
//! "written" means "possibly delivered".
//!
//! Memory: at most `max` calls.

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

/// The pending calls of one connection.
#[derive(Debug, Default)]
pub(super) struct Calls {
    waiters: HashMap<u64, Waiter>,
    by_token: HashMap<u64, u64>,
    by_deadline: BTreeSet<(Instant, u64)>,
    max: usize,
}

#[derive(Debug)]
struct Waiter {
    token: u64,
    deadline: Instant,
    written: bool,
}

/// A call that will get no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Failed {
    /// The caller's token for the call.
    pub(super) token: u64,
    /// Whether any of its bytes may have been sent.
    pub(super) written: bool,
}

impl Calls {
    /// An empty table.
    pub(super) fn new(max: usize) -> Calls {
        Calls {
            max,
            ..Calls::default()
        }
    }

    /// Whether the table has reached its maximum number of calls.
    pub(super) fn is_full(&self) -> bool {
        self.waiters.len() >= self.max
    }

    /// Adds a call. Returns whether its deadline is now the earliest.
    pub(super) fn insert(&mut self, request_id: u64, token: u64, deadline: Instant) -> bool {
        let earliest = self.next_deadline().is_none_or(|first| deadline < first);
        self.waiters.insert(
            request_id,
            Waiter {
                token,
                deadline,
                written: false,
            },
        );
        self.by_token.insert(token, request_id);
        self.by_deadline.insert((deadline, request_id));
        earliest
    }

    /// Marks a call as written, just before its bytes go to the socket. Returns `false` if the call is no longer
    /// pending, in which case it must not be written.
    pub(super) fn begin_write(&mut self, request_id: u64) -> bool {
        match self.waiters.get_mut(&request_id) {
            Some(waiter) => {
                waiter.written = true;
                true
            }
            None => false,
        }
    }

    /// Removes a call because its response has arrived or it cannot be written. Returns its token, or `None` if it is
    /// no longer pending.
    pub(super) fn take(&mut self, request_id: u64) -> Option<u64> {
        let waiter = self.waiters.remove(&request_id)?;
        self.by_deadline.remove(&(waiter.deadline, request_id));
        // If the caller has reused the token, it belongs to the later call.
        if self.by_token.get(&waiter.token) == Some(&request_id) {
            self.by_token.remove(&waiter.token);
        }
        Some(waiter.token)
    }

    /// Removes the call with this token. Returns `false` if there is none.
    pub(super) fn cancel(&mut self, token: u64) -> bool {
        let request_id = self.by_token.get(&token).copied();
        request_id.and_then(|id| self.take(id)).is_some()
    }

    /// The earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|first| first.0)
    }

    /// Removes and returns the calls whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Failed> {
        let mut failed = Vec::new();
        while let Some(&(deadline, request_id)) = self.by_deadline.first()
            && deadline <= now
        {
            self.by_deadline.pop_first();
            let written = self.waiters.get(&request_id).is_some_and(|waiter| waiter.written);
            failed.extend(self.take(request_id).map(|token| Failed { token, written }));
        }
        failed
    }

    /// Removes and returns all calls, in the order in which they were made.
    pub(super) fn fail_all(&mut self) -> Vec<Failed> {
        let mut waiters: Vec<_> = self.waiters.drain().collect();
        self.by_token.clear();
        self.by_deadline.clear();
        waiters.sort_unstable_by_key(|(request_id, _)| *request_id);
        let failed = |(_, waiter): (u64, Waiter)| Failed {
            token: waiter.token,
            written: waiter.written,
        };
        waiters.into_iter().map(failed).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_call_ends_once() {
        let now = Instant::now();
        let at = |s| now + Duration::from_secs(s);
        let mut calls = Calls::new(5);
        assert!(calls.insert(1, 101, at(5)));
        assert!(calls.insert(2, 102, at(3)), "the earliest now");
        assert!(!calls.insert(3, 103, at(4)));
        assert!(!calls.insert(4, 104, at(9)) && !calls.is_full());
        assert!(!calls.insert(5, 105, at(9)) && calls.is_full());
        assert!(calls.begin_write(1) && calls.begin_write(3));
        assert_eq!(calls.take(1), Some(101));
        assert_eq!(calls.take(1), None, "a second answer finds nobody");
        assert!(calls.cancel(105) && !calls.cancel(105) && !calls.begin_write(5));
        assert_eq!(calls.next_deadline(), Some(at(3)));
        let failed = |token, written| Failed { token, written };
        assert_eq!(calls.expire(at(4)), [failed(102, false), failed(103, true)]);
        assert_eq!(calls.fail_all(), [failed(104, false)]);
        assert!(calls.next_deadline().is_none() && calls.by_token.is_empty());
    }
}
