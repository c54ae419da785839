//! Keeps resent writes out of a log that slow disks have stalled.
//!
//! A library that gives up on a slow write sends it again. So until that write is complete, its node holds the writes
//! that equal it, and drops them if their client gives up too. Only the first attempt on that node and the last then
//! take effect, as in Redis.
//!
//! Other writes must enter the log at once, because the renewal of a TTL counts from the time of its entry. Only two
//! kinds wait behind a resend: the later requests of its connection, and the writes to its keys, which it could
//! otherwise overwrite. Whole batches wait, before their writes get positions, so the node's order is not affected.
//!
//! A resent pipeline can begin with writes that were committed before the stall, of which the node keeps no record. So
//! a new pipeline is held too, as a *candidate*. So is what a client leaves in the queue when it gives up. A candidate
//! is dropped only if its client has given up and another has sent all of it again. No write to its keys overtakes it:
//! if that write may be a renewal, all candidates start.
//!
//! The node delays no read and no possible renewal in order to recognize a resent pipeline, which can therefore apply
//! three times. Any script and any write to a key with a TTL may be a renewal.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use super::withdrawals::reject_all;
use crate::base::limits::PARKED_MAX_BYTES;
use crate::kv::Write;
use crate::node::api::{Answers, Task, Tasks};
use crate::node::context::{Context, Host};
use crate::node::requests::never_sent;
use crate::raft::Ticks;

/// Each abandoned write is pending or held, so `max_pending` bounds all of this.
#[derive(Debug, Default)]
pub(super) struct Resends {
    attempts: Vec<Attempt>,
    /// The writes of all attempts.
    abandoned: BTreeSet<u64>,
    /// The numbers of the connections that have given up, and have left candidates.
    given_up: BTreeSet<u32>,
    /// The latest end of an attempt.
    end: u64,
    held: Queue,
    /// Set while released batches are submitted again. None of them becomes a candidate.
    is_releasing: bool,
}

/// The origin of a request. Blocked clients share one channel, and differ in their tickets.
#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    pub(super) answers: &'a Answers,
    pub(super) ticket: Option<u64>,
}

impl<'a> Client<'a> {
    pub(super) fn connection(answers: &'a Answers) -> Client<'a> {
        Client {
            answers,
            ticket: None,
        }
    }

    pub(super) fn is(self, answers: &Answers, ticket: u64) -> bool {
        self.answers.same_channel(answers) && self.ticket.is_none_or(|own| own == ticket)
    }

    fn has_sent(self, tasks: &Tasks) -> bool {
        tasks
            .requests
            .first()
            .is_some_and(|(ticket, _)| self.is(&tasks.answers, *ticket))
    }
}

/// The writes that one client has given up, and that will take effect.
#[derive(Debug)]
struct Attempt {
    hashes: BTreeSet<u64>,
    /// Whether its connection had further requests that had not started. Only then can its resend have other writes.
    is_partial: bool,
    /// The number of its connection, if all of it is held.
    unsent_by: Option<u32>,
    /// It is over once this node's writes below this position are complete.
    end: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the deadline that its arrival gives it.
    batches: Vec<(Ticks, Tasks)>,
    requests: usize,
    bytes: usize,
    /// What the batches are known to write.
    keys: Keys,
    /// All that the candidates name, if there are any.
    candidate_keys: Option<Keys>,
    must_start_candidates: bool,
}

#[derive(Debug, Default)]
struct Keys {
    hashes: BTreeSet<u64>,
    has_all: bool,
}

impl Keys {
    fn add<'a>(&mut self, writes: impl Iterator<Item = &'a Write>) {
        for write in writes {
            self.hashes.extend(write.key_hashes());
            self.has_all |= write.spans_keys();
        }
    }

    fn overlap(&self, write: &Write) -> bool {
        self.has_all
            || !self.hashes.is_empty()
                && (write.spans_keys() || write.key_hashes().any(|key| self.hashes.contains(&key)))
    }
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
        client: Client<'_>,
        is_partial: bool,
        sent: impl Iterator<Item = (u64, &'a Write)>,
    ) -> Vec<Tasks> {
        let own = || self.held.tasks().filter(|tasks| client.has_sent(tasks));
        let mut hashes = BTreeSet::from_iter(own().flat_map(writes_of).map(Write::resend_hash));
        let mut unsent_by = own()
            .map(|tasks| tasks.in_flight.connection)
            .find(|number| *number != 0);
        let mut dropped = Vec::new();
        if hashes.is_subset(&self.abandoned) || self.continues_partial(&hashes) {
            (dropped, hashes) = (self.held.remove(|tasks| client.has_sent(tasks)), BTreeSet::new());
        }
        let batches = self.held.batches.iter().map(|(_, tasks)| tasks);
        for tasks in batches.filter(|tasks| client.has_sent(tasks)) {
            let keys = self.held.candidate_keys.get_or_insert_default();
            keys.add(writes_of(tasks));
            // The keys of a script are unknown.
            self.held.must_start_candidates |= writes_of(tasks).any(|write| write.mutation().has_script());
            self.given_up.extend(unsent_by);
        }
        for (position, write) in sent {
            unsent_by = None;
            hashes.insert(write.resend_hash());
            self.end = self.end.max(position + 1);
        }
        if !hashes.is_empty() {
            self.abandoned.extend(&hashes);
            self.attempts.push(Attempt {
                hashes,
                is_partial,
                unsent_by,
                end: self.end,
            });
        }
        dropped
    }

    /// Whether these writes include a whole attempt that had more to come.
    fn continues_partial(&self, hashes: &BTreeSet<u64>) -> bool {
        self.attempts
            .iter()
            .any(|earlier| earlier.is_partial && earlier.hashes.is_subset(hashes))
    }

    /// Removes the unsent attempts that other clients have sent again, and returns their batches.
    fn remove_superseded(&mut self) -> Vec<Tasks> {
        let mut writes = BTreeMap::<u32, Vec<u64>>::new();
        for tasks in self.held.tasks() {
            writes
                .entry(tasks.in_flight.connection)
                .or_default()
                .extend(writes_of(tasks).map(Write::resend_hash));
        }
        let waiting = writes
            .iter()
            .filter(|(connection, _)| !self.given_up.contains(connection));
        let waiting = BTreeSet::from_iter(waiting.map(|(_, hashes)| hashes));
        let is_resent = |own: &Vec<u64>| {
            waiting
                .range::<Vec<u64>, _>(own..)
                .next()
                .is_some_and(|other| other.starts_with(own))
        };
        let superseded = self.attempts.extract_if(.., |attempt| {
            let connection = attempt
                .unsent_by
                .filter(|connection| self.given_up.contains(connection));
            connection
                .and_then(|connection| writes.get(&connection))
                .is_some_and(is_resent)
        });
        let connections = BTreeSet::from_iter(superseded.filter_map(|attempt| attempt.unsent_by));
        self.held
            .remove(|tasks| connections.contains(&tasks.in_flight.connection))
    }

    /// Removes the batches of a connection.
    pub(super) fn remove(&mut self, connection: &Answers) -> Vec<Tasks> {
        self.held.remove(|tasks| tasks.answers.same_channel(connection))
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

    /// Keeps a connection's batch if it must wait, and otherwise returns it.
    fn hold(&mut self, cx: &Context, deadline: Ticks, tasks: Tasks) -> Option<Tasks> {
        let is_own = |(_, earlier): &(Ticks, Tasks)| earlier.answers.same_channel(&tasks.answers);
        let follows_own = tasks.in_flight.writes && self.held.batches.iter().rev().any(is_own);
        if !follows_own && self.given_up.contains(&tasks.in_flight.connection) {
            return Some(tasks);
        }
        let is_resend = self.may_be_resend(&tasks);
        let may_renew = writes_of(&tasks).any(|write| write.may_renew(&cx.store));
        let may_be_candidate = !is_resend && !self.is_releasing;
        let must_wait = is_resend
            || follows_own
            || self.held.must_precede(&tasks)
            || may_be_candidate && begins_pipeline(&tasks) && !may_renew;
        if !must_wait {
            return Some(tasks);
        }
        // A rival's attempt to take a lock, which may be any script, must not delay the script that renews it.
        let is_known_to_write =
            |write: &&Write| !write.mutation().has_script() && !cx.store.predicts_noop(write);
        self.held.keys.add(changes_of(&tasks).filter(is_known_to_write));
        if may_be_candidate {
            self.held.must_start_candidates |= may_renew && self.held.candidate_keys.is_some();
            self.held
                .candidate_keys
                .get_or_insert_default()
                .add(writes_of(&tasks));
        }
        self.held.push(deadline, tasks);
        self.held.must_start_candidates |= self.held.candidate_keys.is_some() && self.held.is_full(cx);
        None
    }

    fn may_be_resend(&self, tasks: &Tasks) -> bool {
        changes_of(tasks).any(|write| self.abandoned.contains(&write.resend_hash())) && {
            let hashes = BTreeSet::from_iter(writes_of(tasks).map(Write::resend_hash));
            hashes.is_subset(&self.abandoned) || self.continues_partial(&hashes)
        }
    }
}

impl Queue {
    fn tasks(&self) -> impl Iterator<Item = &Tasks> {
        self.batches.iter().map(|(_, tasks)| tasks)
    }

    fn remove(&mut self, is_selected: impl Fn(&Tasks) -> bool) -> Vec<Tasks> {
        let removed = self.batches.extract_if(.., |(_, tasks)| is_selected(tasks));
        let removed = Vec::from_iter(removed.map(|(_, tasks)| tasks));
        for tasks in &removed {
            self.requests -= tasks.requests.len();
            self.bytes -= bytes_of(tasks);
        }
        if self.batches.is_empty() {
            *self = Queue::default();
        }
        removed
    }

    /// Whether a held write could undo one of this batch. A renewal takes its batch past a resend, whose client still
    /// waits, so that either order is valid.
    fn must_precede(&self, tasks: &Tasks) -> bool {
        let may_touch =
            |keys: &Keys| writes_of(tasks).any(|write| write.mutation().has_script() || keys.overlap(write));
        self.candidate_keys.as_ref().is_some_and(may_touch)
            || !writes_of(tasks).any(Write::is_renewal)
                && writes_of(tasks).any(|write| self.keys.overlap(write))
    }

    fn push(&mut self, deadline: Ticks, tasks: Tasks) {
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
        let deadline = self.reads.next_deadline(&self.cx);
        if !tasks.answers.same_channel(&self.blocked.answers()) {
            return self.resends.hold(&self.cx, deadline, tasks);
        }
        // The pop of a blocking command overwrites nothing, so it needs no order with other writes.
        if !self.resends.may_be_resend(&tasks) {
            return Some(tasks);
        }
        self.resends.held.push(deadline, tasks);
        None
    }

    /// Starts all held batches once the oldest attempt is over. Those that repeat a later one are held again. A stall
    /// must not cause an error, so a full queue ends all attempts.
    #[cold]
    pub(super) fn advance_resends(&mut self, host: &mut impl Host<CallId = C>) {
        let is_full = self.resends.held.candidate_keys.is_none() && self.resends.held.is_full(&self.cx)
            || self.pending() >= self.cx.options.max_pending;
        let completed = match self.cx.waits_for_disk() && !is_full {
            true => self.own_writes.progress().completed,
            false => u64::MAX,
        };
        let overdue = self.cx.overdue();
        if self.resends.held.must_start_candidates
            || self
                .resends
                .attempts
                .first()
                .is_some_and(|oldest| oldest.end <= completed)
            || self
                .resends
                .first_deadline()
                .is_some_and(|deadline| deadline <= overdue)
        {
            reject_all(self.resends.remove_superseded(), &never_sent(&self.cx));
            self.resends.is_releasing = true;
            for (deadline, tasks) in self.resends.release(completed) {
                self.start_delayed(tasks, deadline, deadline <= overdue, host);
            }
            self.resends.is_releasing = false;
            self.resends.given_up.clear();
        }
    }
}

/// A batch that begins with a read does not count, because that read needs no disk.
fn begins_pipeline(tasks: &Tasks) -> bool {
    !tasks.in_flight.writes && matches!(tasks.requests[..], [(_, Task::Write(_)), _, ..])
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
