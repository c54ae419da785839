//! The way of a write through a node: proposed here if this node leads, passed to the leader if another does,
//! parked while nobody does. And the way of a hand-over, which is the same but for its end.
//!
//! A write is tried again only while it is certain that nothing came of it (trap 3.50).

use std::collections::VecDeque;

use bytes::Bytes;

use crate::kv::{self, Code, Command, REMEMBERED_MAX_BYTES, Reply, Write};
use crate::node::api::stages::Stage;
use crate::node::context::host::Host;
use crate::node::context::peer_request::{self, Order};
use crate::node::replica::{Machine, PendingTransfer, unknown_order};
use crate::node::requests::waiters::{Forwarded, Local, Origin, Parked};
use crate::raft::{EntryId, Index, NodeId, ProposeError, Term, Ticks, TransferError};
use crate::transport::CallError;

/// How long a parked write waits before it is tried again with the same leader.
const RETRY_MS: u64 = 20;

/// By how much the state may grow with writes that are proposed and not applied. Bounded as these are.
#[derive(Debug, Default)]
pub(in crate::node) struct Growing {
    /// Index, bytes, and what tells a repeat of the write.
    writes: VecDeque<(Index, u64, Option<u64>)>,
    bytes: u64,
}

impl Growing {
    fn proposed(&mut self, index: Index, bytes: u64, repeat: Option<u64>) {
        if bytes > 0 || repeat.is_some() {
            self.writes.push_back((index, bytes, repeat));
            self.bytes += bytes;
        }
    }

    /// Whether this write was proposed before.
    fn has(&self, repeat: Option<u64>) -> bool {
        repeat.is_some() && self.writes.iter().any(|(_, _, proposed)| *proposed == repeat)
    }

    /// This entry was applied, or another one in its place.
    pub(in crate::node) fn applied(&mut self, index: Index) {
        while let Some((proposed, bytes, _)) = self.writes.front()
            && *proposed <= index
        {
            self.bytes -= bytes;
            self.writes.pop_front();
        }
    }
}

/// How long a leader may still answer after another one is known.
const GRACE_MS: u64 = 100;

impl<C> Machine<C> {
    /// A client's write.
    pub(in crate::node) fn write(
        &mut self,
        write: Write,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        let refusal = self.no_room_for(&write).or_else(|| self.no_time());
        if let Some(refusal) = refusal {
            return self.finish(origin, refusal, host);
        }
        // What came before goes first, so that one connection's writes keep their order.
        let deadline = self.request_deadline();
        let may_lead = self.raft.is_leader() && self.founding.is_done();
        if may_lead && !self.waiters.has_parked() && !self.awaits_former_leader() {
            self.lead_write(write, deadline, origin, host);
        } else {
            self.pass_on(Order::Write(write).encode(), deadline, origin, host);
        }
    }

    /// A leader whose oldest write has waited for half of its time takes no more of them: under more load than it can
    /// bear, every write would otherwise be done too late for its answer, and none be acknowledged.
    fn no_time(&mut self) -> Option<Reply> {
        let half = self.now.ticks.after(self.options.request_timeout_ms / 2);
        let is_late = |deadline: Ticks| deadline <= half;
        if !self.raft.is_leader() || !self.waiters.first_proposed_deadline().is_some_and(is_late) {
            return None;
        }
        let text = "writes have been queued on the leader for more than half of limits.request_timeout; nothing \
             was done, try again later";
        Some(Reply::error(Code::Busy, text))
    }

    /// What a client wants of the leader beside writes.
    pub(in crate::node) fn order(&mut self, order: &Order, local: Local, host: &mut impl Host<CallId = C>) {
        let deadline = self.change_deadline(order);
        if *order == Order::Transfer(None) && self.raft.is_transferring() {
            // That is under way. Asked of the next leader it would be another one.
            return self.transfers.push(PendingTransfer {
                target: None,
                deadline,
                origin: Origin::Local(local),
                is_second: true,
            });
        }
        self.pass_on(order.encode(), deadline, Origin::Local(local), host);
    }

    /// To the leader, or into the queue until there is one.
    fn pass_on(
        &mut self,
        order: Bytes,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        if !self.waiters.has_room() && peer_request::is_write(&order) {
            let text =
                "too many bytes of writes are waiting for a leader; nothing was written, try again later";
            return self.finish(origin, Reply::error(Code::Busy, text), host);
        }
        let parked = self.newest(order, deadline, origin);
        if self.waiters.has_parked() || self.awaits_former_leader() {
            self.park(parked);
        } else {
            self.try_parked(parked, host);
        }
    }

    /// What was not proposed yet and goes behind all that came before.
    pub(in crate::node) fn newest(&mut self, order: Bytes, deadline: Ticks, origin: Origin<C>) -> Parked<C> {
        self.sequence += 1;
        Parked {
            sequence: self.sequence,
            deadline,
            order,
            origin,
        }
    }

    fn leader_in_term(&self) -> Option<(Term, NodeId)> {
        self.raft.leader().map(|leader| (self.raft.term(), leader))
    }

    /// Whether something that was passed to the leader before may come back, and then goes first. Not for long: see
    /// [`hasten_forwarded`](Self::hasten_forwarded).
    fn awaits_former_leader(&self) -> bool {
        let first = self.waiters.first_forwarded_write();
        let now = self.leader_in_term();
        first.is_some_and(|first| now.is_some_and(|now| now != (first.term, first.to)))
    }

    /// Tries what is parked, when the leader has changed or enough time has passed.
    pub(in crate::node) fn retry_parked(&mut self, host: &mut impl Host<CallId = C>) {
        if !self.waiters.has_parked() {
            return;
        }
        let leader = self.leader_in_term();
        if leader == self.tried_leader && self.now.ticks < self.retry_parked_at {
            return;
        }
        self.retry_parked_at = self.now.ticks.after(RETRY_MS);
        // All that was passed on came before the last one that is parked: it may come back, and then goes first.
        if self.waiters.first_forwarded_write().is_some() {
            return;
        }
        self.tried_leader = leader;
        for parked in self.waiters.take_parked() {
            // The way may be free for a short one that comes behind a long one of the same connection.
            if self.waiters.has_parked() && matches!(parked.origin, Origin::Local(_)) {
                self.park(parked);
            } else {
                self.try_parked(parked, host);
            }
        }
    }

    /// Whether a leader parks requests: while it transfers leadership, and until the cluster has an id.
    fn holds_requests(&self) -> bool {
        self.raft.is_transferring() || !self.founding.is_done()
    }

    fn try_parked(&mut self, parked: Parked<C>, host: &mut impl Host<CallId = C>) {
        let (term, is_held) = (self.raft.term(), self.holds_requests());
        match (self.raft.leader(), parked) {
            (Some(leader), parked) if leader == self.raft.id() && !is_held => {
                self.lead_order(&parked.order, parked.deadline, parked.origin, host);
            }
            (
                Some(leader),
                Parked {
                    sequence,
                    deadline,
                    order,
                    origin: Origin::Local(local),
                },
            ) if leader != self.raft.id() => {
                let readable = match self.readable_by(leader, &order) {
                    Ok(readable) => readable,
                    Err(error) => return local.answer(error),
                };
                if host.call(leader, term, sequence, readable, deadline) {
                    let forwarded = Forwarded {
                        to: leader,
                        term,
                        deadline,
                        order,
                        local,
                        since: self.now.at,
                    };
                    self.waiters.forwarded(sequence, forwarded);
                } else {
                    self.park(Parked {
                        sequence,
                        deadline,
                        order,
                        origin: Origin::Local(local),
                    });
                }
            }
            // Another node passed this on, and this node does not lead (any more): that node tries again.
            (Some(leader), Parked { origin, .. }) if leader != self.raft.id() => {
                self.finish(origin, not_leader(), host);
            }
            (
                _,
                Parked {
                    origin: origin @ Origin::Remote(_),
                    ..
                },
            ) if self.raft.is_removed() || self.is_retiring() => self.finish(origin, not_leader(), host),
            (None, Parked { origin, .. }) if self.raft.is_removed() => {
                let text = "this node was removed from its cluster; use another node; nothing was done";
                self.finish(origin, Reply::error(Code::ClusterDown, text), host);
            }
            (_, parked) => self.park(parked),
        }
    }

    /// Another node leads now: the one before, which may hang, has a little time left to answer what was passed to
    /// it. A leader that handed over answers at once, so its writes lose nothing.
    pub(in crate::node) fn hasten_forwarded(&mut self) {
        let leader = self.leader_in_term();
        if let Some((_, id)) = leader
            && leader != self.hastened_for
        {
            self.hastened_for = leader;
            if id != self.raft.id() {
                tracing::info!(leader = %id, term = %self.raft.term(), "another node leads");
            }
            self.waiters.hasten(id, self.now.ticks.after(GRACE_MS));
        }
    }

    pub(in crate::node) fn park(&mut self, parked: Parked<C>) {
        if !self.waiters.has_parked() {
            self.tried_leader = self.leader_in_term();
            self.retry_parked_at = self.now.ticks.after(RETRY_MS);
        }
        self.waiters.park(parked);
    }

    /// Whether this node leads for the last moments after its own removal, and takes nothing any more: it will not
    /// hear who leads then, so whoever passes something on to it is to try again, there.
    fn is_retiring(&self) -> bool {
        self.raft.is_transferring() && !self.raft.membership().addresses.contains_key(&self.raft.id())
    }

    /// Another node passes something on to this one, which it believes to lead in this term; or a leader asks it
    /// something.
    pub fn on_call(&mut self, call: C, term: Term, order: &Bytes, host: &mut impl Host<CallId = C>) {
        let origin = Origin::Remote(call);
        if self.pending() >= self.options.max_pending {
            let text = "too many requests are pending on the leader; nothing was done, try again later";
            return self.finish(origin, Reply::error(Code::Busy, text), host);
        }
        if peer_request::is_for_all(order) {
            return self.lead_order(order, self.request_deadline(), origin, host);
        }
        if peer_request::is_write(order)
            && let Some(refusal) = self.no_time()
        {
            return self.finish(origin, refusal, host);
        }
        // In another term than this one it may have refused what came before this order, which then goes first. And
        // what a state that differs would answer may be wrong: such a leader is about to hand over.
        // An earlier version says no term.
        let is_meant = [Term(0), self.raft.term()].contains(&term);
        if !self.raft.is_leader() || !is_meant || self.is_retiring() || self.diverged_at.is_some() {
            return self.finish(origin, not_leader(), host);
        }
        let deadline = if peer_request::is_write(order) {
            self.request_deadline()
        } else {
            Order::decode(order).map_or(self.now.ticks, |order| self.change_deadline(&order))
        };
        if self.waiters.has_parked() || self.holds_requests() {
            self.pass_on(order.clone(), deadline, origin, host);
        } else {
            self.lead_order(order, deadline, origin, host);
        }
    }

    fn lead_order(
        &mut self,
        order: &Bytes,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        match Order::decode(order) {
            Ok(order) => self.lead(order, deadline, origin, host),
            Err(reason) => {
                let text = format!(
                    "the leader cannot decode the request that this node forwarded ({reason}); nothing \
                         was done"
                );
                self.finish(origin, Reply::error(Code::Err, text), host);
            }
        }
    }

    /// The deadline is that of the request, however long it has been parked.
    fn lead(&mut self, order: Order, deadline: Ticks, origin: Origin<C>, host: &mut impl Host<CallId = C>) {
        match order {
            Order::Write(write) => self.lead_write(write, deadline, origin, host),
            Order::Transfer(target) => self.lead_transfer(target, deadline, origin, host),
            Order::Change(change) => self.lead_change(change, deadline, origin, host),
            Order::SyncTime => self.sync_time(origin, deadline, host),
            Order::Verify => self.lead_verify(deadline, origin, host),
            Order::Spare(id) => {
                let reply = self.lead_spare(id);
                self.finish(origin, reply, host);
            }
            Order::HashAt(index) => self.on_hash_question(index, origin, host),
        }
    }

    fn lead_write(
        &mut self,
        write: Write,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        let lowered = match self.lower(&write, self.log_level()) {
            Ok(lowered) => lowered,
            Err(error) => return self.finish(origin, error, host),
        };
        let logged = lowered.as_ref().unwrap_or(&write);
        let refusal = self.no_room_for(logged);
        if let Some(refusal) = refusal.or_else(|| self.revokes_too_much(logged)) {
            return self.finish(origin, refusal, host);
        }
        let growth = match self.options.max_memory_bytes {
            0 => 0,
            _ => {
                let is_next = self.raft.log().last().index.0 == self.store.applied();
                logged.mutation().growth(&self.store, is_next)
            }
        };
        if let Some(refusal) = self.no_memory_for(logged, growth) {
            return self.finish(origin, refusal, host);
        }
        let entry = self.entries.encode_write(self.time_ms(), logged);
        match self.raft.propose(entry) {
            Ok(id) => {
                self.growing.proposed(id.index, growth, write.retry_id());
                self.under_way.proposed(id, self.now.at);
                self.waiters.proposed(id, deadline, origin);
            }
            Err(ProposeError::TooMuchUncommitted) => {
                let text = "the leader has too many uncommitted bytes; nothing was written, try again later";
                self.finish(origin, Reply::error(Code::Busy, text), host);
            }
            Err(ProposeError::LogFull) => {
                let text =
                    "the leader's log is full until its next snapshot; nothing was written, try again later";
                self.finish(origin, Reply::error(Code::Busy, text), host);
            }
            Err(ProposeError::NotLeader | ProposeError::Transferring) => {
                let parked = self.newest(Order::Write(write).encode(), deadline, origin);
                self.park(parked);
            }
        }
    }

    /// Why the state has no room for what this command writes, or for what has to be remembered of its answer. A repeat
    /// needs none.
    fn no_memory_for(&self, write: &Write, growth: u64) -> Option<Reply> {
        let most = self.options.max_memory_bytes;
        let expected = self.store.bytes() + self.growing.bytes;
        let is_full = growth > 0 && expected.saturating_add(growth) > most;
        // What is under way could shrink or remove what this command overwrites. For that it is not refused: what it
        // writes is in it, so the bound is passed by no more than what is under way.
        let carries_all = matches!(
            write.mutation().base(),
            Some(Command::Set { .. } | Command::MultiSet { .. } | Command::Increment { .. })
        );
        let is_full = is_full && !(carries_all && write.mutation().growth(&self.store, true) == 0);
        let remembered = self.store.cached_bytes(write);
        if !is_full && remembered <= REMEMBERED_MAX_BYTES || self.store.is_retry(write, self.time_ms()) {
            return None;
        }
        if self.may_be_under_way(write) {
            let text =
                "there is no capacity for this write, but an earlier attempt may be in flight: retry it";
            return Some(Reply::error(Code::UnknownResult, text));
        }
        if is_full {
            let text =
                "keys and values have reached limits.max_memory; nothing was written; delete keys first";
            return Some(Reply::error(Code::Oom, text));
        }
        Some(kv::answer_too_long(remembered))
    }

    /// See [`kv::Store::refusal_to_revoke`]. A repeat has its answer already.
    fn revokes_too_much(&self, write: &Write) -> Option<Reply> {
        let refusal = self.store.revocation_error(write)?;
        if self.store.is_retry(write, self.time_ms()) {
            return None;
        }
        let text =
            "this write revokes too many keys at once, but an earlier attempt may be in flight: retry it";
        let is_known = self.may_be_under_way(write);
        Some(if is_known {
            Reply::error(Code::UnknownResult, text)
        } else {
            refusal
        })
    }

    /// Whether this is a write that can be repeated, and the same one may be in the log and not applied yet.
    fn may_be_under_way(&self, write: &Write) -> bool {
        let repeat = write.retry_id();
        repeat.is_some() && !self.has_applied_in_term() || self.growing.has(repeat)
    }

    /// Stamps the command with the leader's time, which never goes back (trap 3.48), and appends it.
    pub(in crate::node) fn propose(&mut self, command: &Command) -> Result<EntryId, ProposeError> {
        let time_ms = self.time_ms();
        self.raft.propose(self.entries.encode(time_ms, command))
    }

    fn lead_transfer(
        &mut self,
        target: Option<NodeId>,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        if let Some(error) = target.and_then(|target| self.unfit_successor(target)) {
            return self.finish(origin, error, host);
        }
        match self.raft.transfer(target) {
            Ok(()) if target == Some(self.raft.id()) => self.finish(origin, Reply::Ok, host),
            Ok(()) => self.transfers.push(PendingTransfer {
                target,
                deadline,
                origin,
                is_second: false,
            }),
            Err(TransferError::NotLeader) => self.finish(origin, not_leader(), host),
            Err(TransferError::NoSuchVoter) => {
                let text = match target {
                    Some(id) => format!("node {id} is not a voter of this cluster; see RAFT MEMBERS"),
                    None => "there is no other voter to transfer leadership to".into(),
                };
                self.finish(origin, Reply::error(Code::Err, text), host);
            }
        }
    }

    /// Answers those who wait for a hand-over that has ended, one way or the other, or whose time is up: where one
    /// follows the other, its end may not be seen.
    pub(in crate::node) fn settle_transfers(&mut self, host: &mut impl Host<CallId = C>) {
        if self.transfers.is_empty() {
            return;
        }
        let (own, now, goes_on) = (self.raft.id(), self.now.ticks, self.raft.is_transferring());
        let leader = self.raft.leader();
        for transfer in std::mem::take(&mut self.transfers) {
            let reply = match leader {
                _ if transfer.deadline > now && (goes_on || leader.is_none()) => {
                    self.transfers.push(transfer);
                    continue;
                }
                _ if goes_on => Reply::error(
                    Code::UnknownResult,
                    "the leadership transfer is still in progress; check RAFT STATUS for the outcome",
                ),
                None => Reply::error(
                    Code::UnknownResult,
                    "the leader stepped down, but no new leader is known yet",
                ),
                Some(leader) if leader != own && transfer.target.is_none_or(|target| target == leader) => {
                    Reply::Ok
                }
                // The one before may have been to a node that is down.
                Some(leader) if leader == own && transfer.is_second && transfer.deadline > now => {
                    self.lead_transfer(None, transfer.deadline, transfer.origin, host);
                    continue;
                }
                Some(leader) => Reply::error(
                    Code::TryAgain,
                    format!(
                        "the leadership transfer did not complete within an election timeout; node {leader} leads"
                    ),
                ),
            };
            self.finish(transfer.origin, reply, host);
        }
    }

    /// The leader's answer to what this node passed on, or why there is none.
    pub fn on_answer(&mut self, sequence: u64, result: Result<Bytes, CallError>) {
        if self.on_hash_answer(sequence, &result) || self.on_spare_answer(sequence, &result) {
            return;
        }
        let Some(Forwarded {
            deadline,
            order,
            local,
            since,
            ..
        }) = self.waiters.take_forwarded(sequence)
        else {
            return;
        };
        let is_done = result.is_ok() && peer_request::is_write(&order);
        let reply = match result.map(kv::decode_reply) {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot decode the leader's reply");
                Reply::error(
                    Code::UnknownResult,
                    "cannot decode the leader's reply; the write may have been done",
                )
            }
            Err(CallError::NotSent | CallError::DeadlineExceeded { written: false }) => not_leader(),
            Err(_) if !peer_request::is_write(&order) => unknown_order(),
            Err(CallError::Lost | CallError::DeadlineExceeded { written: true }) => Reply::error(
                Code::UnknownResult,
                "the connection to the leader was lost before its reply arrived; the write may have been done",
            ),
        };
        if matches!(&reply, Reply::Error(error) if error.code == Code::TryAgain && error.text == NOT_LEADER) {
            self.park(Parked {
                sequence,
                deadline,
                order,
                origin: Origin::Local(local),
            });
        } else if is_done {
            self.stages.record_n(Stage::Forward, since, self.now.at, 1);
            local.answer_done(reply, self.now.at);
        } else {
            local.answer(reply);
        }
    }

    pub(in crate::node) fn finish(
        &mut self,
        origin: Origin<C>,
        reply: Reply,
        host: &mut impl Host<CallId = C>,
    ) {
        match origin {
            Origin::Local(local) => local.answer(reply),
            Origin::Remote(call) => host.answer(call, kv::encode_reply(&reply)),
        }
    }
}

/// A non-leader's reply to a forwarded request. Do not reword: the sender, which may run 0.1.0, compares it to retry.
const NOT_LEADER: &str = "the leader is changing; nothing was written";

fn not_leader() -> Reply {
    Reply::error(Code::TryAgain, NOT_LEADER)
}
