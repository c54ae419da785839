//! Buffers a connection's MULTI and WATCH state until EXEC turns it into one log entry.
//!
//! Commands between MULTI and EXEC are parsed at once. If one is rejected, so is the later EXEC. One with an
//! [invalid argument](crate::client::commands::invalid) is queued instead, and fails alone. WATCH reads the keys'
//! revisions, which EXEC sends along.
//!
//! EXEC under ONCE or SEQ is the same write with a token or a sequence number. A retry queues the same commands again;
//! its watched keys matter only if the first attempt did not arrive.
//!
//! **Bounds.** The buffer is limited to the larger of `limits.max_request` and [`TRANSACTION_MAX_BYTES`]. Each argument
//! and watched key counts its wire size plus [`STEP_BYTES`]. A step's encoding is never longer than that, so the entry
//! fits in a peer frame. Unless an operator has lowered that setting, the node's execution budget permits more.
//!
//! [`TRANSACTION_MAX_BYTES`]: crate::kv::TRANSACTION_MAX_BYTES

mod parts;
mod queue;

use std::borrow::Cow;

use bytes::Bytes;

use super::memory::exceeds_free_memory;
use super::trace::Trace;
use crate::base::limits::{REQUEST_MAX_BYTES, WATCH_KEYS_MAX};
use crate::client::commands::{Action, ConnectionAction, RetryId, TransactionAction, err};
use crate::client::protocol::reply::Response;
use crate::client::service::registry::Details;
use crate::kv::{
    AbsentKeys, Code, DbIndex, Error, ExecutionBudget, Mutation, Reply, STEPS_MAX, Statement, Watch,
};
pub(crate) use parts::{Part, Step, with_parts};
use queue::Queue;
pub(crate) use queue::QueuedCommands;

/// The overhead counted for each argument and watched key.
const STEP_BYTES: usize = 16;

/// The transaction of one connection.
#[derive(Debug)]
pub(crate) struct Transaction {
    max_bytes: usize,
    /// See [`has_own_limit`](crate::client::introspection::replicated::has_own_limit).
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

    /// The same between MULTI and EXEC.
    #[inline]
    pub(crate) fn open_bytes(&self) -> Option<usize> {
        self.is_open().then_some(self.memory_bytes)
    }

    /// Whether it is open, but EXEC will discard it.
    pub(crate) fn has_failed(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.has_failed)
    }

    pub(crate) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    pub(crate) fn watched(&self) -> &[Watch] {
        &self.watched
    }

    pub(crate) fn was_watch_rejected(&self) -> bool {
        self.is_unwatched
    }

    /// Adds a watch that began on another link, within the same limits.
    pub(crate) fn restore_watch(
        &mut self,
        Watch { db, key, revision }: Watch,
        next_event: Option<u64>,
    ) -> Response {
        if let Err(rejection) = self.watch(vec![key.clone()]) {
            return rejection;
        }
        let revisions = Reply::List(vec![Reply::Integer(revision.cast_signed())]);
        self.on_watched(db, vec![key], revisions, next_event)
    }

    /// Counts memory that is held elsewhere until the transaction ends.
    pub(crate) fn charge(&mut self, bytes: usize) {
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
    pub(crate) fn queue(
        &mut self,
        action: Action,
        (bytes, arguments): (usize, usize),
        trace: &mut Trace,
        max_memory_bytes: usize,
        budget: impl FnOnce() -> Option<ExecutionBudget>,
    ) -> Result<Response, Error> {
        let bytes = match &action {
            // A list such as HELP's is much longer than its request.
            Action::Respond(Response::Constant(list)) => bytes + Response::from(list.to_reply()).bytes(),
            Action::Respond(response) if response.is_list() => bytes + response.bytes(),
            Action::Invalid(invalid) => bytes + invalid.error.text.len(),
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
    pub(crate) fn take_commands(&mut self) -> QueuedCommands {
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
    pub(crate) fn watches_absent_keys(&self) -> bool {
        !self.absent.is_empty() && self.queue.as_ref().is_some_and(|queue| !queue.has_failed)
    }

    pub(crate) fn take_absent_keys(&mut self) -> AbsentKeys {
        std::mem::take(&mut self.absent)
    }

    /// Makes the watch fail in the state machine. EXEC is still submitted, because a retry must get its cached reply.
    pub(crate) fn on_watched_key_changed(&mut self) {
        if let Some(watch) = self.watched.first_mut() {
            watch.fail();
        }
    }

    /// Has the leader check the absent keys for changes after this index.
    pub(crate) fn mark_unchecked_after(&mut self, index: u64) {
        for watch in &mut self.watched {
            watch.mark_unchecked_after(index);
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
        // The import tools of every release commit with SEQ, and would otherwise replace a key with a partial copy.
        if let (RetryId::Seq { .. }, Some(error)) = (&retry_id, &queue.first_invalid) {
            return Err(abort(format!("Transaction discarded because of: {error}")).into());
        }
        if queue.steps.is_empty() && watched.is_empty() {
            return Ok(NodeRequest::Local(queue.parts));
        }
        let steps = queue.steps;
        let mutation = Mutation::Transaction { watched, steps };
        Ok(NodeRequest::Exec(retry_id, mutation, queue.parts))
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
mod tests;
