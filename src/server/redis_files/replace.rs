//! Replaces Redis's files with those of a state.
//!
//! 1. Write the new files under names that Redis does not read.
//! 2. At the first save, keep the user's files in [`ORIGINALS`].
//! 3. Add the new version to the record.
//! 4. Rename the manifest and the dump into place.
//! 5. Drop the old version from the record, so that restoring it counts as a change.
//!
//! After a crash at any point, Redis finds complete files, and the record knows them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::Xxh3;

use super::manifest::{Manifest, append_only_files};
use super::record::{Record, Version, dump_file, write_atomically};
use crate::config::Persistence;
use crate::kv::Store;
use crate::kv::rdb::{Dialect, write_file};
use crate::storage::fs::{Fs, RealFs, durable_rename};

const ORIGINALS: &str = "before-raftline";

/// A sync of the log may have to wait for all unsynced data on its file system.
const UNSYNCED_MAX_BYTES: usize = 4 << 20;

/// One save. Its methods block on the disk.
pub(super) struct Replacement {
    pub persistence: Persistence,
    pub data_dir: PathBuf,
    /// See [`Record::is_final`].
    pub is_final: bool,
    pub cancel: CancellationToken,
}

impl Replacement {
    pub(super) fn run(&self, mut store: Store) -> Result<()> {
        let Persistence { dir, dbfilename, .. } = &self.persistence;
        let mut record = Record::resume(&self.persistence, &self.data_dir)?;
        record.is_final = false;
        let digest = Some(store.data_digest());
        store.return_revocable_pops()?;

        let (dump, temporary) = (dir.join(dbfilename), dir.join(format!("temp-{dbfilename}")));
        let mut paths = vec![temporary.clone()];
        let logs = self
            .persistence
            .appendonly
            .then(|| self.begin_logs(&mut paths))
            .transpose()?;
        let mut unused = Unused(paths.clone());
        let dialect = match record.is_valkey || self.persistence.is_valkey {
            true => Dialect::Valkey9,
            false => Dialect::Redis74,
        };
        let hash = Some(
            self.write(store, dialect, &paths)
                .context(cannot("write", &temporary))?,
        );
        if !std::mem::replace(&mut record.has_kept_originals, true) {
            self.keep_originals()
                .context(cannot("write", &dir.join(ORIGINALS)))?;
        }

        let version = Version {
            hash,
            digest,
            is_inside: *dir == self.data_dir,
        };
        record.dump.push(version);
        record.append_only.extend(logs.as_ref().map(|_| version));
        record.write(&self.data_dir)?;
        if let Some((text, old)) = logs {
            // The new base may be in use even if this fails.
            unused.0.truncate(1);
            let manifest = Manifest::path(&self.persistence);
            write_atomically(&manifest, text.as_bytes()).context(cannot("replace", &manifest))?;
            unused.0.extend(old);
            record.append_only = vec![version];
        }
        durable_rename(&RealFs, &temporary, &dump).context(cannot("replace", &dump))?;
        (record.dump, record.is_final) = (vec![version], self.is_final);
        record.write(&self.data_dir)
    }

    /// Adds the next base file to `paths`. Returns the next manifest, and the files that it makes obsolete.
    fn begin_logs(&self, paths: &mut Vec<PathBuf>) -> Result<(String, Vec<PathBuf>)> {
        let persistence = &self.persistence;
        let dir = persistence.dir.join(&persistence.appenddirname);
        let ([base, increment], text) = Manifest::read(persistence)?.next(&persistence.appendfilename)?;
        // Without an increment in the manifest, Redis would append to any leftover that has the next name.
        fs::create_dir_all(&dir)
            .and_then(|()| self.create(&dir.join(increment))?.sync_all())
            .context(cannot("write", &dir))?;
        paths.push(dir.join(base));
        Ok((text, append_only_files(persistence)?))
    }

    /// Creates a file with the permissions of the dump. A leftover may be a link, so it is not truncated.
    fn create(&self, path: &Path) -> io::Result<File> {
        let _ = fs::remove_file(path);
        let file = File::create_new(path)?;
        if let Some(dump) = dump_file(&self.persistence).first() {
            // Some file systems have no permissions.
            let _ = file.set_permissions(dump.metadata()?.permissions());
        }
        Ok(file)
    }

    /// Writes the state to each path durably, and returns the hash of one file. They are not links, because copying a
    /// backup over the dump would then change the base too.
    fn write(&self, store: Store, dialect: Dialect, paths: &[PathBuf]) -> io::Result<u64> {
        let files: Vec<File> = paths
            .iter()
            .map(|path| self.create(path))
            .collect::<Result<_, _>>()?;
        let (mut hasher, mut unsynced_bytes) = (Xxh3::new(), 0);
        write_file(&store, dialect, &mut |bytes| {
            if self.cancel.is_cancelled() {
                return Err(io::Error::other("the node is shutting down"));
            }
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
        paths
            .iter()
            .filter_map(|path| path.parent())
            .try_for_each(|dir| RealFs.sync_dir(dir))?;
        Ok(hasher.digest())
    }

    /// Links or copies the files into a directory on which Redis can start, unless that exists.
    fn keep_originals(&self) -> Result<()> {
        let (persistence, dir) = (&self.persistence, &self.persistence.dir);
        let mut files = dump_file(persistence);
        // No save replaces a manifest that it cannot read.
        files.extend(append_only_files(persistence).unwrap_or_default());
        files.push(Manifest::path(persistence));
        files.retain(|file| file.exists());
        let originals = dir.join(ORIGINALS);
        if files.is_empty() || originals.exists() {
            return Ok(());
        }
        let staging = originals.with_extension("tmp");
        if staging.exists() {
            fs::remove_dir_all(&staging)?;
        }
        for file in files {
            let kept = staging.join(file.strip_prefix(dir)?);
            let parent = kept.parent().unwrap_or(&staging);
            fs::create_dir_all(parent)?;
            if fs::hard_link(file.canonicalize()?, &kept).is_err() {
                fs::copy(&file, &kept)?;
                File::open(&kept)?.sync_all()?;
            }
            RealFs.sync_dir(parent)?;
        }
        RealFs.sync_dir(&staging)?;
        durable_rename(&RealFs, &staging, &originals)?;
        tracing::info!("Redis's original files are kept in {}", originals.display());
        Ok(())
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
