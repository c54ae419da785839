//! Delays the confirmation of a change of subscriptions until the leader has it, because the leader counts the
//! receivers of a message.

use std::time::Duration;

use crate::client::connection::state::Context;
use crate::client::service::Service;
use crate::node::Task;

/// A leader that takes longer has probably failed, and the next one gets all subscriptions anyway.
const SHARING_MAX: Duration = Duration::from_millis(500);

/// Whether the output waits for the next change of subscriptions, so that a pipeline of them needs one round trip to
/// the leader. `replies` were just written, after which the connection starts its buffered requests and writes again.
#[inline]
pub(super) fn holds_confirmations(cx: &Context<'_>, replies: usize) -> bool {
    cx.has_unshared_topics
        && cx.link.is_none()
        && cx.deliveries.is_empty()
        && (replies > 0 && !cx.input.is_empty() || cx.pipeline.starts_with_subscription())
}

/// Waits until the leader has this node's subscriptions.
pub(super) async fn share_topics(service: &Service) {
    service
        .pauses
        .timeout(SHARING_MAX, service.node.ask(Task::ShareTopics))
        .await;
}
