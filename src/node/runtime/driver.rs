//! The event loop: waits for inputs, passes them all to the [`Replica`], and lets it work.

mod files;
mod reload;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use super::commit_schedule::CommitSchedule;
use super::faults::FaultInjector;
use super::handle::{Queue, reject_all};
use super::io::{Io, stop_threads};
use super::joining::{JoinInput, JoinIo};
use super::memory::{MemoryGauge, MemoryLimit};
use super::peer_password::may_create_secret;
use super::persist::{Done, Job};
use super::pressure::ThreadShare;
use super::shards::OwnRecord;
use super::{NodeError, Pulse};
use crate::base::lock;
use crate::kv::{FeatureLevel, Shard, StoredUsers};
use crate::node::api::Tasks;
use crate::node::cluster::{lacks_level, wall_clock_error_ms};
use crate::node::context::{CENSUS, SnapshotEvent};
use crate::node::replica::Replica;
use crate::raft::{Message, Ticks};
use crate::transport::{CallId, Event, EventReceiver, Notice, StoredSecret};

/// The maximum number of inputs of one kind per iteration, so that no kind starves the others.
const INPUTS_MAX: usize = 1024;

/// A timer this late, or an iteration this long, shows that the process was stalled.
const STALL: Duration = Duration::from_millis(50);

pub struct Driver {
    replica: Replica<CallId>,
    io: Io,
    events: EventReceiver,
    queue: Queue,
    share: ThreadShare,
    done: mpsc::UnboundedReceiver<Done>,
    snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent>,
    pulse: Option<Pulse>,
    next_pulse: Instant,
    faults: Option<FaultInjector>,
    joins: Option<JoinIo>,
    /// Until this node has first led a cluster that needs the secret.
    stored_secret: Option<Arc<StoredSecret>>,
    memory: Option<MemoryGauge>,
    commit_mark: CommitSchedule,
    /// The users that were last published.
    users: Arc<StoredUsers>,
    own_record: OwnRecord,
    /// Fires at the next deadline, or earlier.
    timer: Pin<Box<Sleep>>,
    /// The replica's deadline, if the driver has waited since the last iteration.
    idle_until: Option<Ticks>,
}

impl Driver {
    pub fn new(
        replica: Replica<CallId>,
        io: Io,
        queue: Queue,
        events: EventReceiver,
        done: mpsc::UnboundedReceiver<Done>,
        snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent>,
        pulse: Option<Pulse>,
    ) -> Driver {
        Driver {
            faults: FaultInjector::start(replica.context()),
            memory: None,
            joins: None,
            stored_secret: None,
            commit_mark: CommitSchedule::default(),
            users: Arc::default(),
            own_record: OwnRecord::default(),
            replica,
            io,
            share: ThreadShare::new(Arc::clone(&queue.shared.pressure)),
            events,
            queue,
            done,
            snapshot_events,
            pulse,
            next_pulse: Instant::now(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            idle_until: None,
        }
    }

    pub fn with_memory_limit(self, limit: Option<MemoryLimit>) -> Driver {
        let memory = limit.and_then(MemoryGauge::open);
        Driver { memory, ..self }
    }

    pub fn with_peers(self, joins: Option<JoinIo>, stored_secret: Option<Arc<StoredSecret>>) -> Driver {
        Driver {
            joins,
            stored_secret,
            ..self
        }
    }

    /// Runs the event loop, then replies to all pending requests and stops the transport and the threads.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), NodeError> {
        let mut inputs = Inputs::default();
        let mut result = self.event_loop(&mut inputs, stop).await;
        if result.is_ok() {
            result = self.settle_files(&mut inputs).await;
        }
        if let Some(last) = self.commit_mark.take(self.replica.context()) {
            self.io.disk.submit(Job::MarkCommitted(last));
        }
        self.replica.stop(&mut self.io);
        reject_all(inputs.submissions, &mut self.queue).await;
        self.io.transport.shutdown().await;
        stop_threads(self.io).await;
        result
    }

    /// Runs until `stop` or an error. Unprocessed inputs remain in `inputs`.
    async fn event_loop(&mut self, inputs: &mut Inputs, stop: CancellationToken) -> Result<(), NodeError> {
        let mut more = false;
        while !stop.is_cancelled() {
            if !(more && self.share.may_continue()) {
                let mut stall = self.share.leave();
                if more {
                    tokio::task::yield_now().await;
                } else {
                    stall = stall.max(self.wait(inputs, &stop).await);
                }
                if stall >= STALL {
                    self.catch_up().await;
                }
                self.share.resume();
            }
            self.drain(inputs);
            if let Some(faults) = &mut self.faults {
                faults.apply(self.io.clock.now().ticks, &mut inputs.events);
            }
            let last_response = self.response_to_last_chunk(inputs);
            more = self.iterate(inputs)?;
            if let Some(response) = last_response {
                self.load_received(response, inputs).await?;
                more = true;
            }
            if let Some(last) = self.commit_mark.take_if_due(self.replica.context()) {
                self.io.disk.submit(Job::MarkCommitted(last));
            }
        }
        Ok(())
    }

    /// Waits for an input or a deadline. Returns how late it woke up.
    async fn wait(&mut self, inputs: &mut Inputs, stop: &CancellationToken) -> Duration {
        let deadline = self.replica.deadline();
        self.idle_until = Some(deadline);
        let mut due = self.io.clock.instant(deadline);
        if self.pulse.is_some() {
            due = due.min(self.next_pulse);
        }
        if let Some(held) = self.faults.as_ref().and_then(FaultInjector::deadline) {
            due = due.min(self.io.clock.instant(held));
        }
        if let Some(mark) = self.commit_mark.deadline(self.replica.context()) {
            due = due.min(self.io.clock.instant(mark));
        }
        // Most deadlines move with each message. An occasional early wake-up is cheaper than resetting every time.
        if self.timer.is_elapsed() || due < self.timer.deadline().into_std() {
            self.timer.as_mut().reset(due.into());
        }
        let join = async { self.joins.as_mut()?.next().await };
        tokio::select! {
            () = stop.cancelled() => {}
            Some(done) = self.done.recv() => inputs.done.push(done),
            Some(event) = self.snapshot_events.recv() => inputs.snapshots.push(event),
            _ = self.events.recv_notices(&mut inputs.events, INPUTS_MAX) => {}
            _ = self.queue.submissions.recv_many(&mut inputs.submissions, INPUTS_MAX) => {}
            Some(input) = join => inputs.join = Some(input),
            () = self.timer.as_mut() => {}
        }
        due.elapsed()
    }

    /// After a stall, reads the sockets before any timer fires, so that buffered responses are not taken for silence.
    async fn catch_up(&mut self) {
        const ROUNDS: usize = 3; // to poll the sockets, run their readers, and run the tasks that those wake
        for _ in 0..ROUNDS {
            tokio::task::yield_now().await;
        }
    }

    /// Collects all other inputs that are ready.
    fn drain(&mut self, inputs: &mut Inputs) {
        // A sending thread may be preempted in the middle of a send, and `try_recv` would wait for it.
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
        while inputs.events.len() < INPUTS_MAX
            && let Some(event) = self.events.try_recv_notice()
        {
            inputs.events.push(event);
        }
        let capacity = INPUTS_MAX.saturating_sub(inputs.submissions.len());
        let submissions = self
            .queue
            .submissions
            .recv_many(&mut inputs.submissions, capacity);
        submissions.now_or_never();
    }

    fn iterate(&mut self, inputs: &mut Inputs) -> Result<bool, NodeError> {
        let now = self.io.clock.now();
        self.replica.tick(now);
        let is_defragmenting = self.manage_memory();
        let is_early = self.idle_until.take().is_some_and(|until| now.ticks < until);
        let only_acknowledges = is_early && inputs.are_acknowledgements();
        let arrived = self.deliver(inputs)?;
        let more = match only_acknowledges {
            true => self.replica.work_on_acknowledgements(&mut self.io)?,
            false => Some(self.replica.work(&mut self.io)?),
        };
        if more.is_some() {
            self.share.end(
                arrived,
                self.replica.pending(),
                self.replica.context().options.max_pending,
            );
            self.update_handles();
            self.beat();
            if let Some(secret) = self
                .stored_secret
                .take_if(|_| may_create_secret(self.replica.context()))
            {
                tokio::spawn(secret.create());
            }
        }
        Ok(more == Some(true) || is_defragmenting)
    }

    /// Passes the inputs to the replica. Returns the number of requests among them.
    fn deliver(&mut self, inputs: &mut Inputs) -> Result<usize, NodeError> {
        for done in inputs.done.drain(..) {
            match done {
                Done::Persisted { began, ended } => {
                    self.replica.measure_batch(began, ended);
                    self.replica.on_persisted();
                }
                Done::Adopted(last) => {
                    self.queue.on_snapshot(last.index.0);
                    inputs.snapshots.push(SnapshotEvent::Adopted(last));
                }
                Done::FreeSpace(bytes) => self.replica.on_free_space(bytes, &mut self.io),
                Done::DiskSize(bytes) => self.replica.on_disk_size(bytes),
                Done::History(extent) => {
                    self.replica.on_history_start(extent.earliest.time_ms);
                    self.queue.publish_history(extent);
                    self.bound_history();
                }
                Done::FilesLost(path) => self.replica.on_files_lost(path),
                Done::NeedsSnapshot => self.replica.on_snapshot_needed(),
                Done::DirectoryGone(reason) => self.replica.on_rewrite_failed(&reason),
                Done::FilesRestored => self.replica.on_files_restored(),
                Done::MarkedRebuild => {
                    self.replica.on_rebuild_marked();
                    return Err(NodeError::Rebuild);
                }
                Done::Failed(reason) => return Err(NodeError::Disk(reason)),
            }
        }
        for event in inputs.snapshots.drain(..) {
            self.on_snapshot(event);
        }
        let is_call = |notice: &&Notice| matches!(notice, Notice::Event(Event::Call { .. }));
        let mut arrived = inputs.events.iter().filter(is_call).count();
        for notice in inputs.events.drain(..) {
            match notice {
                Notice::Event(event) => self.on_event(event),
                Notice::Release { peer, release } => self.replica.on_release(peer, release),
                Notice::Report { from, report } => self.replica.on_report(from, report),
                Notice::ClusterExists => self.replica.on_cluster_exists(),
            }
        }
        if let Some(joins) = &mut self.joins {
            joins.serve(inputs.join.take(), &mut self.replica);
        }
        for submission in inputs.submissions.drain(..) {
            arrived += submission.requests.len();
            self.queue.shared.pressure.taken(submission.requests.len());
            if submission.asks_for_status() {
                self.replica.count_memory();
                self.queue.publish(self.replica.versions());
                self.queue.publish_sizes(&self.replica.context().store);
                self.queue.publish_resources(self.replica.resources());
                self.queue.publish_blocking_keys(self.replica.blocking_keys());
            }
            self.replica.submit_tasks(submission, &mut self.io);
        }
        Ok(arrived)
    }

    fn on_snapshot(&mut self, event: SnapshotEvent) {
        if let SnapshotEvent::Received(received) = &event {
            self.io.disk.submit(Job::Received(received.committed));
        }
        let is_adopted = matches!(event, SnapshotEvent::Adopted(_));
        self.replica.on_snapshot(event, &mut self.io);
        if is_adopted {
            self.on_adopted();
        }
    }

    /// Returns whether there is more to do.
    fn manage_memory(&mut self) -> bool {
        let Some(gauge) = &mut self.memory else {
            return false;
        };
        let cx = self.replica.context();
        if let Some(bytes) = gauge.measure_if_due(cx.now.ticks, cx.store.applied(), &cx.memory) {
            self.replica.record_memory(bytes, gauge.memory.limit);
            let cx = self.replica.context();
            if !self.replica.is_writing_snapshot() {
                gauge.defragment_if_due(cx.now.ticks, cx.raft.snapshot().last.index, &cx.memory);
            }
            // Freeing a small state before another is built would gain nothing.
            let fits_only_one = cx.memory.is_tight() && cx.memory.is_significant(cx.store.footprint());
            self.io.snapshots.receive_to_disk(fits_only_one);
        }
        gauge.advance(|pass| self.replica.defragment(pass, &mut self.io))
    }

    /// Stores what connections read without a request.
    fn update_handles(&mut self) {
        let (shared, replica) = (&self.queue.shared, &self.replica);
        let (error_ms, orders_pipelines) =
            (wall_clock_error_ms(replica.context()), replica.orders_pipelines());
        shared
            .databases
            .store(replica.context().store.databases(), Ordering::Relaxed);
        *lock(&shared.execution_budget) = replica.context().execution_budget();
        let node_entries = replica.context().store.stream_node_entries();
        shared.stream_node_entries.store(node_entries, Ordering::Relaxed);
        let store = &replica.context().store;
        shared.level.store(store.level().0, Ordering::Relaxed);
        let lacks_level_5 = lacks_level(replica.context(), FeatureLevel::V5);
        shared.lacks_level_5.store(lacks_level_5, Ordering::Relaxed);
        let shard = store
            .shard()
            .or_else(|| replica.context().awaited_slots().map(Shard::owning));
        shared
            .shard
            .store(shard.map_or(0, Shard::to_bits), Ordering::Relaxed);
        if !Arc::ptr_eq(&self.users, store.users()) {
            self.users = Arc::clone(store.users());
            shared.users.publish(store);
        }
        if let Some(shard) = store.shard() {
            self.own_record
                .publish(replica.context(), shard, &shared.health_check.directory);
        }
        shared.availability.publish(replica.outlook());
        shared.clock_error_ms.store(error_ms, Ordering::Relaxed);
        shared.orders_pipelines.store(orders_pipelines, Ordering::Relaxed);
    }

    fn on_event(&mut self, event: Event) {
        let replica = &mut self.replica;
        match event {
            Event::Connected { peer, incarnation } => replica.on_connected(peer, incarnation),
            Event::Refused { peer, refusal } => replica.on_refused(peer, refusal),
            Event::Disconnected { peer, by_peer } => {
                replica.on_disconnected(peer, by_peer);
                if !self.io.transport.is_connected(peer) {
                    replica.on_unreachable(peer);
                }
            }
            Event::Raft(envelope) => replica.on_message(envelope),
            Event::Call { id, command, .. } if command.first() == Some(&CENSUS) => {
                self.queue
                    .shared
                    .census
                    .push(id, command.slice(1..), &self.io.transport);
            }
            Event::Call { id, term, command } => replica.on_call(id, term, &command, &mut self.io),
            Event::Answer { token, result } => replica.on_answer(token, result),
            Event::StateHash { from, index, hash } => replica.on_state_hash(from, index, hash),
        }
    }

    fn beat(&mut self) {
        if let Some(pulse) = &mut self.pulse
            && self.next_pulse <= Instant::now()
        {
            if !self.replica.hangs() {
                (pulse.beat)();
            }
            self.next_pulse = Instant::now() + pulse.interval;
        }
    }
}

#[derive(Debug, Default)]
struct Inputs {
    done: Vec<Done>,
    snapshots: Vec<SnapshotEvent>,
    events: Vec<Notice>,
    submissions: Vec<Tasks>,
    join: Option<JoinInput>,
}

impl Inputs {
    /// Whether there are acknowledgements from the disk or from followers, and nothing else.
    fn are_acknowledgements(&self) -> bool {
        let is_response = |notice: &Notice| match notice {
            Notice::Event(Event::Raft(envelope)) => matches!(
                envelope.message,
                Message::AppendEntriesResponse(_) | Message::HeartbeatResponse(_)
            ),
            _ => false,
        };
        self.submissions.is_empty()
            && self.snapshots.is_empty()
            && self.join.is_none()
            && self.done.len() + self.events.len() > 0
            && self
                .done
                .iter()
                .all(|done| matches!(done, Done::Persisted { .. }))
            && self.events.iter().all(is_response)
    }
}
