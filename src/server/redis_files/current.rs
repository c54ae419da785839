//! Decides at a start whether the data directory or Redis's files are current.
//!
//! [`compare`] collects the [`Facts`], and [`Facts::decide`] is the whole decision. Neither choice destroys the other
//! copy: a load renames the data directory, and a save keeps the files that the node has not read.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};

use super::content::{Content, Found};
use super::record::{Record, generations};
use crate::base::platform::purge;
use crate::config::{Config, Extensions, Persistence};
use crate::kv::{ExpireDue, LogEntry, Store};
use crate::node::read_snapshot;
use crate::raft::{Entry, Payload};
use crate::storage::{has_snapshot_beyond_log, open_backup, open_frozen, seed_in};

/// Completes a message about a dump that the node has not loaded.
pub(crate) const RESTORE_REMEDY: &str = "stop the node, and run `redis-server --restore FILE`";

/// Which copy to serve.
pub(crate) enum Current {
    Ours,
    /// The state has only what the next one [inherits](Store::inherit).
    Redis(Box<Store>),
    /// The operator must choose, because Redis's files have changed and cannot be loaded for this reason.
    Neither(&'static str),
}

/// What the record says about the files that a start would load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// See [`Record::preferred`].
    Preferred,
    /// They are the ones that it lists as present.
    Listed,
    /// See [`Record::superseded`].
    Superseded,
    /// The data directory was made from them, or the node has served beside them.
    Seen,
    No,
}

/// The revision in a file that this cluster has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Revision {
    BeforeLastSave,
    SinceLastSave,
    BeyondLog,
}

#[derive(Clone, Copy, Debug)]
struct Facts {
    known: Known,
    /// `None` if another cluster or Redis has written the files.
    revision: Option<Revision>,
    /// Whether the node has only the data that it last read from, or wrote to, this place.
    is_saved: bool,
    has_keys: bool,
    is_single: bool,
    /// Whether the files are inside the data directory, which a load would rename.
    is_inside: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    Load,
    Exit(&'static str),
}

impl Facts {
    fn decide(self) -> Decision {
        let obstacle = match self {
            Facts { is_inside: true, .. } => Some("they are inside the data directory"),
            Facts { is_single: false, .. } => Some("only a single node loads them"),
            Facts {
                is_saved: false,
                known,
                ..
            } if known != Known::Preferred => Some("raftline has writes that they lack"),
            _ => None,
        };
        match (self.known, self.revision, obstacle) {
            (Known::Preferred, ..) => obstacle.map_or(Decision::Load, Decision::Exit),
            (Known::Listed | Known::Superseded, ..) => Decision::Keep,
            (_, Some(Revision::SinceLastSave), None) if !self.has_keys => Decision::Load,
            // An export, which may have only some keys. A member gets what its log lacks from the others.
            (_, Some(Revision::SinceLastSave), _) => Decision::Keep,
            (_, Some(Revision::BeyondLog), _) if !self.is_single => Decision::Keep,
            // The dump was copied after the data directory, and has all its writes.
            (Known::No, Some(Revision::BeyondLog), _) if !self.is_inside => Decision::Load,
            // Redis has run, or a backup was restored, and no write would be lost.
            (.., None) => Decision::Load,
            // The node has already gone on from these files, or without them.
            (Known::Seen, ..) => Decision::Keep,
            (_, Some(Revision::BeforeLastSave), _) if self.is_single => Decision::Keep,
            (.., Some(obstacle)) => Decision::Exit(obstacle),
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
    let (dir, remedy) = (data_dir.display(), archive_remedy(data_dir));
    ensure_unmixed(data_dir)?;
    let Some(record) = Record::read(data_dir)? else {
        if found.source().is_some() {
            tracing::warn!(
                "{dir} has no record of Redis's files, so they are not read. If Redis has run here since raftline \
                 first did, its writes are missing; the first save keeps its files in before-raftline"
            );
        }
        return Ok(Current::Ours);
    };
    warn_of_others(found, &record);
    let Some(source) = found.source() else {
        return Ok(Current::Ours);
    };
    let mut facts = Facts {
        known: known(source, found.is_append_only, &record),
        revision: None,
        is_saved: false,
        has_keys: true,
        is_single,
        is_inside: persistence.is_inside(data_dir)?,
    };
    let mut inherited = Store::new();
    // Otherwise, the state does not affect the decision, and reading it would double the time of a start.
    if matches!(facts.known, Known::Preferred | Known::Seen | Known::No) {
        let has_moved = record
            .versions(found.is_append_only)
            .iter()
            .any(|version| version.is_inside);
        let digest = record.digest(found.is_append_only).filter(|_| !has_moved);
        let stopped = Stopped::read(data_dir, digest).map_err(|error| anyhow!("{error:#}. {remedy}"))?;
        facts.revision = revision(source, &record, &stopped.store);
        (facts.is_saved, facts.has_keys) = (stopped.has_digest, !stopped.store.is_empty());
        facts.is_single &= stopped.members <= 1;
        inherited = stopped.store.inheritance();
        // The start does not reuse all pages of the old state, and may need the whole container.
        drop(stopped);
        purge();
    }
    let decision = facts.decide();
    if decision == Decision::Keep && facts.known != Known::Listed {
        tracing::warn!(
            "Redis's files have changed, but are not read, because {dir} has been used since they were made. To load \
             a dump into a single node instead, {RESTORE_REMEDY}. A save keeps unread files in before-raftline*"
        );
    }
    Ok(match decision {
        Decision::Keep => Current::Ours,
        Decision::Load => Current::Redis(Box::new(inherited)),
        Decision::Exit(obstacle) => Current::Neither(obstacle),
    })
}

/// Whether the configuration is that of a single node. `RAFT ADD` may still have given it peers.
pub(crate) fn is_configured_single(config: &Config, extensions: &Extensions) -> bool {
    !config.cluster.join && !extensions.auto_join && config.cluster.members.len() <= 1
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

fn known(source: Content, is_append_only: bool, record: &Record) -> Known {
    match source.hash {
        hash if record.preferred == Some(hash) && !is_append_only => Known::Preferred,
        _ if record.lists(source, is_append_only) => Known::Listed,
        hash if record.superseded.contains(&hash) => Known::Superseded,
        hash if record.loaded == Some(hash) || record.unread.contains(&hash) => Known::Seen,
        _ => Known::No,
    }
}

fn revision(source: Content, record: &Record, store: &Store) -> Option<Revision> {
    let stamp = source
        .stamp
        .filter(|stamp| Some(stamp.cluster_id) == store.cluster_id())?;
    Some(match stamp.revision {
        revision if revision > store.applied() => Revision::BeyondLog,
        revision if revision < record.revision => Revision::BeforeLastSave,
        _ => Revision::SinceLastSave,
    })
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
    use super::Revision::{BeforeLastSave, BeyondLog, SinceLastSave};
    use super::*;

    /// The columns are a single node without and with unsaved writes, the same with the files inside its directory, and
    /// those four for a member. The letters stand for keep, load and exit; `e` loads only into a node without keys.
    #[test]
    fn every_combination_of_facts_has_the_expected_decision() {
        let revisions = [None, Some(BeforeLastSave), Some(SinceLastSave), Some(BeyondLog)];
        for (known, rows) in [
            (Known::Preferred, ["LLEEEEEE"; 4]),
            (Known::Listed, ["KKKKKKKK"; 4]),
            (Known::Superseded, ["KKKKKKKK"; 4]),
            (Known::Seen, ["LKKKKKKK", "LKKKKKKK", "eKKKKKKK", "LKKKKKKK"]),
            (Known::No, ["LEEEEEEE", "LKKKEEEE", "eKKKKKKK", "LLEEKKKK"]),
        ] {
            for (revision, row) in revisions.into_iter().zip(rows) {
                let letter = |column: u8| {
                    let [is_saved, is_outside, is_single] = [1, 2, 4].map(|bit| column & bit == 0);
                    let facts = Facts {
                        known,
                        revision,
                        is_saved,
                        has_keys: true,
                        is_single,
                        is_inside: !is_outside,
                    };
                    match [true, false].map(|has_keys| Facts { has_keys, ..facts }.decide()) {
                        [Decision::Keep, Decision::Keep] => 'K',
                        [Decision::Load, Decision::Load] => 'L',
                        [Decision::Exit(_), Decision::Exit(_)] => 'E',
                        [Decision::Keep, Decision::Load] => 'e',
                        _ => '?',
                    }
                };
                assert_eq!(
                    String::from_iter((0..8).map(letter)),
                    row,
                    "{known:?}, {revision:?}"
                );
            }
        }
    }
}
