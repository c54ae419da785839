//! Returns the elements of pops whose replies this node never sent.
//!
//! There are two sources: a pop that commits after it has timed out, and a connection that ends before its reply. Only
//! this process knows of either, so unlike `redeliver-keys` this costs no entry for other pops, and does not survive a
//! crash. Each return has a token, so that it can be retried after any error.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::ParkedWrites;
use crate::base::limits::PARKED_MAX_BYTES;
use crate::kv::{Code, OriginTag, Reply, Write};
use crate::node::api::{Answer, Answers, Outcome};
use crate::node::context::{Context, Local};
use crate::node::requests::router::RETRY_MS;
use crate::raft::{EntryId, Index, Term, Ticks};

/// A return that is retried after this long without a quorum may take effect twice.
const TOKEN_WINDOW_MS: u64 = 3_600_000;

/// The most returns in flight.
const ROUND_MAX: usize = 256;

/// A pop that has timed out, and may still be committed.
#[derive(Debug)]
pub(crate) struct Abandoned {
    pub write: Arc<Write>,
    pub term: Term,
    pub position: u64,
    /// Set if this node appended it as the leader. The entry then has no tag.
    pub index: Option<Index>,
}

/// Each queue is bounded by `max_pending`, and `due` also by [`PARKED_MAX_BYTES`].
#[derive(Debug)]
pub(crate) struct Returns {
    sender: u64,
    /// In the order of their positions, and so of the log.
    abandoned: VecDeque<Abandoned>,
    /// The latest pop is undone first, which restores the order of a list.
    due: ParkedWrites<Arc<Write>>,
    /// The next round waits for this entry, up to which more abandoned pops may follow.
    after: Index,
    retry_at: Ticks,
    /// The returns of the current round that have not succeeded, by ticket, and how many have no reply.
    round: BTreeMap<u64, Arc<Write>>,
    in_flight: usize,
    answers: Answers,
    inbox: UnboundedReceiver<Answer>,
}

impl Returns {
    pub(crate) fn new(sender: u64) -> Returns {
        // Bounded by ROUND_MAX.
        let (answers, inbox) = unbounded_channel();
        Returns {
            sender,
            abandoned: VecDeque::new(),
            due: ParkedWrites::new(),
            after: Index(0),
            retry_at: Ticks(0),
            round: BTreeMap::new(),
            in_flight: 0,
            answers,
            inbox,
        }
    }

    /// Whether no element is on its way back.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.due.is_empty() && self.round.is_empty()
    }

    /// The pops that are being undone, or may yet commit.
    pub(crate) fn count(&self) -> i64 {
        i64::try_from(self.abandoned.len() + self.due.len() + self.round.len()).unwrap_or(i64::MAX)
    }

    pub(crate) fn watch(&mut self, cx: &Context, pop: Abandoned) {
        if self.abandoned.len() < cx.options.max_pending {
            self.abandoned.push_back(pop);
        }
    }

    /// Call it with the reply of each entry that is applied.
    #[inline]
    pub(crate) fn on_applied(
        &mut self,
        cx: &mut Context,
        id: EntryId,
        tag: Option<OriginTag>,
        reply: &Reply,
    ) {
        while let Some(pop) = self.abandoned.front() {
            let in_term = match (pop.index, tag.filter(|tag| tag.sender == self.sender)) {
                (Some(index), _) => index.cmp(&id.index),
                (None, Some(tag)) => pop.position.cmp(&tag.position),
                (None, None) => std::cmp::Ordering::Greater,
            };
            let order = pop.term.cmp(&id.term).then(in_term);
            if order.is_gt() {
                return;
            }
            if order.is_eq()
                && let Some(undo) = pop.write.undo_pop(reply)
            {
                self.after = cx.raft.log().last().index;
                self.push(cx, undo);
            }
            self.abandoned.pop_front();
        }
    }

    /// Takes the result of [`Write::undo_pop`]. Call it in the order of the pops.
    pub(crate) fn push(&mut self, cx: &mut Context, undo: Write) {
        if self.due.len() >= cx.options.max_pending || self.due.bytes() >= PARKED_MAX_BYTES {
            return tracing::warn!(
                "too many unsent pops are waiting to be returned; the elements of one are lost"
            );
        }
        let token = format!("__raftline__:{:x}:{}", self.sender, cx.next_sequence());
        self.due
            .push_front(Arc::new(undo.once(token.into(), TOKEN_WINDOW_MS)));
    }

    /// The writes to submit now. Heartbeats and reports cause enough iterations for the retries.
    #[cold]
    pub(crate) fn next_round(&mut self, cx: &Context) -> Vec<(Arc<Write>, Local)> {
        self.receive(cx);
        // A new leader may have truncated the log.
        let is_early = cx.store.applied() < self.after.min(cx.raft.log().last().index).0;
        if self.in_flight > 0 || cx.now.ticks < self.retry_at || is_early && !self.abandoned.is_empty() {
            return Vec::new();
        }
        let failed = std::mem::take(&mut self.round).into_values();
        let writes = failed.chain(std::iter::from_fn(|| self.due.pop_front()));
        self.round = (0..).zip(writes.take(ROUND_MAX)).collect();
        self.in_flight = self.round.len();
        let local = |ticket| Local {
            answers: self.answers.clone(),
            ticket,
        };
        self.round
            .iter()
            .map(|(ticket, write)| (Arc::clone(write), local(*ticket)))
            .collect()
    }

    fn receive(&mut self, cx: &Context) {
        use Code::{Busy, ClusterDown, Oom, ReadOnly, TryAgain, UnknownResult};
        while let Ok(answer) = self.inbox.try_recv() {
            self.in_flight = self.in_flight.saturating_sub(1);
            if let Outcome::Reply(Reply::Error(error)) = answer.outcome {
                if matches!(
                    error.code,
                    Busy | ClusterDown | Oom | ReadOnly | TryAgain | UnknownResult
                ) {
                    self.retry_at = cx.now.ticks.after(RETRY_MS);
                    continue;
                }
                tracing::warn!(%error, "failed to return an unsent pop; its elements are lost");
            }
            self.round.remove(&answer.ticket);
        }
    }
}
