//! Executes a [`Local`] command, in a pipeline or as a step of EXEC.
//!
//! Both take the same three steps: the node performs the command's [`task`], if it has one; [`resume`] handles the
//! outcome; and a command that may take long continues at the front of the pipeline, where it can yield.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::dispatch::Dispatcher;
use super::request::wrong_outcome;
use crate::client::census;
use crate::client::commands::administration::Administration;
use crate::client::commands::{Local, Page, err};
use crate::client::introspection::info::info_while_loading;
use crate::client::introspection::{administration, config, pages, polling, pubsub, replicated};
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::service::{Service, mode::RedisMode, registry::Client};
use crate::kv::{Code, Error, Reply};
use crate::node::{Operation, Outcome, ReadMode, Task};

/// A command that has yet to produce its reply, and the outcome of its task.
pub(super) struct Resumed(Local, Option<Outcome>);

/// Whether the command must be alone in the pipeline.
pub(super) fn is_exclusive(command: &Local, service: &Service) -> bool {
    match command {
        Local::Subscription(_) | Local::Topics(_) | Local::Administer(Administration::Users(_)) => true,
        Local::History(_) => false,
        // A save includes the writes that precede it in the pipeline.
        Local::Administer(
            Administration::Save | Administration::SaveInBackground | Administration::RewriteLog,
        ) => true,
        Local::Page(page) => matches!(page, Page::Wait { .. } | Page::Discovery(_)),
        Local::Administer(Administration::ConfigGet(patterns)) => replicated::is_selected(service, patterns),
        Local::Administer(command) if starts_syncing(command, service) => true,
        Local::Administer(Administration::ConfigSet(pairs)) => replicated::is_changed(service, pairs),
        Local::Administer(command) => lists_all_members(command, service),
    }
}

fn lists_all_members(command: &Administration, service: &Service) -> bool {
    matches!(command, Administration::ListClients(_)) && service.redis_mode() == RedisMode::Standalone
}

fn starts_syncing(command: &Administration, service: &Service) -> bool {
    let starts = |pair| config::starts_syncing(service, pair);
    matches!(command, Administration::ConfigSet(pairs) if pairs.iter().any(starts))
}

/// What the node must do before the command runs.
pub(super) fn task(
    command: &Local,
    dispatcher: &Dispatcher<'_>,
    mode: ReadMode,
) -> Result<Option<Task>, Error> {
    let service = dispatcher.service();
    Ok(Some(match command {
        Local::Subscription(_) => dispatcher.barrier(),
        Local::Page(_) => Operation::Status.into(),
        Local::Administer(Administration::Users(_)) => Operation::View(mode).into(),
        Local::Administer(Administration::ConfigGet(patterns))
            if replicated::is_selected(service, patterns) =>
        {
            replicated::get_task(service, patterns, dispatcher.database(), mode)
        }
        Local::Administer(Administration::ConfigSet(pairs)) if replicated::is_changed(service, pairs) => {
            replicated::set_task(service, pairs, dispatcher.database())?
        }
        Local::Administer(_) | Local::Topics(_) | Local::History(_) => return Ok(None),
    }))
}

/// The reply to a command whose task could not be submitted.
pub(super) fn reject(command: &Local, error: Error, service: &Service) -> Response {
    match command {
        Local::Administer(Administration::ConfigGet(patterns)) => {
            replicated::finish_get(service, patterns, error.into())
        }
        _ => error.into(),
    }
}

/// Does what needs no waiting. `Err` is the reply, which need not be an error.
pub(super) fn resume(
    command: Local,
    outcome: Option<Outcome>,
    service: &Arc<Service>,
    client: &Client,
) -> Result<Resumed, Response> {
    match (command, outcome) {
        (command @ Local::Administer(Administration::Save | Administration::RotatePeerSecret), _) => {
            Ok(Resumed(command, None))
        }
        (Local::Administer(command), outcome) if starts_syncing(&command, service) => {
            administration::execute(service, command.clone(), outcome, client)?;
            Ok(Resumed(Local::Administer(command), None))
        }
        (Local::Administer(command), outcome) if !lists_all_members(&command, service) => {
            Err(administration::execute(service, command, outcome, client).unwrap_or_else(Response::from))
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

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Finishes the command at the front of the pipeline. Returns its reply, unless it has written confirmations.
    pub(super) async fn complete_local(
        &mut self,
        encoding: Encoding,
        resumed: Resumed,
    ) -> io::Result<Option<Response>> {
        let (service, client) = (self.service, self.dispatcher.session().client());
        Ok(Some(match resumed {
            Resumed(Local::Subscription(change), _) => {
                return self.change_topics(encoding, change).await.map(|()| None);
            }
            Resumed(Local::Page(page), Some(Outcome::Status(status))) => {
                if pages::must_disconnect(&page, &status, service, client) {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                if let Page::Discovery(query) = &page
                    && !self.dispatcher.session().has_tool_handshake()
                {
                    service.clients.on_discovery(query, client);
                }
                polling::settle(&page, status, service, client).await
            }
            Resumed(Local::History(query), _) => {
                let served = Box::pin(service.history.serve(*query, service.node.deletions(), client));
                served.await.map_or_else(Response::from, Response::from)
            }
            Resumed(Local::Administer(Administration::Save), _) => {
                let saved = Box::pin(service.saves.save(&service.node, false)).await;
                saved.map_or_else(Response::from, |()| Reply::Ok.into())
            }
            resumed => self.reply_to_local(resumed).await,
        }))
    }

    /// Runs a step of EXEC, in which no page waits for the cluster. A change of subscriptions has one element in the
    /// reply, so as in Redis, its further `confirmations` follow the reply.
    pub(super) async fn run_local_step(
        &mut self,
        encoding: Encoding,
        command: Local,
        confirmations: &mut Vec<[Reply; 3]>,
    ) -> Result<Response, Response> {
        let task = match &command {
            // In a transaction, these do not wait for a quorum.
            Local::Subscription(change) if !change.subscribes => None,
            Local::Administer(Administration::Users(_)) => None,
            command => task(command, &self.dispatcher, ReadMode::Quorum)?,
        };
        let outcome = match task {
            Some(task) => Some(self.service.node.perform(task).await.ok_or_else(unavailable)?),
            None => None,
        };
        // The node's own error would say that nothing was written, although the transaction has committed.
        if matches!(command, Local::Page(_)) && !matches!(outcome, Some(Outcome::Status(_))) {
            return Err(unavailable().into());
        }
        match resume(command, outcome, self.service, self.dispatcher.session().client())? {
            Resumed(Local::Subscription(change), _) => {
                let mut all = self.change_topics_quietly(encoding, change).await?.into_iter();
                let first = all.next().ok_or_else(unavailable)?;
                confirmations.extend(all);
                Ok(Reply::List(first.into()).into())
            }
            resumed => Ok(self.reply_to_local(resumed).await),
        }
    }

    /// Finishes a command that does the same in a pipeline and in a transaction.
    async fn reply_to_local(&mut self, resumed: Resumed) -> Response {
        let (service, (session, quantum)) = (self.service, self.dispatcher.session_and_quantum());
        match resumed {
            Resumed(Local::Page(page), Some(Outcome::Status(status))) => {
                pages::render(&page, &status, service, session.client())
            }
            Resumed(Local::Topics(query), _) => pubsub::inspect(service, session.access(), &query, quantum)
                .await
                .into(),
            Resumed(Local::Administer(Administration::ListClients(filter)), _) => {
                let lines = census::clients(service, &filter, quantum).await;
                lines.map_or_else(Response::from, Response::Lines)
            }
            Resumed(Local::Administer(Administration::ConfigSet(_)), _) => {
                match Box::pin(service.node.sync_switch().turn_on()).await {
                    Some(()) => Reply::Ok.into(),
                    None => err("writes are not synced: the disk has failed, or the node is stopping").into(),
                }
            }
            Resumed(Local::Administer(Administration::RotatePeerSecret), _) => {
                let rotated = Box::pin(service.node.rotate_peer_secret()).await;
                rotated.map_or_else(Response::from, |()| Reply::Ok.into())
            }
            _ => wrong_outcome(),
        }
    }
}

fn unavailable() -> Error {
    err("the node is overloaded or shutting down; this step was not done")
}
