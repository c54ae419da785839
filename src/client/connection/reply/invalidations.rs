//! Writes invalidations between replies: the connection's own, and those that others redirect to it.
//!
//! An invalidation carries the number of replies that must precede it: those to the requests that had seen the older
//! state.

use std::future::poll_fn;
use std::sync::Arc;

use crate::client::connection::state::{Context, Phase};
use crate::client::protocol::reply::Encoding;
use crate::client::service::registry::Client;
use crate::kv::{DbIndex, Reply};
use crate::node::{Invalidation, Invalidations};

/// Waits until one of the queues has changed. Cancel safe.
#[inline]
pub(crate) fn signalled<'a>(client: &'a Client, own: Option<&'a Invalidations>) -> impl Future<Output = ()> {
    poll_fn(move |context| match own.map(|own| own.poll_signal(context)) {
        Some(ready) if ready.is_ready() => ready,
        _ => client.redirected.poll_signal(context),
    })
}

/// Buffers or redirects the invalidations that may follow the replies written so far.
#[cold]
pub(crate) fn put_invalidations(cx: &mut Context<'_>) {
    for invalidation in take_invalidations(cx) {
        send_invalidation(cx, invalidation);
    }
    if cx.pipeline.is_empty() && cx.tracking.as_deref().is_some_and(|own| own.has_ended) {
        cx.stop_tracking();
    }
    let session = &cx.session;
    if !session.client().redirected.is_signalled() {
        return;
    }
    let subscribed = cx.subscriber.as_ref().map(|own| own.encoding(session.resp3()));
    let encoding = subscribed.or(session.resp3().then_some(Encoding::Resp3));
    let redirected = session.client().redirected.take(u64::MAX).unwrap_or_default();
    if session.client().is_leaving() {
        cx.input.discard();
    }
    if let Some(encoding) = encoding {
        redirected
            .iter()
            .for_each(|item| put_invalidation(cx, encoding, item));
    }
}

fn take_invalidations(cx: &mut Context<'_>) -> Vec<Invalidation> {
    let Some(tracking) = cx.tracking.as_deref() else {
        return Vec::new();
    };
    let Some(due) = tracking.registration.queue().take(cx.pipeline.first_ticket()) else {
        return on_tracking_ended(cx);
    };
    let mut due = if tracking.options.bcast {
        readable(cx, due)
    } else {
        due
    };
    let db = cx.database.current();
    if let Some(tracking) = cx.tracking.as_deref_mut()
        && cx.pipeline.is_empty()
        && !tracking.blocked_on.is_empty()
    {
        let keys = std::mem::take(&mut tracking.blocked_on);
        due.push(tracking.registration.invalidation(db, keys));
    }
    due
}

/// Omits the keys that the user may not read. If those have changed, the client may have cached some of them.
fn readable(cx: &mut Context<'_>, due: Vec<Invalidation>) -> Vec<Invalidation> {
    if due.is_empty() {
        return due;
    }
    cx.refresh_access();
    let access = cx.session.access().clone();
    let (grants, needs_auth) = (access.grants(), access.needs_auth());
    let Some(tracking) = cx.tracking.as_deref_mut() else {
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
fn on_tracking_ended(cx: &mut Context<'_>) -> Vec<Invalidation> {
    if cx.input.phase() != Phase::Draining {
        cx.input.take_deferred();
        cx.input.stop();
    }
    let tracking = cx.tracking.as_deref_mut();
    let is_new = tracking.is_some_and(|own| !std::mem::replace(&mut own.has_ended, true));
    Vec::from_iter((is_new || cx.pipeline.is_empty()).then_some(Invalidation::All))
}

fn send_invalidation(cx: &mut Context<'_>, invalidation: Invalidation) {
    let (Some(tracking), session) = (cx.tracking.as_deref(), &cx.session) else {
        return;
    };
    let encoding = Encoding::of(tracking.protocol, session.resp3());
    // As in Redis, a RESP2 client gets nothing on its own connection.
    let has_pushes = encoding != Encoding::Resp2;
    let Some(id) = tracking.options.redirect else {
        if has_pushes {
            put_invalidation(cx, encoding, &invalidation);
        }
        return;
    };
    if let Some(target) = cx.service.clients.get(id) {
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
        encoding.put_push_head(2, cx.output.buffer());
        encoding.put_value(b"tracking-redir-broken", cx.output.buffer());
        encoding.put(&Reply::Integer(id.cast_signed()), cx.output.buffer());
    }
}

fn put_invalidation(cx: &mut Context<'_>, encoding: Encoding, invalidation: &Invalidation) {
    let out = cx.output.buffer();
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
