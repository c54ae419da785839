//! Rejects the requests that the connection may not run in its present state.

use bytes::Bytes;

use crate::client::commands::{Action, Local, ViewRead, err};
use crate::client::connection::state::{Context, Request, on_over_budget};
use crate::client::protocol::reply::{Encoding, Response};
use crate::kv::Reply;

#[inline]
pub(super) fn check_budget(cx: &Context<'_>, request: &mut Request) {
    let is_rejected = match request.action {
        // EXEC needs no more memory, and a client takes a rejected EXEC as the end of its MULTI.
        Ok(Action::Transaction(_)) | Err(_) => false,
        Ok(Action::Local(Local::Subscription(ref change))) if !change.subscribes => false,
        // A view pins data that is being overwritten, which may include large values.
        Ok(Action::View(ref read)) if !matches!(**read, ViewRead::RandomKey) => cx.service.budget.is_over(),
        // A large request was received within its own budget.
        Ok(_) => !cx.memory.share.is_within_budget() && cx.memory.large.is_none(),
    };
    if is_rejected {
        request.action = Err(on_over_budget(cx.service));
    }
}

/// Rejects a request that may not run in its database. That is known only once all earlier requests have started.
#[inline]
pub(crate) fn check_database(cx: &Context<'_>, request: &mut Request) {
    let access = cx.session.access();
    if cx.database.has_rules(access)
        && let Ok(action) = &request.action
        && let Err(error) = cx.database.check(action, access, cx.transaction.is_open())
    {
        request.action = Err(error);
    }
}

/// Applies the rules for a subscribed RESP2 client, which cannot distinguish a message from a list reply.
pub(crate) fn restrict_subscriber(cx: &Context<'_>, request: &mut Request) {
    if cx.subscriber.is_none() || Encoding::of(request.protocol, cx.session.resp3()) != Encoding::Resp2 {
        return;
    }
    let name = request.trace.command_name().unwrap_or_default();
    let pong = |text| {
        Ok(Action::Respond(
            Reply::List(vec![Reply::Value("pong".into()), Reply::Value(text)]).into(),
        ))
    };
    request.action = match (name, &request.action) {
        ("QUIT" | "RESET", _) | (_, Err(_) | Ok(Action::Local(Local::Subscription(_)))) => return,
        ("PING", Ok(Action::Respond(Response::Reply(Reply::Value(text))))) => pong(text.clone()),
        ("PING", _) => pong(Bytes::new()),
        _ => Err(err(format!(
            "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            name.to_ascii_lowercase()
        ))),
    };
}
