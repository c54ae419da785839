//! Tells a connection's subscriptions and its tracking state about each request that starts.

use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{Action, ConnectionAction};
use crate::client::connection::state::{Context, Request};

/// What remains to be done once the request has started.
pub(crate) struct Listening {
    is_login: bool,
    /// Whether CLIENT CACHING outlasts the request.
    keeps_caching: bool,
}

impl Listening {
    pub(crate) fn before_start(cx: &mut Context<'_>, request: &mut Request) -> Listening {
        if matches!(request.action, Ok(Action::Connection(ConnectionAction::Reset))) {
            cx.drop_subscriber();
        }
        if let Some(subscriber) = &mut cx.subscriber
            && request
                .action
                .as_ref()
                .is_ok_and(|action| action.mutation().is_some() || action.is_exec())
        {
            subscriber.on_write(cx.pipeline.next_ticket());
        }
        track(cx, request);
        Listening {
            is_login: matches!(&request.action, Ok(Action::Connection(action)) if action.login().is_some()),
            keeps_caching: request.trace.command_name() == Some("CLIENT"),
        }
    }

    pub(crate) fn after_start(self, cx: &mut Context<'_>) {
        if let Some(tracking) = &mut cx.tracking {
            if !cx.transaction.is_open() || cx.transaction.has_failed() {
                tracking.discard_queued();
            }
            if !cx.transaction.is_open() && !self.keeps_caching {
                tracking.reset_caching();
            }
        }
        if let Some(subscriber) = cx.subscriber.as_ref().filter(|_| self.is_login) {
            subscriber.set_user(cx.session.access());
        }
    }
}

fn track(cx: &mut Context<'_>, request: &mut Request) {
    let (ticket, in_transaction) = (cx.pipeline.next_ticket(), cx.transaction.is_open());
    if in_transaction
        && let Ok(Action::Connection(ConnectionAction::Tracking(action @ TrackingAction::Caching(_)))) =
            &request.action
    {
        // It applies to the commands that are queued after it.
        let response = cx.perform_tracking(action, request.protocol);
        request.action = Ok(Action::Respond(response));
    }
    if let Some(tracking) = cx.tracking.as_deref_mut() {
        let before = tracking.queued_bytes();
        tracking.on_written(cx.pipeline.first_ticket());
        tracking.on_request(request, ticket, in_transaction, &cx.service.node);
        let added = tracking.queued_bytes().saturating_sub(before);
        if !cx.transaction.has_failed() {
            cx.transaction.charge(added);
        }
    }
}
