//! The requests of tracking clients. Their replies pass through here, to be ordered with the change history.
//!
//! - A read's keys are tracked from exactly the state that it saw, because replies are collected before each entry's
//!   changes are recorded.
//! - A transaction reads on the leader, so its keys are tracked from its submission. The connection adds those of a
//!   script when the reply reports them.
//! - The reply to a write waits until this node has applied it. The leader's reply may arrive earlier, and the client
//!   would then still find the old value in its cache.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::node::api::{Answer, Answers};
use crate::node::context::{Context, Local};
use crate::node::feeds::Tracker;
use crate::raft::{Index, Ticks};

/// Bounded by the connections' limits on requests in flight.
#[derive(Debug)]
pub(crate) struct TrackedRequests {
    tracker: Tracker,
    /// By the ticket with which they were submitted.
    pending: BTreeMap<u64, Pending>,
    last_ticket: u64,
    /// The tickets of the pending writes, by their position among this node's writes.
    by_position: BTreeMap<u64, u64>,
    /// The replies to reads that have arrived in this iteration.
    reads: Vec<Answer>,
    /// The replies to writes, each with the index that must be applied first, and a deadline for that.
    writes: VecDeque<(Index, Ticks, Answer)>,
    sender: Answers,
    inbox: mpsc::UnboundedReceiver<Answer>,
}

#[derive(Debug)]
struct Pending {
    /// The ID of the client's registration.
    client: u64,
    local: Local,
    /// `None` for a write.
    read_keys: Option<Vec<Bytes>>,
    position: Option<u64>,
}

impl TrackedRequests {
    pub(crate) fn new(tracker: Tracker) -> TrackedRequests {
        // Bounded by `pending`: each request has one reply.
        let (sender, inbox) = mpsc::unbounded_channel();
        TrackedRequests {
            tracker,
            pending: BTreeMap::new(),
            last_ticket: 0,
            by_position: BTreeMap::new(),
            reads: Vec::new(),
            writes: VecDeque::new(),
            sender,
            inbox,
        }
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns where the request's reply must go instead. `keys` is `None` for a write that reads nothing.
    pub(crate) fn admit(
        &mut self,
        client: u64,
        local: Local,
        is_write: bool,
        mut keys: Option<Vec<Bytes>>,
    ) -> Local {
        if let Some(keys) = keys.take_if(|_| is_write) {
            self.tracker.on_read(client, local.ticket, &keys);
        }
        self.last_ticket += 1;
        let pending = Pending {
            client,
            local,
            read_keys: keys,
            position: None,
        };
        self.pending.insert(self.last_ticket, pending);
        Local {
            answers: self.sender.clone(),
            ticket: self.last_ticket,
        }
    }

    /// Where the reply to a request finally goes, whether or not it was admitted here.
    pub(crate) fn caller_of<'a>(&'a self, local: &'a Local) -> &'a Answers {
        let pending = self.pending.get(&local.ticket);
        let own = pending.filter(|_| local.answers.same_channel(&self.sender));
        own.map_or(&local.answers, |pending| &pending.local.answers)
    }

    /// Call it after an admitted write was submitted, with the position by which its entry will be recognized.
    pub(crate) fn on_write_submitted(&mut self, ticket: u64, position: Option<u64>) {
        let Some(pending) = self.pending.get_mut(&ticket) else {
            return;
        };
        pending.position = position;
        match position {
            Some(position) => drop(self.by_position.insert(position, ticket)),
            None => self.tracker.on_read(pending.client, pending.local.ticket, &[]),
        }
    }

    /// Call it before an entry's changes are recorded. `own` is its position if it is a write of this node.
    #[cold]
    pub(crate) fn before_changes(&mut self, cx: &Context, acknowledged: Index, own: Option<u64>) {
        self.receive(cx, acknowledged);
        let ticket = own.and_then(|position| self.by_position.get(&position));
        if let Some(pending) = ticket.and_then(|ticket| self.pending.get(ticket)) {
            self.tracker.before_write(pending.client, pending.local.ticket);
        }
    }

    /// Call it before a snapshot is recorded, which may contain any of the pending writes.
    pub(crate) fn before_snapshot(&mut self, cx: &Context, acknowledged: Index) {
        self.receive(cx, acknowledged);
        for pending in self.pending.values() {
            self.tracker.on_read(pending.client, pending.local.ticket, &[]);
        }
    }

    /// Sends the replies that are due at `now`. `acknowledged` is the last index that a leader reported as applied.
    #[cold]
    pub(crate) fn release(&mut self, cx: &Context, acknowledged: Index, now: Ticks) {
        self.receive(cx, acknowledged);
        let applied = Index(cx.store.applied());
        let is_due = |(index, deadline, _): &(Index, Ticks, Answer)| *index <= applied || *deadline <= now;
        let count = self.writes.iter().take_while(|write| is_due(write)).count();
        let writes = self.writes.drain(..count).map(|(_, _, answer)| answer);
        for answer in self.reads.drain(..).chain(writes) {
            let Some(Pending { local, position, .. }) = self.pending.remove(&answer.ticket) else {
                continue;
            };
            if let Some(position) = position {
                self.by_position.remove(&position);
            }
            // The client may have disconnected.
            let _ = local.answers.send(Answer {
                ticket: local.ticket,
                ..answer
            });
        }
    }

    fn receive(&mut self, cx: &Context, acknowledged: Index) {
        while let Ok(answer) = self.inbox.try_recv() {
            let Some(pending) = self.pending.get(&answer.ticket) else {
                continue;
            };
            match &pending.read_keys {
                Some(keys) => {
                    self.tracker.on_read(pending.client, pending.local.ticket, keys);
                    self.reads.push(answer);
                }
                None => self
                    .writes
                    .push_back((acknowledged, cx.request_deadline(), answer)),
            }
        }
    }
}
