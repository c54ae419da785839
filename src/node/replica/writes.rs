//! The write path: from a client or a peer's stream, through the sequencer, into the leader's log.

use std::sync::Arc;

use bytes::Bytes;

use super::Replica;
use super::withdrawals::reject_all;
use crate::kv::{Reply, Write};
use crate::node::context::{Host, Local, Origin};
use crate::node::links::link_closed;
use crate::node::requests::{
    Header, Proposal, Proposer, StreamRequest, StreamResponse, WriteKind, capacity_error, disk_error,
    never_sent, not_master, overload_error, undecodable,
};
use crate::node::sequencer::{Decision, Parts, Sequencer};
use crate::raft::{Term, Ticks};

impl<C> Replica<C> {
    /// Accepts a write from a client of this node.
    pub(super) fn write(
        &mut self,
        write: Arc<Write>,
        kind: WriteKind,
        local: Local,
        host: &mut impl Host<CallId = C>,
    ) {
        let error = disk_error(&self.cx, &self.space, &write);
        if let Some(error) = error.or_else(|| self.overload_error()) {
            return local.reply(error);
        }
        if let Some(proposal) = self.own_writes.submit(&mut self.cx, write, kind, local, host) {
            self.propose(proposal, host);
        }
    }

    /// Runs after entries are applied, because they show which writes must be sent again.
    pub(super) fn advance_writes(&mut self, host: &mut impl Host<CallId = C>) {
        self.advance_queue(host);
        self.own_writes.advance(&mut self.cx, host);
        if !self.own_writes.returns.is_idle() {
            for (write, local) in self.own_writes.returns.next_round(&self.cx) {
                self.write(write, WriteKind::Logged, local, host);
            }
        }
        while let Some(proposal) = self.own_writes.send_parked(&mut self.cx, host) {
            self.propose(proposal, host);
        }
        if self.resends.are_expected() {
            self.advance_resends(host);
        }
        self.start_successors(host);
    }

    /// On a leader, the arrival of the oldest write that is not in the log yet, whatever it waits for.
    #[inline]
    pub(super) fn held_since(&self) -> Option<Ticks> {
        let parked = [
            self.own_writes.first_parked_deadline(),
            self.resends.first_deadline(),
        ];
        let parked = parked
            .into_iter()
            .flatten()
            .map(|deadline| self.cx.arrival(deadline));
        parked
            .chain(self.sequencer.held_since())
            .min()
            .filter(|_| self.cx.raft.is_leader())
    }

    pub(super) fn stop_writes(&mut self, host: &mut impl Host<CallId = C>) {
        self.return_queued(host);
        self.abandon_unlogged(Ticks(u64::MAX), host);
        self.own_writes.stop(&self.cx, host);
        let held = self.resends.release(u64::MAX).into_iter().map(|(_, tasks)| tasks);
        reject_all(held.chain(self.noops.stop()), &never_sent(&self.cx));
        self.closed.clear();
    }

    pub(super) fn overload_error(&mut self) -> Option<Reply> {
        overload_error(&self.cx, &self.own_writes, &mut self.router)
    }

    pub(super) fn capacity_error(&self) -> Option<Reply> {
        capacity_error(&self.cx, self.pending())
    }

    pub(super) fn on_stream_request(
        &mut self,
        call: C,
        term: Term,
        request: StreamRequest,
        host: &mut impl Host<CallId = C>,
    ) {
        match request {
            StreamRequest::Write(header, _, Some(expires_at)) if expires_at < self.cx.now.ticks => {
                // The sender may have estimated this clock from a report that it read late.
                self.health.report_now();
                self.inbound.on_expired(header);
                match self.is_stream_open(term, header) {
                    true => self.reject(Proposer::Peer(call, term, header), never_sent(&self.cx), host),
                    false => self.return_to_peer(call, header, host),
                }
            }
            StreamRequest::Write(header, write, _) => self.on_stream_write(call, term, header, write, host),
            StreamRequest::Close(stream) => {
                self.inbound.close(stream);
                // A former leader may have lost the end of its log.
                let response = match self.leads_in(term) {
                    true => StreamResponse::Closed(self.cx.raft.log().last().index),
                    false => StreamResponse::Returned,
                };
                host.answer(call, response.encode());
            }
        }
    }

    fn on_stream_write(
        &mut self,
        call: C,
        term: Term,
        header: Header,
        write: Bytes,
        host: &mut impl Host<CallId = C>,
    ) {
        self.inbound.on_write(header);
        // A diverged leader could reply wrongly, and is about to transfer leadership.
        let is_serving = self.cx.accepts_streams() && !self.is_diverged();
        if !is_serving || !self.is_stream_open(term, header) {
            return self.return_to_peer(call, header, host);
        }
        let proposer = Proposer::Peer(call, term, header);
        if let Some(error) = self.capacity_error().or_else(|| self.overload_error()) {
            return self.reject(proposer, error, host);
        }
        let deadline = self.cx.request_deadline();
        match Write::decode_or_defer(write) {
            Ok(write) if header.is_pinned && write.mutation().is_oversized() => {
                self.reject(proposer, not_master(), host)
            }
            Ok(mut write) => {
                if header.is_pinned {
                    write.pin();
                }
                self.propose(
                    Proposal::new(&self.cx, write, deadline, proposer).of_kind(header.kind),
                    host,
                );
            }
            Err(reason) => self.reject(proposer, undecodable(&reason), host),
        }
    }

    fn leads_in(&self, term: Term) -> bool {
        self.cx.raft.is_leader() && self.cx.raft.term() == term
    }

    fn is_stream_open(&self, term: Term, header: Header) -> bool {
        self.leads_in(term) && self.inbound.is_open(header.stream)
    }

    /// Every client write passes through here on the leader, in the order in which it must take effect.
    pub(super) fn propose(&mut self, mut proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        if !self.may_append() {
            self.return_queued(host);
            return self.return_for_retry(proposal, host);
        }
        if proposal.write.mutation().has_unchecked_watch() {
            let feeds = self.reads.feeds();
            self.sequencer.check_new_watches(&self.cx, feeds, &mut proposal);
        }
        let decision = if proposal.kind.may_skip_log() && self.registrar.defers_only_polls() {
            self.decide_before_waiters(&proposal, host)
        } else {
            self.log_waiters();
            self.decide(&proposal, host)
        };
        match decision {
            Some(decision) => self.carry_out(proposal, decision, host),
            None => {
                let (sequencer, parts) = self.sequencer_with_parts();
                sequencer.push(proposal, &parts);
            }
        }
    }

    /// Returns `None` if a new write has to wait.
    #[inline]
    pub(super) fn decide(
        &mut self,
        proposal: &Proposal<C>,
        host: &mut impl Host<CallId = C>,
    ) -> Option<Decision> {
        let (sequencer, mut parts) = self.sequencer_with_parts();
        sequencer.try_new(proposal, &mut parts, host)
    }

    /// Passes on the queued writes that are ready or have timed out.
    #[inline]
    pub(super) fn advance_queue(&mut self, host: &mut impl Host<CallId = C>) {
        while !self.sequencer.is_empty() {
            if !self.may_append() {
                return self.return_queued(host);
            }
            self.log_waiters();
            let (sequencer, mut parts) = self.sequencer_with_parts();
            let Some((proposal, decision)) = sequencer.next(&mut parts, host) else {
                return;
            };
            self.carry_out(proposal, decision, host);
        }
    }

    #[inline]
    fn may_append(&self) -> bool {
        self.cx.raft.is_leader() && !self.cx.raft.is_transferring() && !self.is_diverged()
    }

    #[inline]
    fn sequencer_with_parts(&mut self) -> (&mut Sequencer<C>, Parts<'_>) {
        let parts = Parts {
            cx: &self.cx,
            admission: &mut self.admission,
            feeds: self.reads.feeds(),
            scripts: &mut self.scripts,
            services: &self.services,
        };
        (&mut self.sequencer, parts)
    }

    #[inline]
    fn carry_out(&mut self, proposal: Proposal<C>, decision: Decision, host: &mut impl Host<CallId = C>) {
        match decision {
            Decision::Append if proposal.kind.may_skip_log() => self.append_unless_noop(proposal, host),
            Decision::Append => return self.append(proposal, None, self.cx.time_ms(), host),
            Decision::Replace(run) => self.append_run(proposal, run, host),
            Decision::Reply(reply) => self.reject(proposal.proposer, reply, host),
        }
        // An entry in place of a rejected script's would hide that the speculative state holds its effects.
        self.scripts.discard_unlogged(&self.cx, host);
    }

    /// Returns the queued writes to their senders, which retry them with the next leader.
    fn return_queued(&mut self, host: &mut impl Host<CallId = C>) {
        self.scripts.keep_prepared(None, host);
        while let Some(proposal) = self.sequencer.pop(&mut self.scripts) {
            self.return_for_retry(proposal, host);
        }
    }

    /// Appends a write to the log, rejects it, or returns it for a retry. A script's `effects` are logged in its place,
    /// and may come with their entry.
    pub(super) fn append(
        &mut self,
        proposal: Proposal<C>,
        effects: Option<(&Write, Option<Bytes>)>,
        time_ms: u64,
        host: &mut impl Host<CallId = C>,
    ) {
        let ((write, encoded), deadline) = (effects.unwrap_or((&proposal.write, None)), proposal.deadline);
        debug_assert_eq!(write.note(), proposal.write.note());
        if self.cx.is_unlinked(write) {
            return self.reject(proposal.proposer, link_closed(), host);
        }
        if write.is_pinned() && matches!(proposal.proposer, Proposer::Peer(..)) {
            return self.reject(proposal.proposer, not_master(), host);
        }
        let is_current = self.is_current(&proposal.proposer);
        let Some(mut log) = self.scripts.open_log(&mut self.cx).filter(|_| is_current) else {
            return self.return_for_retry(proposal, host);
        };
        match self
            .admission
            .append(&mut log, &self.space, write, encoded, time_ms, &proposal)
        {
            Ok(Some(id)) => {
                self.sequencer.on_appended(&self.cx, id, write);
                self.stages.record_admission(proposal.since, self.cx.now.at);
                self.timings.proposed(id, self.cx.now.at);
                match proposal.proposer {
                    Proposer::Own(attempt) => self.own_writes.on_appended(attempt, id.index),
                    Proposer::Peer(call, ..) => self.router.on_proposed(id, deadline, Origin::Remote(call)),
                }
            }
            Ok(None) => self.return_for_retry(proposal, host),
            Err(error) => self.reject(proposal.proposer, error, host),
        }
    }

    /// Whether the stream that a write arrived in is still open.
    #[inline]
    pub(super) fn is_current(&self, proposer: &Proposer<C>) -> bool {
        match proposer {
            Proposer::Own(attempt) => self.own_writes.is_current(&self.cx, *attempt),
            Proposer::Peer(_, term, header) => self.is_stream_open(*term, *header),
        }
    }

    /// Fails a write that was not appended.
    pub(super) fn reject(&mut self, proposer: Proposer<C>, error: Reply, host: &mut impl Host<CallId = C>) {
        match proposer {
            Proposer::Own(attempt) => self.own_writes.reply_without_entry(attempt, error),
            Proposer::Peer(call, ..) => host.answer(call, StreamResponse::Failed(error).encode()),
        }
    }

    /// Returns a write that was not appended to its sender, for a retry.
    pub(super) fn return_for_retry(&mut self, proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        match proposal.proposer {
            Proposer::Own(attempt) => self.own_writes.on_returned(attempt),
            Proposer::Peer(call, _, header) => self.return_to_peer(call, header, host),
        }
    }

    /// Also closes the stream, so that no later write overtakes this one.
    fn return_to_peer(&mut self, call: C, header: Header, host: &mut impl Host<CallId = C>) {
        self.inbound.close(header.stream);
        host.answer(call, StreamResponse::Returned.encode());
    }
}
