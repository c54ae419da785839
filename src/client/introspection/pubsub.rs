//! PUBSUB: the subscriptions on all members, or in Cluster mode on this one, as far as the user may see them.

use crate::client::acl::auth::Access;
use crate::client::census;
use crate::client::commands::TopicQuery;
use crate::client::service::{Service, quantum::Quantum, registry::Client};
use crate::kv::Reply;

pub(crate) async fn inspect(
    service: &Service,
    (client, access): (&Client, &Access),
    query: &TopicQuery,
    quantum: &mut Quantum<'_>,
) -> Reply {
    let is_visible = |name: &[u8]| {
        access
            .permissions()
            .is_none_or(|permissions| permissions.may_inspect(name))
    };
    if service.counts_all_subscribers(client) {
        let reply = census::topics(service, query, is_visible, quantum).await;
        return reply.unwrap_or_else(Reply::Error);
    }
    quantum
        .complete(query.start(service.node.broker(), is_visible))
        .await
}
