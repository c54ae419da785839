//! Storage errors, worded for operators.

use std::io;
use std::path::{Path, PathBuf};

use super::fs::is_absent;
use crate::raft::NodeId;

/// An operation that the operating system rejected or failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {error}", path.display())]
pub struct DiskError {
    /// The attempted action, such as "write" or "sync".
    pub action: &'static str,
    /// The affected file or directory.
    pub path: PathBuf,
    /// The operating system's error.
    pub error: io::Error,
}

/// The action of an error that left the data directory unchanged and goes away when space is freed.
const ALLOCATE: &str = "allocate space for";

impl DiskError {
    /// Whether the disk is full or the user's quota is exceeded.
    pub fn is_full(&self) -> bool {
        matches!(
            self.error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        )
    }

    /// Whether there is no such file.
    pub fn is_missing(&self) -> bool {
        is_absent(&self.error)
    }

    /// Marks a full disk as retryable. Only for errors on a temporary file that the next attempt writes from scratch.
    pub(super) fn retryable_if_full(self) -> DiskError {
        let action = if self.is_full() { ALLOCATE } else { self.action };
        DiskError { action, ..self }
    }

    pub(super) fn is_retryable(&self) -> bool {
        self.action == ALLOCATE
    }

    /// For `map_err`: adds the action and the path to an error.
    pub(super) fn with(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
        move |error| DiskError {
            action,
            path: path.to_path_buf(),
            error,
        }
    }
}

/// Why a data directory could not be opened. Nothing was modified, except after [`OpenError::Disk`].
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An I/O error.
    #[error(transparent)]
    Disk(#[from] DiskError),

    /// Another process has locked the directory.
    #[error(
        "the data directory {} is in use by another process: stop that one first, or give this node a data_dir \
         of its own", dir.display()
    )]
    Locked {
        /// The data directory.
        dir: PathBuf,
    },

    /// A new directory was required, but this one contains data.
    #[error(
        "{} already contains a node's data: restore into a new directory, so that nothing is overwritten",
        dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
    },

    /// The directory was made by another node.
    #[error(
        "the data directory {} belongs to node {found}, but this is node {configured}: correct node.id or \
         node.data_dir in the configuration. A node must never run with another node's data",
        dir.display()
    )]
    WrongNode {
        /// The data directory.
        dir: PathBuf,
        /// The node that owns it.
        found: NodeId,
        /// The node that tried to open it.
        configured: NodeId,
    },

    /// The directory is of a version that this program cannot read.
    #[error(
        "{} has format {found}, but this raftline reads format {supported}: start the version of raftline that \
         wrote it", path.display()
    )]
    Format {
        /// The file that records the version.
        path: PathBuf,
        /// The version in the file.
        found: String,
        /// The version that this program reads.
        supported: u32,
    },

    /// The checksums are valid but the content is not understood. This is not corruption: every node may have the same
    /// data, so none may quarantine its log.
    #[error(
        "{0}. Cannot start: the checksums are valid, so a newer version of raftline wrote this data, or this is \
         a bug. No files were modified. Start the version that wrote it"
    )]
    Senseless(Damage),

    /// The data is corrupt, and there are no peers to resync from.
    #[error(
        "Cannot start: the data directory is corrupt (this is not a torn write). {remedy}. A member of a cluster loses \
         nothing if a majority runs without it: start it with an empty data directory, and run RAFT ADD on another \
         node. Without a majority, keep the data directories of all nodes. No files were modified; check the system \
         log for disk errors. The cause: {0}",
        remedy = .0.remedy()
    )]
    Damage(Damage),
}

impl From<Damage> for OpenError {
    fn from(damage: Damage) -> OpenError {
        OpenError::Damage(damage)
    }
}

/// Corruption of data that was once durable. Unlike a torn write, it is never repaired by truncation, because
/// acknowledged entries may be affected.
#[derive(Debug, thiserror::Error)]
#[error("{}, byte {offset}: {found}", path.display())]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// What was found there and what should have been.
    pub found: String,
}

/// How the description of a log that ends before its end mark begins.
pub(super) const LOST_TAIL: &str = "the log is corrupt: it ends here";

/// See `wal::end_mark`.
pub(super) const END_MARK_NAME: &str = "end-mark.tmp";

impl Damage {
    pub(super) fn new(path: &Path, offset: u64, found: impl Into<String>) -> Damage {
        Damage {
            path: path.to_path_buf(),
            offset,
            found: found.into(),
        }
    }

    /// Whether only the end mark shows the damage, so that the rest of the log can be used.
    pub(crate) fn is_lost_tail(&self) -> bool {
        self.found.starts_with(LOST_TAIL)
    }

    /// What loses least on a single node.
    fn remedy(&self) -> String {
        const RESTORE: &str = "restore a backup into an empty directory with raftline restore";
        match self.is_lost_tail() {
            true => format!(
                "To start a single node without its last writes, delete {}; or {RESTORE}",
                self.path.with_file_name(END_MARK_NAME).display()
            ),
            false => format!("For a single node, {RESTORE}"),
        }
    }
}

/// Why a batch is not durable. After [`PersistError::Disk`] or [`PersistError::Poisoned`] the process must exit,
/// because the contents of the disk are unknown until the next start reads them. The exception is
/// [`PersistError::is_retryable`].
#[derive(Debug, thiserror::Error)]
pub enum PersistError {
    /// A write or a sync failed just now. Some of the batch may be on disk.
    #[error(transparent)]
    Disk(#[from] DiskError),

    /// An earlier call failed; nothing was tried.
    #[error("storage accepts no more writes after an earlier failure ({0})")]
    Poisoned(String),

    /// The batch violates the log's order or a limit, which is a bug in the caller. Nothing was written.
    #[error("invalid write batch: {0}")]
    Refused(String),
}

impl PersistError {
    /// Whether there was no space for a new file. The storage is intact, and the same call may be repeated.
    pub fn is_retryable(&self) -> bool {
        matches!(self, PersistError::Disk(error) if error.is_retryable())
    }
}
