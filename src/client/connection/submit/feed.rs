//! The requests that end a change feed, and those that cannot run beside one in RESP2.

use crate::client::commands::{Action, ConnectionAction, Kind, Local, TopicQuery, err};
use crate::kv::Error;

#[inline]
pub(super) fn ends_feed(action: &Action) -> bool {
    matches!(
        action,
        Action::Unfeed | Action::Connection(ConnectionAction::Reset)
    )
}

/// Whether the reply may be a list that cannot be replaced with an error once the action has started.
pub(super) fn conflicts_with_resp2_feed(action: &Action) -> bool {
    match action {
        Action::Connection(ConnectionAction::Hello { resp3, .. }) => *resp3 != Some(true),
        Action::Local(Local::Topics(query)) => !matches!(query, TopicQuery::Patterns),
        action => action.kind() != Kind::Independent,
    }
}

pub(super) fn feed_is_active() -> Error {
    err(
        "a change feed is active, and RESP2 cannot distinguish its events from replies; nothing was done: send \
         UNFEED first, switch to HELLO 3, or use another connection",
    )
}
