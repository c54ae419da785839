//! PUBSUB: the subscriptions on this node, as far as the user may see them.

use bytes::Bytes;

use crate::base::glob::Glob;
use crate::client::acl::auth::Access;
use crate::client::commands::TopicQuery;
use crate::kv::Reply;
use crate::node::{Broker, TopicKind};

pub(crate) fn inspect(broker: &Broker, access: &Access, query: &TopicQuery) -> Reply {
    let is_visible = |name: &Bytes| {
        access
            .permissions()
            .is_none_or(|permissions| permissions.may_inspect(name))
    };
    broker.with_topics(|topics| match query {
        TopicQuery::Patterns => Reply::Integer(topics.names(TopicKind::Pattern).len() as i64),
        TopicQuery::Names(kind, pattern) => {
            let glob = Glob::new(pattern.as_deref().unwrap_or(b"*"));
            let names = topics
                .names(*kind)
                .filter(|name| glob.matches(name) && is_visible(name));
            Reply::List(names.cloned().map(Reply::Value).collect())
        }
        TopicQuery::Subscribers(kind, names) => {
            let pairs = names.iter().flat_map(|name| {
                let count = if is_visible(name) {
                    topics.subscribers(*kind, name)
                } else {
                    0
                };
                [Reply::Value(name.clone()), Reply::Integer(count as i64)]
            });
            Reply::List(pairs.collect())
        }
    })
}
