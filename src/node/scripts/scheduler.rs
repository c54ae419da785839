//! Decides when and on which thread a script runs, and keeps later writes behind it.
//!
//! A script gets a short slice of the event loop. If it needs more, it starts again on the worker thread, while
//! heartbeats and reads continue. Its result is valid only if the log has not grown, so other writes wait here.

use std::sync::{Arc, Mutex};

use super::evaluate::{Services, evaluate, not_busy};
use super::speculation::Speculation;
use super::timer::{LatestTime, Progress, SLICE_MICROS, Timer};
use crate::kv::{Code, Error, Mutation, Reply, ScriptAction, Store, Write, err};
use crate::node::api::scan_cursor::Cursors;
use crate::node::context::{Context, Host};
use crate::node::feeds::Broker;
use crate::node::requests::{ParkedWrites, Proposal, Proposer};
use crate::raft::{EntryId, Ticks};

#[derive(Debug)]
pub struct Scripts<C> {
    queue: ParkedWrites<Proposal<C>>,
    /// The progress of the first write in the queue.
    phase: Phase,
    speculation: Speculation,
    latest_time: LatestTime,
    cursors: Arc<Mutex<Cursors>>,
    /// The time that scripts have taken in this iteration.
    used_micros: u64,
}

#[derive(Debug)]
enum Phase {
    New,
    /// It has exceeded its slice.
    Slow,
    Running(Job),
    Killed,
}

/// A run on the worker thread. Dropping it interrupts the script.
#[derive(Debug)]
struct Job {
    /// The end of the log that the script sees.
    after: EntryId,
    time_ms: u64,
    deadline: Ticks,
    progress: Arc<Progress>,
    /// When the scheduler last looked, and the command that was running.
    seen: (Ticks, Option<u64>),
    result: Arc<Mutex<Option<Result<Write, Error>>>>,
}

/// What becomes of a queued write.
#[derive(Debug)]
pub enum Verdict {
    /// It has no script.
    Append,
    /// These effects are appended in its place, with the log time at which the script ran.
    Replace(Write, u64),
    Reject(Error),
}

impl<C> Scripts<C> {
    pub fn new() -> Self {
        Scripts {
            queue: ParkedWrites::new(),
            phase: Phase::New,
            speculation: Speculation::default(),
            latest_time: LatestTime::default(),
            cursors: Arc::default(),
            used_micros: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether a new write must wait behind earlier ones.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether a new log entry would force the worker to start its script again.
    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(_))
    }

    /// The replica polls for the worker's result.
    pub fn deadline(&self, cx: &Context) -> Option<Ticks> {
        self.is_running().then(|| cx.now.ticks.after(1))
    }

    /// Queues a write, or returns its proposer with an immediate reply.
    #[must_use]
    pub fn push(&mut self, queued: Proposal<C>) -> Option<(Proposer<C>, Reply)> {
        let mutation = queued.write.mutation();
        if matches!(mutation, Mutation::Script(request) if request.action == ScriptAction::Kill) {
            return Some((queued.proposer, self.kill()));
        }
        if !self.queue.has_capacity() {
            return Some((queued.proposer, Reply::Error(busy())));
        }
        self.queue.push_back(queued);
        None
    }

    fn kill(&mut self) -> Reply {
        if matches!(self.phase, Phase::New) {
            return Reply::Error(not_busy());
        }
        self.phase = Phase::Killed;
        Reply::Ok
    }

    /// Removes the first write, and interrupts it if it is running.
    pub fn pop(&mut self) -> Option<Proposal<C>> {
        self.phase = Phase::New;
        self.queue.pop_front()
    }

    /// Removes the first write if it is ready. The leader must append or reject it at once, and repeat the call until
    /// it returns `None`.
    pub fn next(
        &mut self,
        cx: &Context,
        broker: &Broker,
        host: &mut impl Host,
    ) -> Option<(Proposal<C>, Verdict)> {
        self.speculation.discard_if_ahead(cx, host);
        let first = self.queue.front()?;
        let verdict = match self.phase {
            _ if first.deadline <= cx.now.ticks => Verdict::Reject(busy()),
            _ if !first.write.mutation().has_script() => Verdict::Append,
            Phase::New | Phase::Slow => self.start(cx, broker, host)?,
            Phase::Running(_) => self.poll_job(cx)?,
            Phase::Killed => {
                Verdict::Reject(err("Script killed by user with SCRIPT KILL; nothing was written"))
            }
        };
        Some((self.pop()?, verdict))
    }

    /// Runs the first write here, or starts it on the worker. Returns `None` if it has not finished.
    fn start(&mut self, cx: &Context, broker: &Broker, host: &mut impl Host) -> Option<Verdict> {
        let first = self.queue.front().filter(|_| self.used_micros < SLICE_MICROS)?;
        let is_slow = matches!(self.phase, Phase::Slow);
        // However many slow scripts are queued, the writes behind them must have time to commit.
        let needed_ms = cx.options.request_timeout_ms / 3 + if is_slow { time_limit_ms(cx) } else { 0 };
        // Alone in the queue, a short script delays nothing. It may be late because it waited for an election.
        if (is_slow || self.queue.len() > 1) && first.deadline < cx.now.ticks.after(needed_ms) {
            return Some(Verdict::Reject(busy()));
        }
        let new_timer = |started| {
            Timer::new(
                cx.time_ms(),
                self.latest_time.clone(),
                started,
                cx.options.apply_written_bytes,
            )
        };
        let mut timer = new_timer(host.stamp());
        let store = self.speculation.catch_up(cx, &mut timer, host);
        self.used_micros += timer.elapsed_micros();
        let (store, mut timer) = (store?, new_timer(host.stamp()));
        let services = Services {
            broker: broker.clone(),
            cursors: Arc::clone(&self.cursors),
        };
        if is_slow {
            self.phase = Phase::Running(Job::start(
                cx,
                store.clone(),
                Arc::clone(&first.write),
                services,
                timer,
                host,
            ));
            return None;
        }
        let Ok(effects) = evaluate(store, &first.write, &services, &mut timer) else {
            self.speculation.discard_if_ahead(cx, host);
            // The job starts in the next iteration, so that expiry gets its turn between two slow scripts.
            (self.phase, self.used_micros) = (Phase::Slow, SLICE_MICROS);
            return None;
        };
        self.used_micros += timer.elapsed_micros();
        Some(Verdict::Replace(effects, timer.time_ms()))
    }

    fn poll_job(&mut self, cx: &Context) -> Option<Verdict> {
        let Phase::Running(job) = &mut self.phase else {
            return None;
        };
        if job.after != cx.raft.log().last() {
            // The leader has appended an entry of its own, such as a membership.
            self.phase = Phase::Slow;
            return None;
        }
        if let Some(result) = job.result.try_lock().ok().and_then(|mut result| result.take()) {
            return Some(
                result.map_or_else(Verdict::Reject, |effects| Verdict::Replace(effects, job.time_ms)),
            );
        }
        job.excuse_slow_command(cx.now.ticks);
        (job.deadline <= cx.now.ticks).then(|| {
            Verdict::Reject(err(format!(
                "the script exceeded the time limit of {} ms, a quarter of limits.request_timeout; nothing was \
                 written",
                time_limit_ms(cx)
            )))
        })
    }

    /// Renews the slice. Returns whether a script waits for it.
    #[inline]
    pub fn end_iteration(&mut self, cx: &Context, host: &mut impl Host) -> bool {
        self.used_micros = 0;
        self.speculation.discard_if_old(cx, host);
        self.has_backlog() && !self.is_running() && !self.speculation.is_waiting(cx)
    }
}

impl Job {
    fn start(
        cx: &Context,
        mut store: Store,
        write: Arc<Write>,
        services: Services,
        timer: Timer,
        host: &mut impl Host,
    ) -> Job {
        let job = Job {
            after: cx.raft.log().last(),
            time_ms: timer.time_ms(),
            deadline: cx.now.ticks.after(time_limit_ms(cx)),
            progress: Arc::default(),
            seen: (cx.now.ticks, None),
            result: Arc::default(),
        };
        let (mut timer, slot) = (timer.until(Arc::clone(&job.progress)), Arc::clone(&job.result));
        host.run_script(Box::new(move || {
            let result = evaluate(&mut store, &write, &services, &mut timer);
            if let Ok(mut slot) = slot.lock() {
                *slot = Some(result);
            }
        }));
        job
    }

    /// The time of a command that spans several polls does not count, so that a script can trim or store whatever a
    /// single command can. The limits on work and the request's timeout bound that time.
    fn excuse_slow_command(&mut self, now: Ticks) {
        let command = self.progress.command();
        let (seen_at, seen_command) = std::mem::replace(&mut self.seen, (now, command));
        if command.is_some() && command == seen_command {
            self.deadline = self.deadline.after(now.since(seen_at));
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.progress.cancel();
    }
}

fn time_limit_ms(cx: &Context) -> u64 {
    cx.options.request_timeout_ms / 4
}

fn busy() -> Error {
    Error::new(
        Code::Busy,
        "the leader is busy with slow scripts; nothing was written, try again later",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_within_one_command_extends_the_deadline() {
        let mut job = Job {
            after: EntryId::default(),
            time_ms: 0,
            deadline: Ticks(1000),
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
