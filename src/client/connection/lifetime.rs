//! Runs a client's connection, direct or linked, from its registration to the release of what it holds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortRegistration, Abortable, Aborted};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::event_loop::Connection;
use super::reply::put_checkpoint;
use super::restore::{Accepted, restore};
use super::state::link::Transport;
use super::state::{Session, Socket, select, timed_out};
use crate::client::acl::auth::Access;
use crate::client::service::Service;
use crate::client::service::registry::Client;

/// How long a proxy may take to return a state, and to confirm that it will not resume.
const RESTORE_MAX: Duration = Duration::from_secs(10);
const CONFIRMATION_MAX: Duration = Duration::from_secs(1);

/// Returns why the connection has ended, unless that was orderly.
pub(super) async fn serve_client<S: AsyncRead + AsyncWrite + Unpin>(
    service: &Arc<Service>,
    transport: Transport<'_, S>,
    (client, killable): (&Arc<Client>, AbortRegistration),
    link: Option<&Accepted>,
    opened_after: Instant,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    let access = Access::new(Arc::clone(&service.users));
    let session = Session::new(Arc::clone(client), access, service.options.read_mode);
    let hooks = transport.hooks();
    let socket = Socket::new(transport, &service.budget, hooks);
    let mut connection = Connection::new(service, socket, session, opened_after);
    let run = async {
        if let Some(link) = link {
            Box::pin(connection.resume(link)).await?;
        }
        connection.run_with_login_deadline(shutdown).await
    };
    let ended = Abortable::new(run, killable).await;
    let ended = match ended {
        Ok(ended) => ended,
        Err(Aborted) if link.is_some_and(|link| link.pipe.lock().is_lost) => Ok(()),
        Err(Aborted) if client.is_evicted() => {
            Box::pin(connection.writer.close_evicted(&mut connection.cx)).await
        }
        Err(Aborted) => {
            service.counters.on_killed();
            if let Some(link) = link {
                service.node.links().on_killed(link.id);
            }
            Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "killed by CLIENT KILL or ACL DELUSER",
            ))
        }
    };
    if let Some(link) = link {
        Box::pin(connection.unlink(link)).await;
    }
    connection.end().await;
    ended.inspect_err(|error| tracing::debug!(client = client.id, %error, "connection ended"))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// After a temporary error, the proxy may try again on another link.
    async fn resume(&mut self, link: &Accepted) -> io::Result<()> {
        let service = self.cx.service;
        let restored = restore(&mut self.cx, &mut self.writer.socket.stream, link);
        match service.pauses.timeout(RESTORE_MAX, restored).await {
            Some(Ok(())) => {
                // The proxy awaits it, and a slow client could take long to read its missed messages.
                put_checkpoint(&mut self.cx);
                Ok(())
            }
            Some(Err(error)) if !select::is_temporary(&error) && !link.pipe.lock().is_last => {
                if service.link_log.allow().is_some() {
                    let (proxy, error) = (&self.cx.session.client().address, error.to_string());
                    tracing::info!(%proxy, error, "disconnecting a client that cannot resume");
                }
                Err(io::ErrorKind::ConnectionAborted.into())
            }
            _ => {
                link.pipe.lock().is_lost = true;
                Err(timed_out("the state was not restored in time"))
            }
        }
    }

    /// Ends the link. Its pops may be returned only once no other link can deliver them from the journal.
    async fn unlink(&mut self, link: &Accepted) {
        link.pipe.lock().close();
        let cx = &mut self.cx;
        cx.service.node.close_link(link.id, cx.blocked.is_some());
        cx.service.clients.remove(cx.session.client());
        if !cx.deliveries.is_empty() {
            let _ = timeout(
                CONFIRMATION_MAX,
                link.pipe.until(|pipe| pipe.is_last || pipe.is_lost),
            )
            .await;
        }
        if !link.pipe.lock().is_last {
            cx.deliveries.leave_to_successor();
            cx.contact.has_ended = true;
        }
    }
}
