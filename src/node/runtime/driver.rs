//! The one task that owns Raft and the state machine. It waits for anything to happen, takes all that has
//! happened, lets the [`Replica`] work, and waits again.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use super::handle::{Queue, refuse_all};
use super::io::{Io, stop_threads};
use super::persist::{Done, Job};
use super::pressure::Turns;
use super::{NodeError, Pulse};
use crate::node::api::Tasks;
use crate::node::cluster::wall_clock_error_ms;
use crate::node::context::SnapshotEvent;
use crate::node::replica::Replica;
use crate::transport::{CallId, Event, EventReceiver, Notice};

/// At most so many inputs of a kind in one turn, so that none keeps the others waiting.
const TURN_MAX: usize = 1024;

/// A timer that runs out so late, or a turn that takes so long, shows that this process was held up.
const HELD_UP: Duration = Duration::from_millis(50);

pub struct Driver {
    machine: Replica<CallId>,
    io: Io,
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
    pub fn new(
        machine: Replica<CallId>,
        io: Io,
        queue: Queue,
        events: EventReceiver,
        done: mpsc::UnboundedReceiver<Done>,
        snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent>,
        pulse: Option<Pulse>,
    ) -> Driver {
        Driver {
            machine,
            io,
            turns: Turns::new(Arc::clone(&queue.pressure)),
            events,
            queue,
            done,
            snapshot_events,
            pulse,
            next_pulse: Instant::now(),
            alarm: Box::pin(tokio::time::sleep(Duration::ZERO)),
        }
    }

    /// Runs the event loop, then replies to all pending requests and stops the transport and the threads.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), NodeError> {
        let mut inputs = Inputs::default();
        let result = self.event_loop(&mut inputs, stop).await;
        self.machine.stop(&mut self.io);
        refuse_all(inputs.submissions, &mut self.queue).await;
        self.io.transport.shutdown().await;
        stop_threads(self.io).await;
        result
    }

    /// Ends when it is told to, or with an error. What it has not come to is in `inputs` then.
    async fn event_loop(&mut self, inputs: &mut Inputs, stop: CancellationToken) -> Result<(), NodeError> {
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
        let mut due = self.io.clock.instant(self.machine.deadline());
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
        self.machine.tick(self.io.clock.now());
        for done in inputs.done.drain(..) {
            match done {
                Done::Persisted { began, ended } => {
                    self.machine.measure_batch(began, ended);
                    self.machine.on_persisted();
                }
                Done::Adopted(last) => inputs.snapshots.push(SnapshotEvent::Adopted(last)),
                Done::FreeSpace(bytes) => self.machine.on_free_space(bytes, &mut self.io),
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
                self.io.disk.give(Job::Received(received.committed));
            }
            self.machine.on_snapshot(event, &mut self.io);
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
            self.machine.submit_tasks(submission, &mut self.io);
        }
        let more = self.machine.work(&mut self.io)?;
        self.turns.end(
            asked,
            self.machine.pending(),
            self.machine.context().options.max_pending,
        );
        let clock_error_ms = wall_clock_error_ms(self.machine.context());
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
                if !self.io.transport.is_connected(peer) {
                    machine.on_unreachable(peer);
                }
            }
            Event::Raft(envelope) => machine.on_message(envelope),
            Event::Call { id, term, command } => machine.on_call(id, term, &command, &mut self.io),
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
