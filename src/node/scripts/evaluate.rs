//! Turns a write with scripts into the entry that holds its effects.

use std::sync::{Arc, Mutex};

use super::calls::{Calls, Tally};
use super::libraries;
use super::program::Program;
use super::report::Report;
use super::timer::{LatestTime, Timer};
use crate::kv::{
    Draft, Error, Evaluation, Grants, Mutation, Reply, ScriptAction, ScriptRequest, Statement, Store, Write,
    err,
};
use crate::node::api::scan_cursor::Cursors;
use crate::node::context::{Context, Host};
use crate::node::feeds::{Broker, ClientCommands, Feeds};
use crate::node::memory::Recency;
use crate::script::{self, Invocation, Outcome};

/// What scripts use besides the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Services {
    pub broker: Broker,
    pub commands: ClientCommands,
    pub cursors: Arc<Mutex<Cursors>>,
    pub recency: Recency,
    pub latest_time: LatestTime,
}

impl Services {
    pub(crate) fn new(feeds: &Feeds) -> Services {
        Services {
            broker: feeds.broker().clone(),
            commands: feeds.commands().clone(),
            recency: feeds.recency().clone(),
            ..Services::default()
        }
    }

    /// Starts a slice that runs at this log time.
    pub(crate) fn timer(&self, cx: &Context, time_ms: u64, host: &impl Host) -> Timer {
        let latest = self.latest_time.clone();
        let mut timer = Timer::new(time_ms, latest, host.stamp(), cx.options.apply_written_bytes);
        timer.allocation_bytes = cx.allocation_bytes();
        timer
    }

    /// The same for a script that reads this state without an entry. As for any read, only the log's time expires keys.
    pub(crate) fn read_timer(&self, cx: &Context, store: &Store, time_ms: u64, host: &impl Host) -> Timer {
        self.timer(cx, time_ms, host)
            .at(store.time_before_expiry(time_ms))
    }
}

/// Runs a write after the entries that `store` reflects. Fails with the limit that was exceeded.
///
/// Afterwards the store is either unchanged, or one entry ahead and valid only if the resulting entry is appended.
pub(crate) fn evaluate(
    store: &mut Store,
    request: &Write,
    services: &Services,
    timer: &mut Timer,
) -> Result<Evaluation, Error> {
    if request.retry_id().is_none() {
        return run(store, request, services, timer);
    }
    match store.script_retry(request, timer.time_ms()) {
        Some(retry) => Ok(Evaluation::Entry(retry)),
        // Applying the entry also updates the reply cache, which may reject it. The store learns that from the log.
        None => run(&mut store.clone(), request, services, timer),
    }
}

fn run(
    store: &mut Store,
    request: &Write,
    services: &Services,
    timer: &mut Timer,
) -> Result<Evaluation, Error> {
    let first = request.mutation().first_script();
    let mut run = Run {
        grants: first.and_then(|script| script.grants.as_deref()),
        report: Report::new(first.map(|script| script.reporting).unwrap_or_default()),
        tally: Tally::default(),
        services,
        draft: Draft::begin(store, request, timer.time_ms(), timer.slice_work())?,
        timer,
    };
    if let Some(bytes) = run.timer.allocation_bytes {
        run.draft.limit_allocation(bytes);
    }
    run.draft.extend(run.timer.execution);
    run.draft.refuse_due(run.timer.due_ms);
    let reply = match request.mutation() {
        Mutation::Script(script) => match run.script(script) {
            Ok(reply) => reply,
            Err(Failure::Rejected(error)) => return Ok(run.draft.reject(error)),
            Err(Failure::Aborted(error)) => return Err(error),
        },
        Mutation::Transaction { watched, .. } if run.draft.store().has_changed(watched) => Reply::Nil,
        transaction => {
            let replies = transaction.steps().iter().map(|step| run.step(step));
            Reply::List(replies.collect::<Result<_, _>>()?)
        }
    };
    let lookups = run.draft.lookups();
    let evaluation = run.draft.finish(run.report.attach(reply))?;
    services.commands.count_lookups(lookups);
    run.tally.publish(&services.commands);
    Ok(evaluation)
}

pub(crate) enum Failure {
    /// The script did not start.
    Rejected(Error),
    /// The whole write is discarded.
    Aborted(Error),
}

struct Run<'a> {
    draft: Draft<'a>,
    timer: &'a mut Timer,
    grants: Option<&'a Grants>,
    report: Report,
    tally: Tally,
    services: &'a Services,
}

impl<'a> Run<'a> {
    fn step(&mut self, step: &Statement) -> Result<Reply, Error> {
        self.timer.poll()?;
        let reply = match step {
            Statement::Write(Mutation::Script(script)) => match self.script(script) {
                // What a script returns is its author's text. The commands that it has called are checked already.
                Ok(reply) if matches!(script.action, ScriptAction::Eval | ScriptAction::EvalReadOnly) => {
                    return self.draft.charge_reply(&reply).map(|()| reply);
                }
                Ok(reply) => reply,
                Err(Failure::Rejected(error)) => Reply::Error(error),
                Err(Failure::Aborted(error)) => return Err(error),
            },
            step => self.timer.command(|| self.draft.execute(step.clone()))?,
        };
        self.draft.store().check_step(&reply)?;
        self.draft.charge_reply(&reply)?;
        Ok(reply)
    }

    fn script(&mut self, request: &ScriptRequest) -> Result<Reply, Failure> {
        let operand = || request.args.first().cloned().unwrap_or_default();
        match request.action {
            ScriptAction::Eval | ScriptAction::EvalReadOnly | ScriptAction::Load => self.program(request),
            ScriptAction::Kill => Err(Failure::Rejected(not_busy())),
            ScriptAction::Decode => Err(Failure::Aborted(err(
                "this leader accepts no transaction of this size; nothing was written",
            ))),
            ScriptAction::Stats => Ok(self.draft.store().function_stats(None)),
            ScriptAction::LoadLibrary(policy) => libraries::load(&mut self.calls(request), operand(), policy),
            ScriptAction::RestoreLibraries(policy) => {
                libraries::restore(&mut self.calls(request), &operand(), policy)
            }
        }
    }

    fn program(&mut self, request: &ScriptRequest) -> Result<Reply, Failure> {
        let program = Program::find(self.draft.store(), request).map_err(Failure::Rejected)?;
        // As in Redis, a script's `SELECT` ends with the script.
        let db = self.draft.selected();
        let reply = self.call(request, &program);
        self.draft.select(db).map_err(Failure::Aborted)?;
        let reply = reply?;
        // A request without source has found its code in the state.
        if request.source.is_some() && program.callee.is_none() {
            let is_load = request.action == ScriptAction::Load;
            self.draft
                .cache(&program.sha, program.source, is_load)
                .map_err(Failure::Aborted)?;
        }
        Ok(reply)
    }

    fn calls(&mut self, request: &ScriptRequest) -> Calls<'_, 'a> {
        Calls {
            draft: &mut self.draft,
            timer: self.timer,
            grants: self.grants,
            broker: &self.services.broker,
            commands: &self.services.commands,
            recency: &self.services.recency,
            cursors: &self.services.cursors,
            report: &mut self.report,
            tally: &mut self.tally,
            is_read_only: request.action == ScriptAction::EvalReadOnly,
            is_select_rejected: request.is_select_rejected,
        }
    }

    fn call(&mut self, request: &ScriptRequest, program: &Program) -> Result<Reply, Failure> {
        let (mut calls, flags) = (self.calls(request), program.flags);
        if calls.is_read_only && flags.has_shebang && !flags.no_writes {
            return Err(Failure::Rejected(err(
                "Can not execute a script with write flag using *_ro command.",
            )));
        }
        calls.is_read_only |= flags.no_writes;
        let (sha, source, budget) = (program.sha, &program.source[..], calls.timer.budget());
        if request.action == ScriptAction::Load {
            // In a slice, compiling may fail only because the time is short.
            let failure = if calls.timer.is_slice() {
                Failure::Aborted
            } else {
                Failure::Rejected
            };
            script::check(sha, source, &mut calls).map_err(failure)?;
            return Ok(Reply::Value(sha.to_string().into()));
        }
        let invocation = Invocation {
            sha,
            source,
            callee: program.callee.as_ref(),
            keys: &request.keys,
            args: &request.args,
            seed: calls.timer.now_micros(),
            budget,
        };
        match script::run(invocation, &mut calls) {
            Outcome::Returned(reply) | Outcome::Failed(reply) => Ok(reply),
            Outcome::Rejected(error) => Err(Failure::Rejected(error)),
            Outcome::Aborted(error) => Err(Failure::Aborted(error)),
        }
    }
}

pub(crate) fn not_busy() -> Error {
    Error::custom("NOTBUSY No scripts in execution right now.")
}

/// [`evaluate`] for a test that has no replica.
#[cfg(test)]
pub(crate) fn effects_of(
    store: &Store,
    feeds: &Feeds,
    request: &Write,
    time_ms: u64,
) -> Result<Write, Error> {
    let timer = Timer::new(time_ms, Default::default(), Default::default(), 0);
    let evaluation = evaluate(
        &mut store.clone(),
        request,
        &Services {
            commands: feeds.commands().clone(),
            recency: feeds.recency().clone(),
            ..Services::default()
        },
        &mut timer.until(Default::default()),
    )?;
    Ok(match evaluation {
        Evaluation::Read(reply) => request.with_reply(&reply),
        Evaluation::Entry(effects) => effects,
    })
}
