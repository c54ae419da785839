//! The channels that a user may subscribe to.

use crate::kv::{Error, Grants};
use crate::node::TopicKind;

/// How the channels and patterns begin with which clients ask for keyspace notifications, invalidations and Sentinel
/// events.
const OPEN_PREFIXES: [&[u8]; 6] = [
    b"__key",
    b"__redis__:invalidate",
    b"+",
    b"-sdown",
    b"[-+]",
    b"switch-master",
];

/// Checks a subscription. Open ones reveal nothing, because each message is checked too.
pub(super) fn check_topic(grants: &Grants, kind: TopicKind, name: &[u8]) -> Result<(), Error> {
    match kind {
        _ if OPEN_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => Ok(()),
        TopicKind::Channel | TopicKind::Shard => grants.check_channel(name),
        TopicKind::Pattern => grants.check_channel_pattern(name),
    }
}
