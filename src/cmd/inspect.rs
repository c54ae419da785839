//! `raftline inspect`: verifies and summarizes a backup or the data directory of a stopped node.
//!
//! It reads the files as startup does, verifying every checksum, but modifies nothing. Then it applies the log to the
//! snapshot's state.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use indicatif::HumanCount;
use serde::Serialize;
use time::OffsetDateTime;

use super::offline::{backup_at, state_after};
use super::{Failure, backup_error, tell};
use crate::base::words::counted;
use crate::kv::Store;
use crate::node::read_snapshot;
use crate::raft::{Addresses, EntryId, Membership, NodeId, Payload};
use crate::storage::{Examined, examine, open_backup};

/// Arguments of `raftline inspect`.
#[derive(Debug, Args)]
#[command(after_help = "\
A torn final write after a crash is not corruption: the next start repairs it.

Exit codes: 0 all is well; 1 the data is corrupt or unreadable.")]
pub(super) struct Arguments {
    /// The data directory of a stopped node, a backup file, or - for a backup on standard input
    #[arg(value_name = "DIR")]
    path: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// The result of the inspection.
#[derive(Debug, Default, Serialize)]
struct Summary {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<Owner>,
    /// Only of a backup, and only if its cluster had an ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    /// The time of the last entry in a backup, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    /// The hash slots of a shard, and whether it has given them up.
    #[serde(skip_serializing_if = "Option::is_none")]
    slots: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fenced: Option<bool>,
    /// The last entry of the newest snapshot; 0 without one.
    snapshot_index: u64,
    /// The log after the snapshot; both are 0 if it is empty.
    first_index: u64,
    last_index: u64,
    /// The last entry, in the log or the snapshot. Of two nodes, the more up-to-date one has the greater term or, if
    /// the terms are equal, the greater index.
    end_index: u64,
    end_term: u64,
    /// The state after the last entry, which need not be committed.
    keys: u64,
    keys_by_type: BTreeMap<&'static str, u64>,
    /// Only databases that have keys.
    keys_by_database: BTreeMap<u16, u64>,
    state_hash: String,
    /// The feature level of that state; absent if there is no state.
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<u32>,
    members: Vec<Member>,
    /// Findings that are not corruption.
    notes: Vec<String>,
}

/// The node that owns the data directory.
#[derive(Debug, Serialize)]
struct Owner {
    id: u64,
    cluster_id: Option<String>,
    incarnation: String,
    term: u64,
    vote: Option<u64>,
    /// The node lost acknowledged data, and does not vote until it has resynced.
    recovering: bool,
}

#[derive(Debug, Serialize)]
struct Member {
    id: u64,
    role: &'static str,
    peer: String,
    client: String,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let path = &arguments.path;
    let summary = match backup_at(path) {
        _ if path == Path::new("-") => inspect_stdin().context("cannot inspect standard input"),
        Some(file) => inspect_backup(&file),
        None => inspect_directory(path),
    }?;
    if arguments.json {
        tell(serde_json::to_string(&summary)?)
    } else {
        tell(format_args!("{}: {summary}", path.display()))
    }
}

fn inspect_stdin() -> anyhow::Result<Summary> {
    ensure!(!io::stdin().is_terminal(), "it is a terminal");
    let copy = super::transfer::file::open(Path::new("-"))?;
    ensure!(copy.metadata()?.len() > 0, "it is empty");
    inspect_backup(Path::new(&format!("/dev/fd/{}", copy.as_raw_fd())))
}

fn inspect_backup(path: &Path) -> anyhow::Result<Summary> {
    super::file_kind::expect_backup(path)?;
    let reader = open_backup(path).map_err(|error| backup_error(error.into()))?;
    let mut summary = Summary::default();
    summary.set_members(&reader.header().membership);
    summary.snapshot_index = reader.header().last.index.0;
    let store = read_snapshot(reader).map_err(backup_error)?;
    if let Some(import) = store.import() {
        super::warn(import.backup_warning());
    }
    summary.set_state(&store);
    summary.cluster_id = store
        .cluster_id()
        .map(|id| format!("{:032x}", u128::from_be_bytes(id)));
    summary.time = utc(store.unix_ms(store.time_ms()));
    Ok(summary)
}

/// `None` for a state that has no time yet.
fn utc(unix_ms: u64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(i64::try_from(unix_ms / 1000).ok()?).ok()?;
    let (hour, minute, second) = time.to_hms();
    (unix_ms > 0).then(|| format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date()))
}

fn inspect_directory(dir: &Path) -> anyhow::Result<Summary> {
    let Some(Examined { identity, recovered }) = examine(dir)? else {
        return Ok(interrupted_start());
    };
    let mut summary = Summary::default();
    let mut owner = Owner {
        id: identity.node_id.0,
        cluster_id: identity
            .cluster_id
            .map(|id| format!("{:032x}", u128::from_be_bytes(id))),
        incarnation: format!("{:016x}", identity.incarnation),
        term: identity.known.term.0,
        vote: identity.known.vote.map(|id| id.0),
        recovering: true,
    };
    if identity.fsync_was_off {
        let note = "written with storage.fsync = false; a power failure may have lost or corrupted data";
        summary.notes.push(note.into());
    }
    let Some(recovered) = recovered else {
        summary
            .notes
            .push("the log was quarantined and has not been replaced yet".into());
        summary.node = Some(owner);
        return Ok(summary);
    };
    if let Some(damage) = recovered.damaged_snapshots.first() {
        bail!("{damage}. The state can be recovered from another snapshot and the log, but check the disk");
    }
    owner.term = recovered.hard_state.term.0;
    owner.vote = recovered.hard_state.vote.map(|id| id.0);
    owner.recovering = recovered.recovering;
    summary.node = Some(owner);
    if let Some(torn) = recovered.torn {
        let (path, offset) = (torn.path.display(), torn.offset);
        summary.notes.push(format!(
            "a crash interrupted the last write, at byte {offset} of {path}; it was never acknowledged, and the next \
             start drops it"
        ));
    }
    let mut end = EntryId::default();
    if let Some(snapshot) = &recovered.snapshot {
        summary.set_members(&snapshot.header().membership);
        end = snapshot.header().last;
        summary.snapshot_index = end.index.0;
    }
    summary.first_index = recovered.entries.first().map_or(0, |entry| entry.id.index.0);
    if let Some(last) = recovered.entries.last() {
        end = last.id;
        summary.last_index = end.index.0;
    }
    (summary.end_index, summary.end_term) = (end.index.0, end.term.0);
    for entry in &recovered.entries {
        if let Payload::Membership(membership) = &entry.payload {
            summary.set_members(membership);
        }
    }
    summary.set_state(&state_after(recovered.snapshot, recovered.entries)?);
    Ok(summary)
}

fn interrupted_start() -> Summary {
    let mut summary = Summary::default();
    let note = "its first start was interrupted before any data was written; the next start initializes it";
    summary.notes.push(note.into());
    summary.set_state(&Store::new());
    summary
}

impl Summary {
    fn set_state(&mut self, store: &Store) {
        self.feature_level = Some(store.level().0);
        self.slots = store.shard().map(|shard| shard.slots.to_string());
        self.fenced = store.shard().map(|shard| shard.is_fenced);
        self.keys = store.len() as u64;
        self.keys_by_type = store.view().count_types();
        self.keys_by_database = store
            .database_sizes()
            .iter()
            .map(|size| (size.db.get(), size.keys))
            .collect();
        self.state_hash = format!("{:016x}", store.hash());
    }

    fn write_origin(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(owner) => {
                let cluster = owner.cluster_id.as_deref().unwrap_or("(no id yet)");
                write!(f, "node {} of cluster {cluster}, term {}", owner.id, owner.term)?;
                if owner.recovering {
                    write!(f, "; resyncing from the other members and not voting")?;
                }
            }
            // Before the first entry there is nothing to back up.
            None if self.snapshot_index == 0 => write!(f, "an uninitialized node")?,
            None => write!(f, "a backup")?,
        }
        for (name, value) in [
            ("cluster", &self.cluster_id),
            ("time", &self.time),
            ("slots", &self.slots),
        ] {
            value
                .iter()
                .try_for_each(|value| write!(f, "\n  {name:<10}{value}"))?;
        }
        if self.fenced == Some(true) {
            write!(f, ", fenced")?;
        }
        Ok(())
    }

    fn set_members(&mut self, membership: &Membership) {
        let member = |(id, addresses): (&NodeId, &Addresses)| Member {
            id: id.0,
            role: if membership.learners.contains(id) {
                "learner"
            } else {
                "voter"
            },
            peer: addresses.peer.clone(),
            client: addresses.client.clone(),
        };
        self.members = membership.addresses.iter().map(member).collect();
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_origin(f)?;
        if self.snapshot_index > 0 {
            write!(f, "\n  snapshot  up to entry {}", self.snapshot_index)?;
        }
        if self.last_index > 0 {
            write!(
                f,
                "\n  log       entries {} to {}",
                self.first_index, self.last_index
            )?;
        }
        if self.end_index > 0 {
            write!(
                f,
                "\n  end       entry {} of term {}",
                self.end_index, self.end_term
            )?;
        }
        write!(
            f,
            "\n  state     {}, hash {}",
            counted(HumanCount(self.keys), "key"),
            self.state_hash
        )?;
        for (name, count) in &self.keys_by_type {
            write!(f, "\n    {name:<8}{}", HumanCount(*count))?;
        }
        if self.keys_by_database.keys().any(|db| *db > 0) {
            for (db, count) in &self.keys_by_database {
                write!(f, "\n    db{db:<6}{}", HumanCount(*count))?;
            }
        }
        if let Some(level) = self.feature_level {
            write!(f, "\n  features  level {level}")?;
        }
        for member in &self.members {
            let Member {
                id,
                role,
                peer,
                client,
            } = member;
            write!(f, "\n  member    {id}, {role}, peer {peer}, client {client}")?;
        }
        for note in &self.notes {
            write!(f, "\n  note      {note}")?;
        }
        write!(f, "\n  damage    none")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fs::RealFs;
    use crate::storage::{Options, Storage};

    #[test]
    fn an_interrupted_first_start_is_not_corruption() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        assert!(inspect_directory(dir).is_err(), "no node's folder");
        let options = Options {
            dir: dir.into(),
            node_id: NodeId(1),
            segment_size_bytes: 8192,
            fsync: true,
        };
        drop(Storage::open(RealFs, &options, 7).unwrap());
        // The last thing that a first start makes.
        std::fs::remove_file(dir.join("raftline.identity")).unwrap();
        let said = inspect_directory(dir).unwrap().to_string();
        assert!(said.contains("its first start was interrupted"), "{said}");
        assert!(said.ends_with("damage    none"), "{said}");
    }
}
