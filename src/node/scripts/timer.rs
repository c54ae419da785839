//! A script's clock, and the limits of one run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rustix::time::{ClockId, clock_gettime};

use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::{Error, ExecutionBudget, err};
use crate::node::api::Stamp;
use crate::node::feeds::Audience;
use crate::script::Budget;

/// How long a script may run on the event loop. No further script starts in an iteration that has used this much.
const SLICE_MICROS: u64 = 4000;

/// A slice that has lasted this long counts only processor time from then on, so that a busy machine does not make
/// short scripts start again. Reading that clock takes a system call.
const WALL_MICROS: u64 = 1000;

/// A slice ends after this time, however little of it the thread has run.
const WALL_MAX_MICROS: u64 = 20_000;

/// How much longer a slice may take to compile or load code. It suffices to load the bytecode of the longest script.
const PREPARATION_MICROS: u64 = 25_000;

/// A few milliseconds of Lua. If the host has no clock, as in the simulator, this is what ends a slice.
const SLICE_STEPS: u64 = 500_000;

/// One instruction on a long string cannot be interrupted, so a slice gets little memory.
const SLICE_MEMORY_BYTES: usize = 2 << 20;

/// On the worker, the time limit ends a script.
const WORKER_STEPS: u64 = u64::MAX;

/// The event loop replies to a script that it stops without waiting for the worker, which therefore checks less often.
const WORKER_CHECK_INTERVAL: u32 = 32;

/// The processor time for the top level of a library in `FUNCTION LOAD`. Redis allows as long.
const LOAD_MICROS: u64 = 500_000;

/// The latest reply to `TIME`, in log time. Rate limiters use the microseconds as unique members of a sorted set, so
/// the replies of a leader strictly increase.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestTime(Arc<AtomicU64>);

/// What the scheduler shares with a run on the worker thread.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    is_cancelled: AtomicBool,
    /// Incremented before and after each command.
    commands: AtomicU64,
}

impl Progress {
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Identifies the command that is running, if any.
    pub(crate) fn command(&self) -> Option<u64> {
        Some(self.commands.load(Relaxed)).filter(|count| count % 2 == 1)
    }
}

/// The time that one queue of scripts has taken in this iteration. Each queue has its own, so that none can starve.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    micros: u64,
}

impl Usage {
    /// Whether it is less than this many slices.
    pub(crate) fn is_below(&self, slices: u64) -> bool {
        self.micros < slices * SLICE_MICROS
    }

    pub(crate) fn add(&mut self, timer: &Timer) {
        self.micros += timer.elapsed_micros();
    }

    /// Counts a whole slice, however short the run was.
    pub(crate) fn add_slice(&mut self) {
        self.micros += SLICE_MICROS;
    }
}

/// Measures one run of a script.
#[derive(Debug)]
pub(crate) struct Timer {
    /// The log time of the script's entry.
    time_ms: u64,
    /// The log time at the start, for `TIME`.
    clock_ms: u64,
    latest: LatestTime,
    started: Stamp,
    /// The time until the first poll, in which an interpreter may have been created. It is not part of the slice.
    setup_micros: Option<u64>,
    /// The time spent on compiling and loading code, and the start of such work while it lasts.
    preparation_micros: u64,
    preparing_since: Option<u64>,
    /// The thread's processor time when the slice was first seen to exceed [`WALL_MICROS`], less the preparation.
    cpu_mark_micros: Option<u64>,
    /// While `FUNCTION LOAD` runs, the thread's processor time at its start, or when it had compiled the code.
    loading_since: Option<u64>,
    /// The work that the commands of a slice may do.
    slice_work: u64,
    /// Without this, the run is a slice and ends after [`SLICE_MICROS`].
    progress: Option<Arc<Progress>>,
    /// The memory for what the commands store, if the process has a limit.
    pub allocation_bytes: Option<u64>,
    /// Only a run on the worker has it.
    pub execution: Option<ExecutionBudget>,
    /// Unless it is 0, the run fails if it reads a key that is due at this log time.
    pub due_ms: u64,
    /// Whose subscribers `PUBLISH` counts.
    pub(crate) audience: Audience,
}

impl Timer {
    pub(crate) fn new(time_ms: u64, latest: LatestTime, started: Stamp, slice_work: u64) -> Timer {
        Timer {
            time_ms,
            clock_ms: time_ms,
            latest,
            started,
            setup_micros: None,
            preparation_micros: 0,
            preparing_since: None,
            cpu_mark_micros: None,
            loading_since: None,
            slice_work,
            progress: None,
            allocation_bytes: None,
            execution: None,
            due_ms: 0,
            audience: Audience::Own,
        }
    }

    /// Runs the commands at another log time than the one that `TIME` reports.
    pub(crate) fn at(self, time_ms: u64) -> Timer {
        Timer { time_ms, ..self }
    }

    /// Lets the script run until it is cancelled.
    pub(crate) fn until(self, progress: Arc<Progress>) -> Timer {
        Timer {
            progress: Some(progress),
            ..self
        }
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    fn elapsed_micros(&self) -> u64 {
        self.started.elapsed_micros().unwrap_or(0)
    }

    /// Log time for `TIME`.
    pub(crate) fn now_micros(&self) -> u64 {
        let now = self
            .clock_ms
            .saturating_mul(1000)
            .saturating_add(self.elapsed_micros());
        let now = now.max(self.latest.0.load(Relaxed).saturating_add(1));
        self.latest.0.fetch_max(now, Relaxed);
        now
    }

    /// Whether any work of a slice has polled it.
    pub(crate) fn was_polled(&self) -> bool {
        self.setup_micros.is_some()
    }

    pub(crate) fn is_slice(&self) -> bool {
        self.progress.is_none()
    }

    pub(crate) fn slice_work(&self) -> Option<u64> {
        self.is_slice().then_some(self.slice_work)
    }

    /// Runs a command, and lets the scheduler see that it does.
    pub(crate) fn command<T>(&self, run: impl FnOnce() -> T) -> T {
        let count = || {
            self.progress
                .as_ref()
                .map(|progress| progress.commands.fetch_add(1, Relaxed))
        };
        count();
        let result = run();
        count();
        result
    }

    pub(crate) fn budget(&self) -> Budget {
        let fixed = Budget::default();
        if self.is_slice() {
            return Budget {
                steps: SLICE_STEPS,
                memory_bytes: SLICE_MEMORY_BYTES,
                buffer_bytes: SLICE_MEMORY_BYTES,
                reply_bytes: EXECUTION_MIN_BYTES,
                ..fixed
            };
        }
        let heap_bytes = self.execution.map(ExecutionBudget::heap_bytes);
        Budget {
            steps: WORKER_STEPS,
            memory_bytes: heap_bytes.unwrap_or(fixed.memory_bytes),
            buffer_bytes: self.execution.map_or(fixed.buffer_bytes, ExecutionBudget::bytes),
            reply_bytes: heap_bytes.unwrap_or(fixed.reply_bytes),
            check_interval: WORKER_CHECK_INTERVAL,
        }
    }

    /// See [`Host::set_preparing`](crate::script::Host::set_preparing).
    pub(crate) fn set_preparing(&mut self, is_preparing: bool) {
        let now = self.elapsed_micros();
        self.setup_micros.get_or_insert(now);
        let since = std::mem::replace(&mut self.preparing_since, is_preparing.then_some(now));
        self.preparation_micros += since.map_or(0, |since| now - since);
        self.set_loading(self.loading_since.is_some());
    }

    /// Starts or ends the limit of [`LOAD_MICROS`].
    pub(crate) fn set_loading(&mut self, is_loading: bool) {
        self.loading_since = is_loading.then(thread_cpu_micros);
    }

    fn has_loaded_too_long(&self) -> bool {
        self.loading_since.is_some_and(|since| {
            self.preparing_since.is_none()
                && self.elapsed_micros() > LOAD_MICROS
                && thread_cpu_micros() > since + LOAD_MICROS
        })
    }

    fn has_used_slice(&mut self) -> bool {
        let now = self.elapsed_micros();
        let preparation = self.preparation_micros + self.preparing_since.map_or(0, |since| now - since);
        let excused = preparation.min(PREPARATION_MICROS);
        let wall = now.saturating_sub(*self.setup_micros.get_or_insert(now) + excused);
        if wall < self.cpu_mark_micros.map_or(WALL_MICROS, |_| SLICE_MICROS) {
            return false;
        }
        let cpu = thread_cpu_micros().saturating_sub(excused);
        cpu >= *self.cpu_mark_micros.get_or_insert(cpu) + SLICE_MICROS - WALL_MICROS
            || wall >= WALL_MAX_MICROS
    }

    /// Fails if the run must end. No client sees an interruption: the scheduler repeats the run, or has replied.
    pub(crate) fn poll(&mut self) -> Result<(), Error> {
        let must_end = match &self.progress {
            Some(progress) => progress.is_cancelled.load(Relaxed),
            None => self.has_used_slice(),
        };
        if must_end {
            Err(err("the script was interrupted"))
        } else if self.has_loaded_too_long() {
            Err(err(format!(
                "FUNCTION LOAD timeout: the library ran for over {} ms; nothing was written",
                LOAD_MICROS / 1000
            )))
        } else {
            Ok(())
        }
    }
}

fn thread_cpu_micros() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}
