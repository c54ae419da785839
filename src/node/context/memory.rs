//! What the memory of this node and of its quorum allows the next write.
//!
//! A leader goes by its own ledger and by the reports of the followers. A write must fit on a quorum. A cache must fit
//! on every voter, because a voter that is killed for its size cannot replace another.

use super::Context;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::MaxMemory;
use crate::node::memory::{Account, blind_eviction_bytes};
use crate::raft::NodeId;
use crate::transport::Report;
use crate::wire::member::Allowance;

/// Near the limit, new entries or replies may take all free memory in this time.
pub(crate) const TURNOVER_MS: u64 = 500;

/// How far they may run ahead of that rate.
pub(crate) const BURST_MS: u64 = TURNOVER_MS / 4;

/// What the followers' latest reports allow a leader. `u64::MAX` is no limit, as on any other node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumMemory {
    free_bytes: u64,
    /// The same, but unlimited for a follower that is not tight. A follower has its leader's figure here.
    paced_bytes: u64,
    available_bytes: u64,
    spare_bytes: u64,
    pub(super) execution_bytes: u64,
    cache_target_bytes: u64,
    /// Whether every quorum includes a follower that is full.
    is_full: bool,
}

impl Default for QuorumMemory {
    fn default() -> QuorumMemory {
        QuorumMemory {
            free_bytes: u64::MAX,
            paced_bytes: u64::MAX,
            available_bytes: u64::MAX,
            spare_bytes: u64::MAX,
            execution_bytes: u64::MAX,
            cache_target_bytes: u64::MAX,
            is_full: false,
        }
    }
}

#[inline]
fn least(own: Option<u64>, reported: u64) -> Option<u64> {
    Some(own.unwrap_or(u64::MAX).min(reported)).filter(|bytes| *bytes < u64::MAX)
}

fn free_bytes(report: &Report) -> u64 {
    report.allowance.allocation_bytes.saturating_mul(2)
}

fn paced_bytes(report: &Report) -> u64 {
    match report.memory_tight || report.memory_full {
        true => free_bytes(report),
        false => u64::MAX,
    }
}

fn spare_bytes(report: &Report) -> u64 {
    report.allowance.spare_bytes.unwrap_or(0).max(free_bytes(report))
}

impl Context {
    #[inline]
    pub(crate) fn max_memory(&self) -> MaxMemory {
        self.store.eviction().max_memory.or(self.options.max_memory_bytes)
    }

    /// Whether that limit counts the growth of a write in advance, as `limits.max_memory` does. `maxmemory` counts only
    /// what the write carries, as in Redis.
    #[inline]
    pub(crate) fn has_strict_limit(&self) -> bool {
        self.options.max_memory_bytes > 0 && self.store.eviction().max_memory.bytes == 0
    }

    /// What one entry may store: half of the free memory, because building a result can take twice its size. The entry
    /// itself subtracts what the entries before it store.
    #[inline]
    pub(crate) fn allocation_bytes(&self) -> Option<u64> {
        let ledger = self.memory.ledger();
        let own = self
            .memory
            .limit()
            .map(|_| 2 * ledger.share(ledger.held(Account::Entries)));
        least(own, self.quorum_memory.free_bytes).map(|bytes| bytes / 2)
    }

    /// See [`Usage::available_bytes`](crate::node::memory::Usage::available_bytes).
    #[inline]
    pub(crate) fn available_bytes(&self, own_bytes: u64) -> Option<u64> {
        least(
            self.memory.available_bytes(own_bytes),
            self.quorum_memory.available_bytes,
        )
    }

    /// What one request could get if it were alone.
    pub(crate) fn spare_bytes(&self) -> Option<u64> {
        least(self.memory.spare_bytes(), self.quorum_memory.spare_bytes)
    }

    /// The free memory of the members that are tight.
    #[inline]
    pub(crate) fn paced_bytes(&self) -> Option<u64> {
        let own = self.memory.is_tight().then(|| self.memory.free_bytes());
        least(own.flatten(), self.quorum_memory.paced_bytes)
    }

    /// The size at which eviction keeps the state.
    #[inline]
    pub(crate) fn cache_target_bytes(&self) -> Option<u64> {
        least(
            self.memory.cache_target_bytes(),
            self.quorum_memory.cache_target_bytes,
        )
    }

    #[inline]
    pub(crate) fn are_followers_full(&self) -> bool {
        self.quorum_memory.is_full
    }

    /// By how much the state can grow until the resident memory of this node or of another stops writes.
    pub(crate) fn headroom_bytes(&self) -> Option<u64> {
        let leader = self.raft.leader().and_then(|id| self.peers.report(id));
        if self.are_followers_full()
            || leader.is_some_and(|report| report.memory_full)
            || !self.memory.fits(0)
        {
            return Some(0);
        }
        Some(
            self.memory
                .capacity_bytes()?
                .saturating_sub(self.store.footprint()),
        )
    }

    /// Whether this node is tight, or the followers are full.
    #[inline]
    pub(crate) fn is_memory_scarce(&self) -> bool {
        self.memory.is_tight() || self.quorum_memory.is_full
    }

    /// The use of memory at which a script that starts now is stopped. It may take what this node has free and a quorum
    /// has available, and a little more.
    pub(crate) fn script_cutoff(&self) -> Option<u64> {
        let available = least(self.memory.free_bytes(), self.quorum_memory.available_bytes)?
            .max(EXECUTION_MIN_BYTES as u64);
        let margin = self.memory.execution_min_bytes().min(available / 2);
        Some((self.memory.used_bytes()? + margin).saturating_add(available))
    }

    /// Half of this node's free memory.
    #[inline]
    pub(crate) fn own_allocation_bytes(&self) -> u64 {
        self.memory.free_bytes().map_or(u64::MAX, |bytes| bytes / 2)
    }

    pub(crate) fn own_allowance(&self) -> Allowance {
        Allowance {
            allocation_bytes: self.own_allocation_bytes(),
            execution_bytes: self.memory.execution_bytes().unwrap_or(u64::MAX),
            spare_bytes: self.memory.spare_bytes(),
            cache_target_bytes: self.memory.cache_target_bytes(),
        }
    }

    /// Call it when the members' reports may have changed.
    pub(crate) fn review_quorum_memory(&mut self) {
        if !self.raft.is_leader() {
            let leader = self.raft.leader().and_then(|id| self.peers.report(id));
            self.quorum_memory = QuorumMemory {
                paced_bytes: leader.map_or(u64::MAX, paced_bytes),
                ..QuorumMemory::default()
            };
            return;
        }
        let is_active = |id| id == self.raft.id() || self.raft.is_active(id);
        let is_full = |id| self.peers.report(id).is_some_and(|report| report.memory_full);
        let is_full =
            !self.raft.has_quorum(|id| is_active(id) && !is_full(id)) && self.raft.has_quorum(is_active);
        self.quorum_memory = QuorumMemory {
            free_bytes: self.quorum_bytes(free_bytes),
            paced_bytes: self.quorum_bytes(paced_bytes),
            available_bytes: self.quorum_bytes(|report| match report.memory_retained {
                true => free_bytes(report),
                false => spare_bytes(report),
            }),
            spare_bytes: self.quorum_bytes(spare_bytes),
            execution_bytes: self.quorum_bytes(|report| report.allowance.execution_bytes),
            cache_target_bytes: self.least_cache_target(is_full).unwrap_or(u64::MAX),
            is_full,
        };
    }

    fn least_cache_target(&self, is_quorum_full: bool) -> Option<u64> {
        let voters = self
            .member_reports()
            .filter(|(id, _)| self.raft.membership().is_voter(*id));
        let targets = voters.filter_map(|(_, received)| {
            let smaller = || {
                let evicted = blind_eviction_bytes(self.store.cache_bytes());
                self.store.footprint().saturating_sub(evicted)
            };
            let report = &received.report;
            (report.allowance.cache_target_bytes)
                .or_else(|| (is_quorum_full && report.memory_full).then(smaller))
        });
        targets.min()
    }

    /// The most that the active followers of a quorum all report, or the least of any without one.
    fn quorum_bytes(&self, figure: fn(&Report) -> u64) -> u64 {
        let (raft, own) = (&self.raft, self.raft.id());
        let reported = |id: NodeId| self.peers.report(id).map_or(u64::MAX, figure);
        let all = || raft.membership().others(own).map(reported);
        let has_quorum =
            |bytes: &u64| raft.has_quorum(|id| id == own || raft.is_active(id) && reported(id) >= *bytes);
        all()
            .chain([u64::MAX])
            .filter(has_quorum)
            .max()
            .or_else(|| all().min())
            .unwrap_or(u64::MAX)
    }
}
