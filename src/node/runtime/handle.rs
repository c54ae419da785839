//! The handle through which callers submit requests, and the queue that the driver reads.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use super::availability::Availability;
use super::census::{CensusCall, CensusQueue};
use super::memory::MemoryLimit;
use super::persist::SyncSwitch;
use super::pressure::Pressure;
use super::users::AppliedUsers;
use crate::base::lock;
use crate::base::platform::unix_time;
use crate::kv::{
    CacheCounts, Code, DataVersion, DatabaseSize, Error, ExecutionBudget, FeatureLevel, History,
    NODE_MAX_ENTRIES, RedeliveryCounts, Reply, ScriptCounts, Shard, Store,
};
use crate::node::api::{
    Answer, AnyBatch, Inspection, Operation, Outcome, Resources, Stages, Stamp, Submission, Task, Tasks,
    Versions,
};
use crate::node::cluster::{Directory, HostCheck};
use crate::node::feeds::{Broker, ClientCommands, Feeds, StaleReader, StaleReaders, Tracker};
use crate::node::memory::{Ledger, Limit, Recency};
use crate::raft::Membership;
use crate::storage::{Deletions, HistoryExtent};
use crate::transport::{RotationError, Transport};

/// A handle to a running node; cheap to clone.
#[derive(Clone, Debug)]
pub struct Node {
    submissions: mpsc::Sender<Tasks>,
    shared: Shared,
}

/// The end of the queue that the driver reads.
#[derive(Debug)]
pub struct Queue {
    pub(super) submissions: mpsc::Receiver<Tasks>,
    pub(crate) shared: Shared,
}

/// What the handles and the driver exchange without a request. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shared {
    pub(super) health_check: HostCheck,
    pub(super) is_stopping: Arc<AtomicBool>,
    pub(super) has_delayed_stop: Arc<AtomicBool>,
    pub(super) memory_limit: Arc<OnceLock<MemoryLimit>>,
    pub(super) ledger: Arc<Ledger>,
    pub(super) sync_switch: Arc<SyncSwitch>,
    /// Set once the state is loaded.
    pub(super) transport: Arc<OnceLock<Weak<Transport>>>,
    /// The feature level of the applied state; 0 until it is loaded.
    pub(crate) level: Arc<AtomicU32>,
    pub(super) lacks_level_5: Arc<AtomicBool>,
    pub(crate) broker: Broker,
    commands: ClientCommands,
    pub(super) census: CensusQueue,
    /// Set once the state is loaded.
    feeds: Arc<OnceLock<Feeds>>,
    pub(crate) tracker: Tracker,
    stale_readers: StaleReaders,
    pub(super) pressure: Arc<Pressure>,
    pub(super) stages: Arc<Stages>,
    pub(super) availability: Arc<Availability>,
    pub(crate) users: Arc<AppliedUsers>,
    /// Cluster time minus the wall clock, if they disagree.
    pub(super) clock_error_ms: Arc<AtomicI64>,
    pub(super) orders_pipelines: Arc<AtomicBool>,
    versions: Arc<Mutex<Versions>>,
    history: Arc<Mutex<Option<HistoryExtent>>>,
    pub(super) deletions: Deletions,
    /// The number of databases in the applied state; 0 until it is loaded.
    pub(crate) databases: Arc<AtomicU16>,
    database_sizes: Arc<Mutex<Option<Vec<DatabaseSize>>>>,
    script_counts: Arc<Mutex<Option<ScriptCounts>>>,
    redelivery_counts: Arc<Mutex<RedeliveryCounts>>,
    cache_counts: Arc<Mutex<CacheCounts>>,
    data_version: Arc<Mutex<DataVersion>>,
    resources: Arc<Mutex<Resources>>,
    /// `stream-node-max-entries` in the applied state; 0 until it is loaded.
    pub(crate) stream_node_entries: Arc<AtomicU8>,
    pub(super) execution_budget: Arc<Mutex<Option<ExecutionBudget>>>,
    /// See [`Shard::to_bits`].
    pub(crate) shard: Arc<AtomicU64>,
    /// See [`Node::blocking_keys`].
    blocking_keys: Arc<Mutex<(usize, usize)>>,
}

impl Queue {
    /// Creates the node's feeds, and shares them with the handles.
    pub(crate) fn feeds(&self, history: History) -> Feeds {
        let Shared {
            broker,
            tracker,
            commands,
            stale_readers,
            ..
        } = self.shared.clone();
        let create = || Feeds::from_history(history, broker, tracker, commands, stale_readers);
        self.shared.feeds.get_or_init(create).clone()
    }

    /// The next submission; `None` when all handles are gone.
    ///
    /// A client request that no [`Operation`] expresses, such as `DELPREFIX`, gets an error reply and is left out.
    pub async fn recv(&mut self) -> Option<Submission> {
        self.recv_tasks().await.map(Tasks::into_submission)
    }

    pub(crate) async fn recv_tasks(&mut self) -> Option<Tasks> {
        let tasks = self.submissions.recv().await?;
        self.shared.pressure.taken(tasks.requests.len());
        Some(tasks)
    }

    /// The next submission, if there is one, without its time. For tests only.
    #[doc(hidden)]
    pub fn try_recv_any(&mut self) -> Option<AnyBatch> {
        let mut tasks = self.submissions.try_recv().ok()?;
        self.shared.pressure.taken(tasks.requests.len());
        tasks.at = Stamp::default();
        Some(AnyBatch(tasks))
    }

    /// Publishes [`Replica::orders_pipelines`](crate::node::Replica::orders_pipelines). For tests only.
    #[doc(hidden)]
    pub fn set_orders_pipelines(&self, orders_pipelines: bool) {
        self.shared
            .orders_pipelines
            .store(orders_pipelines, Ordering::Relaxed);
    }

    pub(super) fn publish(&self, versions: Versions) {
        *lock(&self.shared.versions) = versions;
    }

    pub(super) fn publish_history(&self, extent: HistoryExtent) {
        *lock(&self.shared.history) = Some(extent);
        self.shared.deletions.forget_through(extent.earliest.last.index.0);
    }

    /// Without a history, nothing up to the latest snapshot can be undone.
    pub(super) fn on_snapshot(&self, index: u64) {
        if lock(&self.shared.history).is_none() {
            self.shared.deletions.forget_through(index);
        }
    }

    pub(super) fn publish_blocking_keys(&self, counts: (usize, usize)) {
        *lock(&self.shared.blocking_keys) = counts;
    }

    pub(super) fn publish_resources(&self, resources: Resources) {
        *lock(&self.shared.resources) = resources;
    }

    pub(crate) fn publish_sizes(&self, store: &Store) {
        *lock(&self.shared.database_sizes) = Some(store.database_sizes());
        *lock(&self.shared.script_counts) = Some(store.script_counts());
        *lock(&self.shared.redelivery_counts) = store.redelivery_counts();
        *lock(&self.shared.cache_counts) = store.cache_counts();
        *lock(&self.shared.data_version) = store.data_version();
    }
}

impl Node {
    /// A handle, and the end of the queue that the driver reads. `queue_max` submissions may wait.
    pub fn channel(queue_max: usize) -> (Node, Queue) {
        let (sender, receiver) = mpsc::channel(queue_max);
        let node = Node {
            submissions: sender,
            shared: Shared::default(),
        };
        let queue = Queue {
            submissions: receiver,
            shared: node.shared.clone(),
        };
        (node, queue)
    }

    /// Submits requests, waking the driver once.
    ///
    /// # Errors
    /// Returns the untouched submission if the queue is full (reply BUSY) or the node has stopped (see `is_stopped`).
    pub fn submit(&self, submission: Submission) -> Result<(), Submission> {
        self.submit_tasks(submission)
    }

    /// Like [`Node::submit`], for requests of any feature level.
    pub(crate) fn submit_tasks<T: Into<Tasks>>(&self, tasks: T) -> Result<(), T> {
        let Ok(permit) = self.submissions.try_reserve() else {
            return Err(tasks);
        };
        let tasks = tasks.into();
        self.shared.pressure.submitted(tasks.requests.len());
        permit.send(tasks);
        Ok(())
    }

    /// The feature level and the members' releases, as of the latest reply to [`Operation::Status`].
    pub(crate) fn versions(&self) -> Versions {
        lock(&self.shared.versions).clone()
    }

    /// The bulk deletions within the history.
    pub(crate) fn deletions(&self) -> &Deletions {
        &self.shared.deletions
    }

    /// How far back the history reaches; `None` if it is off or still being listed.
    pub(crate) fn history(&self) -> Option<HistoryExtent> {
        *lock(&self.shared.history)
    }

    /// The databases that have keys, as of the latest reply to [`Operation::Status`]. `None` if another program reads
    /// the queue.
    pub(crate) fn database_sizes(&self) -> Option<Vec<DatabaseSize>> {
        lock(&self.shared.database_sizes).clone()
    }

    /// As recent as [`Node::database_sizes`], and `None` in the same case.
    pub(crate) fn script_counts(&self) -> Option<ScriptCounts> {
        *lock(&self.shared.script_counts)
    }

    /// As recent as [`Node::database_sizes`].
    pub(crate) fn redelivery_counts(&self) -> RedeliveryCounts {
        *lock(&self.shared.redelivery_counts)
    }

    /// As recent as [`Node::database_sizes`].
    pub(crate) fn cache_counts(&self) -> CacheCounts {
        *lock(&self.shared.cache_counts)
    }

    /// As recent as [`Node::database_sizes`].
    pub(crate) fn data_version(&self) -> DataVersion {
        *lock(&self.shared.data_version)
    }

    pub(crate) fn sync_switch(&self) -> &SyncSwitch {
        &self.shared.sync_switch
    }

    /// Replaces the secret that the members store.
    pub(crate) async fn rotate_peer_secret(&self) -> Result<(), Error> {
        let transport = self.shared.transport.get().ok_or_else(loading)?;
        let rotated = transport.upgrade().ok_or_else(stopping)?.rotate_secret().await;
        rotated.map_err(|error| match error {
            RotationError::Rejected(cause) => Error::new(Code::Err, format!("{cause}; nothing was done")),
            RotationError::Incomplete(cause) => Error::new(
                Code::UnknownResult,
                format!("this node has a new secret, but {cause}; run the command again"),
            ),
        })
    }

    /// The resources that the replica knows, as of the latest reply to [`Operation::Status`].
    pub(crate) fn resources(&self) -> Resources {
        lock(&self.shared.resources).clone()
    }

    /// The number of keys that clients wait for, and of those for which consumers of a group wait, as of the latest
    /// reply to [`Operation::Status`].
    pub(crate) fn blocking_keys(&self) -> (usize, usize) {
        *lock(&self.shared.blocking_keys)
    }

    #[inline]
    pub(crate) fn ledger(&self) -> &Arc<Ledger> {
        &self.shared.ledger
    }

    /// The cluster may have a higher level by now, but never a lower one.
    pub(crate) fn level(&self) -> FeatureLevel {
        FeatureLevel(self.shared.level.load(Ordering::Relaxed))
    }

    /// False while this node cannot tell, whereas [`Node::level`] is then too low.
    pub(crate) fn lacks_level_5(&self) -> bool {
        self.shared.lacks_level_5.load(Ordering::Relaxed)
    }

    /// What this node's memory allows a transaction now; `None` if only the fixed limits apply.
    pub(crate) fn execution_budget(&self) -> Option<ExecutionBudget> {
        *lock(&self.shared.execution_budget)
    }

    /// The slots of the applied state, or the configured ones until it has any. `None` if the cluster is not a shard.
    #[inline]
    pub(crate) fn shard(&self) -> Option<Shard> {
        Shard::from_bits(self.shared.shard.load(Ordering::Relaxed))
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

    pub(crate) fn stream_node_entries(&self) -> u8 {
        match self.shared.stream_node_entries.load(Ordering::Relaxed) {
            0 => NODE_MAX_ENTRIES,
            entries => entries,
        }
    }

    /// The number of databases that are known to exist. The cluster may have more by now, but never fewer.
    pub(crate) fn databases(&self) -> u16 {
        self.shared.databases.load(Ordering::Relaxed).max(1)
    }

    /// Whether the leader is known to understand [`Reporting`](crate::kv::Reporting), which needs the same feature
    /// level as further databases.
    pub(crate) fn reports_scripts(&self) -> bool {
        self.databases() > 1
    }

    /// `None` until the state is loaded.
    pub(crate) fn recency(&self) -> Option<&Recency> {
        self.shared.feeds.get().map(Feeds::recency)
    }

    /// Reads the node's recent changes; see [`Feeds::with_history`]. `None` until the state is loaded.
    pub(crate) fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> Option<T> {
        self.shared.feeds.get().map(|feeds| feeds.with_history(read))
    }

    /// Submits a task whose reply is not needed. Returns `false` if the queue is full or the node has stopped.
    pub(crate) fn tell(&self, task: Task) -> bool {
        // Bounded by the single request.
        let tasks = Tasks::new(vec![(0, task)], mpsc::unbounded_channel().0, Stamp::default());
        self.submit_tasks(tasks).is_ok()
    }

    /// Submits one operation and waits for its outcome; `None` if the queue is full or the node has stopped.
    pub async fn ask(&self, operation: Operation) -> Option<Outcome> {
        self.perform(operation.into()).await
    }

    /// Like [`Node::ask`], for diagnostics.
    pub(crate) async fn inspect(&self, inspection: Inspection) -> Option<Outcome> {
        self.perform(Task::Inspect(inspection)).await
    }

    pub(crate) async fn perform(&self, task: Task) -> Option<Outcome> {
        // Bounded by the single request.
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let tasks = Tasks::new(vec![(0, task)], answers, Stamp::now());
        self.submit_tasks(tasks).ok()?;
        inbox.recv().await.map(|answer| answer.outcome)
    }

    /// Whether the next request must get BUSY, unless it is [`Operation::Status`] or [`Operation::Rebuild`]. Call it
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
        let error_ms = self.shared.clock_error_ms.load(Ordering::Relaxed);
        let error = Duration::from_millis(error_ms.unsigned_abs());
        if error_ms < 0 {
            wall.saturating_sub(error)
        } else {
            wall.saturating_add(error)
        }
    }

    /// Limits the resident memory of the process; call it once, before the node runs. The node calls `purge`, which
    /// must not block, to have free memory returned to the system. See [`MemoryLimit::raised`].
    pub(crate) fn limit_resident_memory(&self, limit: Limit, raised: Option<Limit>, purge: fn()) {
        self.shared.ledger.assume_full(limit);
        self.shared
            .memory_limit
            .get_or_init(|| MemoryLimit { limit, raised, purge });
    }

    /// Makes this node not ready, and withdraws its priority, so that no leader prefers it as a successor.
    pub(crate) fn begin_to_stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether the node has put off its stop to write lost files again. Its memory then has the only copy of the data.
    pub(crate) fn has_delayed_stop(&self) -> bool {
        self.shared.has_delayed_stop.load(Ordering::Relaxed)
    }

    pub(crate) fn availability(&self) -> &Availability {
        &self.shared.availability
    }

    pub(crate) fn applied_users(&self) -> &AppliedUsers {
        &self.shared.users
    }

    /// This node's pub/sub subscribers.
    pub(crate) fn broker(&self) -> &Broker {
        &self.shared.broker
    }

    pub(crate) fn commands(&self) -> &ClientCommands {
        &self.shared.commands
    }

    /// The other members' requests about this node's clients and subscriptions. Call it once.
    pub(crate) fn census_calls(&self) -> mpsc::UnboundedReceiver<CensusCall> {
        self.shared.census.open()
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
        self.shared.orders_pipelines.load(Ordering::Relaxed)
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
pub fn stopping() -> Error {
    Error::new(Code::ReadOnly, format!("{}; nothing was done", Error::STOPPING))
}

/// Whether the error is due to shutdown. Its code also stands for full disks.
pub(crate) fn is_stopping(error: &Error) -> bool {
    error.code == Code::ReadOnly && error.text.starts_with(Error::STOPPING)
}

/// Closes the queue and rejects the requests that the driver has not processed.
pub(super) async fn reject_all(submissions: Vec<Tasks>, queue: &mut Queue) {
    let reject = |submission| reject(submission, &stopping());
    submissions.into_iter().for_each(reject);
    queue.submissions.close();
    // This includes submissions that another thread is sending right now.
    while let Some(submission) = queue.submissions.recv().await {
        reject(submission);
    }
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
    use crate::node::api::Request;

    #[tokio::test]
    async fn unprocessed_requests_get_a_reply_when_the_driver_stops() {
        let (node, mut queue) = Node::channel(8);
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let submission = |ticket| Submission {
            requests: vec![Request {
                ticket,
                operation: Operation::Status,
            }],
            answers: answers.clone(),
            at: Stamp::default(),
        };
        node.submit(submission(2)).unwrap();
        reject_all(vec![submission(1).into()], &mut queue).await;
        for ticket in 1..=2 {
            let answer = inbox.recv().await.unwrap();
            let is_rejected =
                matches!(answer.outcome, Outcome::Reply(Reply::Error(error)) if error.code == Code::ReadOnly);
            assert!(answer.ticket == ticket && is_rejected);
        }
        assert!(node.submit(submission(3)).is_err() && node.is_stopped());
    }
}
