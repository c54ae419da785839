//! The handle through which callers submit requests, and the queue that the driver reads.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::census::{CensusCall, CensusQueue};
use super::memory::MemoryLimit;
use super::persist::SyncSwitch;
use crate::base::counter::Counter;
use crate::base::platform::unix_time;
use crate::kv::{
    CacheCounts, Code, DataVersion, DatabaseSize, Error, ExecutionBudget, History, LinkId, RedeliveryCounts,
    Reply, ScriptCounts, Shard,
};
use crate::node::api::{
    Answer, Inspection, Outcome, Protection, Rescue, Resources, Stages, Stamp, Task, Tasks,
};
use crate::node::api::{HeldView, Views};
use crate::node::cluster::Directory;
use crate::node::engine::{AppliedUsers, Availability, Inputs, Published, Shared};
use crate::node::feeds::{Broker, ClientCommands, Feeds, StaleReader, Tracker};
use crate::node::links::Excerpt;
use crate::node::links::Links;
use crate::node::memory::{Ledger, Limit, Recency};
use crate::raft::Membership;
use crate::storage::{Deletions, HistoryExtent};
use crate::transport::{RotationError, Transport};

const SETTLE_INTERVAL: Duration = Duration::from_millis(5);
/// Exceeds the time for which a confirmation waits for an entry. A busy node always has newer ones.
const SETTLE_BEFORE_COPY_MAX: Duration = Duration::from_millis(250);

/// The maximum number of inputs of one kind per iteration, so that no kind starves the others.
pub(super) const INPUTS_MAX: usize = 1024;

/// How long a stopping leader waits for its successor.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to a running node; cheap to clone.
#[derive(Clone, Debug)]
pub struct Node {
    submissions: mpsc::Sender<Tasks>,
    shared: Arc<Shared>,
    process: Arc<Process>,
}

/// The end of the queue that the driver reads.
#[derive(Debug)]
pub struct Queue {
    pub(crate) submissions: mpsc::Receiver<Tasks>,
    pub(crate) shared: Arc<Shared>,
    pub(super) process: Arc<Process>,
}

/// What the handles share with the driver and its threads, and not with the engine.
#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) has_delayed_stop: AtomicBool,
    pub(super) awaits_only_threads: AtomicBool,
    pub(super) memory_limit: OnceLock<MemoryLimit>,
    pub(super) sync_switch: SyncSwitch,
    /// Set once the state is loaded.
    pub(super) transport: OnceLock<Weak<Transport>>,
    pub(super) census: CensusQueue,
}

impl Queue {
    pub(crate) async fn recv_tasks(&mut self) -> Option<Tasks> {
        let tasks = self.submissions.recv().await?;
        self.shared.pressure.taken(tasks.requests.len());
        Some(tasks)
    }

    /// Moves the submissions that are ready to the inputs of the next iteration.
    pub(crate) fn drain(&mut self, inputs: &mut Inputs) {
        let capacity = INPUTS_MAX.saturating_sub(inputs.submissions.len());
        self.submissions
            .recv_many(&mut inputs.submissions, capacity)
            .now_or_never();
    }

    /// Closes the queue and rejects the requests that the engine has not processed.
    pub(crate) async fn reject_all(&mut self, inputs: &mut Inputs) {
        let reject = |submission| reject(submission, &stopping());
        inputs.submissions.drain(..).for_each(reject);
        self.submissions.close();
        // This includes submissions that another thread is sending right now.
        while let Some(submission) = self.submissions.recv().await {
            reject(submission);
        }
    }
}

impl Node {
    /// A handle, and the end of the queue that the driver reads. `queue_max` submissions may wait.
    pub fn channel(queue_max: usize) -> (Node, Queue) {
        let (sender, receiver) = mpsc::channel(queue_max);
        let node = Node {
            submissions: sender,
            shared: Arc::default(),
            process: Arc::default(),
        };
        let queue = Queue {
            submissions: receiver,
            shared: Arc::clone(&node.shared),
            process: Arc::clone(&node.process),
        };
        (node, queue)
    }

    /// Submits requests, waking the driver once.
    ///
    /// # Errors
    /// Returns the untouched submission if the queue is full (reply BUSY) or the node has stopped (see `is_stopped`).
    pub(crate) fn submit_tasks(&self, tasks: Tasks) -> Result<(), Tasks> {
        let Ok(permit) = self.submissions.try_reserve() else {
            return Err(tasks);
        };
        self.shared.pressure.submitted(tasks.requests.len());
        permit.send(tasks);
        Ok(())
    }

    /// What may be read without a request.
    #[inline]
    pub(crate) fn published(&self) -> &Published {
        &self.shared.published
    }

    /// The bulk deletions within the history.
    pub(crate) fn deletions(&self) -> &Deletions {
        &self.shared.deletions
    }

    /// How far back the history reaches; `None` if it is off or still being listed.
    pub(crate) fn history(&self) -> Option<HistoryExtent> {
        self.published().history()
    }

    /// The databases that have keys, as of the latest reply to [`Task::Status`]. `None` before the first.
    pub(crate) fn database_sizes(&self) -> Option<Vec<DatabaseSize>> {
        self.published().statistics().database_sizes.clone()
    }

    /// As recent as [`Node::database_sizes`], and `None` in the same case.
    pub(crate) fn script_counts(&self) -> Option<ScriptCounts> {
        self.published().statistics().script_counts
    }

    /// As recent as [`Node::database_sizes`].
    pub(crate) fn redelivery_counts(&self) -> RedeliveryCounts {
        self.published().statistics().redelivery_counts
    }

    /// As recent as [`Node::database_sizes`].
    pub(crate) fn cache_counts(&self) -> CacheCounts {
        self.published().statistics().cache_counts
    }

    /// As recent as [`Node::database_sizes`].
    pub(crate) fn data_version(&self) -> DataVersion {
        self.published().statistics().data_version
    }

    pub(crate) fn sync_switch(&self) -> &SyncSwitch {
        &self.process.sync_switch
    }

    /// Replaces the secret that the members store.
    pub(crate) async fn rotate_peer_secret(&self) -> Result<(), Error> {
        let transport = self.process.transport.get().ok_or_else(loading)?;
        let rotated = transport.upgrade().ok_or_else(stopping)?.rotate_secret().await;
        rotated.map_err(|error| match error {
            RotationError::Rejected(cause) => Error::new(Code::Err, format!("{cause}; nothing was done")),
            RotationError::Incomplete(cause) => Error::new(
                Code::UnknownResult,
                format!("this node has a new secret, but {cause}; run the command again"),
            ),
        })
    }

    /// The resources that the replica knows, as of the latest reply to [`Task::Status`].
    pub(crate) fn resources(&self) -> Resources {
        self.published().statistics().resources.clone()
    }

    /// As of the latest reply to [`Task::Status`].
    pub(crate) fn protection(&self) -> Protection {
        self.published().statistics().protection.clone()
    }

    /// The number of keys that clients wait for, and of those for which consumers of a group wait, as of the latest
    /// reply to [`Task::Status`].
    pub(crate) fn blocking_keys(&self) -> (usize, usize) {
        self.published().statistics().blocking_keys
    }

    #[inline]
    pub(crate) fn ledger(&self) -> &Arc<Ledger> {
        &self.shared.ledger
    }

    /// What this node's memory allows a transaction now; `None` if only the fixed limits apply.
    pub(crate) fn execution_budget(&self) -> Option<ExecutionBudget> {
        self.published().execution_budget()
    }

    /// The slots of the applied state, or the configured ones until it has any. `None` if the cluster is not a shard.
    #[inline]
    pub(crate) fn shard(&self) -> Option<Shard> {
        self.published().shard()
    }

    /// The client address of the leader of the other shard that owns a slot, or of a voter during an election.
    pub(crate) fn slot_owner(&self, slot: u16) -> Option<String> {
        self.directory()
            .map()
            .owner(slot)
            .map(|member| member.client.clone())
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.shared.health_check.directory
    }

    /// The client address to which this node redirects, if another node leads and all shards know that.
    pub(crate) fn announced_leader(&self) -> Option<Arc<str>> {
        let (_, address) = self.published().other_leader()?;
        (!self.directory().owes_announcement.load(Relaxed)).then_some(address)
    }

    /// The number of databases that are known to exist. The cluster may have more by now, but never fewer.
    pub(crate) fn databases(&self) -> u16 {
        self.published().databases().unwrap_or(1)
    }

    /// `None` until the state is loaded.
    pub(crate) fn recency(&self) -> Option<&Recency> {
        self.shared.feeds.get().map(Feeds::recency)
    }

    /// Reads the node's recent changes; see [`Feeds::with_history`]. `None` until the state is loaded.
    pub(crate) fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> Option<T> {
        self.shared.feeds.get().map(|feeds| feeds.with_history(read))
    }

    /// The view that the node would have returned for this read at its time.
    pub(crate) fn view_of(&self, excerpt: &Excerpt) -> Option<HeldView> {
        let (
            views,
            Excerpt {
                read,
                db,
                store,
                time_ms,
            },
        ) = (Views::default(), excerpt);
        let view = views.take_for(Some(read.clone()), *time_ms, store, *db, self.shared.feeds.get()?);
        views.on_replaced();
        Some(view)
    }

    /// Submits a task whose reply is not needed. Returns `false` if the queue is full or the node has stopped.
    pub(crate) fn tell(&self, task: Task) -> bool {
        // Bounded by the single request.
        let tasks = Tasks::new(vec![(0, task)], mpsc::unbounded_channel().0, Stamp::default());
        self.submit_tasks(tasks).is_ok()
    }

    /// Like [`Node::ask`], for diagnostics.
    pub(crate) async fn inspect(&self, inspection: Inspection) -> Option<Outcome> {
        self.ask(Task::Inspect(inspection)).await
    }

    /// Submits one task and waits for its outcome; `None` if the queue is full or the node has stopped.
    pub(crate) async fn ask(&self, task: Task) -> Option<Outcome> {
        // Bounded by the single request.
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let tasks = Tasks::new(vec![(0, task)], answers, Stamp::now());
        self.submit_tasks(tasks).ok()?;
        inbox.recv().await.map(|answer| answer.outcome)
    }

    /// Waits until the log has this node's returns and confirmations of pops. Returns whether it had them in time.
    pub(crate) async fn settle_pops(&self, limit: Duration) -> bool {
        let settled = async {
            while let Some(Outcome::Reply(Reply::Integer(1..))) = self.ask(Task::CountReturns).await {
                sleep(SETTLE_INTERVAL).await;
            }
        };
        timeout(limit, settled).await.is_ok()
    }

    /// Copies the state for a file without recorded pops, which gets back the elements of the unconfirmed ones.
    pub(crate) async fn copy_for_file(&self) -> Option<Outcome> {
        self.settle_pops(SETTLE_BEFORE_COPY_MAX).await;
        self.ask(Task::Rescue(Rescue::Copy { has_tail: false })).await
    }

    /// Whether the next request must get BUSY, unless it is [`Task::Status`] or [`Task::Rebuild`]. Call it
    /// only for an actual request, before submitting it: a rejection lowers the limit below `max_pending` for a second.
    pub fn refuses(&self) -> bool {
        self.shared.pressure.must_reject()
    }

    /// Under overload, the number of bytes that a connection may read before it yields to other tasks.
    pub fn piece_bytes(&self) -> Option<usize> {
        self.shared.pressure.read_limit_bytes()
    }

    /// How long the stages of this node's writes take.
    pub fn stages(&self) -> &Arc<Stages> {
        &self.shared.stages
    }

    /// Unix time by the wall clock, or cluster time if the two disagree: absolute expiry times refer to the latter.
    pub(crate) fn unix_time(&self) -> Duration {
        let wall = unix_time();
        let error_ms = self.published().clock_error_ms();
        let error = Duration::from_millis(error_ms.unsigned_abs());
        if error_ms < 0 {
            wall.saturating_sub(error)
        } else {
            wall.saturating_add(error)
        }
    }

    /// Limits the resident memory of the process; call it once, before the node runs. The node calls `purge`, which
    /// must not block, to have free memory returned to the system.
    pub(crate) fn limit_resident_memory(&self, limit: Limit, purge: fn()) {
        self.shared.ledger.assume_full(limit);
        self.process
            .memory_limit
            .get_or_init(|| MemoryLimit { limit, purge });
    }

    /// Makes this node not ready, and withdraws its priority, so that no leader prefers it as a successor.
    pub(crate) fn begin_to_stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_begun_to_stop(&self) -> bool {
        self.shared.is_stopping.load(Ordering::Relaxed)
    }

    /// A stopping leader transfers leadership first, so that the followers need not wait for an election timeout. It
    /// keeps serving requests meanwhile.
    pub(crate) async fn transfer_leadership(&self) {
        let leads = match self.ask(Task::Status).await {
            Some(Outcome::Status(status)) => status.leader == Some(status.node) && status.members.len() > 1,
            _ => false,
        };
        if !leads {
            return;
        }
        match timeout(TRANSFER_TIMEOUT, self.ask(Task::Transfer(None))).await {
            Ok(Some(Outcome::Reply(Reply::Ok))) => tracing::info!("leadership transferred"),
            Ok(Some(Outcome::Reply(Reply::Error(error)))) => {
                tracing::warn!("leadership transfer failed: {error}")
            }
            _ => tracing::warn!(
                "leadership transfer timed out after {} s",
                TRANSFER_TIMEOUT.as_secs()
            ),
        }
    }

    /// Whether the node has put off its stop to write lost files again. Its memory then has the only copy of the data.
    pub(crate) fn has_delayed_stop(&self) -> bool {
        self.process.has_delayed_stop.load(Ordering::Relaxed)
    }

    /// Whether a stop has succeeded except for the wait for the disk and snapshot threads, which may be cut short.
    pub(crate) fn awaits_only_threads(&self) -> bool {
        self.process.awaits_only_threads.load(Ordering::Relaxed)
    }

    pub(crate) fn availability(&self) -> &Availability {
        &self.published().availability
    }

    pub(crate) fn abandoned_writes(&self) -> &Counter {
        &self.shared.abandoned_writes
    }

    pub(crate) fn applied_users(&self) -> &AppliedUsers {
        &self.published().users
    }

    /// This node's pub/sub subscribers.
    pub(crate) fn broker(&self) -> &Broker {
        &self.shared.broker
    }

    pub(crate) fn links(&self) -> &Links {
        &self.shared.links
    }

    /// Closes a link. The node ends its wait in the next iteration, which any task starts.
    pub(crate) fn close_link(&self, id: LinkId, is_waiting: bool) {
        self.links().close(id);
        if is_waiting {
            self.tell(Task::LogEnd);
        }
    }

    pub(crate) fn commands(&self) -> &ClientCommands {
        &self.shared.commands
    }

    /// The other members' requests about this node's clients and subscriptions. Call it once.
    pub(crate) fn census_calls(&self) -> mpsc::UnboundedReceiver<CensusCall> {
        self.process.census.open()
    }

    /// Keeps this node's state as current as possible, until the result is dropped.
    pub(crate) fn register_stale_reader(&self) -> StaleReader {
        self.shared.stale_readers.register()
    }

    /// This node's tracking clients.
    pub(crate) fn tracker(&self) -> &Tracker {
        &self.shared.tracker
    }

    /// See [`Replica::orders_pipelines`](crate::node::Replica::orders_pipelines).
    pub(crate) fn orders_pipelines(&self) -> bool {
        self.published().orders_pipelines()
    }

    /// Adds the problems that `check` returns to every status. It runs on the driver, so it must not block.
    pub(crate) fn set_health_check(&self, check: impl Fn(&Membership) -> Vec<String> + Send + 'static) {
        self.shared.health_check.set(Box::new(check));
    }

    /// Sets the digest of the configured users, which members compare; 0 is none.
    pub(crate) fn set_users_digest(&self, digest: u64) {
        self.shared.health_check.set_users_digest(digest);
    }

    /// Lets `meter` complete the resources in every view. It runs on the driver, so it must not block.
    pub(crate) fn set_resource_meter(&self, meter: impl Fn(&mut Resources) + Send + 'static) {
        self.shared.health_check.set_meter(Box::new(meter));
    }

    /// Whether the driver has ended.
    pub fn is_stopped(&self) -> bool {
        self.submissions.is_closed()
    }
}

pub(crate) fn reply_loading(submission: Tasks) {
    reject(submission, &loading());
}

fn loading() -> Error {
    let text = "the node is loading its data directory; nothing was done, try again soon";
    Error::new(Code::Loading, text)
}

/// The error for a request that arrives during shutdown.
pub(crate) fn stopping() -> Error {
    Error::new(Code::ReadOnly, format!("{}; nothing was done", Error::STOPPING))
}

/// Whether the error is due to shutdown. Its code also stands for full disks.
pub(crate) fn is_stopping(error: &Error) -> bool {
    error.code == Code::ReadOnly && error.text.starts_with(Error::STOPPING)
}

fn reject(submission: Tasks, error: &Error) {
    for (ticket, _) in submission.requests {
        let _ = submission.answers.send(Answer {
            ticket,
            outcome: Outcome::Reply(Reply::Error(error.clone())),
            at: Stamp::default(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unprocessed_requests_get_a_reply_when_the_driver_stops() {
        let (node, mut queue) = Node::channel(8);
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let submission = |ticket| Tasks::new(vec![(ticket, Task::Status)], answers.clone(), Stamp::default());
        node.submit_tasks(submission(2)).unwrap();
        let mut inputs = Inputs::default();
        inputs.submissions.push(submission(1));
        queue.reject_all(&mut inputs).await;
        for ticket in 1..=2 {
            let answer = inbox.recv().await.unwrap();
            let is_rejected =
                matches!(answer.outcome, Outcome::Reply(Reply::Error(error)) if error.code == Code::ReadOnly);
            assert!(answer.ticket == ticket && is_rejected);
        }
        assert!(node.submit_tasks(submission(3)).is_err() && node.is_stopped());
    }
}
