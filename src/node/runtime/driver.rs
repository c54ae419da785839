//! The event loop: waits for inputs, and passes them to the [`Engine`].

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

use super::faults::FaultInjector;
use super::handle::{INPUTS_MAX, Queue};
use super::io::{Io, stop_threads};
use super::memory::{MemoryGauge, MemoryLimit};
use super::peer_password::may_create_secret;
use super::thread_share::ThreadShare;
use super::{NodeError, Pulse};
use crate::node::context::SnapshotEvent;
use crate::node::engine::{Done, Engine, Exit, Inputs};
use crate::transport::{EventReceiver, StoredSecret};

/// A timer this late, or an iteration this long, shows that the process was stalled.
const STALL: Duration = Duration::from_millis(50);

pub(crate) struct Driver {
    engine: Engine,
    io: Io,
    events: EventReceiver,
    queue: Queue,
    share: ThreadShare,
    done: mpsc::UnboundedReceiver<Done>,
    snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent>,
    pulse: Option<Pulse>,
    next_pulse: Instant,
    faults: Option<FaultInjector>,
    /// Until this node has first led a cluster that needs the secret.
    stored_secret: Option<Arc<StoredSecret>>,
    memory: Option<MemoryGauge>,
    /// Fires at the next deadline, or earlier.
    timer: Pin<Box<Sleep>>,
}

impl Driver {
    pub(crate) fn new(
        engine: Engine,
        io: Io,
        queue: Queue,
        events: EventReceiver,
        done: mpsc::UnboundedReceiver<Done>,
        snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent>,
        pulse: Option<Pulse>,
    ) -> Driver {
        Driver {
            faults: FaultInjector::start(engine.replica().context()),
            memory: None,
            stored_secret: None,
            engine,
            io,
            share: ThreadShare::new(Arc::clone(&queue.shared.pressure)),
            events,
            queue,
            done,
            snapshot_events,
            pulse,
            next_pulse: Instant::now(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
        }
    }

    pub(crate) fn with_memory_limit(self, limit: Option<MemoryLimit>) -> Driver {
        let memory = limit.and_then(MemoryGauge::open);
        Driver { memory, ..self }
    }

    pub(crate) fn with_secret(self, stored_secret: Option<Arc<StoredSecret>>) -> Driver {
        Driver {
            stored_secret,
            ..self
        }
    }

    /// Runs the event loop, then replies to all pending requests and stops the transport and the threads.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), NodeError> {
        let mut inputs = Inputs::default();
        let mut result = self.event_loop(&mut inputs, stop).await;
        if result.is_ok() {
            result = self.settle_files(&mut inputs).await;
        }
        self.engine.stop(&mut self.io);
        self.queue.reject_all(&mut inputs).await;
        self.io.transport.shutdown().await;
        self.queue
            .process
            .awaits_only_threads
            .store(result.is_ok(), Ordering::Relaxed);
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
        }
        Ok(())
    }

    /// Waits for an input or a deadline. Returns how late it woke up.
    async fn wait(&mut self, inputs: &mut Inputs, stop: &CancellationToken) -> Duration {
        let mut due = self.io.clock.instant(self.engine.idle());
        if self.pulse.is_some() {
            due = due.min(self.next_pulse);
        }
        if let Some(held) = self.faults.as_ref().and_then(FaultInjector::deadline) {
            due = due.min(self.io.clock.instant(held));
        }
        // Most deadlines move with each message. An occasional early wake-up is cheaper than resetting every time.
        if self.timer.is_elapsed() || due < self.timer.deadline().into_std() {
            self.timer.as_mut().reset(due.into());
        }
        let join = async { self.io.joins.as_mut()?.next().await };
        tokio::select! {
            () = stop.cancelled() => {}
            Some(done) = self.done.recv() => inputs.done.push(done),
            Some(event) = self.snapshot_events.recv() => inputs.snapshots.push(event),
            _ = self.events.recv_many(&mut inputs.events, INPUTS_MAX) => {}
            _ = self.queue.submissions.recv_many(&mut inputs.submissions, INPUTS_MAX) => {}
            Some(input) = join => inputs.joins.push(input),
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
            && let Some(event) = self.events.try_recv()
        {
            inputs.events.push(event);
        }
        if let Some(joins) = &mut self.io.joins {
            joins.drain(&mut inputs.joins);
        }
        self.queue.drain(inputs);
    }

    /// Returns whether there is more to do.
    fn iterate(&mut self, inputs: &mut Inputs) -> Result<bool, NodeError> {
        let (now, cx) = (self.io.clock.now(), self.engine.replica().context());
        inputs.memory = self.memory.as_mut().and_then(|gauge| {
            let bytes = gauge.measure_if_due(now.ticks, cx.store.applied(), &cx.memory)?;
            Some((bytes, gauge.memory.limit))
        });
        let is_measured = inputs.memory.is_some();
        let more = self
            .engine
            .step(now, inputs, &mut self.io)
            .map_err(|exit| match exit {
                Exit::Disk(reason) => NodeError::Disk(reason),
                Exit::Rebuild => NodeError::Rebuild,
                Exit::Unreadable(entry) => entry.into(),
            })?;
        self.beat();
        let cx = self.engine.replica().context();
        if let Some(secret) = self.stored_secret.take_if(|_| may_create_secret(cx)) {
            tokio::spawn(secret.create());
        }
        Ok(self.manage_memory(is_measured) || more)
    }

    /// Returns whether it has run a step of a defragmentation, which needs another iteration.
    fn manage_memory(&mut self, is_measured: bool) -> bool {
        let Some(gauge) = &mut self.memory else {
            return false;
        };
        if is_measured {
            let (replica, cx) = (self.engine.replica(), self.engine.replica().context());
            if !replica.is_writing_snapshot() {
                gauge.defragment_if_due(cx.now.ticks, cx.raft.snapshot().last.index, &cx.memory);
            }
            // Freeing a small state before another is built would gain nothing.
            let fits_only_one = cx.memory.is_tight() && cx.memory.is_significant(cx.store.footprint());
            self.io.snapshots.receive_to_disk(fits_only_one);
        }
        let mut has_run = false;
        gauge.advance(|pass| {
            has_run = true;
            self.engine.defragment(pass, &mut self.io)
        });
        has_run
    }

    fn beat(&mut self) {
        if let Some(pulse) = &mut self.pulse
            && self.next_pulse <= Instant::now()
        {
            if !self.engine.replica().hangs() {
                (pulse.beat)();
            }
            self.next_pulse = Instant::now() + pulse.interval;
        }
    }
}
