//! The work that some requests need before they can start. Meanwhile the request is deferred, and no later one starts.

use std::sync::Arc;
use std::task::Poll;

use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::base::limits::LARGE_BYTES;
use crate::client::commands::login::Login;
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{Action, ConnectionAction, Selection, err};
use crate::client::connection::state::{Confirmation, Context, linearizable, select};
use crate::client::service::Service;
use crate::kv::{Code, Error, Expansion, Mutation, Reply};
use crate::node::{Outcome, ReadMode, Task};

/// Prepares the deferred request if it needs that, and returns whether it did.
///
/// The futures are boxed, so that they do not enlarge the task of every connection.
pub(super) async fn prepare_deferred(cx: &mut Context<'_>) -> bool {
    let (service, is_next) = (cx.service, cx.pipeline.is_empty());
    let Some(request) = cx.input.deferred_mut() else {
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
            cx.confirmation.end();
            Ok(())
        }
        Ok(Action::Connection(ConnectionAction::Tracking(TrackingAction::Switch(switch))))
            if is_next && switch.needs_sync() =>
        {
            switch.is_synced = true;
            // After a failure, the client merely gets some invalidations that it does not need.
            Box::pin(cx.perform(cx.session.barrier(cx.database.current()))).await;
            cx.clock.on_written();
            return true;
        }
        Ok(Action::Connection(action)) => match action.login_mut() {
            // An earlier request may change a stored user.
            Some(login) if !login.is_prepared && (is_next || service.users.is_configured(&login.user)) => {
                Box::pin(prepare_login(
                    service,
                    login,
                    cx.session.mode(),
                    &mut cx.confirmation,
                ))
                .await
            }
            _ => return false,
        },
        Ok(action) if is_next && action.is_exec() && cx.transaction.watches_absent_keys() => {
            Box::pin(check_absent_keys(cx)).await;
            return true;
        }
        _ => return false,
    };
    if let Err(error) = prepared {
        request.action = Err(error);
    }
    // The requests behind this one must not time out because of it.
    cx.clock.on_written();
    true
}

/// Confirms a stored user, and computes the password's slow hashes.
pub(crate) async fn prepare_login(
    service: &Arc<Service>,
    login: &mut Login,
    mode: ReadMode,
    confirmation: &mut Confirmation,
) -> Result<(), Error> {
    if !service.users.is_configured(&login.user) && !confirmation.has_users() {
        service.confirm_users(linearizable(mode)).await?;
        confirmation.on_users_read(linearizable(mode));
    }
    let start = Instant::now();
    let left = || {
        service
            .options
            .request_timeout
            .saturating_sub(service.pauses.elapsed(start))
    };
    // The wait for other logins counts real time, so it can end early after a pause.
    while let Err(error) = service.users.hash(login, left()).await {
        if error.code != Code::Busy || left().is_zero() {
            return Err(error);
        }
    }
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

/// Finds out whether a watched key that was absent has existed since, as far as the leader does not.
async fn check_absent_keys(cx: &mut Context<'_>) {
    let node = &cx.service.node;
    // The leader decodes a very large transaction only after it has left the queue.
    let is_left_to_leader = cx.transaction.memory_bytes() <= LARGE_BYTES;
    if !is_left_to_leader {
        // Whether EXEC commits must not depend on a lease's clock.
        match cx.perform(Task::barrier(ReadMode::Quorum)).await {
            Some(Outcome::Reply(Reply::Integer(_))) => cx.clock.on_written(),
            // The wait counts against EXEC's timeout, so without a quorum it fails at once.
            _ => cx.clock.tick(),
        };
    }
    let mut keys = cx.transaction.take_absent_keys();
    let (end, index) = node
        .with_history(|history| (history.end(), history.newest()))
        .unwrap_or_default();
    let search = || {
        node.with_history(|history| keys.search(history, end))
            .unwrap_or(Poll::Ready(false))
    };
    if cx.quantum.complete(search).await {
        cx.transaction.on_watched_key_changed();
    } else if is_left_to_leader {
        cx.transaction.mark_unchecked_after(index);
    }
}
