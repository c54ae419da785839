//! The stages of a request: parsed, waiting for the node, and ready to be written.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::deferred::Deferred;
use super::local;
use super::receivers::Receivers;
use super::session::Session;
use super::transaction::{Part, QueuedCommands, Transaction, with_parts};
use crate::base::limits::{INLINE_REPLY_MAX_BYTES, LARGE_BYTES};
use crate::client::acl::auth::Access;
use crate::client::census::Rounds;
use crate::client::commands::{self, Action, Local, ViewRead, err};
use crate::client::protocol::codec::{Protocol, decode_arguments};
use crate::client::protocol::reply::Response;
use crate::client::protocol::resp;
use crate::client::service::{
    Service, mode::RedisMode, quantum::Quantum, registry::Client, slowlog, stats::Completion,
};
use crate::kv::{
    Argv, Budget, Code, DbIndex, Describe, Error, Get, History, Mutation, Read, Reply, Scope, flag,
};
use crate::node::{Feed, HeldView, Outcome};

pub(super) struct Request {
    pub(super) protocol: Protocol,
    pub(super) bytes: usize,
    /// The number of arguments. Each takes memory in the command, and perhaps in the reply.
    pub(super) arguments: usize,
    pub(super) action: Result<Action, Error>,
    pub(super) trace: Trace,
}

pub(super) fn packs_elements(command: Option<commands::CommandId>) -> bool {
    command
        .and_then(commands::at)
        .is_some_and(|spec| spec.has(flag::PACKS))
}

impl Request {
    /// The text and the parsed command.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.trace.request_memory(self.bytes, self.arguments)
    }

    /// The same with its reply, which may have an element for each argument.
    #[inline]
    pub(super) fn in_flight_bytes(&self) -> usize {
        // The leader reserves the reply to a large write.
        let is_reserved = self.bytes > LARGE_BYTES
            && self
                .action
                .as_ref()
                .is_ok_and(|action| action.mutation().is_some());
        self.memory_bytes()
            + if is_reserved {
                0
            } else {
                self.arguments * size_of::<Reply>()
            }
    }

    /// Input that could not be decoded.
    pub(super) fn invalid(protocol: Protocol, error: Error, now: Instant) -> Request {
        Request {
            protocol,
            bytes: 0,
            arguments: 0,
            action: Err(error),
            trace: Trace::new(None, Bytes::new(), now),
        }
    }
}

/// What the statistics and the slow log need to know about a request.
pub(super) struct Trace {
    command: Option<commands::CommandId>,
    /// The command under ONCE or SEQ.
    wrapped: Option<commands::CommandId>,
    /// The raw request, which is decoded again if it was slow.
    text: Bytes,
    start: Instant,
}

impl Trace {
    pub(super) fn new(command: Option<commands::CommandId>, text: Bytes, start: Instant) -> Trace {
        Trace {
            command,
            wrapped: None,
            text,
            start,
        }
    }

    /// See [`Request::memory_bytes`].
    #[inline]
    pub(super) fn request_memory(&self, bytes: usize, arguments: usize) -> usize {
        match self.is_packed(bytes, arguments) {
            true => 2 * bytes,
            false => bytes + arguments * size_of::<Bytes>(),
        }
    }

    /// Keeps only what the slow log shows of the text, which a packed command does not need once it has started.
    #[inline]
    pub(super) fn shorten(&mut self, arguments: usize) {
        if self.text.len() > LARGE_BYTES && self.is_packed(self.text.len(), arguments) {
            self.text = loggable_text(&self.text);
        }
    }

    #[inline]
    fn is_packed(&self, bytes: usize, arguments: usize) -> bool {
        Argv::is_worth_packing(bytes, arguments) && packs_elements(self.command)
    }

    pub(super) fn wrapping(self, wrapped: Option<commands::CommandId>) -> Trace {
        Trace { wrapped, ..self }
    }

    /// Returns the command, which this trace then does not count.
    pub(super) fn take_command(&mut self) -> Option<commands::CommandId> {
        self.command.take()
    }

    /// Excludes the time so far, during which the request was blocked.
    pub(super) fn restart(&mut self, now: Instant) {
        self.start = now;
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    pub(super) fn command_id(&self) -> Option<commands::CommandId> {
        self.command
    }

    pub(super) fn command(&self) -> Option<&'static commands::CommandSpec> {
        self.command.and_then(commands::at)
    }

    pub(super) fn command_name(&self) -> Option<&'static str> {
        self.command().map(|spec| spec.name)
    }

    pub(super) fn text(&self) -> &Bytes {
        &self.text
    }

    /// The keys at the command's fixed positions.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        let arguments = decode_arguments(&self.text);
        let positions = self
            .command()
            .into_iter()
            .flat_map(|spec| spec.fixed_keys.positions(arguments.len()));
        positions.filter_map(|at| arguments.owned(at)).collect()
    }

    /// Records the result and frees the request's text. `is_valid` is false if it was rejected before execution.
    #[inline]
    pub(super) fn finish(
        &mut self,
        service: &Service,
        client: &Client,
        now: Instant,
        error: Option<&Error>,
        is_valid: bool,
    ) {
        if let Some(error) = error {
            service.counters.on_error(error);
        }
        let ending = match error.map(|error| error.code) {
            None => Completion::Done,
            Some(Code::Busy) => Completion::Rejected,
            Some(_) if is_valid => Completion::Failed,
            Some(_) => Completion::Rejected,
        };
        let took = now.saturating_duration_since(self.start);
        let micros = took.as_secs() * 1_000_000 + u64::from(took.subsec_micros());
        if let Some(command) = self.command {
            service.commands.on_ended(command, ending, Some(micros));
        }
        if let Some(wrapped) = self.wrapped {
            service.commands.on_ended(wrapped, ending, None);
        }
        if micros >= service.settings.slow_micros() {
            let argv = || slowlog::loggable_arguments(&self.text);
            service.slowlog().keep(argv, micros, client);
        }
        self.text = Bytes::new();
    }
}

/// A request in the pipeline. Views are read, and feeds start, when the request reaches the front.
pub(super) enum State {
    Waiting(Continuation),
    Ready(Response),
    Deferred(Box<Deferred>),
    Slice(Box<Slice>),
    Feed(Feed, Box<Access>),
    View(HeldView, Box<ViewRead>),
    LargeRead(HeldView, Box<Read>),
}

/// The reply to GETRANGE, with the value that it keeps alive, which is what counts as pinned.
pub(super) struct Slice {
    pub(super) part: Bytes,
    pub(super) value: Bytes,
}

/// An EXEC in flight.
pub(super) struct Execution {
    /// The replies to merge with those of the transaction's steps.
    pub(super) parts: Vec<(usize, Part)>,
    pub(super) commands: QueuedCommands,
}

/// What to do with the node's outcome. Large variants are boxed, because many of these are queued and moved.
pub(super) enum Continuation {
    Write,
    /// A write that returns values, such as GETSET.
    Exchange,
    /// A script that may not write. The node may serve it as a read or as a write, so it counts as both.
    ReadOnlyScript,
    Exec(Box<Execution>),
    /// Remember the revisions of these keys.
    Watch(DbIndex, Vec<Bytes>),
    Read,
    /// Reply with the substring between these offsets.
    Slice(i64, i64),
    Describe(Box<Describe>),
    /// Start a feed under the permissions that were checked for the request.
    Feed(Box<Access>),
    /// Reply with this number of receivers.
    Publish(usize),
    /// Complete the count after the commit, because one chunk of work was not enough or it includes other members.
    PublishUncounted(Box<Receivers>),
    /// Not submitted to the node.
    Deferred(Box<Deferred>),
    Block,
    View(Box<ViewRead>),
    Local(Box<Local>),
}

impl Continuation {
    pub(super) fn for_write(
        mutation: &Mutation,
        service: &Service,
        rounds: &mut Rounds,
        quantum: &mut Quantum<'_>,
    ) -> Self {
        if !matches!(mutation, Mutation::Set(_))
            && let Scope::Channel { name, is_sharded, .. } = mutation.scope()
        {
            return Self::for_publish(name, is_sharded, service, rounds, quantum);
        }
        match mutation.returns_values() {
            true if mutation.is_read_only_script() => Self::ReadOnlyScript,
            true => Self::Exchange,
            false => Self::Write,
        }
    }

    fn for_publish(
        channel: &Bytes,
        is_sharded: bool,
        service: &Service,
        rounds: &mut Rounds,
        quantum: &mut Quantum<'_>,
    ) -> Self {
        let mut receivers = service.node.broker().receivers(channel, is_sharded);
        let count = receivers.advance();
        quantum.on_steps(receivers.steps());
        let is_standalone = service.redis_mode() == RedisMode::Standalone;
        let count = match count {
            Poll::Ready(count) if !is_standalone => return Self::Publish(count),
            Poll::Ready(count) => Some(count),
            Poll::Pending => None,
        };
        let mut receivers = Box::new(Receivers::new(channel.clone(), is_sharded));
        receivers.count = count;
        if is_standalone {
            receivers.join(rounds);
        }
        Self::PublishUncounted(receivers)
    }

    pub(super) fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Write
                | Self::Block
                | Self::Publish(_)
                | Self::PublishUncounted(_)
                | Self::Exchange
                | Self::ReadOnlyScript
                | Self::Exec(_)
        )
    }

    pub(super) fn is_exchange(&self) -> bool {
        matches!(self, Self::Exchange | Self::ReadOnlyScript | Self::Exec(_))
    }

    pub(super) fn is_read(&self) -> bool {
        !self.is_write() || matches!(self, Self::ReadOnlyScript)
    }

    #[inline]
    pub(super) fn resume(
        self,
        outcome: Outcome,
        service: &Arc<Service>,
        session: &Session,
        transaction: &mut Transaction,
    ) -> State {
        match (self, outcome) {
            (Self::View(read), Outcome::View(view)) => State::View(view, read),
            (Self::Feed(access), Outcome::Feed(feed)) => State::Feed(feed, access),
            (Self::Publish(receivers), Outcome::Reply(Reply::Integer(_))) => {
                State::Ready(Reply::Integer(receivers as i64).into())
            }
            (Self::PublishUncounted(receivers), Outcome::Reply(Reply::Integer(_))) => {
                State::Deferred(Box::new(Deferred::Publish(*receivers)))
            }
            (Self::Local(command), outcome) => {
                match local::resume(*command, Some(outcome), service, session.client()) {
                    Ok(resumed) => State::Deferred(Box::new(Deferred::Local(resumed))),
                    Err(response) => State::Ready(response),
                }
            }
            (Self::Describe(describe), Outcome::Reply(reply)) => State::Ready(describe.finish(reply).into()),
            (Self::Read | Self::Block, Outcome::View(view)) => large_read(view),
            (Self::Slice(start, end), Outcome::View(view)) => sliced_view(view, start, end),
            (Self::Exec(exec), Outcome::Reply(reply)) => executed(service, reply, *exec),
            (Self::Exec(exec), Outcome::Status(_)) => executed(service, Reply::List(vec![]), *exec),
            (Self::Watch(db, keys), Outcome::Reply(reply)) => {
                let next_event = service.node.with_history(History::end);
                State::Ready(transaction.on_watched(db, keys, reply, next_event))
            }
            (Self::Slice(start, end), Outcome::Reply(reply)) => sliced(reply, start, end),
            (_, Outcome::Reply(reply)) => State::Ready(reply.into()),
            _ => State::Ready(wrong_outcome()),
        }
    }
}

#[cold]
fn loggable_text(request: &Bytes) -> Bytes {
    let (shown, mut text) = (slowlog::loggable_arguments(request), BytesMut::new());
    resp::head(b'*', shown.len() as u64, &mut text);
    for argument in shown {
        resp::encode_bulk(&argument, &mut text);
    }
    text.freeze()
}

pub(super) fn wrong_outcome() -> Response {
    err("internal error: the node returned the wrong kind of reply").into()
}

/// The node returned a view because the read is large.
fn large_read(view: HeldView) -> State {
    match view.read().cloned() {
        Some(read) => State::LargeRead(view, Box::new(read)),
        None => State::Ready(wrong_outcome()),
    }
}

/// GETRANGE on a string that is too long to be copied whole.
fn sliced_view(view: HeldView, start: i64, end: i64) -> State {
    let Some(Read::Get(Get { key })) = view.read().cloned() else {
        return State::Ready(wrong_outcome());
    };
    let read = Read::from(crate::kv::Slice { key, start, end });
    let mut budget = Budget::new(usize::MAX, INLINE_REPLY_MAX_BYTES, 0);
    let reply = view.read_keys(&read, &mut budget);
    match budget.is_exceeded() {
        true => State::LargeRead(view, Box::new(read)),
        false => State::Ready(reply.into()),
    }
}

fn executed(service: &Service, reply: Reply, Execution { parts, commands }: Execution) -> State {
    if let Reply::List(replies) = &reply {
        commands.count(service, replies);
        for step in replies {
            if let Reply::Error(error) = step {
                service.counters.on_error(error);
            }
        }
    }
    match reply {
        Reply::List(replies) if parts.iter().any(|(_, part)| part.is_deferred()) => {
            State::Deferred(Box::new(Deferred::Exec(replies, parts)))
        }
        reply => State::Ready(with_parts(reply, parts, service.node.unix_time())),
    }
}

/// Turns the reply to a GET into that of GETRANGE.
fn sliced(reply: Reply, start: i64, end: i64) -> State {
    match reply {
        Reply::Value(value) => {
            let part = crate::kv::slice(value.clone(), start, end);
            State::Slice(Box::new(Slice { part, value }))
        }
        Reply::Nil => State::Ready(Reply::Value(Bytes::new()).into()),
        error => State::Ready(error.into()),
    }
}
