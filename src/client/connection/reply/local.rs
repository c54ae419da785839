//! Finishes a [`Local`] command at the front of the pipeline, where it can yield, or as a step of EXEC.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::messages::change_topics_quietly;
use super::writer::Writer;
use crate::client::census;
use crate::client::commands::administration::Administration;
use crate::client::commands::{Local, Page, err};
use crate::client::connection::state::local::Resumed;
use crate::client::connection::state::{Context, local, wrong_outcome};
use crate::client::introspection::{pages, polling, pubsub};
use crate::client::protocol::reply::{Encoding, Response};
use crate::kv::{Error, Reply};
use crate::node::{Outcome, ReadMode};

/// Ends the connection whose SHUTDOWN the node obeys. As in Redis, that command has no reply.
#[derive(Debug, thiserror::Error)]
#[error("the client has stopped the node")]
pub(crate) struct StoppedNode;

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Finishes the command at the front of the pipeline. Returns its reply, unless it has written confirmations.
    pub(super) async fn complete_local(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        resumed: Resumed,
    ) -> io::Result<Option<Response>> {
        let (service, client) = (cx.service, cx.session.client());
        Ok(Some(match resumed {
            Resumed(Local::Subscription(change), _) => {
                return self.change_topics(cx, encoding, change).await.map(|()| None);
            }
            Resumed(Local::Page(page), Some(Outcome::Status(status))) => {
                if let Page::Discovery(query) = &page
                    && cx.follows_slots()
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
            Resumed(Local::Administer(Administration::Shutdown(options)), _) => {
                match Box::pin(service.saves.shut_down(*options)).await {
                    Ok(()) => return Err(io::Error::other(StoppedNode)),
                    Err(error) => error.into(),
                }
            }
            resumed => reply_to_local(cx, resumed).await,
        }))
    }
}

/// Runs a step of EXEC, in which no page waits for the cluster. A change of subscriptions has one element in the
/// reply, so as in Redis, its further `confirmations` follow the reply.
pub(super) async fn run_local_step(
    cx: &mut Context<'_>,
    encoding: Encoding,
    command: Local,
    confirmations: &mut Vec<[Reply; 3]>,
) -> Result<Response, Response> {
    let task = match &command {
        // In a transaction, these do not wait for a quorum.
        Local::Subscription(change) if !change.subscribes => None,
        Local::Administer(Administration::Users(_)) => None,
        command => local::task(
            command,
            cx.service,
            &cx.session,
            cx.database.current(),
            ReadMode::Quorum,
        )?,
    };
    let outcome = match task {
        Some(task) => Some(cx.perform(task).await.ok_or_else(unavailable)?),
        None => None,
    };
    // The node's own error would say that nothing was written, although the transaction has committed.
    if matches!(command, Local::Page(_)) && !matches!(outcome, Some(Outcome::Status(_))) {
        return Err(unavailable().into());
    }
    match local::resume(command, outcome, cx.service)? {
        Resumed(Local::Subscription(change), _) => {
            let mut all = change_topics_quietly(cx, encoding, change).await?.into_iter();
            let first = all.next().ok_or_else(unavailable)?;
            confirmations.extend(all);
            Ok(Reply::List(first.into()).into())
        }
        resumed => Ok(reply_to_local(cx, resumed).await),
    }
}

/// Finishes a command that does the same in a pipeline and in a transaction.
async fn reply_to_local(cx: &mut Context<'_>, resumed: Resumed) -> Response {
    let (service, session, quantum) = (cx.service, &cx.session, &mut cx.quantum);
    match resumed {
        Resumed(Local::Page(page), Some(Outcome::Status(status))) => {
            pages::render(&page, &status, service, session.client())
        }
        Resumed(Local::Topics(query), _) => {
            pubsub::inspect(service, (session.client(), session.access()), &query, quantum)
                .await
                .into()
        }
        Resumed(Local::Administer(Administration::ListClients(filter)), _) => {
            let lines = census::clients(service, &filter, quantum).await;
            lines.map_or_else(Response::from, Response::Lines)
        }
        Resumed(Local::Administer(Administration::KillClients { mut filter, skip_me }), _) => {
            filter.skip = skip_me.then_some(session.client().id);
            counted(census::kill(service, *filter, session.client()).await)
        }
        Resumed(Local::Administer(Administration::KillClient(address)), _) => {
            let killed = census::kill_at(service, address, session.client()).await;
            killed.map_or_else(Response::from, Response::from)
        }
        Resumed(Local::Administer(Administration::Unblock { client, with_error }), _) => {
            counted(census::unblock(service, client, with_error).await)
        }
        Resumed(Local::Administer(Administration::ConfigSet(_)), _) => {
            match Box::pin(service.node.sync_switch().turn_on()).await {
                Some(()) => Reply::Ok.into(),
                None => err("writes are not synced: the disk is full or has failed, or the node is stopping")
                    .into(),
            }
        }
        Resumed(Local::Administer(Administration::RotatePeerSecret), _) => {
            let rotated = Box::pin(service.node.rotate_peer_secret()).await;
            rotated.map_or_else(Response::from, |()| Reply::Ok.into())
        }
        _ => wrong_outcome(),
    }
}

fn counted(count: Result<usize, Error>) -> Response {
    count.map_or_else(Response::from, |count| Reply::Integer(count as i64).into())
}

fn unavailable() -> Error {
    err("the node is overloaded or shutting down; this step was not done")
}
