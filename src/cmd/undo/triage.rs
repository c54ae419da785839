//! Decides for each key of one deletion whether it returns.

use std::collections::BTreeMap;
use std::mem::take;

use anyhow::Result;
use bytes::Bytes;

use super::Arguments;
use super::bullmq::Queue;
use super::ids::{IdUse, Ids};
use super::merge::merges;
use crate::cmd::transfer::extract::{Extract, read_state};
use crate::cmd::transfer::record::{Record, quoted, unix_ms};
use crate::kv::{DbIndex, Deleted, DeletedKey, Fate, IdRole};

/// How many keys a line names. A dry run names more of those that have changed since.
const EXAMPLES_MAX: usize = 3;
const DRY_RUN_EXAMPLES_MAX: usize = 100;

/// The keys of one line.
#[derive(Default)]
pub(super) struct Group {
    pub(super) keys: u64,
    pub(super) elements: u64,
    examples: Vec<String>,
}

impl Group {
    fn add(&mut self, chunk: &Record, elements: u64, examples_max: usize) {
        self.elements += elements;
        self.keys += u64::from(!chunk.more);
        if !chunk.more && self.examples.len() < examples_max {
            self.examples.push(quoted(&chunk.key));
        }
    }

    pub(super) fn names(&self) -> String {
        let rest = if self.keys > self.examples.len() as u64 {
            ", …"
        } else {
            ""
        };
        self.examples.join(", ") + rest
    }
}

pub(super) struct Triage<'a> {
    pub(super) extract: Extract,
    /// By database. `None` has all of its deleted keys.
    pub(super) groups: BTreeMap<(u32, Option<Fate>), Group>,
    pub(super) ids: Ids,
    /// Whether it restores a whole key that has not expired, and that no earlier undo has restored.
    has_live_key: bool,
    arguments: &'a Arguments,
    /// Those of the current key, if it is mergeable.
    chunks: Vec<Record>,
    /// That of the current key, between its chunks.
    role: Option<IdRole>,
    unix_ms: u64,
}

impl<'a> Triage<'a> {
    pub(super) fn of(
        deleted: &Deleted,
        arguments: &'a Arguments,
        id_use: Option<IdUse>,
    ) -> Result<Triage<'a>> {
        let mut triage = Triage {
            extract: Extract::new(arguments.into_db.is_none().then(|| deleted.marker()))?,
            groups: BTreeMap::new(),
            ids: Ids::of(deleted, id_use),
            has_live_key: false,
            arguments,
            chunks: Vec::new(),
            role: None,
            unix_ms: unix_ms(),
        };
        read_state(&deleted.before(), &mut |chunk| triage.add(chunk, deleted))?;
        triage.extract.finish()?;
        Ok(triage)
    }

    fn add(&mut self, mut chunk: Record, deleted: &Deleted) -> Result<()> {
        let arguments = self.arguments;
        let origin = DbIndex::new(chunk.database);
        let Some((origin, key)) = origin.and_then(|db| Some((db, deleted.key(db, &chunk.key)?))) else {
            return Ok(());
        };
        let db = u32::from(key.db.get());
        if !arguments.selects(key.db, &chunk.key) {
            return Ok(());
        }
        self.groups
            .entry((db, None))
            .or_default()
            .add(&chunk, 0, EXAMPLES_MAX);
        chunk.database = arguments.into_db.unwrap_or(db);
        if chunk.database != db {
            return self.restore(&chunk, key.fate());
        }
        if arguments.overwrite {
            self.count(key.fate(), &chunk, 0);
            return self.restore(&chunk, key.fate());
        }
        chunk.expires_at_ms = chunk
            .expires_at_ms
            .into_iter()
            .chain(key.trace.expires_at_ms)
            .min();
        for field in chunk.items.iter().step_by(2) {
            if let Some(&time) = key.trace.field_expiries.get(&**field) {
                let expiry = chunk.field_expiries.entry(field.clone()).or_insert(time);
                *expiry = time.min(*expiry);
            }
        }
        let has_expired = self.has_expired(&chunk);
        let queue = Queue::of(deleted, origin, &chunk.key);
        let role = self.role.take().unwrap_or_else(|| match &queue {
            Some(queue) => queue.role(&chunk.key),
            None => self.ids.role(&chunk.key, &key, has_expired),
        });
        let has_more = chunk.more;
        self.decide(chunk, &key, queue.as_ref(), &role)?;
        self.role = has_more.then_some(role);
        Ok(())
    }

    fn decide(
        &mut self,
        mut chunk: Record,
        key: &DeletedKey<'_>,
        queue: Option<&Queue<'_>>,
        role: &IdRole,
    ) -> Result<()> {
        let fate = match (queue, key.fate()) {
            (Some(queue), fate) => queue.renumber(&mut chunk, fate),
            _ if role.collides => Fate::Colliding,
            // A merge can leave elements out.
            (None, Fate::Untouched) if !role.colliding_elements.is_empty() => Fate::Mergeable,
            (None, fate) => fate,
        };
        let has_expired = self.has_expired(&chunk);
        match fate {
            Fate::Untouched if !self.arguments.merge && role.awaits_counter => {
                self.count(Fate::Mergeable, &chunk, chunk.elements());
            }
            Fate::Untouched => {
                queue.map_or(Ok(()), |queue| queue.check_pause(&chunk.key))?;
                self.restore(&chunk, fate)?;
            }
            Fate::Mergeable | Fate::Unmergeable | Fate::Colliding if has_expired => {
                self.count(Fate::Replaced, &chunk, 0)
            }
            Fate::Mergeable => self.add_mergeable(chunk, key, queue, role)?,
            fate => self.count(fate, &chunk, chunk.elements()),
        }
        Ok(())
    }

    fn add_mergeable(
        &mut self,
        mut chunk: Record,
        key: &DeletedKey<'_>,
        queue: Option<&Queue<'_>>,
        role: &IdRole,
    ) -> Result<()> {
        let has_collisions = !role.colliding_elements.is_empty();
        if has_collisions {
            let (before, items) = (chunk.elements(), take(&mut chunk.items));
            let collides = |element: &[Bytes]| {
                element
                    .first()
                    .is_some_and(|name| role.colliding_elements.contains(&**name))
            };
            chunk.items = items
                .chunks(chunk.width())
                .filter(|element| !collides(element))
                .flatten()
                .cloned()
                .collect();
            self.count(Fate::Colliding, &chunk, before - chunk.elements());
        }
        let last = (!chunk.more).then(|| chunk.clone());
        self.chunks.push(chunk);
        let Some(last) = last else { return Ok(()) };
        let (merges, elements) = merges(take(&mut self.chunks), key);
        if elements == 0 {
            if !has_collisions {
                self.count(Fate::Replaced, &last, 0);
            }
            return Ok(());
        }
        // Only the user can tell a rebuilt list from new jobs that look the same, unless their records differ.
        if queue.is_none() && !has_collisions && key.seems_rebuilt() {
            self.count(Fate::Unmergeable, &last, elements);
            return Ok(());
        }
        self.count(Fate::Mergeable, &last, elements);
        if self.arguments.merge {
            queue.map_or(Ok(()), |queue| queue.check_pause(&last.key))?;
            match role.is_counter {
                true => self.extract.id_counters.extend(merges),
                false => self.extract.merges.extend(merges),
            }
        }
        Ok(())
    }

    fn restore(&mut self, chunk: &Record, fate: Fate) -> Result<()> {
        self.has_live_key |= fate != Fate::Restored && !self.has_expired(chunk);
        self.extract.add(chunk)
    }

    /// Whether any deleted data is still missing, and no client has removed or replaced it since.
    pub(super) fn has_losses(&self) -> bool {
        let is_lost = |fate| matches!(fate, Some(Fate::Mergeable | Fate::Unmergeable | Fate::Colliding));
        self.has_live_key || self.groups.keys().any(|(_, fate)| is_lost(*fate))
    }

    fn count(&mut self, fate: Fate, chunk: &Record, elements: u64) {
        let examples_max = if self.arguments.dry_run {
            DRY_RUN_EXAMPLES_MAX
        } else {
            EXAMPLES_MAX
        };
        let group = self.groups.entry((chunk.database, Some(fate))).or_default();
        group.add(chunk, elements, examples_max);
    }

    fn has_expired(&self, chunk: &Record) -> bool {
        chunk.expires_at_ms.is_some_and(|time| time <= self.unix_ms)
    }
}
