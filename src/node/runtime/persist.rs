//! The disk thread, which persists one batch at a time. Entries that arrive meanwhile form the next (group commit).

mod mark_schedule;
mod worker;

use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::thread;
use std::time::Duration;

use tokio::sync::{mpsc as async_mpsc, oneshot, watch};

pub(super) use self::worker::SmallFiles;
use self::worker::Worker;
use crate::base::lock;
use crate::node::api::Stamp;
pub(super) use crate::node::engine::Done;
use crate::raft::{Batch, Entry, EntryId};
use crate::storage::fs::Fs;
use crate::storage::{CacheBound, Committed, ObsoleteFiles, PersistError, SparePreparer, Storage};

/// A handle to the disk thread. Its queue holds at most one batch and a few small jobs.
#[derive(Debug)]
pub(crate) struct Disk {
    jobs: Arc<mpsc::Sender<Job>>,
    thread: thread::JoinHandle<()>,
    is_blank: bool,
}

/// What the disk thread can do.
#[derive(Debug)]
pub(crate) enum Job {
    /// Make a batch durable; [`Done::Persisted`] follows.
    Persist(Batch),
    /// Register this node's snapshot and drop the log up to an entry that it covers; [`Done::Adopted`] follows.
    Adopt(Committed, EntryId),
    /// A leader's snapshot is durable. If a write is waiting for space, the files that it covers may be removed early.
    Received(Committed),
    /// Record that the log is applied up to this entry.
    MarkApplied(EntryId),
    /// Record that this entry is committed.
    MarkCommitted(EntryId),
    SetClusterId([u8; 16]),
    /// Remove the files that are kept for the log's next segments and, if space is tight, all other redundant ones.
    ReleaseSpares,
    /// Remove the history, because a snapshot found no space.
    ReleaseHistory,
    /// [`Done::FreeSpace`] follows.
    MeasureFreeSpace,
    /// Make the next resync keep the log and the snapshots.
    KeepContradicted,
    /// Mark the data directory for a resync on the next start; [`Done::MarkedRebuild`] follows.
    MarkRebuild,
    /// Record that the resync is complete.
    ClearRecovering,
    /// Set or clear the flag of commits in memory; [`Done::FlagWritten`] follows.
    WriteFlag(bool),
    /// Write these files again too if they are deleted.
    Watch(SmallFiles),
    /// Look for lost files now. The channel is closed once any loss is reported.
    CheckFiles(oneshot::Sender<()>),
    /// Replace a log that has lost files: with the snapshot that ends at this entry, and the entries after it that all
    /// batches so far have left in the log.
    RewriteLog(EntryId, Vec<Entry>),
    /// See [`Storage::bound_history`].
    BoundHistory(Option<CacheBound>),
    /// See [`Storage::start_syncing`]. The channel then gets `true`.
    StartSyncing(watch::Sender<bool>),
}

/// Lets any thread make a volatile node sync. At most one of its jobs is pending.
#[derive(Debug, Default)]
pub(crate) struct SyncSwitch {
    /// Weak, because the disk thread runs until its queue is closed.
    jobs: OnceLock<Weak<mpsc::Sender<Job>>>,
    was_blank: OnceLock<bool>,
    is_on: Mutex<Option<watch::Receiver<bool>>>,
}

impl SyncSwitch {
    pub(super) fn connect(&self, disk: &Disk) {
        self.jobs.get_or_init(|| Arc::downgrade(&disk.jobs));
        self.was_blank.get_or_init(|| disk.is_blank);
    }

    /// Whether the node keeps its data in memory only.
    pub(crate) fn is_blank(&self) -> bool {
        self.was_blank.get() == Some(&true) && !self.is_on()
    }

    /// Waits until every acknowledged write is durable. Returns `None` if the disk thread is not running, or fails.
    pub(crate) async fn turn_on(&self) -> Option<()> {
        let jobs = self.jobs.get()?;
        let submit = || {
            let (done, is_on) = watch::channel(false);
            if let Some(jobs) = jobs.upgrade() {
                let _ = jobs.send(Job::StartSyncing(done));
            }
            is_on
        };
        let mut is_on = {
            let mut last = lock(&self.is_on);
            // A job that has failed has closed its channel.
            last.take_if(|is_on| is_on.has_changed().is_err() && !*is_on.borrow());
            last.get_or_insert_with(submit).clone()
        };
        is_on.wait_for(|is_on| *is_on).await.ok().map(drop)
    }

    pub(crate) fn is_on(&self) -> bool {
        lock(&self.is_on).as_ref().is_some_and(|is_on| *is_on.borrow())
    }
}

const PREPARE_RETRY: Duration = Duration::from_secs(10);

impl Disk {
    /// Starts the disk, mark and preallocation threads. `remove` receives obsolete files and must not block.
    pub(crate) fn start<F: Fs>(
        mut storage: Storage<F>,
        remove: impl Fn(ObsoleteFiles<F>) + Send + 'static,
    ) -> std::io::Result<(Disk, async_mpsc::UnboundedReceiver<Done>)> {
        if let Some(preparer) = storage.take_preparer() {
            thread::Builder::new()
                .name("segments".into())
                .spawn(move || prepare(&preparer))?;
        }
        let (jobs, queue) = mpsc::channel();
        // Bounded by the jobs, which are: one batch, one snapshot, and a few measurements.
        let (done, results) = async_mpsc::unbounded_channel();
        let is_blank = storage.is_blank();
        let worker = Worker::new(storage, done.clone(), remove)?;
        let thread = thread::Builder::new().name("disk".into()).spawn(move || {
            if let Err(error) = worker.run(&queue) {
                let _ = done.send(Done::Failed(error.to_string()));
            }
        })?;
        let jobs = Arc::new(jobs);
        Ok((
            Disk {
                jobs,
                thread,
                is_blank,
            },
            results,
        ))
    }

    /// Queues a job. Jobs run in order.
    pub(crate) fn submit(&self, job: Job) {
        // Without the thread there is `Done::Failed`, which ends the driver.
        let _ = self.jobs.send(job);
    }

    /// Finishes the queued jobs and joins the thread.
    pub(crate) fn stop(self) {
        drop(self.jobs);
        if self.thread.join().is_err() {
            tracing::error!("the disk thread has panicked");
        }
    }
}

/// Makes a batch durable, starting with the leader's snapshot if it has one. Returns the obsolete files.
///
/// # Errors
/// The process must exit, unless [`PersistError::is_retryable`].
pub fn persist_batch<F: Fs>(
    storage: &mut Storage<F>,
    batch: &Batch,
) -> Result<Option<ObsoleteFiles<F>>, PersistError> {
    storage.persist(batch)?;
    batch.install.map(|last| storage.drop_head(last)).transpose()
}

/// Runs until the storage is dropped. A failure only makes appends slower, so it is logged and tried again.
fn prepare<F: Fs>(preparer: &SparePreparer<F>) {
    while let Err(error) = preparer.run() {
        tracing::warn!(%error, "failed to prepare the next log segment");
        thread::sleep(PREPARE_RETRY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{HardState, Index, NodeId, Payload, SnapshotHeader, Term};
    use crate::storage::fs::{RealFs, SimFs};
    use crate::storage::{Options, Snapshots};

    fn batch(index: u64) -> Batch {
        let (term, index) = (Term(1), Index(index));
        Batch {
            hard_state: Some(HardState { term, vote: None }),
            entries: vec![Entry {
                id: EntryId { term, index },
                payload: Payload::Command(vec![7; 5000].into()),
            }],
            ..Batch::default()
        }
    }

    /// A log of many segments, and two snapshots of which it holds the last entries.
    fn with_snapshots(fs: &SimFs) -> (Storage<SimFs>, [Committed; 2]) {
        let options = Options {
            dir: "data".into(),
            node_id: NodeId(1),
            segment_size_bytes: 8192,
            fsync: true,
        };
        let (mut storage, _) = Storage::open(fs.clone(), &options, 1).unwrap();
        (1..=20).for_each(|index| storage.persist(&batch(index)).unwrap());
        let committed = [20, 10].map(|index| snapshot(&storage, index));
        (storage, committed)
    }

    /// All segments but the active one are in the history.
    fn with_history(fs: &SimFs) -> Storage<SimFs> {
        let (mut storage, [committed, _]) = with_snapshots(fs);
        drop(storage.take_preparer());
        storage.set_history(Duration::MAX);
        storage.trim_history(0).0.remove().unwrap();
        storage.adopt_snapshot(committed);
        storage.drop_head(committed.last).unwrap().remove().unwrap();
        storage
    }

    fn snapshot(storage: &Storage<SimFs>, index: u64) -> Committed {
        let header = SnapshotHeader {
            last: batch(index).entries[0].id,
            ..SnapshotHeader::default()
        };
        storage.snapshots().begin(&header).unwrap().commit().unwrap()
    }

    fn next_result(results: &mut async_mpsc::UnboundedReceiver<Done>) -> Option<Done> {
        std::iter::from_fn(|| results.blocking_recv()).find(|done| !matches!(done, Done::FreeSpace(_)))
    }

    #[test]
    fn a_flag_that_cannot_be_created_delays_no_batch_and_follows_a_later_one() {
        let (fs, dir) = (SimFs::new(), "data".into());
        let options = Options {
            dir,
            node_id: NodeId(1),
            segment_size_bytes: 1 << 20,
            fsync: true,
        };
        let (storage, _) = Storage::open(fs.clone(), &options, 1).unwrap();
        let (disk, mut results) = Disk::start(storage, drop).unwrap();
        let mut is_written = |index| {
            disk.submit(Job::Persist(batch(index)));
            matches!(next_result(&mut results), Some(Done::Persisted { .. }))
        };
        assert!(is_written(1));
        fs.set_lacks_inodes(true);
        disk.submit(Job::WriteFlag(true));
        assert!(is_written(2));
        fs.set_lacks_inodes(false);
        disk.submit(Job::Persist(batch(3)));
        let mut rest = std::iter::from_fn(|| next_result(&mut results)).take(2);
        assert!(rest.any(|done| done == Done::FlagWritten));
        disk.stop();
    }

    #[test]
    fn a_batch_waits_for_space_and_later_writes_wait_behind_it() {
        for freed_by_snapshot in [false, true] {
            let fs = SimFs::new();
            let (storage, [committed, _]) = with_snapshots(&fs);
            fs.set_free_space_bytes(Some(1000));
            let (disk, mut results) = Disk::start(storage, drop).unwrap();
            disk.submit(Job::Persist(batch(21)));
            disk.submit(Job::MarkRebuild);
            for _ in 0..3 {
                assert_eq!(results.blocking_recv(), Some(Done::FreeSpace(0)));
            }
            if freed_by_snapshot {
                disk.submit(Job::Adopt(committed, EntryId::default()));
            } else {
                fs.set_free_space_bytes(None);
            }
            let mut writes = std::iter::from_fn(|| next_result(&mut results))
                .filter(|done| !matches!(done, Done::Adopted(_)));
            assert!(matches!(writes.next(), Some(Done::Persisted { .. })));
            assert_eq!(writes.next(), Some(Done::MarkedRebuild));
            disk.stop();
        }
    }

    #[test]
    fn a_received_snapshot_frees_space_for_the_batch_ahead_of_its_install() {
        let fs = SimFs::new();
        let (storage, _) = with_snapshots(&fs);
        let [received, own] = [500, 501].map(|index| snapshot(&storage, index));
        fs.set_free_space_bytes(Some(0));
        let (disk, mut results) = Disk::start(storage, drop).unwrap();
        disk.submit(Job::Persist(batch(21)));
        disk.submit(Job::Received(received));
        assert!(matches!(next_result(&mut results), Some(Done::Persisted { .. })));
        // Even a newer snapshot does not remove the one that is still to be installed.
        disk.submit(Job::Adopt(own, own.last));
        assert_eq!(next_result(&mut results), Some(Done::Adopted(own.last)));
        disk.submit(Job::Persist(Batch {
            install: Some(received.last),
            ..batch(501)
        }));
        assert!(matches!(next_result(&mut results), Some(Done::Persisted { .. })));
    }

    #[test]
    fn the_history_is_removed_before_a_shortage_is_reported() {
        for reserve_bytes in [0, 10_000] {
            let fs = SimFs::new();
            let mut storage = with_history(&fs);
            storage.set_reserve(reserve_bytes);
            fs.set_free_space_bytes(Some(0));
            // Files that are removed in the background never go away here.
            let (disk, mut results) = Disk::start(storage, drop).unwrap();
            if reserve_bytes > 0 {
                disk.submit(Job::MeasureFreeSpace);
            }
            disk.submit(Job::Persist(batch(21)));
            loop {
                match results.blocking_recv().unwrap() {
                    Done::FreeSpace(bytes) => assert!(bytes > reserve_bytes),
                    Done::Persisted { .. } => break,
                    done => assert!(matches!(done, Done::History(_)), "{done:?}"),
                }
            }
            disk.stop();
        }
    }

    #[test]
    fn a_failed_snapshot_costs_the_history_only_if_it_lacked_space() {
        for (job, is_kept) in [(Job::ReleaseSpares, true), (Job::ReleaseHistory, false)] {
            let fs = SimFs::new();
            let (disk, _results) = Disk::start(with_history(&fs), |files| files.remove().unwrap()).unwrap();
            disk.submit(job);
            disk.stop();
            assert_eq!(fs.list("data/history".as_ref()).unwrap().is_empty(), !is_kept);
        }
    }

    #[test]
    fn a_failed_sync_of_the_log_is_fatal() {
        let fs = SimFs::new();
        let (mut storage, _) = with_snapshots(&fs);
        drop(storage.take_preparer());
        // The first sync is the end mark's.
        fs.sync_fails_at(2);
        let (disk, mut results) = Disk::start(storage, drop).unwrap();
        disk.submit(Job::Persist(Batch {
            entries: Vec::new(),
            ..batch(21)
        }));
        assert!(matches!(next_result(&mut results), Some(Done::Failed(_))));
    }

    /// A disk thread on a real directory, whose log holds entries 1 to 3.
    fn on_real_disk(
        dir: &std::path::Path,
    ) -> (Options, Snapshots, Disk, async_mpsc::UnboundedReceiver<Done>) {
        let options = Options {
            dir: dir.join("data"),
            node_id: NodeId(1),
            segment_size_bytes: 8192,
            fsync: true,
        };
        let (mut storage, _) = Storage::open(RealFs, &options, 1).unwrap();
        drop(storage.take_preparer());
        (1..=2).for_each(|index| storage.persist(&batch(index)).unwrap());
        let snapshots = storage.snapshots();
        let (disk, mut results) = Disk::start(storage, drop).unwrap();
        disk.submit(Job::Persist(batch(3)));
        assert!(matches!(next_result(&mut results), Some(Done::Persisted { .. })));
        (options, snapshots, disk, results)
    }

    #[test]
    fn a_removed_directory_is_written_again_with_the_vote_and_the_uncommitted_entries() {
        let parent = tempfile::tempdir().unwrap();
        let (options, snapshots, disk, mut results) = on_real_disk(parent.path());
        std::fs::remove_dir_all(&options.dir).unwrap();
        let hard_state = HardState {
            term: Term(2),
            vote: Some(NodeId(3)),
        };
        disk.submit(Job::Persist(Batch {
            hard_state: Some(hard_state),
            ..batch(4)
        }));
        assert!(matches!(next_result(&mut results), Some(Done::FilesLost(_))));
        assert_eq!(next_result(&mut results), Some(Done::NeedsSnapshot));
        let header = SnapshotHeader {
            last: batch(2).entries[0].id,
            ..SnapshotHeader::default()
        };
        let committed = snapshots.begin(&header).unwrap().commit().unwrap();
        let tail = [batch(3).entries, batch(4).entries].concat();
        disk.submit(Job::RewriteLog(committed.last, tail.clone()));
        let mut rest =
            std::iter::from_fn(|| next_result(&mut results)).filter(|done| *done != Done::NeedsSnapshot);
        assert!(matches!(rest.next(), Some(Done::Persisted { .. })));
        assert_eq!(rest.next(), Some(Done::FilesRestored));
        disk.stop();
        let (_, recovered) = Storage::open(RealFs, &options, 2).unwrap();
        assert_eq!(
            (recovered.identity.incarnation, recovered.hard_state),
            (1, hard_state)
        );
        assert_eq!(recovered.entries, tail);
    }

    #[test]
    fn a_crash_before_the_data_is_written_again_keeps_the_term_and_counts_as_corruption() {
        let parent = tempfile::tempdir().unwrap();
        let (options, _, disk, mut results) = on_real_disk(parent.path());
        std::fs::remove_dir_all(&options.dir).unwrap();
        assert!(matches!(next_result(&mut results), Some(Done::FilesLost(_))));
        assert_eq!(next_result(&mut results), Some(Done::NeedsSnapshot));
        disk.stop();
        let (_, recovered) = Storage::open_or_set_aside(RealFs, &options, 2, |_| true).unwrap();
        assert!(recovered.recovering);
        assert_eq!(
            (recovered.identity.incarnation, recovered.hard_state.term),
            (1, Term(1))
        );
    }

    #[test]
    fn a_directory_that_takes_the_place_of_a_removed_one_is_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        let (options, _, disk, mut results) = on_real_disk(parent.path());
        let other = parent.path().join("other");
        std::fs::create_dir(&other).unwrap();
        std::fs::write(other.join("lock"), "").unwrap();
        std::fs::rename(&options.dir, parent.path().join("old")).unwrap();
        std::fs::rename(other, &options.dir).unwrap();
        disk.submit(Job::Persist(batch(4)));
        assert!(matches!(next_result(&mut results), Some(Done::FilesLost(_))));
        assert!(matches!(next_result(&mut results), Some(Done::DirectoryGone(_))));
        disk.stop();
        assert_eq!(RealFs.list(&options.dir).unwrap(), ["lock"]);
    }

    #[test]
    fn each_snapshot_is_adopted_though_another_comes_while_the_head_is_dropped() {
        let (storage, [newer, older]) = with_snapshots(&SimFs::new());
        let (jobs, queue) = mpsc::channel();
        let (done, mut results) = async_mpsc::unbounded_channel();
        jobs.send(Job::Adopt(newer, newer.last)).unwrap();
        jobs.send(Job::Adopt(older, EntryId::default())).unwrap();
        let thread = thread::spawn(move || Worker::new(storage, done, drop).unwrap().run(&queue).unwrap());
        let results = std::iter::from_fn(|| results.blocking_recv());
        let mut adopted = results.filter(|done| matches!(done, Done::Adopted(_)));
        assert_eq!(adopted.next(), Some(Done::Adopted(newer.last)));
        assert_eq!(adopted.next(), Some(Done::Adopted(older.last)));
        drop(jobs);
        thread.join().unwrap();
    }

    #[test]
    fn a_batch_does_not_wait_until_the_whole_head_is_dropped() {
        let (storage, [committed, _]) = with_snapshots(&SimFs::new());
        let last = committed.last;
        let (jobs, queue) = mpsc::channel();
        let (done, mut results) = async_mpsc::unbounded_channel();
        jobs.send(Job::Adopt(committed, last)).unwrap();
        jobs.send(Job::Persist(batch(21))).unwrap();
        let thread = thread::spawn(move || Worker::new(storage, done, drop).unwrap().run(&queue).unwrap());
        let persisted = next_result(&mut results);
        assert!(matches!(persisted, Some(Done::Persisted { .. })), "{persisted:?}");
        while !matches!(results.blocking_recv().unwrap(), Done::Adopted(adopted) if adopted == last) {}
        drop(jobs);
        thread.join().unwrap();
    }
}
