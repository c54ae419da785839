//! Opens a data directory: checks its identity, recovers its contents and handles corruption.
//!
//! The first start creates a segment and then the identity. One empty segment without an identity is therefore an
//! interrupted first start. Otherwise, a missing identity or log is corruption.
//!
//! At startup, the node does the following:
//!
//! 1. Locks the directory and reads the identity.
//! 2. Loads the newest valid snapshot.
//! 3. Syncs the last two segments and evicts them from the page cache, so that it reads what the disk really holds.
//! 4. Checks that segments are consecutive and that each header continues the previous segment.
//! 5. Replays the batches. Batch numbers and indexes must have no gaps, terms must not decrease, and a term has one
//!    vote.
//! 6. Classifies every sector after the last complete batch, using the table below.
//! 7. Checks that there is no gap between the snapshot and the log, and that the log reaches the end mark.
//! 8. Zeroes and syncs any torn batch, writes a seal or base record that a crash interrupted, and deletes temporary
//!    files.
//! 9. Reads the log again up to the applied mark, and applies those entries, so that only later ones stay in memory.
//!
//! | Sector after the end of the log | Meaning |
//! | --- | --- |
//! | Zeroes, or valid with an older segment number | Unused |
//! | Valid, and a consistent part of the next batch | Torn write |
//! | Valid, from another batch of this segment or from a later segment | Corruption |
//! | Invalid | Corruption, because nothing proves that the sector was unused |

pub(super) mod contradicted;
pub(super) mod copy;
pub(super) mod quarantine;
pub(super) mod salvage;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::salvage::Salvaged;
use super::datadir::identity::{self, Identity, LogState};
use super::datadir::{
    self, LOCK_NAME, LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, VERSION, create_dir, list, sync_dir,
};
use super::error::{Damage, DiskError, OpenError, PersistError};
use super::fs::{File, FrozenFs, Fs};
use super::snapshot::{self, SnapshotReader, Snapshots};
use super::wal::end_mark::EndMark;
use super::wal::format;
use super::wal::replay::{self, Covered};
use super::wal::segment::Name;
use super::wal::spares::{self, SparePreparer};
use super::wal::{self, Wal, WalOptions, applied_mark};
use super::{Options, Recovered, Storage};
use crate::raft::{Batch, EntryId, HardState, Membership};

/// Whether this names a log segment or a snapshot.
pub(super) fn is_data_file(name: &str) -> bool {
    matches!(Name::parse(name), Some(Name::Segment(_))) || snapshot::parse(name).is_some()
}

/// A data directory that is locked.
pub(super) struct DataDir<'a, F: Fs> {
    pub(super) fs: F,
    pub(super) options: &'a Options,
    pub(super) wal_options: WalOptions,
    /// Whether the entries up to the applied mark are left on the disk.
    pub(super) skips_applied: bool,
    lock: Arc<F::Lock>,
}

type Opened<F> = (Storage<F>, Recovered<F>);

impl<'a, F: Fs> DataDir<'a, F> {
    pub(super) fn lock(fs: F, options: &'a Options) -> Result<DataDir<'a, F>, OpenError> {
        let dir = &options.dir;
        create_dir(&fs, dir)?;
        let lock = datadir::lock(&fs, dir)?;
        let wal_options = WalOptions {
            dir: dir.join(LOG_DIR_NAME),
            segment_size_bytes: segment_size(options.segment_size_bytes),
            fsync: datadir::Fsync::new(options.fsync),
        };
        Ok(DataDir {
            fs,
            options,
            wal_options,
            skips_applied: false,
            lock,
        })
    }

    /// The directory of the snapshots.
    pub(super) fn snapshots_dir(&self) -> PathBuf {
        self.options.dir.join(SNAPSHOTS_DIR_NAME)
    }

    /// Opens the directory and completes any interrupted startup. Corrupt data is quarantined if `has_others` reports
    /// peers to resync from, or if the node is already recovering.
    pub(super) fn open(
        &self,
        new_incarnation: u64,
        has_others: impl FnOnce(Option<&Membership>) -> bool,
    ) -> Result<Opened<F>, OpenError> {
        let (mut identity, version) = self.open_identity(new_incarnation)?;
        match identity.log {
            LogState::Rejected => {
                let known = match self.recover_and_settle(&identity, version) {
                    Err(OpenError::Damage(_) | OpenError::Senseless(_)) => self.salvage(&identity)?.known,
                    opened => opened?.1.hard_state,
                };
                quarantine::begin(self, &mut identity, known)?;
                quarantine::finish(self, &mut identity)?;
            }
            LogState::Leaving => quarantine::finish(self, &mut identity)?,
            LogState::Whole | LogState::Refetching => {}
        }
        if identity.log == LogState::Refetching {
            self.begin_log(&identity)?;
        }
        let damage = match self.recover_and_settle(&identity, version) {
            Err(OpenError::Damage(damage)) => damage,
            opened => return opened,
        };
        let salvaged = self.salvage(&identity)?;
        let is_copy = identity.log == LogState::Refetching;
        if is_copy && quarantine::is_any(self)? {
            quarantine::discard(self, &mut identity, salvaged.known)?;
        } else if is_copy || !identity.fsync_was_off && has_others(salvaged.membership.as_ref()) {
            // Without fsync, a power failure can corrupt all nodes at once and leave none to resync from.
            quarantine::begin(self, &mut identity, salvaged.known)?;
            quarantine::finish(self, &mut identity)?;
        } else {
            return Err(damage.into());
        }
        self.begin_log(&identity)?;
        let (storage, mut recovered) = self.recover_and_settle(&identity, VERSION)?;
        recovered.set_aside = Some(damage);
        Ok((storage, recovered))
    }

    /// Reads the log and snapshots. A briefly unreachable disk looks corrupt, so this retries once after the disk has
    /// accepted a write.
    fn recover_and_settle(&self, identity: &Identity, version: u32) -> Result<Opened<F>, OpenError> {
        match self.recover_once(identity, version) {
            Err(OpenError::Damage(_)) => {
                identity::write(&self.fs, &self.options.dir, identity)?;
                self.forget_cached();
                self.recover_once(identity, version)
            }
            opened => opened,
        }
    }

    /// Drops the page cache where possible, since the corruption may be only in memory.
    fn forget_cached(&self) {
        for dir in [&self.wal_options.dir, &self.snapshots_dir()] {
            for name in self.fs.list(dir).unwrap_or_default() {
                let _ = self.fs.open(&dir.join(name)).and_then(|file| file.drop_cache());
            }
        }
    }

    fn recover_once(&self, identity: &Identity, version: u32) -> Result<Opened<F>, OpenError> {
        let (storage, recovered) = self.recover(identity.clone())?;
        if version < VERSION {
            // Before anything that the older version cannot read is written.
            identity::write(&self.fs, &self.options.dir, identity)?;
        }
        storage.settle(recovered)
    }

    /// Recovers what it can of a corrupt log's term and vote.
    fn salvage(&self, identity: &Identity) -> Result<Salvaged, DiskError> {
        let mut salvaged = salvage::read(&self.fs, &self.wal_options.dir, &self.snapshots_dir(), identity)?;
        salvaged.know(identity.known);
        if let Some(mark) = EndMark::read(&self.fs, &self.wal_options.dir, identity.incarnation)? {
            salvaged.know(mark.hard_state);
        }
        // That term's vote may have been lost, so treat it as cast.
        salvaged.know(HardState {
            term: salvaged.known.term,
            vote: Some(identity.node_id),
        });
        Ok(salvaged)
    }

    /// Creates a new log if the old one was quarantined.
    fn begin_log(&self, identity: &Identity) -> Result<(), OpenError> {
        let dir = &self.wal_options.dir;
        if segment_ids(&list(&self.fs, dir)?).is_empty() {
            create_dir(&self.fs, dir)?;
            quarantine::remove_obsolete(&self.fs, dir)?;
            wal::create(&self.fs, &self.wal_options, identity)?;
        }
        Ok(())
    }

    /// Reads the snapshots and the log, and prepares the log for appending.
    fn recover(&self, identity: Identity) -> Result<Opened<F>, OpenError> {
        let (fs, options, wal_options, lock) = (&self.fs, self.options, &self.wal_options, &self.lock);
        let snapshots_dir = self.snapshots_dir();
        let names = list(fs, &snapshots_dir)?;
        self.make_durable(&identity, &snapshots_dir, &names)?;
        let found = snapshot::find(fs, &snapshots_dir, &names)?;
        let newest = found.newest.as_ref().map(|reader| reader.header().last);
        let skipped = self.applied_mark(&identity, newest);
        let covered = Covered {
            snapshot: newest,
            snapshot_errors: &found.damage,
            skipped,
        };
        let names = list(fs, &wal_options.dir)?;
        let ids = segment_ids(&names);
        let recovery = replay::recover(fs, &wal_options.dir, &ids, &identity, covered, options.fsync)?;
        let pool = spares::find(fs, &wal_options.dir, wal_options.segment_size_bytes, &names)?;
        create_dir(fs, &snapshots_dir)?;
        for path in &found.leftovers {
            fs.remove(path).map_err(DiskError::with("remove", path))?;
        }
        let preparer = SparePreparer::new(fs.clone(), wal_options, pool.clone(), Arc::clone(lock));
        let mut replay = recovery.replay;
        let (owner, active, wal_options) = (identity.clone(), recovery.active, wal_options.clone());
        let wal = Wal::new(fs.clone(), wal_options, owner, &mut replay, active, pool);
        let recovered = Recovered {
            recovering: identity.log != LogState::Whole,
            identity: identity.clone(),
            hard_state: replay.hard_state,
            snapshot: found.newest,
            entries: replay.entries,
            damaged_snapshots: found.damage,
            torn: recovery.torn,
            set_aside: None,
        };
        let mut snapshots = Snapshots::new(fs.clone(), snapshots_dir, options.fsync, Some(Arc::clone(lock)));
        snapshots.fsync = self.wal_options.fsync.clone();
        let is_blank = names.iter().any(|name| name == datadir::BLANK_NAME);
        snapshots.was_blank = is_blank;
        let storage = Storage {
            snapshots,
            fs: fs.clone(),
            options: options.clone(),
            identity,
            wal,
            preparer: Some(preparer),
            newest,
            skipped,
            known: found.known,
            corrupt: found.corrupt,
            history: None,
            reserve_bytes: 0,
            is_volatile: names.iter().any(|name| name == datadir::VOLATILE_NAME),
            is_blank,
            is_flagged: datadir::flag::is_set(fs, &options.dir),
            poisoned: None,
            lock_file: None,
            is_alone: false,
            _lock: Arc::clone(lock),
        };
        Ok((storage, recovered))
    }

    /// The last entry to leave on the disk, if it follows the snapshot.
    fn applied_mark(&self, identity: &Identity, snapshot: Option<EntryId>) -> Option<EntryId> {
        let path = self.wal_options.dir.join(applied_mark::NAME);
        applied_mark::read(&self.fs, &path, identity.incarnation)
            .filter(|mark| self.skips_applied && mark.index > snapshot.unwrap_or_default().index)
    }

    /// Syncs whatever the previous process may have left unsynced.
    fn make_durable(
        &self,
        identity: &Identity,
        snapshots_dir: &Path,
        names: &[String],
    ) -> Result<(), DiskError> {
        let (fs, fsync) = (&self.fs, self.options.fsync);
        if !names.is_empty() {
            // A killed process may have left directory entries unsynced.
            sync_dir(fs, snapshots_dir, fsync)?;
        }
        if identity.fsync_was_off {
            snapshot::sync_all(fs, snapshots_dir, names, fsync)?;
            // After a power failure, a spare may contain data from the segment that it had become.
            quarantine::remove_spares(fs, &self.options.dir)?;
        }
        Ok(())
    }

    /// Reads the identity and format version, initializing the directory if it is empty.
    fn open_identity(&self, new_incarnation: u64) -> Result<(Identity, u32), OpenError> {
        let dir = &self.options.dir;
        let Some((mut identity, version)) = identity::read(&self.fs, dir)? else {
            return Ok((self.initialise(new_incarnation)?, VERSION));
        };
        // A killed process may have left the identity's directory entry unsynced.
        sync_dir(&self.fs, dir, self.options.fsync)?;
        if identity.node_id != self.options.node_id {
            return Err(OpenError::WrongNode {
                dir: dir.clone(),
                found: identity.node_id,
                configured: self.options.node_id,
            });
        }
        if !self.options.fsync && !identity.fsync_was_off {
            identity.fsync_was_off = true;
            identity::write(&self.fs, dir, &identity)?;
        }
        Ok((identity, version))
    }

    /// Creates the log before the identity. An identity without a log is then corruption, while an unused log without
    /// an identity is an interrupted first start.
    fn initialise(&self, new_incarnation: u64) -> Result<Identity, OpenError> {
        let (fs, options, wal_options) = (&self.fs, self.options, &self.wal_options);
        must_be_new(fs, &options.dir)?;
        let identity = Identity {
            cluster_id: None,
            node_id: options.node_id,
            incarnation: new_incarnation,
            fsync_was_off: !options.fsync,
            log: LogState::Whole,
            known: HardState::default(),
        };
        create_dir(fs, &wal_options.dir)?;
        datadir::remove_files(fs, &wal_options.dir, |name| {
            Name::parse(name).is_some() && ![datadir::VOLATILE_NAME, datadir::BLANK_NAME].contains(&name)
        })?;
        if datadir::flag::is_set(fs, &options.dir) {
            datadir::flag::write(fs, &options.dir, false)?;
        }
        wal::create(fs, wal_options, &identity)?;
        identity::write(fs, &options.dir, &identity)?;
        Ok(identity)
    }
}

impl<F: Fs> Storage<F> {
    /// Completes operations that a crash interrupted.
    fn settle(mut self, mut recovered: Recovered<F>) -> Result<Opened<F>, OpenError> {
        let snapshot = self.newest.filter(|last| !self.wal.holds(*last));
        if let Some(last) = snapshot {
            // The snapshot was being installed, and the log must restart after it.
            let path = snapshot::path(&self.snapshots.dir, last);
            self.wal.restart_after(last).map_err(at_start(&path))?;
            recovered.entries.clear();
        }
        let (found, known) = (self.wal.hard_state(), self.identity.known);
        if (known.term, known.vote.is_some()) > (found.term, found.vote.is_some()) {
            // The quarantined log had a newer term or vote than its replacement.
            let batch = Batch {
                hard_state: Some(known),
                ..Batch::default()
            };
            let path = identity::path(&self.options.dir);
            self.wal.append(&batch).map_err(at_start(&path))?;
        }
        self.end_volatility().map_err(at_start(&self.options.dir))?;
        recovered.hard_state = self.wal.hard_state();
        Ok((self, recovered))
    }
}

/// Rejects a directory that has node data but no identity. An interrupted first start leaves at most an unused log and
/// a restored backup.
pub(super) fn must_be_new<F: Fs>(fs: &F, dir: &Path) -> Result<(), OpenError> {
    let log_dir = dir.join(LOG_DIR_NAME);
    let segments = segment_ids(&list(fs, &log_dir)?);
    let found = if !segments.is_empty() && !wal::is_unused(fs, &log_dir, &segments)? {
        "this file is missing, but the directory contains a log"
    } else if !is_seed(fs, &dir.join(SNAPSHOTS_DIR_NAME))? {
        "this file is missing, but the directory contains a cluster's snapshot"
    } else {
        return Ok(());
    };
    Err(Damage::new(&identity::path(dir), 0, found).into())
}

/// Whether a new node may start from this snapshot directory: no snapshot in it belongs to a cluster.
fn is_seed<F: Fs>(fs: &F, dir: &Path) -> Result<bool, OpenError> {
    for last in list(fs, dir)?.iter().filter_map(|name| snapshot::parse(name)) {
        if !SnapshotReader::open(fs, dir, last)?.header().is_seed() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The result of inspecting a data directory.
#[derive(Debug)]
pub struct Examined {
    /// The directory's identity.
    pub identity: Identity,
    /// What startup would recover; `None` if the log is partly or fully quarantined and not yet replaced.
    pub recovered: Option<Recovered<FrozenFs>>,
}

/// Reads the data directory of a stopped node as a start would, and changes nothing. `None`: its first start was
/// interrupted, and the next one starts over.
///
/// # Errors
/// See [`Storage::open`]; no node was ever started there.
pub fn examine(dir: &Path) -> Result<Option<Examined>, OpenError> {
    let Some((identity, _)) = identity::read(&FrozenFs, dir)? else {
        // Startup creates the lock file before anything else.
        if !dir.join(LOCK_NAME).exists() {
            let error = io::Error::new(io::ErrorKind::NotFound, "not a raftline data directory");
            return Err(DiskError::with("open", &identity::path(dir))(error).into());
        }
        must_be_new(&FrozenFs, dir)?;
        return Ok(None);
    };
    let segments = segment_ids(&list(&FrozenFs, &dir.join(LOG_DIR_NAME))?);
    if identity.log == LogState::Leaving || identity.log == LogState::Refetching && segments.is_empty() {
        let recovered = None;
        return Ok(Some(Examined { identity, recovered }));
    }
    let options = frozen_options(dir, &identity);
    let (_, mut recovered) = Storage::open(FrozenFs, &options, identity.incarnation)?;
    // Startup verifies only the newest snapshot.
    let snapshots = dir.join(SNAPSHOTS_DIR_NAME);
    recovered.damaged_snapshots = snapshot::verify_all(&FrozenFs, &snapshots, &list(&FrozenFs, &snapshots)?)?;
    Ok(Some(Examined {
        identity,
        recovered: Some(recovered),
    }))
}

fn frozen_options(dir: &Path, identity: &Identity) -> Options {
    Options {
        dir: dir.into(),
        node_id: identity.node_id,
        segment_size_bytes: format::SEGMENT_MIN_BYTES,
        fsync: true,
    }
}

/// Opens the directory of a stopped node as [`Storage::open_without_applied`] does, and changes nothing.
pub(crate) fn open_frozen(dir: &Path) -> Result<Opened<FrozenFs>, OpenError> {
    let missing = || Damage::new(&identity::path(dir), 0, "this file is missing");
    let (identity, _) = identity::read(&FrozenFs, dir)?.ok_or_else(missing)?;
    Storage::open_without_applied(
        FrozenFs,
        &frozen_options(dir, &identity),
        identity.incarnation,
        |_| false,
    )
}

/// Whether a node without peers has a snapshot of entries that its synced log lacks. A start would take it for the
/// leader's, but it is from a later copy of the directory. Any error is left for the start to report.
pub(crate) fn has_snapshot_beyond_log(dir: &Path) -> bool {
    let check = || {
        let (identity, _) = identity::read(&FrozenFs, dir).ok()??;
        let mark = EndMark::read(&FrozenFs, &dir.join(LOG_DIR_NAME), identity.incarnation).ok()??;
        let names = list(&FrozenFs, &dir.join(SNAPSHOTS_DIR_NAME)).ok()?;
        let mut snapshots = names.iter().filter_map(|name| snapshot::parse(name));
        // This usually spares a pass over the files.
        if identity.fsync_was_off || snapshots.all(|last| last.index <= mark.last_index) {
            return None;
        }
        let options = frozen_options(dir, &identity);
        let mut data_dir = DataDir::lock(FrozenFs, &options).ok()?;
        data_dir.skips_applied = true;
        let (storage, recovered) = data_dir.recover(identity).ok()?;
        let header = recovered.snapshot.as_ref()?.header();
        let is_alone = header.membership.has_only(options.node_id);
        Some(is_alone && !storage.wal.holds(header.last))
    };
    check().unwrap_or(false)
}

/// Maps a write error during startup. A rejected write means that the file at `path` is inconsistent.
fn at_start(path: &Path) -> impl FnOnce(PersistError) -> OpenError {
    move |error| match error {
        PersistError::Disk(error) => OpenError::Disk(error),
        other => Damage::new(path, 0, other.to_string()).into(),
    }
}

/// The numbers of the segments in a list of names, in their order.
pub(super) fn segment_ids(names: &[String]) -> Vec<u32> {
    let mut ids: Vec<u32> = names
        .iter()
        .filter_map(|name| match Name::parse(name) {
            Some(Name::Segment(id)) => Some(id),
            _ => None,
        })
        .collect();
    ids.sort_unstable();
    ids
}

/// Rounds a segment size up to whole pages, and to at least a header, a batch and a seal.
fn segment_size(bytes: u64) -> u64 {
    bytes
        .max(format::SEGMENT_MIN_BYTES)
        .div_ceil(4096)
        .saturating_mul(4096)
}
