//! The leader's part in blocking commands: it ranks the waiters of all nodes, logs them, and evicts those of a node
//! that is unreachable or does not accept its offers.
//!
//! A waiter has to be in the log only before the next write. Until then it is *deferred*, and if it leaves first, it
//! never takes an entry. Workers that poll an idle cluster therefore cause no disk writes. A healthy leader logs them
//! before it transfers leadership. After a failover their nodes register them again, and a write may come first. Only a
//! group read is logged at once, because that resets its consumer's idle time.
//!
//! Other commands can see an offer that is undone, so the leader makes few to a failed node. It
//! gives up a silent node's waits before that node does, and those of a failed leader before the first write of its
//! term.
//!
//! A node that is behind still answers heartbeats, and each offer to it would hold up the other consumers again. So the
//! leader takes no waiter of an evicted node until that has stored its eviction, and applies entries in time.
//!
//! When the disks are so full that the leader admits only deletes and moves, new waiters stay deferred, and their nodes
//! pop for them, unless an undone offer has to reach them. The leader still logs removals, because a move cannot time
//! out while it is in the table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::slow_nodes::SlowNodes;
use super::takings::{Takings, propose};
use crate::kv::{
    Code, Note, OfferId, Reply, UpdateWaiters, WAITER_BYTES, Waiter, WaiterChanges, WaiterId, Write,
};
use crate::node::cluster::Space;
use crate::node::context::{APPLY_WRITTEN_BYTES, Context, OpenLog};
use crate::raft::{Index, NodeId, Ticks};

/// Deferred changes of this size are logged at once. At twice the size, the leader rejects further ones.
const DEFERRED_BYTES: usize = APPLY_WRITTEN_BYTES as usize;

/// The pause after the log has rejected an update.
const RETRY_MS: u64 = 20;

/// The ranks within a millisecond of log time.
const RANKS_PER_MS: u64 = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct Registrar {
    deferred: Option<Deferred>,
    last_rank: u64,
    not_before: Ticks,
    /// The latest entry that evicts a node.
    evicted_at: Index,
    /// The entry that has evicted each node last, until the node has caught up with it.
    evictions: BTreeMap<u64, Index>,
    /// By node.
    offers: BTreeMap<u64, Offers>,
    slow_nodes: SlowNodes,
    takings: Takings,
    /// The last leader that this node has known.
    last_leader: Option<NodeId>,
}

/// What the leader expects of a node that has offers.
#[derive(Debug, Default)]
struct Offers {
    /// It must accept all offers up to this index by `due`.
    awaited: u64,
    due: Ticks,
    /// The end of the log just before `due`. An acceptance up to there may still wait behind a slow entry.
    log_end: u64,
}

/// The changes that are not in the log yet.
#[derive(Debug, Default)]
struct Deferred {
    evicted: BTreeSet<u64>,
    cancelled: BTreeSet<WaiterId>,
    withdrawn: BTreeSet<WaiterId>,
    added: BTreeMap<WaiterId, Waiter>,
    added_bytes: usize,
    /// The added waiters whose keys are not yet known to be empty at the end of the log.
    unchecked: BTreeSet<WaiterId>,
    /// The end of the log. Any further entry may bring an element.
    after: Index,
    /// When the added waiters must be logged.
    due: Option<Ticks>,
}

impl Deferred {
    fn bytes(&self) -> usize {
        self.added_bytes + WAITER_BYTES * (self.cancelled.len() + self.withdrawn.len())
    }

    fn has_removals(&self) -> bool {
        !(self.evicted.is_empty() && self.cancelled.is_empty() && self.withdrawn.is_empty())
    }

    /// Drops the removals that are known to change nothing.
    fn drop_void_removals(&mut self, cx: &Context) {
        if cx.store.applied() == cx.raft.log().last().index.0 {
            self.cancelled.retain(|id| cx.store.waiters().contains(*id));
            self.withdrawn.retain(|id| cx.store.waiters().contains(*id));
        }
    }

    fn log_by(&mut self, at: Ticks) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Returns whether the waiter was among the added ones.
    fn forget(&mut self, id: WaiterId) -> bool {
        self.unchecked.remove(&id);
        self.added
            .remove(&id)
            .inspect(|old| self.added_bytes -= old.bytes())
            .is_some()
    }

    /// Whether an added waiter may find an element, or would miss one that the removals return.
    fn is_urgent(&mut self, cx: &Context) -> bool {
        let last = cx.raft.log().last().index;
        let unchecked = (cx.store.applied() == last.0).then(|| std::mem::take(&mut self.unchecked));
        let mut waiters = unchecked.iter().flatten().filter_map(|id| self.added.get(id));
        last != self.after
            || !(self.evicted.is_empty() && self.cancelled.is_empty())
            || self.bytes() >= DEFERRED_BYTES
            || waiters.any(|waiter| waiter.is_ready(&cx.store))
    }
}

impl Registrar {
    /// Whether [`Self::advance`] has nothing to do.
    #[inline]
    pub(crate) fn is_idle(&self, cx: &Context) -> bool {
        self.deferred.is_none() && cx.store.waiters().is_empty() && self.takings.is_idle()
    }

    /// Call it in each iteration, and before each write.
    #[inline]
    pub(crate) fn follow(&mut self, cx: &Context) {
        if let Some(leader) = cx.raft.leader()
            && let Some(previous) = self
                .last_leader
                .replace(leader)
                .filter(|previous| *previous != leader)
        {
            self.evict_predecessor(cx, previous.0);
        }
    }

    /// Does nothing unless this node has replaced a leader that fell silent.
    #[cold]
    fn evict_predecessor(&mut self, cx: &Context, node: u64) {
        // The last entry is this term's no-op.
        let has_unapplied = cx.store.applied() + 1 < cx.raft.log().last().index.0;
        if cx.raft.is_leader()
            && !cx.raft.was_elected_by_transfer()
            && (has_unapplied || cx.store.waiters().of_node(node).next().is_some())
        {
            deferred(&mut self.deferred, cx).evicted.insert(node);
        }
    }

    /// Accepts an offer for a link of this node.
    pub(crate) fn accept_for_link(&mut self, cx: &Context, id: OfferId, note: Arc<Note>) {
        self.takings.accept_with_note(cx, id, note);
        self.slow_nodes
            .on_accepted(id.waiter.node, id.index, cx.now.ticks);
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Whether all deferred changes are those of polling waiters, which a write without an effect may precede.
    #[inline]
    pub(crate) fn defers_only_polls(&self) -> bool {
        let can_wait = |deferred: &Deferred| {
            deferred.due.is_none() && deferred.evicted.is_empty() && deferred.cancelled.is_empty()
        };
        self.deferred.as_ref().is_some_and(can_wait)
    }

    /// The nodes that have recently been slow to accept their offers.
    pub(crate) fn slow_nodes(&self, now: Ticks) -> Vec<u64> {
        self.slow_nodes.list(now)
    }

    /// Heartbeats wake the leader often enough for the other timers.
    pub(crate) fn deadline(&self) -> Option<Ticks> {
        Some(self.deferred.as_ref()?.due?.max(self.not_before))
    }

    /// Replies with the end of the log. A waiter that has left gets no offer after that index. The reply is a
    /// null if that is not certain, as when a running script is logged first.
    pub(crate) fn on_changes(
        &mut self,
        cx: &Context,
        changes: WaiterChanges,
        is_script_running: bool,
    ) -> Reply {
        let sender = changes.arrived.first().map(|arrival| arrival.waiter.id.node);
        if sender.is_some_and(|node| self.is_behind(cx, node)) {
            let arrived = Vec::new();
            self.accept_changes(cx, WaiterChanges { arrived, ..changes }, is_script_running);
            // After an error, the node registers its waiters again.
            return Reply::error(Code::Busy, "this node must catch up before its clients can wait");
        }
        self.accept_changes(cx, changes, is_script_running)
    }

    /// Whether a follower was evicted, and has not caught up since.
    fn is_behind(&mut self, cx: &Context, node: u64) -> bool {
        let Some(progress) = cx.raft.progress_of(NodeId(node)) else {
            return false;
        };
        let is_slow = cx
            .peers
            .report(NodeId(node))
            .is_some_and(|report| report.apply_stalled);
        if !is_slow
            && self
                .evictions
                .get(&node)
                .is_some_and(|index| *index <= progress.match_index)
        {
            self.evictions.remove(&node);
        }
        self.evictions.contains_key(&node)
            || self
                .deferred
                .as_ref()
                .is_some_and(|deferred| deferred.evicted.contains(&node))
    }

    fn accept_changes(&mut self, cx: &Context, changes: WaiterChanges, is_script_running: bool) -> Reply {
        for id in &changes.accepted {
            self.takings.accept(cx, *id);
            self.slow_nodes
                .on_accepted(id.waiter.node, id.index, cx.now.ticks);
        }
        let deferred = deferred(&mut self.deferred, cx);
        if deferred.bytes() + changes.bytes() > 2 * DEFERRED_BYTES {
            return Reply::error(
                Code::Busy,
                "the leader cannot log its blocked clients; nothing was done",
            );
        }
        let is_logged = |deferred: &mut Deferred, id| !deferred.forget(id) || cx.store.waiters().contains(id);
        for id in changes.cancelled {
            if is_logged(deferred, id) {
                deferred.cancelled.insert(id);
            }
        }
        for id in changes.withdrawn {
            if is_logged(deferred, id) {
                deferred.withdrawn.insert(id);
            }
        }
        for arrival in changes.arrived {
            let mut waiter = arrival.waiter;
            if let Some(delay_ms) = arrival.max_delay_ms {
                deferred.log_by(cx.now.ticks.after(delay_ms));
            }
            if deferred.added.contains_key(&waiter.id) {
                continue;
            }
            self.last_rank = cx
                .time_ms()
                .saturating_mul(RANKS_PER_MS)
                .max(self.last_rank.saturating_add(1));
            waiter.rank = self
                .last_rank
                .saturating_sub(arrival.waited_ms.saturating_mul(RANKS_PER_MS));
            deferred.added_bytes += waiter.bytes();
            deferred.unchecked.insert(waiter.id);
            deferred.added.insert(waiter.id, waiter);
        }
        match deferred.withdrawn.is_empty() || !is_script_running && self.not_before <= cx.now.ticks {
            true => Reply::Integer(cx.raft.log().last().index.0.cast_signed()),
            false => Reply::Nil,
        }
    }

    /// Evicts the nodes that have failed, and logs the changes that cannot wait for a write.
    pub(crate) fn advance(&mut self, cx: &mut OpenLog, space: &Space, is_connected: impl Fn(NodeId) -> bool) {
        if !cx.raft.is_leader() {
            // The nodes register their waiters with the next leader.
            *self = Registrar {
                last_leader: self.last_leader,
                ..Registrar::default()
            };
            return;
        }
        self.watch_nodes(cx, is_connected);
        if let Some(deferred) = &self.deferred {
            self.takings
                .forget(|id| deferred.cancelled.contains(&id) || deferred.evicted.contains(&id.node));
        }
        self.takings.advance(cx, space);
        let Some(deferred) = &mut self.deferred else {
            return;
        };
        if deferred.is_urgent(cx) {
            deferred.log_by(cx.now.ticks);
        }
        let is_due = deferred.due.is_some_and(|due| due <= cx.now.ticks);
        if is_due || deferred.added.is_empty() {
            self.flush(cx, space);
        } else if !deferred.withdrawn.is_empty() {
            // If this logged the added waiters too, their own withdrawals would keep the log growing.
            self.log(cx, space, false);
        }
    }

    /// Logs all deferred changes. It must precede each write.
    pub(crate) fn flush(&mut self, cx: &mut OpenLog, space: &Space) {
        self.deferred
            .take_if(|deferred| deferred.bytes() == 0 && deferred.evicted.is_empty());
        self.log(cx, space, true);
    }

    fn log(&mut self, cx: &mut OpenLog, space: &Space, mut with_added: bool) {
        let Some(deferred) = self.deferred.as_mut().filter(|_| self.not_before <= cx.now.ticks) else {
            return;
        };
        let is_depleted = space.is_read_only(cx) && space.is_reserve_depleted(cx);
        if is_depleted {
            deferred.drop_void_removals(cx);
        }
        let mut update = UpdateWaiters {
            evicted: deferred.evicted.iter().copied().collect(),
            cancelled: deferred.cancelled.iter().copied().collect(),
            withdrawn: deferred.withdrawn.iter().copied().collect(),
            added: Vec::new(),
        };
        if is_depleted && with_added && !update.undoes_offer(&cx.store) {
            (with_added, deferred.due) = (false, Some(cx.now.ticks.after(RETRY_MS)));
        }
        if with_added {
            update.added.extend(deferred.added.values().cloned());
        } else if !deferred.has_removals() {
            return;
        }
        let Some(index) = propose(cx, space, &Write::new(update.into(), None)) else {
            self.not_before = cx.now.ticks.after(RETRY_MS);
            return;
        };
        if !deferred.evicted.is_empty() {
            self.evicted_at = index;
            self.evictions
                .extend(deferred.evicted.iter().map(|node| (*node, index)));
            self.evictions
                .retain(|node, _| cx.raft.membership().contains(NodeId(*node)));
        }
        if !(deferred.evicted.is_empty() && deferred.cancelled.is_empty()) {
            // Any node may have a command that waits behind an undone offer.
            cx.raft.hasten_commit(index);
        }
        (deferred.evicted, deferred.cancelled, deferred.withdrawn) = Default::default();
        deferred.after = index;
        self.deferred.take_if(|_| with_added);
    }

    /// An evicted node that is still alive sees the entry, and registers its waiters again.
    fn watch_nodes(&mut self, cx: &mut Context, is_connected: impl Fn(NodeId) -> bool) {
        let mut next = self.first_node_from(cx, 0);
        while let Some(node) = next {
            let is_reachable =
                node == cx.raft.id().0 || is_connected(NodeId(node)) && !may_give_up(cx, NodeId(node));
            if (self.watch_offers(cx, node) || !is_reachable) && cx.store.applied() >= self.evicted_at.0 {
                let deferred = deferred(&mut self.deferred, cx);
                let added: Vec<WaiterId> = deferred
                    .added
                    .keys()
                    .filter(|id| id.node == node)
                    .copied()
                    .collect();
                added.into_iter().for_each(|id| _ = deferred.forget(id));
                deferred.evicted.insert(node);
                self.offers.remove(&node);
            }
            next = node
                .checked_add(1)
                .and_then(|from| self.first_node_from(cx, from));
        }
    }

    /// The next node that has a waiter, logged or not.
    fn first_node_from(&self, cx: &Context, node: u64) -> Option<u64> {
        let from = WaiterId::first_of(node);
        let added = self
            .deferred
            .as_ref()
            .and_then(|deferred| deferred.added.range(from..).next());
        let ids = cx
            .store
            .waiters()
            .first_from(from)
            .into_iter()
            .chain(added.map(|(id, _)| *id));
        ids.map(|id| id.node).min()
    }

    /// Tells a node of its new offers, and returns whether one is overdue. The node has an election timeout from when
    /// this leader has applied the offer, so that slow entries before it do not count.
    fn watch_offers(&mut self, cx: &mut Context, node: u64) -> bool {
        let mut made = cx.store.waiters().offers_to(node);
        let Some((oldest, _)) = made.find(|(_, id)| !self.takings.is_accepted(cx, *id)) else {
            return false;
        };
        let newest = made.next_back().map_or(oldest, |(index, _)| index);
        drop(made);
        self.slow_nodes.on_awaited(node, oldest, cx.now.ticks);
        let offers = self.offers.entry(node).or_default();
        if cx.raft.is_silent(NodeId(node)) {
            return true;
        }
        cx.raft.announce_commit(NodeId(node), Index(newest));
        if offers.awaited < oldest {
            (offers.awaited, offers.due) = (newest, cx.now.ticks.after(cx.raft.election_timeout_ms()));
        }
        if cx.now.ticks < offers.due {
            offers.log_end = cx.raft.log().last().index.0;
        }
        offers.due <= cx.now.ticks && offers.log_end <= cx.store.applied()
    }
}

/// Whether a node has been silent for so long that it may soon end its waits, which it does after a request timeout and
/// at least 2.5 election timeouts. Until then it may only be paused, and an offer keeps a short-lived signal for it.
fn may_give_up(cx: &Context, node: NodeId) -> bool {
    let election_ms = cx.raft.election_timeout_ms();
    let limit_ms = cx
        .options
        .request_timeout_ms
        .saturating_sub(election_ms)
        .max(2 * election_ms);
    let silent_ms = cx
        .raft
        .progress_of(node)
        .map(|progress| cx.now.ticks.since(progress.last_response));
    silent_ms.is_some_and(|ms| ms >= limit_ms)
}

fn deferred<'a>(slot: &'a mut Option<Deferred>, cx: &Context) -> &'a mut Deferred {
    slot.get_or_insert_with(|| Deferred {
        after: cx.raft.log().last().index,
        ..Deferred::default()
    })
}
