//! Clients that share one lease after another: they attach a key, read it, renew the lease and revoke it.
//!
//! The history of each lease must be linearizable. So its key ends with it, and neither comes back. A short lease may
//! expire at any time here, because `time` checks that none ends early.

use std::collections::BTreeMap;

use raftline::kv::Reply;
use support::linearizable::{Model, Operation, Outcome, by_key};

use super::{FOREVER_MS, Requests, Turn};
use crate::simulator::checker::check_linearizable;

/// All but `Get` return nothing if the lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Sets the key to this value, and returns 1.
    Attach(u64),
    Get,
    /// Returns 1.
    Renew,
    /// Returns the number of deleted keys.
    Revoke,
}

struct Lease;

impl Model for Lease {
    /// Whether it has ended, and the value of its key.
    type State = (bool, Option<u64>);
    type Action = Action;
    type Output = Option<u64>;

    fn step(&self, state: &Self::State, action: &Action, seen: Option<&Option<u64>>) -> Option<Self::State> {
        let (returned, next) = match (*state, *action) {
            ((true, _), _) => (None, *state),
            (_, Action::Attach(value)) => (Some(1), (false, Some(value))),
            ((_, value), Action::Get) => (value, *state),
            (_, Action::Renew) => (Some(1), *state),
            ((_, value), Action::Revoke) => (Some(u64::from(value.is_some())), (true, None)),
        };
        seen.is_none_or(|seen| *seen == returned).then_some(next)
    }
}

#[derive(Clone, Copy)]
enum Request {
    Grant { ttl_ms: u64 },
    Use(u64, Action),
}

#[derive(Default)]
pub(super) struct Leases {
    /// The ID of the lease in use.
    current: Option<u64>,
    /// Each client's request, and when it was sent.
    pending: BTreeMap<usize, (Request, u64)>,
    history: Vec<Operation<Action>>,
}

impl Leases {
    pub(super) fn next(&mut self, turn: Turn) -> Requests {
        let request = match (self.current, turn.rng.below(12)) {
            (None, 0..6) => Request::Grant { ttl_ms: FOREVER_MS },
            (None, _) => Request::Grant {
                ttl_ms: 1 + turn.rng.below(1000),
            },
            (Some(id), 0) => Request::Use(id, Action::Revoke),
            (Some(id), 1..4) => Request::Use(id, Action::Attach(turn.number)),
            (Some(id), 4..6) => Request::Use(id, Action::Renew),
            (Some(id), _) => Request::Use(id, Action::Get),
        };
        self.pending.insert(turn.client, (request, turn.now));
        let command = match request {
            Request::Grant { ttl_ms } => format!("LEASE GRANT {ttl_ms}"),
            Request::Use(id, Action::Attach(value)) => format!("SET h/lock{id} {value} LEASE {id}"),
            Request::Use(id, Action::Get) => format!("GET h/lock{id}"),
            Request::Use(id, Action::Renew) => format!("LEASE KEEPALIVE {id}"),
            Request::Use(id, Action::Revoke) => format!("LEASE REVOKE {id}"),
        };
        Requests::single(command, turn.rng)
    }

    pub(super) fn on_outcome(&mut self, client: usize, outcome: &Outcome<Reply>, now: u64) {
        let (request, since) = self.pending.remove(&client).expect("it has a request");
        let (id, action, outcome) = match (request, outcome) {
            (Request::Grant { ttl_ms }, Outcome::Done(Reply::Integer(id))) => {
                self.current = Some(id.cast_unsigned());
                let expiry = if ttl_ms == FOREVER_MS {
                    Outcome::Failed
                } else {
                    Outcome::Unknown
                };
                (id.cast_unsigned(), Action::Revoke, expiry)
            }
            (Request::Grant { .. }, Outcome::Done(reply)) => {
                panic!("fitting answers: LEASE GRANT got {reply:?}")
            }
            (Request::Grant { .. }, _) => return,
            (Request::Use(id, action), Outcome::Done(reply)) => {
                // A lease stays in use after it is revoked, until a request finds that it has ended.
                self.current
                    .take_if(|current| *current == id && matches!(reply, Reply::Error(_)));
                (id, action, Outcome::Done(output(action, reply)))
            }
            (Request::Use(id, action), Outcome::Failed) => (id, action, Outcome::Failed),
            (Request::Use(id, action), Outcome::Unknown) => (id, action, Outcome::Unknown),
        };
        self.history.push(Operation {
            key: format!("h/lock{id}"),
            action,
            outcome,
            start: since,
            end: now,
        });
    }

    /// Returns the number of undecided histories.
    pub(super) fn check(&mut self) -> usize {
        let histories = by_key(std::mem::take(&mut self.history));
        let check = |(key, history): (String, Vec<_>)| {
            check_linearizable("leases are linearizable", &Lease, &key, &history)
        };
        histories.into_iter().map(check).sum()
    }
}

fn output(action: Action, reply: &Reply) -> Option<u64> {
    match (action, reply) {
        (Action::Get, Reply::Nil) => None,
        (Action::Get, Reply::Value(value)) => Some(String::from_utf8_lossy(value).parse().expect("a number")),
        (Action::Attach(_), Reply::Ok) | (Action::Renew, Reply::Integer(_)) => Some(1),
        (Action::Revoke, Reply::Integer(count)) => Some(count.cast_unsigned()),
        (_, Reply::Error(error)) if error.text.contains("there is no lease") => None,
        _ => panic!("fitting answers: {action:?} of a lease got {reply:?}"),
    }
}
