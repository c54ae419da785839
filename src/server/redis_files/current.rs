//! Decides at a start whether the data directory or Redis's files are current.
//!
//! [`compare`] collects the [`Facts`], and [`Facts::decide`] is the whole decision. Neither choice destroys the other
//! copy: a load renames the data directory, and a save keeps the files that the node has not read. Where a choice would
//! hide writes and no `SHUTDOWN NOSAVE` has made it, the node exits.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};

use super::content::{Content, Found};
use super::nosave::mark_path;
use super::record::{Record, generations};
use crate::base::platform::purge;
use crate::config::{Config, Persistence};
use crate::kv::{ExpireDue, LogEntry, Store};
use crate::node::read_snapshot;
use crate::raft::{Entry, Payload};
use crate::storage::{has_snapshot_beyond_log, open_backup, open_frozen, seed_in};

/// Completes a message about a dump that the node has not loaded.
pub(crate) const RESTORE_REMEDY: &str = "stop the node, and run `redis-server --restore FILE`";

/// Which copy to serve.
pub(crate) enum Current {
    Ours,
    Redis(Box<Reload>),
    /// The operator must choose, because Redis's files cannot be loaded.
    Neither {
        obstacle: &'static str,
        /// The file that records a `SHUTDOWN NOSAVE`, if that has chosen them.
        nosave: Option<PathBuf>,
    },
}

/// What a load must know about the data directory that it replaces.
#[derive(Default)]
pub(crate) struct Reload {
    /// A state with only what the next one [inherits](Store::inherit).
    pub inherited: Store,
    /// Whether `SHUTDOWN NOSAVE` has discarded writes in it.
    pub has_unsaved_writes: bool,
}

#[derive(Clone, Copy, Debug)]
struct Facts {
    /// Whether `SHUTDOWN NOSAVE` has stopped the node, without `appendonly`.
    is_nosave: bool,
    /// Whether the files are those that the record lists.
    is_listed: bool,
    /// Whether the record shows that they are no attempt to restore a backup: see [`is_explained`].
    is_explained: bool,
    /// Whether the node has only data that was saved.
    is_saved: bool,
    /// Why this node can load no files.
    obstacle: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    Load,
    Exit(&'static str),
}

impl Facts {
    fn decide(self) -> Decision {
        let load = self.obstacle.map_or(Decision::Load, Decision::Exit);
        match self {
            // Both copies have the same data.
            Facts {
                is_listed: true,
                is_saved: true,
                ..
            } => Decision::Keep,
            Facts { is_nosave: true, .. } => load,
            _ if self.is_listed || self.is_explained => Decision::Keep,
            Facts { is_saved: true, .. } => load,
            _ => Decision::Exit(self.obstacle.unwrap_or("raftline has writes that they lack")),
        }
    }
}

/// Compares Redis's files with a data directory that a node has used. Changes nothing. `is_single` says whether the
/// configuration is that of a single node.
pub(crate) fn compare(
    found: &Found,
    persistence: &Persistence,
    data_dir: &Path,
    is_single: bool,
) -> Result<Current> {
    ensure_unmixed(data_dir)?;
    let nosave = Some(mark_path(data_dir)).filter(|path| path.exists());
    let Some(record) = Record::read(data_dir)?.or_else(|| nosave.as_ref().map(|_| Record::default())) else {
        if found.source().is_some() {
            tracing::warn!(
                "{} has no record of Redis's files, so they are not read. If Redis has run here since raftline first \
                 did, its writes are missing; the first save keeps its files in before-raftline",
                data_dir.display()
            );
        }
        return Ok(Current::Ours);
    };
    warn_of_others(found, &record);
    let (source, is_append_only) = (found.source(), found.is_append_only);
    let is_preferred = source.is_some_and(|dump| record.preferred == Some(dump.hash) && !is_append_only);
    let is_nosave = nosave.is_some() || is_preferred;
    let is_listed = source.is_none_or(|source| record.lists(source, is_append_only));
    // The state would not affect the decision, and reading it would double the time of a start.
    if is_listed && !is_nosave {
        return Ok(Current::Ours);
    }
    let is_inside = persistence.is_inside(data_dir)?;
    // The record then describes files in another place.
    let has_moved = record
        .versions(is_append_only)
        .iter()
        .any(|version| version.is_inside)
        != is_inside;
    let digest = match source {
        Some(_) => record.digest(is_append_only).filter(|_| !has_moved),
        None => Some(Store::new().data_digest()),
    };
    let stopped = Stopped::read(data_dir, digest)
        .map_err(|error| anyhow!("{error:#}. {}", archive_remedy(data_dir)))?;
    let is_member = !is_single || stopped.members > 1;
    let revision = source.and_then(|source| own_revision(source, &stopped.store));
    let facts = Facts {
        is_nosave,
        is_listed,
        is_explained: source
            .is_some_and(|source| is_explained(source, revision, &record, is_member, has_moved)),
        // A dump that was copied after the data directory has all its writes.
        is_saved: stopped.has_digest || !is_listed && revision > Some(stopped.store.applied()),
        obstacle: (is_inside.then_some("they are inside the data directory"))
            .or(is_member.then_some("only a single node loads them")),
    };
    let inherited = stopped.store.inheritance();
    // The start does not reuse all pages of the old state, and may need the whole container.
    drop(stopped);
    purge();
    Ok(conclude(facts, inherited, nosave))
}

fn conclude(facts: Facts, inherited: Store, nosave: Option<PathBuf>) -> Current {
    match facts.decide() {
        Decision::Keep => {
            if !facts.is_listed {
                tracing::warn!(
                    "Redis's files have changed, but are not read, because the data directory has been used since \
                     they were made. To load a dump into a single node instead, {RESTORE_REMEDY}. A save keeps unread \
                     files in before-raftline*"
                );
            }
            Current::Ours
        }
        Decision::Load => Current::Redis(Box::new(Reload {
            inherited,
            has_unsaved_writes: !facts.is_saved,
        })),
        Decision::Exit(obstacle) => Current::Neither { obstacle, nosave },
    }
}

/// Whether changed files cannot be a backup that the operator wants to load. `revision` is that of [`own_revision`].
fn is_explained(
    source: Content,
    revision: Option<u64>,
    record: &Record,
    is_member: bool,
    has_moved: bool,
) -> bool {
    let is_beside = record.beside.contains(&source.hash) || record.unread.contains(&source.hash);
    let is_seen = is_beside || record.loaded == Some(source.hash);
    // An export or a dump that a client has written into the volume since the last save.
    let is_recent = revision >= Some(record.revision);
    record.superseded.contains(&source.hash)
        || is_recent && is_beside
        || is_member && (is_recent || is_seen)
        || has_moved && (revision.is_some() || is_seen)
}

/// Whether the configuration is that of a single node. `RAFT ADD` may still have given it peers.
pub(crate) fn is_configured_single(config: &Config) -> bool {
    !config.cluster.join && !config.cluster.auto_join && config.cluster.members.len() <= 1
}

/// What the next state [inherits](Store::inherit) from this data directory.
pub(crate) fn inheritance(data_dir: &Path) -> Result<Store> {
    let inherited = Stopped::read(data_dir, None).map(|stopped| stopped.store.inheritance());
    purge();
    inherited
}

fn ensure_unmixed(data_dir: &Path) -> Result<()> {
    let dir = data_dir.display();
    let generations = generations(data_dir).with_context(|| format!("cannot list {dir}"))?;
    ensure!(
        generations.len() < 2 && !has_snapshot_beyond_log(data_dir),
        "{dir} mixes files from different times. {}",
        archive_remedy(data_dir)
    );
    Ok(())
}

/// The revision in a file that the cluster of this state has written.
fn own_revision(source: Content, store: &Store) -> Option<u64> {
    let stamp = source
        .stamp
        .filter(|stamp| Some(stamp.cluster_id) == store.cluster_id());
    stamp.map(|stamp| stamp.revision)
}

/// Warns of changes in the files that `appendonly` does not select.
fn warn_of_others(found: &Found, record: &Record) {
    let is_new = |content: Option<Content>, is_append_only| {
        content.is_some_and(|content| !record.lists(content, is_append_only))
    };
    if !found.is_append_only && is_new(found.append_only, true) {
        tracing::warn!(
            "the append-only files may have writes that raftline lacks; as in Redis, they are read only with \
             --appendonly yes"
        );
    }
    if found.is_append_only && !is_new(found.append_only, true) && is_new(found.dump, false) {
        tracing::warn!(
            "the dump has changed, but with appendonly it is ignored, as in Redis; to load it, {RESTORE_REMEDY}"
        );
    }
}

/// What to do about a data directory whose files do not fit together.
pub(crate) fn archive_remedy(data_dir: &Path) -> String {
    format!(
        "If the volume was copied while the server ran, or a copy was unpacked over it, move {} away: a single node \
         then loads the last save from Redis's files, which must be in --dir",
        data_dir.display()
    )
}

/// A stopped node after all entries of its log.
struct Stopped {
    store: Store,
    members: usize,
    /// Whether its data has the given digest, or had it until keys expired.
    has_digest: bool,
}

impl Stopped {
    fn read(data_dir: &Path, digest: Option<u64>) -> Result<Stopped> {
        // A start that is killed just after a load leaves only a snapshot.
        if let Some(seed) = seed_in(data_dir) {
            let store = read_snapshot(open_backup(&seed)?)?;
            return Ok(Stopped {
                has_digest: Some(store.data_digest()) == digest,
                store,
                members: 1,
            });
        }
        let (storage, recovered) = open_frozen(data_dir)?;
        let snapshot = recovered.snapshot.as_ref();
        let mut members = snapshot.map_or(1, |snapshot| snapshot.header().membership.addresses.len());
        let mut store = recovered
            .snapshot
            .map(read_snapshot)
            .transpose()?
            .unwrap_or_default();
        let mut has_digest = Some(store.data_digest()) == digest;
        let mut apply = |Entry { id, payload }| -> Result<()> {
            if let Payload::Membership(membership) = &payload {
                members = membership.addresses.len();
            }
            let Payload::Command(command) = payload else {
                store.advance(id.index.0);
                return Ok(());
            };
            let (before, (time_ms, entry)) = (store.data_digest(), LogEntry::decode(command)?);
            store.apply_entry(id.index.0, time_ms, &entry);
            let is_expiry = entry
                .write()
                .is_some_and(|write| write.mutation().is::<ExpireDue>());
            let after = store.data_digest();
            has_digest = Some(after) == digest || has_digest && (after == before || is_expiry);
            Ok(())
        };
        storage.read_applied(&mut apply)?;
        recovered.entries.into_iter().try_for_each(apply)?;
        Ok(Stopped {
            store,
            members,
            has_digest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The columns are a node without and with unsaved writes, and the same for one that can load no files. The letters
    /// stand for keep, load and exit.
    #[test]
    fn every_combination_of_facts_has_the_expected_decision() {
        for (is_nosave, is_listed, is_explained, row) in [
            (true, true, false, "KLKE"),
            (true, false, true, "LLEE"),
            (true, false, false, "LLEE"),
            (false, true, false, "KKKK"),
            (false, false, true, "KKKK"),
            (false, false, false, "LEEE"),
        ] {
            let letter = |column: u8| {
                let facts = Facts {
                    is_nosave,
                    is_listed,
                    is_explained,
                    is_saved: column & 1 == 0,
                    obstacle: (column > 1).then_some("an obstacle"),
                };
                match facts.decide() {
                    Decision::Keep => 'K',
                    Decision::Load => 'L',
                    Decision::Exit(_) => 'E',
                }
            };
            assert_eq!(String::from_iter((0..4).map(letter)), row);
        }
    }
}
