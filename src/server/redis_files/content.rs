//! Identifies the content of Redis's files by a hash, because copying a volume changes times and inodes.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use xxhash_rust::xxh3::Xxh3;

use super::manifest::{append_only_files, single_file};
use crate::config::Persistence;
use crate::kv::rdb::{Stamp, file_target, file_version};

/// The hash of files that cannot be read. Whatever needs their content reports the reason.
pub(super) const UNREADABLE: u64 = 0;

/// The dump, or all append-only files in a row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Content {
    /// Ignores names and empty files, which Redis can add without any write.
    pub hash: u64,
    /// The RDB version of the Redis that has written it, or for which raftline has saved it.
    pub version: Option<u16>,
    /// `None` unless raftline has written all of it.
    pub stamp: Option<Stamp>,
}

impl Content {
    const UNREADABLE: Content = Content {
        hash: UNREADABLE,
        version: None,
        stamp: None,
    };

    pub(super) fn of_dump(persistence: &Persistence) -> Option<Content> {
        Content::of(&Vec::from_iter(dump_file(persistence)))
    }

    pub(super) fn of_append_only(persistence: &Persistence) -> Option<Content> {
        append_only_files(persistence).map_or(Some(Content::UNREADABLE), |files| Content::of(&files))
    }

    pub(super) fn of(files: &[PathBuf]) -> Option<Content> {
        (!files.is_empty()).then(|| Content::read(files).unwrap_or(Content::UNREADABLE))
    }

    fn read(files: &[PathBuf]) -> io::Result<Content> {
        let (mut content, mut hasher, mut is_first) = (Content::default(), Xxh3::new(), true);
        let mut target = None;
        for path in files {
            let (mut input, mut size_bytes) = (BufReader::with_capacity(1 << 16, File::open(path)?), 0);
            if is_first {
                let head = input.fill_buf()?;
                (content.version, target) = (file_version(head), file_target(head));
            }
            while let length @ 1.. = input.fill_buf()?.len() {
                hasher.update(input.buffer());
                input.consume(length);
                size_bytes += length as u64;
            }
            if size_bytes > 0 {
                content.stamp = stamp(input.get_ref(), size_bytes).filter(|_| is_first);
                is_first = false;
            }
        }
        // An export has a stamp, but no target.
        content.version = target.unwrap_or(content.version.filter(|_| content.stamp.is_none()));
        content.hash = hasher.digest();
        Ok(content)
    }
}

fn stamp(file: &File, size_bytes: u64) -> Option<Stamp> {
    let mut tail = [0; Stamp::TAIL_BYTES];
    let offset = size_bytes.checked_sub(Stamp::TAIL_BYTES as u64)?;
    file.read_exact_at(&mut tail, offset).ok()?;
    Stamp::from_tail(&tail)
}

/// Redis's files at startup.
pub(crate) struct Found {
    pub(super) dump: Option<Content>,
    /// Whatever `appendonly` says.
    pub(super) append_only: Option<Content>,
    /// Whether a start would load the append-only files.
    pub(super) is_append_only: bool,
    /// Whether they are the one file of Redis 6.
    pub(super) is_single_file: bool,
}

impl Found {
    pub(crate) fn read(persistence: &Persistence) -> Found {
        let append_only = Content::of_append_only(persistence);
        Found {
            dump: Content::of_dump(persistence),
            append_only,
            is_append_only: persistence.appendonly && append_only.is_some(),
            is_single_file: append_only_files(persistence)
                .is_ok_and(|files| files == [single_file(persistence)]),
        }
    }

    /// What a start finds once this file has replaced all others.
    pub(crate) fn only(dump: PathBuf) -> Found {
        Found {
            dump: Content::of(&[dump]),
            append_only: None,
            is_append_only: false,
            is_single_file: false,
        }
    }

    /// Whether there is a dump that differs from what a start would load.
    pub(crate) fn ignores_dump(&self) -> bool {
        self.dump
            .zip(self.source())
            .is_some_and(|(dump, source)| dump.hash != source.hash)
    }

    /// What a start would load.
    pub(super) fn source(&self) -> Option<Content> {
        if self.is_append_only {
            self.append_only
        } else {
            self.dump
        }
    }

    /// Whether a start would load a file that raftline has written.
    pub(crate) fn is_stamped(&self) -> bool {
        self.source().is_some_and(|source| source.stamp.is_some())
    }
}

/// The dump, if it exists.
pub(super) fn dump_file(persistence: &Persistence) -> Option<PathBuf> {
    Some(persistence.dir.join(&persistence.dbfilename)).filter(|path| path.exists())
}
