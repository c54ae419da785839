//! One node's disk: the real storage on a simulated file system, and the timed jobs of the threads that write to it.
//!
//! Three lanes model the three threads: the log, snapshot chunks, and the node's own snapshots. Each runs one job at a
//! time. A snapshot is written chunk by chunk while the log continues. A crash may occur between any two steps, or
//! during one step of each lane.
//!
//! A [`Disk`] outlives the processes that use it. It records what it reported as durable and checks every start against
//! that. The recovered state must match exactly, with or without the batch being written and the snapshot being
//! renamed. A disk may lose data only after bit flips or a rebuild request, and must then be marked as recovering. A
//! disk that was rolled back also loses data, but carries no such mark.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use raftline::kv::View;
use raftline::raft::{
    self, Batch, EntryId, Envelope, HardState, Index, Membership, Message, NodeId, SnapshotHeader,
};
use raftline::storage::fs::{Fs, SimFs};
use raftline::storage::{Committed, Options, SnapshotWriter, Storage, Superfluous};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::{Filled, Incoming, Loaded, Outgoing, SnapshotEvent, Stored, persist_batch};

use crate::simulator::node::Setup;

/// A request to the disk.
pub enum Job {
    Persist(Batch),
    Adopt(Committed, EntryId),
    SetClusterId([u8; 16]),
    MeasureFreeSpace,
    MarkApplied(EntryId),
    MarkRebuild,
    ClearRecovering,
    WriteFlag(bool),
    /// Reads the data of an outgoing chunk.
    SendChunk(Envelope),
    StoreChunk(Envelope),
    Take(Box<Taking>),
    Remove(Superfluous<SimFs>),
}

/// Starts the Raft core after the entries that were applied while loading.
type Resume = Box<dyn FnOnce(raft::Options, raft::Recovered, raft::Ticks) -> raft::Raft>;

/// A snapshot being written.
pub struct Taking {
    header: SnapshotHeader,
    view: View,
    /// The partial file, once writing has begun.
    writer: Option<SnapshotWriter<SimFs>>,
}

impl Taking {
    pub fn new(header: SnapshotHeader, view: View) -> Taking {
        Taking {
            header,
            view,
            writer: None,
        }
    }
}

/// A queue of jobs that run one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    Log,
    Chunks,
    Snapshots,
}

pub const LANES: [Lane; 3] = [Lane::Log, Lane::Chunks, Lane::Snapshots];

impl Job {
    pub fn lane(&self) -> Lane {
        match self {
            Job::SendChunk(_) | Job::StoreChunk(_) => Lane::Chunks,
            Job::Take(_) | Job::Remove(_) => Lane::Snapshots,
            _ => Lane::Log,
        }
    }
}

/// The result of a job.
#[allow(clippy::large_enum_variant, reason = "only a few exist at a time")]
pub enum Done {
    Persisted,
    FreeSpace(u64),
    MarkedRebuild,
    FlagWritten,
    Snapshot(SnapshotEvent),
    /// A fatal error: the process must exit.
    Failed(String),
}

/// How a process ended, as the disk sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Any unsynced data may be lost.
    PowerFailed,
    /// The kernel keeps running, so unsynced writes survive.
    Killed,
}

/// The state that the disk has reported as durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durable {
    pub hard_state: HardState,
    /// The newest snapshot.
    pub snapshot: EntryId,
    /// The log begins after this entry, which a snapshot covers.
    pub base: EntryId,
    /// The IDs of the log's entries.
    pub log: Vec<EntryId>,
}

impl Durable {
    fn of(recovered: &raft::Recovered) -> Durable {
        Durable {
            hard_state: recovered.hard_state,
            snapshot: recovered.snapshot,
            base: recovered.snapshot,
            log: recovered.entries.iter().map(|entry| entry.id).collect(),
        }
    }

    /// The entry at an index, or `None` if it is beyond the log or compacted.
    pub fn at(&self, index: Index) -> Option<EntryId> {
        match index.0.checked_sub(self.base.index.0)? {
            0 => Some(self.base),
            offset => self.log.get(offset as usize - 1).copied(),
        }
    }

    /// Whether the entry is in the log or before it. A snapshot covers only committed entries.
    pub fn holds(&self, id: EntryId) -> bool {
        id.index < self.base.index || self.at(id.index) == Some(id)
    }

    pub fn last(&self) -> EntryId {
        self.log.last().copied().unwrap_or(self.base)
    }

    /// Installs a leader's snapshot, which replaces the log unless that holds `last`. Returns the dropped entries after
    /// `last`.
    fn install(&mut self, last: EntryId) -> Vec<EntryId> {
        if last.index > self.snapshot.index {
            self.snapshot = last;
        }
        if self.holds(last) {
            return Vec::new();
        }
        self.base = last;
        if last.term > self.hard_state.term {
            self.hard_state = HardState {
                term: last.term,
                vote: None,
            };
        }
        let gone = std::mem::take(&mut self.log);
        gone.into_iter().filter(|id| id.index > last.index).collect()
    }

    /// Applies a batch and returns the entries it replaces.
    fn take(&mut self, batch: &Batch) -> Vec<EntryId> {
        let mut replaced = batch.install.map_or(Vec::new(), |last| self.install(last));
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        let Some(first) = batch.entries.first() else {
            return replaced;
        };
        let kept = first.id.index.prev().0.checked_sub(self.base.index.0);
        let kept = kept.expect("log: a batch replaces what a snapshot covers") as usize;
        assert!(kept <= self.log.len(), "log: a batch leaves a hole in it");
        replaced.extend(self.log.split_off(kept));
        self.log.extend(batch.entries.iter().map(|entry| entry.id));
        replaced.into_iter().filter(|id| !self.holds(*id)).collect()
    }

    /// The state recovered if the newest snapshot ends at `last`: that snapshot and the log after it.
    fn starting_at(&self, last: EntryId) -> Durable {
        let mut after = self.clone();
        after.install(last);
        let begin = last.index.0.saturating_sub(after.base.index.0) as usize;
        after.log.drain(..begin.min(after.log.len()));
        (after.base, after.snapshot) = (last, last);
        after
    }
}

/// A step of writing a snapshot.
enum Step {
    Go(Box<SnapshotWriter<SimFs>>),
    End(Committed),
}

/// Whether a one-time write has reached the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Written {
    #[default]
    No,
    Perhaps,
    Yes,
}

/// A copy of the disk, with its durable state and the snapshots it may hold.
struct Kept {
    /// Whether the copy was made just before the log's suffix was replaced.
    is_telling: bool,
    flag: Written,
    fs: SimFs,
    durable: Durable,
    perhaps: BTreeSet<EntryId>,
    named: BTreeSet<EntryId>,
}

/// The storage handles of the running process.
struct Running {
    storage: Storage<SimFs>,
    outgoing: Outgoing<SimFs>,
    incoming: Incoming<SimFs>,
}

pub struct Disk {
    fs: SimFs,
    options: Options,
    running: Option<Running>,
    jobs: BTreeMap<Lane, VecDeque<Job>>,
    /// When each lane's current job finishes.
    due: BTreeMap<Lane, u64>,
    durable: Durable,
    /// The entries that the last write replaced.
    pub replaced: Vec<EntryId>,
    /// Whether an I/O failure was injected, and whether the disk is nearly full.
    fails: bool,
    is_full: bool,
    /// Other states that the disk may be in, because the last process was interrupted while writing them.
    interrupted: Vec<Durable>,
    /// Snapshots that may have been renamed to their final names, and all that ever had such a name.
    perhaps: BTreeSet<EntryId>,
    named: BTreeSet<EntryId>,
    /// Whether bits were flipped since the last start, and whether in the log directory since the log was last
    /// quarantined. Recovery reads data behind a seal or in a spare only once that is in the last segment.
    pub is_damaged: bool,
    is_log_damaged: bool,
    /// Whether a rebuild was requested, and whether the disk is marked for it.
    pub was_asked_to_rebuild: bool,
    rejected: Written,
    /// Whether lost data has yet to be fetched again, and whether the recovering mark was cleared on disk.
    is_recovering: bool,
    cleared: Written,
    /// Whether the flag of commits in memory is set.
    flag: Written,
    /// What the node had acknowledged before losing it, kept until it has caught up; and whether the node reports the
    /// loss, in which case its current log does not count.
    lost: Option<Durable>,
    lacks: bool,
    /// A copy for a rollback; the number of batches until one is made; and whether the disk was rolled back and the
    /// node has neither noticed nor fetched the lost entries again.
    copy: Option<Kept>,
    copy_after: Option<u64>,
    is_put_back: bool,
    pub recoveries: u64,
    pub installed: u64,
    /// The starts that applied a part of the log while reading it.
    pub replays: u64,
    /// The minimum and maximum duration of a job, and the factor by which snapshot jobs are slower.
    pub latency_us: (u64, u64),
    pub snapshots_slower: u64,
    /// Slow syncs: overrides `latency_us` for the log lane, except for the applied mark, which is not synced.
    pub log_latency_us: Option<(u64, u64)>,
    /// Whether a snapshot transfer sometimes has to start again.
    pub drops_transfers: bool,
    /// For each lane, the number of jobs before one hangs, and the length of the hang in microseconds.
    hangs: BTreeMap<Lane, (u64, u64)>,
    /// Storing the last chunk of the next received snapshot takes this much longer.
    last_chunk_hang_us: u64,
    /// The size at which a snapshot chunk is full.
    chunk_bytes: usize,
    /// Whether free space is reported after every write.
    tells_space: bool,
}

const NEVER: u64 = 1 << 40;

/// The maximum number of queued chunks, as in production.
const CHUNKS_MAX: usize = 192;

impl Disk {
    pub fn new(node: u64, setup: &Setup, rng: &mut Rng) -> Disk {
        let options = Options {
            dir: PathBuf::from("data"),
            node_id: NodeId(node),
            segment_size_bytes: [8 << 10, 16 << 10, 64 << 10][rng.below(3) as usize],
            fsync: true,
        };
        Disk {
            fs: SimFs::new(),
            options,
            running: None,
            jobs: BTreeMap::new(),
            due: BTreeMap::new(),
            durable: Durable::default(),
            replaced: Vec::new(),
            fails: false,
            is_full: false,
            interrupted: Vec::new(),
            perhaps: BTreeSet::new(),
            named: BTreeSet::new(),
            is_damaged: false,
            is_log_damaged: false,
            was_asked_to_rebuild: false,
            rejected: Written::No,
            is_recovering: false,
            cleared: Written::No,
            flag: Written::No,
            lost: None,
            lacks: false,
            copy: None,
            copy_after: None,
            is_put_back: false,
            recoveries: 0,
            installed: 0,
            replays: 0,
            latency_us: (0, 0),
            snapshots_slower: [1, 10, 100][rng.below(3) as usize],
            log_latency_us: None,
            drops_transfers: true,
            hangs: BTreeMap::new(),
            last_chunk_hang_us: 0,
            chunk_bytes: setup.chunk_bytes,
            tells_space: setup.disks_tell_space,
        }
    }

    /// Opens the data directory for a new process. May return an error while a failure is injected. With `may_crash`,
    /// the power may fail during recovery.
    pub fn open(
        &mut self,
        membership: Membership,
        may_crash: bool,
        rng: &mut Rng,
    ) -> Result<(Loaded<SimFs>, Resume), String> {
        if may_crash && rng.one_in(8) {
            self.fs.power_fails_at(1 + rng.below(20));
        }
        let opened = Loaded::replay(self.fs.clone(), &self.options, rng.next_u64(), membership);
        self.fs.power_fails_at(NEVER);
        let (loaded, resume) = opened.map_err(|error| {
            self.fs.crash(rng.next_u64());
            error.to_string()
        })?;
        self.fails = false;
        let mut found = Durable::of(&loaded.recovered);
        found.log.splice(..0, self.replayed_entries(&loaded));
        self.check_start(found, &loaded.recovered);
        self.check_flag();
        if !self.interrupted.is_empty() && !self.is_damaged {
            self.check_repaired();
        }
        self.interrupted.clear();
        self.perhaps.clear();
        (self.is_damaged, self.was_asked_to_rebuild) = (self.is_log_damaged, false);
        (self.rejected, self.cleared) = (Written::No, Written::No);
        Ok((loaded, resume))
    }

    /// Writes the log of an earlier process to an empty disk.
    pub fn preload(&mut self, batch: &Batch, rng: &mut Rng) {
        let (mut storage, _) = Storage::open(self.fs.clone(), &self.options, rng.next_u64()).unwrap();
        storage.persist(batch).unwrap();
        self.durable.hard_state = batch.hard_state.unwrap_or_default();
        self.durable
            .log
            .extend(batch.entries.iter().map(|entry| entry.id));
    }

    /// Reads the entries that a start has applied, and not kept in memory, from a copy of the disk.
    fn replayed_entries(&mut self, loaded: &Loaded<SimFs>) -> Vec<EntryId> {
        let count = loaded.store.applied() - loaded.recovered.snapshot.index.0;
        if count == 0 {
            return Vec::new();
        }
        self.replays += 1;
        let (_, found) =
            Storage::open(self.fs.copy(), &self.options, 0).expect("recovery: a second start fails");
        found
            .entries
            .iter()
            .take(count as usize)
            .map(|entry| entry.id)
            .collect()
    }

    /// Starts using the opened storage.
    pub fn run(&mut self, storage: Storage<SimFs>) {
        let snapshots = storage.snapshots();
        self.running = Some(Running {
            storage,
            outgoing: Outgoing::new(snapshots.clone()),
            incoming: Incoming::new(snapshots),
        });
    }

    /// Checks that the recovered state is the durable one, or is empty for a valid reason and marked as recovering.
    fn check_start(&mut self, found: Durable, recovered: &raft::Recovered) {
        // Whether the log holds the snapshot's last entry only becomes visible if that snapshot is corrupt.
        let same = self
            .states()
            .filter(|(state, newest)| found == state.starting_at(*newest))
            .min_by_key(|(state, newest)| !state.holds(*newest));
        let is_kept = same.is_some()
            && self.rejected != Written::Yes
            && if recovered.recovering {
                self.is_recovering && self.cleared != Written::Yes
            } else {
                !self.is_recovering || self.cleared != Written::No
            };
        let is_empty = found.base == EntryId::default() && found.log.is_empty();
        let may_forget = self.is_damaged || self.rejected != Written::No;
        let is_forgotten = recovered.recovering && is_empty && may_forget;
        let is_known = |(state, newest): (Durable, EntryId)| {
            [state.hard_state, state.starting_at(newest).hard_state].contains(&found.hard_state)
        };
        let knows = self.is_damaged || self.states().any(is_known);
        assert!(
            is_kept || is_forgotten && knows,
            "recovery: node {} recovered {}, recovering: {}; durable was {}, or one of {:?}; snapshots that may be \
             there: {:?}; damaged: {}, to be rebuilt: {:?}, recovering: {}, no more: {:?}",
            self.options.node_id,
            found.describe(),
            recovered.recovering,
            self.durable.describe(),
            self.interrupted.iter().map(Durable::describe).collect::<Vec<_>>(),
            self.perhaps,
            self.is_damaged,
            self.rejected,
            self.is_recovering,
            self.cleared,
        );
        if is_kept {
            let (mut state, newest) = same.expect("it is kept");
            if !state.holds(newest) {
                state = found;
            }
            (state.hard_state, state.snapshot) = (recovered.hard_state, newest);
            self.durable = state;
        } else {
            let lost = std::mem::replace(&mut self.durable, found);
            // After a rollback, `lost` already holds the fuller state from before it.
            if !std::mem::replace(&mut self.lacks, true) && !std::mem::take(&mut self.is_put_back) {
                self.lost = Some(lost);
            }
            self.recoveries += 1;
            self.is_log_damaged = false;
        }
        self.is_recovering = recovered.recovering;
        if !self.is_recovering && !self.is_put_back {
            (self.lost, self.lacks) = (None, false);
        }
    }

    fn check_flag(&mut self) {
        let is_set = self.fs.exists(&self.options.dir.join("commits-in-memory"));
        let found = if is_set { Written::Yes } else { Written::No };
        let known = std::mem::replace(&mut self.flag, found);
        assert!(
            known == found || known == Written::Perhaps,
            "recovery: node {} has the flag: {found:?}; durable was {known:?}",
            self.options.node_id
        );
    }

    /// Whether the flag of commits in memory is certainly set.
    pub fn is_flagged(&self) -> bool {
        self.flag == Written::Yes
    }

    pub fn may_be_flagged(&self) -> bool {
        self.flag != Written::No
    }

    /// Marks the directory for a resync while no process runs, as damage would.
    pub fn discard(&mut self) {
        assert!(self.running.is_none(), "a data folder changes under its process");
        let (mut storage, _) = Storage::open(self.fs.clone(), &self.options, 0).unwrap();
        storage.mark_recovering().unwrap();
        self.rejected = Written::Yes;
    }

    /// Recovery must erase a torn batch, or its sectors could later be mixed with those of the next one.
    fn check_repaired(&self) {
        let reopened = Storage::open(self.fs.copy(), &self.options, 0).map(|(_, found)| found.torn);
        assert!(
            matches!(reopened, Ok(None)),
            "recovery is complete: a second start of node {} finds {reopened:?}",
            self.options.node_id
        );
    }

    /// The possible states of the disk, each paired with a snapshot that may be the newest.
    fn states(&self) -> impl Iterator<Item = (Durable, EntryId)> {
        let states = std::iter::once(&self.durable).chain(&self.interrupted);
        let pairs = states.flat_map(|state| {
            let newer = self
                .perhaps
                .iter()
                .filter(|last| last.index > state.snapshot.index);
            let older = self.named.iter().filter(|last| {
                self.is_damaged && last.index < state.snapshot.index && last.index >= state.base.index
            });
            let none = EntryId::default();
            let whole = (self.is_damaged && state.base == none).then_some(none);
            let newest = std::iter::once(state.snapshot)
                .chain(newer.copied())
                .chain(older.copied());
            newest
                .chain(whole)
                .map(|newest| (state.clone(), newest))
                .collect::<Vec<_>>()
        });
        pairs.collect::<Vec<_>>().into_iter()
    }

    /// What is certainly on the disk.
    pub fn durable(&self) -> &Durable {
        &self.durable
    }

    /// Whether the node holds the entry and counts towards quorums, or held it before losing data.
    pub fn held(&self, id: EntryId) -> bool {
        let holds_again = self.durable.holds(id) && !self.lacks;
        holds_again || self.lost.as_ref().is_some_and(|lost| lost.holds(id))
    }

    /// Records that the node considers itself recovered.
    pub fn lacks_nothing(&mut self) {
        self.lacks = false;
    }

    /// Whether the node lacks what it acknowledged, or will.
    pub fn is_impaired(&self) -> bool {
        let will_lack = self.was_asked_to_rebuild || self.rejected != Written::No;
        self.is_damaged || will_lack || self.is_recovering || self.is_put_back
    }

    /// Whether the node has yet to fetch the data it lost.
    pub fn is_recovering(&self) -> bool {
        self.is_recovering || self.rejected != Written::No
    }

    /// Queues a job. If its lane is idle, starts it and returns when it finishes.
    pub fn push(&mut self, job: Job, now: u64, rng: &mut Rng) -> Option<u64> {
        let lane = job.lane();
        let jobs = self.jobs.entry(lane).or_default();
        if lane == Lane::Chunks && jobs.len() >= CHUNKS_MAX {
            return None;
        }
        jobs.push_back(job);
        if jobs.len() > 1 {
            return None;
        }
        self.begin(lane, now, rng);
        self.due(lane)
    }

    /// Starts the lane's first job, or that job's next step.
    fn begin(&mut self, lane: Lane, now: u64, rng: &mut Rng) {
        self.due.remove(&lane);
        let Some(job) = self.jobs.get(&lane).and_then(VecDeque::front) else {
            return;
        };
        let (least, most) = self
            .log_latency_us
            .filter(|_| lane == Lane::Log && !matches!(job, Job::MarkApplied(_)))
            .unwrap_or(self.latency_us);
        let slower = if lane == Lane::Snapshots {
            self.snapshots_slower
        } else {
            1
        };
        let mut duration = (least + rng.below(1 + most - least)) * slower;
        if let Job::StoreChunk(envelope) = job
            && matches!(&envelope.message, Message::InstallSnapshot(chunk) if chunk.done)
        {
            duration += std::mem::take(&mut self.last_chunk_hang_us);
        }
        let hangs_us = match self.hangs.get_mut(&lane) {
            Some((0, _)) => self.hangs.remove(&lane).map_or(0, |(_, us)| us),
            Some((jobs, _)) => {
                *jobs -= 1;
                0
            }
            None => 0,
        };
        self.due.insert(lane, now + duration + hangs_us);
    }

    /// When the lane's current job finishes.
    pub fn due(&self, lane: Lane) -> Option<u64> {
        self.due.get(&lane).copied()
    }

    /// Makes a job in this lane hang for `us`, after `jobs` others have run.
    pub fn hang_after(&mut self, lane: Lane, jobs: u64, us: u64) {
        self.hangs.insert(lane, (jobs, us));
    }

    pub fn hang_at_last_chunk(&mut self, us: u64) {
        self.last_chunk_hang_us = us;
    }

    /// Makes each lane's current or next job hang. Returns the new finish times.
    pub fn hang(&mut self, us: u64) -> Vec<(Lane, u64)> {
        for lane in LANES {
            match self.due.get_mut(&lane) {
                Some(due) => *due += us,
                None => self.hang_after(lane, 0, us),
            }
        }
        self.all_due()
    }

    /// Ends all hangs. Returns the new finish times.
    pub fn hurry(&mut self, now: u64) -> Vec<(Lane, u64)> {
        const SOON_US: u64 = 1000;
        self.last_chunk_hang_us = 0;
        self.hangs.clear();
        self.due
            .values_mut()
            .for_each(|due| *due = (*due).min(now + SOON_US));
        self.all_due()
    }

    fn all_due(&self) -> Vec<(Lane, u64)> {
        self.due.iter().map(|(lane, due)| (*lane, *due)).collect()
    }

    /// Completes the lane's first job or one step of it. Returns the results, and when the next job finishes, if any.
    pub fn finish(&mut self, lane: Lane, now: u64, rng: &mut Rng) -> (Vec<Done>, Option<u64>) {
        let job = self.jobs.get_mut(&lane).and_then(VecDeque::pop_front);
        let mut done = Vec::new();
        if let Some(rest) = self.work(job.expect("a job ends that never began"), now, rng, &mut done) {
            self.jobs.entry(lane).or_default().push_front(rest);
        }
        self.begin(lane, now, rng);
        (done, self.due(lane))
    }

    /// Runs a job or one step of it. Returns the remaining work.
    fn work(&mut self, job: Job, now: u64, rng: &mut Rng, done: &mut Vec<Done>) -> Option<Job> {
        let result = match job {
            Job::Persist(batch) => self.persist(&batch).inspect(|_| {
                self.maybe_mark_end(rng);
                done.push(Done::Persisted);
                done.extend(self.free_space_bytes().map(Done::FreeSpace));
            }),
            Job::Adopt(committed, drop_upto) => {
                let storage = &mut self.running.as_mut().expect("a process").storage;
                storage.adopt_snapshot(committed);
                done.push(Done::Snapshot(SnapshotEvent::Adopted(committed.last)));
                storage
                    .drop_head(drop_upto)
                    .map(Some)
                    .map_err(|error| error.to_string())
            }
            Job::SetClusterId(cluster_id) => {
                let storage = &mut self.running.as_mut().expect("a process").storage;
                let set = storage.set_cluster_id(cluster_id);
                set.map(|()| None).map_err(|error| error.to_string())
            }
            Job::MeasureFreeSpace => {
                let storage = &self.running.as_ref().expect("a process").storage;
                done.push(Done::FreeSpace(
                    storage.free_space_bytes().expect("it always says"),
                ));
                Ok(None)
            }
            Job::MarkApplied(last) => {
                // As in production, the node carries on if this fails.
                let _ = self
                    .running
                    .as_mut()
                    .expect("a process")
                    .storage
                    .mark_applied(last);
                Ok(None)
            }
            Job::MarkRebuild => self.mark_rebuild(done),
            Job::ClearRecovering => self.clear_recovering(),
            Job::WriteFlag(is_set) => self.write_flag(is_set, done),
            Job::SendChunk(envelope) => {
                self.send_chunk(envelope, done);
                Ok(None)
            }
            Job::StoreChunk(envelope) => {
                self.store_chunk(envelope, rng, done);
                Ok(None)
            }
            Job::Take(taking) => return self.take(*taking, done).map(|rest| Job::Take(Box::new(rest))),
            Job::Remove(superfluous) => {
                let _ = superfluous.remove();
                Ok(None)
            }
        };
        match result {
            Ok(superfluous) => {
                if let Some(superfluous) = superfluous {
                    self.push(Job::Remove(superfluous), now, rng);
                }
            }
            Err(reason) => done.push(Done::Failed(reason)),
        }
        None
    }

    fn persist(&mut self, batch: &Batch) -> Result<Option<Superfluous<SimFs>>, String> {
        self.make_copy_before(batch);
        let storage = &mut self.running.as_mut().expect("a process").storage;
        let result = persist_batch(storage, batch);
        if result.is_ok() {
            self.replaced = self.durable.take(batch);
            self.installed += u64::from(batch.install.is_some());
            self.notice_what_is_back();
        } else {
            self.may_have(batch);
        }
        result.map_err(|error| error.to_string())
    }

    /// Writes the end mark now and then. As in production, the node carries on if that fails.
    fn maybe_mark_end(&mut self, rng: &mut Rng) {
        if rng.one_in(4) {
            let storage = &mut self.running.as_mut().expect("a process").storage;
            let _ = storage.mark_end(rng.one_in(2));
        }
    }

    /// Ends the rolled-back state once the disk holds the lost entries again.
    fn notice_what_is_back(&mut self) {
        let (durable, lost) = (&self.durable, self.lost.as_ref());
        if self.is_put_back && lost.is_some_and(|lost| durable.holds(lost.last())) {
            (self.is_put_back, self.lost) = (false, None);
        }
    }

    /// Records the states that an interrupted batch may leave. Its snapshot installation and its log write are each
    /// atomic.
    fn may_have(&mut self, batch: &Batch) {
        let mut after = self.durable.clone();
        if let Some(last) = batch.install {
            after.install(last);
            self.interrupted.push(after.clone());
        }
        after.take(batch);
        self.interrupted.push(after);
    }

    fn mark_rebuild(&mut self, done: &mut Vec<Done>) -> Result<Option<Superfluous<SimFs>>, String> {
        assert!(
            self.was_asked_to_rebuild || self.is_put_back,
            "recovery: node {} believes that it has lost what it acknowledged, and it has not",
            self.options.node_id
        );
        self.rejected = Written::Perhaps;
        let storage = &mut self.running.as_mut().expect("a process").storage;
        storage.mark_recovering().map_err(|error| error.to_string())?;
        self.rejected = Written::Yes;
        done.push(Done::MarkedRebuild);
        Ok(None)
    }

    fn clear_recovering(&mut self) -> Result<Option<Superfluous<SimFs>>, String> {
        self.cleared = Written::Perhaps;
        let storage = &mut self.running.as_mut().expect("a process").storage;
        storage.clear_recovering().map_err(|error| error.to_string())?;
        (self.is_recovering, self.cleared, self.lost) = (false, Written::No, None);
        Ok(None)
    }

    fn write_flag(
        &mut self,
        is_set: bool,
        done: &mut Vec<Done>,
    ) -> Result<Option<Superfluous<SimFs>>, String> {
        self.flag = Written::Perhaps;
        let storage = &mut self.running.as_mut().expect("a process").storage;
        storage.write_flag(is_set).map_err(|error| error.to_string())?;
        self.flag = if is_set { Written::Yes } else { Written::No };
        done.push(Done::FlagWritten);
        Ok(None)
    }

    fn send_chunk(&mut self, envelope: Envelope, done: &mut Vec<Done>) {
        let outgoing = &mut self.running.as_mut().expect("a process").outgoing;
        match outgoing.fill(envelope) {
            Filled::Chunk(envelope) => done.push(Done::Snapshot(SnapshotEvent::Filled(envelope))),
            Filled::PastTheEnd => {}
            Filled::Lost(last, _) => done.push(Done::Snapshot(SnapshotEvent::Lost(last))),
        }
    }

    fn store_chunk(&mut self, envelope: Envelope, rng: &mut Rng, done: &mut Vec<Done>) {
        let (from, term, request_id) = (envelope.from, envelope.term, envelope.request_id);
        let Message::InstallSnapshot(install) = envelope.message else {
            panic!("a chunk");
        };
        let running = self.running.as_mut().expect("a process");
        if rng.one_in(50) && self.drops_transfers {
            // Simulate the idle timeout.
            running.incoming.forget();
            running.outgoing.close();
        }
        let last = install.header.last;
        let is_last = install.done;
        let stored = running.incoming.store(term, install);
        if is_last {
            self.named.insert(last);
        }
        let Ok(Stored {
            response, received, ..
        }) = stored
        else {
            self.perhaps.extend(is_last.then_some(last));
            return;
        };
        done.extend(response.map(|response| {
            Done::Snapshot(SnapshotEvent::Stored {
                to: from,
                request_id,
                response,
            })
        }));
        if let Some(received) = received {
            self.named_now(received.committed.last);
            done.push(Done::Snapshot(SnapshotEvent::Received(Box::new(received))));
        }
    }

    /// Records that the snapshot is durable under its final name, whatever the outcome of the last log write.
    fn named_now(&mut self, last: EntryId) {
        self.named.insert(last);
        for state in std::iter::once(&mut self.durable).chain(&mut self.interrupted) {
            if last.index > state.snapshot.index {
                state.snapshot = last;
            }
        }
    }

    /// Runs the next step of `write_snapshot`, which is split up so that time can pass. Returns the remaining work.
    fn take(&mut self, mut taking: Taking, done: &mut Vec<Done>) -> Option<Taking> {
        let snapshots = self.running.as_ref().expect("a process").storage.snapshots();
        let last = taking.header.last;
        let result = match taking.writer.take() {
            None => snapshots.begin(&taking.header).map(Box::new).map(Step::Go),
            Some(mut writer) => match taking
                .view
                .chunks_of(self.chunk_bytes)
                .nth(writer.chunks() as usize)
            {
                Some(chunk) => writer.write_chunk(&chunk).map(|()| Step::Go(Box::new(writer))),
                None => writer.commit().map(Step::End),
            },
        };
        let result = match result {
            Ok(Step::Go(writer)) => {
                taking.writer = Some(*writer);
                return Some(taking);
            }
            Ok(Step::End(committed)) => {
                self.named_now(last);
                Ok(committed)
            }
            Err(error) => {
                self.named.insert(last);
                self.perhaps.insert(last);
                Err(error.to_string())
            }
        };
        let header = taking.header;
        done.push(Done::Snapshot(SnapshotEvent::Written { header, result }));
        None
    }

    /// Ends the process, possibly in the middle of writes.
    pub fn abandon(&mut self, end: End, rng: &mut Rng) {
        if self.running.is_some() && rng.one_in(2) {
            self.fs.power_fails_at(1 + rng.below(6));
            let first = rng.below(3) as usize;
            for n in 0..LANES.len() {
                let lane = LANES[(first + n) % LANES.len()];
                if let Some(job) = self.jobs.get_mut(&lane).and_then(VecDeque::pop_front) {
                    let rest = self.work(job, 0, rng, &mut Vec::new());
                    self.jobs.entry(lane).or_default().extend(rest);
                }
            }
        }
        self.replaced.clear();
        // A dead process cannot clean up its partial files.
        self.fs.power_fails_at(1);
        let _ = self.fs.sync_dir(Path::new("nowhere"));
        self.jobs.clear();
        self.due.clear();
        self.hangs.clear();
        self.running = None;
        match end {
            End::PowerFailed => self.fs.crash(rng.next_u64()),
            End::Killed => self.fs.kill_process(),
        }
    }

    /// Whether a copy exists or is scheduled.
    pub fn keeps_copy(&self) -> bool {
        self.copy.is_some() || self.copy_after.is_some()
    }

    pub fn has_copy(&self) -> bool {
        self.copy.is_some()
    }

    /// Whether the node's log has diverged from the copy's since the copy was made.
    pub fn has_telling_copy(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_telling)
    }

    /// Schedules a new copy after at most `batches` batches.
    pub fn keep_copy_after(&mut self, batches: u64) {
        self.copy_after = Some(batches);
    }

    /// Makes a copy if one is due. A copy from just before the log's suffix is replaced supersedes any other.
    fn make_copy_before(&mut self, batch: &Batch) {
        let first = batch.entries.first();
        let replaces = first.is_some_and(|entry| entry.id.index <= self.durable.last().index);
        let is_due = match &mut self.copy_after {
            Some(0) => true,
            Some(batches) => {
                *batches -= 1;
                replaces
            }
            None => replaces && self.copy.is_some(),
        };
        if is_due && !self.is_impaired() {
            self.copy_after = None;
            self.copy = Some(Kept {
                is_telling: replaces,
                flag: self.flag,
                fs: self.fs.copy(),
                durable: self.durable.clone(),
                perhaps: self.perhaps.clone(),
                named: self.named.clone(),
            });
        }
    }

    /// Rolls the disk back to the copy while no process runs. `acknowledged` is the state that the node had
    /// acknowledged.
    pub fn put_back(&mut self, acknowledged: Durable, rng: &mut Rng) {
        assert!(self.running.is_none(), "a data folder changes under its process");
        let copy = self.copy.take().expect("there is a copy");
        if rng.one_in(2) {
            copy.fs.crash(rng.next_u64());
        }
        (self.fs, self.durable) = (copy.fs, copy.durable);
        (self.perhaps, self.named) = (copy.perhaps, copy.named);
        self.flag = copy.flag;
        self.interrupted.clear();
        self.is_full = false;
        self.is_put_back = !self.durable.holds(acknowledged.last());
        self.lost = Some(acknowledged).filter(|_| self.is_put_back);
    }

    /// Flips a bit in the log or a snapshot while no process runs. Returns its location.
    pub fn flip_bit(&mut self, rng: &mut Rng) -> Option<(PathBuf, usize)> {
        let folder = if rng.one_in(2) { "snapshots" } else { "log" };
        let is_wanted = |path: &Path| path.parent().is_some_and(|parent| parent.ends_with(folder));
        assert!(self.running.is_none(), "bits flip at rest");
        let flipped = self.fs.flip_bit(rng, is_wanted);
        if let Some((path, _)) = &flipped {
            self.is_damaged = true;
            self.is_log_damaged |= path.parent().is_some_and(|parent| parent.ends_with("log"));
        }
        flipped
    }

    /// Makes one of the next writes or syncs fail.
    pub fn fail_soon(&mut self, rng: &mut Rng) {
        let n = 1 + rng.below(5);
        self.fails = true;
        if rng.one_in(2) {
            self.fs.write_fails_at(n);
        } else {
            self.fs.sync_fails_at(n);
        }
    }

    /// Makes the next write fail after half of its sectors.
    pub fn tear_next_write(&mut self) {
        self.fails = true;
        self.fs.write_fails_at(1);
    }

    /// The free space, if the disk is nearly full and reporting is enabled.
    fn free_space_bytes(&self) -> Option<u64> {
        let bytes = self.fs.free_space_bytes(&self.options.dir).ok();
        bytes.filter(|_| self.is_full && self.tells_space)
    }

    /// Leaves almost no free space.
    pub fn fill(&mut self, rng: &mut Rng) {
        self.is_full = true;
        self.fs.set_free_space_bytes(Some(rng.below(20 << 10)));
    }

    /// Whether the current process has had a reason to fail.
    pub fn may_fail(&self) -> bool {
        self.fails || self.is_full || self.rejected == Written::Yes
    }

    /// Cancels injected failures and restores free space.
    pub fn mend(&mut self) {
        self.fails |= self.is_full;
        self.is_full = false;
        self.fs.write_fails_at(NEVER);
        self.fs.sync_fails_at(NEVER);
        self.fs.set_free_space_bytes(None);
    }
}

impl Durable {
    /// Describes the state, for diagnostics.
    pub fn describe(&self) -> String {
        let HardState { term, vote } = self.hard_state;
        format!(
            "term {term}, vote {vote:?}, snapshot {}, {} entries after {} up to {}",
            self.snapshot,
            self.log.len(),
            self.base,
            self.last()
        )
    }
}
