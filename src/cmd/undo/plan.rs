//! The plan for one deletion, and its description.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::Result;
use bytes::Bytes;
use indicatif::HumanCount;

use super::Arguments;
use super::choice::Choice;
use super::ids::IdUse;
use super::triage::Triage;
use crate::base::words::counted;
use crate::cmd::progress;
use crate::cmd::transfer::tally::keys;
use crate::kv::{DbIndex, Fate, Policies, Policy};

pub(super) struct Plan<'a> {
    pub(super) choice: Choice<'a>,
    pub(super) keys: Triage<'a>,
    /// What the deletion named. A flush has the empty prefix.
    pub(super) prefixes: BTreeSet<Bytes>,
    /// The databases that have keys now.
    pub(super) occupied: Vec<u32>,
    /// The number of databases.
    pub(super) database_count: u32,
    policies: Policies,
    cache_bytes: u64,
    has_scripts: bool,
    arguments: &'a Arguments,
}

impl<'a> Plan<'a> {
    /// Reads the history up to the present.
    pub(super) fn new(
        choice: Choice<'a>,
        arguments: &'a Arguments,
        id_use: Option<IdUse>,
    ) -> Result<Plan<'a>> {
        let _spinner = progress::spinner("reading the history");
        let deleted = choice.members.deleted_at(choice.revision)?;
        let current = deleted.current();
        Ok(Plan {
            choice,
            keys: Triage::of(&deleted, arguments, id_use)?,
            prefixes: deleted.prefixes(),
            occupied: Vec::from_iter(current.database_sizes().iter().map(|size| size.db.get().into())),
            database_count: current.databases().into(),
            policies: current.policies(),
            cache_bytes: current.cache_size().counted_bytes,
            has_scripts: deleted.has_scripts(),
            arguments,
        })
    }

    fn evicts_from(&self, db: u32) -> bool {
        DbIndex::new(db).is_some_and(|db| self.policies.of(db) != Policy::NoEviction)
    }

    pub(super) fn is_cache(&self, db: u32) -> bool {
        DbIndex::new(db).is_some_and(|db| self.policies.is_cache(db))
    }

    /// The size of the cached values that may give way to the keys. They do so only for keys that cannot be evicted.
    pub(super) fn evictable_bytes(&self) -> u64 {
        let mut targets = self
            .databases(None)
            .map(|db| self.arguments.into_db.unwrap_or(db));
        if targets.any(|db| self.evicts_from(db)) {
            0
        } else {
            self.cache_bytes
        }
    }

    /// The databases with keys of this fate, or with any deleted keys.
    pub(super) fn databases(&self, fate: Option<Fate>) -> impl Iterator<Item = u32> {
        self.keys
            .groups
            .keys()
            .filter(move |(_, own)| *own == fate)
            .map(|(db, _)| *db)
    }

    /// Why the undo may restore a key that a client has tried to remove since.
    pub(super) fn cause_of_unseen_removals(&self) -> Option<&'static str> {
        match self.choice.listed() {
            None => Some("this is not a listed bulk deletion"),
            Some(_) => self.has_scripts.then_some("clients use scripts"),
        }
    }
}

impl fmt::Display for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.choice)?;
        for ((db, fate), group) in &self.keys.groups {
            let (count, names) = (keys(group.keys), group.names());
            let cause = match fate {
                None => {
                    let into = self.arguments.into_db.map(|db| format!(", for database {db}"));
                    write!(
                        f,
                        "\n  {count} of database {db}{}: {names}",
                        into.unwrap_or_default()
                    )?;
                    continue;
                }
                Some(Fate::Untouched) => continue,
                Some(Fate::Restored) => "restored before",
                Some(Fate::Removed) => "removed since",
                Some(Fate::Replaced) => "written since",
                Some(Fate::Mergeable | Fate::Unmergeable) => "in use again",
                Some(Fate::Colliding) => "with IDs that newer records have too",
            };
            let elements = counted(HumanCount(group.elements), "element");
            let effect = match fate {
                _ if self.arguments.overwrite => "to get the deleted value again".into(),
                Some(Fate::Mergeable) if self.arguments.merge => format!("{elements} to merge"),
                Some(Fate::Mergeable) => format!("{elements} left out without --merge"),
                Some(Fate::Unmergeable | Fate::Colliding) => format!("{elements} left out even with --merge"),
                _ => "held back".into(),
            };
            write!(f, "\n    {count} {cause}, {effect}: {names}")?;
        }
        if !self.arguments.overwrite && self.databases(Some(Fate::Mergeable)).next().is_some() {
            f.write_str(
                "\n  --merge cannot tell rebuilt data from new work: it adds the deleted content to a counter or list \
                 even if the application has rebuilt some of it",
            )?;
        }
        if let Some(db) = self.arguments.into_db.filter(|db| self.is_cache(*db)) {
            write!(
                f,
                "\n  database {db} is a cache, which can evict the restored keys"
            )?;
        }
        let Some(cause) = self.cause_of_unseen_removals() else {
            return Ok(());
        };
        write!(
            f,
            "\n  {cause}, so the history may lack later removals that found nothing: a key that a client has revoked \
             since can return"
        )
    }
}
