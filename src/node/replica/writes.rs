//! The write path: from a client or a peer's stream, through admission, into the leader's log.

use std::sync::Arc;

use bytes::Bytes;

use super::Replica;
use crate::kv::{Code, FeatureLevel, Reply, Write};
use crate::node::context::{Host, Local, Origin, PeerRequest};
use crate::node::requests::{
    Header, Proposal, Proposer, StreamRequest, StreamResponse, Verdict, WriteKind, capacity_error,
    disk_error, overload_error, undecodable,
};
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
        if self.own_writes.accepts(&self.cx) {
            if let Some(proposal) = self.own_writes.submit(&mut self.cx, write, kind, local, host) {
                self.pace(proposal, host);
            }
            return;
        }
        self.write_directly(write, self.cx.request_deadline(), local, host);
    }

    /// Proposes or forwards a write without a stream, at feature level 1.
    fn write_directly(
        &mut self,
        write: Arc<Write>,
        deadline: Ticks,
        local: Local,
        host: &mut impl Host<CallId = C>,
    ) {
        let origin = Origin::Local(local);
        let may_lead = self.cx.raft.is_leader() && !self.cx.holds_requests();
        if may_lead && !self.router.has_backlog(&self.cx) {
            self.propose(
                Proposal::new(&self.cx, write, deadline, Proposer::Direct(origin)),
                host,
            );
        } else {
            let request = PeerRequest::Write(Arc::unwrap_or_clone(write));
            self.route(request.encode(), deadline, origin, host);
        }
    }

    /// Runs after entries are applied, because they show which writes must be sent again.
    pub(super) fn advance_writes(&mut self, host: &mut impl Host<CallId = C>) {
        while let Some(waiting) = self.admission.resume(&self.cx) {
            self.propose(waiting, host);
        }
        self.own_writes.advance(&mut self.cx, self.router.waiters(), host);
        while let Some(pending) = self.own_writes.pop_direct(&self.cx) {
            self.write_directly(pending.write, pending.deadline, pending.local, host);
        }
        while let Some(proposal) = self.own_writes.send_parked(&mut self.cx, host) {
            self.pace(proposal, host);
        }
    }

    /// Proposes a write of a stream, unless writes are paused.
    #[inline]
    fn pace(&mut self, proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        match self.admission.pace(&self.cx, &proposal) {
            Verdict::Append(()) => self.propose(proposal, host),
            Verdict::Wait => self.admission.waiting.push_back(proposal),
            Verdict::Reject(error) => self.reject(proposal.proposer, error, host),
        }
    }

    /// On a leader, the arrival of the oldest write that is not in the log yet, whatever it waits for.
    #[inline]
    pub(super) fn held_since(&self) -> Option<Ticks> {
        let queued = [self.scripts.first(), self.admission.waiting.front()];
        let parked = [
            self.own_writes.first_parked_deadline(),
            self.router.waiters().first_parked_deadline(),
        ];
        let queued = queued.into_iter().flatten().map(|first| first.received_at);
        let parked = parked
            .into_iter()
            .flatten()
            .map(|deadline| self.cx.arrival(deadline));
        queued.chain(parked).min().filter(|_| self.cx.raft.is_leader())
    }

    pub(super) fn stop_writes(&mut self, host: &mut impl Host<CallId = C>) {
        self.stop_scripts(host);
        self.abandon_unlogged(Ticks(u64::MAX), host);
        while let Some(waiting) = self.admission.waiting.pop_front() {
            self.return_for_retry(waiting, host);
        }
        self.own_writes.stop(&self.cx, host);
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
            StreamRequest::Write(header, write) => self.on_stream_write(call, term, header, write, host),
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
        let is_serving =
            self.cx.accepts_streams() && !self.is_diverged() && self.cx.log_level() >= FeatureLevel::V2;
        if !is_serving || !self.is_stream_open(term, header) {
            return self.return_to_peer(call, header, host);
        }
        let proposer = Proposer::Peer(call, term, header);
        if let Some(error) = self.capacity_error().or_else(|| self.overload_error()) {
            return self.reject(proposer, error, host);
        }
        let deadline = self.cx.request_deadline();
        match Write::decode_or_defer(write) {
            Ok(write) => self.pace(
                Proposal::new(&self.cx, write, deadline, proposer).of_kind(header.kind),
                host,
            ),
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
    pub(super) fn propose(&mut self, proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        self.log_waiters();
        if proposal.write.mutation().needs_evaluation()
            || self.scripts.has_backlog()
            || self.cx.is_stalled()
            || self.cx.awaits_renames(&proposal.write)
            || self.registrar.concerns(&self.cx, &proposal.write)
        {
            return self.schedule(proposal, host);
        }
        self.append(proposal, None, self.cx.time_ms(), host);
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
        if !self.is_current(&proposal.proposer) {
            return self.return_for_retry(proposal, host);
        }
        match self
            .admission
            .append(&mut self.cx, &self.space, write, encoded, time_ms, &proposal)
        {
            Verdict::Append(id) => {
                self.stages.record_admission(proposal.since, self.cx.now.at);
                self.timings.proposed(id, self.cx.now.at);
                match proposal.proposer {
                    Proposer::Own(attempt) => self.own_writes.on_appended(attempt, id.index),
                    Proposer::Peer(call, ..) => self.router.on_proposed(id, deadline, Origin::Remote(call)),
                    Proposer::Direct(origin) => self.router.on_proposed(id, deadline, origin),
                }
            }
            Verdict::Wait => self.return_for_retry(proposal, host),
            Verdict::Reject(error) => self.reject(proposal.proposer, error, host),
        }
    }

    /// Whether the stream that a write arrived in is still open.
    #[inline]
    pub(super) fn is_current(&self, proposer: &Proposer<C>) -> bool {
        match proposer {
            Proposer::Own(attempt) => self.own_writes.is_current(&self.cx, *attempt),
            Proposer::Peer(_, term, header) => self.is_stream_open(*term, *header),
            Proposer::Direct(_) => true,
        }
    }

    /// Fails a write that was not appended.
    pub(super) fn reject(&mut self, proposer: Proposer<C>, error: Reply, host: &mut impl Host<CallId = C>) {
        match proposer {
            Proposer::Own(attempt) => self.own_writes.reply_without_entry(attempt, error),
            Proposer::Peer(call, ..) => host.answer(call, StreamResponse::Failed(error).encode()),
            Proposer::Direct(origin) => origin.reply(error, host),
        }
    }

    /// Returns a write that was not appended to its sender, for a retry.
    pub(super) fn return_for_retry(&mut self, proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        match proposal.proposer {
            Proposer::Own(attempt) => self.own_writes.on_returned(attempt),
            Proposer::Peer(call, _, header) => self.return_to_peer(call, header, host),
            // It has waited behind a script, and parking it now could put it after a later write of its connection.
            Proposer::Direct(origin) if self.router.waiters().has_parked() => {
                let text =
                    "the leader began to change while this write was queued; nothing was written, try again";
                origin.reply(Reply::error(Code::TryAgain, text), host);
            }
            Proposer::Direct(origin) => {
                let request = PeerRequest::Write(Arc::unwrap_or_clone(proposal.write));
                self.router
                    .park_new(&mut self.cx, &request, proposal.deadline, origin);
            }
        }
    }

    /// Also closes the stream, so that no later write overtakes this one.
    fn return_to_peer(&mut self, call: C, header: Header, host: &mut impl Host<CallId = C>) {
        self.inbound.close(header.stream);
        host.answer(call, StreamResponse::Returned.encode());
    }
}
