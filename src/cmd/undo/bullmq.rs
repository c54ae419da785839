//! Keeps the deleted jobs of a BullMQ queue apart from newer jobs that have the same IDs.
//!
//! BullMQ numbers its jobs with a counter, which starts again after a deletion. If it had reached `a`, and has since
//! reached `b`, a merge sets it to `a + b`. That leaves `min(a, b)` IDs unused: one for each ID that two jobs have.

use anyhow::{Result, bail};
use bytes::Bytes;

use crate::cmd::transfer::record::{Record, quoted};
use crate::kv::{DbIndex, Deleted, DeletedKey, Fate, IdRole, ValueType};

/// The keys of a queue whose elements are job IDs.
const STATES: [&str; 9] = [
    "wait",
    "paused",
    "prioritized",
    "delayed",
    "waiting-children",
    "active",
    "stalled",
    "completed",
    "failed",
];

pub(super) struct Queue<'a> {
    deleted: &'a Deleted,
    /// Such as `bull:mail:`.
    prefix: Bytes,
    counter: DeletedKey<'a>,
    meta: DeletedKey<'a>,
}

impl<'a> Queue<'a> {
    /// The deleted queue to which a key belongs.
    pub(super) fn of(deleted: &'a Deleted, db: DbIndex, key: &Bytes) -> Option<Queue<'a>> {
        let mut colons = key.iter().enumerate().filter(|(_, byte)| **byte == b':');
        colons.find_map(|(at, _)| {
            let prefix = key.get(..=at)?;
            let find = |name: &str, kind| {
                deleted
                    .key(db, &[prefix, name.as_bytes()].concat())
                    .filter(|key| key.kind() == kind)
            };
            find("events", ValueType::Stream)?;
            let meta = find("meta", ValueType::Hash)?;
            let counter = find("id", ValueType::String)?;
            Some(Queue {
                deleted,
                prefix: key.slice_ref(prefix),
                counter,
                meta,
            })
        })
    }

    /// No ID collides, because [`Queue::renumber`] replaces those that were issued twice.
    pub(super) fn role(&self, key: &[u8]) -> IdRole {
        IdRole {
            is_counter: key.get(self.prefix.len()..) == Some(b"id"),
            awaits_counter: self.counter.fate() == Fate::Mergeable,
            ..IdRole::default()
        }
    }

    /// Fails if restoring this key could leave jobs in both `wait` and `paused`. BullMQ 5 resumes a queue by renaming
    /// one over the other.
    pub(super) fn check_pause(&self, key: &[u8]) -> Result<()> {
        let name = key.get(self.prefix.len()..).unwrap_or_default();
        let (state, remedy) = match (name, self.meta.has_again(b"paused")) {
            (b"wait", true) if !self.meta.had(b"paused") => ("running", "resume"),
            (b"paused", false) if self.counter.counts().is_some() => ("paused", "pause"),
            _ => return Ok(()),
        };
        bail!(
            "the BullMQ queue {} was {state} when it was deleted; {remedy} it first, or it can lose jobs",
            quoted(&self.prefix)
        )
    }

    /// Replaces the reused IDs in a chunk of one of its keys, and returns the fate of the result.
    pub(super) fn renumber(&self, record: &mut Record, fate: Fate) -> Fate {
        let name = record.key.slice(self.prefix.len()..);
        let id = name.split(|byte| *byte == b':').next().unwrap_or_default();
        if let Some(new) = self.new_id(id) {
            record.key = [self.prefix.clone(), new, name.slice(id.len()..)].concat().into();
            return match self.deleted.is_restored(self.counter.db, &record.key) {
                true => Fate::Restored,
                false => Fate::Untouched,
            };
        }
        if STATES.iter().any(|state| name == *state) {
            let width = record.width();
            for id in record.items.iter_mut().step_by(width) {
                *id = self.new_id(id).unwrap_or_else(|| id.clone());
            }
        }
        match (name.as_ref(), fate) {
            // No job depends on past notifications.
            (b"events", Fate::Unmergeable) => Fate::Replaced,
            // Pausing and resuming rename the list of the newer jobs.
            (b"wait" | b"paused", Fate::Removed | Fate::Replaced) if self.counter.counts().is_some() => {
                Fate::Mergeable
            }
            _ => fate,
        }
    }

    fn new_id(&self, text: &[u8]) -> Option<Bytes> {
        let (deleted, newer) = self.counter.counts()?;
        let id: u64 = str::from_utf8(text).ok()?.parse().ok()?;
        let is_reused = (1..=deleted.min(newer)).contains(&id) && id.to_string().as_bytes() == text;
        is_reused.then(|| deleted.max(newer).saturating_add(id).to_string().into())
    }
}
