//! Rejects a write whose own data cannot fit into `maxmemory`, so that it neither stops other writers nor empties a
//! cache.
//!
//! Redis counts the whole request against the limit. Here only the part counts that is stored, less what the write
//! frees, so an overwrite needs no room for both values. The state at the end of the log decides. A state that is
//! already beyond the limit is left to `memory`, and whatever that admits is admitted here too.

use crate::base::limits::NEW_NAMES_MAX_BYTES;
use crate::kv::{Impact, Store, Write};
use crate::node::context::Context;
use crate::node::memory::eviction_target;

/// Whether the request may exceed its room once the writes in flight have added up to `in_flight_bytes`.
#[inline]
pub(crate) fn may_lack_room(store: &Store, write: &Write, in_flight_bytes: u64) -> bool {
    let max = store.eviction().max_memory;
    if max.bytes == 0 {
        return false;
    }
    let bytes = in_flight_bytes.saturating_add(write.mutation().size_hint() as u64);
    (bytes > eviction_target(max.bytes) || bytes > max.bytes.saturating_sub(max.used_bytes(store)))
        && room_bytes(store, write).is_none_or(|room| room < bytes)
}

/// What the write could store if the whole cache were evicted. `None` if there is no limit, or it is exceeded anyway.
pub(crate) fn room_bytes(store: &Store, write: &Write) -> Option<u64> {
    let max = Some(store.eviction().max_memory).filter(|max| max.bytes > 0)?;
    let kept_bytes = (max.used_bytes(store)).saturating_sub(store.cache_size().counted_bytes);
    let room = max.bytes.checked_sub(kept_bytes)?;
    Some(match store.may_evict_from(write.database()) {
        true => room.min(eviction_target(max.bytes)),
        false => room,
    })
}

/// Whether a write without scripts, or the effects of one with them, must be rejected.
#[cold]
pub(crate) fn exceeds_room(cx: &Context, store: &Store, write: &Write, room: u64) -> bool {
    let (db, mutation) = (write.db(store), write.mutation());
    let growth = match mutation.is_effects() {
        true => mutation.growth(db, true),
        false => db.carried_growth(mutation, &cx.trials),
    };
    // The room includes the write's own cached keys, so what it overwrites there must not count twice.
    let own_bytes = || store.cached_size_of(&write.sources()).counted_bytes;
    growth > 0
        && growth.saturating_add(own_bytes()) > room
        && match db.impact(mutation, true, &cx.trials) {
            Impact::Rearranges { name_bytes } => name_bytes > NEW_NAMES_MAX_BYTES,
            Impact::Replaces | Impact::TakesJob => false,
            Impact::Adds => true,
        }
        && !store.is_retry(write, cx.time_ms())
}
