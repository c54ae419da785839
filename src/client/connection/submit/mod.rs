//! Parses requests and starts them: each is executed locally, queued in the transaction, or submitted to the node.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::deferred::Deferred;
use super::handshake::{HANDSHAKE_MAX, Probe};
use super::hangup::TOOL_HANDSHAKE;
use super::input::{Input, Phase};
use super::large_request::check_parsing;
use super::local;
use super::monitor::Monitor;
use super::output::Output;
use super::pipeline::{Pipeline, Slot};
use super::push::Push;
use super::receipts::HeldReceipts;
use super::redirection::{Redirection, Routed};
use super::request::{Continuation, Execution, Request, State, Trace};
use super::select::{self, Database};
use super::session::Session;
use super::slots;
use super::tracking::{self, Tracking};
use super::transaction::{
    NodeRequest, QueuedCommands, Transaction, count_receivers, not_allowed, with_parts,
};
use super::unsent_pops::UnsentPops;
use super::window::ReplySize;
use crate::base::limits::LARGE_BYTES;
use crate::client::census::Rounds;
use crate::client::commands::administration::{Administration, UserChange};
use crate::client::commands::renames::lookup_renamed;
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{
    self, Action, ConnectionAction, Kind, Local, RetryId, TopicQuery, TransactionAction, ViewRead, err,
};
use crate::client::introspection::replicated;
use crate::client::protocol::codec::{Frame, Protocol, decode_arguments};
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::scan;
use crate::client::service::{Service, audit, denials::Denial, quantum::Quantum, registry::Client};
use crate::kv::{
    Argv, Blocking, Code, DbIndex, Dedup, Error, Get, Mutation, Read, Reply, Revisions, Shard, Slice,
    TRANSACTION_MAX_BYTES, User, Write, flag,
};
use crate::node::{
    Answer, Invalidations, Operation, Outcome, Permit, ReadMode, Report, Rescue, Stage, Stamp, Task, stopping,
};

pub(super) struct Dispatcher<'a> {
    service: &'a Arc<Service>,
    session: Session,
    transaction: Transaction,
    database: Database,
    redirection: Redirection,
    tracking: Option<Box<Tracking>>,
    receipts: Option<Box<HeldReceipts>>,
    pops: UnsentPops,
    /// For the blocking command that is about to start.
    permit: Option<Arc<dyn Permit>>,
    quantum: Quantum<'a>,
    /// Counts the receivers of the current batch's messages on other members.
    rounds: Rounds,
    /// The time of the last event. The clock is read once per batch.
    now: Instant,
    /// When the buffered requests arrived: nothing is read while a complete one is waiting.
    last_read: Stamp,
    /// The time of the last read or successful reply from the node, plus the time spent writing since.
    last_progress: Instant,
    /// The number of requests that INFO and CLIENT LIST do not show yet.
    unpublished: u64,
    last_command: Option<commands::CommandId>,
    last_subcommand: Option<(&'static str, &'static str)>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(service: &'a Arc<Service>, session: Session) -> Dispatcher<'a> {
        Dispatcher {
            service,
            session,
            transaction: Transaction::new(
                service.options.max_request_bytes.max(TRANSACTION_MAX_BYTES),
                replicated::has_own_limit(service),
            ),
            database: Database::default(),
            redirection: Redirection::default(),
            tracking: None,
            receipts: None,
            pops: UnsentPops::default(),
            permit: None,
            quantum: service.contenders.quantum(),
            rounds: Rounds::default(),
            now: Instant::now(),
            last_read: Stamp::default(),
            last_progress: Instant::now(),
            unpublished: 0,
            last_command: None,
            last_subcommand: None,
        }
    }

    pub(super) fn service(&self) -> &'a Service {
        self.service
    }

    pub(super) fn session(&self) -> &Session {
        &self.session
    }

    pub(super) fn quantum(&mut self) -> &mut Quantum<'a> {
        &mut self.quantum
    }

    pub(super) fn session_and_quantum(&mut self) -> (&Session, &mut Quantum<'a>) {
        (&self.session, &mut self.quantum)
    }

    pub(super) fn monitor(&mut self) -> Option<&mut Monitor> {
        self.session.listeners().1
    }

    /// What the connection waits for besides replies.
    #[inline]
    pub(super) fn listeners(&mut self) -> (&Client, Option<&mut Monitor>, Option<&Invalidations>) {
        let (client, monitor) = self.session.listeners();
        (
            client,
            monitor,
            self.tracking.as_ref().map(|own| own.registration.queue()),
        )
    }

    #[inline]
    pub(super) fn tracking(&self) -> Option<&Tracking> {
        self.tracking.as_deref()
    }

    #[inline]
    pub(super) fn receipts(&mut self) -> &mut Option<Box<HeldReceipts>> {
        &mut self.receipts
    }

    pub(super) fn pops(&mut self) -> &mut UnsentPops {
        &mut self.pops
    }

    pub(super) fn set_permit(&mut self, permit: Option<Arc<dyn Permit>>) {
        self.permit = permit;
    }

    pub(super) fn tracking_mut(&mut self) -> Option<&mut Tracking> {
        self.tracking.as_deref_mut()
    }

    #[cold]
    pub(super) fn perform_tracking(&mut self, action: &TrackingAction, protocol: Protocol) -> Response {
        tracking::perform(&mut self.tracking, action, protocol, self.service, &self.session)
            .unwrap_or_else(Response::from)
    }

    pub(super) fn stop_tracking(&mut self) {
        self.tracking = None;
        let mut details = self.session.client().details();
        (details.tracking, details.is_redirect_broken) = (None, false);
    }

    pub(super) fn database(&self) -> DbIndex {
        self.database.current()
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.transaction.is_open()
    }

    pub(super) fn transaction(&mut self) -> &mut Transaction {
        &mut self.transaction
    }

    /// A read that completes once this node has applied every acknowledged write.
    pub(super) fn barrier(&self) -> Task {
        self.read(Read::Barrier, linearizable(self.session.mode()))
    }

    pub(super) fn has_deferred_steps(&self) -> bool {
        self.transaction.has_deferred()
    }

    /// Whether EXEC would change the connection's database.
    pub(super) fn selects_in_transaction(&self) -> bool {
        self.transaction.is_open() && self.database.depends_on_exec()
    }

    /// Rejects a request that may not run in its database. That is known only once all earlier requests have started.
    #[inline]
    pub(super) fn check_database(&self, request: &mut Request) {
        let access = self.session.access();
        if self.database.has_rules(access)
            && let Ok(action) = &request.action
            && let Err(error) = self.database.check(action, access, self.transaction.is_open())
        {
            request.action = Err(error);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.transaction.memory_bytes()
    }

    /// The memory of the transaction, between MULTI and EXEC.
    pub(super) fn open_transaction_bytes(&self) -> Option<usize> {
        self.transaction
            .is_open()
            .then(|| self.transaction.memory_bytes())
    }

    pub(super) fn discard_transaction(&mut self) {
        self.transaction.reset();
    }

    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// When the request timeout of the buffered requests ends.
    pub(super) fn deadline(&self) -> Instant {
        self.last_progress + self.service.options.request_timeout
    }

    pub(super) fn tick(&mut self) -> Instant {
        self.now = Instant::now();
        self.now
    }

    /// Records a socket read, and returns the current time.
    pub(super) fn on_read(&mut self, bytes: usize) -> Instant {
        let now = self.tick();
        (self.last_read, self.last_progress) = (now.into_std().into(), now);
        self.quantum.on_input(bytes);
        self.service.counters.on_read(bytes);
        self.session.client().on_read(bytes, now);
        self.now
    }

    /// Excludes the time that the client took to read its replies from the request timeout. Returns the current time.
    pub(super) fn on_written(&mut self) -> Instant {
        let ready_at = std::mem::replace(&mut self.now, Instant::now());
        self.last_progress += self.now - ready_at;
        self.now
    }

    pub(super) fn refresh_access(&mut self, input: &mut Input) {
        if self.session.refresh_access() {
            self.on_access_changed(input);
            self.check_deferred(input);
        }
    }

    /// Checks the deferred request against new permissions. Behind a blocking command, it may be of any age.
    #[cold]
    fn check_deferred(&self, input: &mut Input) {
        if let Some(request) = input.deferred_mut().filter(|request| request.action.is_ok()) {
            let argv = decode_arguments(request.trace.text());
            if let Err(error) = self
                .session
                .access()
                .parse(commands::lookup_request(&argv), &argv)
            {
                request.action = Err(error);
            }
        }
    }

    /// Fails an open transaction, because its commands were checked against the old permissions.
    fn on_access_changed(&mut self, input: &mut Input) {
        self.transaction.fail();
        input.set_limits(&self.service.options, self.session.access());
    }

    pub(super) fn is_database_ambiguous(&self) -> bool {
        self.database.is_ambiguous()
    }

    /// Makes the requests so far visible to INFO and CLIENT LIST.
    pub(super) fn publish_stats(&mut self, input: &Input) {
        let count = std::mem::take(&mut self.unpublished);
        if count == 0 {
            return;
        }
        let uptime = self.now.duration_since(self.service.started);
        self.service.counters.on_commands(count, uptime);
        let mut details = self.session.client().details();
        details.commands += count;
        details.db = self.database.current();
        details.input_bytes = input.buffered_bytes();
        details.command = self
            .last_command
            .and_then(commands::at)
            .map_or("", |spec| spec.name);
        details.subcommand = self
            .last_subcommand
            .take()
            .filter(|(of, _)| *of == details.command)
            .map(|(_, name)| name);
        self.transaction.describe(&mut details);
    }

    /// Inspects the arguments of a valid request. Reads and writes come here only while there is a monitor.
    /// Returns an error if a rule for the client's library rejects the request.
    #[cold]
    fn observe(&mut self, argv: &Argv) -> Option<Error> {
        if argv.text == TOOL_HANDSHAKE {
            self.session.on_tool_handshake();
        }
        let (service, client) = (self.service, self.session.client());
        if service.monitors.is_active() {
            service.monitors.show(
                argv,
                self.database.current(),
                &client.address,
                service.node.unix_time(),
            );
        }
        self.last_subcommand = commands::subcommand_of(argv);
        if let Some(probe) = Probe::of(&argv.text)
            && client.details().commands + self.unpublished < HANDSHAKE_MAX
        {
            let previous = self.last_command.and_then(commands::at);
            self.session.on_probe(probe, previous, service);
        }
        self.session.ping_failure(&argv.text, service)
    }

    /// Logs a permitted administrative command. A change to users is validated first, and becomes a write.
    #[cold]
    fn audit(&self, mut action: Action, argv: &Argv, input: &mut Input) -> Result<Action, Error> {
        let (users, client) = (&self.service.users, self.session.client());
        if let Action::Local(Local::Administer(Administration::ChangeUsers(change))) = &action {
            self.service.adopt_applied_users();
            let write = users.write_for(change)?;
            match &**change {
                UserChange::Set(..) if !users.are_configured() => tracing::warn!(
                    "a user is being stored, but clients that do not log in still have full access: set \
                     auth.password_file"
                ),
                UserChange::Delete(names) if !self.transaction.is_open() => {
                    // A client that deletes its own user gets the reply before its connection closes.
                    let is_named =
                        |(own, _): &mut (String, u64)| names.iter().any(|name| name == own.as_str());
                    if client.details().stored_user.take_if(is_named).is_some() {
                        input.stop();
                    }
                }
                _ => {}
            }
            action = Action::Write(write);
        }
        audit::log_command(client, argv);
        Ok(action)
    }

    /// Replaces the action if a shard replies otherwise than an unsharded cluster.
    #[inline]
    fn check_routing(
        &mut self,
        action: &mut Result<Action, Error>,
        command: Option<commands::CommandId>,
        protocol: Protocol,
        argv: &Argv,
    ) {
        if let Some(shard) = self.service.node.shard() {
            self.check_on_shard(shard, action, command, protocol, argv);
        }
    }

    #[inline(never)]
    fn check_on_shard(
        &mut self,
        shard: Shard,
        action: &mut Result<Action, Error>,
        command: Option<commands::CommandId>,
        protocol: Protocol,
        argv: &Argv,
    ) {
        slots::check(shard, action, command, &self.session, &self.service.node);
        match action {
            Ok(Action::Respond(response)) => {
                if let Some(reply) = commands::infos_with_tips(argv) {
                    *response = reply.into();
                }
            }
            Ok(valid) if protocol == Protocol::Resp => {
                self.redirection.observe(valid, &self.session, self.service);
                if self.redirection.is_possible(self.service)
                    && let Some(error) =
                        Routed::of(valid, command, shard).and_then(|routed| self.redirect(routed))
                {
                    *action = Err(error);
                }
            }
            _ => {}
        }
    }

    /// The `MOVED` for a command of a Cluster client that must move to the leader.
    fn redirect(&mut self, routed: Routed) -> Option<Error> {
        self.redirection
            .check(routed, &self.session, &mut self.transaction, self.service)
    }

    /// `None` unless this is a shard, and the request has a slot and is in RESP.
    pub(super) fn routed(&self, request: &Request) -> Option<Routed> {
        let shard = self
            .service
            .node
            .shard()
            .filter(|_| request.protocol == Protocol::Resp)?;
        Routed::of(request.action.as_ref().ok()?, request.trace.command_id(), shard)
    }

    /// Redirects a blocked command, and the request behind it, which would otherwise overtake it.
    pub(super) fn redirect_blocked(&mut self, routed: Routed, input: &mut Input) -> Option<Error> {
        let error = self.redirect(routed)?;
        if let Some(request) = input.deferred_mut()
            && let Some(error) = self.routed(request).and_then(|routed| self.redirect(routed))
        {
            request.action = Err(error);
        }
        Some(error)
    }

    pub(super) fn moves_subscriptions(&self) -> bool {
        self.redirection.moves_subscriptions(&self.session, self.service)
    }

    #[inline]
    fn parse(&self, command: Option<commands::CommandId>, argv: &mut Argv) -> Result<Action, Error> {
        check_parsing(self.service, command, argv)?;
        let may_block = command
            .and_then(commands::at)
            .is_some_and(|spec| spec.has(flag::BLOCKING));
        if (may_block || self.transaction.is_open()) && argv.text.len() <= LARGE_BYTES {
            // A blocked or queued command lives long, and a slice would keep the whole buffer alive.
            argv.text = Bytes::copy_from_slice(&argv.text);
        }
        let action = self.session.access().parse(command, argv);
        action.inspect_err(|error| self.service.replicas.on_rejected(argv, error))
    }

    /// Returns the deferred request, or parses the next one.
    #[inline]
    pub(super) fn next_request(&mut self, input: &mut Input, output: &mut Output) -> Option<Request> {
        if let Some(deferred) = input.take_deferred() {
            return Some(*deferred);
        }
        let (before, mut arguments, mut command, mut wrapped) = (input.buffered_bytes(), 0, None, None);
        let (protocol, action, text) = loop {
            break match input.decode().transpose()? {
                Ok(Frame::Request(protocol, mut argv)) => {
                    (arguments, command) = (argv.len(), lookup_renamed(&self.service.node, &mut argv));
                    let mut action = self.parse(command, &mut argv);
                    self.check_routing(&mut action, command, protocol, &argv);
                    match action {
                        Ok(Action::Write(_) | Action::Read(_)) if !self.service.monitors.is_active() => {}
                        Ok(_) => {
                            wrapped = commands::lookup_wrapped(command, &argv);
                            action = self.observe(&argv).map_or(action, Err);
                        }
                        Err(_) => {}
                    }
                    if action.as_ref().is_ok_and(audit::applies_to) {
                        action = action.and_then(|action| self.audit(action, &argv, input));
                    }
                    (protocol, action, input.codec().recycle(argv))
                }
                Ok(Frame::Invalid(message)) => (Protocol::Line, Err(err(message)), Bytes::new()),
                Ok(Frame::Oversized(request)) => {
                    // The name matters to a transaction: after a rejected WATCH with keys, EXEC must fail.
                    (arguments, command) = (2, commands::lookup(&request.name));
                    (request.protocol, Err(err(request.message)), Bytes::new())
                }
                Ok(Frame::Negotiation(decline)) => {
                    // This is not a request: it takes no slot and does not affect an open transaction.
                    output.buffer().extend_from_slice(&decline.to_bytes());
                    continue;
                }
                Ok(Frame::EndOfInput) => {
                    input.stop();
                    return None;
                }
                Err(error) => {
                    self.service.counters.on_protocol_error();
                    input.stop();
                    (error.protocol, Err(err(error.message)), Bytes::new())
                }
            };
        };
        self.unpublished += 1;
        self.last_command = command.or(self.last_command);
        let bytes = before - input.buffered_bytes();
        input.on_decoded(bytes);
        Some(Request {
            protocol,
            bytes,
            arguments,
            action,
            trace: Trace::new(command, text, self.now).wrapping(wrapped),
        })
    }

    #[inline]
    pub(super) fn must_wait(&self, action: &Action, pipeline: &Pipeline, push: &Push) -> bool {
        pipeline.blocks(action)
            || match action {
                Action::Connection(action) => self.needs_preparation(action),
                Action::Transaction(TransactionAction::Exec(_)) => self.transaction.watches_absent_keys(),
                _ => action.is_unmeasured(),
            }
            || (pipeline.conflicts_with(action, push.is_active()) && !self.transaction.queues(action))
    }

    /// Whether it is a login that must be prepared, a SELECT that the leader must confirm, or turns tracking on.
    fn needs_preparation(&self, action: &ConnectionAction) -> bool {
        select::needs_check(action, &self.service.node)
            || matches!(action, ConnectionAction::Tracking(TrackingAction::Switch(switch)) if switch.needs_sync())
            || action
                .login()
                .is_some_and(|login| self.service.users.needs_preparation(login))
    }

    /// Adds a step to the open transaction.
    fn queue(&mut self, action: Action, bytes: usize, arguments: usize, trace: &mut Trace) -> Response {
        let (action, node) = (self.database.queue(action), &self.service.node);
        let (max_bytes, budget) = (node.ledger().request_max_bytes(), || node.execution_budget());
        let queued = self
            .transaction
            .queue(action, (bytes, arguments), trace, max_bytes, budget);
        queued.unwrap_or_else(|error| {
            self.database.on_temporary_error();
            error.into()
        })
    }

    /// Appends a request to the pipeline, either complete or with a task for the node. Returns whether the
    /// connection must yield before it starts another.
    #[inline]
    pub(super) fn start(
        &mut self,
        request: Request,
        input: &mut Input,
        pipeline: &mut Pipeline,
        push: &Push,
    ) -> bool {
        let mut bytes = request.in_flight_bytes();
        let (is_valid, arguments, mut trace) = (request.action.is_ok(), request.arguments, request.trace);
        trace.shorten(arguments);
        let ends_feed = request.action.as_ref().is_ok_and(ends_feed);
        // In RESP2 a client cannot distinguish a list from an event.
        let has_resp2_feed = push.is_active()
            && Encoding::of(request.protocol, self.session.resp3()) == Encoding::Resp2
            && !(ends_feed || pipeline.will_end_feed());
        let transaction_bytes = self.transaction.memory_bytes();
        let started = match request.action {
            Err(error) => Err(self.reject(error, &trace, arguments, input).into()),
            Ok(action) if has_resp2_feed && conflicts_with_resp2_feed(&action) => {
                self.transaction.on_rejected_for_feed(&action);
                Err(feed_is_active().into())
            }
            Ok(action) if self.transaction.queues(&action) => {
                Err(self.queue(action, request.bytes, arguments, &mut trace))
            }
            Ok(action) => self.route_change(action, request.protocol, &trace, input, pipeline),
        };
        let begins_feed = matches!(started, Ok(Continuation::Feed(_)));
        let ends_feed = ends_feed && !matches!(started, Err(Response::Reply(Reply::Error(_))));
        let (state, must_yield) = match started {
            Ok(Continuation::Deferred(deferred)) => self.defer(deferred, &mut trace),
            Ok(
                next @ (Continuation::Exec(_) | Continuation::Publish(_) | Continuation::PublishUncounted(_)),
            ) => {
                bytes += if next.is_exchange() { transaction_bytes } else { 0 };
                (State::Waiting(next), self.quantum.is_spent())
            }
            Ok(next) => (State::Waiting(next), false),
            Err(mut response) => {
                if has_resp2_feed && response.is_list() && !self.session.resp3() {
                    response = feed_is_active().into();
                }
                self.finish_local(&mut trace, response.error(), is_valid);
                bytes = response.bytes();
                (State::Ready(response), self.quantum.is_spent())
            }
        };
        pipeline.push(Slot {
            // HELLO replies in the version that it selected.
            encoding: Encoding::of(request.protocol, self.session.resp3()),
            is_silent: self.session.is_silent(),
            bytes,
            reply_size: ReplySize::of(&state),
            state,
            begins_feed,
            ends_feed,
            done_at: Stamp::default(),
            trace,
        });
        must_yield
    }

    /// PUBSUB and the cluster's CLIENT LIST may take long. They run at the front of the pipeline, where they can yield.
    fn defer(&mut self, deferred: Box<Deferred>, trace: &mut Trace) -> (State, bool) {
        self.finish_local(trace, None, true);
        (State::Deferred(deferred), false)
    }

    /// Accounts for a request that needs no node. It is charged the time since the previous request.
    fn finish_local(&mut self, trace: &mut Trace, error: Option<&Error>, is_valid: bool) {
        let (before, now) = (self.now, self.tick());
        self.quantum.on_request(now - before);
        trace.finish(self.service, self.session.client(), now, error, is_valid);
    }

    /// Tells the transaction about a rejected request, and returns the error for the client.
    fn reject(&mut self, error: Error, trace: &Trace, arguments: usize, input: &mut Input) -> Error {
        self.transaction.fail();
        if error.code == Code::NoPerm {
            let user = self.session.access().user();
            self.record_denial(Denial::of_request(user, &error, self.transaction.is_open()));
        }
        match trace.command_name() {
            Some("EXEC") => return self.transaction.on_exec_rejected(error),
            // The client watches the key on another shard.
            Some("WATCH") if error.custom_code() == Some("MOVED") => {}
            Some("WATCH") if arguments > 1 => self.transaction.on_watch_rejected(),
            Some("SHUTDOWN") if self.transaction.is_open() => return not_allowed(),
            Some("SELECT") if select::is_temporary(&error) => input.discard(),
            Some("SELECT") => self.database.on_rejected(),
            _ if select::is_temporary(&error) => self.database.on_temporary_error(),
            _ => {}
        }
        error
    }

    #[cold]
    fn record_denial(&self, denial: Denial) {
        let now = self.service.node.unix_time();
        self.service.denials.record(denial, self.session.client(), now);
    }

    /// [`Dispatcher::route`], with the check of a change for all shards that completes on this node.
    #[inline]
    fn route_change(
        &mut self,
        action: Action,
        protocol: Protocol,
        trace: &Trace,
        input: &mut Input,
        pipeline: &mut Pipeline,
    ) -> Result<Continuation, Response> {
        let mut routed = self.route(action, protocol, input, pipeline);
        if let Err(response) = &mut routed {
            slots::check_change(response, trace, &self.session, &self.service.node);
        }
        routed
    }

    /// Adds the action's task to the batch. `Err` is an immediate reply, which need not be an error.
    #[inline]
    fn route(
        &mut self,
        action: Action,
        protocol: Protocol,
        input: &mut Input,
        pipeline: &mut Pipeline,
    ) -> Result<Continuation, Response> {
        let (mode, db) = (self.session.mode(), self.database.current());
        let (continuation, task) = match action {
            Action::Respond(response) => return Err(response),
            Action::Unfeed => return Err(Reply::Ok.into()),
            Action::Connection(ConnectionAction::Select(selection)) => {
                return Err(self.database.select(selection));
            }
            Action::Connection(action) => return Err(self.update_session(action, protocol, input)),
            Action::Local(command) => match local::task(&command, self, mode)? {
                Some(task) => (Continuation::Local(Box::new(command)), task),
                None => return self.start_local(command, input),
            },
            Action::Transaction(action) => self.route_transaction(action, input)?,
            Action::Write(write) => self.route_write(RetryId::None, write),
            Action::Retryable(id, write) => self.route_write(id, *write),
            Action::Block(command) => (Continuation::Block, self.block(command)),
            Action::Operate(task) => (Continuation::Write, task),
            Action::Read(read) => match read.as_op::<Slice>() {
                Some(Slice { key, start, end }) => {
                    let whole = Get { key: key.clone() }.into();
                    (Continuation::Slice(*start, *end), self.read(whole, mode))
                }
                None => (Continuation::Read, self.read(read, mode)),
            },
            Action::Describe(describe) => {
                let task = self.read(describe.clone().into(), mode);
                (Continuation::Describe(Box::new(describe)), task)
            }
            Action::View(read) => {
                let task = match scan::extent(&self.service.cursors, &read) {
                    Some(range) => Task::Listing(Box::new(range), db, mode),
                    None if matches!(*read, ViewRead::Backup { is_stale: true }) => {
                        Task::Rescue(Rescue::State)
                    }
                    None => Task::in_database(db, Operation::View(linearizable(mode))),
                };
                (Continuation::View(read), task)
            }
            Action::Feed { prefix, from } => (
                Continuation::Feed(Box::new(self.session.access().clone())),
                Task::in_database(db, Operation::Feed { prefix, from, mode }),
            ),
        };
        if let Some(error) = self.admission_error(&task, input.phase()) {
            return Err(self.on_not_admitted(continuation, error));
        }
        self.add_task(pipeline, task, &continuation);
        Ok(continuation)
    }

    #[inline]
    fn add_task(&mut self, pipeline: &mut Pipeline, task: Task, continuation: &Continuation) {
        let may_pop = continuation.is_exchange() || matches!(continuation, Continuation::Block);
        if may_pop && self.session.wants_reply() {
            self.pops.on_task(pipeline.next_ticket(), &task, self.now);
        }
        pipeline.add_task(task, continuation);
    }

    fn block(&mut self, command: Arc<dyn Blocking>) -> Task {
        Task::Block {
            client: self.session.client().id,
            db: self.database.current(),
            command,
            permit: self.permit.take(),
        }
    }

    #[cold]
    fn on_not_admitted(&mut self, continuation: Continuation, error: Error) -> Response {
        match continuation {
            Continuation::Watch(db, keys) => self.transaction.on_watched(db, keys, Reply::Error(error), None),
            Continuation::Local(command) => local::reject(&command, error, self.service),
            Continuation::Exec(_) => {
                self.database
                    .on_exec_outcome(&Outcome::Reply(error.clone().into()));
                error.into()
            }
            _ => error.into(),
        }
    }

    #[inline]
    fn route_write(&mut self, retry_id: RetryId, mutation: Mutation) -> (Continuation, Task) {
        (
            Continuation::for_write(&mutation, self.service, &mut self.rounds, &mut self.quantum),
            self.write(retry_id, mutation),
        )
    }

    fn route_transaction(
        &mut self,
        action: TransactionAction,
        input: &mut Input,
    ) -> Result<(Continuation, Task), Response> {
        let (mode, db) = (self.session.mode(), self.database.current());
        if !self.transaction.is_open() {
            self.database.on_multi();
        } else if matches!(action, TransactionAction::Exec(_)) && self.database.is_change_interrupted() {
            input.discard();
        }
        let commands = match action {
            TransactionAction::Exec(_) => self.transaction.take_commands(),
            _ => QueuedCommands::default(),
        };
        let request = self.transaction.perform(action)?;
        if !matches!(request, NodeRequest::Watch(_)) {
            self.database.on_exec_started();
        }
        Ok(match request {
            NodeRequest::Watch(keys) => {
                let read = Revisions { keys: keys.clone() }.into();
                (Continuation::Watch(db, keys), self.read(read, linearizable(mode)))
            }
            NodeRequest::Exec(retry_id, write, mut parts) => {
                parts.iter_mut().for_each(|(_, part)| part.bind(db, self.service));
                let parts = count_receivers(parts, self.service, &mut self.rounds, &mut self.quantum);
                let execution = Box::new(Execution { parts, commands });
                (Continuation::Exec(execution), self.write(retry_id, write))
            }
            NodeRequest::Local(parts) if parts.iter().any(|(_, part)| part.is_deferred()) => {
                let execution = Box::new(Execution { parts, commands });
                (Continuation::Exec(execution), Operation::Status.into())
            }
            NodeRequest::Local(parts) => {
                self.database.on_executed();
                commands.count(self.service, &[]);
                let now = self.service.node.unix_time();
                return Err(with_parts(Reply::List(vec![]), parts, now));
            }
        })
    }

    /// Starts a command that has no task.
    fn start_local(&mut self, command: Local, input: &mut Input) -> Result<Continuation, Response> {
        self.publish_stats(input);
        let resumed = local::resume(command, None, self.service, self.session.client());
        if self.session.client().is_leaving() {
            input.stop();
        }
        Ok(Continuation::Deferred(Box::new(Deferred::Local(resumed?))))
    }

    pub(super) fn update_session(
        &mut self,
        action: ConnectionAction,
        protocol: Protocol,
        input: &mut Input,
    ) -> Response {
        self.publish_stats(input);
        match &action {
            ConnectionAction::Tracking(action) => return self.perform_tracking(action, protocol),
            ConnectionAction::Quit => input.stop(),
            ConnectionAction::Reset => {
                self.transaction.reset();
                self.database = Database::default();
                self.stop_tracking();
            }
            _ => {}
        }
        let user = action
            .login()
            .and_then(|login| self.service.users.known_name(login));
        let starts_monitor = matches!(action, ConnectionAction::Monitor);
        let response = self.session.perform(action, self.service);
        if starts_monitor && let Some(monitor) = self.monitor() {
            monitor.protocol = protocol;
        }
        if response
            .error()
            .is_some_and(|error| error.code == Code::WrongPass)
        {
            self.service
                .failed_logins()
                .on_rejected(self.session.client(), user.as_deref());
            self.record_denial(Denial::of_login(user.as_deref().unwrap_or("(unknown user)")));
        }
        self.on_access_changed(input);
        response
    }

    #[inline]
    fn admission_error(&self, task: &Task, phase: Phase) -> Option<Error> {
        // Comparing is cheaper than subtracting, and the two are equal after every read.
        let is_late = self.now > self.last_progress
            && self.now - self.last_progress >= self.service.options.request_timeout;
        if phase == Phase::Draining {
            Some(stopping())
        } else if !task.waits() {
            None
        } else if is_late {
            Some(too_late())
        } else {
            self.service.node.refuses().then(busy)
        }
    }

    #[inline]
    fn write(&self, retry_id: RetryId, mut mutation: Mutation) -> Task {
        if let Some(script) = mutation.first_script_mut() {
            script.grants = self.session.access().grants();
            // A retry would get the report from the cached reply.
            if retry_id == RetryId::None && self.service.node.reports_scripts() {
                script.reporting.keys = self.tracking().is_some_and(|own| !own.options.bcast);
                script.reporting.commands = self.service.monitors.is_active();
            }
            if self.database.is_doubtful() {
                mutation.mark_select_rejected();
            }
        }
        let dedup = match retry_id {
            RetryId::None => None,
            RetryId::Once(token) => Some(Dedup::Once {
                token,
                window_ms: self.service.options.once_window.as_millis() as u64,
            }),
            RetryId::Seq { session, n } => Some(Dedup::Seq { session, n }),
        };
        let write = Write::new(mutation, dedup)
            .in_database(self.database.current())
            .by(self.session.access().store_user());
        Task::for_write(write, linearizable(self.session.mode()))
    }

    #[inline]
    fn read(&self, read: Read, mode: ReadMode) -> Task {
        let user = if read.is_listing() {
            self.session.access().store_user().clone()
        } else {
            User::ANONYMOUS
        };
        Task::Read(read, self.database.current(), user, mode)
    }

    /// Submits the pipeline's batch to the node.
    pub(super) fn submit(&mut self, pipeline: &mut Pipeline) {
        self.rounds.start(&self.service.node);
        // This is taken even if no request has reached the batch.
        let tracked = self.tracking.as_deref_mut().map(Tracking::take_batch);
        let Some(mut batch) = pipeline.take_batch() else {
            return;
        };
        batch.tracked = tracked;
        batch.in_flight.no_touch = self.session.no_touch;
        let node = &self.service.node;
        let (stages, writes) = (node.stages(), batch.writes());
        if writes > 0 {
            batch.at = Stamp::now();
            stages.record_n(Stage::Decode, self.last_read, batch.at, writes);
        }
        if let Err(rejected) = node.submit_tasks(batch) {
            let error = if node.is_stopped() { stopping() } else { busy() };
            for (ticket, _) in rejected.requests {
                let (outcome, at) = (Outcome::Reply(Reply::Error(error.clone())), Stamp::default());
                self.complete(pipeline, Answer { ticket, outcome, at });
            }
        }
    }

    /// Passes what a script has done to the monitors and the tracking state.
    fn take_report(&mut self, ticket: u64, reply: &mut Reply) {
        let (report, service) = (Report::detach(reply), self.service);
        for (db, argv) in report.iter().flat_map(|report| &report.commands) {
            service.monitors.show(argv, *db, "lua", service.node.unix_time());
        }
        if let Some(tracking) = &mut self.tracking {
            tracking.on_script_reply(ticket, reply, report, &service.node);
        }
    }

    pub(super) fn complete(&mut self, pipeline: &mut Pipeline, mut answer: Answer) {
        if let Outcome::Reply(Reply::Error(error)) = &mut answer.outcome {
            slots::add_owner(error, &self.service.node);
        }
        let mut was_blocked = false;
        let (ticket, at) = (answer.ticket, answer.at);
        let resume = |next: Continuation, trace: &Trace| {
            was_blocked = matches!(next, Continuation::Block);
            if (was_blocked || next.is_exchange())
                && let Outcome::Reply(reply) = &mut answer.outcome
            {
                self.pops.on_reply(ticket, reply, self.now, || {
                    self.session.client().details().bytes_out
                });
                if let Some(receipt) = reply.take_receipt() {
                    let new = || HeldReceipts::new(&self.service.receipts);
                    self.receipts.get_or_insert_with(new).hold(ticket, receipt);
                }
                if !was_blocked {
                    self.take_report(ticket, reply);
                }
            }
            if let Continuation::Exec(_) = next {
                self.database.on_exec_outcome(&answer.outcome);
            }
            let mut state = next.resume(answer.outcome, self.service, &self.session, &mut self.transaction);
            if let State::Ready(response) = &mut state {
                slots::check_change(response, trace, &self.session, &self.service.node);
            }
            state
        };
        if let Some((trace, response)) = pipeline.complete(ticket, at, resume) {
            let error = response.and_then(Response::error);
            if was_blocked {
                trace.restart(self.now);
            }
            if was_blocked || error.is_none_or(|error| is_result(error, at)) {
                self.last_progress = self.now;
            }
            trace.finish(self.service, self.session.client(), self.now, error, true);
        }
    }
}

/// Whether the error is the result of a write that was committed, which a slow disk may have delayed.
fn is_result(error: &Error, at: Stamp) -> bool {
    use Code::{Busy, ClusterDown, ReadOnly, TryAgain, UnknownResult};
    at != Stamp::default()
        && !matches!(
            error.code,
            Busy | ClusterDown | ReadOnly | TryAgain | UnknownResult
        )
}

pub(super) fn linearizable(mode: ReadMode) -> ReadMode {
    match mode {
        ReadMode::Quorum | ReadMode::Stale => ReadMode::Quorum,
        ReadMode::Lease => ReadMode::Lease,
    }
}

#[inline]
fn ends_feed(action: &Action) -> bool {
    matches!(
        action,
        Action::Unfeed | Action::Connection(ConnectionAction::Reset)
    )
}

/// Whether the reply may be a list that cannot be replaced with an error once the action has started.
fn conflicts_with_resp2_feed(action: &Action) -> bool {
    match action {
        Action::Connection(ConnectionAction::Hello { resp3, .. }) => *resp3 != Some(true),
        Action::Local(Local::Topics(query)) => !matches!(query, TopicQuery::Patterns),
        action => action.kind() != Kind::Independent,
    }
}

fn feed_is_active() -> Error {
    err(
        "a change feed is active, and RESP2 cannot distinguish its events from replies; nothing was done: send \
         UNFEED first, switch to HELLO 3, or use another connection",
    )
}

fn busy() -> Error {
    let text = "too many requests are waiting; nothing was done, try again later";
    Error::new(Code::Busy, text)
}

/// The request timeout also covers the wait behind earlier requests, unless those keep succeeding.
fn too_late() -> Error {
    let text =
        "the requests before this one took longer than limits.request_timeout; nothing was done, try again";
    Error::new(Code::TryAgain, text)
}
