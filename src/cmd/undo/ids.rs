//! `--ids`: whether a name that is in use again stands for the same record. The history cannot tell, so the undo names
//! its doubts, and the operator states the fact.

use std::fmt;
use std::io::{self, Write};

use bytes::Bytes;
use clap::ValueEnum;
use indicatif::HumanCount;

use super::bullmq::Queue;
use crate::base::words::counted;
use crate::cmd::transfer::record::quoted;
use crate::kv::{Deleted, DeletedKey, IdRole, Namesakes};

/// How many counters and keys are named, except in a dry run.
const NAMES_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum IdUse {
    Kept,
    Reused,
}

impl IdUse {
    /// Asks on standard error. There is no default.
    pub(super) fn ask() -> io::Result<Option<IdUse>> {
        write!(io::stderr(), "Were the IDs kept or reused? [kept/reused] ")?;
        let mut line = String::new();
        io::stdin().read_line(&mut line)?;
        Ok(IdUse::from_str(line.trim(), true).ok())
    }
}

/// The IDs of one deletion.
pub(super) struct Ids {
    pub(super) stated: Option<IdUse>,
    namesakes: Namesakes,
    /// The quoted names of the counters that have started again.
    pub(super) counters: Vec<String>,
    /// Those of the keys whose result depends on `--ids`.
    doubtful: Vec<String>,
}

impl Ids {
    pub(super) fn of(deleted: &Deleted, stated: Option<IdUse>) -> Ids {
        let is_queue = |db, key: &[u8]| Queue::of(deleted, db, &Bytes::copy_from_slice(key)).is_some();
        let name = |(key, field): (&[u8], &[u8])| match field {
            [] => quoted(key),
            _ => format!("{} in {}", quoted(field), quoted(key)),
        };
        Ids {
            stated,
            namesakes: Namesakes::of(deleted, is_queue),
            counters: Namesakes::counters(deleted).into_iter().map(name).collect(),
            doubtful: Vec::new(),
        }
    }

    /// Call it once for each key. Without an answer, the plan is valid only if there are no [`Doubts`].
    pub(super) fn role(&mut self, name: &[u8], key: &DeletedKey<'_>, has_expired: bool) -> IdRole {
        let apart = self.namesakes.role(name, key);
        if !has_expired && apart.has_collision() {
            self.doubtful.push(quoted(name));
        }
        match self.stated {
            Some(IdUse::Reused) => apart,
            Some(IdUse::Kept) | None => IdRole::default(),
        }
    }
}

/// The doubts of all deletions. A counter and its records can be on different shards.
pub(super) struct Doubts<'a> {
    counters: Vec<&'a str>,
    keys: Vec<&'a str>,
    pub(super) is_answered: bool,
    names_max: usize,
}

impl<'a> Doubts<'a> {
    pub(super) fn of(all: impl Iterator<Item = &'a Ids> + Clone, names_all: bool) -> Option<Doubts<'a>> {
        let doubts = Doubts {
            counters: all
                .clone()
                .flat_map(|ids| &ids.counters)
                .map(String::as_str)
                .collect(),
            keys: all
                .clone()
                .flat_map(|ids| &ids.doubtful)
                .map(String::as_str)
                .collect(),
            is_answered: all.clone().all(|ids| ids.stated.is_some()),
            names_max: if names_all { usize::MAX } else { NAMES_MAX },
        };
        let has_ids = !doubts.counters.is_empty() || all.clone().any(|ids| ids.namesakes.has_numbers());
        (has_ids && !doubts.keys.is_empty()).then_some(doubts)
    }

    fn line(&self, names: &[&str], noun: &str, fact: &str) -> String {
        let count = counted(HumanCount(names.len() as u64), noun);
        match names.split_at_checked(self.names_max) {
            Some((first, [_, ..])) => {
                format!("{count} {fact}: {}, … (--dry-run names all)", first.join(", "))
            }
            _ => format!("{count} {fact}: {}", names.join(", ")),
        }
    }
}

impl fmt::Display for Doubts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.counters.is_empty() {
            writeln!(f, "{}", self.line(&self.counters, "counter", "started again"))?;
        }
        f.write_str(&self.line(
            &self.keys,
            "key",
            "of records that differ from newer ones of the same name",
        ))?;
        if self.is_answered {
            return Ok(());
        }
        f.write_str(
            "\nthe history does not show whether a counter has given their IDs to new records\
             \n  --ids kept    no counter has: a name stands for one record, which --merge completes\
             \n  --ids reused  a counter has: the deleted records stay apart",
        )
    }
}
