//! Writes invalidations between replies: the connection's own, and those that others redirect to it.
//!
//! An invalidation carries the number of replies that must precede it: those to the requests that had seen the older
//! state.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::request::Request;
use super::{Connection, Phase};
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{Action, ConnectionAction};
use crate::client::protocol::reply::Encoding;
use crate::client::service::registry::Client;
use crate::kv::{DbIndex, Reply};
use crate::node::{Invalidation, Invalidations};

/// Waits until one of the queues has changed. Cancel safe.
#[inline]
pub(super) fn signalled<'a>(client: &'a Client, own: Option<&'a Invalidations>) -> impl Future<Output = ()> {
    poll_fn(move |context| match own.map(|own| own.poll_signal(context)) {
        Some(ready) if ready.is_ready() => ready,
        _ => client.redirected.poll_signal(context),
    })
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Tells the tracking state about a request that is about to start. Returns whether CLIENT CACHING outlasts it.
    pub(super) fn track(&mut self, request: &mut Request) -> bool {
        let (ticket, in_transaction) = (self.pipeline.next_ticket(), self.dispatcher.in_transaction());
        if in_transaction
            && let Ok(Action::Connection(ConnectionAction::Tracking(action @ TrackingAction::Caching(_)))) =
                &request.action
        {
            // It applies to the commands that are queued after it.
            let response = self.dispatcher.perform_tracking(action, request.protocol);
            request.action = Ok(Action::Respond(response));
        }
        if let Some(tracking) = self.dispatcher.tracking_mut() {
            let before = tracking.queued_bytes();
            tracking.on_written(self.pipeline.first_ticket());
            tracking.on_request(request, ticket, in_transaction, &self.service.node);
            let added = tracking.queued_bytes().saturating_sub(before);
            if !self.dispatcher.transaction().has_failed() {
                self.dispatcher.transaction().charge(added);
            }
        }
        request.trace.command_name() == Some("CLIENT")
    }

    /// Call it after the request has started, with the result of [`Self::track`].
    pub(super) fn after_tracked(&mut self, keeps_caching: bool) {
        let transaction = self.dispatcher.transaction();
        let (is_open, has_failed) = (transaction.is_open(), transaction.has_failed());
        let Some(tracking) = self.dispatcher.tracking_mut() else {
            return;
        };
        if !is_open || has_failed {
            tracking.discard_queued();
        }
        if !is_open && !keeps_caching {
            tracking.reset_caching();
        }
    }

    /// Handles invalidations, and then a change of users, which the signal that they clear may have announced.
    #[cold]
    pub(super) fn on_signal(&mut self) -> io::Result<()> {
        self.put_invalidations();
        self.supervise_wait()
    }

    /// Buffers or redirects the invalidations that may follow the replies written so far.
    #[cold]
    pub(super) fn put_invalidations(&mut self) {
        for invalidation in self.take_invalidations() {
            self.send_invalidation(invalidation);
        }
        if self.pipeline.is_empty() && self.dispatcher.tracking().is_some_and(|own| own.has_ended) {
            self.dispatcher.stop_tracking();
        }
        let session = self.dispatcher.session();
        if !session.client().redirected.is_signalled() {
            return;
        }
        let subscribed = self.subscriber.as_ref().map(|own| own.encoding(session.resp3()));
        let encoding = subscribed.or(session.resp3().then_some(Encoding::Resp3));
        let redirected = session.client().redirected.take(u64::MAX).unwrap_or_default();
        if session.client().is_leaving() {
            self.input.discard();
        }
        if let Some(encoding) = encoding {
            redirected
                .iter()
                .for_each(|item| self.put_invalidation(encoding, item));
        }
    }

    fn take_invalidations(&mut self) -> Vec<Invalidation> {
        let Some(tracking) = self.dispatcher.tracking() else {
            return Vec::new();
        };
        let Some(due) = tracking.registration.queue().take(self.pipeline.first_ticket()) else {
            return self.on_tracking_ended();
        };
        let mut due = if tracking.options.bcast {
            self.readable(due)
        } else {
            due
        };
        let db = self.dispatcher.database();
        if let Some(tracking) = self.dispatcher.tracking_mut()
            && self.pipeline.is_empty()
            && !tracking.blocked_on.is_empty()
        {
            let keys = std::mem::take(&mut tracking.blocked_on);
            due.push(tracking.registration.invalidation(db, keys));
        }
        due
    }

    /// Omits the keys that the user may not read. If those have changed, the client may have cached some of them.
    fn readable(&mut self, due: Vec<Invalidation>) -> Vec<Invalidation> {
        if due.is_empty() {
            return due;
        }
        self.dispatcher.refresh_access(&mut self.input);
        let access = self.dispatcher.session().access().clone();
        let (grants, needs_auth) = (access.grants(), access.needs_auth());
        let Some(tracking) = self.dispatcher.tracking_mut() else {
            return due;
        };
        let before = std::mem::replace(&mut tracking.grants, grants.clone());
        let has_changed = before.as_ref().map(Arc::as_ptr) != grants.as_ref().map(Arc::as_ptr);
        if needs_auth || has_changed {
            return vec![Invalidation::All];
        }
        let Some(permissions) = access.permissions() else {
            return due;
        };
        let may_read = |db: DbIndex, key: &[u8]| permissions.may_read_in(db, key);
        due.into_iter().filter_map(|item| item.filter(may_read)).collect()
    }

    /// The node may miss changes, so the connection closes. The cache is emptied at once, and again after the last
    /// reply, because a client that redirects may not watch this connection.
    fn on_tracking_ended(&mut self) -> Vec<Invalidation> {
        if self.input.phase() != Phase::Draining {
            self.input.take_deferred();
            self.input.stop();
        }
        let tracking = self.dispatcher.tracking_mut();
        let is_new = tracking.is_some_and(|own| !std::mem::replace(&mut own.has_ended, true));
        Vec::from_iter((is_new || self.pipeline.is_empty()).then_some(Invalidation::All))
    }

    fn send_invalidation(&mut self, invalidation: Invalidation) {
        let (Some(tracking), session) = (self.dispatcher.tracking(), self.dispatcher.session()) else {
            return;
        };
        let encoding = Encoding::of(tracking.protocol, session.resp3());
        // As in Redis, a RESP2 client gets nothing on its own connection.
        let has_pushes = encoding != Encoding::Resp2;
        let Some(id) = tracking.options.redirect else {
            if has_pushes {
                self.put_invalidation(encoding, &invalidation);
            }
            return;
        };
        if let Some(target) = self.service.clients.get(id) {
            // Since the redirection began, either of them may have logged in as another user.
            let may_see_keys = target.details().user == session.access().user();
            return target.redirected.push(if may_see_keys {
                invalidation
            } else {
                Invalidation::All
            });
        }
        session.client().details().is_redirect_broken = true;
        if has_pushes {
            encoding.put_push_head(2, self.output.buffer());
            encoding.put_value(b"tracking-redir-broken", self.output.buffer());
            encoding.put(&Reply::Integer(id.cast_signed()), self.output.buffer());
        }
    }

    fn put_invalidation(&mut self, encoding: Encoding, invalidation: &Invalidation) {
        let out = self.output.buffer();
        let head: &[&[u8]] = match encoding {
            Encoding::Resp2 => &[b"message", b"__redis__:invalidate"],
            Encoding::Resp3 | Encoding::Line => &[b"invalidate"],
        };
        encoding.put_push_head(head.len() as u64 + 1, out);
        head.iter().for_each(|field| encoding.put_value(field, out));
        let Invalidation::Keys(keys) = invalidation else {
            return encoding.put(&Reply::Nil, out);
        };
        encoding.put_list_head(keys.names().len() as u64, out);
        keys.names().for_each(|key| encoding.put_value(key, out));
    }
}
