//! The one task that owns Raft and the state machine. It waits for anything to happen, takes all that has
//! happened, lets the [`Machine`] work, and waits again.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::FutureExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use crate::kv::{self, Code, Error, Garbage, History, Reply, Store, View};
use crate::node::Queue;
use crate::node::api::request::{Answer, Outcome};
use crate::node::api::stages::Stamp;
use crate::node::api::task::Tasks;
use crate::node::api::views::discard;
use crate::node::context::founding::Founding;
use crate::node::context::host::{Host, SnapshotEvent};
use crate::node::feeds::Archive;
use crate::node::replica::{self, Machine, Settings, UnreadableEntry};
use crate::node::runtime::clock::Clock;
use crate::node::runtime::persist::{Disk, Done, Job};
use crate::node::runtime::pressure::Turns;
use crate::node::runtime::snapshot_workers::SnapshotThreads;
use crate::node::snapshot::stream::{SnapshotError, read_snapshot};
use crate::raft::{
    self, Batch, EntryId, Envelope, Index, Membership, NodeId, Raft, SnapshotHeader, Term, Ticks,
};
use crate::storage::fs::{Fs, RealFs};
use crate::storage::{self, Committed, Storage};
use crate::transport::{self, CallId, Event, EventReceiver, Members, Notice, Report, Transport};

/// Everything a node is made of.
#[derive(Debug)]
pub struct Options {
    /// The requests' part.
    pub machine: machine::Options,
    /// The core's part; its seed is replaced by a random one.
    pub raft: raft::Options,
    /// The disk's part.
    pub storage: storage::Options,
    /// The peers' part; identity is filled in from the data folder.
    pub transport: transport::Options,
    /// The first membership; what the log says later wins.
    pub membership: Membership,
    /// Called at least this often while the driver is well.
    pub pulse: Option<Pulse>,
}

/// A sign of life of the driver, for a watchdog.
pub struct Pulse {
    /// How often it is called at least.
    pub interval: Duration,
    /// What is called; must not wait.
    pub beat: Box<dyn FnMut() + Send>,
}

impl fmt::Debug for Pulse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pulse")
            .field("interval", &self.interval)
            .finish_non_exhaustive()
    }
}

/// Why a node ended.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data folder can't be used.
    #[error(transparent)]
    Open(#[from] storage::OpenError),
    /// The snapshot of the data folder gives no state.
    #[error("cannot load the snapshot in the data directory: {0}")]
    Snapshot(#[from] SnapshotError),
    /// A write to the disk failed.
    #[error("{0}; the node is stopping because the state of its disk is unknown")]
    Disk(String),
    /// RAFT REBUILD was asked for, or the data folder lacks what this node has acknowledged.
    #[error(
        "this node is marked for a rebuild, because of RAFT REBUILD or because its data directory lacks \
         acknowledged entries: restart it (systemd does so automatically) to resync from the other nodes"
    )]
    Rebuild,
    /// The log holds what this version can't read.
    #[error(transparent)]
    Unreadable(#[from] UnreadableEntry),
    /// The operating system refused something.
    #[error("{what}: {error}")]
    System {
        /// What was asked for.
        what: &'static str,
        /// What it said.
        error: std::io::Error,
    },
}

/// Runs a node until `stop`, or until it can't go on. Requests that come while the data folder is read are
/// answered LOADING.
///
/// # Errors
/// Why it can't go on.
pub async fn run(
    options: Options,
    listener: TcpListener,
    queue: Queue,
    stop: CancellationToken,
    counters: impl FnOnce(Arc<Transport>),
) -> Result<(), NodeError> {
    run_with(options, Settings::default(), listener, queue, stop, counters).await
}

/// Like [`run`], with further settings.
///
/// # Errors
/// The reason why the node had to stop.
pub async fn run_with(
    mut options: Options,
    settings: Settings,
    listener: TcpListener,
    mut queue: Queue,
    stop: CancellationToken,
    counters: impl FnOnce(Arc<Transport>),
) -> Result<(), NodeError> {
    let archive = Archive::new(RealFs, &options.storage, options.machine.min_free_space_bytes);
    let (loaded, history) = tokio::select! {
        loaded = load(options.storage, options.membership, archive.clone(), &mut queue) => loaded?,
        () = stop.cancelled() => return Ok(()),
    };
    let (mut storage, identity) = (loaded.storage, loaded.identity);
    (options.machine.cluster_id, options.machine.incarnation) = (identity.cluster_id, identity.incarnation);
    storage.set_reserve(options.machine.min_free_space_bytes);
    options.raft.seed = random_u64()?;
    options.transport.cluster_id = identity.cluster_id;
    options.transport.incarnation = identity.incarnation;
    let clock = Clock::start();
    let raft = Raft::new(options.raft, loaded.recovered, clock.now().ticks);
    let restored = Founding::new(identity.cluster_id, &loaded.store).restored(&raft);
    let members = Members::of(&raft, raft.membership().clone()).with_restored(restored);
    let (transport, events) = Transport::start(options.transport, listener, members, random_u64()?);
    let transport = Arc::new(transport);
    counters(Arc::clone(&transport));
    let (snapshots, snapshot_events) =
        SnapshotThreads::start(storage.snapshots(), archive).map_err(no_thread)?;
    let (disk, done) = Disk::start(storage, snapshots.remover()).map_err(no_thread)?;
    disk.give(Job::MeasureFreeSpace);
    let mut driver = Driver {
        machine: Machine::new(options.machine, raft, loaded.store, clock.now())
            .with_history(history)
            .with_settings(settings)
            .measured_in(Arc::clone(&queue.stages)),
        links: Links {
            clock,
            transport,
            disk,
            snapshots,
        },
        turns: Turns::new(Arc::clone(&queue.pressure)),
        events,
        queue,
        done,
        snapshot_events,
        pulse: options.pulse,
        next_pulse: Instant::now(),
        alarm: Box::pin(tokio::time::sleep(Duration::ZERO)),
    };
    let mut inputs = Inputs::default();
    let result = driver.run(&mut inputs, stop).await;
    driver.machine.stop(&mut driver.links);
    refuse_all(inputs.submissions, &mut driver.queue).await;
    driver.links.transport.shutdown().await;
    stop_threads(driver.links).await;
    result
}

/// Waits for the threads, but not for good: a disk may hang, and this thread has clients to close.
async fn stop_threads(links: Links) {
    const STOP_MAX: Duration = Duration::from_secs(3);
    let Links { disk, snapshots, .. } = links;
    let stopped = tokio::task::spawn_blocking(move || {
        disk.stop();
        snapshots.stop();
    });
    if tokio::time::timeout(STOP_MAX, stopped).await.is_err() {
        tracing::error!("pending disk writes did not finish within {STOP_MAX:?}; stopping without them");
    }
}

fn no_thread(error: std::io::Error) -> NodeError {
    let what = "start a thread";
    NodeError::System { what, error }
}

/// What a node starts from.
#[derive(Debug)]
pub struct Loaded<F: Fs = RealFs> {
    /// The data folder.
    pub storage: Storage<F>,
    /// Whose it is.
    pub identity: storage::Identity,
    /// What the core starts from.
    pub recovered: raft::Recovered,
    /// The state that the snapshot holds.
    pub store: Store,
}

/// A leader knows its own data folder, which then needs no entry of its own in the log.
fn bind_own(first: &mut Membership, own: NodeId, incarnation: u64) {
    if first.addresses.contains_key(&own) {
        first.incarnations.insert(own, incarnation);
    }
}

/// Opens the data folder on a thread of its own, for a long log and a large snapshot take a while to read.
async fn load(
    storage: storage::Options,
    membership: Membership,
    archive: Archive,
    queue: &mut Queue,
) -> Result<(Loaded, History), NodeError> {
    let incarnation = random_u64()?;
    let open = move || {
        let loaded = open(RealFs, &storage, incarnation, membership)?;
        let history = archive.load(&loaded.store);
        Ok((loaded, history))
    };
    let mut opening = tokio::task::spawn_blocking(open);
    loop {
        tokio::select! {
            opened = &mut opening => {
                let opened = opened.map_err(|error| NodeError::System {
                    what: "read the data directory",
                    error: std::io::Error::other(error),
                })?;
                return opened;
            }
            Some(submission) = queue.recv_tasks() => answer_loading(submission),
        }
    }
}

/// Reads what there is. `membership` is that of the configuration, which counts as long as nothing else does.
///
/// # Errors
/// [`NodeError::Open`], [`NodeError::Snapshot`].
pub fn open<F: Fs>(
    fs: F,
    options: &storage::Options,
    incarnation: u64,
    mut membership: Membership,
) -> Result<Loaded<F>, NodeError> {
    let own = options.node_id;
    // Without a majority of others nothing would ever be fetched, and the damage is all there is.
    let has_others = |known: Option<&Membership>| known.unwrap_or(&membership).has_quorum_without(own);
    let (mut storage, found) = Storage::open_or_set_aside(fs, options, incarnation, has_others)?;
    tell_of(&found);
    bind_own(&mut membership, own, found.identity.incarnation);
    let mut recovered = raft::Recovered {
        hard_state: found.hard_state,
        membership,
        entries: found.entries,
        recovering: found.recovering,
        incarnation: found.identity.incarnation,
        ..raft::Recovered::default()
    };
    let mut store = Store::new();
    if let Some(snapshot) = found.snapshot {
        let header = snapshot.header().clone();
        recovered.snapshot = header.last;
        if !header.is_seed() {
            recovered.membership = header.membership;
            recovered.membership_index = header.membership_index;
        }
        store = read_snapshot(snapshot)?;
        tracing::info!(last = %header.last, keys = store.len(), "snapshot loaded");
    }
    if let Some(cluster_id) = store.cluster_id() {
        // The snapshot may have it first: after a crash, or in a directory that release 0.1.0 restored.
        let known = storage.set_cluster_id(cluster_id);
        known.map_err(|error| NodeError::Disk(error.to_string()))?;
    }
    Ok(Loaded {
        identity: storage.identity().clone(),
        storage,
        recovered,
        store,
    })
}

/// Logs what is odd about a data folder.
fn tell_of<F: Fs>(found: &storage::Recovered<F>) {
    if let Some(damage) = &found.set_aside {
        tracing::error!(
            %damage,
            "the data directory is corrupt: moving the log and snapshots to its `damaged` subdirectory and \
             resyncing from the other nodes; this node does not vote until that completes; check the disk",
        );
    } else if found.recovering {
        tracing::warn!("this node is resyncing from the other nodes and does not vote until that completes");
    }
    if let Some(torn) = &found.torn {
        tracing::warn!(
            file = %torn.path.display(), offset = torn.offset, bytes = torn.found_bytes,
            "a crash interrupted the last write to the log; it was never acknowledged and is dropped",
        );
    }
    for damage in &found.damaged_snapshots {
        tracing::warn!(
            file = %damage.path.display(), offset = damage.offset, found = damage.found,
            "a snapshot is corrupt; recovered from an older snapshot and the log; check the disk",
        );
    }
}

pub(crate) fn answer_loading(submission: Tasks) {
    let text = "the node is loading its data directory; nothing was done, try again soon";
    refuse(submission, &Error::new(Code::Loading, text));
}

/// What is said of a request that comes when the node ends.
pub fn stopping() -> Error {
    Error::new(Code::ReadOnly, "the node is shutting down; nothing was done")
}

/// The driver has ended: whoever it has not come to is told so, and nobody can ask any more.
async fn refuse_all(submissions: Vec<Tasks>, queue: &mut Queue) {
    let refuse = |submission| refuse(submission, &stopping());
    submissions.into_iter().for_each(refuse);
    queue.submissions.close();
    // Also what another thread is sending just now.
    while let Some(submission) = queue.submissions.recv().await {
        refuse(submission);
    }
}

fn refuse(submission: Tasks, error: &Error) {
    for (ticket, _) in submission.requests {
        let _ = submission.answers.send(Answer {
            ticket,
            outcome: Outcome::Reply(Reply::Error(error.clone())),
            at: Stamp::default(),
        });
    }
}

fn random_u64() -> Result<u64, NodeError> {
    let mut bytes = [0; 8];
    random_bytes(&mut bytes).map_err(|error| NodeError::System {
        what: "get random bytes",
        error,
    })?;
    Ok(u64::from_ne_bytes(bytes))
}

fn random_bytes(bytes: &mut [u8]) -> std::io::Result<()> {
    use std::io::Read;
    std::fs::File::open("/dev/urandom")?.read_exact(bytes)
}

/// What the machine has done for it.
struct Links {
    clock: Clock,
    transport: Arc<Transport>,
    disk: Disk,
    snapshots: SnapshotThreads,
}

impl Host for Links {
    type CallId = CallId;

    fn send(&mut self, envelope: Envelope) {
        // Dropped where there is no room or no connection: Raft sends again.
        self.transport.send(envelope);
    }

    fn persist(&mut self, batch: Batch) {
        self.disk.give(Job::Persist(batch));
    }

    fn send_chunk(&mut self, envelope: Envelope) {
        self.snapshots.send_chunk(envelope);
    }

    fn store_chunk(&mut self, envelope: Envelope) {
        self.snapshots.store_chunk(envelope);
    }

    fn take_snapshot(&mut self, header: SnapshotHeader, view: View) {
        let history = History::new(view.applied());
        self.snapshots.take(header, view, history);
    }

    fn take_snapshot_with_history(&mut self, header: SnapshotHeader, view: View, history: History) {
        self.snapshots.take(header, view, history);
    }

    fn adopt_snapshot(&mut self, committed: Committed, drop_upto: EntryId) {
        self.disk.give(Job::Adopt(committed, drop_upto));
    }

    fn release_spares(&mut self) {
        self.disk.give(Job::ReleaseSpares);
        self.snapshots.remove_history();
    }

    fn measure_free_space(&mut self) {
        self.disk.give(Job::MeasureFreeSpace);
    }

    fn discard(&mut self, garbage: Garbage) {
        if !garbage.is_small() {
            discard(Box::new(garbage));
        }
    }

    fn call(&mut self, to: NodeId, term: Term, sequence: u64, order: Bytes, deadline: Ticks) -> bool {
        self.transport
            .call(to, term, sequence, order, self.clock.instant(deadline))
    }

    fn cancel(&mut self, sequence: u64) {
        self.transport.cancel(sequence);
    }

    fn answer(&mut self, call: CallId, reply: Bytes) {
        if !self.transport.answer(call, reply) {
            // Or the asker would wait for as long as it can. Where the connection is gone, so is this.
            let text = "there was no capacity to send the reply back; the write may have been done";
            let reply = Reply::error(Code::UnknownResult, text);
            self.transport.answer(call, kv::encode_reply(&reply));
        }
    }

    fn tell_state_hash(&mut self, index: Index, hash: u64) {
        self.transport.tell_state_hash(index, hash);
    }

    fn report(&mut self, to: NodeId, report: Report) {
        self.transport.report(to, report);
    }

    fn require_level(&mut self, level: u32) {
        self.transport.require_level(level);
    }

    fn adopt_members(&mut self, members: Members) {
        self.transport.set_members(members);
    }

    fn mark_rebuild(&mut self) {
        self.disk.give(Job::MarkRebuild);
    }

    fn clear_recovering(&mut self) {
        self.disk.give(Job::ClearRecovering);
    }

    fn adopt_cluster_id(&mut self, cluster_id: [u8; 16]) {
        self.transport.set_cluster_id(cluster_id);
        self.disk.give(Job::SetClusterId(cluster_id));
    }

    fn mint_cluster_id(&mut self) -> [u8; 16] {
        let mut bytes = [0; 16];
        if let Err(error) = random_bytes(&mut bytes) {
            // The clock and the address space are not random, but no two clusters start alike.
            tracing::warn!(%error, "failed to get random bytes; deriving the cluster id from the clock");
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            bytes = now.as_nanos().to_be_bytes();
        }
        bytes
    }

    fn stamp(&self) -> Stamp {
        Stamp::now()
    }
}

/// At most so many inputs of a kind in one turn, so that none keeps the others waiting.
const TURN_MAX: usize = 1024;

/// A timer that runs out so late, or a turn that takes so long, shows that this process was held up.
const HELD_UP: Duration = Duration::from_millis(50);

struct Driver {
    machine: Machine<CallId>,
    links: Links,
    events: EventReceiver,
    queue: Queue,
    turns: Turns,
    done: mpsc::UnboundedReceiver<Done>,
    snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent>,
    pulse: Option<Pulse>,
    next_pulse: Instant,
    /// Rings when something is due, or before.
    alarm: Pin<Box<Sleep>>,
}

impl Driver {
    /// Ends when it is told to, or with an error. What it has not come to is in `inputs` then.
    async fn run(&mut self, inputs: &mut Inputs, stop: CancellationToken) -> Result<(), NodeError> {
        let mut more = false;
        while !stop.is_cancelled() {
            if !(more && self.turns.may_stay()) {
                let mut held_up = self.turns.leave();
                if more {
                    tokio::task::yield_now().await;
                } else {
                    held_up = held_up.max(self.wait(inputs, &stop).await);
                }
                if held_up >= HELD_UP {
                    self.catch_up().await;
                }
                self.turns.come_back();
            }
            self.drain(inputs);
            more = self.turn(inputs)?;
        }
        Ok(())
    }

    /// Waits until something has happened or is due. How much too late that was noticed.
    async fn wait(&mut self, inputs: &mut Inputs, stop: &CancellationToken) -> Duration {
        let mut due = self.links.clock.instant(self.machine.deadline());
        if self.pulse.is_some() {
            due = due.min(self.next_pulse);
        }
        // Most deadlines move on with each message. An alarm that rings too early costs a turn now and then, setting it
        // anew each time would cost every turn.
        if self.alarm.is_elapsed() || due < self.alarm.deadline().into_std() {
            self.alarm.as_mut().reset(due.into());
        }
        tokio::select! {
            () = stop.cancelled() => {}
            Some(done) = self.done.recv() => inputs.done.push(done),
            Some(event) = self.snapshot_events.recv() => inputs.snapshots.push(event),
            _ = self.events.recv_notices(&mut inputs.events, TURN_MAX) => {}
            _ = self.queue.submissions.recv_many(&mut inputs.submissions, TURN_MAX) => {}
            () = self.alarm.as_mut() => {}
        }
        due.elapsed()
    }

    /// This process was held up, or stopped. What has arrived meanwhile is in the sockets: it is read before any
    /// timer runs out, so that nobody's answers are taken for silence.
    async fn catch_up(&mut self) {
        const ROUNDS: usize = 3; // for the sockets to be polled, their readers to run, and what those have woken
        for _ in 0..ROUNDS {
            tokio::task::yield_now().await;
        }
    }

    /// Takes what has happened beside what ended the wait.
    fn drain(&mut self, inputs: &mut Inputs) {
        // Other threads send these, and may be interrupted in the middle of it: `try_recv` would wait for them.
        while let Some(done) = self.done.recv().now_or_never() {
            let Some(done) = done else {
                inputs
                    .done
                    .push(Done::Failed("the disk thread has exited".into()));
                break;
            };
            inputs.done.push(done);
        }
        while let Some(Some(event)) = self.snapshot_events.recv().now_or_never() {
            inputs.snapshots.push(event);
        }
        while inputs.events.len() < TURN_MAX
            && let Some(event) = self.events.try_recv_notice()
        {
            inputs.events.push(event);
        }
        let room = TURN_MAX.saturating_sub(inputs.submissions.len());
        let submissions = self.queue.submissions.recv_many(&mut inputs.submissions, room);
        submissions.now_or_never();
    }

    fn turn(&mut self, inputs: &mut Inputs) -> Result<bool, NodeError> {
        self.machine.tick(self.links.clock.now());
        for done in inputs.done.drain(..) {
            match done {
                Done::Persisted { began, ended } => {
                    self.machine.measure_batch(began, ended);
                    self.machine.on_persisted();
                }
                Done::Adopted(last) => inputs.snapshots.push(SnapshotEvent::Adopted(last)),
                Done::FreeSpace(bytes) => self.machine.on_free_space(bytes, &mut self.links),
                Done::FolderGone => self.machine.on_folder_gone(),
                Done::MarkedRebuild => {
                    self.machine.on_rebuild_marked();
                    return Err(NodeError::Rebuild);
                }
                Done::Failed(reason) => return Err(NodeError::Disk(reason)),
            }
        }
        for event in inputs.snapshots.drain(..) {
            if let SnapshotEvent::Received(received) = &event {
                self.links.disk.give(Job::Received(received.committed));
            }
            self.machine.on_snapshot(event, &mut self.links);
        }
        let is_call = |notice: &&Notice| matches!(notice, Notice::Event(Event::Call { .. }));
        let mut asked = inputs.events.iter().filter(is_call).count();
        for notice in inputs.events.drain(..) {
            match notice {
                Notice::Event(event) => self.on_event(event),
                Notice::Release { peer, release } => self.machine.on_release(peer, release),
                Notice::Report { from, report } => self.machine.on_report(from, report),
            }
        }
        for submission in inputs.submissions.drain(..) {
            asked += submission.requests.len();
            self.turns.took(submission.requests.len());
            if submission.asks_for_status() {
                self.queue.publish(self.machine.versions());
            }
            self.machine.submit_tasks(submission, &mut self.links);
        }
        let more = self.machine.work(&mut self.links)?;
        self.turns
            .end(asked, self.machine.pending(), self.machine.options.max_pending);
        let clock_error_ms = self.machine.wall_clock_error_ms();
        self.queue.clock_error_ms.store(clock_error_ms, Ordering::Relaxed);
        self.beat();
        Ok(more)
    }

    fn on_event(&mut self, event: Event) {
        let machine = &mut self.machine;
        match event {
            Event::Connected { peer, incarnation } => machine.on_connected(peer, incarnation),
            Event::Refused { peer, refusal } => machine.on_refused(peer, refusal),
            Event::Disconnected { peer, by_peer } => {
                machine.on_disconnected(peer, by_peer);
                if !self.links.transport.is_connected(peer) {
                    machine.on_unreachable(peer);
                }
            }
            Event::Raft(envelope) => machine.on_message(envelope),
            Event::Call { id, term, command } => machine.on_call(id, term, &command, &mut self.links),
            Event::Answer { token, result } => machine.on_answer(token, result),
            Event::StateHash { from, index, hash } => machine.on_state_hash(from, index, hash),
        }
    }

    fn beat(&mut self) {
        if let Some(pulse) = &mut self.pulse
            && self.next_pulse <= Instant::now()
        {
            (pulse.beat)();
            self.next_pulse = Instant::now() + pulse.interval;
        }
    }
}

/// What has happened since the last turn.
#[derive(Debug, Default)]
struct Inputs {
    done: Vec<Done>,
    snapshots: Vec<SnapshotEvent>,
    events: Vec<Notice>,
    submissions: Vec<Tasks>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Node, Operation, Request, Submission};

    #[tokio::test]
    async fn whoever_the_driver_has_not_come_to_is_answered_when_it_ends() {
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
        refuse_all(vec![submission(1).into()], &mut queue).await;
        for ticket in 1..=2 {
            let answer = inbox.recv().await.unwrap();
            let is_refused =
                matches!(answer.outcome, Outcome::Reply(Reply::Error(error)) if error.code == Code::ReadOnly);
            assert!(answer.ticket == ticket && is_refused);
        }
        assert!(node.submit(submission(3)).is_err() && node.is_stopped());
    }
}
