//! A node: the one place that sees Raft, the state machine, the disk and the peers together.
//!
//! The layers above hold a [`Node`] and submit requests; everything else is behind it. [`run`] is the node
//! itself: `driver` waits and wakes, `machine` decides, `persist` owns the disk. The machine is free of sockets,
//! files and clocks, so that the simulation can run it as it is. To read in this order: `request`, `machine`,
//! `writes`, `waiters`, `reads`, `driver`, `persist`; and for snapshots `compaction` (when, and what follows),
//! `transfer` (what is done to files) and `snapshots` (the threads that do it).
//!
//! `views` is the state for those who walk it, and where it goes in the end.
//!
//! `space` is the room on the disk, and `pressure` what keeps a node at work under more load than it can bear.
//!
//! `health` exchanges the reports that `peers` keeps; `level`, `time` and `space` act on them. `control` and `expiry`
//! hold what a leader proposes on its own initiative.
//!
//! `feeds` is what has changed lately, for those who follow it.
//!
//! `members` is whom this node knows and how they stand, `changes` what somebody wants changed there, `verify` the
//! comparison of all states with `hashes`, and `rebuild` what follows where one differs. `stages` is where the time of
//! a write goes, `time` what time entries are stamped with, `picture` what STATUS and its like are made of.

mod api;
mod cluster;
mod context;
mod feeds;
mod integrity;
mod membership;
mod replica;
mod requests;
mod runtime;
mod snapshot;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::mpsc;

use runtime::pressure::Pressure;

pub use api::request::{
    Answer, Answers, MembershipChange, Operation, Outcome, ReadMode, Request, Submission,
};
pub use api::stages::{Stage, Stages, Stamp};
pub use api::status::{Member, MemberProgress, Role, Status};
pub(crate) use api::task::{Task, Tasks};
pub use api::views::HeldView;
#[cfg(test)]
pub(crate) use api::views::Views;
pub use cluster::level::Versions;
pub use context::host::{Host, Now, SnapshotEvent};
pub use feeds::Feed;
#[cfg(test)]
pub(crate) use feeds::Feeds;
pub use replica::{APPLY_WRITTEN_BYTES, Machine, Options as MachineOptions, Settings, UnreadableEntry};
#[cfg(test)]
pub(crate) use runtime::driver::answer_loading;
pub use runtime::driver::{Loaded, NodeError, Options, Pulse, open, run, run_with, stopping};
pub use runtime::persist::persist_batch;
pub use runtime::snapshot_workers::yield_to_requests;
pub use snapshot::stream::{
    Filled, Incoming, Outgoing, Received, SnapshotError, Stored, read_snapshot, write_snapshot,
};

/// A handle to a running node; cheap to clone.
#[derive(Clone, Debug)]
pub struct Node {
    submissions: mpsc::Sender<Tasks>,
    pressure: Arc<Pressure>,
    stages: Arc<Stages>,
    /// Cluster time minus the wall clock, if they disagree.
    clock_error_ms: Arc<AtomicI64>,
    versions: Arc<Mutex<Versions>>,
}

/// The end of the queue that the driver reads.
#[derive(Debug)]
pub struct Queue {
    submissions: mpsc::Receiver<Tasks>,
    pressure: Arc<Pressure>,
    stages: Arc<Stages>,
    clock_error_ms: Arc<AtomicI64>,
    versions: Arc<Mutex<Versions>>,
}

impl Queue {
    /// The next submission; `None` when all handles are gone.
    ///
    /// A client request that no [`Operation`] expresses, such as `DELPREFIX`, gets an error reply and is left out.
    pub async fn recv(&mut self) -> Option<Submission> {
        self.recv_tasks().await.map(Tasks::into_submission)
    }

    pub(crate) async fn recv_tasks(&mut self) -> Option<Tasks> {
        let tasks = self.submissions.recv().await?;
        self.pressure.taken(tasks.requests.len());
        Some(tasks)
    }

    fn publish(&self, versions: Versions) {
        *self.versions.lock().unwrap_or_else(PoisonError::into_inner) = versions;
    }
}

impl Node {
    /// A handle, and the end of the queue that the driver reads. `queue_max` submissions may wait.
    pub fn channel(queue_max: usize) -> (Node, Queue) {
        let (sender, receiver) = mpsc::channel(queue_max);
        let pressure = Pressure::new();
        let stages = Arc::default();
        let node = Node {
            submissions: sender,
            pressure: Arc::clone(&pressure),
            stages: Arc::clone(&stages),
            clock_error_ms: Arc::default(),
            versions: Arc::default(),
        };
        let queue = Queue {
            submissions: receiver,
            pressure,
            stages,
            clock_error_ms: Arc::clone(&node.clock_error_ms),
            versions: Arc::clone(&node.versions),
        };
        (node, queue)
    }

    /// Asks the node; one wake-up of the driver for the whole submission.
    ///
    /// # Errors
    /// The submission comes back when the queue is full (answer BUSY) or the node has stopped
    /// (`is_stopped` tells them apart). Nothing of it was done.
    pub fn submit(&self, submission: Submission) -> Result<(), Submission> {
        self.submit_tasks(submission)
    }

    /// Like [`Node::submit`], for requests of any feature level.
    pub(crate) fn submit_tasks<T: Into<Tasks>>(&self, tasks: T) -> Result<(), T> {
        let Ok(permit) = self.submissions.try_reserve() else {
            return Err(tasks);
        };
        let tasks = tasks.into();
        self.pressure.submitted(tasks.requests.len());
        permit.send(tasks);
        Ok(())
    }

    /// The feature level and the members' releases, as of the latest reply to [`Operation::Status`].
    pub(crate) fn versions(&self) -> Versions {
        self.versions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Asks one thing and waits for its answer; `None` when the queue is full or the node has stopped.
    pub async fn ask(&self, operation: Operation) -> Option<Outcome> {
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let requests = vec![Request { ticket: 0, operation }];
        let at = Stamp::now();
        self.submit(Submission {
            requests,
            answers,
            at,
        })
        .ok()?;
        inbox.recv().await.map(|answer| answer.outcome)
    }

    /// Whether as many requests wait as may: one more is to be answered BUSY, [`Operation::Status`] and
    /// [`Operation::Rebuild`] excepted. To be asked only of a request that is there, and before the trouble of
    /// submitting it. As many may wait as `max_pending` says, and fewer for a second after the last one that was
    /// refused.
    pub fn refuses(&self) -> bool {
        self.pressure.refuses()
    }

    /// While those who submit requests keep the node from its work: how many bytes of requests one of them may take in
    /// before it lets all other tasks have a turn.
    pub fn piece_bytes(&self) -> Option<usize> {
        self.pressure.piece_bytes()
    }

    /// How long the stages of this node's writes take.
    pub fn stages(&self) -> &Arc<Stages> {
        &self.stages
    }

    /// Unix time by the wall clock, or cluster time if the two disagree: absolute expiry times refer to the latter.
    pub(crate) fn unix_time(&self) -> Duration {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let error_ms = self.clock_error_ms.load(Ordering::Relaxed);
        let error = Duration::from_millis(error_ms.unsigned_abs());
        if error_ms < 0 {
            wall.saturating_sub(error)
        } else {
            wall.saturating_add(error)
        }
    }

    /// Whether the driver has ended.
    pub fn is_stopped(&self) -> bool {
        self.submissions.is_closed()
    }
}
