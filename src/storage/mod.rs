//! Crash-safe storage for a node's term, vote, log and snapshots.
//!
//! A [`Storage`] is one node's data directory. [`Storage::open`] recovers it, and [`Storage::persist`] makes a batch
//! durable with one write and one sync. All calls block, and one thread owns it. Terms, votes and entries share one
//! log, so they cannot be reordered. A [`SparePreparer`] on another thread preallocates its segments, so an append
//! changes no metadata.
//!
//! **Snapshots** are separate files, written by a [`SnapshotWriter`] on any thread. For a local snapshot, call
//! [`Storage::adopt_snapshot`] and then [`Storage::drop_head`]; for the leader's, [`Storage::install_snapshot`]. The
//! file is durable before the log changes, so any crash leaves a snapshot and all later entries.
//!
//! **Corruption** makes [`Storage::open`] fail. [`Storage::open_or_set_aside`] instead quarantines the files and marks
//! the node as recovering, so that it resyncs from its peers. The mark persists until [`Storage::clear_recovering`].
//!
//! The submodules, lowest first, are `fs`, `datadir`, `wal` and `snapshot`, `recovery`, `history`, and `lost`.
//! `docs/internals/disk-format.md` specifies the formats.

pub(crate) mod blank;
pub mod fs;
pub(crate) mod volatile;

mod applied;
mod backup;
mod datadir;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod history;
mod lost;
pub(crate) mod outline;
mod recovery;
mod snapshot;
mod space;
mod wal;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use self::datadir::identity;
use self::fs::{Fs, RealFs};
use self::history::Retention;
use self::recovery::DataDir;
use self::wal::Wal;
use crate::raft::{Batch, Entry, EntryId, HardState, Membership, NodeId};

pub(crate) use self::backup::{BackupStream, lock_unused};
pub use self::backup::{BackupWriter, open_backup, seed, seed_header, seed_in};
pub use self::datadir::identity::{Identity, LogState, has_node_data, is_in_use, owner};
pub(crate) use self::datadir::identity::{has_cluster_marker, has_data_to_offer, write_cluster_marker};
#[doc(hidden)]
pub use self::datadir::join_record::JoinRecord;
pub(crate) use self::datadir::{REDIS_EVICTION_NAME, REDIS_RECORD_NAME};
pub use self::error::{Damage, DiskError, OpenError, PersistError};
pub(crate) use self::history::deletions::{Deletion, Deletions};
pub(crate) use self::history::files as history_files;
pub(crate) use self::history::reader::HistoryReader;
pub(crate) use self::history::{CacheBound, HISTORY_DEFAULT, HistoryExtent, Point};
pub(crate) use self::recovery::contradicted::{contradicted_dirs, is_contradicted};
pub use self::recovery::{Examined, examine};
pub(crate) use self::recovery::{
    copy::mend_copy, has_snapshot_beyond_log, open_frozen, quarantine::remove_spares,
};
pub(crate) use self::snapshot::history::HistoryFiles;
pub use self::snapshot::{CHUNK_MAX_BYTES, Committed, SnapshotReader, SnapshotWriter, Snapshots};
pub use self::wal::replay::Torn;
pub use self::wal::spares::SparePreparer;
pub use self::{ObsoleteFiles as Superfluous, has_node_data as is_inhabited};

/// How a data directory is opened.
#[derive(Clone, Debug)]
pub struct Options {
    /// The data directory, which is created if missing.
    pub dir: PathBuf,
    /// The node that owns it.
    pub node_id: NodeId,
    /// The length of a segment of the log: rounded up to 4 KiB, and at least 8 KiB. May change between
    /// starts.
    pub segment_size_bytes: u64,
    /// Whether a batch is durable before [`Storage::persist`] returns. Without this, a power failure can lose
    /// acknowledged writes or corrupt the log, so the identity records that it was off.
    pub fsync: bool,
}

/// What a data directory holds.
#[derive(Debug)]
pub struct Recovered<F: Fs = RealFs> {
    /// The directory's identity. `cluster_id` is `None` until [`Storage::set_cluster_id`].
    pub identity: Identity,
    /// The latest term and vote; the default for a new directory.
    pub hard_state: HardState,
    /// The newest snapshot, ready to be read; every byte of it has been checked once.
    pub snapshot: Option<SnapshotReader<F>>,
    /// The consecutive entries after the snapshot, or the whole log. Their terms never decrease or exceed
    /// `hard_state.term`.
    pub entries: Vec<Entry>,
    /// Newer snapshots that are corrupt. Nothing is lost, since `snapshot` and `entries` cover them, but the caller
    /// should log that the disk is unreliable.
    pub damaged_snapshots: Vec<Damage>,
    /// The torn batch that was dropped, if any, for the caller to log.
    pub torn: Option<Torn>,
    /// Whether the node must resync lost or discarded data. Until [`Storage::clear_recovering`], it must not vote or
    /// count toward quorums.
    pub recovering: bool,
    /// The corruption that caused a quarantine during this open, for the caller to log.
    pub set_aside: Option<Damage>,
}

/// The data directory of one node, locked.
pub struct Storage<F: Fs = RealFs> {
    fs: F,
    options: Options,
    identity: Identity,
    wal: Wal<F>,
    preparer: Option<SparePreparer<F>>,
    snapshots: Snapshots<F>,
    /// The newest valid snapshot.
    newest: Option<EntryId>,
    /// The last entry that recovery left on the disk: see [`Storage::read_applied`].
    skipped: Option<EntryId>,
    /// All snapshots not known to be corrupt, by index.
    known: Vec<EntryId>,
    /// The corrupt snapshots.
    corrupt: Vec<EntryId>,
    /// Where dropped segments and obsolete snapshots are kept; `None` outside a running node.
    history: Option<Retention>,
    /// The free space below which the node rejects writes.
    reserve_bytes: u64,
    /// Whether the directory has the mark of [`volatile`].
    is_volatile: bool,
    /// Whether it has that of [`blank`].
    is_blank: bool,
    /// Whether it has the flag of commits in memory.
    is_flagged: bool,
    /// The disk error after which all writes are rejected.
    poisoned: Option<String>,
    /// The file of the lock, in a running node. It shows whether the directory is still this one.
    lock_file: Option<F::File>,
    /// The running node is known to be the only member, so it has an origin mark.
    is_alone: bool,
    _lock: Arc<F::Lock>,
}

impl<F: Fs> Storage<F> {
    /// Opens a data directory and reads its log into memory. A missing directory is created, with the random number
    /// `new_incarnation` as its incarnation.
    ///
    /// # Errors
    /// The process should exit with the error's text. Only [`OpenError::Disk`] can leave changes behind, and no more
    /// than a crash at that moment would.
    pub fn open(
        fs: F,
        options: &Options,
        new_incarnation: u64,
    ) -> Result<(Storage<F>, Recovered<F>), OpenError> {
        Storage::open_or_set_aside(fs, options, new_incarnation, |_| false)
    }

    /// Like [`Storage::open`], but quarantines a corrupt log or snapshots if there are other voters to resync from. The
    /// files replace the contents of the `damaged` subdirectory, and the storage opens empty and
    /// [`Recovered::recovering`]. It keeps its identity and the highest readable term and vote; an unknown vote counts
    /// as cast. On corruption, `has_others` is called with the latest readable membership.
    ///
    /// # Errors
    /// See [`Storage::open`]. A corrupt identity is always an error.
    pub fn open_or_set_aside(
        fs: F,
        options: &Options,
        new_incarnation: u64,
        has_others: impl FnOnce(Option<&Membership>) -> bool,
    ) -> Result<(Storage<F>, Recovered<F>), OpenError> {
        DataDir::lock(fs, options)?.open(new_incarnation, has_others)
    }

    /// Makes a batch durable. An entry whose index is already in the log replaces that entry and all later ones. An
    /// empty batch causes no I/O.
    ///
    /// If the batch installs a snapshot, [`Storage::install_snapshot`] runs first. The snapshot's file must already be
    /// committed.
    ///
    /// # Errors
    /// See [`PersistError`]. After a disk error every later call fails, unless [`PersistError::is_retryable`].
    pub fn persist(&mut self, batch: &Batch) -> Result<(), PersistError> {
        self.check_not_poisoned()?;
        self.unmark_before(batch)?;
        if let Some(last) = batch.install {
            let file = self.snapshots.open(last).map_err(|error| match error {
                OpenError::Disk(error) if !error.is_missing() => PersistError::Disk(error),
                other => {
                    PersistError::Refused(format!("cannot install the snapshot up to entry {last}: {other}"))
                }
            });
            let size_bytes = self.remember_failure(file)?.size_bytes();
            self.install_snapshot(Committed { last, size_bytes })?;
        }
        if batch.hard_state.is_none() && batch.entries.is_empty() {
            return Ok(());
        }
        let done = self.wal.append(batch);
        self.remember_failure(done)
    }

    /// Records the current end of the log, so that a later start reports a shorter log as corrupt. Call it periodically
    /// and before a clean stop. The mark survives a process crash, and with `sync` a power failure. Does nothing
    /// without [`Options::fsync`], since the log is then not known to be durable.
    ///
    /// # Errors
    /// The mark could not be written. The log is unaffected and remains usable.
    pub fn mark_end(&mut self, sync: bool) -> Result<(), DiskError> {
        if !self.options.fsync || self.poisoned.is_some() {
            return Ok(());
        }
        self.wal.mark_end(sync)
    }

    /// The sync of [`Storage::mark_end`] as a job for another thread, if one is needed.
    pub(crate) fn mark_sync(&self) -> Option<impl FnOnce() -> Result<(), DiskError> + Send + use<F>> {
        self.options.fsync.then(|| self.wal.mark_sync())
    }

    /// Durably schedules a quarantine and resync for the next start (RAFT REBUILD), which will then be
    /// [`Recovered::recovering`]. The caller must ensure that there are peers to resync from.
    ///
    /// # Errors
    /// See [`Storage::persist`].
    pub fn mark_recovering(&mut self) -> Result<(), PersistError> {
        let identity = Identity {
            log: LogState::Rejected,
            ..self.identity.clone()
        };
        self.replace_identity(identity)
    }

    /// Durably records that the resync is complete, so the next start is not [`Recovered::recovering`]. Does nothing if
    /// the node was not recovering, and does not undo [`Storage::mark_recovering`].
    ///
    /// # Errors
    /// See [`Storage::persist`].
    pub fn clear_recovering(&mut self) -> Result<(), PersistError> {
        if self.identity.log != LogState::Refetching {
            return self.check_not_poisoned();
        }
        let identity = Identity {
            log: LogState::Whole,
            known: HardState::default(),
            ..self.identity.clone()
        };
        self.replace_identity(identity)
    }

    /// Durably sets or clears the flag of commits in memory. Public for the simulator only.
    #[doc(hidden)]
    pub fn write_flag(&mut self, is_set: bool) -> Result<(), PersistError> {
        self.check_not_poisoned()?;
        let written = datadir::flag::write(&self.fs, &self.options.dir, is_set);
        self.remember_failure(written.map_err(PersistError::from))?;
        self.is_flagged = is_set;
        Ok(())
    }

    pub(crate) fn is_flagged(&self) -> bool {
        self.is_flagged
    }

    /// Durably records the node's cluster. Idempotent.
    ///
    /// # Errors
    /// See [`Storage::persist`]; [`PersistError::Refused`] when the directory belongs to another cluster.
    pub fn set_cluster_id(&mut self, cluster_id: [u8; 16]) -> Result<(), PersistError> {
        self.check_not_poisoned()?;
        match self.identity.cluster_id {
            Some(known) if known == cluster_id => return Ok(()),
            Some(known) => {
                return Err(PersistError::Refused(format!(
                    "the data directory {} belongs to cluster {:032x}, not to {:032x}",
                    self.options.dir.display(),
                    u128::from_be_bytes(known),
                    u128::from_be_bytes(cluster_id)
                )));
            }
            None => {}
        }
        if self.is_volatile {
            // A node cannot start with the id in its identity but not in its log. That loss must show as corruption.
            self.wal.mark_end(true).map_err(DiskError::retryable_if_full)?;
        }
        let identity = Identity {
            cluster_id: Some(cluster_id),
            ..self.identity.clone()
        };
        self.replace_identity(identity)
    }

    /// The directory of snapshots: to write one, on any thread, or to read one.
    pub fn snapshots(&self) -> Snapshots<F> {
        self.snapshots.clone()
    }

    /// Registers a local snapshot, which agrees with the log. [`Storage::drop_head`] compacts the log.
    pub fn adopt_snapshot(&mut self, committed: Committed) {
        let last = committed.last;
        if self.newest.is_none_or(|newest| newest.index <= last.index) {
            self.newest = Some(last);
        }
        self.known.retain(|known| *known != last);
        self.corrupt.retain(|corrupt| *corrupt != last);
        self.known.push(last);
        self.known.sort_by_key(|known| (known.index, known.term));
    }

    /// Registers the leader's snapshot (Raft figure 13). If the log lacks the snapshot's last entry, it is durably
    /// discarded and restarts after that entry. Returns whether it was. Recovery completes this after a crash.
    ///
    /// A term above the log's is adopted, without a vote.
    ///
    /// # Errors
    /// See [`Storage::persist`]. [`PersistError::Refused`] if the log would restart from a snapshot older than the
    /// newest, unless the log has not reached the newest yet, which was then taken after this one arrived.
    pub fn install_snapshot(&mut self, committed: Committed) -> Result<bool, PersistError> {
        self.check_not_poisoned()?;
        let last = committed.last;
        let held = self.wal.holds(last);
        if !held {
            let newer = self.newest.filter(|newest| newest.index > last.index);
            if let Some(newest) = newer.filter(|newest| self.wal.holds(*newest)) {
                let text = format!("the snapshot up to entry {last}, after the one up to {newest}");
                return Err(PersistError::Refused(text));
            }
            let done = self.wal.restart_after(last);
            self.remember_failure(done)?;
        }
        self.adopt_snapshot(committed);
        Ok(!held)
    }

    /// Drops the first segment if it has no entry after `upto`, which a snapshot must cover. Returns whether it did.
    /// This costs one rename and up to two directory syncs, so batches can be interleaved with thousands of calls.
    /// Finish with [`Storage::drop_head`].
    ///
    /// # Errors
    /// See [`Storage::persist`]; [`PersistError::Refused`] when no snapshot covers `upto`.
    pub fn drop_segment(&mut self, upto: EntryId) -> Result<bool, PersistError> {
        self.check_not_poisoned()?;
        if self.newest.is_none_or(|newest| newest.index < upto.index) {
            let text = format!("dropping the log up to entry {upto}, which no snapshot covers");
            return Err(PersistError::Refused(text));
        }
        let dropped = self.wal.drop_first(upto.index, |path, part| {
            let history = self.history.as_mut();
            history.is_some_and(|history| history.keep_segment(&self.fs, path, part, self.options.fsync))
        });
        self.remember_failure(dropped.map_err(PersistError::from))
    }

    /// Drops all segments up to `upto`. Snapshots become obsolete if the log no longer reaches them or two newer ones
    /// exist. Returns the files to remove, since that can be slow.
    ///
    /// # Errors
    /// See [`Storage::drop_segment`].
    pub fn drop_head(&mut self, upto: EntryId) -> Result<ObsoleteFiles<F>, PersistError> {
        while self.drop_segment(upto)? {}
        let mut files = self.wal.take_obsolete();
        let (begin, newest) = (self.wal.begin().index, self.newest.unwrap_or_default());
        let older = |known: &&EntryId| known.index >= begin && known.index < newest.index;
        let older = self.known.iter().rev().find(older).copied();
        let dir = &self.snapshots.dir;
        self.known.retain(|known| {
            let kept = *known == newest || Some(*known) == older;
            let keep =
                |history: &mut Retention| history.keep_snapshot(&self.fs, dir, *known, self.options.fsync);
            if !kept && !self.history.as_mut().is_some_and(keep) {
                files.push(snapshot::path(dir, *known));
            }
            kept
        });
        let corrupt = self.corrupt.drain(..);
        files.extend(corrupt.map(|last| snapshot::path(dir, last)));
        Ok(self.obsolete(files))
    }

    /// Releases all spares but one. On a full disk ([`DiskError::is_full`]), this makes space for a snapshot, which in
    /// turn lets the log be compacted.
    pub fn release_spares(&mut self) -> ObsoleteFiles<F> {
        self.obsolete(self.wal.release_spares())
    }

    /// The last entry of the newest snapshot.
    #[cfg(test)]
    pub fn newest_snapshot(&self) -> Option<EntryId> {
        self.newest
    }

    /// The identity as stored on disk.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Free space on the data directory's disk. Appends consume it only when they need a segment and no spare is ready.
    ///
    /// # Errors
    /// An I/O error.
    pub fn free_space_bytes(&self) -> Result<u64, DiskError> {
        let identity = identity::path(&self.options.dir);
        self.fs
            .free_space_bytes(&identity)
            .map_err(DiskError::with("measure the free space for", &identity))
    }

    /// Returns the preallocator, to run on its own thread; `None` after the first call. Without it, appends
    /// occasionally wait for allocation.
    pub fn take_preparer(&mut self) -> Option<SparePreparer<F>> {
        self.preparer.take()
    }

    fn replace_identity(&mut self, identity: Identity) -> Result<(), PersistError> {
        self.check_not_poisoned()?;
        let write = || identity::write(&self.fs, &self.options.dir, &identity);
        let mut written = write();
        if written.as_ref().is_err_and(DiskError::is_full) && self.wal.remove_spare() {
            // Without this write, the node would forget on restart that it has lost data.
            written = write();
        }
        self.remember_failure(written.map_err(PersistError::from))?;
        self.identity = identity;
        Ok(())
    }

    fn check_not_poisoned(&self) -> Result<(), PersistError> {
        match &self.poisoned {
            Some(why) => Err(PersistError::Poisoned(why.clone())),
            None => Ok(()),
        }
    }

    /// Poisons the storage if `result` is a disk error that cannot be retried.
    fn remember_failure<T>(&mut self, result: Result<T, PersistError>) -> Result<T, PersistError> {
        if let Err(PersistError::Disk(error)) = &result
            && !error.is_retryable()
        {
            self.poisoned = Some(error.to_string());
        }
        result
    }

    fn obsolete(&self, files: Vec<PathBuf>) -> ObsoleteFiles<F> {
        let fs = self.fs.clone();
        ObsoleteFiles { fs, files }
    }
}

/// Files that are no longer needed. Also exported as `Superfluous`.
#[must_use = "unless they are removed, the files use disk space until the next start or snapshot"]
pub struct ObsoleteFiles<F: Fs = RealFs> {
    fs: F,
    files: Vec<PathBuf>,
}

impl<F: Fs> ObsoleteFiles<F> {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Removes the files. Call it on a background thread.
    ///
    /// # Errors
    /// The first I/O error. The only consequence is wasted space.
    pub fn remove(self) -> Result<(), DiskError> {
        let mut result = Ok(());
        for path in self.files {
            match self.fs.remove(&path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound && result.is_ok() => {
                    result = Err(DiskError::with("remove", &path)(e));
                }
                _ => {}
            }
        }
        result
    }
}

impl<F: Fs> std::fmt::Debug for ObsoleteFiles<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Superfluous")
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

impl<F: Fs> std::fmt::Debug for Storage<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Storage")
            .field("options", &self.options)
            .field("identity", &self.identity)
            .field("poisoned", &self.poisoned)
            .finish_non_exhaustive()
    }
}
