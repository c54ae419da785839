//! Keeps resent writes out of a log that slow disks have stalled.
//!
//! A library that gives up on a slow write sends it again. So until that write is complete, its node holds the writes
//! that equal it, and drops them if their client gives up too. Only the first attempt on that node and the last then
//! take effect, as in Redis.
//!
//! Other writes must enter the log at once, because the renewal of a TTL counts from the time of its entry. Only two
//! kinds wait behind a resend: the later requests of its connection, and the writes to its keys, which it could
//! otherwise overwrite. Whole batches wait, before their writes get positions, so the node's order is not affected.

use std::collections::BTreeSet;

use super::Replica;
use crate::base::limits::PARKED_MAX_BYTES;
use crate::kv::Write;
use crate::node::api::{Answers, Task, Tasks};
use crate::node::context::{Context, Host};
use crate::raft::Ticks;

/// Each abandoned write is pending or held, so `max_pending` bounds all of this.
#[derive(Debug, Default)]
pub(super) struct Resends {
    attempts: Vec<Attempt>,
    /// The writes of all attempts.
    abandoned: BTreeSet<u64>,
    /// The latest end of an attempt.
    end: u64,
    held: Queue,
}

/// The writes that one client has given up, and that will take effect.
#[derive(Debug)]
struct Attempt {
    hashes: BTreeSet<u64>,
    /// Whether its connection had further requests that had not started. Only then can its resend have other writes.
    is_partial: bool,
    /// It is over once this node's writes below this position are complete.
    end: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the deadline that its arrival gives it.
    batches: Vec<(Ticks, Tasks)>,
    requests: usize,
    bytes: usize,
    /// The hashes of the keys that the batches write, unless they may write any.
    keys: BTreeSet<u64>,
    spans_keys: bool,
}

impl Resends {
    /// The number of requests that are held.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.held.requests
    }

    #[inline]
    pub(super) fn are_expected(&self) -> bool {
        !self.attempts.is_empty()
    }

    #[inline]
    pub(super) fn first_deadline(&self) -> Option<Ticks> {
        self.held.batches.first().map(|(deadline, _)| *deadline)
    }

    /// Records that a client has given up. `sent` are its writes on the way to the log, with their positions. Returns
    /// its held batches if they are a resend: a part of the earlier attempts, or the continuation of a partial one.
    pub(super) fn on_given_up<'a>(
        &mut self,
        connection: &Answers,
        is_partial: bool,
        sent: impl Iterator<Item = (u64, &'a Write)>,
    ) -> Vec<Tasks> {
        let batches = self
            .held
            .batches
            .iter()
            .filter(|(_, tasks)| tasks.answers.same_channel(connection));
        let mut hashes = BTreeSet::from_iter(
            batches
                .flat_map(|(_, tasks)| writes_of(tasks))
                .map(Write::resend_hash),
        );
        let mut dropped = Vec::new();
        if hashes.is_subset(&self.abandoned)
            || self
                .attempts
                .iter()
                .any(|earlier| earlier.is_partial && earlier.hashes.is_subset(&hashes))
        {
            (dropped, hashes) = (self.remove(connection), BTreeSet::new());
        }
        for (position, write) in sent {
            hashes.insert(write.resend_hash());
            self.end = self.end.max(position + 1);
        }
        if !hashes.is_empty() {
            self.abandoned.extend(&hashes);
            self.attempts.push(Attempt {
                hashes,
                is_partial,
                end: self.end,
            });
        }
        dropped
    }

    /// Removes the batches of a connection.
    pub(super) fn remove(&mut self, connection: &Answers) -> Vec<Tasks> {
        let held = &mut self.held;
        let removed = held
            .batches
            .extract_if(.., |(_, tasks)| tasks.answers.same_channel(connection));
        let removed = Vec::from_iter(removed.map(|(_, tasks)| tasks));
        for tasks in &removed {
            held.requests -= tasks.requests.len();
            held.bytes -= bytes_of(tasks);
        }
        if held.batches.is_empty() {
            *held = Queue::default();
        }
        removed
    }

    /// Forgets the attempts that end by this position, and removes all batches.
    pub(super) fn release(&mut self, completed: u64) -> Vec<(Ticks, Tasks)> {
        self.attempts.retain(|attempt| attempt.end > completed);
        self.abandoned = self
            .attempts
            .iter()
            .flat_map(|attempt| &attempt.hashes)
            .copied()
            .collect();
        std::mem::take(&mut self.held).batches
    }

    fn must_hold(&self, tasks: &Tasks) -> bool {
        let is_own = |(_, earlier): &(Ticks, Tasks)| earlier.answers.same_channel(&tasks.answers);
        tasks.in_flight.writes && self.held.batches.iter().rev().any(is_own)
            || changes_of(tasks).any(|write| self.held.conflicts_with(write))
            || self.may_be_resend(tasks)
    }

    fn may_be_resend(&self, tasks: &Tasks) -> bool {
        let is_abandoned = |write: &Write| self.abandoned.contains(&write.resend_hash());
        changes_of(tasks).any(is_abandoned)
            && (self.attempts.iter().any(|attempt| attempt.is_partial) || writes_of(tasks).all(is_abandoned))
    }
}

impl Queue {
    fn conflicts_with(&self, write: &Write) -> bool {
        self.spans_keys
            || !self.keys.is_empty()
                && (write.spans_keys() || write.key_hashes().any(|key| self.keys.contains(&key)))
    }

    fn push(&mut self, cx: &Context, deadline: Ticks, tasks: Tasks) {
        // A rival's attempt to take a lock, which may be any script, must not delay the script that renews it.
        let is_known_to_write =
            |write: &&Write| !write.mutation().has_script() && !cx.store.predicts_noop(write);
        for write in changes_of(&tasks).filter(is_known_to_write) {
            self.keys.extend(write.key_hashes());
            self.spans_keys |= write.spans_keys();
        }
        self.requests += tasks.requests.len();
        self.bytes += bytes_of(&tasks);
        self.batches.push((deadline, tasks));
    }

    /// Held writes can outlive their connection and its buffer budget.
    fn is_full(&self, cx: &Context) -> bool {
        self.batches.len() > 1
            && self.bytes >= PARKED_MAX_BYTES.min(cx.memory.ledger().queue_share(self.bytes))
    }
}

impl<C> Replica<C> {
    /// Keeps the tasks if they must wait for an abandoned write, and otherwise returns them.
    #[cold]
    pub(super) fn hold_resend(&mut self, tasks: Tasks) -> Option<Tasks> {
        // Blocked clients share one channel, and their pops are never resent as such.
        if tasks.answers.same_channel(&self.blocked.answers()) || !self.resends.must_hold(&tasks) {
            return Some(tasks);
        }
        self.resends
            .held
            .push(&self.cx, self.reads.next_deadline(&self.cx), tasks);
        None
    }

    /// Starts all held batches once the oldest attempt is over. Those that repeat a later one are held again. A stall
    /// must not cause an error, so a full queue ends all attempts.
    #[cold]
    pub(super) fn advance_resends(&mut self, host: &mut impl Host<CallId = C>) {
        let is_full = self.resends.held.is_full(&self.cx) || self.pending() >= self.cx.options.max_pending;
        let completed = match self.cx.waits_for_disk() && !is_full {
            true => self.own_writes.progress().completed,
            false => u64::MAX,
        };
        let overdue = self.cx.overdue();
        if self
            .resends
            .attempts
            .first()
            .is_some_and(|oldest| oldest.end <= completed)
            || self
                .resends
                .first_deadline()
                .is_some_and(|deadline| deadline <= overdue)
        {
            for (deadline, tasks) in self.resends.release(completed) {
                self.start_delayed(tasks, deadline, deadline <= overdue, host);
            }
        }
    }
}

/// The writes of a batch, except renewals.
fn changes_of(tasks: &Tasks) -> impl Iterator<Item = &Write> {
    writes_of(tasks).filter(|write| !write.is_renewal())
}

fn writes_of(tasks: &Tasks) -> impl Iterator<Item = &Write> {
    tasks.requests.iter().filter_map(|(_, task)| match task {
        Task::Write(write) => Some(&**write),
        _ => None,
    })
}

fn bytes_of(tasks: &Tasks) -> usize {
    writes_of(tasks).map(|write| write.mutation().size_hint()).sum()
}
