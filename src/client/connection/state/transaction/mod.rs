//! Buffers a connection's MULTI and WATCH state until EXEC turns it into one log entry.
//!
//! Commands between MULTI and EXEC are parsed at once. If one is invalid or not allowed in a transaction, it is
//! rejected, and so is the later EXEC. WATCH reads the keys' revisions, which EXEC sends along.
//!
//! EXEC under ONCE or SEQ is the same write with a token or a sequence number. A retry queues the same commands again;
//! its watched keys matter only if the first attempt did not arrive.
//!
//! **Bounds.** The buffer is limited to the larger of `limits.max_request` and [`TRANSACTION_MAX_BYTES`]. Each argument
//! and watched key counts its wire size plus [`STEP_BYTES`]. A step's encoding is never longer than that, so the entry
//! fits in a peer frame. Unless an operator has lowered that setting, the node's execution budget permits more.
//!
//! [`TRANSACTION_MAX_BYTES`]: crate::kv::TRANSACTION_MAX_BYTES

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use crate::base::limits::{REQUEST_MAX_BYTES, WATCH_KEYS_MAX};
use crate::client::introspection::replicated;
use crate::kv::{
    Code, DbIndex, Describe, Error, ExecutionBudget, KeyListing, Mutation, Reply, STEPS_MAX, Scope,
    Statement, Watch,
};
use crate::node::Recency;

use super::absent::AbsentKeys;
use super::large_request::exceeds_free_memory;
use super::receivers::{Counter, Receivers};
use super::request::Trace;
use super::session;
use crate::client::census::Rounds;
use crate::client::commands::administration::Administration;
use crate::client::commands::{
    Action, CommandId, ConnectionAction, Local, RetryId, TransactionAction, ViewRead, err,
};
use crate::client::protocol::reply::Response;
use crate::client::service::{
    Service, mode::RedisMode, quantum::Quantum, registry::Details, stats::Completion,
};

/// The overhead counted for each argument and watched key.
const STEP_BYTES: usize = 16;

/// The maximum number of commands such as INFO, whose replies are much longer than their requests.
const DEFERRED_MAX: usize = 64;

/// The messages whose receivers on other members are requested when EXEC starts. The rest follow the commit.
const EARLY_MESSAGES_MAX: usize = 1024;

/// The transaction of one connection.
#[derive(Debug)]
pub(crate) struct Transaction {
    max_bytes: usize,
    /// See [`replicated::has_own_limit`].
    has_own_limit: bool,
    /// The buffered bytes, as counted for the bound.
    bytes: usize,
    /// The memory used, including a handle for each argument.
    memory_bytes: usize,
    /// Between MULTI and EXEC.
    queue: Option<Queue>,
    /// Keys, and the revisions that WATCH has found.
    watched: Vec<Watch>,
    absent: AbsentKeys,
    /// A WATCH failed. EXEC must fail too, since the client may not have read that reply.
    is_unwatched: bool,
}

#[derive(Debug, Default)]
struct Queue {
    /// The database of the last SELECT among the steps.
    selected: Option<DbIndex>,
    steps: Vec<Statement>,
    /// Locally produced replies, with their positions.
    parts: Vec<(usize, Part)>,
    commands: QueuedCommands,
    /// How many commands there are.
    len: usize,
    /// How many of them are deferred.
    deferred: usize,
    /// A command was rejected.
    has_failed: bool,
}

/// The commands to count once EXEC has run them, each with the index of its step if it has one.
#[derive(Debug, Default)]
pub(super) struct QueuedCommands(Vec<(CommandId, Option<u32>)>);

impl QueuedCommands {
    /// `replies` are those of the steps.
    pub(super) fn count(&self, service: &Service, replies: &[Reply]) {
        for (id, step) in &self.0 {
            let ending = match step.and_then(|step| replies.get(step as usize)) {
                Some(Reply::Error(_)) => Completion::Failed,
                _ => Completion::Done,
            };
            service.commands.on_ended(*id, ending, None);
        }
    }
}

/// A part of the reply to EXEC that the connection produces.
#[derive(Debug)]
pub(crate) enum Part {
    /// A reply that needs no node.
    Reply(Reply),
    /// TIME, as of the reply to EXEC.
    Time,
    Step(Box<Step>),
    /// The reply to PUBLISH, if the step succeeds.
    Receivers(Receivers),
    /// A reply derived from the value that the step read, if any.
    Describe {
        describe: Describe,
        /// Until EXEC, it is known only after a SELECT in the transaction.
        db: Option<DbIndex>,
        recency: Option<Recency>,
    },
}

/// A command that runs on this node after the commit.
#[derive(Debug)]
pub(crate) enum Step {
    Local(Local),
    Connection(ConnectionAction),
    /// A reply that needs no node, but depends on the protocol or is long.
    Respond(Response),
}

impl Part {
    fn describe(describe: Describe, db: Option<DbIndex>) -> Part {
        Part::Describe {
            describe,
            db,
            recency: None,
        }
    }

    /// Prepares it for an EXEC that starts in this database.
    pub(crate) fn bind(&mut self, current: DbIndex, service: &Service) {
        if let Part::Describe { db, recency, .. } = self {
            (*db, *recency) = (db.or(Some(current)), service.node.recency().cloned());
        }
    }

    /// Whether it must be completed at the front of the pipeline.
    pub(crate) fn is_deferred(&self) -> bool {
        match self {
            Part::Step(_) => true,
            Part::Receivers(receivers) => !receivers.is_complete(),
            Part::Reply(_) | Part::Time | Part::Describe { .. } => false,
        }
    }
}

/// The request to send to the node.
#[derive(Debug)]
pub(crate) enum NodeRequest {
    /// The revisions of these keys.
    Watch(Vec<Bytes>),
    /// Execute the transaction, then merge these into its replies.
    Exec(RetryId, Mutation, Vec<(usize, Part)>),
    /// Nothing: these are all the replies to EXEC.
    Local(Vec<(usize, Part)>),
}

impl Queue {
    /// If it succeeds, EXEC will count the command instead of its `trace`.
    fn push(&mut self, action: Action, trace: &mut Trace, has_own_limit: bool) -> Result<(), Error> {
        let (position, step, db) = (self.len, self.steps.len(), self.selected);
        self.len += 1;
        match action {
            // There will be no EXEC, and what is kept may be a small part of a large buffer.
            _ if self.has_failed && !matches!(action, Action::Unfeed) => {}
            Action::Write(mutation) if mutation.may_be_step() => {
                self.selected = mutation.selects().or(db);
                self.parts
                    .extend(receivers(&mutation).map(|part| (position, part)));
                self.steps.push(Statement::Write(mutation));
            }
            Action::Read(read) if !read.is_listing() => self.steps.push(Statement::Read(read)),
            Action::Describe(describe) => {
                self.steps.push(Statement::Read(describe.to_read()));
                self.parts.push((position, Part::describe(describe, db)));
            }
            Action::Respond(Response::Reply(reply)) if !matches!(reply, Reply::List(_)) => {
                self.parts.push((position, Part::Reply(reply)));
            }
            Action::Connection(ConnectionAction::Time) => self.parts.push((position, Part::Time)),
            // EXEC forgets what was watched in any case.
            Action::Transaction(TransactionAction::Unwatch) => {
                self.parts.push((position, Part::Reply(Reply::Ok)));
            }
            Action::Block(command) => self.steps.push(command.attempt(None)),
            Action::View(read) => self.steps.push(match *read {
                // Only KEYS has a pattern.
                ViewRead::Range(range) => KeyListing::Matching(range.pattern.ok_or_else(not_allowed)?).into(),
                ViewRead::Scan(scan) => {
                    // The script counts the command when it calls it.
                    trace.take_command();
                    Mutation::Script(Box::new(scan.into_script())).into()
                }
                ViewRead::RandomKey => KeyListing::Random.into(),
                ViewRead::Slot { .. } | ViewRead::Backup { .. } => return Err(not_allowed()),
            }),
            Action::Local(Local::History(_) | Local::Administer(Administration::Save)) => {
                return Err(not_allowed());
            }
            Action::Local(command) => match replicated_step(&command, has_own_limit)? {
                Some(step) => self.steps.push(step),
                None => self.defer(position, Step::Local(command))?,
            },
            Action::Respond(response) => self.defer(position, Step::Respond(response))?,
            // These would change the protocol in the middle of the reply.
            Action::Connection(
                ConnectionAction::Hello { .. }
                | ConnectionAction::Monitor
                | ConnectionAction::Replies(_)
                | ConnectionAction::SkipReply,
            ) => return Err(not_allowed()),
            Action::Connection(action) => self.defer(position, Step::Connection(action))?,
            _ => return Err(not_allowed()),
        }
        if let Some(id) = trace.take_command() {
            self.commands
                .0
                .push((id, (step < self.steps.len()).then_some(step as u32)));
        }
        Ok(())
    }

    fn defer(&mut self, position: usize, step: Step) -> Result<(), Error> {
        if self.deferred == DEFERRED_MAX {
            return Err(err(format!(
                "a transaction can have at most {DEFERRED_MAX} commands such as INFO and CONFIG"
            )));
        }
        self.deferred += 1;
        self.parts.push((position, Part::Step(Box::new(step))));
        Ok(())
    }
}

impl Transaction {
    /// An empty transaction with this size limit.
    pub(crate) fn new(max_bytes: usize, has_own_limit: bool) -> Transaction {
        Transaction {
            max_bytes,
            has_own_limit,
            bytes: 0,
            memory_bytes: 0,
            queue: None,
            watched: Vec::new(),
            absent: AbsentKeys::default(),
            is_unwatched: false,
        }
    }

    /// Whether commands are being queued.
    pub(crate) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// How much memory it takes, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether it is open, but EXEC will discard it.
    pub(super) fn has_failed(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.has_failed)
    }

    /// Whether a command has followed MULTI.
    pub(super) fn has_commands(&self) -> bool {
        self.queue
            .as_ref()
            .is_some_and(|queue| queue.len > 0 || queue.has_failed)
    }

    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Counts memory that is held elsewhere until the transaction ends.
    pub(super) fn charge(&mut self, bytes: usize) {
        self.memory_bytes += bytes;
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.deferred > 0)
    }

    /// Updates the fields of CLIENT LIST.
    pub(crate) fn describe(&self, details: &mut Details) {
        details.queued = self.queue.as_ref().map(|queue| queue.len);
        (details.watched, details.transaction_bytes) = (self.watched.len(), self.memory_bytes);
    }

    /// Whether this is to be queued rather than done now.
    pub(crate) fn queues(&self, action: &Action) -> bool {
        let is_done_now = match action {
            Action::Transaction(action) => *action != TransactionAction::Unwatch,
            Action::Connection(action) => {
                matches!(
                    action,
                    ConnectionAction::Quit | ConnectionAction::Reset | ConnectionAction::Login(_)
                )
            }
            _ => false,
        };
        self.queue.is_some() && !is_done_now
    }

    /// Queues an action, given its request's size and number of arguments, and the memory that all steps may take.
    /// `Err` is an error that more free memory would have prevented.
    pub(super) fn queue(
        &mut self,
        action: Action,
        (bytes, arguments): (usize, usize),
        trace: &mut Trace,
        max_memory_bytes: usize,
        budget: impl FnOnce() -> Option<ExecutionBudget>,
    ) -> Result<Response, Error> {
        let bytes = match &action {
            // A list such as HELP's is much longer than its request.
            Action::Respond(response) if response.is_list() => bytes + response.bytes(),
            _ => bytes,
        };
        let memory_bytes = trace.request_memory(bytes, arguments) + size_of::<Statement>();
        let bytes = self.bytes.saturating_add(bytes + arguments * STEP_BYTES);
        let Some(queue) = &mut self.queue else {
            return Ok(err("internal error: cannot queue a command without MULTI").into());
        };
        if queue.len >= STEPS_MAX || bytes > self.max_bytes {
            let error = match budget() {
                _ if bytes > self.max_bytes && self.max_bytes < REQUEST_MAX_BYTES => {
                    Some(too_large(self.max_bytes))
                }
                Some(budget) if self.memory_bytes + memory_bytes <= budget.bytes() => None,
                Some(budget) => {
                    queue.has_failed = true;
                    return Err(budget.exceeded("too many bytes for one transaction"));
                }
                None if bytes > self.max_bytes => Some(too_large(self.max_bytes)),
                None => Some(err(format!(
                    "a transaction can have at most {STEPS_MAX} commands"
                ))),
            };
            if let Some(error) = error {
                queue.has_failed = true;
                return Ok(error.into());
            }
        }
        if self.memory_bytes + memory_bytes > max_memory_bytes {
            // EXEC fails, so the steps are freed now.
            self.reset();
            self.queue.insert(Queue::default()).has_failed = true;
            return Err(exceeds_free_memory());
        }
        self.bytes = bytes;
        self.memory_bytes += memory_bytes;
        let result = queue.push(action, trace, self.has_own_limit);
        queue.has_failed |= result.is_err();
        Ok(result
            .map_or_else(Reply::Error, |()| Reply::Text("QUEUED".into()))
            .into())
    }

    /// Call it before EXEC.
    pub(super) fn take_commands(&mut self) -> QueuedCommands {
        let queue = self.queue.as_mut();
        queue
            .map(|queue| std::mem::take(&mut queue.commands))
            .unwrap_or_default()
    }

    /// A request was rejected; if it was to be queued, there will be no EXEC.
    pub(crate) fn fail(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.has_failed = true;
        }
    }

    /// EXEC had invalid arguments. As in Redis, this discards an open transaction.
    pub(crate) fn on_exec_rejected(&mut self, error: Error) -> Error {
        if !self.is_open() {
            return error;
        }
        self.reset();
        abort(format!("Transaction discarded because of: {}", error.text))
    }

    /// A WATCH was rejected for its arguments or by the ACL.
    pub(crate) fn on_watch_rejected(&mut self) {
        self.is_unwatched = true;
    }

    /// Handles an action that is rejected because a feed is active, so that no later EXEC relies on it.
    pub(crate) fn on_rejected_for_feed(&mut self, action: &Action) {
        match action {
            // The client believes that its MULTI is over.
            Action::Transaction(TransactionAction::Exec(_) | TransactionAction::Discard) => self.reset(),
            Action::Transaction(TransactionAction::Watch(_)) => self.is_unwatched = true,
            _ => self.fail(),
        }
    }

    /// Returns the request for the node, or as `Err` an immediate response.
    pub(crate) fn perform(&mut self, action: TransactionAction) -> Result<NodeRequest, Response> {
        match action {
            TransactionAction::Multi if self.queue.is_some() => {
                Err(err("MULTI calls can not be nested").into())
            }
            TransactionAction::Multi => {
                self.queue = Some(Queue::default());
                Err(Reply::Ok.into())
            }
            TransactionAction::Discard if self.queue.is_none() => Err(err("DISCARD without MULTI").into()),
            TransactionAction::Discard | TransactionAction::Unwatch => {
                self.reset();
                Err(Reply::Ok.into())
            }
            TransactionAction::Watch(_) if self.queue.is_some() => {
                Err(err("WATCH inside MULTI is not allowed").into())
            }
            TransactionAction::Watch(keys) => self.watch(keys),
            TransactionAction::Exec(retry_id) => self.exec(retry_id),
        }
    }

    /// Discards the queue and the watched keys.
    pub(crate) fn reset(&mut self) {
        *self = Transaction::new(self.max_bytes, self.has_own_limit);
    }

    /// Whether EXEC must first check the watched keys that were absent.
    pub(super) fn watches_absent_keys(&self) -> bool {
        !self.absent.is_empty() && self.queue.as_ref().is_some_and(|queue| !queue.has_failed)
    }

    pub(super) fn take_absent_keys(&mut self) -> AbsentKeys {
        std::mem::take(&mut self.absent)
    }

    /// Makes the watch fail in the state machine. EXEC is still submitted, because a retry must get its cached reply.
    pub(super) fn on_watched_key_changed(&mut self) {
        if let Some(watch) = self.watched.first_mut() {
            watch.revision = u64::MAX;
        }
    }

    /// Handles the node's reply to a WATCH. `next_event` is the end of the node's change history.
    pub(crate) fn on_watched(
        &mut self,
        db: DbIndex,
        keys: Vec<Bytes>,
        reply: Reply,
        next_event: Option<u64>,
    ) -> Response {
        let revisions = match reply {
            Reply::List(revisions) if revisions.len() == keys.len() => revisions,
            error => {
                self.is_unwatched = true;
                return error.into();
            }
        };
        for (key, revision) in keys.into_iter().zip(revisions) {
            match revision {
                Reply::Integer(revision) => {
                    // A slice would keep the whole buffer that the request came in.
                    let key = Bytes::copy_from_slice(&key);
                    if let (0, Some(since)) = (revision, next_event) {
                        self.memory_bytes += size_of::<Watch>();
                        self.absent.insert(db, key.clone(), since);
                    }
                    self.watched.push(Watch {
                        db,
                        key,
                        revision: revision.unsigned_abs(),
                    });
                }
                _ => self.is_unwatched = true,
            }
        }
        Reply::Ok.into()
    }

    fn watch(&mut self, keys: Vec<Bytes>) -> Result<NodeRequest, Response> {
        if keys.len() > WATCH_KEYS_MAX {
            self.is_unwatched = true;
            return Err(err(format!("one WATCH can name at most {WATCH_KEYS_MAX} keys")).into());
        }
        let bytes: usize = keys.iter().map(|key| key.len() + STEP_BYTES).sum();
        if self.bytes.saturating_add(bytes) > self.max_bytes {
            self.is_unwatched = true;
            return Err(too_large(self.max_bytes).into());
        }
        self.bytes += bytes;
        self.memory_bytes += bytes + keys.len() * size_of::<Watch>();
        Ok(NodeRequest::Watch(keys))
    }

    fn exec(&mut self, retry_id: RetryId) -> Result<NodeRequest, Response> {
        let Some(queue) = self.queue.take() else {
            return Err(err("EXEC without MULTI").into());
        };
        let watched = std::mem::take(&mut self.watched);
        let is_unwatched = self.is_unwatched;
        self.reset();
        if queue.has_failed {
            return Err(abort("Transaction discarded because of previous errors.").into());
        }
        if is_unwatched {
            return Err(abort("Transaction discarded because an earlier WATCH failed.").into());
        }
        if queue.steps.is_empty() && watched.is_empty() {
            return Ok(NodeRequest::Local(queue.parts));
        }
        let steps = queue.steps;
        let mutation = Mutation::Transaction { watched, steps };
        Ok(NodeRequest::Exec(retry_id, mutation, queue.parts))
    }
}

/// The statement for a CONFIG command that the state machine serves alone.
fn replicated_step(command: &Local, has_own_limit: bool) -> Result<Option<Statement>, Error> {
    match command {
        Local::Administer(Administration::ConfigGet(patterns)) => Ok(replicated::get_step(patterns)),
        Local::Administer(Administration::ConfigSet(pairs)) if replicated::is_step(pairs) => {
            replicated::set_step(pairs, has_own_limit).map(Some)
        }
        _ => Ok(None),
    }
}

pub(super) fn not_allowed() -> Error {
    err("Command not allowed inside a transaction")
}

fn receivers(mutation: &Mutation) -> Option<Part> {
    let Scope::Channel { name, is_sharded, .. } = mutation.scope() else {
        return None;
    };
    Some(Part::Receivers(Receivers::new(name.clone(), is_sharded)))
}

/// Counts the receivers of each PUBLISH when EXEC starts. By its end, they may have received the message and left.
/// Counts that would take too long are left until then.
pub(crate) fn count_receivers(
    mut parts: Vec<(usize, Part)>,
    service: &Service,
    rounds: &mut Rounds,
    quantum: &mut Quantum<'_>,
) -> Vec<(usize, Part)> {
    let mut counter = Counter::new(service.node.broker());
    let mut messages = 0;
    for (_, part) in &mut parts {
        if let Part::Receivers(receivers) = part {
            counter.attempt(receivers, quantum);
            if messages < EARLY_MESSAGES_MAX && service.redis_mode() == RedisMode::Standalone {
                receivers.join(rounds);
            }
            messages += 1;
        }
    }
    parts
}

/// Merges local replies into the node's reply to EXEC. `now` is the Unix time.
pub(crate) fn with_parts(reply: Reply, parts: Vec<(usize, Part)>, now: Duration) -> Response {
    match reply {
        Reply::List(replies) => {
            let mut all = Vec::with_capacity(replies.len() + parts.len());
            let mut replies = replies.into_iter();
            for (position, part) in parts {
                let before = position.saturating_sub(all.len());
                all.extend(replies.by_ref().take(before));
                all.extend(match part {
                    Part::Reply(reply) => Some(reply),
                    Part::Step(_) | Part::Receivers(Receivers { count: None, .. }) => {
                        Some(err("internal error: the step did not run").into())
                    }
                    Part::Time => Some(session::time(now)),
                    Part::Receivers(Receivers {
                        count: Some(count), ..
                    }) => replies.next().map(|reply| match reply {
                        Reply::Integer(_) => Reply::Integer(count as i64),
                        error => error,
                    }),
                    Part::Describe {
                        describe,
                        db,
                        recency,
                    } => replies.next().map(|reply| match recency.zip(db) {
                        Some((recency, db)) => recency.describe(&describe, db, reply),
                        None => describe.finish(reply),
                    }),
                });
            }
            all.extend(replies);
            Reply::List(all).into()
        }
        Reply::Nil => Reply::null_array().into(),
        other => other.into(),
    }
}

fn too_large(max_bytes: usize) -> Error {
    err(format!(
        "a transaction and its watched keys can have at most {max_bytes} bytes, including {STEP_BYTES} bytes of \
         overhead per argument and key"
    ))
}

fn abort(text: impl Into<Cow<'static, str>>) -> Error {
    Error::new(Code::ExecAbort, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::commands;
    use crate::kv::Argv;
    use crate::kv::{LogEntry, Write};

    fn request(transaction: &mut Transaction, line: &str) -> Result<NodeRequest, Response> {
        let arguments: Argv = line
            .split(' ')
            .map(|argument| Bytes::from(argument.to_owned()))
            .collect();
        match commands::parse(&arguments).unwrap() {
            action if transaction.queues(&action) => {
                let trace = &mut Trace::new(None, Bytes::new(), tokio::time::Instant::now());
                Err(transaction
                    .queue(
                        action,
                        (line.len() + 1, arguments.len()),
                        trace,
                        usize::MAX,
                        || None,
                    )
                    .unwrap_or_else(Response::from))
            }
            Action::Transaction(action) => transaction.perform(action),
            other => panic!("{other:?}"),
        }
    }

    fn text(response: Result<NodeRequest, Response>) -> String {
        match response.unwrap_err() {
            Response::Reply(Reply::Error(error)) => error.to_string(),
            Response::Reply(Reply::Text(text)) => text.into_owned(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn a_queued_reply_counts_towards_the_limit() {
        let mut transaction = Transaction::new(1000, false);
        assert_eq!(text(request(&mut transaction, "MULTI")), "Reply(Ok)");
        assert_eq!(text(request(&mut transaction, "PING")), "QUEUED");
        assert!(text(request(&mut transaction, "HELP")).contains("at most 1000 bytes"));
    }

    /// The shortest requests make the longest entries.
    #[test]
    fn an_entry_is_not_longer_than_a_request_may_be() {
        for line in [
            "SET k v",
            "SET k v PX 1",
            "GET k",
            "DEL k",
            "EXPIRE k 1",
            "SETRANGE k 0 v",
            "COPY a b",
            "DELPREFIX p",
        ] {
            let mut transaction = Transaction::new(20_000, false);
            let _ = request(&mut transaction, "MULTI");
            while text(request(&mut transaction, line)) == "QUEUED" {}
            transaction.queue.as_mut().unwrap().has_failed = false;
            let Ok(NodeRequest::Exec(_, command, _)) = request(&mut transaction, "EXEC") else {
                panic!("{line}")
            };
            let length = LogEntry::Write(Write::new(command, None)).encode(u64::MAX).len();
            assert!(length <= 20_000 + 64, "{line}: {length}");
        }
    }

    #[test]
    fn a_failed_watch_aborts_exec() {
        let mut transaction = Transaction::new(1000, false);
        let Ok(NodeRequest::Watch(keys)) = request(&mut transaction, "WATCH a b") else {
            panic!("asks for revisions")
        };
        let error = Reply::error(Code::ClusterDown, "no leader");
        assert_eq!(
            transaction.on_watched(DbIndex::ZERO, keys, error.clone(), None),
            error.into()
        );
        let _ = request(&mut transaction, "MULTI");
        let _ = request(&mut transaction, "SET a 1");
        assert_eq!(
            text(request(&mut transaction, "EXEC")),
            "EXECABORT Transaction discarded because an earlier WATCH failed."
        );
        let _ = request(&mut transaction, "MULTI");
        let _ = request(&mut transaction, "SET a 1");
        assert!(request(&mut transaction, "EXEC").is_ok(), "only the next one");
    }

    #[test]
    fn watched_keys_and_queued_commands_are_bounded() {
        let mut transaction = Transaction::new(100, false);
        assert!(request(&mut transaction, "WATCH a b c").is_ok());
        assert!(text(request(&mut transaction, "WATCH d e f")).contains("at most 100 bytes"));
        let _ = request(&mut transaction, "UNWATCH");
        let _ = request(&mut transaction, "MULTI");
        for _ in 0..2 {
            assert_eq!(text(request(&mut transaction, "GET a")), "QUEUED");
        }
        assert!(text(request(&mut transaction, "GET a")).contains("at most 100 bytes"));
        assert!(transaction.memory_bytes() > 2 * size_of::<Statement>());
        assert!(text(request(&mut transaction, "EXEC")).starts_with("EXECABORT"));
        assert_eq!((transaction.bytes, transaction.memory_bytes()), (0, 0));
    }

    #[test]
    fn local_replies_keep_their_positions() {
        let mut transaction = Transaction::new(1000, false);
        let lines = [
            "MULTI",
            "TIME",
            "PING",
            "GET a",
            "ECHO x",
            "OBJECT ENCODING c",
            "UNWATCH",
            "GET b",
            "OBJECT ENCODING d",
            "PING",
        ];
        for line in lines {
            let _ = request(&mut transaction, line);
        }
        let Ok(NodeRequest::Exec(_, _, parts)) = request(&mut transaction, "EXEC") else {
            panic!("asks the node")
        };
        let read = vec![
            Reply::Integer(1),
            Reply::Value("12".into()),
            Reply::Integer(2),
            Reply::Nil,
        ];
        let Response::Reply(Reply::List(mut replies)) = with_parts(Reply::List(read), parts, Duration::ZERO)
        else {
            panic!("a list")
        };
        assert!(matches!(replies.remove(0), Reply::List(time) if time.len() == 2));
        let pong = || Reply::Text("PONG".into());
        let echo = Reply::Value("x".into());
        let expected = vec![
            pong(),
            Reply::Integer(1),
            echo,
            Reply::Value("raw".into()),
            Reply::Ok,
            Reply::Integer(2),
            Reply::Nil,
            pong(),
        ];
        assert_eq!(replies, expected);
    }
}
