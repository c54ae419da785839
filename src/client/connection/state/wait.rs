//! A blocking command in progress. It is alone in the pipeline.

use std::sync::Arc;

use crate::client::acl::recheck::Recheck;
use crate::client::protocol::codec::Protocol;
use crate::client::service::registry::Blocked;

/// Ends the wait of a connection that closes. As in Redis, a RESP client gets no reply.
pub(crate) const ABANDONED: &str = "the connection is closing; nothing was popped";

pub(crate) struct Wait {
    pub(crate) protocol: Protocol,
    pub(crate) recheck: Arc<Recheck>,
    pub(crate) is_cancelled: bool,
    pub(crate) _counted: Blocked,
}
