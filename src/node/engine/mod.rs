//! One iteration of a node, without I/O.
//!
//! The driver and the simulator both collect [`Inputs`] and call [`Engine::step`]. Only the engine can change its
//! replica, so the order of the inputs, the choice of the fast path and what connections are told are the same in both.

mod availability;
mod commit_schedule;
mod host;
mod inputs;
mod own_record;
pub(in crate::node) mod pressure;
mod published;
mod shared;
mod users;

use std::sync::Arc;

use crate::kv::{Defragmentation, History, Store, StoredUsers};
use crate::node::context::{CENSUS, Now, Options, Received, SnapshotEvent};
use crate::node::membership::Joining;
use crate::node::replica::{Replica, UnreadableEntry};
use crate::node::snapshot::Summary;
use crate::raft::{EntryId, Raft, Ticks};
use crate::transport::{CallId, Event};
pub(crate) use availability::Availability;
use commit_schedule::CommitSchedule;
pub use host::EngineHost;
pub use inputs::{Done, Inputs, JoinInput};
use own_record::OwnRecord;
pub(in crate::node) use pressure::Pressure;
pub(crate) use published::Published;
#[cfg(test)]
pub(crate) use published::Statistics;
pub(crate) use shared::Shared;
pub(crate) use users::AppliedUsers;

/// What a node starts from.
pub(crate) struct Start {
    pub(crate) options: Options,
    pub(crate) raft: Raft,
    pub(crate) store: Store,
    /// The feed history that leads to `store`.
    pub(crate) history: History,
    /// The snapshot on the disk, which `store` may be ahead of.
    pub(crate) snapshot: Summary,
    pub(crate) joining: Option<Joining>,
}

/// Why a node must exit.
#[derive(Debug)]
pub enum Exit {
    /// A write to the disk has failed, for this reason.
    Disk(String),
    /// The data directory is marked for a resync.
    Rebuild,
    /// A committed entry cannot be decoded.
    Unreadable(UnreadableEntry),
}

/// A replica, and what connects it to the node's handles.
pub struct Engine {
    replica: Replica<CallId>,
    shared: Arc<Shared>,
    limit: pressure::Limit,
    commit_mark: CommitSchedule,
    /// The users that were last published.
    users: Arc<StoredUsers>,
    own_record: OwnRecord,
    /// The replica's deadline, if the caller has waited since the last iteration.
    idle_until: Option<Ticks>,
    /// Whether the disk thread awaits the entries after the next snapshot.
    is_log_requested: bool,
}

impl Engine {
    pub(crate) fn new(start: Start, shared: Arc<Shared>, now: Now) -> Engine {
        let commit_mark = CommitSchedule::new(start.raft.recalled_commit_index());
        let replica = Replica::new(start.options, start.raft, start.store, now)
            .with_snapshot(start.snapshot)
            .with_deletions(shared.deletions.clone())
            .with_feeds(shared.open_feeds(start.history))
            .with_links(shared.links.clone())
            .with_ledger(Arc::clone(&shared.ledger))
            .with_joining(start.joining)
            .with_host_check(shared.health_check.clone())
            .with_stop_flag(Arc::clone(&shared.is_stopping))
            .measured_in(Arc::clone(&shared.stages));
        Engine {
            replica,
            shared,
            limit: pressure::Limit::default(),
            commit_mark,
            users: Arc::default(),
            own_record: OwnRecord::default(),
            idle_until: None,
            is_log_requested: false,
        }
    }

    /// Makes a release build check, as a debug build does, that no pending entry changes the reply to a local read.
    pub(crate) fn checking_local_reads(mut self) -> Engine {
        self.replica.check_local_reads();
        self
    }

    /// The replica, for reading.
    pub fn replica(&self) -> &Replica<CallId> {
        &self.replica
    }

    /// Runs one iteration. Returns whether there is more to do. Otherwise call [`Engine::idle`].
    ///
    /// # Errors
    /// The node must call [`Engine::stop`] and exit. Unprocessed submissions remain in `inputs`.
    pub fn step(&mut self, now: Now, inputs: &mut Inputs, host: &mut impl EngineHost) -> Result<bool, Exit> {
        self.replica.tick(now);
        if let Some((resident_bytes, limit)) = inputs.memory.take() {
            self.replica
                .record_memory(resident_bytes, host.code_bytes(), limit);
        }
        let is_early = self.idle_until.take().is_some_and(|until| now.ticks < until);
        let only_acknowledges = is_early && inputs.are_acknowledgements();
        let arrived = self.deliver(inputs, host)?;
        let more = match only_acknowledges {
            true => self.replica.work_on_acknowledgements(host),
            false => self.replica.work(host).map(Some),
        };
        let more = more.map_err(Exit::Unreadable)?;
        if more.is_some() {
            self.publish(arrived);
        }
        if let Some(last) = self.commit_mark.take_if_due(self.replica.context()) {
            host.mark_committed(last);
        }
        Ok(more == Some(true))
    }

    /// Begins a wait for inputs. Returns when the next iteration is needed without any.
    pub fn idle(&mut self) -> Ticks {
        let deadline = self.replica.deadline();
        self.idle_until = Some(deadline);
        let mark = self.commit_mark.deadline(self.replica.context());
        mark.map_or(deadline, |mark| mark.min(deadline))
    }

    /// Ends this node's part in commits in memory, before a stop. Returns whether further iterations will clear its
    /// flag. If that stays set, the next process doubts its log.
    pub fn end_receipts(&mut self) -> bool {
        self.replica.end_receipts()
    }

    /// Replies to all pending requests. No iteration may follow.
    pub fn stop(&mut self, host: &mut impl EngineHost) {
        if let Some(last) = self.commit_mark.take(self.replica.context()) {
            host.mark_committed(last);
        }
        self.replica.stop(host);
    }

    /// Passes the inputs to the replica. Returns the number of requests among them.
    fn deliver(&mut self, inputs: &mut Inputs, host: &mut impl EngineHost) -> Result<usize, Exit> {
        for done in inputs.done.drain(..) {
            self.on_done(done, &mut inputs.snapshots, host)?;
        }
        for event in inputs.snapshots.drain(..) {
            self.on_snapshot(event, host);
        }
        let is_call = |event: &&Event| matches!(event, Event::Call { .. });
        let mut arrived = inputs.events.iter().filter(is_call).count();
        for event in inputs.events.drain(..) {
            self.on_event(event, host);
        }
        if self.replica.context().options.auto_join {
            self.advance_joining(&mut inputs.joins, host);
        }
        for submission in inputs.submissions.drain(..) {
            arrived += submission.requests.len();
            self.shared.pressure.taken(submission.requests.len());
            if submission.asks_for_status() {
                self.replica.count_memory(host.code_bytes());
                self.shared.published.update_statistics(&self.replica);
            }
            self.replica.submit_tasks(submission, host);
        }
        Ok(arrived)
    }

    #[inline]
    fn on_done(
        &mut self,
        done: Done,
        snapshots: &mut Vec<SnapshotEvent>,
        host: &mut impl EngineHost,
    ) -> Result<(), Exit> {
        let (replica, shared) = (&mut self.replica, &self.shared);
        match done {
            Done::Persisted { began, ended } => {
                replica.measure_batch(began, ended);
                replica.on_persisted();
            }
            Done::Adopted(last) => {
                // Without a history, nothing up to the latest snapshot can be undone.
                if shared.published.history().is_none() {
                    shared.deletions.forget_through(last.index.0);
                }
                snapshots.push(SnapshotEvent::Adopted(last));
            }
            Done::FreeSpace(bytes) => replica.on_free_space(bytes, host),
            Done::DiskSize(bytes) => replica.on_disk_size(bytes),
            Done::History(extent) => {
                replica.on_history_start(extent.earliest.time_ms);
                shared.published.set_history(extent);
                shared.deletions.forget_through(extent.earliest.last.index.0);
                // `CONFIG SET` can change whether the node is a cache.
                if replica.context().options.bounds_cache_history {
                    host.bound_history(replica.cache_history_bytes());
                }
            }
            Done::FilesLost(path) => replica.on_files_lost(path),
            Done::NeedsSnapshot => {
                self.is_log_requested = true;
                replica.on_snapshot_needed();
            }
            Done::DirectoryGone(reason) => replica.on_rewrite_failed(&reason),
            Done::FilesRestored => replica.on_files_restored(),
            Done::FlagWritten => replica.on_flag_written(),
            Done::MarkedRebuild => {
                replica.on_rebuild_marked();
                return Err(Exit::Rebuild);
            }
            Done::Failed(reason) => return Err(Exit::Disk(reason)),
        }
        Ok(())
    }

    fn on_snapshot(&mut self, event: SnapshotEvent, host: &mut impl EngineHost) {
        if let SnapshotEvent::Received(received) = &event {
            host.on_received(received.committed);
        }
        let is_adopted = matches!(event, SnapshotEvent::Adopted(_));
        self.replica.on_snapshot(event, host);
        // This must precede the truncation of the log in memory past that snapshot.
        if is_adopted
            && let Some((base, entries)) = self
                .replica
                .log_to_rewrite(std::mem::take(&mut self.is_log_requested))
        {
            host.rewrite_log(base, entries);
        }
    }

    fn on_event(&mut self, event: Event, host: &mut impl EngineHost) {
        let replica = &mut self.replica;
        match event {
            Event::Connected {
                peer,
                incarnation,
                release,
            } => replica.on_connected(peer, incarnation, release),
            Event::Refused { peer, refusal } => replica.on_refused(peer, refusal),
            Event::Disconnected { peer, by_peer } => {
                replica.on_disconnected(peer, by_peer);
                if !host.is_connected(peer) {
                    replica.on_unreachable(peer);
                }
            }
            Event::Raft(envelope) => replica.on_message(envelope),
            Event::Call { id, command, .. } if command.first() == Some(&CENSUS) => {
                host.census(id, command.slice(1..));
            }
            Event::Call { id, term, command } => replica.on_call(id, term, &command, host),
            Event::Answer { token, result } => replica.on_answer(token, result),
            Event::Report { from, report } => replica.on_report(from, report),
            Event::Lease(envelope) => replica.on_lease_message(envelope),
            Event::ClusterExists => replica.on_cluster_exists(),
            Event::StateHash { from, index, hash } => replica.on_state_hash(from, index, hash),
        }
    }

    fn advance_joining(&mut self, inputs: &mut Vec<JoinInput>, host: &mut impl EngineHost) {
        for input in inputs.drain(..) {
            match input {
                // A node that has given up may have stopped, or be a member by now.
                JoinInput::Request(_, reply) if reply.is_closed() => {}
                JoinInput::Request(profile, reply) => {
                    if let Some(response) = self.replica.on_join_request(&profile) {
                        let _ = reply.send(response);
                    }
                }
                JoinInput::Response(address, result) => {
                    if let Some(action) = self.replica.on_join_response(address, result) {
                        host.join(action);
                    }
                }
                JoinInput::Stored(record) => self.replica.on_join_stored(record),
            }
        }
        for action in self.replica.advance_joining() {
            host.join(action);
        }
    }

    /// Stores what connections read without a request.
    fn publish(&mut self, arrived: usize) {
        if let count @ 1.. = self.replica.take_abandoned() {
            self.shared.abandoned_writes.add(count as u64);
        }
        let (shared, cx) = (&*self.shared, self.replica.context());
        self.limit
            .update(&shared.pressure, cx, arrived, self.replica.pending());
        shared.published.update(&self.replica);
        if !Arc::ptr_eq(&self.users, cx.store.users()) {
            self.users = Arc::clone(cx.store.users());
            shared.published.users.publish(&cx.store);
        }
        if let Some(shard) = cx.store.shard() {
            self.own_record.publish(cx, shard, &shared.health_check.directory);
        }
    }
}

/// What a real process does between iterations, for the sake of its memory and of its next start.
impl Engine {
    /// Runs one step of the pass. Returns whether more remain.
    pub(in crate::node) fn defragment(
        &mut self,
        pass: &mut Defragmentation,
        host: &mut impl EngineHost,
    ) -> bool {
        self.replica.defragment(pass, host)
    }

    /// Gives up the state, if the snapshot that ends at `last` is still needed. No iteration may run until
    /// [`Engine::restore_state`].
    pub(in crate::node) fn release_state(
        &mut self,
        last: EntryId,
        host: &mut impl EngineHost,
    ) -> Option<Store> {
        self.replica.release_state(last, host)
    }

    pub(in crate::node) fn restore_state(&mut self, received: Received, host: &mut impl EngineHost) {
        self.on_snapshot(SnapshotEvent::Received(Box::new(received)), host);
    }

    /// Starts a snapshot if it would shorten the next start by much. Returns whether one is still wanted.
    pub(in crate::node) fn snapshot_before_stop(&mut self) -> bool {
        self.replica.snapshot_before_stop()
    }
}
