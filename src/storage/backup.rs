//! Snapshots without a membership: backups, and data directories that are restored from one.
//!
//! A backup is an ordinary snapshot file, but has no membership because it belongs to no cluster. Nodes that start from
//! it use the membership in their configuration, as new nodes do.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::datadir::identity::{self, LogState, has_node_data};
use super::datadir::{self, SNAPSHOTS_DIR_NAME, create_dir, list, sync_dir};
use super::error::{DiskError, OpenError};
use super::fs::{FrozenFs, Fs, RealFs, parent_of};
use super::recovery::must_be_new;
use super::snapshot::{self, Committed, Encoder, SnapshotReader, SnapshotWriter, Snapshots};
use crate::raft::{EntryId, Index, Membership, SnapshotHeader, Term};

/// The header of a backup: the state at `applied`, in a new cluster's first term.
pub fn seed_header(applied: Index) -> SnapshotHeader {
    SnapshotHeader {
        last: EntryId {
            term: Term(1),
            index: applied,
        },
        membership: Membership::default(),
        membership_index: Index(0),
    }
}

/// A backup being written. Dropped before [`BackupWriter::commit`], it leaves nothing.
#[derive(Debug)]
pub struct BackupWriter {
    writer: SnapshotWriter,
    path: PathBuf,
}

impl BackupWriter {
    /// Starts a backup of the state at `applied`. It has a `.tmp` suffix until committed, and replaces any unfinished
    /// one.
    ///
    /// # Errors
    /// An I/O error, or the path exists and is not a file.
    pub fn begin(path: PathBuf, applied: Index) -> Result<BackupWriter, DiskError> {
        if path.exists() && !path.is_file() {
            let error = io::Error::new(io::ErrorKind::AlreadyExists, "not a file");
            return Err(DiskError::with("replace", &path)(error));
        }
        let _ = RealFs.remove(&BackupWriter::temporary_path(&path));
        BackupWriter::create(path, applied)
    }

    /// The name of a backup until it is committed.
    pub(crate) fn temporary_path(path: &Path) -> PathBuf {
        let mut tmp = path.as_os_str().to_owned();
        tmp.push(".tmp");
        tmp.into()
    }

    /// Like [`BackupWriter::begin`], but returns `None` if a finished or unfinished backup has this name.
    pub(crate) fn begin_new(path: PathBuf, applied: Index) -> Result<Option<BackupWriter>, DiskError> {
        match BackupWriter::create(path, applied) {
            Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => Ok(None),
            // In this order, because another writer may commit at any moment.
            created => Ok(Some(created?).filter(|writer| !writer.path.exists())),
        }
    }

    fn create(path: PathBuf, applied: Index) -> Result<BackupWriter, DiskError> {
        let (dir, tmp) = (parent_of(&path), BackupWriter::temporary_path(&path));
        let file = RealFs.create(&tmp).map_err(DiskError::with("create", &tmp))?;
        let snapshots = Snapshots::new(RealFs, dir.into(), true, None);
        let writer = snapshots.begin_in(file, tmp, &seed_header(applied));
        Ok(BackupWriter { writer, path })
    }

    /// Appends a chunk of the state.
    ///
    /// # Errors
    /// See [`SnapshotWriter::write_chunk`].
    pub fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        self.writer.write_chunk(chunk)
    }

    /// Makes the backup durable under its final name, replacing any existing file.
    ///
    /// # Errors
    /// An I/O error.
    pub fn commit(self) -> Result<Committed, DiskError> {
        self.writer.commit_as(&self.path)
    }
}

/// A backup being written to a pipe. Without [`BackupStream::finish`], every reader rejects it as truncated.
pub(crate) struct BackupStream<W> {
    encoder: Encoder,
    out: W,
    size_bytes: u64,
}

impl<W: Write> BackupStream<W> {
    /// Starts a backup of the state at `applied`. Nothing is written yet.
    pub(crate) fn new(out: W, applied: Index) -> BackupStream<W> {
        BackupStream {
            encoder: Encoder::new(&seed_header(applied)),
            out,
            size_bytes: 0,
        }
    }

    pub(crate) fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.encoder.push(chunk)?;
        self.flush()
    }

    /// Completes the backup, and returns its size.
    pub(crate) fn finish(mut self) -> io::Result<u64> {
        self.encoder.finish();
        self.flush()?;
        Ok(self.size_bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.write_all(&self.encoder.buffer)?;
        self.size_bytes += self.encoder.buffer.len() as u64;
        self.encoder.buffer.clear();
        self.out.flush()
    }
}

/// Opens a backup.
///
/// # Errors
/// The file is missing or is not a backup.
pub fn open_backup(path: &Path) -> Result<SnapshotReader<FrozenFs>, OpenError> {
    SnapshotReader::open_file(&FrozenFs, path.into())
}

/// Prepares a new data directory for a snapshot with [`seed_header`]. The node's first start creates the remaining
/// files and loads its state from that snapshot.
///
/// # Errors
/// [`OpenError::NotEmpty`], [`OpenError::Locked`], or the operating system's.
pub fn seed(dir: &Path) -> Result<Snapshots, OpenError> {
    let (fs, lock) = (RealFs, lock_unused(dir)?);
    if has_node_data(dir) {
        // What remains is like an interrupted first start.
        let path = identity::path(dir);
        fs.remove(&path).map_err(DiskError::with("remove", &path))?;
        sync_dir(&fs, dir, true)?;
    }
    let snapshots = dir.join(SNAPSHOTS_DIR_NAME);
    create_dir(&fs, &snapshots)?;
    Ok(Snapshots::new(fs, snapshots, true, Some(lock)))
}

/// Creates and locks a data directory. It may exist if its node has only waited, and never stored a vote or an entry.
pub(crate) fn lock_unused(dir: &Path) -> Result<Arc<<RealFs as Fs>::Lock>, OpenError> {
    create_dir(&RealFs, dir)?;
    let lock = datadir::lock(&RealFs, dir);
    match is_unused(dir) {
        Ok(true) => lock,
        Err(error @ OpenError::Disk(_)) => Err(error),
        Ok(false) | Err(_) => Err(OpenError::NotEmpty { dir: dir.into() }),
    }
}

fn is_unused(dir: &Path) -> Result<bool, OpenError> {
    must_be_new(&FrozenFs, dir)?;
    let identity = identity::read(&FrozenFs, dir)?;
    let had_data = identity.is_some_and(|(it, _)| it.cluster_id.is_some() || it.log != LogState::Whole);
    Ok(!had_data && any_snapshot(&dir.join(SNAPSHOTS_DIR_NAME))?.is_none())
}

/// Returns the snapshot that [`seed`] put into a data directory, unless a node has already started from it. A directory
/// that has lost its identity file does not qualify.
pub fn seed_in(dir: &Path) -> Option<PathBuf> {
    let may_begin = !has_node_data(dir) && must_be_new(&FrozenFs, dir).is_ok();
    let found = any_snapshot(&dir.join(SNAPSHOTS_DIR_NAME)).ok()?;
    found.filter(|_| may_begin)
}

fn any_snapshot(dir: &Path) -> Result<Option<PathBuf>, DiskError> {
    let names = list(&RealFs, dir)?;
    let found = names.iter().find(|name| snapshot::parse(name).is_some());
    Ok(found.map(|name| dir.join(name)))
}

#[cfg(test)]
mod tests {
    use super::super::{Options, Storage};
    use super::*;
    use crate::raft::{Batch, HardState, NodeId};
    use crate::storage::datadir::LOG_DIR_NAME;

    fn options(dir: &Path) -> Options {
        Options {
            dir: dir.into(),
            node_id: NodeId(1),
            segment_size_bytes: 8192,
            fsync: true,
        }
    }

    #[test]
    fn a_new_node_starts_only_from_a_snapshot_that_belongs_to_no_cluster() {
        for voters in [vec![], vec![NodeId(1)]] {
            let data_dir = tempfile::tempdir().unwrap();
            let dir = data_dir.path().join("data");
            let mut header = seed_header(Index(70));
            header.membership.voters.extend(&voters);
            let _ = seed(&dir).unwrap().begin(&header).unwrap().commit().unwrap();
            assert!(matches!(seed(&dir), Err(OpenError::NotEmpty { .. })));
            assert_eq!(seed_in(&dir).is_some(), voters.is_empty());
            // A first start that is interrupted leaves a log without an identity.
            let other = data_dir.path().join("other");
            drop(Storage::open(RealFs, &options(&other), 7).unwrap());
            std::fs::rename(other.join(LOG_DIR_NAME), dir.join(LOG_DIR_NAME)).unwrap();
            assert_eq!(seed_in(&dir).is_some(), voters.is_empty());
            match Storage::open(RealFs, &options(&dir), 7) {
                Ok((storage, recovered)) => {
                    assert!(voters.is_empty());
                    assert_eq!((recovered.hard_state.term, recovered.entries.len()), (Term(1), 0));
                    assert_eq!(storage.newest_snapshot(), Some(header.last));
                }
                Err(OpenError::Damage(_)) => {
                    assert!(!voters.is_empty(), "its node was lost, and would not know it")
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    #[test]
    fn only_a_stopped_node_that_stored_nothing_can_be_seeded() {
        let dir = tempfile::tempdir().unwrap();
        let open = |incarnation| {
            Storage::open(RealFs, &options(dir.path()), incarnation)
                .unwrap()
                .0
        };
        let mut waiting = open(7);
        waiting.mark_end(true).unwrap();
        assert!(matches!(seed(dir.path()), Err(OpenError::Locked { .. })));
        drop(waiting);
        seed(dir.path()).unwrap();
        let mut voter = open(8);
        assert_eq!(voter.identity().incarnation, 8);
        let hard_state = Some(HardState {
            term: Term(1),
            vote: Some(NodeId(2)),
        });
        voter
            .persist(&Batch {
                hard_state,
                ..Batch::default()
            })
            .unwrap();
        drop(voter);
        assert!(matches!(seed(dir.path()), Err(OpenError::NotEmpty { .. })));
    }

    #[test]
    fn a_streamed_backup_equals_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut streamed) = (dir.path().join("monday"), Vec::new());
        let mut writer = BackupWriter::begin(path.clone(), Index(5)).unwrap();
        let mut stream = BackupStream::new(&mut streamed, Index(5));
        for chunk in [&b"state"[..], &[7; 100_000]] {
            writer.write_chunk(chunk).unwrap();
            stream.write_chunk(chunk).unwrap();
        }
        assert_eq!(stream.finish().unwrap(), writer.commit().unwrap().size_bytes);
        assert_eq!(streamed, std::fs::read(path).unwrap());
    }

    #[test]
    fn a_backup_gets_its_final_name_only_when_complete() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path().join("monday");
        let mut writer = BackupWriter::begin(path.clone(), Index(5)).unwrap();
        writer.write_chunk(b"state").unwrap();
        drop(writer);
        assert_eq!(std::fs::read_dir(data_dir.path()).unwrap().count(), 0);
        let mut writer = BackupWriter::begin(path.clone(), Index(5)).unwrap();
        writer.write_chunk(b"state").unwrap();
        let _ = writer.commit().unwrap();
        let mut reader = open_backup(&path).unwrap();
        assert_eq!(reader.header(), &seed_header(Index(5)));
        assert_eq!(reader.next_chunk().unwrap().as_deref(), Some(&b"state"[..]));
        assert_eq!(std::fs::read_dir(data_dir.path()).unwrap().count(), 1);
    }
}
