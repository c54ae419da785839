//! The client layer of one process: the production `Service` and connections, on a Tokio runtime of their own.
//!
//! The runtime's clock is paused. [`Frontend::run`] sets it to the node's monotonic clock, and runs the tasks until all
//! of them wait. Dropping the frontend drops them, as a crash does.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use raftline::unstable;
use raftline::unstable::client::{Ends, Options, Service};
use raftline::unstable::node::{Node, Queue};
use tokio::runtime::{Builder, Runtime, RuntimeMetrics};
use tokio::task::JoinHandle;
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::simulator::socket::{Program, Socket};

/// How long a server that is stopping waits for its clients.
const DRAIN_MAX: Duration = Duration::from_millis(1500);

pub struct Frontend {
    runtime: Runtime,
    metrics: RuntimeMetrics,
    hooks: Arc<Hooks>,
    pub service: Arc<Service>,
    pub node: Node,
    pub queue: Queue,
    connections: TaskTracker,
    shutdown: CancellationToken,
    stop: Option<JoinHandle<()>>,
    /// The reading of the runtime's clock, and that of the node's at the same time.
    clock: (Instant, u64),
}

/// What the runtime tells its owner.
struct Hooks {
    is_idle: AtomicBool,
    owner: AtomicWaker,
    has_new_thread: AtomicBool,
    /// A thread for blocking work waits here before it starts and when it ends, so it never runs beside a task.
    turns: Barrier,
}

impl Frontend {
    pub fn start(options: Options, queue_max: usize, clock_us: u64, seed: u64) -> Frontend {
        let hooks = Arc::new(Hooks {
            is_idle: AtomicBool::new(false),
            owner: AtomicWaker::new(),
            has_new_thread: AtomicBool::new(false),
            turns: Barrier::new(2),
        });
        let (runtime, (node, queue)) = (paused_runtime(&hooks), Node::channel(queue_max));
        let context = runtime.enter();
        let (service, now) = (unstable::service(node.clone(), options, seed), Instant::now());
        drop(context);
        Frontend {
            metrics: runtime.metrics(),
            runtime,
            hooks,
            service,
            node,
            queue,
            connections: TaskTracker::new(),
            shutdown: CancellationToken::new(),
            stop: None,
            clock: (now, clock_us),
        }
    }

    pub fn accept(&self, socket: Socket<impl Program + Send + 'static>) {
        let ends = Ends {
            client: "simulation".into(),
            local: String::new(),
        };
        let (service, shutdown) = (Arc::clone(&self.service), self.shutdown.clone());
        let serving = unstable::serve_stream(service, socket, Socket::send_queue, ends, shutdown);
        self.connections.spawn_on(serving, self.runtime.handle());
    }

    /// Whether a task has been woken since the last run.
    pub fn is_woken(&self) -> bool {
        self.metrics.global_queue_depth() > 0
    }

    /// Whether any task exists, and so may have a timer.
    pub fn has_tasks(&self) -> bool {
        self.metrics.num_alive_tasks() > 0
    }

    /// Runs the tasks, at this reading of the node's clock, until all of them wait.
    pub fn run(&mut self, clock_us: u64) {
        let mut step = Duration::from_micros(clock_us - self.clock.1);
        self.clock = (self.clock.0 + step, clock_us);
        loop {
            let now = self.runtime.block_on(async {
                time::advance(std::mem::take(&mut step)).await;
                self.hooks.until_idle().await;
                Instant::now()
            });
            assert_eq!(now, self.clock.0, "the runtime has advanced its own clock");
            if !self.hooks.finish_blocking_work() {
                return;
            }
        }
    }

    /// Begins a graceful stop: a leader transfers its leadership, and then the connections end.
    pub fn begin_to_stop(&mut self) {
        let (connections, service) = (self.connections.clone(), Arc::clone(&self.service));
        let (node, shutdown) = (self.node.clone(), self.shutdown.clone());
        let stop = async move {
            unstable::withdraw(&node).await;
            shutdown.cancel();
            connections.close();
            let drained = async {
                connections.wait().await;
                unstable::finish_serving(&service).await;
            };
            _ = time::timeout(DRAIN_MAX, drained).await;
        };
        self.stop.get_or_insert_with(|| self.runtime.spawn(stop));
    }

    pub fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    pub fn is_listening(&self) -> bool {
        !self.shutdown.is_cancelled()
    }

    /// Whether the connections have ended, so that the engine may stop.
    pub fn has_stopped(&self) -> bool {
        self.stop.as_ref().is_some_and(JoinHandle::is_finished)
    }
}

impl Drop for Frontend {
    /// After a failed check, the runtime would wait for its thread for ever.
    fn drop(&mut self) {
        self.hooks.finish_blocking_work();
    }
}

impl Hooks {
    /// Completes when the runtime is about to park. Waking the owner then keeps it from advancing to the next timer.
    async fn until_idle(&self) {
        self.is_idle.store(false, SeqCst);
        poll_fn(|cx| match self.is_idle.load(SeqCst) {
            true => Poll::Ready(()),
            false => {
                self.owner.register(cx.waker());
                Poll::Pending
            }
        })
        .await;
    }

    /// Returns whether there was any.
    fn finish_blocking_work(&self) -> bool {
        let has_thread = self.has_new_thread.swap(false, SeqCst);
        if has_thread {
            self.turns.wait();
            self.turns.wait();
        }
        has_thread
    }
}

fn paused_runtime(hooks: &Arc<Hooks>) -> Runtime {
    let [parked, named, started, stopped] = std::array::from_fn(|_| Arc::clone(hooks));
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .on_thread_park(move || {
            parked.is_idle.store(true, SeqCst);
            parked.owner.wake();
        })
        // The thread ends with its work, so all further work needs a new one. Only this hook runs before
        // `spawn_blocking` returns.
        .max_blocking_threads(1)
        .thread_keep_alive(Duration::ZERO)
        .thread_name_fn(move || {
            named.has_new_thread.store(true, SeqCst);
            "blocking".into()
        })
        .on_thread_start(move || _ = started.turns.wait())
        .on_thread_stop(move || _ = stopped.turns.wait())
        .build()
        .expect("a runtime without I/O")
}
