//! Replies without an entry to writes that change nothing.
//!
//! The client's node marks a write that it expects to change nothing in its applied state. The leader tries a marked
//! write on the state at the end of its log, when it would append it. If nothing changes, the write is a read of that
//! state, and takes the path of a script that changes nothing (`scripts::unlogged`).
//!
//! - **Linearizability.** The reply is the one that an entry in this place would get. It is sent once the log is
//!   committed that far, and a quorum has confirmed the leader since the write arrived.
//! - **Membership changes and transfers.** That confirmation is a read's, with the same quorums. A leader that is
//!   transferring tries no write, and one that is deposed drops the replies that it holds.
//! - **At most one outcome.** The leader either appends an attempt or holds its reply. The sender makes another attempt
//!   only after it has given up that reply. A write under `ONCE` or `SEQ` always takes an entry, for its cached reply.
//! - **Mixed releases.** No entry changes its meaning. Only a sender that can recover a lost reply marks a write, and a
//!   leader may always ignore the mark.
//!
//! The log cannot replace a lost reply, so the sender must be able to send the write again. A write is therefore marked
//! only if it is its connection's only request in flight, and that connection's next requests wait for its reply.
//! Tracking clients share one reply channel, and so count as one pipeline.
//!
//! A marked write still takes an entry behind an unmarked one that is not applied yet. It has to wait for that commit
//! anyway, and finding the state at the end of the log would run ordinary writes twice. Marked entries are no such
//! obstacle, or else frequent polls would keep each other in the log.
//!
//! A removal also takes an entry while a bulk deletion can be undone, so that `raftline undo` does not restore what the
//! application has removed since. A leader whose history is too short assumes that another member has such a deletion.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::Replica;
use crate::kv::{Evaluation, Reply, Store, Write};
use crate::node::api::{Answers, InFlight, Tasks};
use crate::node::context::{Host, Local};
use crate::node::requests::{Proposal, WriteKind, never_sent};
use crate::node::scripts::Run;
use crate::node::sequencer::Decision;
use crate::raft::{EntryId, Index, Ticks};
use crate::storage::HISTORY_DEFAULT;

/// Beyond this many polling scripts, all are forgotten.
const POLLS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Noops {
    /// Whether the last applied entry changed a key or published a message.
    is_changing: bool,
    /// The entries after this index, up to `last_marked`, are all marked writes.
    marked_after: Index,
    last_marked: EntryId,
    /// The work of this iteration's trials.
    work: u64,
    /// The code hashes of the scripts that changed nothing when they last met deferred waiters.
    polls: BTreeSet<u64>,
    /// The cluster time from which this node knows all bulk deletions, unless it knows them from the start.
    history_start_ms: Option<u64>,
    /// The marked writes of this node's clients that are in flight, oldest first.
    marked: VecDeque<Marked>,
    /// The number of requests that wait for them.
    waiting: usize,
}

#[derive(Debug)]
struct Marked {
    position: u64,
    deadline: Ticks,
    connection: Answers,
    /// What the connection has submitted since. Its pipeline limits bound these, so they wait only while it is open.
    /// Each batch has the deadline that its arrival gives it.
    successors: Vec<(Ticks, Tasks)>,
}

impl Noops {
    /// Call it before the entry's changes are recorded.
    #[inline]
    pub(super) fn on_applied(&mut self, store: &Store) {
        self.is_changing = store.has_events();
    }

    #[inline]
    pub(super) fn end_iteration(&mut self) {
        self.work = 0;
    }

    /// The number of requests that wait for a marked write. That write's deadline precedes theirs.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.waiting
    }

    /// Keeps the tasks if their connection has a marked write in flight, and otherwise returns them.
    #[inline]
    pub(super) fn hold(&mut self, tasks: Tasks, deadline: impl FnOnce() -> Ticks) -> Option<Tasks> {
        let is_own = |write: &&mut Marked| write.connection.same_channel(&tasks.answers);
        let marked = tasks
            .in_flight
            .writes
            .then(|| self.marked.iter_mut().rfind(is_own));
        let Some(write) = marked.flatten() else {
            return Some(tasks);
        };
        self.waiting += tasks.requests.len();
        write.successors.push((deadline(), tasks));
        None
    }

    /// Removes the tasks that wait, for shutdown.
    pub(super) fn stop(&mut self) -> Vec<Tasks> {
        let successors = self.remove_successors(|_| true);
        self.marked.clear();
        successors
    }

    /// Removes those of a client that has given up.
    pub(super) fn withdraw(&mut self, connection: &Answers) -> Vec<Tasks> {
        self.remove_successors(|write| write.connection.same_channel(connection))
    }

    fn remove_successors(&mut self, condition: impl Fn(&Marked) -> bool) -> Vec<Tasks> {
        let marked = self.marked.iter_mut().filter(|write| condition(write));
        let removed = marked.flat_map(|write| write.successors.drain(..));
        let removed = Vec::from_iter(removed.map(|(_, tasks)| tasks));
        self.waiting -= removed.iter().map(|tasks| tasks.requests.len()).sum::<usize>();
        removed
    }
}

impl<C> Replica<C> {
    /// Accepts a write without scripts, whose client has the `earlier` requests in flight, and decides on its mark.
    #[inline]
    pub(super) fn write_plain(
        &mut self,
        write: Arc<Write>,
        is_alone: bool,
        local: Local,
        earlier: InFlight,
        host: &mut impl Host<CallId = C>,
    ) {
        let store = &self.cx.store;
        // Under a load of ordinary writes, the prediction would be wasted.
        let is_busy = self.noops.is_changing && store.applied() < self.cx.raft.log().last().index.0;
        // Only an entry tells this node when to serve the connection's earlier reads.
        let is_pipelined = !is_alone || earlier.reads || earlier.writes || write.needs_record();
        if is_pipelined || is_busy || !store.predicts_noop(&write) {
            return self.write(write, WriteKind::Logged, local, host);
        }
        let (position, connection) = (self.own_writes.next_position(), local.answers.clone());
        self.write(write, WriteKind::Skippable, local, host);
        // A write that is rejected at once takes no position.
        if position < self.own_writes.next_position() {
            self.noops.marked.push_back(Marked {
                position,
                deadline: self.own_writes.last_deadline(),
                connection,
                successors: Vec::new(),
            });
        }
    }

    /// Starts the tasks that no longer wait for a marked write. The timeouts of the reads count from their arrival.
    ///
    /// If it has timed out, the writes among them fail too. With a timeout of their own they could still take effect,
    /// and the connection could then not be closed for the client's library to send all of them again.
    #[inline]
    pub(super) fn start_successors(&mut self, host: &mut impl Host<CallId = C>) {
        let completed = self.own_writes.progress().completed;
        let is_over = |write: &Marked| {
            write.position < completed || !write.successors.is_empty() && write.connection.is_closed()
        };
        while let Some(at) = self.noops.marked.iter().position(is_over)
            && let Some(write) = self.noops.marked.remove(at)
        {
            // All at once, so that on a full node the later requests are rejected, and not the earlier ones.
            let batches = write.successors.iter();
            self.noops.waiting -= batches.map(|(_, tasks)| tasks.requests.len()).sum::<usize>();
            for (deadline, tasks) in write.successors {
                self.start_delayed(tasks, deadline, write.deadline <= self.cx.overdue(), host);
            }
        }
    }

    /// Starts a batch that has waited, and whose reads have this deadline.
    pub(super) fn start_delayed(
        &mut self,
        mut tasks: Tasks,
        deadline: Ticks,
        fails_writes: bool,
        host: &mut impl Host<CallId = C>,
    ) {
        if fails_writes {
            for (ticket, _) in tasks.requests.extract_if(.., |(_, task)| task.is_write()) {
                let answers = tasks.answers.clone();
                Local { answers, ticket }.reply(never_sent(&self.cx));
            }
        }
        self.reads.set_deadline(Some(deadline));
        self.submit_tasks(tasks, host);
        self.reads.set_deadline(None);
    }

    /// Holds the reply to a marked write, or else appends it.
    #[inline(never)]
    pub(super) fn append_unless_noop(&mut self, proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        let (time_ms, last) = (self.cx.time_ms(), self.cx.raft.log().last());
        if self.noops.last_marked != last {
            self.noops.marked_after = last.index;
        }
        if let Some(reply) = self.try_noop(&proposal.write, time_ms, host) {
            return self.append_run(proposal, Run::Evaluated(Evaluation::Read(reply), time_ms), host);
        }
        self.log_waiters();
        self.append(proposal, None, time_ms, host);
        self.noops.last_marked = self.cx.raft.log().last();
    }

    fn try_noop(&mut self, write: &Write, time_ms: u64, host: &mut impl Host<CallId = C>) -> Option<Reply> {
        let cx = &self.cx;
        // Applying paces the work and the replies of entries.
        let has_capacity = self.noops.work < cx.options.apply_written_bytes
            && self.unlogged.has_capacity()
            && !cx.memory.ledger().has_unread_replies();
        if cx.store.applied() < self.noops.marked_after.0
            || !has_capacity
            || self.may_have_deletion(time_ms) && write.is_removal()
            || !self.admission.admits(cx, &self.space, write)
        {
            return None;
        }
        self.scripts
            .drop_speculation_before(self.noops.marked_after, host);
        let store = self.scripts.end_of_log(cx, &self.services, host)?;
        let (reply, lookups) = store.noop_reply(write, time_ms, &mut self.noops.work)?;
        self.services.commands.count_lookups(lookups);
        Some(reply)
    }

    /// Records that this node's history starts with a state of this cluster time, which is 0 for the empty state.
    pub(in crate::node) fn on_history_start(&mut self, time_ms: u64) {
        self.noops.history_start_ms = (time_ms > 0).then_some(time_ms);
    }

    /// Whether some member may have a bulk deletion in its history.
    fn may_have_deletion(&self, time_ms: u64) -> bool {
        let now_ms = self.cx.store.unix_ms(time_ms);
        let window = self.cx.options.history.unwrap_or(HISTORY_DEFAULT);
        let is_recent = |start_ms| Duration::from_millis(now_ms.saturating_sub(start_ms)) < window;
        self.noops.history_start_ms.is_some_and(is_recent) || !self.deletions.is_empty()
    }

    /// Decides on a new write that may need no entry, while the leader defers new waiters. They must precede the next
    /// entry, but logging them for each poll would keep an idle cluster writing. A polling script that does write is
    /// discarded, and runs again after them.
    #[inline(never)]
    pub(super) fn decide_before_waiters(
        &mut self,
        proposal: &Proposal<C>,
        host: &mut impl Host<CallId = C>,
    ) -> Option<Decision> {
        let mutation = proposal.write.mutation();
        if !mutation.has_script() {
            return self.decide(proposal, host);
        }
        let code = mutation.code_hash();
        let is_poll = self.noops.polls.remove(&code);
        if !is_poll {
            self.log_waiters();
        }
        let decision = self.decide(proposal, host)?;
        match &decision {
            Decision::Replace(Run::Evaluated(Evaluation::Read(_), _)) => {
                if self.noops.polls.len() == POLLS_MAX {
                    self.noops.polls.clear();
                }
                self.noops.polls.insert(code);
            }
            Decision::Replace(_) if is_poll => {
                self.scripts.discard_unlogged(&self.cx, host);
                self.log_waiters();
                return self.decide(proposal, host);
            }
            _ => {}
        }
        Some(decision)
    }
}
