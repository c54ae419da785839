//! Names the backups in a directory by their time and slots, and deletes old ones.
//!
//! The backups of one cluster form a *series*, and each shard is a cluster. A run deletes only from the series that it
//! has just extended. It cannot tell a cluster that was replaced from one that shares the directory, so it only reports
//! a series that seems to have ended. The contents of a file decide its series: release 0.1.3 put no slots in names.
//!
//! Several runs can use a directory at once. Each locks its new files until it exits, and deletes no locked file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::HumanCount;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use time::OffsetDateTime;

use super::warn;
use crate::base::slot::SlotRange;
use crate::base::words::counted;
use crate::kv::{Restore, Shard};
use crate::raft::Index;
use crate::storage::{BackupWriter, DiskError, OpenError, open_backup};

/// The start of a backup's name, with all digits replaced by zero. Files with other names are never deleted.
const PATTERN: &str = "backup-0000-00-00T000000.000Z";
/// Precedes the range in the name of a shard's backup.
const SLOTS: &str = ".slots-";
const EXTENSION: &str = ".raftline";

const KEPT: &str = ".kept";
/// Bounds the disk space of a cluster whose number of keys swings by itself.
const KEPT_MAX: usize = 5;

/// The directory of `--dir`, during one run.
pub(super) struct Directory {
    path: PathBuf,
    /// The backups of all shards have this time in their names.
    time: OffsetDateTime,
}

/// A backup of this run.
pub(super) struct NewBackup {
    path: PathBuf,
    _lock: File,
}

impl NewBackup {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Directory {
    pub(super) fn create(path: &Path) -> io::Result<Directory> {
        fs::create_dir_all(path)?;
        Ok(Directory {
            path: path.into(),
            time: OffsetDateTime::now_utc(),
        })
    }

    /// Starts a backup under a name that no other has. Names sort by time.
    pub(super) fn begin(
        &self,
        slots: Option<SlotRange>,
        applied: Index,
    ) -> Result<(BackupWriter, NewBackup), DiskError> {
        let slots = slots.map(|slots| format!("{SLOTS}{slots}")).unwrap_or_default();
        let mut time = self.time;
        loop {
            let (date, (hour, minute, second, milli)) = (time.date(), time.to_hms_milli());
            let name = format!("backup-{date}T{hour:02}{minute:02}{second:02}.{milli:03}Z{slots}{EXTENSION}");
            let path = self.path.join(name);
            if let Some(writer) = BackupWriter::begin_new(path.clone(), applied)? {
                let _lock = lock(BackupWriter::temporary_path(&path))?;
                return Ok((writer, NewBackup { path, _lock }));
            }
            time += Duration::from_millis(1);
        }
    }

    /// Deletes all but `keep` backups in the series of each new one, and the remains of interrupted backups.
    pub(super) fn prune(&self, written: &[NewBackup], keep: usize) -> io::Result<()> {
        let (mut others, mut kept) = (Vec::new(), Vec::new());
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            match parse_name(&path).map(|(_, suffix)| suffix) {
                Some("") if !is_locked(&path) && written.iter().all(|new| new.path != path) => {
                    others.push(Backup::read(path));
                }
                Some(KEPT) => kept.push(Backup::read(path)),
                // An earlier release does not lock its file.
                Some(".tmp") if !is_locked(&path) && written.iter().all(|new| path < new.path) => {
                    remove(&path)?
                }
                _ => {}
            }
        }
        others.sort_by(|a, b| b.path.cmp(&a.path));
        let mut remaining = Vec::new();
        for new in written {
            let latest = Backup::read(new.path.clone());
            if latest.origin().is_none() {
                warn(format_args!(
                    "cannot tell the cluster of {}, so --keep deletes no older backup; use the cluster's release",
                    new.path.display()
                ));
                continue;
            }
            let is_own = |backup: &mut Backup| backup.is_replaced_by(&latest);
            let mut own_kept: Vec<_> = kept.extract_if(.., is_own).collect();
            let own = others.extract_if(.., is_own).collect();
            let oldest = prune_series(&latest, own, keep, &mut own_kept)?;
            prune_kept(own_kept)?;
            remaining.extend(latest.origin().map(|origin| (origin.series.slots, oldest)));
        }
        for ended in ended_series(&others, &remaining) {
            warn(ended);
        }
        Ok(())
    }
}

/// The slots in the name of a backup, and what follows [`EXTENSION`].
fn parse_name(path: &Path) -> Option<(Option<SlotRange>, &str)> {
    let (stem, suffix) = path.file_name()?.to_str()?.split_once(EXTENSION)?;
    let (time, slots) = match stem.split_once(SLOTS) {
        Some((time, slots)) => (time, Some(SlotRange::parse(slots)?)),
        None => (stem, None),
    };
    (time.replace(|c: char| c.is_ascii_digit(), "0") == PATTERN).then_some((slots, suffix))
}

/// A file system without locks still takes backups.
fn lock(path: PathBuf) -> Result<File, DiskError> {
    let opened = File::options().write(true).open(&path);
    let file = opened.map_err(|error| DiskError {
        action: "lock",
        path,
        error,
    })?;
    flock(&file, FlockOperation::LockExclusive).ok();
    Ok(file)
}

fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK))
}

/// Another run may have been first.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Deletes from `others`, which start with the newest, and returns the oldest backup that stays. `latest` stays even if
/// the clock has gone back. The last backup before a loss of over half of the keys moves to `kept` instead.
fn prune_series(
    latest: &Backup,
    others: Vec<Backup>,
    keep: usize,
    kept: &mut Vec<Backup>,
) -> io::Result<PathBuf> {
    let (mut next, mut oldest, mut readable) = (latest.origin(), latest.path.clone(), 1);
    let may_delete = others.len() >= keep;
    for (mut backup, newer) in others.into_iter().zip(1usize..) {
        if may_delete && readable < keep {
            backup.verify();
        }
        let (origin, path) = (backup.origin(), &backup.path);
        // A corrupt file must not displace a good one.
        let is_surplus = origin.map_or(newer, |_| readable) >= keep;
        if !is_surplus {
            oldest = oldest.min(path.clone());
        }
        match origin.zip(next).and_then(|(origin, next)| origin.loss_in(next)) {
            Some(loss) if is_surplus => {
                let renamed = path.with_extension(format!("raftline{KEPT}"));
                fs::rename(path, &renamed)?;
                warn(format_args!(
                    "kept {} beyond --keep, because the next backup {loss}; delete it once it is not needed",
                    renamed.display()
                ));
                kept.push(Backup {
                    path: renamed,
                    ..backup
                });
            }
            Some(loss) if readable == 1 => warn(format_args!(
                "compared with {}, this backup {loss}",
                path.display()
            )),
            None if is_surplus && !matches!(backup.contents, Contents::Unknown) => remove(path)?,
            _ => {}
        }
        // Each backup is compared with the next one that can be read.
        next = origin.or(next);
        readable += usize::from(origin.is_some());
    }
    Ok(oldest)
}

/// Beyond [`KEPT_MAX`], deletes those with the fewest keys, but never the newest.
fn prune_kept(mut kept: Vec<Backup>) -> io::Result<()> {
    if kept.len() > KEPT_MAX {
        kept.iter_mut().for_each(Backup::verify);
        // One that cannot be read now may be intact.
        kept.retain(|backup| !matches!(backup.contents, Contents::Unknown));
    }
    let excess = kept.len().saturating_sub(KEPT_MAX);
    kept.sort_by(|a, b| a.path.cmp(&b.path));
    kept.pop();
    kept.sort_by_key(|backup| backup.origin().map(|origin| origin.keys));
    for Backup { path, .. } in kept.iter().take(excess) {
        remove(path)?;
        warn(format_args!(
            "deleted {}, because at most {KEPT_MAX} such backups are kept",
            path.display()
        ));
    }
    Ok(())
}

/// A warning for each series in `others` that ended before the oldest remaining backup of some of its slots.
fn ended_series(others: &[Backup], remaining: &[(SlotRange, PathBuf)]) -> Vec<String> {
    let mut all: BTreeMap<Series, (&Path, usize)> = BTreeMap::new();
    for backup in others {
        if let Some(origin) = backup.origin() {
            all.entry(origin.series).or_insert((&backup.path, 0)).1 += 1;
        }
    }
    all.retain(|Series { slots, .. }, (newest, _)| {
        let overlaps = |own: &SlotRange| own.contains(slots.first) || slots.contains(own.first);
        remaining
            .iter()
            .any(|(own, oldest)| overlaps(own) && *newest < oldest.as_path())
    });
    let warning = |(newest, count): (&Path, usize)| {
        format!(
            "kept {} of another cluster, up to {}; if that cluster is gone, delete what you no longer need",
            counted(count, "backup"),
            newest.display()
        )
    };
    all.into_values().map(warning).collect()
}

/// A file with the name of a backup.
struct Backup {
    path: PathBuf,
    contents: Contents,
}

#[derive(Clone, Copy)]
enum Contents {
    Known(Origin),
    Corrupt,
    /// It may be intact, and belong to another user or a later release.
    Unknown,
}

/// What the start of a backup says about it.
#[derive(Clone, Copy)]
struct Origin {
    series: Series,
    keys: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Series {
    cluster_id: Option<[u8; 16]>,
    /// All slots for an unsharded cluster, whose series therefore continues when it is fenced.
    slots: SlotRange,
}

impl Backup {
    fn read(path: PathBuf) -> Backup {
        let contents = match Origin::read(&path) {
            Ok(Some(origin)) => Contents::Known(origin),
            Err(OpenError::Damage(_)) => Contents::Corrupt,
            Ok(None) | Err(_) => Contents::Unknown,
        };
        Backup { path, contents }
    }

    /// Reads all of it, before it counts as a replacement for an older backup.
    fn verify(&mut self) {
        let read = open_backup(&self.path).and_then(|mut reader| {
            while reader.next_chunk()?.is_some() {}
            Ok(())
        });
        let (contents, reason) = match read {
            Ok(()) => return,
            Err(OpenError::Damage(_)) => (Contents::Corrupt, "it is corrupt".into()),
            Err(error) => (Contents::Unknown, error.to_string()),
        };
        warn(format_args!(
            "{} does not count for --keep: {reason}",
            self.path.display()
        ));
        self.contents = contents;
    }

    fn origin(&self) -> Option<Origin> {
        match self.contents {
            Contents::Known(origin) => Some(origin),
            Contents::Corrupt | Contents::Unknown => None,
        }
    }

    /// Whether it is in the series of `latest`. For a corrupt file, the slots in the names decide.
    fn is_replaced_by(&self, latest: &Backup) -> bool {
        let named_slots = |backup: &Backup| parse_name(&backup.path).map(|(slots, _)| slots);
        match (self.contents, latest.contents) {
            (Contents::Known(own), Contents::Known(latest)) => own.series == latest.series,
            (Contents::Corrupt, _) => named_slots(self) == named_slots(latest),
            _ => false,
        }
    }
}

impl Origin {
    fn read(path: &Path) -> Result<Option<Origin>, OpenError> {
        let (mut reader, mut restore) = (open_backup(path)?, Restore::new());
        let head = reader.next_chunk()?.and_then(|chunk| restore.push(chunk).ok());
        let Some((cluster_id, keys)) = head.and_then(|()| restore.origin()) else {
            return Ok(None);
        };
        let shard = reader.next_chunk()?.and_then(|chunk| Shard::in_chunk(&chunk));
        let slots = shard.map_or(SlotRange::ALL, |shard| shard.slots);
        let series = Series { cluster_id, slots };
        Ok(Some(Origin { series, keys }))
    }

    /// Why the next backup does not replace this one.
    fn loss_in(self, next: Origin) -> Option<String> {
        let is_drastic = next.keys < self.keys.div_ceil(2);
        is_drastic.then(|| {
            format!(
                "has {} keys instead of {}",
                HumanCount(next.keys),
                HumanCount(self.keys)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Store};

    /// The directory as a run sees it in this year.
    fn in_year(path: &Path, year: usize) -> Directory {
        Directory {
            path: path.into(),
            time: OffsetDateTime::UNIX_EPOCH.replace_year(year as i32).unwrap(),
        }
    }

    fn back_up(directory: &Directory, cluster: u8, keys: u8) -> NewBackup {
        let (mut store, cluster_id) = (Store::new(), [cluster; 16]);
        store.apply(1, 1, &Command::Bootstrap { cluster_id });
        let pairs = (0..keys).map(|key| (vec![key].into(), "v".into())).collect();
        store.apply(2, 1, &Command::MultiSet { pairs });
        let (mut writer, backup) = directory.begin(None, Index(2)).unwrap();
        store
            .view()
            .chunks()
            .for_each(|chunk| writer.write_chunk(&chunk).unwrap());
        let _ = writer.commit().unwrap();
        backup
    }

    /// Takes the cluster and the number of keys of each backup, and the backups that remain after it.
    fn assert_runs(keep: usize, runs: &[(u8, u8, &[usize])]) {
        let (path, mut files) = (tempfile::tempdir().unwrap(), Vec::new());
        for (run, (cluster, keys, remaining)) in runs.iter().enumerate() {
            let directory = in_year(path.path(), 2000 + run);
            let backup = back_up(&directory, *cluster, *keys);
            files.push(backup.path.clone());
            directory.prune(&[backup], keep).unwrap();
            let exists = |path: &PathBuf| path.exists() || path.with_extension("raftline.kept").exists();
            let found: Vec<_> = (0..=run).filter(|run| exists(&files[*run])).collect();
            assert_eq!(found, *remaining, "after backup {run}");
        }
    }

    #[test]
    fn the_last_backup_before_a_drastic_drop_stays() {
        assert_runs(
            1,
            &[
                (1, 10, &[0]),
                (1, 5, &[1]),
                (1, 0, &[1, 2]),
                (1, 4, &[1, 3]),
                (1, 90, &[1, 4]),
                (1, 40, &[1, 4, 5]),
                (1, 10, &[1, 4, 5, 6]),
                (1, 4, &[1, 4, 5, 6, 7]),
                (1, 1, &[1, 4, 5, 6, 7, 8]),
                (1, 0, &[1, 4, 5, 6, 8, 9]),
                // The limit on such backups applies to each cluster.
                (2, 9, &[1, 4, 5, 6, 8, 9, 10]),
                (2, 0, &[1, 4, 5, 6, 8, 9, 10, 11]),
            ],
        );
    }

    #[test]
    fn each_cluster_keeps_its_own_backups() {
        assert_runs(
            2,
            &[
                (1, 1, &[0]),
                (1, 1, &[0, 1]),
                (2, 9, &[0, 1, 2]),
                (2, 9, &[0, 1, 2, 3]),
                (2, 9, &[0, 1, 3, 4]),
                (1, 1, &[1, 3, 4, 5]),
            ],
        );
    }

    #[test]
    fn concurrent_runs_neither_replace_nor_delete_the_files_of_each_other() {
        let path = tempfile::tempdir().unwrap();
        let directory = in_year(path.path(), 2000);
        let (writer, unfinished) = directory.begin(None, Index(2)).unwrap();
        let runs = [[back_up(&directory, 1, 1)], [back_up(&directory, 1, 1)]];
        runs.iter()
            .for_each(|written| directory.prune(written, 1).unwrap());
        let _ = writer.commit().unwrap();
        assert!(
            unfinished
                .path
                .ends_with("backup-2000-01-01T000000.000Z.raftline")
        );
        assert_eq!(fs::read_dir(path.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_backup_that_cannot_be_read_to_its_end_displaces_none() {
        let faults: [fn(&Path, Vec<u8>); 3] = [
            |path, bytes| fs::write(path, &bytes[..bytes.len() - 1]).unwrap(),
            |path, mut bytes| {
                *bytes.last_mut().unwrap() ^= 1;
                fs::write(path, bytes).unwrap();
            },
            |path, _| {
                fs::remove_file(path)
                    .and_then(|()| std::os::unix::fs::symlink(path, path))
                    .unwrap()
            },
        ];
        for fault in faults {
            let path = tempfile::tempdir().unwrap();
            let [surplus, good, bad] =
                [2000, 2001, 2002].map(|year| back_up(&in_year(path.path(), year), 1, 9).path);
            fault(&bad, fs::read(&bad).unwrap());
            let directory = in_year(path.path(), 2003);
            directory.prune(&[back_up(&directory, 1, 9)], 2).unwrap();
            assert_eq!(
                [surplus, good, bad].map(|path| path.symlink_metadata().is_ok()),
                [false, true, true]
            );
        }
    }

    #[test]
    fn only_old_backups_are_deleted() {
        let path = tempfile::tempdir().unwrap();
        let named = |year, end| path.path().join(PATTERN.replacen("0000", year, 1) + end);
        let mut files = vec![
            (named("2000", ".raftline"), false),
            (named("2000", ".raftline.tmp"), false),
            (named("2000", ".slots-0-9.raftline.tmp"), false),
            (named("2000", ".raftline.gz"), true),
            (named("2000", ".slots-0-9.raftline"), true),
            (named("2000", ".slots-all.raftline"), true),
            (named("9999", ".raftline"), true),
            (path.path().join("monday.raftline"), true),
        ];
        files.iter().for_each(|(path, _)| fs::write(path, "").unwrap());
        // It cannot be read, like a backup of another user.
        fs::create_dir(named("1999", ".raftline")).unwrap();
        fs::write(named("1999", ".raftline").join("a file that gives it a size"), "").unwrap();
        for (year, stays) in [(2002, false), (2003, true)] {
            files.push((back_up(&in_year(path.path(), year), 1, 1).path, stays));
        }
        // The clock has gone back.
        let directory = in_year(path.path(), 2001);
        let latest = back_up(&directory, 1, 1);
        files.extend([(latest.path.clone(), true), (named("1999", ".raftline"), true)]);
        directory.prune(&[latest], 2).unwrap();
        for (path, stays) in files {
            assert_eq!(path.exists(), stays, "{path:?}");
        }
    }
}
