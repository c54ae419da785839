//! The replicated settings, as `CONFIG GET` shows them.

use bytes::Bytes;

use super::View;
use crate::kv::state::unconfirmed::Patterns;
use crate::kv::{DbSet, DeliveryMode, EventFilter, NODE_MAX_ENTRIES, Policy};

/// A setting that the feature level lacks has its default.
#[derive(Debug)]
pub(crate) struct ReplicatedSettings {
    pub(crate) cache: DbSet,
    pub(crate) databases: u16,
    pub(crate) delivery: DeliveryMode,
    pub(crate) delivery_except: Bytes,
    pub(crate) events: EventFilter,
    /// 0 if each node's own limit applies.
    pub(crate) max_memory_bytes: u64,
    pub(crate) node_entries: u8,
    /// Of the selected database.
    pub(crate) policy: Policy,
    pub(crate) redeliver_keys: Bytes,
}

impl View {
    pub(crate) fn replicated_settings(&self) -> ReplicatedSettings {
        let settings = &self.settings;
        ReplicatedSettings {
            cache: settings.cache.unwrap_or_default(),
            databases: settings.databases(),
            delivery: self.delivery.mode_at(self.level()),
            delivery_except: self.delivery.except_text(),
            events: settings.events,
            max_memory_bytes: settings.eviction.max_memory.bytes,
            node_entries: settings.stream_node_entries.unwrap_or(NODE_MAX_ENTRIES),
            policy: settings.policies().of(self.selected()),
            redeliver_keys: Patterns::text_of(self.redeliver_keys.as_ref()),
        }
    }
}
