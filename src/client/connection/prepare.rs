//! Measures the compressed data of a write in the background, so that the limits on memory can count its real size.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::Connection;
use crate::client::commands::Action;
use crate::kv::{Mutation, err};

/// Bounds the threads, each of which holds one decompressed string.
static RUNNING: Semaphore = Semaphore::const_new(2);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// If the deferred request is a write that has not been measured, measures it and returns true.
    pub(super) async fn measure_deferred(&mut self) -> bool {
        let deferred = self.input.deferred_mut();
        let Some(request) =
            deferred.filter(|request| request.action.as_ref().is_ok_and(Action::is_unmeasured))
        else {
            return false;
        };
        let mutation = match &mut request.action {
            Ok(Action::Write(mutation)) => mutation,
            Ok(Action::Retryable(_, mutation)) => &mut **mutation,
            _ => return false,
        };
        match Box::pin(measured(mutation.clone())).await {
            Some(measured) => *mutation = measured,
            None => request.action = Err(err("cannot measure the payload; nothing was done")),
        }
        // The requests behind this one must not time out because of it.
        self.dispatcher.on_written();
        true
    }
}

async fn measured(mutation: Mutation) -> Option<Mutation> {
    let permit = RUNNING.acquire().await;
    let measure = move || {
        let _permit = permit;
        mutation.measured()
    };
    spawn_blocking(measure).await.ok().flatten()
}
