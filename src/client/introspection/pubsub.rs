//! PUBSUB: the subscriptions on this node, as far as the user may see them.

use crate::client::acl::auth::Access;
use crate::client::commands::TopicQuery;
use crate::client::service::quantum::Quantum;
use crate::kv::Reply;
use crate::node::Broker;

pub(crate) async fn inspect(
    broker: &Broker,
    access: &Access,
    query: &TopicQuery,
    quantum: &mut Quantum<'_>,
) -> Reply {
    let is_visible = |name: &[u8]| {
        access
            .permissions()
            .is_none_or(|permissions| permissions.may_inspect(name))
    };
    quantum.complete(query.start(broker, is_visible)).await
}
