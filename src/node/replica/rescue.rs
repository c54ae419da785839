//! Serves `RAFT BACKUP STALE` and `RAFT BACKUP POSITION`, and copies the state for a save. None needs a quorum.

use tokio::sync::Semaphore;

use super::Replica;
use crate::kv::{Code, DbIndex, Reply};
use crate::node::api::{LogTail, Outcome, Rescue};
use crate::raft::Index;

/// A tail can be as long as the log in memory, so only one is copied and applied at a time.
static TAILS: Semaphore = Semaphore::const_new(1);

impl<C> Replica<C> {
    #[cold]
    pub(super) fn rescue(&self, request: Rescue) -> Outcome {
        if let Some(reason) = self.rescue_obstacle() {
            return Outcome::Reply(Reply::error(Code::ClusterDown, reason));
        }
        let (store, log) = (&self.cx.store, self.cx.raft.log());
        if request == Rescue::Position {
            let numbers = [
                log.last().term.0,
                log.last().index.0,
                self.cx.raft.commit_index().0,
            ];
            let numbers = numbers
                .into_iter()
                .map(|number| Reply::Integer(number.cast_signed()));
            return Outcome::Reply(Reply::List(numbers.collect()));
        }
        let Ok(permit) = (request == Rescue::State)
            .then(|| TAILS.try_acquire())
            .transpose()
        else {
            let text = "this node is preparing another stale backup; try again later";
            return Outcome::Reply(Reply::error(Code::Busy, text));
        };
        let entries = (store.applied() + 1..).map_while(|index| log.entry(Index(index)));
        let entries = entries.take_while(|_| request != Rescue::Copy { has_tail: false });
        let tail = LogTail {
            store: store.clone(),
            entries: entries.map(|entry| entry.payload.clone()).collect(),
            _permit: permit,
        };
        let view = self.reads.views().take(store, DbIndex::ZERO, self.reads.feeds());
        Outcome::View(view.with_tail(tail))
    }

    /// Why this node's state must not pass for a backup.
    fn rescue_obstacle(&self) -> Option<&'static str> {
        if self.cx.raft.is_recovering() {
            Some("this node has lost data and has not finished resyncing")
        } else if self.is_diverged() {
            Some("this node's state has diverged from the other nodes")
        } else {
            (self.cx.raft.log().last().index == Index(0)).then_some("this node has no data")
        }
    }
}
