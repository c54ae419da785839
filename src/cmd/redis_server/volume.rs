//! What Redis has left in its directory.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};

use crate::kv::rdb::{FileEvent, read_file};
use crate::kv::{Code, Error};

const DUMP: &str = "dump.rdb";

/// Redis's data files, under their default names.
pub(in crate::cmd) struct RedisFiles {
    dump: Option<PathBuf>,
    /// The append-only file with data that was written last, and when.
    log: Option<(SystemTime, PathBuf)>,
}

impl RedisFiles {
    pub(in crate::cmd) fn find(dir: &Path) -> Result<RedisFiles> {
        let mut logs = list(&dir.join("appendonlydir"))?;
        // Redis 8 rewrites the manifest after its last save.
        logs.retain(|path| path.extension().is_none_or(|extension| extension != "manifest"));
        let files = list(dir)?;
        logs.extend(
            files
                .iter()
                .filter(|path| path.ends_with("appendonly.aof"))
                .cloned(),
        );
        let mut log = None;
        for path in logs {
            let metadata = path.metadata().with_context(|| path.display().to_string())?;
            if metadata.len() > 0 {
                log = log.max(Some((metadata.modified()?, path)));
            }
        }
        let dump = files.into_iter().find(|path| path.ends_with(DUMP));
        Ok(RedisFiles { dump, log })
    }

    /// One of the files, if there are any.
    pub(in crate::cmd) fn any(&self) -> Option<&Path> {
        let log = self.log.as_ref().map(|(_, path)| path.as_path());
        self.dump.as_deref().or(log)
    }

    /// The RDB file that has all of Redis's data, or `None` if Redis left none.
    ///
    /// A file is complete only if its save *began* after the last append, because Redis continues to write during a
    /// background save. The file records that time in whole seconds, so an append in the same second counts as later.
    pub(in crate::cmd) fn complete_dump(&self) -> Result<Option<&Path>> {
        let Some((appended, log)) = &self.log else {
            return Ok(self.dump.as_deref());
        };
        let saved = self.dump.as_deref().map(save_time).transpose()?.flatten();
        if saved.is_some_and(|saved| *appended < saved) {
            return Ok(self.dump.as_deref());
        }
        bail!(
            "{} may have writes that are in no {DUMP}, and raftline cannot read append-only files. To import them, \
             start Redis on this directory with --appendonly yes and without writers, run `redis-cli SAVE`, and stop \
             it. If the append-only files are obsolete, move them away",
            log.display()
        )
    }
}

fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    let paths: io::Result<Vec<PathBuf>> = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()),
    };
    paths.with_context(|| format!("cannot list {}", dir.display()))
}

/// When the save of an RDB file began, if its header says so.
fn save_time(path: &Path) -> Result<Option<SystemTime>> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let (mut input, mut seconds) = (BufReader::new(file), None);
    let stop = || Error::new(Code::Err, "stopped");
    // The reader is stopped after the header, so its result is always an error.
    let _ = read_file(
        &mut |buffer| input.read_exact(buffer).map_err(|_| stop()),
        &mut |event| match event {
            FileEvent::Property(name, value) => {
                if name == b"ctime" {
                    seconds = String::from_utf8_lossy(value).parse::<u64>().ok();
                }
                Ok(())
            }
            _ => Err(stop()),
        },
    );
    Ok(seconds.and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))))
}
