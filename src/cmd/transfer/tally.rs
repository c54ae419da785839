//! Counts the keys that were not copied as they are, by reason, and knows whether the copy is complete.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use indicatif::HumanCount;

use super::record::quoted;
use crate::base::words::counted;
use crate::cmd::warn;

/// The number of keys that are named for each reason.
const EXAMPLES_MAX: usize = 5;
const DRY_RUN_EXAMPLES_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Tally {
    keys: BTreeMap<(&'static str, String), (u64, Vec<String>)>,
    notes: BTreeSet<String>,
    is_dry_run: bool,
    /// The last key that would stop the import.
    obstacle: Option<Vec<u8>>,
    is_incomplete: bool,
}

impl Tally {
    pub(super) fn new(is_dry_run: bool) -> Tally {
        Tally {
            is_dry_run,
            ..Tally::default()
        }
    }

    /// Fails if the check has failed. A dry run instead records the key and returns `false`, to find all obstacles.
    pub(super) fn require(&mut self, key: &[u8], reason: &str, check: Result<()>) -> Result<bool> {
        if check.is_ok() || !self.is_dry_run {
            return check.map(|()| true);
        }
        if self.obstacle.replace(key.to_vec()).as_deref() != Some(key) {
            self.add("cannot import", key, reason);
        }
        Ok(false)
    }

    pub(super) fn has_obstacles(&self) -> bool {
        self.obstacle.is_some()
    }

    /// Whether the target has all the live data that the user has selected.
    pub(super) fn is_complete(&self) -> bool {
        !self.is_incomplete
    }

    /// Records that data is missing from the copy. The caller reports which.
    pub(super) fn mark_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// Records a key that is missing from the copy.
    pub(super) fn skip(&mut self, key: &[u8], reason: &str) {
        self.omit(key, reason);
        self.mark_incomplete();
    }

    /// Records a key that needs no copy, such as an expired one.
    pub(super) fn omit(&mut self, key: &[u8], reason: &str) {
        self.add("skipped", key, reason);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.notes.is_empty()
    }

    pub(super) fn has_skipped(&self) -> bool {
        self.keys.keys().any(|(verb, _)| *verb == "skipped")
    }

    /// Records a key that was copied, but may differ from its source.
    pub(super) fn flag(&mut self, key: &[u8], reason: &str) {
        self.add("check", key, reason);
    }

    /// Records a warning that concerns no key.
    pub(super) fn note(&mut self, text: String) {
        self.notes.insert(text);
    }

    fn add(&mut self, verb: &'static str, key: &[u8], reason: &str) {
        let (count, examples) = self.keys.entry((verb, reason.into())).or_default();
        *count += 1;
        let examples_max = if self.is_dry_run {
            DRY_RUN_EXAMPLES_MAX
        } else {
            EXAMPLES_MAX
        };
        if examples.len() < examples_max {
            examples.push(quoted(key));
        }
    }

    pub(super) fn report(&self) {
        self.notes.iter().for_each(warn);
        for ((verb, reason), (count, examples)) in &self.keys {
            let rest = if *count > examples.len() as u64 {
                ", …"
            } else {
                ""
            };
            warn(format_args!(
                "{verb} {} ({reason}): {}{rest}",
                keys(*count),
                examples.join(", ")
            ));
        }
    }
}

pub(in crate::cmd) fn keys(count: u64) -> String {
    counted(HumanCount(count), "key")
}
