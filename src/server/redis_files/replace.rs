//! Replaces Redis's files with those of a state.
//!
//! 1. Write the new files under names that Redis does not read.
//! 2. Keep the old files in [`ORIGINALS`], if they are the user's first or the node has not read them.
//! 3. Add the new version to the record.
//! 4. Rename the append-only files and the dump into place.
//! 5. Drop the old version from the record, so that restoring it counts as a change.
//!
//! After a crash at any point, Redis finds complete files, and the record knows them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::Xxh3;

use super::content::{Content, UNREADABLE, dump_file};
use super::manifest::{Manifest, append_only_files, single_file};
use super::properties::properties;
use super::record::{Record, Version, write_atomically};
use crate::base::platform::is_open_for_writing;
use crate::base::units;
use crate::config::Persistence;
use crate::kv::Store;
use crate::kv::rdb::{FileFormat, Stamp, file_dialect, write_file};
use crate::storage::fs::{Fs, RealFs, durable_rename};

/// The directory for the first files. Later ones have their hash after this name, so that each is kept only once.
pub(super) const ORIGINALS: &str = "before-raftline";

/// A sync of the log may have to wait for all unsynced data on its file system.
const UNSYNCED_MAX_BYTES: usize = 4 << 20;

/// One save. Its methods block on the disk.
pub(super) struct Replacement {
    pub persistence: Persistence,
    pub data_dir: PathBuf,
    /// See [`Record::is_final`].
    pub is_final: bool,
    /// Otherwise, it writes only the append-only files.
    pub writes_dump: bool,
    /// The free space that it must leave for writes, if no client has requested it.
    pub reserve_bytes: Option<u64>,
    pub cancel: CancellationToken,
}

impl Replacement {
    pub(super) fn run(&self, mut store: Store) -> Result<()> {
        let Persistence { dir, dbfilename, .. } = &self.persistence;
        let mut record = Record::resume(&self.persistence, &self.data_dir)?;
        record.is_final = false;
        let (digest, revision, stamp) = (Some(store.data_digest()), store.applied(), Stamp::of(&store));
        store.return_revocable_pops()?;
        let format = record.format.unwrap_or_default();
        let dialect = file_dialect(&store, format.version, self.persistence.is_valkey);
        let (target, compresses) = (format.version, self.persistence.rdbcompression);
        let encoding = FileFormat {
            dialect,
            target,
            compresses,
            properties: &properties(&store, &self.data_dir),
        };
        // Fail before the long write if another server is appending.
        self.old_logs()?;
        self.check_space(&store, encoding)?;

        let (dump, temporary) = (dir.join(dbfilename), dir.join(format!("temp-{dbfilename}")));
        let base = (self.persistence.appendonly)
            .then(|| self.temporary_base(format.is_single_file))
            .transpose()?;
        let paths = [self.writes_dump.then(|| temporary.clone()), base.clone()];
        let written = Unused(paths.into_iter().flatten().collect());
        let hash = self
            .write(store, encoding, &written.0)
            .context(cannot("write", written.0.first().unwrap_or(dir)))?;
        let old_logs = self.old_logs()?;
        self.keep(&mut record, &old_logs, stamp)
            .context(cannot("write", &dir.join(ORIGINALS)))?;

        let version = Version {
            hash: Some(hash),
            digest,
            is_inside: *dir == self.data_dir,
        };
        record.dump.extend(self.writes_dump.then_some(version));
        record.append_only.extend(base.as_ref().map(|_| version));
        record.write(&self.data_dir)?;
        if let Some(base) = base {
            self.replace_logs(&base, format.is_single_file, old_logs)?;
            record.append_only = vec![version];
        }
        if self.writes_dump {
            durable_rename(&RealFs, &temporary, &dump).context(cannot("replace", &dump))?;
            (record.dump, record.revision, record.is_final) = (vec![version], revision, self.is_final);
            (record.unread, record.beside) = (Vec::new(), Vec::new());
        }
        warn_if_raised(encoding);
        record.write(&self.data_dir)
    }

    /// Takes the place of a last save that would only repeat the one before it.
    pub(super) fn confirm(&self) -> Result<()> {
        let mut record = Record::resume(&self.persistence, &self.data_dir)?;
        record.is_final = self.writes_dump;
        record.write(&self.data_dir)
    }

    /// The append-only files that this save has left with other data than that of `digest`.
    pub(super) fn stale_logs(&self, digest: u64) -> Vec<PathBuf> {
        match Record::read(&self.data_dir) {
            Ok(Some(record)) if record.digest(true) == Some(digest) => Vec::new(),
            _ => append_only_files(&self.persistence).unwrap_or_default(),
        }
    }

    /// The append-only files that this save replaces.
    fn old_logs(&self) -> Result<Vec<PathBuf>> {
        let files = self
            .persistence
            .appendonly
            .then(|| append_only_files(&self.persistence));
        let files = files.transpose()?.unwrap_or_default();
        // That server would go on writing to a deleted file, and lose those writes at its next start.
        if let Some(file) = files.iter().find(|file| is_open_for_writing(file)) {
            bail!("another server is appending to {}; stop it first", file.display());
        }
        Ok(files)
    }

    fn check_space(&self, store: &Store, format: FileFormat) -> Result<()> {
        let Some(reserve_bytes) = self.reserve_bytes else {
            return Ok(());
        };
        let free_bytes = RealFs
            .free_space_bytes(&self.persistence.dir)?
            .saturating_sub(reserve_bytes);
        let (copies, mut bytes) = (1 + u64::from(self.persistence.appendonly), 0);
        // This usually spares a pass over the data.
        if store.view().bytes() * copies <= free_bytes {
            return Ok(());
        }
        self.encode(store, format, |chunk| {
            bytes += chunk.len() as u64 * copies;
            Ok(())
        })?;
        ensure!(
            bytes <= free_bytes,
            "the volume needs about {} of free space beyond storage.min_free_space",
            units::size(bytes.next_multiple_of(1 << 20))
        );
        Ok(())
    }

    fn temporary_base(&self, is_single_file: bool) -> Result<PathBuf> {
        let mut dir = self.persistence.dir.clone();
        if !is_single_file {
            dir.push(&self.persistence.appenddirname);
            fs::create_dir_all(&dir).context(cannot("write", &dir))?;
        }
        Ok(dir.join(format!("temp-{}", self.persistence.appendfilename)))
    }

    /// Makes `base` all that Redis reads with `appendonly`, and deletes what it then no longer reads.
    fn replace_logs(&self, base: &Path, is_single_file: bool, old: Vec<PathBuf>) -> Result<()> {
        let persistence = &self.persistence;
        let (manifest, single) = (Manifest::path(persistence), single_file(persistence));
        let delete_unlisted = |mut files: Vec<PathBuf>| {
            let listed = append_only_files(persistence);
            files.retain(|file| listed.as_ref().is_ok_and(|listed| !listed.contains(file)));
            drop(Unused(files));
        };
        if is_single_file {
            durable_rename(&RealFs, base, &single).context(cannot("replace", &single))?;
            if let Some(dir) = manifest.parent().filter(|_| manifest.exists()) {
                let removed = fs::remove_file(&manifest).and_then(|()| RealFs.sync_dir(dir));
                removed.context(cannot("remove", &manifest))?;
            }
        } else {
            let is_taken = |name: &str| {
                manifest
                    .with_file_name(name)
                    .metadata()
                    .is_ok_and(|file| file.len() > 0)
            };
            let (names, text) = Manifest::read(persistence)?.next(&persistence.appendfilename, is_taken)?;
            let [new_base, increment] = names.map(|name| manifest.with_file_name(name));
            // Without an increment in the manifest, Redis would append to any leftover that has the next name.
            (self.create(&increment).and_then(|file| file.sync_all()))
                .and_then(|()| durable_rename(&RealFs, base, &new_base))
                .and_then(|()| write_atomically(&manifest, text.as_bytes()))
                .inspect_err(|_| delete_unlisted(vec![new_base, increment]))
                .context(cannot("replace", &manifest))?;
        }
        delete_unlisted(old);
        Ok(())
    }

    /// Creates a file with the permissions of the dump. A leftover may be a link, so it is not truncated.
    fn create(&self, path: &Path) -> io::Result<File> {
        let _ = fs::remove_file(path);
        let file = File::create_new(path)?;
        if let Some(dump) = dump_file(&self.persistence) {
            // Some file systems have no permissions.
            let _ = file.set_permissions(dump.metadata()?.permissions());
        }
        Ok(file)
    }

    fn encode(
        &self,
        store: &Store,
        format: FileFormat,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        write_file(store, format, &mut |bytes| {
            self.check_cancelled().and_then(|()| sink(bytes))
        })
    }

    fn check_cancelled(&self) -> io::Result<()> {
        match self.cancel.is_cancelled() {
            true => Err(io::Error::other("the node is shutting down")),
            false => Ok(()),
        }
    }

    /// Writes the state to each path durably, and returns the hash of one file. They are not links, because copying a
    /// backup over the dump would then change the base too.
    fn write(&self, store: Store, format: FileFormat, paths: &[PathBuf]) -> io::Result<u64> {
        let files: Vec<File> = paths
            .iter()
            .map(|path| self.create(path))
            .collect::<Result<_, _>>()?;
        let (mut hasher, mut unsynced_bytes) = (Xxh3::new(), 0);
        self.encode(&store, format, |bytes| {
            hasher.update(bytes);
            files.iter().try_for_each(|mut file| file.write_all(bytes))?;
            unsynced_bytes += bytes.len();
            if unsynced_bytes >= UNSYNCED_MAX_BYTES && !self.is_final {
                unsynced_bytes = 0;
                files.iter().try_for_each(File::sync_data)?;
            }
            Ok(())
        })?;
        drop(store);
        files.iter().try_for_each(File::sync_all)?;
        self.check_cancelled()?;
        Ok(hasher.digest())
    }

    /// Keeps the files that this save replaces, if they are the user's first or the node has not read them.
    fn keep(&self, record: &mut Record, old_logs: &[PathBuf], own: Option<Stamp>) -> Result<()> {
        let persistence = &self.persistence;
        let dump = Vec::from_iter(dump_file(persistence).filter(|_| self.writes_dump));
        let single = single_file(persistence);
        let is_single_file = persistence.appendonly && record.format.unwrap_or_default().is_single_file;
        // Redis 6 writes this file even beside a manifest.
        let unlisted =
            Some(single).filter(|file| is_single_file && file.exists() && !old_logs.contains(file));
        let groups = [&dump, old_logs, unlisted.as_slice()];
        let is_export = |content: &Content| {
            let is_newer = |(stamp, own): (Stamp, Stamp)| {
                stamp.cluster_id == own.cluster_id
                    && (record.revision..=own.revision).contains(&stamp.revision)
            };
            content.stamp.zip(own).is_some_and(is_newer) && !record.unread.contains(&content.hash)
        };
        let contents = groups.into_iter().filter_map(Content::of);
        let unread = contents.filter(|content| !record.has_used(*content) && !is_export(content));
        let hash = unread
            .map(|content| content.hash)
            .try_fold(None, |sum: Option<u64>, hash| {
                let hash = if hash == UNREADABLE {
                    getrandom::u64()?
                } else {
                    hash
                };
                io::Result::Ok(Some(hash.wrapping_add(sum.unwrap_or(0))))
            })?;
        let first = persistence.dir.join(ORIGINALS);
        let target = match hash {
            Some(hash) if record.has_kept_originals || first.exists() => {
                persistence.dir.join(format!("{ORIGINALS}-{hash:016x}"))
            }
            None if record.has_kept_originals => return Ok(()),
            _ => first,
        };
        let mut files = groups.concat();
        files.extend(persistence.appendonly.then(|| Manifest::path(persistence)));
        files.retain(|file| file.exists());
        if !files.is_empty() && !target.exists() {
            self.link_into(&target, &files)?;
            match hash {
                Some(_) => tracing::warn!(
                    "files that raftline did not write are kept in {}",
                    target.display()
                ),
                None => tracing::info!("Redis's original files are kept in {}", target.display()),
            }
        }
        record.has_kept_originals = true;
        Ok(())
    }

    /// Links or copies the files into a new directory, on which Redis can start.
    fn link_into(&self, target: &Path, files: &[PathBuf]) -> Result<()> {
        let dir = &self.persistence.dir;
        let staging = dir.join(ORIGINALS).with_extension("tmp");
        if staging.exists() {
            fs::remove_dir_all(&staging)?;
        }
        for file in files {
            let kept = staging.join(file.strip_prefix(dir)?);
            let parent = kept.parent().unwrap_or(&staging);
            fs::create_dir_all(parent)?;
            if fs::hard_link(file.canonicalize()?, &kept).is_err() {
                fs::copy(file, &kept)?;
                File::open(&kept)?.sync_all()?;
            }
            RealFs.sync_dir(parent)?;
        }
        RealFs.sync_dir(&staging)?;
        Ok(durable_rename(&RealFs, &staging, target)?)
    }
}

fn warn_if_raised(FileFormat { dialect, target, .. }: FileFormat) {
    if let Some(read) = target.filter(|read| *read < dialect as u16) {
        tracing::warn!(
            "the server that wrote RDB version {read} here cannot load the new files: the data needs version {}, \
             for {}",
            dialect as u16,
            dialect.reason()
        );
    }
}

fn cannot(action: &str, path: &Path) -> String {
    format!("cannot {action} {}", path.display())
}

/// Files to delete when a save ends, whether or not it has succeeded.
struct Unused(Vec<PathBuf>);

impl Drop for Unused {
    fn drop(&mut self) {
        for path in &self.0 {
            let _ = fs::remove_file(path);
        }
    }
}
