//! Dispatches the requests of clients and peers to the parts that serve them.

use bytes::Bytes;

use super::Replica;
use crate::kv::{self, Code, DbIndex, Reply};
use crate::node::api::{InFlight, Inspection, Outcome, ReadMode, Stage, Task, Tasks};
use crate::node::cluster::Replication;
use crate::node::context::{
    Host, Local, Origin, PeerRequest, is_confirmation, is_for_any_member, is_unordered_write,
};
use crate::node::diagnostics::Probe;
use crate::node::links::link_closed;
use crate::node::membership::deadline_for;
use crate::node::requests::{
    BlockedCommand, Read, ReadKind, StreamRequest, not_leader, not_master, unavailable, undecodable,
};
use crate::raft::{Term, Ticks};
use crate::transport::CallError;

impl<C> Replica<C> {
    /// Whether a connection may have reads and writes in flight together. It is false
    /// until the node has caught up after a start or an election, because a snapshot would fail such reads.
    pub fn orders_pipelines(&self) -> bool {
        self.cx.has_applied_in_term() && !self.reads.freshness().is_first()
    }

    /// Accepts a batch of requests from one connection.
    pub(in crate::node) fn submit_tasks(&mut self, submission: Tasks, host: &mut impl Host<CallId = C>) {
        let Some(mut submission) = self.noops.hold(submission, || self.reads.next_deadline(&self.cx)) else {
            return;
        };
        if self.resends.are_expected() {
            let Some(tasks) = self.hold_resend(submission) else {
                return;
            };
            submission = tasks;
        }
        if let Some(reads) = submission.tracked.take() {
            return self.submit_tracked(submission, *reads, host);
        }
        self.submit_untracked(submission, true, host);
    }

    /// Returns what the caller's next request follows. `is_whole` is false for a part of a batch.
    pub(super) fn submit_untracked(
        &mut self,
        submission: Tasks,
        is_whole: bool,
        host: &mut impl Host<CallId = C>,
    ) -> InFlight {
        self.stages
            .record_n(Stage::Queue, submission.at, self.cx.now.at, submission.writes());
        let mut in_flight = submission.in_flight;
        let is_alone = is_whole && submission.requests.len() == 1;
        // `repeat_n` saves the last clone.
        let answers = std::iter::repeat_n(submission.answers, submission.requests.len());
        for ((ticket, task), answers) in submission.requests.into_iter().zip(answers) {
            let local = Local { answers, ticket };
            if let Some(error) = self.rejection(&task) {
                local.reply(error);
                continue;
            }
            self.start_task(task, is_alone, local, &mut in_flight, host);
        }
        in_flight
    }

    #[inline]
    fn start_task(
        &mut self,
        task: Task,
        is_alone: bool,
        local: Local,
        in_flight: &mut InFlight,
        host: &mut impl Host<CallId = C>,
    ) {
        if self.reads.feeds().recency().is_active() {
            self.touch_keys(&task, in_flight.no_touch);
        }
        let earlier = *in_flight;
        if task.is_write() {
            self.order_write(in_flight);
        }
        match task {
            Task::Write(write) if write.mutation().has_script() => {
                self.write_script(write, local, earlier, host)
            }
            Task::Write(write) => self.write_plain(write, is_alone, local, earlier, host),
            Task::Script(write, mode) => self.read_script(write, mode, local, in_flight, host),
            Task::Read(read, db, user, mode) => {
                self.query(ReadKind::Read(read, db, user), mode, local, in_flight)
            }
            Task::Listing(range, db, mode) => {
                self.query(ReadKind::Listing(range, db), mode, local, in_flight)
            }
            Task::Settings(db, mode) => self.read_settings(db, mode, local, in_flight),
            Task::Replication(index) => self.submit_to_leader(&PeerRequest::Replication(index), local, host),
            Task::Applied(index) => local.reply(self.applied_by.report(&mut self.cx, index, host)),
            Task::Return(undos) => self.return_pops(undos, local),
            Task::Withdraw(withdrawal) => self.withdraw(withdrawal, local),
            Task::WasAbsent(silence) => self.await_absence(silence, local, true),
            Task::Confirm(confirmation) => self.confirmations.on_own(&mut self.cx, &confirmation, host),
            Task::CountReturns => local.reply(Reply::Integer(self.count_returns())),
            Task::LogEnd => local.reply(Reply::Integer(self.cx.raft.log().last().index.0.cast_signed())),
            Task::SyncTime => self.submit_to_leader(&PeerRequest::SyncTime, local, host),
            Task::Rescue(request) => local.reply_with(self.rescue(request)),
            Task::Split(step) => self.split(*step, local, host),
            Task::Census(request, only) => self.diagnostics.census(&mut self.cx, &request, only, local, host),
            Task::ShareTopics => self.topics.waiting.push(local),
            Task::Inspect(inspection) => self.inspect(inspection, local, host),
            #[rustfmt::skip]
            Task::Block { client, db, command: op, permit, link, is_pinned } => {
                let is_ordered = BlockedCommand::can_be_ordered(&*op);
                self.block(client, BlockedCommand { db, op, permit, link, is_pinned, is_ordered }, local, host)
            }
            Task::Unblock { client, error } => {
                local.reply(Reply::Integer(self.unblock(client, error).into()))
            }
            Task::View(db, mode) => self.query(ReadKind::View(db), mode, local, in_flight),
            #[rustfmt::skip]
            Task::Feed { db, prefix, from, mode } => self.feed((db, prefix, from), mode, local, in_flight),
            Task::Transfer(target) => self.submit_to_leader(&PeerRequest::Transfer(target), local, host),
            Task::Snapshot => self.compaction.request(&self.cx, local),
            Task::Change(change) => self.submit_to_leader(&PeerRequest::Change(change), local, host),
            Task::Verify => self.submit_to_leader(&PeerRequest::Verify, local, host),
            Task::Rebuild => self.rebuilds.start(&mut self.cx, local, host),
            Task::Status => local.reply_with(Outcome::Status(Box::new(self.status()))),
        }
    }

    fn block(
        &mut self,
        client: u64,
        command: BlockedCommand,
        local: Local,
        host: &mut impl Host<CallId = C>,
    ) {
        if let Some(note) = command.note()
            && !self.cx.links.admits(&self.cx.raft, note.link)
        {
            return local.reply(link_closed());
        }
        if command.is_pinned && self.cx.raft.leader().is_some() && !self.cx.raft.is_leader() {
            return local.reply(not_master());
        }
        self.blocked
            .admit(&self.cx.store, self.cx.now.ticks, client, command, local);
        // At once, so that a write that arrives later does not precede what `$` refers to.
        self.submit_for_blocked(host);
    }

    fn return_pops(&mut self, undos: Vec<kv::Write>, local: Local) {
        for undo in undos {
            self.own_writes.returns.push(&mut self.cx, undo);
        }
        local.reply(Reply::Ok);
    }

    fn count_returns(&mut self) -> i64 {
        self.own_writes.returns.count() + self.confirmations.count_own(&self.cx.store) as i64
    }

    fn read_settings(&mut self, db: DbIndex, mode: ReadMode, local: Local, in_flight: &mut InFlight) {
        let deadline = self.reads.next_deadline(&self.cx);
        self.query(ReadKind::Settings(db, deadline), mode, local, in_flight);
    }

    fn inspect(&mut self, inspection: Inspection, local: Local, host: &mut impl Host<CallId = C>) {
        let facts = (self.status(), self.resources());
        self.diagnostics
            .inspect(&mut self.cx, facts, inspection, local, host);
    }

    /// Records that the next write follows the requests of its connection.
    #[inline]
    pub(super) fn order_write(&mut self, in_flight: &mut InFlight) {
        (in_flight.writes, in_flight.confirmed) = (true, None);
        if in_flight.reads {
            self.reads.precede(self.own_writes.next_position());
        }
    }

    fn feed(
        &mut self,
        (db, prefix, from): (DbIndex, Bytes, Option<u64>),
        mode: ReadMode,
        local: Local,
        in_flight: &mut InFlight,
    ) {
        let mode = match from {
            Some(revision) if revision <= self.cx.store.applied() => {
                return self
                    .reads
                    .start_feed(&self.cx, self.is_diverged(), db, prefix, from, local);
            }
            // Another node may be ahead of this one.
            Some(_) => ReadMode::Quorum,
            None => mode,
        };
        self.query(ReadKind::Feed(db, prefix, from), mode, local, in_flight);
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

    pub(super) fn query(&mut self, kind: ReadKind, mode: ReadMode, local: Local, in_flight: &mut InFlight) {
        self.diagnostics.count_read();
        let read = Read {
            kind,
            local,
            position: self.own_writes.next_position(),
            follows_writes: in_flight.writes,
            connection: in_flight.connection,
            no_touch: in_flight.no_touch,
            is_stale: mode == ReadMode::Stale,
            follows_reads: std::mem::replace(&mut in_flight.reads, true),
        };
        if in_flight.confirms(mode) {
            return self.reads.submit_confirmed(&self.cx, read);
        }
        // Later reads must not overtake one that waits for its confirmation.
        in_flight.confirmed.take_if(|_| mode != ReadMode::Stale);
        let is_diverged = self.is_diverged();
        self.reads.submit(&mut self.cx, is_diverged, read, mode);
    }

    pub(super) fn submit_to_leader(
        &mut self,
        request: &PeerRequest,
        local: Local,
        host: &mut impl Host<CallId = C>,
    ) {
        let deadline = deadline_for(&self.cx, request);
        if *request == PeerRequest::Transfer(None) && self.cx.raft.is_transferring() {
            // Forwarding this to the next leader would start a second transfer.
            return self.transfers.join(deadline, Origin::Local(local));
        }
        self.route(request.encode(), deadline, Origin::Local(local), host);
    }

    pub(super) fn route(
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
            let facts = (self.status(), self.resources());
            let response = self.diagnostics.on_probe(&mut self.cx, facts, probe, host);
            return host.answer(call, response);
        }
        if let Some(request) = StreamRequest::decode(request.clone()) {
            return self.on_stream_request(call, term, request, host);
        }
        let origin = Origin::Remote(call);
        if let Some(error) = self.capacity_error().filter(|_| !is_confirmation(request)) {
            return origin.reply(error, host);
        }
        if is_for_any_member(request) {
            return self.execute_encoded(request, self.cx.request_deadline(), origin, host);
        }
        if is_unordered_write(request) {
            let text = "the cluster has just raised its feature level; nothing was written, try again";
            return origin.reply(Reply::error(Code::TryAgain, text), host);
        }
        // A diverged leader could reply wrongly, and is about to transfer leadership.
        let is_own_term = term == self.cx.raft.term();
        if !self.cx.raft.is_leader() || !is_own_term || self.cx.is_retiring() || self.is_diverged() {
            return origin.reply(not_leader(), host);
        }
        let deadline = PeerRequest::decode(request)
            .map_or(self.cx.now.ticks, |request| deadline_for(&self.cx, &request));
        if self.router.pending().has_parked() || self.cx.holds_requests() {
            self.route(request.clone(), deadline, origin, host);
        } else {
            self.execute_encoded(request, deadline, origin, host);
        }
    }

    /// Handles the response to a [`Host::call`], or the reason why there is none.
    pub fn on_answer(&mut self, sequence: u64, result: Result<Bytes, CallError>) {
        if self.own_writes.awaits(sequence) {
            self.own_writes
                .on_response(&mut self.cx, &self.stages, sequence, result);
        } else if !self.verifications.on_response(sequence, &result)
            && !self
                .diagnostics
                .on_response(&self.cx, sequence, result.as_ref().ok())
            && !self.rebuilds.on_response(&self.cx, sequence, &result)
            && !self.applied_by.on_response(sequence, &result)
            && !self.absences.on_response(sequence, &result)
            && !self.on_page(sequence, &result)
            && !self.on_topics_response(sequence, &result)
        {
            self.router.on_response(&self.cx, sequence, result);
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
            Err(reason) => origin.reply(undecodable(&reason), host),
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
            PeerRequest::Transfer(target) => {
                self.log_waiters();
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
            PeerRequest::Replication(index) => origin.reply(Replication::report(&mut self.cx, index), host),
            PeerRequest::Waiters(changes) => {
                let is_script_running = self.scripts.is_running();
                origin.reply(
                    self.registrar.on_changes(&self.cx, changes, is_script_running),
                    host,
                );
            }
            PeerRequest::Uses(records) => {
                self.reads.feeds().recency().on_records(&records);
                origin.reply(Reply::Ok, host);
            }
            PeerRequest::UsesFrom(segment) => {
                origin.reply(Reply::Value(self.reads.feeds().recency().page(segment)), host)
            }
            PeerRequest::WentOn(lapse) => {
                let has_gone_on = self.absences.has_gone_on(&self.cx, lapse);
                origin.reply(Reply::Integer(has_gone_on.into()), host);
            }
            PeerRequest::Topics(update) => origin.reply(self.on_topics(update), host),
            PeerRequest::Confirm(confirmation) => {
                self.confirmations.on_known(&self.cx, &confirmation);
                origin.reply(Reply::Ok, host);
            }
            PeerRequest::Verify => self.verifications.start(&mut self.cx, deadline, origin, host),
            PeerRequest::Spare(id) => origin.reply(self.rebuilds.grant(&mut self.cx, id), host),
            PeerRequest::HashAt(index) => {
                self.verifications.push_query(&self.cx, index, origin);
                self.verifications.serve_queries(&self.cx, &self.divergence, host);
            }
        }
    }
}
