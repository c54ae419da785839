//! The channels that a user may subscribe to.

use crate::base::glob::Glob;
use crate::node::{SWITCH_MASTER, TopicKind};

/// The start of all notification channels, and of the usual pattern `__key*__:*`.
const NOTIFICATION_PREFIX: &[u8] = b"__key";

/// The channels that Sentinel clients subscribe to, often in one request.
const SENTINEL_CHANNELS: [&str; 3] = [SWITCH_MASTER, "+slave-reconf-done", "+replica-reconf-done"];

/// A user's channel patterns.
#[derive(Debug)]
pub(super) struct Channels(Vec<(Vec<u8>, Glob)>);

impl Channels {
    pub(super) fn new(patterns: &[String]) -> Channels {
        Channels(
            patterns
                .iter()
                .map(|text| (text.clone().into_bytes(), Glob::new(text.as_bytes())))
                .collect(),
        )
    }

    pub(super) fn contains(&self, channel: &[u8]) -> bool {
        self.0.iter().any(|(_, glob)| glob.matches(channel))
    }

    /// Whether the user may subscribe. The node's own channels are open, because each message is checked too.
    pub(super) fn allows(&self, kind: TopicKind, name: &[u8]) -> bool {
        let is_granted = match kind {
            TopicKind::Channel | TopicKind::Shard => self.contains(name),
            TopicKind::Pattern => self.0.iter().any(|(granted, _)| {
                granted == name
                    || granted
                        .strip_suffix(b"*")
                        .is_some_and(|prefix| name.starts_with(prefix))
            }),
        };
        is_granted
            || name.starts_with(NOTIFICATION_PREFIX)
            || SENTINEL_CHANNELS.map(str::as_bytes).contains(&name)
    }
}
