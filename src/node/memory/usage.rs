//! Derives from samples of the resident size what is free now, and what will stay in use.
//!
//! The *overhead* is what no account explains: the program, fragmentation, and the error in the size of the state. It
//! is the minimum over a second or two, so memory that is about to be freed rejects and evicts nothing. That time
//! does not advance while a snapshot, a script or a node that catches up holds memory for longer.
//!
//! The minimum lags behind on a node that has just started or grown. What it may still lack is *unsettled*. That evicts
//! nothing either, but a write that would need it waits until it proves to be free.
//!
//! Deleted data leaves *gaps*, which new data can fill. They are no overhead, but the node tries to close them. If new
//! data does not fit into them and the node stays critical, it is full all the same.
//!
//! A copy shares memory with its source until the state is loaded again, so the state counts in full.

use std::sync::Arc;

use super::ledger::{Account, Ledger, Reservation};
use super::policy::{
    CODE_MAX_BYTES, Limit, MemoryState, OVERHEAD_ONE_IN, buffers_beside, split_buffers, unpaced,
};
use crate::base::units;
use crate::kv::MaxMemory;
use crate::raft::Ticks;

/// A minimum covers between one and two of these.
const PERIOD_MS: u64 = 1000;

/// The resident size, and the accounts that only the replica knows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    pub resident_bytes: u64,
    pub state_bytes: u64,
    /// By how much `Store::footprint` exceeds that. Capacities and targets include it, so all nodes use the same unit.
    pub saved_bytes: u64,
    pub recency_bytes: u64,
    pub log_bytes: u64,
    pub history_bytes: u64,
    pub parked_bytes: u64,
    /// Topics and tracked keys.
    pub topic_bytes: u64,
    pub message_bytes: u64,
    pub code_bytes: u64,
    /// Whether a snapshot or a member that catches up keeps memory from being freed.
    pub is_retaining: bool,
}

/// The least of the recent values.
#[derive(Clone, Copy, Debug, Default)]
struct RecentMin {
    previous: Option<u64>,
    current: Option<u64>,
    period_left_ms: u64,
}

impl RecentMin {
    /// Returns the minimum so far.
    fn add(&mut self, value: u64, elapsed_ms: u64) -> u64 {
        self.period_left_ms = self.period_left_ms.saturating_sub(elapsed_ms);
        if self.period_left_ms == 0 {
            (self.previous, self.period_left_ms) = (self.current.take(), PERIOD_MS);
        }
        let least = value.min(self.current.unwrap_or(value));
        self.current = Some(least);
        least.min(self.previous.unwrap_or(least))
    }

    /// The same, but 0 until a whole period has been seen.
    fn settled(&self) -> u64 {
        self.previous.unwrap_or(0).min(self.current.unwrap_or(0))
    }
}

/// The replica's view of the node's memory. Without a limit, nothing is short.
#[derive(Debug)]
pub(crate) struct Usage {
    ledger: Arc<Ledger>,
    /// For the accounts of [`Sample`].
    sampled: [Reservation; 6],
    limit: Option<Limit>,
    sample: Sample,
    state: MemoryState,
    used_bytes: u64,
    unexplained_bytes: u64,
    overhead_bytes: u64,
    unsettled_bytes: u64,
    gap_bytes: u64,
    connection_bytes: u64,
    /// The same when the node was last neither full nor critical.
    fitting_connection_bytes: u64,
    /// The size of the state at that time.
    fitting_state_bytes: u64,
    buffer_bytes: u64,
    buffer_max_bytes: u64,
    code_max_bytes: u64,
    sampled_at: Ticks,
    least_state: RecentMin,
    least_overhead: RecentMin,
    least_used: RecentMin,
    stays_critical: bool,
    /// Set from the warning until the node is normal again, so that hovering does not repeat it.
    has_warned: bool,
}

impl Usage {
    pub(crate) fn new(ledger: Arc<Ledger>) -> Usage {
        use Account::{Code, History, Log, Requests, State, Subscriptions};
        Usage {
            sampled: [State, Log, History, Requests, Subscriptions, Code].map(|account| ledger.open(account)),
            ledger,
            limit: None,
            sample: Sample::default(),
            state: MemoryState::Normal,
            used_bytes: 0,
            unexplained_bytes: 0,
            overhead_bytes: 0,
            unsettled_bytes: 0,
            gap_bytes: 0,
            connection_bytes: 0,
            fitting_connection_bytes: 0,
            fitting_state_bytes: 0,
            buffer_bytes: u64::MAX,
            buffer_max_bytes: u64::MAX,
            code_max_bytes: CODE_MAX_BYTES,
            sampled_at: Ticks(0),
            least_state: RecentMin::default(),
            least_overhead: RecentMin::default(),
            least_used: RecentMin::default(),
            stays_critical: false,
            has_warned: false,
        }
    }

    /// Updates the accounts. This is all that a node without a limit does.
    pub(crate) fn count(&mut self, sample: &Sample) {
        let held = [
            sample.state_bytes + sample.recency_bytes,
            sample.log_bytes,
            sample.history_bytes,
            sample.parked_bytes,
            sample.topic_bytes + sample.message_bytes,
            sample.code_bytes,
        ];
        for (reservation, bytes) in self.sampled.iter_mut().zip(held) {
            reservation.set(bytes);
        }
    }

    pub(crate) fn record(&mut self, now: Ticks, limit: Limit, sample: Sample) {
        self.count(&sample);
        let held = |account| self.ledger.held(account);
        let reserved = self.ledger.reserved_bytes();
        let explained = Account::ALL
            .iter()
            .map(|(account, _)| held(*account))
            .sum::<u64>();
        let is_passing = sample.is_retaining || held(Account::Scripts) > 0;
        let (buffers, resident) = (
            sample.log_bytes + sample.history_bytes,
            sample.resident_bytes.max(sample.state_bytes) + held(Account::Sockets),
        );
        self.buffer_bytes = limit.buffer_bytes(resident.saturating_sub(buffers) + reserved);
        let yielding = buffers.min(self.buffer_bytes).saturating_sub(limit.floor_bytes());
        self.used_bytes = resident.saturating_sub(if sample.is_retaining { 0 } else { yielding });
        self.unexplained_bytes = resident.saturating_sub(explained.saturating_sub(reserved));
        self.settle(now, limit, sample, is_passing);
        (self.limit, self.sample) = (Some(limit), sample);

        self.connection_bytes = self.ledger.connection_bytes();
        let lasting = self.lasting_bytes(sample.state_bytes);
        self.state = match self.used_bytes.max(lasting) {
            bytes if bytes >= limit.start_of(MemoryState::Critical) => MemoryState::Critical,
            _ if lasting >= limit.start_of(MemoryState::Full) => MemoryState::Full,
            bytes if bytes >= limit.start_of(MemoryState::Tight) => MemoryState::Tight,
            _ => MemoryState::Normal,
        };
        self.code_max_bytes = limit.code_bytes(lasting - sample.code_bytes);
        self.limit_connections(limit, lasting - self.connection_bytes);
        let spare = limit.free_beside(lasting + self.gap_bytes);
        let free = limit.free_beside(self.used_bytes + reserved);
        self.ledger
            .record(limit, self.state, free, spare.max(free).max(0).cast_unsigned());
    }

    /// Connections alone leave the floor for data. When the data then grows, they keep what they had and get the floor
    /// more, so that clients can reconnect and an operator can drain the node.
    ///
    /// A follower's data can grow beyond its limit, if the leader has fewer connections. They then give way, down to
    /// the floor, before they make the node critical. They give way to nothing else, such as the overhead that a burst
    /// of connections causes: the node only rejects new ones then.
    fn limit_connections(&mut self, limit: Limit, other_bytes: u64) {
        if self.state < MemoryState::Full {
            self.fitting_connection_bytes = self.connection_bytes;
            self.fitting_state_bytes = self.sample.state_bytes;
        }
        let (full, floor) = (limit.start_of(MemoryState::Full), limit.floor_bytes());
        let alone = full.saturating_sub(floor + self.overhead_bytes).max(floor);
        let kept = self.fitting_connection_bytes + floor;
        let beside_data = full.saturating_add(floor).saturating_sub(other_bytes);
        self.ledger
            .limit_connections(alone.min(kept), alone.min(beside_data));
        let most = limit
            .start_of(MemoryState::Critical)
            .saturating_sub(floor + other_bytes)
            .max(floor);
        let surplus = self.connection_bytes.saturating_sub(most);
        let has_grown = self.sample.state_bytes > self.fitting_state_bytes + floor;
        self.ledger
            .set_surplus_connections(if has_grown && surplus > floor { surplus } else { 0 });
    }

    /// Divides the unexplained memory into overhead, gaps, what is unsettled and what is passing.
    fn settle(&mut self, now: Ticks, limit: Limit, sample: Sample, is_passing: bool) {
        let elapsed_ms = now.since(std::mem::replace(&mut self.sampled_at, now));
        let gaps = (self.gap_bytes + self.sample.state_bytes).saturating_sub(sample.state_bytes);
        self.gap_bytes = gaps.min(self.unexplained_bytes.saturating_sub(self.overhead_bytes));
        let rest = self.unexplained_bytes - self.gap_bytes;
        let settling_ms = if is_passing { 0 } else { elapsed_ms };
        let least = self.least_overhead.add(rest, settling_ms);
        let growth = sample.state_bytes - self.least_state.add(sample.state_bytes, settling_ms);
        self.overhead_bytes = self.least_overhead.settled();
        self.unsettled_bytes = rest.min(least + growth / OVERHEAD_ONE_IN) - self.overhead_bytes;
        self.least_used.add(self.used_bytes, elapsed_ms);
        self.stays_critical = self.least_used.settled() >= limit.start_of(MemoryState::Critical);
    }

    /// Makes the next sample count as if it had lasted.
    #[cfg(test)]
    pub(crate) fn forget_samples(&mut self) {
        for least in [
            &mut self.least_state,
            &mut self.least_overhead,
            &mut self.least_used,
        ] {
            (least.previous, least.current) = (Some(u64::MAX), Some(u64::MAX));
        }
    }

    pub(crate) fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    pub(crate) fn limit(&self) -> Option<Limit> {
        self.limit
    }

    #[inline]
    pub(crate) fn state(&self) -> MemoryState {
        self.state
    }

    #[inline]
    pub(crate) fn is_tight(&self) -> bool {
        self.state >= MemoryState::Tight
    }

    pub(crate) fn is_retaining(&self) -> bool {
        self.sample.is_retaining
    }

    /// What counts against the limit; `None` without one.
    pub(crate) fn used_bytes(&self) -> Option<u64> {
        self.limit.map(|_| self.used_bytes)
    }

    pub(crate) fn overhead_bytes(&self) -> u64 {
        self.overhead_bytes
    }

    pub(crate) fn gap_bytes(&self) -> u64 {
        self.gap_bytes
    }

    #[inline]
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.limit.map(|_| self.ledger.free_bytes())
    }

    /// What would be free without any work in flight.
    #[inline]
    pub(crate) fn spare_bytes(&self) -> Option<u64> {
        self.free_bytes().map(|free| free.max(self.ledger.spare_bytes()))
    }

    /// What the next request can get. It can reuse the memory that earlier ones have freed, and holds `own_bytes`.
    #[inline]
    pub(crate) fn available_bytes(&self, own_bytes: u64) -> Option<u64> {
        self.available_beside(self.unsettled_bytes, own_bytes)
    }

    #[inline]
    fn available_beside(&self, unsettled_bytes: u64, own_bytes: u64) -> Option<u64> {
        let (free, held) = (self.free_bytes()?, |account| self.ledger.held(account));
        if self.sample.is_retaining {
            return Some(free);
        }
        let others = held(Account::Requests).saturating_sub(own_bytes)
            + held(Account::Replies)
            + self.ledger.reserved_bytes()
            + unsettled_bytes;
        Some(free.max(self.ledger.spare_bytes().saturating_sub(others)))
    }

    /// Whether much more may be available once the overhead is known.
    #[inline]
    pub(crate) fn is_unsettled(&self) -> bool {
        self.is_significant(self.unsettled_bytes) && !self.sample.is_retaining
    }

    /// A script may try the unsettled memory, because the node stops one that takes too much.
    #[inline]
    pub(crate) fn execution_bytes(&self) -> Option<u64> {
        Some(self.limit?.execution_bytes(self.available_beside(0, 0)?))
    }

    /// The same for a transaction in the log, which nothing can stop.
    #[inline]
    pub(crate) fn transaction_bytes(&self) -> Option<u64> {
        Some(self.limit?.execution_bytes(self.available_bytes(0)?))
    }

    /// What a script may take beyond the free memory, because the smallest budget needs it on a full node.
    pub(crate) fn execution_min_bytes(&self) -> u64 {
        self.limit.map_or(0, |limit| limit.execution_bytes(0))
    }

    /// What a leader may log while it writes a snapshot, so that the snapshot does not make it critical.
    pub(crate) fn snapshot_headroom(&self) -> Option<u64> {
        let limit = self.limit?;
        let left = limit
            .start_of(MemoryState::Critical)
            .saturating_sub(self.used_bytes);
        Some(left.max(limit.trickle_bytes()))
    }

    /// The most for the applied log, and for the feed history.
    pub(crate) fn buffer_bytes(&self) -> (usize, usize) {
        split_buffers(self.buffer_bytes.min(self.buffer_max_bytes))
    }

    /// The most for compiled scripts.
    #[inline]
    pub(crate) fn code_max_bytes(&self) -> usize {
        self.code_max_bytes as usize
    }

    /// Scales the log and the history with `maxmemory`.
    pub(crate) fn limit_buffers(&mut self, max: MaxMemory) {
        self.buffer_max_bytes = if max.counts_memory {
            buffers_beside(max.bytes)
        } else {
            u64::MAX
        };
    }

    fn lasting_bytes(&self, state_bytes: u64) -> u64 {
        state_bytes.saturating_add(
            self.sample.recency_bytes
                + self.sample.topic_bytes
                + self.sample.code_bytes
                + self.connection_bytes
                + self.overhead_bytes,
        )
    }

    /// The size of the replicated state at which the lasting memory reaches this threshold.
    #[inline]
    fn state_bytes_at(&self, state: MemoryState) -> Option<u64> {
        let bytes = self.limit?.start_of(state).saturating_sub(self.lasting_bytes(0));
        Some(bytes.saturating_add(self.sample.saved_bytes))
    }

    /// The size at which eviction keeps the replicated state.
    #[inline]
    pub(crate) fn cache_target_bytes(&self) -> Option<u64> {
        self.state_bytes_at(MemoryState::Tight)
    }

    /// The size of the replicated state at which the node is full.
    #[inline]
    pub(crate) fn capacity_bytes(&self) -> Option<u64> {
        self.state_bytes_at(MemoryState::Full)
    }

    /// Whether the replicated state may have this size.
    #[inline]
    pub(crate) fn fits(&self, state_bytes: u64) -> bool {
        !self.stays_critical
            && self
                .capacity_bytes()
                .is_none_or(|capacity| state_bytes <= capacity)
    }

    /// Whether a state of this size may cache another reply. Cached replies take at most half of it, and stop growing
    /// on a full node unless they are few.
    pub(crate) fn may_cache_reply(&self, state_bytes: u64, reply_bytes: u64) -> bool {
        self.fits(state_bytes.max(2 * reply_bytes)) || !self.is_significant(reply_bytes)
    }

    /// Whether a table or a gap of this size is worth acting on.
    pub(crate) fn is_significant(&self, bytes: u64) -> bool {
        self.limit.is_some_and(|limit| bytes > limit.floor_bytes())
    }

    /// Whether the allocator should return its free memory all the time, and whether it should now and then.
    pub(crate) fn needs_purge(&self) -> (bool, bool) {
        let free = self.ledger.free_bytes();
        (
            self.is_tight() || self.unexplained_bytes > free,
            self.unexplained_bytes > unpaced(free),
        )
    }

    /// A full cache is tight for good, which is no problem. `evictable_bytes` is its size.
    pub(crate) fn problem(&self, evictable_bytes: u64) -> Option<String> {
        let (limit, kept) = (
            self.limit?,
            (self.sample.state_bytes + self.sample.saved_bytes).saturating_sub(evictable_bytes),
        );
        (self.stays_critical || Some(kept) >= self.cache_target_bytes()).then(|| {
            format!(
                "this process needs {} of memory, and limits.max_resident_memory allows {limit}: at the \
                 limit, writes that add data can fail with OOM; delete keys, or give all nodes more memory",
                units::size(self.used_bytes >> 20 << 20)
            )
        })
    }

    /// Logs the [problem](Self::problem) when it begins.
    pub(crate) fn warn(&mut self, evictable_bytes: impl FnOnce() -> u64) {
        self.has_warned &= self.is_tight();
        if self.is_tight() && !self.has_warned && self.problem(evictable_bytes()).is_some() {
            self.has_warned = true;
            tracing::warn!(
                resident_bytes = self.sample.resident_bytes,
                limit_bytes = self.limit.map(Limit::shown_bytes),
                "memory use is near limits.max_resident_memory"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// A node with a limit of 1000 bytes.
    struct Node(Usage, Ticks);

    impl Node {
        fn new() -> Node {
            Node(Usage::new(Arc::default()), Ticks(0))
        }

        fn run(&mut self, ms: u64, sample: Sample) -> &Usage {
            for _ in 0..ms / 10 {
                self.1 = self.1.after(10);
                self.0.record(self.1, Limit::new(1000), sample);
            }
            &self.0
        }
    }

    fn sample(resident_bytes: u64, state_bytes: u64) -> Sample {
        Sample {
            resident_bytes,
            state_bytes,
            ..Sample::default()
        }
    }

    #[test]
    fn a_passing_peak_changes_neither_the_capacity_nor_the_size_of_a_cache() {
        let mut node = Node::new();
        let sizes = |usage: &Usage| (usage.capacity_bytes(), usage.cache_target_bytes());
        assert_eq!(sizes(node.run(3000, sample(800, 700))), (Some(900), Some(800)));
        let usage = node.run(900, sample(1120, 700));
        assert!(usage.state() == MemoryState::Critical && usage.fits(900));
        let retaining = Sample {
            is_retaining: true,
            ..sample(1050, 700)
        };
        assert_eq!(sizes(node.run(9000, retaining)), (Some(900), Some(800)));
        assert_eq!(sizes(node.run(3000, sample(850, 700))), (Some(850), Some(750)));
    }

    #[test]
    fn occasional_scripts_and_snapshots_do_not_hide_the_overhead() {
        for (script_bytes, is_retaining) in [(50, false), (0, true)] {
            let mut node = Node::new();
            let mut script = node.0.ledger().open(Account::Scripts);
            let mut passing = sample(900, 600);
            passing.is_retaining = is_retaining;
            for _ in 0..6 {
                script.set(script_bytes);
                node.run(10, passing);
                script.set(0);
                node.run(490, sample(800, 600));
            }
            assert_eq!(node.0.available_bytes(0), Some(325));
            assert_eq!(node.0.capacity_bytes(), Some(800));
            script.set(script_bytes);
            node.run(9000, passing);
            script.set(0);
            let usage = node.run(900, sample(900, 600));
            assert_eq!(usage.capacity_bytes(), Some(800), "their memory is freed later");
        }
    }

    #[test]
    fn the_overhead_of_a_new_process_is_not_available() {
        let mut node = Node::new();
        let usage = node.run(10, sample(800, 600));
        assert_eq!(usage.available_bytes(0), Some(325));
        assert_eq!(usage.cache_target_bytes(), Some(900));
    }

    #[test]
    fn the_overhead_of_new_data_is_not_available_but_freed_memory_is() {
        let mut node = Node::new();
        node.run(3000, sample(100, 0));
        for (resident_bytes, available_bytes) in [(850, 275), (1050, 125)] {
            let usage = node.run(100, sample(resident_bytes, 600));
            assert_eq!(usage.available_bytes(0), Some(available_bytes));
            assert_eq!(usage.cache_target_bytes(), Some(800));
        }
        node.run(3000, sample(700, 600));
        assert_eq!(node.run(100, sample(1050, 600)).available_bytes(0), Some(425));
    }

    /// A leader with fewer connections can fill a follower beyond its limit.
    #[test]
    fn clients_can_reconnect_to_a_node_that_data_has_overfilled() {
        for state_bytes in [900, 1000, 1050] {
            let mut node = Node::new();
            let mut connections = node.0.ledger().open(Account::Connections);
            connections.set(100);
            node.run(3000, sample(600, 500));
            for (held, admits) in [(100, true), (0, true), (100, true), (130, true), (131, false)] {
                connections.set(held);
                let usage = node.run(3000, sample(state_bytes + held, state_bytes));
                assert_eq!(
                    usage.ledger().admits_connection(),
                    admits,
                    "{held} beside {state_bytes}"
                );
            }
        }
    }

    #[test]
    fn connections_give_way_only_to_data_that_grows_beyond_the_limit() {
        for (state_bytes, gives_way) in [(500, false), (800, true)] {
            let mut node = Node::new();
            let mut connections = node.0.ledger().open(Account::Connections);
            connections.set(400);
            node.run(3000, sample(900, 500));
            let ledger = node.run(3000, sample(1200, state_bytes)).ledger();
            let surplus = ledger.surplus_connection_bytes().now_or_never();
            assert_eq!(surplus.is_some(), gives_way, "{state_bytes}");
        }
    }

    #[test]
    fn what_packing_saves_is_capacity() {
        let packed = Sample {
            saved_bytes: 2000,
            ..sample(500, 400)
        };
        let mut node = Node::new();
        let usage = node.run(3000, packed);
        assert_eq!((usage.state(), usage.problem(0)), (MemoryState::Normal, None));
        assert!(usage.fits(2900) && !usage.fits(2901) && usage.cache_target_bytes() == Some(2800));
    }

    #[test]
    fn gaps_are_reused_unless_the_node_stays_critical() {
        let mut node = Node::new();
        assert_eq!(node.run(3000, sample(1000, 900)).state(), MemoryState::Full);
        let usage = node.run(3000, sample(1000, 200));
        assert!(usage.fits(900) && usage.gap_bytes() == 700 && usage.spare_bytes() == Some(125));
        assert!(!node.run(3000, sample(1110, 310)).fits(311));
        let usage = node.run(10, sample(410, 310));
        assert!(usage.fits(900) && usage.gap_bytes() == 0 && usage.state() == MemoryState::Normal);
    }

    #[test]
    fn the_log_gives_way_and_never_makes_a_node_tight() {
        let mut node = Node::new();
        for (state_bytes, buffer_bytes) in [(400, 166), (700, 100), (860, 31)] {
            let with_log = Sample {
                log_bytes: buffer_bytes,
                ..sample(state_bytes + buffer_bytes, state_bytes)
            };
            let usage = node.run(3000, with_log);
            let (log, history) = usage.buffer_bytes();
            assert_eq!(
                ((log + history) as u64, usage.state()),
                (buffer_bytes, MemoryState::Normal)
            );
            assert_eq!(usage.free_bytes(), Some(1125 - 31 - state_bytes));
        }
    }
}
