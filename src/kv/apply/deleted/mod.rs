//! Finds the keys that one entry deleted, and follows them through later entries, for `raftline undo`. No node runs
//! this.

mod ids;
pub(in crate::kv) mod namesakes;
pub(in crate::kv) mod since;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::ids::IdTrace;
use self::since::{Author, DeletedKey, Outcome, Trace};
use super::scripts::effects::Effects;
use crate::kv::commands::generic::intent::Intent;
use crate::kv::keyspace::Record;
use crate::kv::keyspace::changes::Change;
use crate::kv::{DbIndex, LogEntry, Malformed, Mutation, Scope, Statement, Store, View, Write};

/// See [`Deleted::marker`].
const MARKER: &str = "raftline-undo-";

/// The keys that an entry deleted. If it has bulk deletions, its other commands do not count.
pub(crate) struct Deleted {
    before: Store,
    after: Store,
    current: Store,
    /// By the database that held the keys before the entry.
    selections: BTreeMap<DbIndex, Selection>,
    traces: Traces,
    ids: IdTrace,
    empty_trace: Trace,
    /// Whether a state between the entry and `current` had scripts.
    had_scripts: bool,
}

type Traces = BTreeMap<(DbIndex, Vec<u8>), Trace>;

#[derive(Default)]
struct Selection {
    /// The database that held the keys when they were deleted. Only `SWAPDB` makes it another one.
    db: Option<DbIndex>,
    /// A flush has the empty prefix.
    prefixes: BTreeSet<Bytes>,
    keys: BTreeSet<Bytes>,
}

impl Selection {
    fn contains(&self, key: &[u8]) -> bool {
        let mut starts = (0..=key.len()).filter_map(|length| key.get(..length));
        self.keys.contains(key) || starts.any(|start| self.prefixes.contains(start))
    }
}

impl Deleted {
    /// Applies the next entry. Returns `None` if it deletes no key.
    pub(crate) fn by(before: Store, entry: Bytes) -> Result<Option<Deleted>, Malformed> {
        let (time_ms, entry) = LogEntry::decode(entry)?;
        let mut after = before.clone();
        after.apply_entry(before.applied() + 1, time_ms, &entry);
        let deletion = after.take_garbage().and_then(|garbage| garbage.bulk_deletion());
        let selections = match deletion.and(entry.write()) {
            Some(write) => selections(&before, write),
            None => single_keys(&after),
        };
        Ok((!selections.is_empty()).then(|| Deleted {
            current: after.clone(),
            before,
            after,
            selections,
            traces: Traces::new(),
            ids: IdTrace::default(),
            empty_trace: Trace::default(),
            had_scripts: false,
        }))
    }

    /// The last entry that it has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.current.applied()
    }

    /// Applies the next entry, which may have no command.
    pub(crate) fn follow(&mut self, command: Option<Bytes>) -> Result<(), Malformed> {
        let index = self.applied() + 1;
        let Some((time_ms, entry)) = command.map(LogEntry::decode).transpose()? else {
            self.current.advance(index);
            return Ok(());
        };
        self.had_scripts = self.has_scripts();
        self.current.apply_entry(index, time_ms, &entry);
        if let Some(write) = entry.write() {
            let (mut traces, mut ids) = (std::mem::take(&mut self.traces), std::mem::take(&mut self.ids));
            self.trace(write, &mut traces, &mut ids);
            (self.traces, self.ids) = (traces, ids);
        }
        Ok(())
    }

    /// Records the write that was just applied. Its bulk deletions do not count: they may be the same mistake.
    fn trace(&self, write: &Write, traces: &mut Traces, ids: &mut IdTrace) {
        let mut changed = BTreeSet::new();
        for (db, key, change) in changes(&self.current) {
            changed.insert((db, key));
            if matches!(change, Change::Expire(_) | Change::Fill(_)) && self.deleted_from(db, key).is_some() {
                traces.entry((db, key.into())).or_default().is_superseded = true;
            }
        }
        let (author, mut selected) = (self.author_of(write), write.database());
        visit_steps(write.mutation(), &mut |step| {
            selected = step.selects().unwrap_or(selected);
            if step.deletes_in_bulk() {
                return;
            }
            for (position, key) in step.scope().keys().enumerate() {
                let db = match step.scope() {
                    Scope::KeysAcross(.., db) if position == 1 => db,
                    _ => selected,
                };
                let (deleted, current) = (self.deleted_from(db, key), self.current.db(db).get(key));
                let outcome = Outcome {
                    author,
                    has_changed: changed.contains(&(db, key.as_ref())),
                    unix_ms: self.current.unix_ms(self.current.time_ms()),
                    deleted,
                    current,
                };
                // An undo may restore a key under another name.
                let is_traced = deleted.is_some() || author == Author::ThisUndo && current.is_some();
                let trace = is_traced.then(|| traces.entry((db, key.to_vec())).or_default());
                let intent = Intent::of(step, position);
                let is_restored = trace.as_ref().is_some_and(|trace| match intent {
                    Intent::Increment { element, .. } => trace.has_merged(element),
                    _ => trace.is_restored,
                });
                if author == Author::Application && outcome.has_changed && !is_restored {
                    ids.add((db, key), &intent, &outcome);
                }
                if let Some(trace) = trace {
                    trace.add(intent, &outcome);
                }
            }
        });
    }

    /// The last step of each transaction that undoes this deletion must name a key with this prefix.
    pub(crate) fn marker(&self) -> String {
        format!("{MARKER}{}-", self.after.applied())
    }

    fn author_of(&self, write: &Write) -> Author {
        let last = write
            .mutation()
            .steps()
            .last()
            .and_then(|step| step.scope().keys().next());
        match last.filter(|key| key.starts_with(MARKER.as_bytes())) {
            Some(key) if key.starts_with(self.marker().as_bytes()) => Author::ThisUndo,
            Some(_) => Author::OtherUndo,
            None => Author::Application,
        }
    }

    /// The prefixes that the entry deleted.
    pub(crate) fn prefixes(&self) -> BTreeSet<Bytes> {
        self.selections
            .values()
            .flat_map(|selection| selection.prefixes.clone())
            .collect()
    }

    /// The state after the last entry.
    pub(crate) fn current(&self) -> &Store {
        &self.current
    }

    /// Whether clients use scripts, whose entries omit the commands that changed nothing.
    pub(crate) fn has_scripts(&self) -> bool {
        let counts = self.current.script_counts();
        self.had_scripts || counts.scripts + counts.functions > 0
    }

    /// Whether an undo of this deletion has written a key.
    pub(crate) fn is_restored(&self, db: DbIndex, key: &[u8]) -> bool {
        self.traces
            .get(&(db, key.into()))
            .is_some_and(|trace| trace.is_restored)
    }

    /// A key of [`Deleted::before`], if it was deleted.
    pub(crate) fn key(&self, origin: DbIndex, key: &[u8]) -> Option<DeletedKey<'_>> {
        let (deleted, db) = (
            self.before.db(origin).stored(key)?,
            self.database_of(origin, key)?,
        );
        Some(DeletedKey {
            db,
            trace: self.traces.get(&(db, key.into())).unwrap_or(&self.empty_trace),
            deleted,
            current: self.current.db(db).get(key),
        })
    }

    /// Like [`Deleted::key`], by the database from which it was deleted.
    fn key_in(&self, db: DbIndex, key: &[u8]) -> Option<DeletedKey<'_>> {
        let mut keys = self.selections.keys().filter_map(|&origin| self.key(origin, key));
        keys.find(|key| key.db == db)
    }

    fn deleted_from(&self, db: DbIndex, key: &[u8]) -> Option<&Record> {
        self.selections.keys().find_map(|&origin| {
            self.before
                .db(origin)
                .stored(key)
                .filter(|_| self.database_of(origin, key) == Some(db))
        })
    }

    /// The state before the entry.
    pub(crate) fn before(&self) -> View {
        self.before.view()
    }

    /// The database from which a key of [`Deleted::before`] was deleted, if it was.
    fn database_of(&self, db: DbIndex, key: &[u8]) -> Option<DbIndex> {
        let selection = self.selections.get(&db)?;
        let db = selection.db.filter(|_| selection.contains(key))?;
        // `LIMIT` leaves keys as they were. One that the entry has written again was deleted before that.
        let revision = self.after.db(db).revision(key);
        (revision == 0 || revision == self.after.applied()).then_some(db)
    }
}

/// The keys that the last entry changed, except those that left with their whole database.
fn changes(store: &Store) -> impl Iterator<Item = (DbIndex, &[u8], &Change)> {
    let mut db = DbIndex::ZERO;
    store.changes().iter().flat_map(move |change| {
        if let Change::Database(next) = change {
            db = *next;
        }
        let swapped_in = match change {
            Change::Fill(keys) => Some(keys.iter().map(|(key, _)| key)),
            _ => None,
        };
        let keys = swapped_in.into_iter().flatten().chain(change.key());
        keys.map(move |key| (db, key.as_slice(), change))
    })
}

fn single_keys(after: &Store) -> BTreeMap<DbIndex, Selection> {
    let mut selections = BTreeMap::<DbIndex, Selection>::new();
    for (db, key, _) in changes(after).filter(|(.., change)| matches!(change, Change::Delete(_))) {
        let selection = selections.entry(db).or_default();
        selection.db = Some(db);
        selection.keys.insert(Bytes::copy_from_slice(key));
    }
    selections
}

fn selections(before: &Store, write: &Write) -> BTreeMap<DbIndex, Selection> {
    let sizes = before.database_sizes();
    // Where the keys of each database are at the current step.
    let mut places: Vec<_> = sizes.iter().map(|size| (size.db, size.db)).collect();
    let (mut selections, mut current) = (BTreeMap::<DbIndex, Selection>::new(), write.database());
    visit_steps(write.mutation(), &mut |step| {
        current = step.selects().unwrap_or(current);
        let scope = step.scope();
        if !step.deletes_in_bulk() && !matches!(scope, Scope::Databases(..)) {
            return;
        }
        for (origin, place) in &mut places {
            let selection = selections.entry(*origin).or_default();
            match scope {
                Scope::Databases(from, to) | Scope::Databases(to, from) if *place == from => {
                    *place = to;
                    continue;
                }
                Scope::Everything => _ = selection.prefixes.insert(Bytes::new()),
                _ if *place != current => continue,
                Scope::AllKeys => _ = selection.prefixes.insert(Bytes::new()),
                Scope::Prefix(prefix) => _ = selection.prefixes.insert(prefix.clone()),
                Scope::Keys(keys) => selection.keys.extend(keys.iter().cloned()),
                _ => continue,
            }
            selection.db.get_or_insert(*place);
        }
    });
    selections
}

/// Visits the commands of a write in order, including those of a transaction and of the scripts in it.
fn visit_steps(write: &Mutation, visit: &mut dyn FnMut(&Mutation)) {
    if let Some(effects) = write.as_op::<Effects>() {
        effects.writes.iter().for_each(|step| visit(&step));
    } else if let Mutation::Transaction { steps, .. } = write {
        for step in steps.iter().filter_map(Statement::mutation) {
            visit_steps(step, visit);
        }
    } else {
        visit(write);
    }
}
