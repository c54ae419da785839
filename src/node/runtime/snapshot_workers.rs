//! The snapshot threads: everything about snapshots that takes long, away from the driver and from the log's disk
//! thread. One moves chunks, for other nodes and from them; beside it one writes this node's own snapshots and removes
//! old ones, so that neither waits for the other.
//!
//! Chunks that find the queue full are dropped: Raft sends again. There is one own snapshot at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::setpriority_process;
use tokio::sync::mpsc as async_mpsc;

use crate::kv::{History, View};
use crate::node::context::SnapshotEvent;
use crate::node::feeds::Archive;
use crate::node::snapshot::{Filled, Incoming, Outgoing, Stored, write_snapshot};
use crate::raft::{EntryId, Envelope, Message, SnapshotHeader};
use crate::storage::{Snapshots, Superfluous};

/// How many chunks may wait: a few windows of the leader, and a bound on memory should a peer send more.
const CHUNKS_MAX: usize = 64;

/// After so long without a chunk, files are closed and what has come in part is forgotten.
const IDLE: Duration = Duration::from_secs(60);

/// What is logged about failures, at most so often.
const COMPLAIN_INTERVAL: Duration = Duration::from_secs(10);

/// A snapshot that could not be stored is not taken again before: it may be large, and the disk still full.
const RETRY: Duration = Duration::from_secs(10);

/// The threads, as the driver sees them.
#[derive(Debug)]
pub struct SnapshotThreads {
    chunks: mpsc::SyncSender<ChunkJob>,
    files: mpsc::Sender<FileJob>,
    stopping: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<()>>,
}

#[derive(Debug)]
enum ChunkJob {
    Send(Envelope),
    Store(Envelope),
}

#[derive(Debug)]
enum FileJob {
    Take(SnapshotHeader, Box<View>, Box<History>),
    RemoveHistory,
    Remove(Superfluous),
}

impl SnapshotThreads {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the operating system gives no thread.
    pub fn start(
        snapshots: Snapshots,
        archive: Archive,
    ) -> std::io::Result<(SnapshotThreads, async_mpsc::UnboundedReceiver<SnapshotEvent>)> {
        let (chunks, chunk_jobs) = mpsc::sync_channel(CHUNKS_MAX);
        let (files, file_jobs) = mpsc::channel();
        // Bounded by the jobs, which are: so many chunks, and one snapshot.
        let (events, results) = async_mpsc::unbounded_channel();
        let stopping = Arc::new(AtomicBool::new(false));
        let mover = Mover {
            outgoing: Outgoing::new(snapshots.clone()),
            incoming: Incoming::new(snapshots.clone()),
            complained: None,
            refused: None,
            events: events.clone(),
        };
        let stop = Arc::clone(&stopping);
        let move_chunks = move || {
            yield_to_requests();
            mover.run(&chunk_jobs, &stop);
        };
        let stop = Arc::clone(&stopping);
        let keep_files = move || {
            yield_to_requests();
            keep_files(&snapshots, &archive, &file_jobs, &events, &stop);
        };
        let threads = vec![
            thread::Builder::new().name("chunks".into()).spawn(move_chunks)?,
            thread::Builder::new()
                .name("snapshots".into())
                .spawn(keep_files)?,
        ];
        let threads = SnapshotThreads {
            chunks,
            files,
            stopping,
            threads,
        };
        Ok((threads, results))
    }

    /// Fills in an InstallSnapshot; `SnapshotEvent::Filled` follows, if it is not dropped.
    pub fn send_chunk(&self, envelope: Envelope) {
        let _ = self.chunks.try_send(ChunkJob::Send(envelope));
    }

    /// Stores a leader's chunk; `SnapshotEvent::Stored` follows, if it is not dropped.
    pub fn store_chunk(&self, envelope: Envelope) {
        let _ = self.chunks.try_send(ChunkJob::Store(envelope));
    }

    /// Writes a snapshot; `SnapshotEvent::Written` follows.
    pub fn take(&self, header: SnapshotHeader, view: View, history: History) {
        let _ = self
            .files
            .send(FileJob::Take(header, Box::new(view), Box::new(history)));
    }

    /// Removes the saved feed history to free disk space.
    pub fn remove_history(&self) {
        let _ = self.files.send(FileJob::RemoveHistory);
    }

    /// Removes files, some time.
    pub fn remover(&self) -> impl Fn(Superfluous) + Send + use<> {
        let files = self.files.clone();
        move |superfluous| drop(files.send(FileJob::Remove(superfluous)))
    }

    /// Ends the threads. What is half done is dropped. No remover may be left, or it waits for that one's end.
    pub fn stop(self) {
        self.stopping.store(true, Ordering::Relaxed);
        drop((self.chunks, self.files));
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a snapshot thread has panicked");
            }
        }
    }
}

/// From now on this thread gets what processor time the others leave, and a tenth of theirs where they would take all:
/// nobody waits for a snapshot as for an answer. Where a filter of system calls refuses it, it goes on as it is.
pub fn yield_to_requests() {
    const NICE: i32 = 10;
    // On Linux that of the calling thread alone.
    if let Err(error) = setpriority_process(None, NICE) {
        tracing::debug!(%error, "failed to lower the priority of a background thread");
    }
}

/// What the thread of the chunks has.
struct Mover {
    outgoing: Outgoing,
    incoming: Incoming,
    /// What was logged last, and when.
    complained: Option<(String, Instant)>,
    /// The snapshot that could not be stored last, and when.
    refused: Option<(EntryId, Instant)>,
    events: async_mpsc::UnboundedSender<SnapshotEvent>,
}

impl Mover {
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
            // Not to the transport from here: it has locks, and this thread yields to all others.
            Filled::Chunk(envelope) => drop(self.events.send(SnapshotEvent::Filled(envelope))),
            Filled::PastTheEnd => {}
            Filled::Lost(last, error) => {
                self.complain(format!("cannot send the snapshot up to entry {last}: {error}"));
                let _ = self.events.send(SnapshotEvent::Lost(last));
            }
        }
    }

    fn store(&mut self, envelope: Envelope) {
        let Envelope {
            from,
            term,
            request_id,
            message,
            ..
        } = envelope;
        let Message::InstallSnapshot(install) = message else {
            return;
        };
        let last = install.header.last;
        if self
            .refused
            .is_some_and(|(refused, at)| refused == last && at.elapsed() < RETRY)
        {
            return;
        }
        match self.incoming.store(term, install) {
            Ok(Stored {
                began,
                response,
                received,
            }) => {
                if began {
                    tracing::info!(leader = %from, %last, "receiving a snapshot from the leader");
                }
                if let Some(response) = response {
                    let _ = self.events.send(SnapshotEvent::Stored {
                        to: from,
                        request_id,
                        response,
                    });
                }
                if let Some(received) = received {
                    let _ = self.events.send(SnapshotEvent::Received(Box::new(received)));
                }
            }
            Err(error) => {
                let text = format!("cannot receive the leader's snapshot up to entry {last}: {error}");
                let _ = self.events.send(SnapshotEvent::NotStored(text.clone()));
                self.complain(text);
                self.refused = Some((last, Instant::now()));
            }
        }
    }

    fn complain(&mut self, text: String) {
        let is_new = |(said, at): &(String, Instant)| *said != text || at.elapsed() >= COMPLAIN_INTERVAL;
        if self.complained.as_ref().is_none_or(is_new) {
            tracing::warn!("{text}");
            self.complained = Some((text, Instant::now()));
        }
    }
}

fn keep_files(
    snapshots: &Snapshots,
    archive: &Archive,
    jobs: &mpsc::Receiver<FileJob>,
    events: &async_mpsc::UnboundedSender<SnapshotEvent>,
    stopping: &AtomicBool,
) {
    while let Ok(job) = jobs.recv() {
        match job {
            FileJob::RemoveHistory => archive.remove_except(None),
            FileJob::Take(header, view, history) => {
                archive.save(&header, &view, *history);
                let go_on = || !stopping.load(Ordering::Relaxed);
                let written = write_snapshot(snapshots, &header, &view, go_on);
                // Whoever hears of the end may count on the view being gone, and with it what was overwritten.
                drop(view);
                if written.is_ok() {
                    archive.remove_except(Some(header.last.index));
                }
                let result = written.map_err(|error| error.to_string());
                let _ = events.send(SnapshotEvent::Written { header, result });
            }
            FileJob::Remove(superfluous) => {
                if let Err(error) = superfluous.remove() {
                    tracing::warn!(%error, "failed to remove obsolete file");
                }
            }
        }
    }
}
