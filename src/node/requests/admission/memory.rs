//! Decides whether a node serves requests, and whether the leader has the memory for a write.

use std::collections::VecDeque;

use crate::base::limits::{NEW_NAMES_MAX_BYTES, RECORDS_MAX_BYTES};
use crate::kv::{Code, Impact, Mutation, Reply, Write};
use crate::node::context::Context;
use crate::raft::Index;

/// The memory that proposed writes may need when they are applied. Bounded by the number of those writes.
#[derive(Debug, Default)]
pub struct ReservedMemory {
    /// Index, bytes and retry id.
    writes: VecDeque<(Index, u64, Option<u64>)>,
    bytes: u64,
    /// The smallest size of the state since it was found full.
    full_at_bytes: Option<u64>,
    /// The size of the new names that were admitted since then.
    name_bytes: u64,
    /// The work of checking replies since the event loop last yielded for it.
    read_work: u64,
}

impl ReservedMemory {
    pub fn proposed(&mut self, index: Index, bytes: u64, retry_id: Option<u64>) {
        if bytes > 0 || retry_id.is_some() {
            self.writes.push_back((index, bytes, retry_id));
            self.bytes += bytes;
        }
    }

    /// Whether this write was proposed before.
    fn has(&self, retry_id: Option<u64>) -> bool {
        retry_id.is_some() && self.writes.iter().any(|(_, _, proposed)| *proposed == retry_id)
    }

    /// Releases the reservations up to this index, whichever entries were applied there.
    pub fn applied(&mut self, index: Index) {
        while let Some((proposed, bytes, _)) = self.writes.front()
            && *proposed <= index
        {
            self.bytes -= bytes;
            self.writes.pop_front();
        }
    }

    /// Returns the number of bytes to reserve for a write, or the error that rejects it.
    #[inline]
    pub fn admit(&mut self, cx: &Context, write: &Write) -> Result<u64, Reply> {
        if let Some(error) = self.revocation_error(cx, write) {
            return Err(error);
        }
        let mutation = write.mutation();
        let growth = match cx.options.max_memory_bytes {
            0 if !threatens_resident_limit(cx, mutation) => 0,
            0 => mutation.growth(write.db(&cx.store), true),
            _ => mutation.growth(write.db(&cx.store), is_next(cx)),
        };
        let exceeded = if growth > 0 {
            self.exceeded_limit(cx, write, growth)
        } else {
            None
        };
        self.memory_error(cx, write, exceeded).map_or(Ok(growth), Err)
    }

    /// Leaves further writes to the next iteration once the checks have done as much work as applying may.
    #[inline]
    pub fn yield_if_due(&mut self, cx: &mut Context) {
        if self.read_work > cx.options.apply_written_bytes {
            self.read_work = 0;
            cx.writes_paused_until = cx.writes_paused_until.max(cx.now.ticks.after(1));
        }
    }

    /// The error text for the limit that rejects a write that may add up to `growth` bytes, if any does.
    fn exceeded_limit(&mut self, cx: &Context, write: &Write, growth: u64) -> Option<&'static str> {
        let mutation = write.mutation();
        let (needed, limit) = (self.bytes.saturating_add(growth), cx.options.max_memory_bytes);
        let text = if limit > 0 && cx.store.bytes().saturating_add(needed) > limit {
            "keys and values have reached limits.max_memory; nothing was written; delete keys first"
        } else if threatens_resident_limit(cx, mutation) && !cx.memory.has_capacity(&cx.store, needed) {
            "the leader has reached limits.max_resident_memory; nothing was written; delete keys first"
        } else if cx.memory.are_followers_full() {
            "a follower that the quorum needs has reached limits.max_resident_memory; nothing was written; delete \
             keys first"
        } else {
            (self.full_at_bytes, self.name_bytes) = (None, 0);
            return None;
        };
        self.adds_to_full_state(cx, write).then_some(text)
    }

    fn adds_to_full_state(&mut self, cx: &Context, write: &Write) -> bool {
        let mutation = write.mutation();
        let expected = cx.store.bytes() + self.bytes;
        let full_at = self.full_at_bytes.map_or(expected, |bytes| bytes.min(expected));
        // Until then, the entries of earlier leaders may still add to the state.
        self.full_at_bytes = cx.has_applied_in_term().then_some(full_at);
        // Writes in flight could shrink what it overwrites, but the limit is then exceeded by at most their bytes.
        if mutation.carries_all() {
            return mutation.growth(write.db(&cx.store), true) > 0;
        }
        match write.db(&cx.store).impact(mutation, is_next(cx), &cx.trials) {
            Impact::Rearranges { .. }
                if expected > full_at + RECORDS_MAX_BYTES && mutation.adds_records() =>
            {
                true
            }
            Impact::Rearranges { name_bytes: 0 } | Impact::Replaces => false,
            Impact::Rearranges { name_bytes } => {
                // Either bounds the names: the growth also counts pending entries, and the sum also deleted names.
                let used = cx.store.bytes().saturating_sub(full_at).min(self.name_bytes);
                let is_rejected = used + name_bytes > NEW_NAMES_MAX_BYTES;
                self.name_bytes += if is_rejected { 0 } else { name_bytes };
                is_rejected
            }
            Impact::Adds => true,
        }
    }

    /// The error if there is no memory for the write or for its cached reply. A retry needs none.
    #[inline]
    fn memory_error(&mut self, cx: &Context, write: &Write, exceeded: Option<&'static str>) -> Option<Reply> {
        let too_long = cx.store.caching_error(write, &mut self.read_work);
        if exceeded.is_none() && too_long.is_none() || cx.store.is_retry(write, cx.time_ms()) {
            return None;
        }
        if self.may_be_in_flight(cx, write) {
            let text =
                "there is no capacity for this write, but an earlier attempt may be in flight: retry it";
            return Some(Reply::error(Code::UnknownResult, text));
        }
        exceeded.map(|text| Reply::error(Code::Oom, text)).or(too_long)
    }

    /// See [`kv::Store::revocation_error`]. A retry already has a cached reply.
    #[inline]
    fn revocation_error(&self, cx: &Context, write: &Write) -> Option<Reply> {
        let error = cx.store.revocation_error(write)?;
        if cx.store.is_retry(write, cx.time_ms()) {
            return None;
        }
        let text =
            "this write revokes too many keys at once, but an earlier attempt may be in flight: retry it";
        let is_known = self.may_be_in_flight(cx, write);
        Some(if is_known {
            Reply::error(Code::UnknownResult, text)
        } else {
            error
        })
    }

    /// Whether an earlier attempt of this write may be in the log and not applied yet.
    fn may_be_in_flight(&self, cx: &Context, write: &Write) -> bool {
        let retry_id = write.retry_id();
        retry_id.is_some() && !cx.has_applied_in_term() || self.has(retry_id)
    }
}

/// Whether this node leads, and has a quorum only with followers that have reached their limit on resident memory.
pub fn needs_full_followers(cx: &Context) -> bool {
    let is_active = |id| id == cx.raft.id() || cx.raft.is_active(id);
    let is_full = |id| cx.peers.report(id).is_some_and(|report| report.memory_full);
    cx.raft.is_leader()
        && !cx.raft.has_quorum(|id| is_active(id) && !is_full(id))
        && cx.raft.has_quorum(is_active)
}

/// Whether a write is checked against the limit on resident memory. Far from that limit, most are not: what a command
/// carries is in memory already, and the estimate for a stored result can be many times its real size.
#[inline]
fn threatens_resident_limit(cx: &Context, mutation: &Mutation) -> bool {
    cx.memory.is_scarce() || mutation.amplifies()
}

/// Whether an entry that is proposed now is applied next.
#[inline]
fn is_next(cx: &Context) -> bool {
    cx.raft.log().last().index.0 == cx.store.applied()
}

/// The error if this node serves no requests at all.
#[inline]
pub fn unavailable(cx: &Context, is_diverged: bool) -> Option<Reply> {
    if cx.raft.is_removed() {
        let text = "this node was removed from its cluster and no longer serves requests; use another node; \
             nothing was done";
        return Some(Reply::error(Code::ClusterDown, text));
    }
    if cx.waits_to_be_added() {
        if cx.settings.auto_join {
            let text = "this node is waiting to found or join a cluster: STATUS shows why; nothing was done";
            return Some(Reply::error(Code::ClusterDown, text));
        }
        let text = format!(
            "this node is waiting to be added to a cluster: run {} on a member; nothing was done",
            cx.add_command(cx.raft.id())
        );
        return Some(Reply::error(Code::ClusterDown, text));
    }
    if is_diverged {
        let text = "this node's state has diverged from the other nodes, so it does not serve requests; use \
             another node; nothing was done";
        return Some(Reply::error(Code::ClusterDown, text));
    }
    None
}
