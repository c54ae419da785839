//! Names the deletions of all shards, lists them, and finds those that the user has chosen.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result};
use indicatif::HumanCount;

use super::members::Members;
use crate::base::slot::SlotRange;
use crate::base::units::timestamp;
use crate::base::words::counted;
use crate::cmd::status::table::write_table;
use crate::storage::Deletion;

/// How many deletions the list has without `--all`.
pub(super) const LISTED_MAX: usize = 20;
/// How far apart the shards may run one client's request.
const SPREAD_MS: u64 = 10_000;

/// What the user calls a deletion.
#[derive(Clone, Copy, Debug)]
pub(super) enum Id {
    Last,
    /// Each shard has its own revisions.
    Revision(Option<SlotRange>, u64),
}

impl Id {
    pub(super) fn may_be_in(self, shard: SlotRange) -> bool {
        !matches!(self, Id::Revision(Some(slots), _) if slots != shard)
    }

    pub(super) fn parse(text: &str) -> Result<Id, String> {
        let id = match text.split_once(':') {
            None if text == "last" => Some(Id::Last),
            None => text.parse().ok().map(|revision| Id::Revision(None, revision)),
            Some((slots, revision)) => SlotRange::parse(slots)
                .zip(revision.parse().ok())
                .map(|(slots, revision)| Id::Revision(Some(slots), revision)),
        };
        id.filter(|id| !matches!(id, Id::Revision(_, 0))).ok_or_else(|| {
            "expected last, or an ID that raftline undo lists, such as 4711 or 0-8191:4711".into()
        })
    }
}

/// A revision of one shard, which need not be listed.
#[derive(Clone, Copy)]
pub(super) struct Choice<'a> {
    pub(super) members: &'a Members,
    pub(super) revision: u64,
    /// Whether `last` has chosen it only because it resembles the latest deletion of another shard.
    pub(super) is_inferred: bool,
}

impl<'a> Choice<'a> {
    fn new(members: &'a Members, revision: u64) -> Choice<'a> {
        Choice {
            members,
            revision,
            is_inferred: false,
        }
    }

    pub(super) fn listed(self) -> Option<&'a Deletion> {
        self.members.deletions.get(&self.revision)
    }

    pub(super) fn id(self) -> String {
        match self.members.slots {
            Some(slots) => format!("{slots}:{}", self.revision),
            None => self.revision.to_string(),
        }
    }
}

impl fmt::Display for Choice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deletion {}", self.id())?;
        self.listed().map_or(Ok(()), |deletion| {
            let time = timestamp(deletion.time_ms);
            write!(f, ": {} by {} at {time}", deletion.command, deletion.user)
        })
    }
}

/// Oldest first.
fn all_listed(shards: &[Members]) -> Vec<(Choice<'_>, &Deletion)> {
    let mut all = Vec::new();
    for members in shards {
        let listed = members.deletions.iter();
        all.extend(listed.map(|(&revision, deletion)| (Choice::new(members, revision), deletion)));
    }
    all.sort_by_key(|(_, deletion)| deletion.time_ms);
    all
}

/// The deletions that `last` may mean, newest first.
pub(super) fn candidates(shards: &[Members]) -> Vec<Choice<'_>> {
    let all = all_listed(shards).into_iter().rev();
    all.filter_map(|(choice, deletion)| (!deletion.is_of_cache).then_some(choice))
        .collect()
}

/// The latest deletion outside the caches. A client sends a flush or `DELPREFIX` to each shard, so that includes those
/// of the others.
fn last(shards: &[Members]) -> Result<Vec<Choice<'_>>> {
    let mut latest = Vec::new();
    for members in shards {
        let listed = members
            .deletions
            .iter()
            .rfind(|(_, deletion)| !deletion.is_of_cache);
        latest.extend(listed.map(|(&revision, deletion)| (Choice::new(members, revision), deletion)));
    }
    let newest = latest.iter().max_by_key(|(_, deletion)| deletion.time_ms);
    let &(choice, newest) =
        newest.context(match shards.iter().all(|members| members.deletions.is_empty()) {
            true => "the history has no bulk deletion",
            false => "last skips the deletions in cache databases; name an ID that raftline undo lists",
        })?;
    if newest.command == "DEL" {
        return Ok(vec![choice]);
    }
    latest.retain(|(_, other)| {
        (&other.command, &other.user, other.database) == (&newest.command, &newest.user, newest.database)
            && newest.time_ms - other.time_ms <= SPREAD_MS
    });
    Ok(latest
        .into_iter()
        .map(|(other, _)| Choice {
            is_inferred: other.members.slots != choice.members.slots,
            ..other
        })
        .collect())
}

/// Each deletion once, and those of one shard oldest first.
pub(super) fn choose<'a>(shards: &'a [Members], ids: &[Id]) -> Result<Vec<Choice<'a>>> {
    let mut chosen = Vec::new();
    for id in ids {
        match *id {
            Id::Last => chosen.extend(last(shards)?),
            Id::Revision(slots, revision) => {
                let members = shards.iter().find(|members| members.slots == slots);
                let members = members.with_context(|| match slots {
                    Some(slots) => format!("no shard has exactly the slots {slots}, or it is down"),
                    None => format!("{revision} names no shard; use an ID that raftline undo lists"),
                })?;
                chosen.push(Choice::new(members, revision));
            }
        }
    }
    // Of two equal choices, the map keeps the later.
    chosen.sort_by_key(|choice| !choice.is_inferred);
    let order = |choice: &Choice<'_>| (choice.members.slots.map(|slots| slots.first), choice.revision);
    let unique: BTreeMap<_, _> = chosen.into_iter().map(|one| (order(&one), one)).collect();
    Ok(unique.into_values().collect())
}

/// Deletions, one in each row.
pub(super) struct Table<'a>(pub(super) &'a [Choice<'a>]);

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.0.iter().filter_map(|choice| {
            let deletion = choice.listed()?;
            let database = match deletion.database {
                Some(db) if deletion.is_of_cache => format!("{db} (cache)"),
                Some(db) => db.to_string(),
                None => "-".into(),
            };
            Some([
                choice.id(),
                timestamp(deletion.time_ms),
                deletion.user.clone(),
                deletion.command.clone(),
                HumanCount(deletion.keys).to_string(),
                database,
            ])
        });
        write_table(f, ["ID", "TIME", "USER", "COMMAND", "KEYS", "DATABASE"], rows)
    }
}

/// The list of all deletions.
pub(super) struct Listing<'a> {
    pub(super) shards: &'a [Members],
    pub(super) is_complete: bool,
}

impl fmt::Display for Listing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = all_listed(self.shards);
        if all.is_empty() {
            return f.write_str("the history has no bulk deletion");
        }
        let hidden = match self.is_complete {
            true => 0,
            false => all.len().saturating_sub(LISTED_MAX),
        };
        Table(&Vec::from_iter(
            all.into_iter().skip(hidden).map(|(choice, _)| choice),
        ))
        .fmt(f)?;
        if hidden > 0 {
            writeln!(f, "--all also lists {}", counted(hidden, "older deletion"))?;
        }
        f.write_str("to get the keys back, run raftline undo ID, or raftline undo last")
    }
}
