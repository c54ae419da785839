//! The commands between MULTI and EXEC. Each becomes a step of the log entry, a part of the reply, or both.

use super::super::receivers::Receivers;
use super::super::trace::Trace;
use super::parts::{Part, Step};
use crate::client::commands::administration::Administration;
use crate::client::commands::{Action, CommandId, ConnectionAction, Local, TransactionAction, ViewRead, err};
use crate::client::introspection::replicated;
use crate::client::protocol::reply::Response;
use crate::client::service::Service;
use crate::client::service::stats::Completion;
use crate::kv::{DbIndex, Error, KeyListing, Mutation, Reply, Scope, Statement};

/// The maximum number of commands such as INFO, whose replies are much longer than their requests.
const DEFERRED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The database of the last SELECT among the steps.
    selected: Option<DbIndex>,
    pub(super) steps: Vec<Statement>,
    /// Locally produced replies, with their positions.
    pub(super) parts: Vec<(usize, Part)>,
    pub(super) commands: QueuedCommands,
    /// How many commands there are.
    pub(super) len: usize,
    /// How many of them are deferred.
    pub(super) deferred: usize,
    /// A command was rejected.
    pub(super) has_failed: bool,
    /// The error of the first command that was queued with an invalid argument.
    pub(super) first_invalid: Option<Box<Error>>,
}

impl Queue {
    /// If it succeeds, EXEC will count the command instead of its `trace`.
    pub(super) fn push(
        &mut self,
        action: Action,
        trace: &mut Trace,
        has_own_limit: bool,
    ) -> Result<(), Error> {
        let (position, step, db) = (self.len, self.steps.len(), self.selected);
        let mut completion = Completion::Done;
        self.len += 1;
        match action {
            Action::Local(Local::Administer(Administration::Shutdown(_))) => return Err(not_allowed()),
            // There will be no EXEC, and what is kept may be a small part of a large buffer.
            _ if self.has_failed && !matches!(action, Action::Unfeed) => {}
            Action::Write(mutation) if mutation.may_be_step() => {
                self.selected = mutation.selects().or(db);
                self.parts
                    .extend(receivers(&mutation).map(|part| (position, part)));
                self.steps.push(Statement::Write(mutation));
            }
            Action::Read(read) if !read.is_listing() => self.steps.push(Statement::Read(read)),
            Action::Describe(describe) => {
                self.steps.push(Statement::Read(describe.to_read()));
                self.parts.push((position, Part::describe(describe, db)));
            }
            Action::Respond(Response::Reply(reply)) if !matches!(reply, Reply::List(_)) => {
                self.parts.push((position, Part::Reply(reply)));
            }
            Action::Invalid(invalid) => {
                completion = Completion::Failed;
                self.push_error(position, invalid.error);
            }
            Action::Connection(ConnectionAction::Time) => self.parts.push((position, Part::Time)),
            // EXEC forgets what was watched in any case.
            Action::Transaction(TransactionAction::Unwatch) => {
                self.parts.push((position, Part::Reply(Reply::Ok)));
            }
            Action::Block(command) => self.steps.push(command.attempt(None)),
            Action::View(read) => self.steps.push(listing_step(*read, trace)?),
            Action::Local(Local::History(_) | Local::Administer(Administration::Save)) => {
                return Err(not_allowed());
            }
            Action::Local(command) => match replicated_step(&command, has_own_limit)? {
                Some(step) => self.steps.push(step),
                None => self.defer(position, Step::Local(command))?,
            },
            Action::Respond(response) => self.defer(position, Step::Respond(response))?,
            // These would change the protocol in the middle of the reply.
            Action::Connection(
                ConnectionAction::Hello { .. }
                | ConnectionAction::Monitor
                | ConnectionAction::Replies(_)
                | ConnectionAction::SkipReply,
            ) => return Err(not_allowed()),
            Action::Connection(action) => self.defer(position, Step::Connection(action))?,
            _ => return Err(not_allowed()),
        }
        let step = (step < self.steps.len()).then_some(step as u32);
        let command = trace.take_command().map(|id| (id, step, completion));
        self.commands.0.extend(command);
        Ok(())
    }

    fn push_error(&mut self, position: usize, error: Error) {
        self.first_invalid.get_or_insert_with(|| Box::new(error.clone()));
        self.parts.push((position, Part::Reply(error.into())));
    }

    fn defer(&mut self, position: usize, step: Step) -> Result<(), Error> {
        if self.deferred == DEFERRED_MAX {
            return Err(err(format!(
                "a transaction can have at most {DEFERRED_MAX} commands such as INFO and CONFIG"
            )));
        }
        self.deferred += 1;
        self.parts.push((position, Part::Step(Box::new(step))));
        Ok(())
    }
}

/// The commands to count once EXEC has run them, each with the index of its step if it has one, and with how it ends
/// unless that step fails.
#[derive(Debug, Default)]
pub(crate) struct QueuedCommands(Vec<(CommandId, Option<u32>, Completion)>);

impl QueuedCommands {
    /// `replies` are those of the steps.
    pub(crate) fn count(&self, service: &Service, replies: &[Reply]) {
        for (id, step, completion) in &self.0 {
            let ending = match step.and_then(|step| replies.get(step as usize)) {
                Some(Reply::Error(_)) => Completion::Failed,
                _ => *completion,
            };
            service.commands.on_ended(*id, ending, None);
        }
    }
}

/// The statement for a command that reads a view when it is not in a transaction.
fn listing_step(read: ViewRead, trace: &mut Trace) -> Result<Statement, Error> {
    Ok(match read {
        // Only KEYS has a pattern.
        ViewRead::Range(range) => KeyListing::Matching(range.pattern.ok_or_else(not_allowed)?).into(),
        ViewRead::Scan(scan) => {
            // The script counts the command when it calls it.
            trace.take_command();
            Mutation::Script(Box::new(scan.into_script())).into()
        }
        ViewRead::RandomKey => KeyListing::Random.into(),
        ViewRead::Slot { .. } | ViewRead::Backup(_) => return Err(not_allowed()),
    })
}

/// The statement for a CONFIG command that the state machine serves alone.
fn replicated_step(command: &Local, has_own_limit: bool) -> Result<Option<Statement>, Error> {
    match command {
        Local::Administer(Administration::ConfigGet(patterns)) => Ok(replicated::get_step(patterns)),
        Local::Administer(Administration::ConfigSet(pairs)) if replicated::is_step(pairs) => {
            replicated::set_step(pairs, has_own_limit).map(Some)
        }
        _ => Ok(None),
    }
}

fn not_allowed() -> Error {
    err("Command not allowed inside a transaction")
}

fn receivers(mutation: &Mutation) -> Option<Part> {
    let Scope::Channel { name, is_sharded, .. } = mutation.scope() else {
        return None;
    };
    Some(Part::Receivers(Receivers::new(name.clone(), is_sharded)))
}
