//! The identity file: a small text file, replaced atomically, that records who owns a data directory and whether its
//! log is reliable.
//!
//! ```text
//! raftline data folder, format 3
//! node_id = 3
//! cluster_id = 6f1e4a0c9b7d4c53a1f00d5e2b9c8d71
//! incarnation = 8f1c62a9d0b34e57
//! fsync = always
//! log = whole
//! term = 0
//! vote = none
//! checksum = 1a2b3c4d
//! ```
//!
//! `cluster_id` is `unknown` until the first leader's first entry is committed. `fsync` is `was off` from the
//! first start without fsync on: such a directory has been exposed to losing acknowledged writes.
//! `log` is a [`LogState`]; `term` and `vote` are what the node knew when its log was quarantined. The checksum is
//! the crc32c of all bytes before its line. Formats 1 and 2 do not have the lines from `log` to `vote`.
//!
//! An empty node that has learned that its cluster exists records that in a separate, empty file: the cluster marker.
//! The node may not know the cluster's id, and the identity file accepts no further lines.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use super::{LOCK_NAME, SNAPSHOTS_DIR_NAME, VERSION, VERSION_MIN, ballast};
use crate::raft::{HardState, NodeId, Term};
use crate::storage::error::{Damage, DiskError, OpenError};
use crate::storage::fs::{File, FrozenFs, Fs, RealFs, UNREADABLE};

pub(in crate::storage) const NAME: &str = "raftline.identity";
const MARKER_NAME: &str = "cluster-exists";
const SIZE_MAX_BYTES: u64 = 4096;
const TITLE: &str = "raftline data folder, format ";
const UNKNOWN: &str = "unknown";
const FSYNC_ALWAYS: &str = "always";
const FSYNC_WAS_OFF: &str = "was off";
const NO_VOTE: &str = "none";
/// The first format that records the log's state.
const WITH_LOG_STATE: u32 = 3;

/// Whether this directory appears to contain a node's state. Also exported as `is_inhabited`.
pub fn has_node_data(dir: &Path) -> bool {
    path(dir).exists()
}

/// Returns the id of the node that owns this directory, if its identity can be read.
pub fn owner(dir: &Path) -> Option<NodeId> {
    let (identity, _) = read(&FrozenFs, dir).ok()??;
    Some(identity.node_id)
}

/// Whether this directory belongs to a cluster or holds a restored backup. Quick, because it verifies no data.
pub(crate) fn has_data_to_offer(dir: &Path) -> bool {
    let snapshots = FrozenFs.list(&dir.join(SNAPSHOTS_DIR_NAME)).unwrap_or_default();
    snapshots.iter().any(|name| name.ends_with(".snapshot"))
        || matches!(read(&FrozenFs, dir), Ok(Some((identity, _))) if identity.cluster_id.is_some())
}

pub(crate) fn has_cluster_marker(dir: &Path) -> bool {
    dir.join(MARKER_NAME).exists()
}

/// Durably records that the node's cluster exists. Idempotent.
pub(crate) fn write_cluster_marker(dir: &Path) -> Result<(), DiskError> {
    let path = dir.join(MARKER_NAME);
    let file = RealFs.open(&path).or_else(|_| RealFs.create(&path));
    file.and_then(|mut file| file.sync_data())
        .map_err(DiskError::with("create", &path))?;
    RealFs.sync_dir(dir).map_err(DiskError::with("sync", dir))
}

/// Whether a running node has locked this directory.
pub fn is_in_use(dir: &Path) -> bool {
    FrozenFs
        .lock(&dir.join(LOCK_NAME))
        .is_ok_and(|lock| lock.is_none())
}

/// Whether a directory's log and snapshots are reliable. Any state but [`LogState::Whole`] means that the node is
/// recovering: data that it acknowledged may be missing or wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogState {
    /// They contain everything that the node acknowledged.
    #[default]
    Whole,
    /// They are to be quarantined at the next start.
    Rejected,
    /// The quarantine is in progress, so some files may already have been moved.
    Leaving,
    /// They were quarantined. The current files were received from other nodes since then.
    Refetching,
}

impl LogState {
    const NAMES: [(LogState, &str); 4] = [
        (LogState::Whole, "whole"),
        (LogState::Rejected, "to be set aside"),
        (LogState::Leaving, "being set aside"),
        (LogState::Refetching, "being fetched again"),
    ];

    fn name(self) -> &'static str {
        let found = LogState::NAMES.iter().find(|(state, _)| *state == self);
        found.map_or("", |(_, name)| name)
    }

    fn parse(name: &str) -> Option<LogState> {
        let found = LogState::NAMES.iter().find(|(_, known)| *known == name);
        found.map(|(state, _)| *state)
    }
}

/// The owner and state of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster; `None` until it is known. Never changes after that.
    pub cluster_id: Option<[u8; 16]>,
    /// The node. Never changes.
    pub node_id: NodeId,
    /// A random number generated with the directory, which distinguishes it from other directories of the same node.
    pub incarnation: u64,
    /// Whether this directory was ever written without fsync.
    pub fsync_was_off: bool,
    /// Whether the log can be relied on.
    pub log: LogState,
    /// Term and vote that the node must not forget although its log was quarantined. The default where the log is
    /// whole.
    pub known: HardState,
}

/// The identity file of a data directory.
pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

/// Reads the identity and its format version; `None` if the file is missing.
pub(crate) fn read<F: Fs>(fs: &F, dir: &Path) -> Result<Option<(Identity, u32)>, OpenError> {
    let path = path(dir);
    let file = match fs.open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(DiskError::with("open", &path))?,
    };
    let size = file.size_bytes().map_err(DiskError::with("read", &path))?;
    let mut bytes = vec![0; usize::try_from(size.min(SIZE_MAX_BYTES)).unwrap_or_default()];
    file.read_at(&mut bytes, 0)
        .map_err(DiskError::with("read", &path))?;
    if !bytes.is_empty() && bytes.iter().all(|byte| *byte == UNREADABLE) {
        let error = io::Error::other("disk read error; try again before you change anything");
        return Err(DiskError::with("read", &path)(error).into());
    }
    let version = match title(&bytes) {
        Some(Ok(version)) => version,
        Some(Err(found)) => {
            return Err(OpenError::Format {
                path,
                found,
                supported: VERSION,
            });
        }
        None => VERSION,
    };
    let identity = parse(&bytes, version).ok_or_else(|| {
        Damage::new(
            &path,
            0,
            "the identity file is malformed or has an invalid checksum; was it edited?",
        )
    })?;
    Ok(Some((identity, version)))
}

/// Writes the identity so that a crash leaves the old one or the new one. Replaces any temporary file that an earlier
/// crash left.
pub(crate) fn write<F: Fs>(fs: &F, dir: &Path, identity: &Identity) -> Result<(), DiskError> {
    let path = path(dir);
    let tmp = path.with_extension("tmp");
    let text = format(identity, VERSION);
    let written = ballast::spend_on(fs, dir, || write_new(fs, &tmp, &text));
    let mut file = written.map_err(DiskError::retryable_if_full)?;
    file.sync_data().map_err(DiskError::with("sync", &tmp))?;
    crate::storage::fs::durable_rename(fs, &tmp, &path).map_err(DiskError::with("rename into place", &tmp))
}

fn write_new<F: Fs>(fs: &F, path: &Path, text: &str) -> Result<F::File, DiskError> {
    match fs.remove(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(DiskError::with("remove", path)(e)),
        _ => {}
    }
    let mut file = fs.create(path).map_err(DiskError::with("create", path))?;
    file.write_at(text.as_bytes(), 0)
        .map_err(DiskError::with("write", path))?;
    Ok(file)
}

pub(crate) fn format(identity: &Identity, version: u32) -> String {
    let cluster_id = match identity.cluster_id {
        Some(id) => format!("{:032x}", u128::from_be_bytes(id)),
        None => UNKNOWN.to_owned(),
    };
    let fsync = if identity.fsync_was_off {
        FSYNC_WAS_OFF
    } else {
        FSYNC_ALWAYS
    };
    let mut text = format!(
        "{TITLE}{version}\nnode_id = {}\ncluster_id = {cluster_id}\nincarnation = {:016x}\nfsync = {fsync}\n",
        identity.node_id, identity.incarnation
    );
    // Writing to a string does not fail.
    if version >= WITH_LOG_STATE {
        let vote = identity.known.vote.map(|id| id.to_string());
        let _ = writeln!(
            text,
            "log = {}\nterm = {}\nvote = {}",
            identity.log.name(),
            identity.known.term,
            vote.as_deref().unwrap_or(NO_VOTE)
        );
    }
    let checksum = crc32c::crc32c(text.as_bytes());
    let _ = writeln!(text, "checksum = {checksum:08x}");
    text
}

/// Parses the format version; an error if unsupported. Checked first, since a later format may use another checksum.
fn title(bytes: &[u8]) -> Option<Result<u32, String>> {
    let line = bytes.split(|b| *b == b'\n').next()?;
    let version = std::str::from_utf8(line).ok()?.strip_prefix(TITLE)?;
    if version.is_empty() || !version.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let known = (VERSION_MIN..=VERSION).find(|known| known.to_string() == version);
    Some(known.ok_or_else(|| version.to_owned()))
}

fn parse(bytes: &[u8], version: u32) -> Option<Identity> {
    let text = std::str::from_utf8(bytes).ok()?;
    let value = |key: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
    };
    let cluster_id = match value("cluster_id")? {
        UNKNOWN => None,
        id => Some(u128::from_str_radix(id, 16).ok()?.to_be_bytes()),
    };
    let (mut log, mut known) = (LogState::Whole, HardState::default());
    if version >= WITH_LOG_STATE {
        log = LogState::parse(value("log")?)?;
        known.term = Term(value("term")?.parse().ok()?);
        known.vote = match value("vote")? {
            NO_VOTE => None,
            id => Some(NodeId(id.parse().ok()?)),
        };
    }
    let identity = Identity {
        cluster_id,
        node_id: NodeId(value("node_id")?.parse().ok()?),
        incarnation: u64::from_str_radix(value("incarnation")?, 16).ok()?,
        fsync_was_off: value("fsync")? == FSYNC_WAS_OFF,
        log,
        known,
    };
    // Accept only the canonical text, which includes the checksum.
    (format(&identity, version) == text).then_some(identity)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fs::SimFs;

    fn identity() -> Identity {
        Identity {
            cluster_id: Some([0x0f; 16]),
            node_id: NodeId(3),
            incarnation: 0xfeed,
            fsync_was_off: false,
            log: LogState::Whole,
            known: HardState::default(),
        }
    }

    #[test]
    fn an_identity_round_trips_and_any_flipped_bit_is_detected() {
        let dir = Path::new("data");
        for (number, (log, _)) in (0..).zip(LogState::NAMES) {
            let fs = SimFs::new();
            fs.create_dir_all(dir).unwrap();
            assert_eq!(read(&fs, dir).unwrap(), None);
            let identity = Identity {
                cluster_id: identity().cluster_id.filter(|_| number > 0),
                log,
                known: HardState {
                    term: Term(number),
                    vote: (number > 1).then_some(NodeId(number)),
                },
                ..identity()
            };
            write(&fs, dir, &identity).unwrap();
            assert_eq!(read(&fs, dir).unwrap(), Some((identity.clone(), VERSION)));
            for bit in 0..format(&identity, VERSION).len() * 8 {
                fs.flip(&path(dir), bit / 8, 1 << (bit % 8));
                assert!(read(&fs, dir).is_err(), "bit {bit}");
                fs.flip(&path(dir), bit / 8, 1 << (bit % 8));
            }
        }
    }

    /// When this fails, directories can no longer be read.
    #[test]
    fn golden_versions_1_to_3() {
        let old = "raftline data folder, format 2\nnode_id = 3\n\
                   cluster_id = 0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f\n\
                   incarnation = 000000000000feed\nfsync = always\nchecksum = ";
        let text = format(&identity(), 2);
        assert_eq!(text[..old.len()], *old);
        assert_eq!(parse(text.as_bytes(), 2), Some(identity()));
        assert_eq!(format(&identity(), 1), {
            let old = old.replace("format 2", "format 1");
            let sum = crc32c::crc32c(old.strip_suffix("checksum = ").unwrap().as_bytes());
            format!("{old}{sum:08x}\n")
        });
        let recovering = Identity {
            log: LogState::Refetching,
            known: HardState {
                term: Term(7),
                vote: Some(NodeId(2)),
            },
            ..identity()
        };
        let text = format(&recovering, 3);
        assert!(
            text.contains("fsync = always\nlog = being fetched again\nterm = 7\nvote = 2\nchecksum = "),
            "{text}"
        );
        assert!(format(&identity(), 3).contains("\nlog = whole\nterm = 0\nvote = none\n"));
    }

    #[test]
    fn a_crash_leaves_the_old_or_the_new_identity() {
        let dir = Path::new("data");
        let new = Identity {
            node_id: NodeId(4),
            ..identity()
        };
        for n in 1..=5 {
            for seed in 0..20 {
                let fs = SimFs::new();
                fs.create_dir_all(dir).unwrap();
                write(&fs, dir, &identity()).unwrap();
                fs.power_fails_at(n);
                let written = write(&fs, dir, &new).is_ok();
                fs.crash(seed);
                let (found, _) = read(&fs, dir).unwrap().unwrap();
                assert!(found == new || (!written && found == identity()));
            }
        }
    }
}
