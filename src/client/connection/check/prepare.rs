//! The work that some requests need before they can start. Meanwhile the request is deferred, and no later one starts.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_blocking;

use super::dispatch::linearizable;
use super::{Connection, select};
use crate::client::commands::login::Login;
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{Action, ConnectionAction, Selection};
use crate::client::service::Service;
use crate::kv::{Error, Expansion, Mutation, err};
use crate::node::ReadMode;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Prepares the deferred request if it needs that, and returns whether it did.
    ///
    /// The futures are boxed, so that they do not enlarge the task of every connection.
    pub(super) async fn prepare_deferred(&mut self) -> bool {
        let (service, is_next) = (self.service, self.pipeline.is_empty());
        let Some(request) = self.input.deferred_mut() else {
            return false;
        };
        let prepared = match &mut request.action {
            Ok(Action::Write(write)) if write.expansion() == Expansion::Unknown => {
                Box::pin(measure(service, write)).await
            }
            Ok(Action::Retryable(_, write)) if write.expansion() == Expansion::Unknown => {
                Box::pin(measure(service, write)).await
            }
            Ok(Action::Connection(ConnectionAction::Select(selection))) if is_next => {
                let Selection::Unchecked(db) = *selection else {
                    return false;
                };
                *selection = Box::pin(select::check(&service.node, db)).await;
                Ok(())
            }
            Ok(Action::Connection(ConnectionAction::Tracking(TrackingAction::Switch(switch))))
                if is_next && switch.needs_sync() =>
            {
                switch.is_synced = true;
                // After a failure, the client merely gets some invalidations that it does not need.
                Box::pin(service.node.perform(self.dispatcher.barrier())).await;
                Ok(())
            }
            Ok(Action::Connection(action)) => match action.login_mut() {
                // An earlier request may change a stored user.
                Some(login)
                    if !login.is_prepared && (is_next || service.users.is_configured(&login.user)) =>
                {
                    Box::pin(prepare_login(service, login, self.dispatcher.session().mode())).await
                }
                _ => return false,
            },
            Ok(action)
                if is_next && action.is_exec() && self.dispatcher.transaction().watches_absent_keys() =>
            {
                Box::pin(self.check_absent_keys()).await;
                return true;
            }
            _ => return false,
        };
        if let Err(error) = prepared {
            request.action = Err(error);
        }
        // The requests behind this one must not time out because of it.
        self.dispatcher.on_written();
        true
    }
}

/// Confirms a stored user, and computes the password's slow hashes.
async fn prepare_login(service: &Arc<Service>, login: &mut Login, mode: ReadMode) -> Result<(), Error> {
    if !service.users.is_configured(&login.user) {
        service.confirm_users(linearizable(mode)).await?;
    }
    service.users.hash(login, service.options.request_timeout).await?;
    login.is_prepared = true;
    Ok(())
}

/// Measures compressed data in the background, so that the limits on memory can count its real size.
async fn measure(service: &Service, write: &mut Mutation) -> Result<(), Error> {
    let (permit, copy) = (
        Arc::clone(&service.measurements).acquire_owned().await,
        write.clone(),
    );
    let measured = spawn_blocking(move || {
        let _permit = permit;
        copy.measured()
    });
    let measured = measured.await.ok().flatten();
    *write = measured.ok_or_else(|| err("cannot measure the payload; nothing was done"))?;
    Ok(())
}
