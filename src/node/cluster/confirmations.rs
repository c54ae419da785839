//! Brings the confirmations of pops into the log, without making a worker's next write wait for their sync.
//!
//! A confirmation is safe from one failure as soon as a second node knows it. So its node tells one other at once: a
//! follower tells the leader, and the leader its most up-to-date follower. The leader appends what it knows together
//! with the next entry, or else after a pause.
//!
//! Both nodes keep a confirmation until their state shows it, and pass it on again after a delay or an election. A new
//! leader returns no pop during its grace period, which leaves time for that.

use crate::base::limits::POPS_MAX;
use crate::kv::{Confirmation, ENTRY_RECEIPTS_MAX, PopFate, Store};
use crate::node::context::{Context, Host, OpenLog, PeerRequest};
use crate::raft::{Index, NodeId, Term, Ticks};

/// How long the leader waits for another entry. A single voter has no other place to keep a confirmation.
const LINGER_MS: u64 = 100;
const LINGER_ALONE_MS: u64 = 5;

/// A confirmation is passed on again after one to two such periods, and then after each.
const REVIEW_MS: u64 = 250;

/// Each list has at most [`POPS_MAX`] receipts.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    /// What has arrived since the last review, and what the state did not show then.
    recent: Confirmation,
    older: Confirmation,
    review_at: Option<Ticks>,
    /// The leader at the last review.
    leader: Option<(Term, NodeId)>,
    /// The highest receipt of this node's connections.
    last_own: u64,
    /// What the leader appends next, and when at the latest.
    unlogged: Confirmation,
    log_at: Option<Ticks>,
    /// The end of the log when its entries last went to the disk.
    flushed: Index,
}

impl Confirmations {
    /// Takes a confirmation from a connection of this node.
    pub(crate) fn on_own(&mut self, cx: &mut Context, new: &Confirmation, host: &mut impl Host) {
        self.last_own = receipts(new).fold(self.last_own, u64::max);
        self.on_known(cx, new);
        if cx.raft.is_leader() && !is_exposed(&cx.store, new) {
            return;
        }
        if let Some(other) = witness(cx) {
            send(cx, other, new, host);
        }
    }

    /// Takes one from any node.
    pub(crate) fn on_known(&mut self, cx: &Context, new: &Confirmation) {
        extend(&mut self.recent, new);
        if self.review_at.is_none() {
            (self.review_at, self.leader) = (Some(cx.now.ticks.after(REVIEW_MS)), cx.leader_in_term());
        }
        if cx.raft.is_leader() {
            let is_alone = cx.raft.membership().others(cx.raft.id()).next().is_none();
            let is_urgent = is_alone && is_exposed(&cx.store, new);
            self.log_within(cx, new, if is_urgent { LINGER_ALONE_MS } else { LINGER_MS });
        }
    }

    fn log_within(&mut self, cx: &Context, new: &Confirmation, ms: u64) {
        extend(&mut self.unlogged, new);
        let due = cx.now.ticks.after(ms);
        self.log_at = Some(self.log_at.map_or(due, |at| at.min(due)));
    }

    /// Forgets what the state shows, and passes on what is overdue.
    #[inline]
    pub(crate) fn review(&mut self, cx: &mut Context, host: &mut impl Host) {
        let Some(review_at) = self.review_at else { return };
        let is_new_leader = self.leader != cx.leader_in_term();
        if cx.now.ticks < review_at && !is_new_leader {
            return;
        }
        self.forget_settled(&cx.store);
        let recent = std::mem::take(&mut self.recent);
        let mut overdue = self.older.clone();
        extend(&mut self.older, &recent);
        if is_new_leader {
            extend(&mut overdue, &recent);
        }
        // Stalled logs must not collect a copy for each review.
        let is_current = cx.store.applied() >= cx.raft.log().last().index.0 || !cx.waits_for_disk();
        match cx
            .raft
            .leader()
            .filter(|_| is_current && receipts(&overdue).next().is_some())
        {
            Some(_) if cx.raft.is_leader() => self.log_within(cx, &overdue, 0),
            Some(leader) => send(cx, leader, &overdue, host),
            None => {}
        }
        self.leader = cx.leader_in_term();
        self.review_at = receipts(&self.older)
            .next()
            .map(|_| cx.now.ticks.after(REVIEW_MS));
    }

    fn forget_settled(&mut self, store: &Store) {
        let may_be = |receipt: u64, wanted: &[PopFate]| {
            receipt > store.applied()
                || store
                    .receipt(receipt)
                    .is_some_and(|(fate, _)| wanted.contains(&fate))
        };
        for Confirmation { sent, delivered } in [&mut self.recent, &mut self.older] {
            sent.retain(|receipt| may_be(*receipt, &[PopFate::Open]));
            delivered.retain(|receipt| may_be(*receipt, &[PopFate::Open, PopFate::Sent]));
        }
    }

    /// Call it just before the new entries go to the disk, with the log unless a script runs.
    #[inline]
    pub(crate) fn before_flush(&mut self, log: Option<OpenLog>) {
        let Some(mut log) = log else { return };
        let has_company = log.raft.log().last().index > self.flushed;
        if self
            .log_at
            .take_if(|at| has_company || *at <= log.now.ticks)
            .is_some()
        {
            // The next review repeats one that fails.
            batches(&std::mem::take(&mut self.unlogged)).for_each(|batch| _ = log.propose(batch));
        }
        self.flushed = log.raft.log().last().index;
    }

    /// When the leader appends them, if no script runs.
    pub(crate) fn log_deadline(&self) -> Option<Ticks> {
        self.log_at
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        self.review_at
    }

    /// How many of this node's confirmations its state may lack.
    pub(crate) fn count_own(&mut self, store: &Store) -> usize {
        self.forget_settled(store);
        let all = receipts(&self.recent).chain(receipts(&self.older));
        all.filter(|receipt| *receipt <= self.last_own).count()
    }
}

fn receipts(confirmation: &Confirmation) -> impl Iterator<Item = u64> {
    confirmation.sent.iter().chain(&confirmation.delivered).copied()
}

/// Whether the loss of this confirmation would return a pop. It does not once the log shows the reply as sent.
fn is_exposed(store: &Store, confirmation: &Confirmation) -> bool {
    receipts(confirmation).any(|receipt| {
        store
            .receipt(receipt)
            .is_some_and(|(fate, _)| fate == PopFate::Open)
    })
}

fn extend(known: &mut Confirmation, new: &Confirmation) {
    for (known, new) in [
        (&mut known.sent, &new.sent),
        (&mut known.delivered, &new.delivered),
    ] {
        known.extend(new.iter().take(POPS_MAX - known.len()));
    }
}

fn batches(all: &Confirmation) -> impl Iterator<Item = Confirmation> {
    let mut lists = [&all.sent, &all.delivered].map(|list| list.chunks(ENTRY_RECEIPTS_MAX));
    std::iter::from_fn(move || {
        let [sent, delivered] = lists
            .each_mut()
            .map(|list| list.next().unwrap_or_default().to_vec());
        (sent.len() + delivered.len() > 0).then_some(Confirmation { sent, delivered })
    })
}

/// The other node that keeps this node's confirmations.
fn witness(cx: &Context) -> Option<NodeId> {
    if !cx.raft.is_leader() {
        return cx.raft.leader();
    }
    let followers = cx.raft.status().followers.into_iter();
    let best = followers.max_by_key(|follower| (!cx.peers.is_silent(follower.id), follower.match_index));
    best.map(|follower| follower.id)
}

/// Nothing depends on the responses.
fn send(cx: &mut Context, to: NodeId, confirmation: &Confirmation, host: &mut impl Host) {
    for batch in batches(confirmation) {
        cx.call(
            to,
            PeerRequest::Confirm(batch).encode(),
            cx.request_deadline(),
            host,
        );
    }
}
