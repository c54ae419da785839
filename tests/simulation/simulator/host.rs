//! The simulator's `Host`. It records the effects of an iteration, for the world to perform.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftline::kv::{Garbage, View};
use raftline::raft::{
    Batch, Entry, EntryId, Envelope, Index, LeaseEnvelope, NodeId, SnapshotHeader, Term, Ticks,
};
use raftline::storage::Committed;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::{Host, JoinAction, Stamp};
use raftline::unstable::transport::{self, Members, Profile, Report};
use raftline::unstable::{self, EngineHost};

use crate::simulator::disk::{Job, Taking};

/// Identifies another node's call by caller, connection and sequence number.
#[derive(Clone, Copy, Debug)]
pub struct CallId {
    pub caller: u64,
    pub connection: u64,
    pub sequence: u64,
    pub is_stream_write: bool,
}

impl From<CallId> for transport::CallId {
    fn from(call: CallId) -> transport::CallId {
        let connection = 2 * call.connection + u64::from(call.is_stream_write);
        unstable::call_id(NodeId(call.caller), connection, call.sequence)
    }
}

impl From<transport::CallId> for CallId {
    fn from(call: transport::CallId) -> CallId {
        let (caller, connection, sequence) = unstable::call_parts(call);
        CallId {
            caller: caller.0,
            connection: connection / 2,
            sequence,
            is_stream_write: connection % 2 == 1,
        }
    }
}

/// An action that the engine requests.
pub enum Effect {
    Send(Envelope),
    SendLease(LeaseEnvelope),
    Disk(Job),
    Call {
        to: u64,
        term: Term,
        sequence: u64,
        order: Bytes,
        deadline: Ticks,
    },
    Cancel(u64),
    Abort(u64),
    Answer(CallId, Bytes),
    StateHash(Index, u64),
    AdoptMembers(Members),
    Report(u64, Report),
    RequireLevel(u32),
    Join(JoinAction),
    /// The response in the exchange with this number.
    JoinResponse(u64, Box<Profile>),
}

/// The effects of one event loop iteration, in order.
pub struct Effects {
    pub list: Vec<Effect>,
    /// The peers to which this process has dialed a connection that is open.
    pub connected: BTreeSet<u64>,
    cluster_id: [u8; 16],
    /// Connections tell an executed write by its stamp. This one lies in the future, so no time passes after it.
    stamp: Stamp,
    /// Slow entries and scripts, each with the time at which it is done. The replica polls every millisecond meanwhile.
    entries: Vec<(u64, Box<dyn FnOnce() + Send>)>,
    entries_started: u64,
    now_us: u64,
    /// How long the next slow entry takes, unless that is random.
    pub entry_us: Option<u64>,
    /// How long the next scripts on the worker take, last first.
    pub scripts_us: Vec<u64>,
}

impl Effects {
    pub fn new(rng: &mut Rng) -> Effects {
        Effects {
            list: Vec::new(),
            connected: BTreeSet::new(),
            cluster_id: u128::from(rng.next_u64()).to_be_bytes(),
            stamp: (Instant::now() + Duration::from_secs(1 << 30)).into(),
            entries: Vec::new(),
            entries_started: 0,
            now_us: 0,
            entry_us: None,
            scripts_us: Vec::new(),
        }
    }

    /// When the slow entries and scripts are done, if any is running.
    pub fn busy_until(&self) -> Option<u64> {
        self.entries.iter().map(|(done_at, _)| *done_at).max()
    }

    pub fn advance_entries(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.entries
            .extract_if(.., |(done_at, _)| *done_at <= now_us)
            .for_each(|(_, job)| job());
    }
}

impl Host for Effects {
    type CallId = transport::CallId;

    fn send(&mut self, envelope: Envelope) {
        self.list.push(Effect::Send(envelope));
    }
    fn persist(&mut self, batch: Batch) {
        self.list.push(Effect::Disk(Job::Persist(batch)));
    }
    fn send_chunk(&mut self, envelope: Envelope) {
        self.list.push(Effect::Disk(Job::SendChunk(envelope)));
    }
    fn store_chunk(&mut self, envelope: Envelope) {
        self.list.push(Effect::Disk(Job::StoreChunk(envelope)));
    }
    fn take_snapshot(&mut self, header: SnapshotHeader, view: View, _: raftline::kv::History) {
        let taking = Box::new(Taking::new(header, view));
        self.list.push(Effect::Disk(Job::Take(taking)));
    }
    fn adopt_snapshot(&mut self, committed: Committed, drop_upto: EntryId) {
        self.list.push(Effect::Disk(Job::Adopt(committed, drop_upto)));
    }
    fn mark_applied(&mut self, last: EntryId) {
        self.list.push(Effect::Disk(Job::MarkApplied(last)));
    }
    fn measure_free_space(&mut self) {
        self.list.push(Effect::Disk(Job::MeasureFreeSpace));
    }
    fn run_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        match self.scripts_us.pop().unwrap_or(0) {
            0 => job(),
            us => self.entries.push((self.now_us + us, job)),
        }
    }
    fn run_entry(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.entries_started += 1;
        let mut rng = Rng::new(u128::from_be_bytes(self.cluster_id) as u64 ^ self.entries_started);
        let random_us = match rng.below(256) {
            0 => rng.below(1_000_000),
            1..32 => rng.below(30_000),
            _ => 0,
        };
        match self.entry_us.unwrap_or(random_us) {
            0 => job(),
            us => self.entries.push((self.now_us + us, job)),
        }
    }
    fn discard(&mut self, _: Garbage) {}
    fn call(&mut self, to: NodeId, term: Term, sequence: u64, order: Bytes, deadline: Ticks) -> bool {
        let to = to.0;
        self.list.push(Effect::Call {
            to,
            term,
            sequence,
            order,
            deadline,
        });
        true
    }
    fn cancel(&mut self, sequence: u64) {
        self.list.push(Effect::Cancel(sequence));
    }
    fn abort_connection(&mut self, to: NodeId) {
        self.list.push(Effect::Abort(to.0));
    }
    fn caller_of(&self, call: &transport::CallId) -> NodeId {
        unstable::call_parts(*call).0
    }
    fn answer(&mut self, call: transport::CallId, reply: Bytes) {
        self.list.push(Effect::Answer(call.into(), reply));
    }
    fn tell_state_hash(&mut self, index: Index, hash: u64) {
        self.list.push(Effect::StateHash(index, hash));
    }
    fn adopt_members(&mut self, members: Members) {
        self.list.push(Effect::AdoptMembers(members));
    }
    fn report(&mut self, to: NodeId, report: Report) {
        self.list.push(Effect::Report(to.0, report));
    }
    fn send_lease(&mut self, envelope: LeaseEnvelope) {
        self.list.push(Effect::SendLease(envelope));
    }
    fn require_level(&mut self, level: u32) {
        self.list.push(Effect::RequireLevel(level));
    }
    fn mark_rebuild(&mut self) {
        self.list.push(Effect::Disk(Job::MarkRebuild));
    }
    fn release_spares(&mut self) {}
    fn keep_contradicted(&mut self) {}
    fn run_read_only_script(&mut self, job: Box<dyn FnOnce() + Send>) {
        self.run_script(job);
    }
    fn clear_recovering(&mut self) {
        self.list.push(Effect::Disk(Job::ClearRecovering));
    }
    fn write_flag(&mut self, is_set: bool) {
        self.list.push(Effect::Disk(Job::WriteFlag(is_set)));
    }
    fn adopt_cluster_id(&mut self, cluster_id: [u8; 16]) {
        self.list.push(Effect::Disk(Job::SetClusterId(cluster_id)));
    }
    fn mint_cluster_id(&mut self) -> [u8; 16] {
        self.cluster_id
    }
    fn stamp(&self) -> Stamp {
        self.stamp
    }
}

/// The simulated disk keeps no history and loses no files, and the members do not count each other's clients.
impl EngineHost for Effects {
    fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer.0)
    }
    fn code_bytes(&self) -> usize {
        0
    }
    fn mark_committed(&mut self, _: EntryId) {}
    fn on_received(&mut self, _: Committed) {}
    fn rewrite_log(&mut self, _: EntryId, _: Vec<Entry>) {
        unreachable!("no file was reported lost");
    }
    fn bound_history(&mut self, _: Option<u64>) {}
    fn census(&mut self, call: transport::CallId, _: Bytes) {
        self.answer(call, Bytes::new());
    }
    fn join(&mut self, action: JoinAction) {
        self.list.push(Effect::Join(action));
    }
}
