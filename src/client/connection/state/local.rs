//! The steps of a [`Local`] command, in a pipeline or as a step of EXEC.
//!
//! Both take the same three: the node performs the command's [`task`], if it has one; [`resume`] handles the outcome;
//! and a command that may take long continues at the front of the pipeline, where it can yield.

use std::sync::Arc;

use super::session::Session;
use crate::client::commands::administration::Administration;
use crate::client::commands::{Local, Page};
use crate::client::introspection::info::info_while_loading;
use crate::client::introspection::{administration, config, replicated};
use crate::client::protocol::reply::Response;
use crate::client::service::Service;
use crate::kv::{Code, DbIndex, Error, Reply};
use crate::node::{Outcome, ReadMode, Task};

/// A command that has yet to produce its reply, and the outcome of its task.
pub(crate) struct Resumed(pub(crate) Local, pub(crate) Option<Outcome>);

/// Whether the command must be alone in the pipeline.
pub(crate) fn is_exclusive(command: &Local, service: &Service) -> bool {
    match command {
        Local::Subscription(_) | Local::Topics(_) | Local::Administer(Administration::Users(_)) => true,
        Local::History(_) => false,
        // A save includes the writes that precede it in the pipeline.
        Local::Administer(
            Administration::Save
            | Administration::SaveInBackground
            | Administration::RewriteLog
            | Administration::Shutdown(_),
        ) => true,
        Local::Page(page) => matches!(page, Page::Wait { .. } | Page::Discovery(_)),
        Local::Administer(Administration::ConfigGet(patterns)) => replicated::is_selected(service, patterns),
        Local::Administer(command) if starts_syncing(command, service) => true,
        Local::Administer(Administration::ConfigSet(pairs)) => replicated::is_changed(pairs),
        Local::Administer(command) => asks_all_members(command),
    }
}

fn asks_all_members(command: &Administration) -> bool {
    use Administration::{KillClient, KillClients, ListClients, Unblock};
    matches!(
        command,
        ListClients(_) | KillClients { .. } | KillClient(_) | Unblock { .. }
    )
}

fn starts_syncing(command: &Administration, service: &Service) -> bool {
    let starts = |pair| config::starts_syncing(service, pair);
    matches!(command, Administration::ConfigSet(pairs) if pairs.iter().any(starts))
}

/// What the node must do before the command runs.
pub(crate) fn task(
    command: &Local,
    service: &Service,
    session: &Session,
    db: DbIndex,
    mode: ReadMode,
) -> Result<Option<Task>, Error> {
    Ok(Some(match command {
        Local::Subscription(_) => session.barrier(db),
        Local::Page(_) => Task::Status,
        Local::Administer(Administration::Users(_)) => Task::View(DbIndex::ZERO, mode),
        Local::Administer(Administration::ConfigGet(patterns))
            if replicated::is_selected(service, patterns) =>
        {
            replicated::get_task(service, patterns, db, mode)
        }
        Local::Administer(Administration::ConfigSet(pairs)) if replicated::is_changed(pairs) => {
            replicated::set_task(service, pairs, db)?
        }
        Local::Administer(_) | Local::Topics(_) | Local::History(_) => return Ok(None),
    }))
}

/// The reply to a command whose task could not be submitted.
pub(crate) fn reject(command: &Local, error: Error, service: &Service) -> Response {
    match command {
        Local::Administer(Administration::ConfigGet(patterns)) => {
            replicated::finish_get(service, patterns, error.into())
        }
        _ => error.into(),
    }
}

/// Does what needs no waiting. `Err` is the reply, which need not be an error.
pub(crate) fn resume(
    command: Local,
    outcome: Option<Outcome>,
    service: &Arc<Service>,
) -> Result<Resumed, Response> {
    match (command, outcome) {
        (
            command @ Local::Administer(
                Administration::Save | Administration::Shutdown(_) | Administration::RotatePeerSecret,
            ),
            _,
        ) => Ok(Resumed(command, None)),
        (Local::Administer(command), outcome) if starts_syncing(&command, service) => {
            administration::execute(service, command.clone(), outcome)?;
            Ok(Resumed(Local::Administer(command), None))
        }
        (Local::Administer(command), outcome) if !asks_all_members(&command) => {
            Err(administration::execute(service, command, outcome).unwrap_or_else(Response::from))
        }
        (Local::Page(Page::Info(_)), Some(Outcome::Reply(Reply::Error(error))))
            if error.code == Code::Loading =>
        {
            Err(Response::Page(info_while_loading()))
        }
        // Unsubscribing works without a quorum.
        (Local::Subscription(change), _) if !change.subscribes => {
            Ok(Resumed(Local::Subscription(change), None))
        }
        (_, Some(Outcome::Reply(Reply::Error(error)))) => Err(error.into()),
        (command, outcome) => Ok(Resumed(command, outcome)),
    }
}
