//! PUBSUB: the subscriptions on this node, as far as the user may see them.
//!
//! It looks at one topic at a time, and yields in between. Like SCAN, it may miss one that is added meanwhile.

use bytes::Bytes;

use crate::base::glob::{Glob, Progress, Steps};
use crate::client::acl::auth::Access;
use crate::client::commands::TopicQuery;
use crate::client::service::quantum::Quantum;
use crate::kv::Reply;
use crate::node::{Broker, TopicKind};

/// The part of one match that runs between two looks at the quantum.
const MATCH_STEPS: usize = 1 << 13;

pub(crate) async fn inspect(
    broker: &Broker,
    access: &Access,
    query: &TopicQuery,
    quantum: &mut Quantum<'_>,
) -> Reply {
    let is_visible = |name: &Bytes| {
        access
            .permissions()
            .is_none_or(|permissions| permissions.may_inspect(name))
    };
    quantum.complete(|| broker.clean_up()).await;
    let mut replies = Vec::new();
    match query {
        TopicQuery::Patterns => {
            return Reply::Integer(
                broker.with_topics(|topics| topics.names(TopicKind::Pattern).len()) as i64,
            );
        }
        TopicQuery::Names(kind, pattern) => {
            let glob = Glob::new(pattern.as_deref().unwrap_or(b"*"));
            let mut last: Option<Bytes> = None;
            while let Some(name) = broker.with_topics(|topics| topics.name_after(*kind, last.as_deref())) {
                let mut progress = Progress::default();
                let is_listed = || {
                    let is_match = glob.resume(&name, &mut progress, &mut Steps::new(MATCH_STEPS));
                    is_match.map(|is_match| is_match && is_visible(&name))
                };
                if quantum.complete(is_listed).await {
                    replies.push(Reply::Value(name.clone()));
                }
                last = Some(name);
            }
        }
        TopicQuery::Subscribers(kind, names) => {
            for name in names {
                let count = || match is_visible(name) {
                    true => broker.with_topics(|topics| topics.subscribers(*kind, name)),
                    false => 0,
                };
                let count = quantum.run(count).await;
                replies.extend([Reply::Value(name.clone()), Reply::Integer(count as i64)]);
            }
        }
    }
    Reply::List(replies)
}
