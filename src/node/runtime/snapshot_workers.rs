//! The snapshot threads, which keep slow work off the driver and the disk thread. One sends and receives chunks. The
//! other writes this node's snapshots, one at a time, and removes obsolete files. Neither waits for the other.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc as async_mpsc, oneshot};

use crate::base::{lock, platform};
use crate::kv::{History, Store, View};
use crate::node::context::{Received, SnapshotEvent};
use crate::node::feeds::Archive;
use crate::node::snapshot::{Filled, Incoming, Outgoing, SnapshotError, Unloaded, write_snapshot};
use crate::raft::{EntryId, Envelope, Message, SnapshotHeader};
use crate::storage::{Committed, Deletions, ObsoleteFiles, Snapshots};

/// The chunk queue holds a few of the leader's windows. Further chunks are dropped, and Raft resends them.
const CHUNKS_MAX: usize = 192;

/// After this long without a chunk, files are closed and a partial snapshot is discarded.
const IDLE: Duration = Duration::from_secs(60);

/// The minimum time between two identical warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// How long a snapshot that could not be stored is ignored: it may be large, and the disk still full.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct SnapshotThreads {
    chunks: mpsc::SyncSender<ChunkJob>,
    files: mpsc::Sender<FileJob>,
    stopping: Arc<AtomicBool>,
    shortage: Shortage,
    to_disk: Arc<ToDisk>,
    threads: Vec<thread::JoinHandle<()>>,
}

/// What the driver shares with the chunk thread, to receive a snapshot without building its state.
#[derive(Debug, Default)]
struct ToDisk {
    is_wanted: AtomicBool,
    unloaded: Mutex<Option<Unloaded>>,
}

type Loaded = Result<Received, SnapshotError>;

/// Whether a snapshot has failed on a full disk or quota.
#[derive(Clone, Debug, Default)]
struct Shortage(Arc<AtomicBool>);

impl Shortage {
    /// Call it before the failure is reported.
    fn note(&self, error: &SnapshotError) {
        if matches!(error, SnapshotError::Disk(error) if error.is_full()) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
}

#[derive(Debug)]
enum ChunkJob {
    Send(Envelope),
    Store(Envelope),
}

#[derive(Debug)]
enum FileJob {
    Take(SnapshotHeader, Box<View>, Box<History>),
    Load(Box<(Store, Unloaded)>, oneshot::Sender<Loaded>),
    SaveDeletions(Deletions),
    RemoveHistory,
    Remove(ObsoleteFiles),
}

impl SnapshotThreads {
    pub(crate) fn start(
        snapshots: Snapshots,
        archive: Archive,
    ) -> std::io::Result<(SnapshotThreads, async_mpsc::UnboundedReceiver<SnapshotEvent>)> {
        let (chunks, chunk_jobs) = mpsc::sync_channel(CHUNKS_MAX);
        let (files, file_jobs) = mpsc::channel();
        // Bounded by the jobs: `CHUNKS_MAX` chunks and one snapshot.
        let (events, results) = async_mpsc::unbounded_channel();
        let stopping = Arc::new(AtomicBool::new(false));
        let shortage = Shortage::default();
        let to_disk = Arc::<ToDisk>::default();
        let worker = ChunkWorker {
            to_disk: Arc::clone(&to_disk),
            shortage: shortage.clone(),
            outgoing: Outgoing::new(snapshots.clone()),
            incoming: Incoming::new(snapshots.clone()),
            last_warning: None,
            failed: None,
            events: events.clone(),
        };
        let stop = Arc::clone(&stopping);
        let move_chunks = move || {
            yield_to_requests();
            worker.run(&chunk_jobs, &stop);
        };
        let stop = Arc::clone(&stopping);
        let own_shortage = shortage.clone();
        let run_file_jobs = move || {
            yield_to_requests();
            run_file_jobs(&snapshots, &archive, &file_jobs, &events, &stop, &own_shortage);
        };
        let threads = vec![
            thread::Builder::new().name("chunks".into()).spawn(move_chunks)?,
            thread::Builder::new()
                .name("snapshots".into())
                .spawn(run_file_jobs)?,
        ];
        let threads = SnapshotThreads {
            chunks,
            files,
            stopping,
            shortage,
            to_disk,
            threads,
        };
        Ok((threads, results))
    }

    /// Fills in an InstallSnapshot; `SnapshotEvent::Filled` follows, if it is not dropped.
    pub(crate) fn send_chunk(&self, envelope: Envelope) {
        let _ = self.chunks.try_send(ChunkJob::Send(envelope));
    }

    /// Stores a leader's chunk; `SnapshotEvent::Stored` follows, if it is not dropped.
    pub(crate) fn store_chunk(&self, envelope: Envelope) {
        let _ = self.chunks.try_send(ChunkJob::Store(envelope));
    }

    /// Says whether a snapshot that is being received must go to the disk only.
    pub(crate) fn receive_to_disk(&self, is_wanted: bool) {
        self.to_disk.is_wanted.store(is_wanted, Ordering::Relaxed);
    }

    /// Such a snapshot, which is here before the `SnapshotEvent::Stored` of its last chunk.
    pub(super) fn take_unloaded(&self) -> Option<Unloaded> {
        lock(&self.to_disk.unloaded).take()
    }

    /// Frees the old state, and then loads the new one. It follows any snapshot of this node, whose view would keep the
    /// old state alive.
    pub(super) fn load(&self, old: Store, new: Unloaded) -> oneshot::Receiver<Loaded> {
        let (sender, loaded) = oneshot::channel();
        let _ = self.files.send(FileJob::Load(Box::new((old, new)), sender));
        loaded
    }

    /// Writes a snapshot; `SnapshotEvent::Written` follows.
    pub(crate) fn take(&self, header: SnapshotHeader, view: View, history: History) {
        let _ = self
            .files
            .send(FileJob::Take(header, Box::new(view), Box::new(history)));
    }

    /// Whether a snapshot has lacked space since the last call.
    pub(crate) fn take_lacked_space(&self) -> bool {
        self.shortage.0.swap(false, Ordering::Relaxed)
    }

    /// Saves the list before the next snapshot, whose entries a restart no longer applies.
    pub(super) fn save_deletions(&self, deletions: Deletions) {
        let _ = self.files.send(FileJob::SaveDeletions(deletions));
    }

    /// Removes the saved feed history to free disk space.
    pub(crate) fn remove_history(&self) {
        let _ = self.files.send(FileJob::RemoveHistory);
    }

    /// Returns a function that removes files in the background.
    pub(crate) fn remover(&self) -> impl Fn(ObsoleteFiles) + Send + use<> {
        let files = self.files.clone();
        move |obsolete| drop(files.send(FileJob::Remove(obsolete)))
    }

    /// Joins the threads and discards unfinished work. Blocks until every remover is dropped.
    pub(crate) fn stop(self) {
        self.stopping.store(true, Ordering::Relaxed);
        drop((self.chunks, self.files));
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a snapshot thread has panicked");
            }
        }
    }
}

/// Lowers the calling thread's priority to about a tenth of a contended CPU, because replies are more urgent than
/// snapshots. Has no effect if a system call filter denies it.
pub fn yield_to_requests() {
    const NICE: i32 = 10;
    if let Err(error) = platform::lower_thread_priority(NICE) {
        tracing::debug!(%error, "failed to lower the priority of a background thread");
    }
}

struct ChunkWorker {
    to_disk: Arc<ToDisk>,
    shortage: Shortage,
    outgoing: Outgoing,
    incoming: Incoming,
    /// What was logged last, and when.
    last_warning: Option<(String, Instant)>,
    /// The snapshot that could not be stored last, and when.
    failed: Option<(EntryId, Instant)>,
    events: async_mpsc::UnboundedSender<SnapshotEvent>,
}

impl ChunkWorker {
    fn run(mut self, jobs: &mpsc::Receiver<ChunkJob>, stopping: &AtomicBool) {
        let mut is_idle = true;
        while !stopping.load(Ordering::Relaxed) {
            let job = if is_idle {
                jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                jobs.recv_timeout(IDLE)
            };
            is_idle = job.is_err();
            match job {
                Ok(ChunkJob::Send(envelope)) => self.send(envelope),
                Ok(ChunkJob::Store(envelope)) => self.store(envelope),
                Err(RecvTimeoutError::Timeout) => {
                    self.outgoing.close();
                    self.incoming.forget();
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn send(&mut self, envelope: Envelope) {
        match self.outgoing.fill(envelope) {
            // The driver sends it, because a low-priority thread must not hold the transport's locks.
            Filled::Chunk(envelope) => drop(self.events.send(SnapshotEvent::Filled(envelope))),
            Filled::PastTheEnd => {}
            Filled::Lost(last, error) => {
                self.warn(format!("cannot send the snapshot up to entry {last}: {error}"));
                let _ = self.events.send(SnapshotEvent::Lost(last));
            }
        }
    }

    fn store(&mut self, envelope: Envelope) {
        let (from, term, request_id) = (envelope.from, envelope.term, envelope.request_id);
        let Message::InstallSnapshot(install) = envelope.message else {
            return;
        };
        let last = install.header.last;
        if self
            .failed
            .is_some_and(|(failed, at)| failed == last && at.elapsed() < RETRY)
        {
            return;
        }
        if self.to_disk.is_wanted.load(Ordering::Relaxed) {
            self.incoming.stop_building();
        }
        match self.incoming.store(term, install) {
            Ok(stored) => {
                if let Some(unloaded) = self.incoming.take_unloaded() {
                    *lock(&self.to_disk.unloaded) = Some(unloaded);
                }
                if stored.began {
                    tracing::info!(leader = %from, %last, "receiving a snapshot from the leader");
                }
                if let Some(response) = stored.response {
                    let _ = self.events.send(SnapshotEvent::Stored {
                        to: from,
                        request_id,
                        response,
                    });
                }
                if let Some(received) = stored.received {
                    let _ = self.events.send(SnapshotEvent::Received(Box::new(received)));
                }
            }
            Err(error) => {
                self.shortage.note(&error);
                let text = format!("cannot receive the leader's snapshot up to entry {last}: {error}");
                let _ = self.events.send(SnapshotEvent::NotStored(text.clone()));
                self.warn(text);
                self.failed = Some((last, Instant::now()));
            }
        }
    }

    fn warn(&mut self, text: String) {
        let is_new = |(logged, at): &(String, Instant)| *logged != text || at.elapsed() >= WARN_INTERVAL;
        if self.last_warning.as_ref().is_none_or(is_new) {
            tracing::warn!("{text}");
            self.last_warning = Some((text, Instant::now()));
        }
    }
}

fn run_file_jobs(
    snapshots: &Snapshots,
    archive: &Archive,
    jobs: &mpsc::Receiver<FileJob>,
    events: &async_mpsc::UnboundedSender<SnapshotEvent>,
    stopping: &AtomicBool,
    shortage: &Shortage,
) {
    while let Some(job) = platform::next_job(jobs) {
        match job {
            FileJob::SaveDeletions(deletions) => deletions.save(),
            FileJob::RemoveHistory => archive.remove_except(None),
            FileJob::Take(header, view, _) if snapshots.are_skipped() => {
                drop(view);
                let (last, size_bytes) = (header.last, 0);
                let result = Ok(Committed { last, size_bytes });
                let _ = events.send(SnapshotEvent::Written { header, result });
            }
            FileJob::Take(header, view, history) => {
                archive.save(&header, &view, *history);
                let keep_going = || !stopping.load(Ordering::Relaxed);
                let written = write_snapshot(snapshots, &header, &view, keep_going);
                // The receiver of the event may assume that the view and its overwritten data are freed.
                drop(view);
                if written.is_ok() {
                    archive.remove_except(Some(header.last.index));
                }
                let written = written.inspect_err(|error| shortage.note(error));
                let result = written.map_err(|error| error.to_string());
                let _ = events.send(SnapshotEvent::Written { header, result });
            }
            FileJob::Load(states, loaded) => {
                let (old, new) = *states;
                drop(old);
                let _ = loaded.send(new.load());
            }
            FileJob::Remove(obsolete) => {
                if let Err(error) = obsolete.remove() {
                    tracing::warn!(%error, "failed to remove obsolete file");
                }
            }
        }
    }
}
