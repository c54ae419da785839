//! The production [`Host`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::census::CensusQueue;
use super::clock::Clock;
use super::joining::JoinIo;
use super::persist::{Disk, Job};
use super::snapshot_workers::SnapshotThreads;
use super::worker::Worker;
use crate::base::discard::discard;
use crate::base::platform::unix_time;
use crate::kv::{self, Code, Garbage, History, Reply, View};
use crate::node::api::Stamp;
use crate::node::context::Host;
use crate::node::engine::EngineHost;
use crate::node::membership::JoinAction;
use crate::raft::{
    Batch, Entry, EntryId, Envelope, Index, LeaseEnvelope, NodeId, SnapshotHeader, Term, Ticks,
};
use crate::script;
use crate::storage::{CacheBound, Committed, Deletions};
use crate::transport::{CallId, Members, Report, Transport};

/// Performs network and disk I/O for the replica.
pub(crate) struct Io {
    pub clock: Clock,
    pub transport: Arc<Transport>,
    pub disk: Disk,
    pub scripts: Worker,
    pub read_only_scripts: Worker,
    pub entries: Worker,
    pub snapshots: SnapshotThreads,
    pub(super) deletions: Deletions,
    pub(super) census: CensusQueue,
    pub(super) joins: Option<JoinIo>,
}

impl Host for Io {
    type CallId = CallId;

    fn send(&mut self, envelope: Envelope) {
        // Dropped if the queue is full or there is no connection: Raft resends.
        self.transport.send(envelope);
    }

    fn persist(&mut self, batch: Batch) {
        self.disk.submit(Job::Persist(batch));
    }

    fn send_chunk(&mut self, envelope: Envelope) {
        self.snapshots.send_chunk(envelope);
    }

    fn store_chunk(&mut self, envelope: Envelope) {
        self.snapshots.store_chunk(envelope);
    }

    fn take_snapshot(&mut self, header: SnapshotHeader, view: View, history: History) {
        self.snapshots.save_deletions(self.deletions.clone());
        self.snapshots.take(header, view, history);
    }

    fn adopt_snapshot(&mut self, committed: Committed, drop_upto: EntryId) {
        self.disk.submit(Job::Adopt(committed, drop_upto));
    }

    fn mark_applied(&mut self, last: EntryId) {
        self.disk.submit(Job::MarkApplied(last));
    }

    fn release_spares(&mut self) {
        if self.snapshots.take_lacked_space() {
            self.disk.submit(Job::ReleaseHistory);
        }
        self.disk.submit(Job::ReleaseSpares);
        self.snapshots.remove_history();
    }

    fn measure_free_space(&mut self) {
        self.disk.submit(Job::MeasureFreeSpace);
    }

    fn run_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.scripts.submit(job);
    }

    fn run_read_only_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.read_only_scripts.submit(job);
    }

    fn run_entry(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.entries.submit(job);
    }

    fn discard(&mut self, garbage: Garbage) {
        if !garbage.is_small() {
            discard(Box::new(garbage));
        }
    }

    fn call(&mut self, to: NodeId, term: Term, sequence: u64, request: Bytes, deadline: Ticks) -> bool {
        self.transport
            .call(to, term, sequence, request, self.clock.instant(deadline))
    }

    fn cancel(&mut self, sequence: u64) {
        self.transport.cancel(sequence);
    }

    fn abort_connection(&mut self, to: NodeId) {
        self.transport.abort(to);
    }

    fn caller_of(&self, call: &CallId) -> NodeId {
        call.peer
    }

    fn answer(&mut self, call: CallId, reply: Bytes) {
        if !self.transport.answer(call, reply) {
            // Otherwise the caller would wait for its whole timeout. Without a connection this is dropped too.
            let text = "there was no capacity to send the reply back; the write may have been done";
            let reply = Reply::error(Code::UnknownResult, text);
            self.transport.answer(call, kv::encode_reply(&reply));
        }
    }

    fn tell_state_hash(&mut self, index: Index, hash: u64) {
        self.transport.tell_state_hash(index, hash);
    }

    fn report(&mut self, to: NodeId, report: Report) {
        self.transport.report(to, report);
    }

    fn send_lease(&mut self, envelope: LeaseEnvelope) {
        self.transport.send_lease(envelope);
    }

    fn require_level(&mut self, level: u32) {
        self.transport.require_level(level);
    }

    fn adopt_members(&mut self, members: Members) {
        self.transport.set_members(members);
    }

    fn keep_contradicted(&mut self) {
        self.disk.submit(Job::KeepContradicted);
    }

    fn mark_rebuild(&mut self) {
        self.disk.submit(Job::MarkRebuild);
    }

    fn clear_recovering(&mut self) {
        self.disk.submit(Job::ClearRecovering);
    }

    fn write_flag(&mut self, is_set: bool) {
        self.disk.submit(Job::WriteFlag(is_set));
    }

    fn adopt_cluster_id(&mut self, cluster_id: [u8; 16]) {
        self.transport.set_cluster_id(cluster_id);
        self.disk.submit(Job::SetClusterId(cluster_id));
    }

    fn mint_cluster_id(&mut self) -> [u8; 16] {
        let mut bytes = [0; 16];
        if let Err(error) = getrandom::fill(&mut bytes) {
            // The clock is not random, but no two clusters start in the same nanosecond.
            tracing::warn!(%error, "failed to get random bytes; deriving the cluster id from the clock");
            bytes = unix_time().as_nanos().to_be_bytes();
        }
        bytes
    }

    fn stamp(&self) -> Stamp {
        Stamp::now()
    }
}

impl EngineHost for Io {
    fn is_connected(&self, peer: NodeId) -> bool {
        self.transport.is_connected(peer)
    }

    fn code_bytes(&self) -> usize {
        script::code_bytes()
    }

    fn mark_committed(&mut self, last: EntryId) {
        self.disk.submit(Job::MarkCommitted(last));
    }

    fn on_received(&mut self, snapshot: Committed) {
        self.disk.submit(Job::Received(snapshot));
    }

    fn rewrite_log(&mut self, base: EntryId, entries: Vec<Entry>) {
        self.disk.submit(Job::RewriteLog(base, entries));
    }

    fn bound_history(&mut self, max_bytes: Option<u64>) {
        let deletions = self.deletions.clone();
        let bound = max_bytes.map(|max_bytes| CacheBound { max_bytes, deletions });
        self.disk.submit(Job::BoundHistory(bound));
    }

    fn census(&mut self, call: CallId, request: Bytes) {
        self.census.push(call, request, &self.transport);
    }

    fn join(&mut self, action: JoinAction) {
        if let Some(joins) = &mut self.joins {
            joins.perform(action);
        }
    }
}

/// Joins the threads with a timeout: a disk may hang, and this thread still has clients to close.
pub(crate) async fn stop_threads(io: Io) {
    const STOP_MAX: Duration = Duration::from_secs(3);
    let Io { disk, snapshots, .. } = io;
    let stopped = tokio::task::spawn_blocking(move || {
        disk.stop();
        snapshots.stop();
    });
    if tokio::time::timeout(STOP_MAX, stopped).await.is_err() {
        tracing::error!("pending disk writes did not finish within {STOP_MAX:?}; stopping without them");
    }
}
