//! A client that sets a key with a TTL, and reads it until it is gone. It runs only where the wall clocks are right.
//!
//! Under faults, log time can fall behind true time, so the margin is wide. `deadlines` checks the exact one.

use raftline::kv::Reply;
use raftline::unstable::base::rng::Rng;
use support::linearizable::Outcome;

use super::{Requests, Turn, parse, script, transaction};
use crate::simulator::node::slowest_us;
use crate::simulator::request::Request;
use crate::simulator::world::MS;

/// What changes of leader, restarts and delayed reports may add to a TTL.
const MARGIN_US: u64 = 1000 * MS;

#[derive(Default)]
pub(super) struct Tokens {
    pub(super) drift_max_ppm: u64,
    /// The key of the last `SET`, and its TTL.
    key: String,
    ttl_ms: u64,
    /// If that has succeeded, the time after which no read may find the key.
    due_at: Option<u64>,
    sent_at: u64,
}

impl Tokens {
    pub(super) fn next(&mut self, turn: Turn) -> Requests {
        self.sent_at = turn.now;
        if self.due_at.is_none() {
            (self.key, self.ttl_ms) = (format!("h/token{}", turn.number), 1 + turn.rng.below(500));
            return Requests::single(format!("SET {} valid PX {}", self.key, self.ttl_ms), turn.rng);
        }
        let (operation, description) = any_read(&self.key, turn.rng);
        Requests {
            operations: vec![operation],
            wait_ms: None,
            description,
        }
    }

    pub(super) fn on_outcome(&mut self, outcome: &Outcome<Reply>, now: u64) {
        match (self.due_at, outcome.output()) {
            (_, None) => {}
            // Log time runs up to 10% slower than the leader's clock.
            (None, Some(_)) => {
                self.due_at = Some(now + slowest_us(self.ttl_ms * MS * 10 / 9, self.drift_max_ppm))
            }
            (Some(due_at), Some(reply)) if finds_key(reply) => assert!(
                self.sent_at <= due_at + MARGIN_US,
                "no read finds a key that is due: {} is found {} ms after its TTL, under faults",
                self.key,
                (self.sent_at - due_at) / MS
            ),
            (Some(_), Some(_)) => self.due_at = None,
        }
    }
}

/// One of the ways to read a string key, and its description. [`finds_key`] interprets the reply.
pub(in crate::simulator::world) fn any_read(key: &str, rng: &mut Rng) -> (Request, String) {
    let names = ["GET", "GET", "MGET h/none", "PTTL", "EXISTS", "STRLEN"];
    let command = [format!("{} {key}", names[rng.below(names.len() as u64) as usize])];
    let (form, operation) = match rng.below(8) {
        0 => ("MULTI ", transaction(&command)),
        1 => ("EVAL ", script("EVAL", &[key], &command, rng)),
        2 => ("EVAL_RO ", script("EVAL_RO", &[], &command, rng)),
        _ => ("", parse(&command[0], rng)),
    };
    (operation, format!("{form}{}", command[0]))
}

pub(in crate::simulator::world) fn finds_key(reply: &Reply) -> bool {
    match reply {
        Reply::List(replies) => replies.iter().any(finds_key),
        Reply::Value(_) => true,
        Reply::Integer(number) => *number > 0,
        _ => false,
    }
}
