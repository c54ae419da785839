//! A run of a slow script on a worker thread.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use super::evaluate::{Services, evaluate};
use super::timer::{Progress, Timer};
use crate::kv::{Code, Error, Evaluation, ScriptAction, Store, Write, err};
use crate::node::context::Context;
use crate::node::memory::{Account, Reservation};
use crate::raft::Ticks;
use crate::script;

static RERUNS: AtomicU64 = AtomicU64::new(0);

/// How often this process has discarded a script's run in order to start it again.
pub(crate) fn script_reruns() -> u64 {
    RERUNS.load(Relaxed)
}

pub(crate) fn count_rerun() {
    RERUNS.fetch_add(1, Relaxed);
}

/// Dropping it interrupts the script.
#[derive(Debug)]
pub(crate) struct Job<T> {
    started: Ticks,
    /// Starts the error at the deadline.
    timeout_prefix: &'static str,
    /// In running time, as is `seen`.
    deadline: Ticks,
    /// No budget counts the parts of the state that a script copies by changing them.
    cutoff_bytes: Option<u64>,
    /// For its heap.
    _memory: Reservation,
    progress: Arc<Progress>,
    /// When it was last polled, and the command that was running.
    seen: (Ticks, Option<u64>),
    result: Arc<Mutex<Option<Result<T, Error>>>>,
}

impl<T: Send + 'static> Job<T> {
    /// Also returns the work for the thread, which ends with `finish`. That gets the states before and after the run.
    pub(crate) fn new(
        cx: &Context,
        store: Store,
        write: Arc<Write>,
        services: Services,
        mut timer: Timer,
        finish: impl FnOnce(Evaluation, &Store, Store) -> T + Send + 'static,
    ) -> (Job<T>, Box<dyn FnOnce() + Send>) {
        timer.execution = cx.execution_budget();
        let (cutoff_bytes, mut memory) = (cx.script_cutoff(), cx.memory.ledger().open(Account::Scripts));
        memory.set(
            cutoff_bytes
                .and(timer.execution)
                .map_or(0, |budget| budget.bytes() as u64),
        );
        let job = Job {
            started: cx.now.ticks,
            timeout_prefix: match write.mutation().first_script().map(|script| script.action) {
                Some(ScriptAction::LoadLibrary(_)) => "FUNCTION LOAD timeout: ",
                _ => "",
            },
            deadline: cx.running_time().after(time_limit_ms(cx)),
            cutoff_bytes,
            _memory: memory,
            progress: Arc::default(),
            seen: (cx.running_time(), None),
            result: Arc::default(),
        };
        let (mut timer, slot) = (timer.until(Arc::clone(&job.progress)), Arc::clone(&job.result));
        let work = Box::new(move || {
            let mut after = store.clone();
            let result =
                run(&mut after, &write, &services, &mut timer).map(|result| finish(result, &store, after));
            if let Ok(mut slot) = slot.lock() {
                *slot = Some(result);
            }
        });
        (job, work)
    }

    pub(crate) fn elapsed_ms(&self, cx: &Context) -> u64 {
        cx.now.ticks.since(self.started)
    }

    /// Returns the script's result once it has finished, or an error once it has exceeded a limit.
    pub(crate) fn poll(&mut self, cx: &Context) -> Option<Result<T, Error>> {
        if let Some(result) = self.result.try_lock().ok().and_then(|mut result| result.take()) {
            return Some(result);
        }
        if self.cutoff_bytes.is_some() && cx.memory.used_bytes() > self.cutoff_bytes {
            let text =
                "the script needs more than is free of limits.max_resident_memory; nothing was written";
            return Some(Err(Error::new(Code::Oom, text)));
        }
        if cx.stall_max_ms() == 0 {
            self.excuse_slow_command(cx.running_time());
        }
        (self.deadline <= cx.running_time()).then(|| {
            Err(err(format!(
                "{}the script exceeded the time limit of {} ms, {}; nothing was written",
                self.timeout_prefix,
                time_limit_ms(cx),
                match cx.execution_time_ms() {
                    Some(_) => "limits.max_execution_time",
                    None => "a quarter of limits.request_timeout",
                }
            )))
        })
    }

    /// Under a short limit, the time of a command that spans several polls does not count, so that a script can trim or
    /// store whatever a single command can. The request's timeout bounds that time.
    fn excuse_slow_command(&mut self, now: Ticks) {
        let command = self.progress.command();
        let (seen_at, seen_command) = std::mem::replace(&mut self.seen, (now, command));
        if command.is_some() && command == seen_command {
            self.deadline = self.deadline.after(now.since(seen_at));
        }
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.progress.cancel();
    }
}

fn run(
    store: &mut Store,
    write: &Write,
    services: &Services,
    timer: &mut Timer,
) -> Result<Evaluation, Error> {
    let Some(budget) = timer.execution else {
        return evaluate(store, write, services, timer);
    };
    let decoded = write.finish_decoding(budget)?;
    let result = evaluate(store, decoded.as_ref().unwrap_or(write), services, timer);
    result.map_err(|error| match error.text.split_once(';') {
        Some((limit, _)) if script::is_size_limit(&error) => budget.exceeded(limit),
        _ => error,
    })
}

fn time_limit_ms(cx: &Context) -> u64 {
    cx.execution_time_ms().unwrap_or(cx.timely_ms())
}

pub(crate) fn killed(write: &Write) -> Error {
    let is_function = write
        .mutation()
        .first_script()
        .is_some_and(|script| script.function.is_some());
    let command = if is_function { "FUNCTION" } else { "SCRIPT" };
    err(format!(
        "Script killed by user with {command} KILL; nothing was written"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_within_one_command_extends_the_deadline() {
        let mut job = Job::<()> {
            started: Ticks(0),
            timeout_prefix: "",
            deadline: Ticks(1000),
            cutoff_bytes: None,
            _memory: Arc::<crate::node::Ledger>::default().open(Account::Scripts),
            progress: Arc::default(),
            seen: (Ticks(0), None),
            result: Arc::default(),
        };
        let timer = Timer::new(0, Default::default(), Default::default(), 0).until(Arc::clone(&job.progress));
        job.excuse_slow_command(Ticks(100));
        timer.command(|| job.excuse_slow_command(Ticks(200)));
        timer.command(|| [300, 700].map(|at| job.excuse_slow_command(Ticks(at))));
        job.excuse_slow_command(Ticks(900));
        assert_eq!(job.deadline, Ticks(1400));
    }
}
