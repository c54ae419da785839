//! Dispatches the requests of clients and peers to the parts that serve them.

use bytes::Bytes;

use super::Replica;
use crate::kv::{self, Code, Reply, User, Write};
use crate::node::api::{Operation, Outcome, ReadMode, Stage, Submission, Task, Tasks};
use crate::node::cluster::Replication;
use crate::node::cluster::lower;
use crate::node::context::{Host, Local, Origin, PeerRequest, is_for_any_member, is_write};
use crate::node::diagnostics::Probe;
use crate::node::membership::deadline_for;
use crate::node::requests::{Read, ReadKind, not_leader, unavailable};
use crate::raft::{ProposeError, Term, Ticks};
use crate::transport::CallError;

impl<C> Replica<C> {
    /// Accepts a batch of requests from one connection.
    pub fn submit(&mut self, submission: Submission, host: &mut impl Host<CallId = C>) {
        self.submit_tasks(submission.into(), host);
    }

    pub(in crate::node) fn submit_tasks(&mut self, submission: Tasks, host: &mut impl Host<CallId = C>) {
        self.stages
            .record_n(Stage::Queue, submission.at, self.cx.now.at, submission.writes());
        // `repeat_n` saves the last clone.
        let answers = std::iter::repeat_n(submission.answers, submission.requests.len());
        for ((ticket, task), answers) in submission.requests.into_iter().zip(answers) {
            let local = Local { answers, ticket };
            if let Some(error) = self.rejection(&task) {
                local.reply(error);
                continue;
            }
            match task {
                Task::Write(write) => self.write(write, Origin::Local(local), host),
                Task::Read(read, user, mode) => self.query(ReadKind::Read(read, user), mode, local),
                Task::Replication(index) => {
                    self.submit_to_leader(&PeerRequest::Replication(index), local, host)
                }
                Task::SyncTime => self.submit_to_leader(&PeerRequest::SyncTime, local, host),
                Task::Inspect(inspection) => {
                    let status = self.status();
                    self.diagnostics
                        .inspect(&mut self.cx, status, inspection, local, host);
                }
                Task::Base(operation) => self.operate(operation, local, host),
            }
        }
    }

    fn operate(&mut self, operation: Operation, local: Local, host: &mut impl Host<CallId = C>) {
        match operation {
            Operation::Write(command) => self.write(command.into(), Origin::Local(local), host),
            Operation::Query(query, mode) => self.query(
                ReadKind::Read(kv::Read::Base(query), User::ANONYMOUS),
                mode,
                local,
            ),
            Operation::View(mode) => self.query(ReadKind::View, mode, local),
            Operation::Feed { prefix, from, mode } => match from {
                Some(revision) if revision <= self.cx.store.applied() => {
                    self.reads
                        .start_feed(&self.cx, self.is_diverged(), prefix, from, local)
                }
                // Another node may be ahead of this one.
                Some(_) => self.query(ReadKind::Feed(prefix, from), ReadMode::Quorum, local),
                None => self.query(ReadKind::Feed(prefix, from), mode, local),
            },
            Operation::Transfer(target) => self.submit_to_leader(&PeerRequest::Transfer(target), local, host),
            Operation::Snapshot => self.compaction.request(&self.cx, local),
            Operation::Change(change) => self.submit_to_leader(&PeerRequest::Change(change), local, host),
            Operation::Verify => self.submit_to_leader(&PeerRequest::Verify, local, host),
            Operation::Rebuild => self.rebuilds.start(&mut self.cx, local, host),
            Operation::Status => local.reply_with(Outcome::Status(Box::new(self.status()))),
        }
    }

    fn rejection(&self, task: &Task) -> Option<Reply> {
        if !task.waits() {
            return None;
        }
        if let Some(reply) = unavailable(&self.cx, self.is_diverged()) {
            return Some(reply);
        }
        if self.pending() >= self.cx.options.max_pending {
            let text = format!(
                "{} requests are pending on this node, the maximum (limits.max_pending); nothing was done, try \
                 again later",
                self.pending()
            );
            return Some(Reply::error(Code::Busy, text));
        }
        None
    }

    fn query(&mut self, kind: ReadKind, mode: ReadMode, local: Local) {
        self.diagnostics.count_read();
        let read = Read { kind, local };
        self.reads.submit(&self.cx, self.is_diverged(), read, mode);
    }

    fn write(&mut self, write: Write, origin: Origin<C>, host: &mut impl Host<CallId = C>) {
        let error = self.space.write_error(&self.cx, &write);
        if let Some(error) = error.or_else(|| self.router.overload_error(&self.cx)) {
            return origin.reply(error, host);
        }
        let deadline = self.cx.request_deadline();
        let may_lead = self.cx.raft.is_leader() && !self.cx.holds_requests();
        if may_lead && !self.router.has_backlog(&self.cx) {
            self.propose(write, deadline, origin, host);
        } else {
            self.route(PeerRequest::Write(write).encode(), deadline, origin, host);
        }
    }

    fn submit_to_leader(&mut self, request: &PeerRequest, local: Local, host: &mut impl Host<CallId = C>) {
        let deadline = deadline_for(&self.cx, request);
        if *request == PeerRequest::Transfer(None) && self.cx.raft.is_transferring() {
            // Forwarding this to the next leader would start a second transfer.
            return self.transfers.join(deadline, Origin::Local(local));
        }
        self.route(request.encode(), deadline, Origin::Local(local), host);
    }

    fn route(
        &mut self,
        request: Bytes,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        if let Some(own) = self.router.route(&mut self.cx, request, deadline, origin, host) {
            self.execute_encoded(&own.request, own.deadline, own.origin, host);
        }
    }

    pub(super) fn retry_parked(&mut self, host: &mut impl Host<CallId = C>) {
        let Some(retries) = self.router.take_retries(&self.cx) else {
            return;
        };
        for parked in retries {
            if let Some(own) = self.router.retry(&self.cx, parked, host) {
                self.execute_encoded(&own.request, own.deadline, own.origin, host);
            }
        }
    }

    /// Handles a request from a peer that believes this node to lead in `term`, or a query from the leader.
    pub fn on_call(&mut self, call: C, term: Term, request: &Bytes, host: &mut impl Host<CallId = C>) {
        if let Some(probe) = Probe::decode(request) {
            let status = self.status();
            let response = self.diagnostics.on_probe(&mut self.cx, status, probe, host);
            return host.answer(call, response);
        }
        let origin = Origin::Remote(call);
        if self.pending() >= self.cx.options.max_pending {
            let text = "too many requests are pending on the leader; nothing was done, try again later";
            return origin.reply(Reply::error(Code::Busy, text), host);
        }
        if is_for_any_member(request) {
            return self.execute_encoded(request, self.cx.request_deadline(), origin, host);
        }
        if is_write(request)
            && let Some(error) = self.router.overload_error(&self.cx)
        {
            return origin.reply(error, host);
        }
        // In another term this node may have rejected an earlier request, which must go first. Older releases send term
        // 0. A diverged leader could reply wrongly, and is about to transfer leadership.
        let is_own_term = [Term(0), self.cx.raft.term()].contains(&term);
        if !self.cx.raft.is_leader() || !is_own_term || self.cx.is_retiring() || self.is_diverged() {
            return origin.reply(not_leader(), host);
        }
        let deadline = if is_write(request) {
            self.cx.request_deadline()
        } else {
            PeerRequest::decode(request).map_or(self.cx.now.ticks, |request| deadline_for(&self.cx, &request))
        };
        if self.router.waiters().has_parked() || self.cx.holds_requests() {
            self.route(request.clone(), deadline, origin, host);
        } else {
            self.execute_encoded(request, deadline, origin, host);
        }
    }

    /// Handles the response to a [`Host::call`], or the reason why there is none.
    pub fn on_answer(&mut self, sequence: u64, result: Result<Bytes, CallError>) {
        if !self.verifications.on_response(sequence, &result)
            && !self
                .diagnostics
                .on_response(&self.cx, sequence, result.as_ref().ok())
            && !self.rebuilds.on_response(&self.cx, sequence, &result)
        {
            self.router.on_response(&self.cx, &self.stages, sequence, result);
        }
    }

    fn execute_encoded(
        &mut self,
        request: &Bytes,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        match PeerRequest::decode(request) {
            Ok(request) => self.execute(request, deadline, origin, host),
            Err(reason) => {
                let text = format!(
                    "the leader cannot decode the request that this node forwarded ({reason}); nothing \
                         was done"
                );
                origin.reply(Reply::error(Code::Err, text), host);
            }
        }
    }

    /// The deadline is that of the request, however long it has been parked.
    pub(super) fn execute(
        &mut self,
        request: PeerRequest,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        match request {
            PeerRequest::Write(write) => self.propose(write, deadline, origin, host),
            PeerRequest::Transfer(target) => {
                let (health, cx) = (self.own_report(), &mut self.cx);
                self.transfers.start(cx, &health, target, deadline, origin, host);
            }
            PeerRequest::Change(change) => {
                if self.changes.push(change, deadline, origin, host) {
                    self.advance_changes(host);
                }
            }
            PeerRequest::SyncTime => match self.clocks.propose_sync(&mut self.cx) {
                Ok(id) => self.router.on_proposed(id, deadline, origin),
                Err(error) => origin.reply(error, host),
            },
            PeerRequest::Replication(index) => origin.reply(Replication::report(&self.cx, index), host),
            PeerRequest::Verify => self.verifications.start(&mut self.cx, deadline, origin, host),
            PeerRequest::Spare(id) => origin.reply(self.rebuilds.grant(&mut self.cx, id), host),
            PeerRequest::HashAt(index) => {
                self.verifications.push_query(&self.cx, index, origin);
                self.verifications.serve_queries(&self.cx, &self.divergence, host);
            }
        }
    }

    fn propose(
        &mut self,
        write: Write,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        let lowered = match lower(&self.cx, &write, self.cx.log_level()) {
            Ok(lowered) => lowered,
            Err(error) => return origin.reply(error, host),
        };
        let logged = lowered.as_ref().unwrap_or(&write);
        if let Some(error) = self.space.write_error(&self.cx, logged) {
            return origin.reply(error, host);
        }
        let growth = match self.reserved.admit(&self.cx, logged) {
            Ok(growth) => growth,
            Err(error) => return origin.reply(error, host),
        };
        match self.cx.propose_write(logged) {
            Ok(id) => {
                self.reserved.proposed(id.index, growth, write.retry_id());
                self.timings.proposed(id, self.cx.now.at);
                self.router.on_proposed(id, deadline, origin);
            }
            Err(ProposeError::TooMuchUncommitted) => {
                let text = "the leader has too many uncommitted bytes; nothing was written, try again later";
                origin.reply(Reply::error(Code::Busy, text), host);
            }
            Err(ProposeError::LogFull) => {
                let text =
                    "the leader's log is full until its next snapshot; nothing was written, try again later";
                origin.reply(Reply::error(Code::Busy, text), host);
            }
            Err(ProposeError::NotLeader | ProposeError::Transferring) => {
                let request = PeerRequest::Write(write);
                self.router.park_new(&mut self.cx, &request, deadline, origin);
            }
        }
    }
}
