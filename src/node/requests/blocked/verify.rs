//! What each phase of a waiter implies. The simulator checks it after every iteration.

use super::{Blocked, Phase, Waiter};
use crate::raft::Ticks;

/// The tables that hold a waiter.
#[derive(Debug)]
struct Places {
    is_queued: bool,
    has_claim: bool,
    is_held: bool,
    is_withdrawing: bool,
    awaits_shared_sync: bool,
    has_acceptance: bool,
    has_retry: bool,
}

impl Blocked {
    /// Checks that the tables agree with each waiter's phase, and that a timer or a request will end that phase.
    pub(crate) fn verify(&self) -> Result<(), String> {
        let mut needed = self.registrations.requests();
        for (&id, waiter) in &self.waiters {
            let places = Places {
                is_queued: self.queues.contains(id, &waiter.command),
                has_claim: self.queues.has_claim(id),
                is_held: self.held.waiters.contains(&id),
                is_withdrawing: self.registrations.is_withdrawing(id),
                awaits_shared_sync: self.registrations.awaits_sync(id),
                has_acceptance: self.acceptances.has_deadline(id),
                has_retry: self.retries.iter().any(|(_, other)| *other == id),
            };
            if let Some(problem) = violation(waiter, &places).or_else(|| self.lost_timeout(id, waiter)) {
                let (phase, op) = (waiter.phase, &waiter.command.op);
                return Err(format!("waiter {id} {problem}: {phase:?}, {places:?}, {op:?}"));
            }
            needed += usize::from(awaits_reply(waiter, &places));
        }
        // Each request in flight holds a sender.
        let in_flight = self.outgoing.len() + (self.sender.strong_count() - 1) + self.inbox.len();
        if in_flight < needed {
            return Err(format!(
                "{needed} replies are awaited, but only {in_flight} requests are in flight"
            ));
        }
        let readers = self
            .waiters
            .values()
            .filter(|waiter| waiter.command.op.consumes().is_none());
        let is_known = |id: &u64| self.waiters.contains_key(id);
        if readers.count() != self.readers || !self.by_client.values().chain(&self.held.waiters).all(is_known)
        {
            return Err("a table holds a waiter that has left".into());
        }
        Ok(())
    }

    fn lost_timeout(&self, id: u64, waiter: &Waiter) -> Option<&'static str> {
        let at = waiter.deadline.filter(|_| waiter.interruption.is_none())?;
        let has_timer = [at, Ticks(0)]
            .into_iter()
            .any(|at| self.timeouts.contains(&(at, id)));
        (!has_timer).then_some("has lost its timeout")
    }
}

/// Whether only the reply to a request of its own continues the wait.
fn awaits_reply(waiter: &Waiter, places: &Places) -> bool {
    match waiter.phase {
        Phase::Syncing => !places.has_retry,
        Phase::Popping => true,
        Phase::Accepting => !places.has_acceptance,
        Phase::Waiting | Phase::Held | Phase::Registered | Phase::Withdrawing => false,
    }
}

fn violation(waiter: &Waiter, places: &Places) -> Option<&'static str> {
    let is_interrupted = waiter.interruption.is_some();
    Some(match waiter.phase {
        Phase::Waiting if is_interrupted => "is interrupted, but continues to wait",
        Phase::Waiting | Phase::Registered if !places.is_queued && !is_interrupted => {
            "would not notice an element"
        }
        Phase::Waiting if !waiter.has_synced => "waits without a sync",
        Phase::Held if !places.is_held => "would never be released",
        Phase::Held | Phase::Popping | Phase::Accepting if places.is_queued => "is still in a queue",
        Phase::Popping if !places.has_claim => "pops without a claim",
        Phase::Registered | Phase::Withdrawing | Phase::Accepting if !waiter.is_registered => {
            "would leave its row in the cluster's table"
        }
        Phase::Registered if (is_interrupted || !waiter.has_synced) && !places.awaits_shared_sync => {
            "needs a sync that is not scheduled"
        }
        Phase::Withdrawing if !places.is_withdrawing => "has no withdrawal",
        Phase::Accepting if places.has_claim => "has both an offer and a claim",
        phase if phase != Phase::Accepting && places.has_acceptance => "has an acceptance in another phase",
        phase if phase != Phase::Syncing && places.has_retry => "has a retry in another phase",
        _ => return None,
    })
}
