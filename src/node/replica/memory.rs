//! Feeds the ledger with what only the replica knows.

use std::sync::Arc;

use super::Replica;
use crate::kv::Defragmentation;
use crate::node::api::MemoryReport;
use crate::node::context::Host;
use crate::node::memory::{Account, Ledger, Limit, Sample, Usage};
use crate::node::requests::Admission;

impl<C> Replica<C> {
    /// Counts the memory of a new replica in this ledger.
    pub(in crate::node) fn with_ledger(mut self, ledger: Arc<Ledger>) -> Replica<C> {
        self.admission = Admission::new(&ledger);
        self.cx.memory = Usage::new(ledger);
        self
    }

    /// Records a measurement of the process's resident memory, and its limit.
    pub(in crate::node) fn record_memory(&mut self, resident_bytes: u64, code_bytes: usize, limit: Limit) {
        self.record_sample(self.sample(resident_bytes, code_bytes), limit);
    }

    fn record_sample(&mut self, sample: Sample, limit: Limit) {
        let (memory, store) = (&mut self.cx.memory, &self.cx.store);
        memory.record(self.cx.now.ticks, limit, sample);
        memory.warn(|| store.cache_footprint());
        let feeds = self.reads.feeds();
        feeds.limit_history(memory.buffer_bytes().1, memory.is_tight());
        feeds.limit_subscriptions(memory.ledger());
        self.limit_journals();
    }

    /// Applies a new `maxmemory` to the log and the history, also on a node that measures nothing.
    pub(super) fn review_buffers(&mut self) {
        let memory = &mut self.cx.memory;
        let before = memory.buffer_bytes();
        memory.limit_buffers(self.cx.store.eviction().max_memory);
        if memory.buffer_bytes() != before {
            self.reads.feeds().limit_history(memory.buffer_bytes().1, false);
            self.limit_journals();
        }
    }

    /// The replies and the messages for proxies may each take half as much as the history. Replies that are still
    /// needed may also take a share of the free memory.
    fn limit_journals(&self) {
        let bytes = self.cx.memory.buffer_bytes().1 / 2;
        let (journal, ledger) = (self.cx.links.journal(), self.cx.memory.ledger());
        journal.limit_memory(bytes, Some(ledger.queue_share(journal.bytes())));
        self.reads.feeds().broker().limit_recent(bytes);
    }

    /// Records a measurement of the resident memory, and its limit.
    #[cfg(test)]
    pub(in crate::node) fn on_resident_memory(&mut self, resident_bytes: u64, limit_bytes: u64) {
        self.record_memory(resident_bytes, 0, Limit::new(limit_bytes));
    }

    /// The same for a use that has lasted.
    #[cfg(test)]
    pub(in crate::node) fn hold_memory(&mut self, resident_bytes: u64, limit_bytes: u64) {
        self.cx.memory.forget_samples();
        self.on_resident_memory(resident_bytes, limit_bytes);
    }

    /// Brings the accounts up to date, which no measurement does on a node without a limit.
    pub(in crate::node) fn count_memory(&mut self, code_bytes: usize) {
        let sample = self.sample(0, code_bytes);
        self.cx.memory.count(&sample);
    }

    fn sample(&self, resident_bytes: u64, code_bytes: usize) -> Sample {
        let journal_bytes = self.cx.links.journal().bytes() + self.reads.feeds().broker().recent_bytes();
        let (topic_bytes, message_bytes) = self.reads.feeds().subscription_bytes();
        Sample {
            resident_bytes,
            code_bytes: code_bytes as u64,
            state_bytes: self.cx.store.memory_bytes(),
            saved_bytes: self.cx.store.saved_bytes(),
            recency_bytes: self.reads.feeds().recency().bytes(),
            log_bytes: self.cx.raft.log_bytes() as u64,
            history_bytes: self
                .reads
                .feeds()
                .with_history(|history| history.memory_bytes() + journal_bytes)
                as u64,
            parked_bytes: self.sequencer.bytes() as u64,
            topic_bytes: topic_bytes as u64,
            message_bytes: message_bytes as u64,
            is_retaining: self.is_writing_snapshot()
                || self.cx.raft.has_follower_catching_up()
                || self.is_behind(),
        }
    }

    pub(in crate::node) fn is_writing_snapshot(&self) -> bool {
        self.compaction.is_writing() || self.cx.memory.ledger().is_saving()
    }

    /// The name and size of each account of the ledger. Public for the simulator only.
    pub fn memory_accounts(&self) -> Vec<(&'static str, u64)> {
        let ledger = self.cx.memory.ledger();
        Vec::from(Account::ALL.map(|(account, name)| (name, ledger.held(account))))
    }

    pub(super) fn memory_report(&self) -> MemoryReport {
        let memory = &self.cx.memory;
        let others = [
            ("overhead", memory.overhead_bytes()),
            ("gaps", memory.gap_bytes()),
        ];
        let parts = self.memory_accounts().into_iter().chain(others);
        let leader = self.cx.raft.leader().and_then(|id| self.cx.peers.report(id));
        let delay = self.sequencer.delay(&self.cx);
        MemoryReport {
            state: memory.state().name().into(),
            parts: parts.map(|(name, bytes)| (name.into(), bytes)).collect(),
            write_delay: delay
                .or_else(|| leader?.write_delay)
                .map(|delay| delay.reason().to_owned()),
        }
    }

    /// Runs one step of the pass. Returns whether more remain.
    pub(in crate::node) fn defragment(&mut self, pass: &mut Defragmentation, host: &mut impl Host) -> bool {
        // The pass moves nothing that a copy of the state shares.
        self.scripts.drop_speculation(host);
        pass.step(&mut self.cx.store)
    }
}
