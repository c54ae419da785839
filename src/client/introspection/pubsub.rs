//! PUBSUB: the subscriptions on this node, or in standalone mode on all, as far as the user may see them.

use crate::client::acl::auth::Access;
use crate::client::census;
use crate::client::commands::TopicQuery;
use crate::client::service::{Service, quantum::Quantum};
use crate::kv::Reply;
use crate::node::RedisMode;

pub(crate) async fn inspect(
    service: &Service,
    access: &Access,
    query: &TopicQuery,
    quantum: &mut Quantum<'_>,
) -> Reply {
    let is_visible = |name: &[u8]| {
        access
            .permissions()
            .is_none_or(|permissions| permissions.may_inspect(name))
    };
    if service.redis_mode() == RedisMode::Standalone {
        let reply = census::topics(service, query, is_visible, quantum).await;
        return reply.unwrap_or_else(Reply::Error);
    }
    quantum
        .complete(query.start(service.node.broker(), is_visible))
        .await
}
