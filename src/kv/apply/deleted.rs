//! Finds the keys that the bulk deletions in one entry removed, for `raftline undo`. No node runs this.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::scripts::effects::Effects;
use crate::kv::{DbIndex, LogEntry, Malformed, Mutation, Scope, Statement, Store, View, Write};

/// The states around an entry, and what its bulk deletions named. Other commands of a transaction or script do not
/// count, even if they delete keys.
pub(crate) struct Deleted {
    before: Store,
    after: Store,
    /// By the database that held the keys before the entry.
    selections: BTreeMap<DbIndex, Selection>,
}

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
    /// Applies the next entry. Returns `None` if it deletes nothing in bulk.
    pub(crate) fn by(before: Store, entry: Bytes) -> Result<Option<Deleted>, Malformed> {
        let (time_ms, entry) = LogEntry::decode(entry)?;
        let mut after = before.clone();
        after.apply_entry(before.applied() + 1, time_ms, &entry);
        let deletion = after.take_garbage().and_then(|garbage| garbage.bulk_deletion());
        Ok(deletion.and(entry.write()).map(|write| Deleted {
            selections: selections(&before, write),
            before,
            after,
        }))
    }

    /// The state before the entry.
    pub(crate) fn before(&self) -> View {
        self.before.view()
    }

    /// The database from which a key of [`Deleted::before`] was deleted, if it was.
    pub(crate) fn database_of(&self, db: DbIndex, key: &[u8]) -> Option<DbIndex> {
        let selection = self.selections.get(&db)?;
        let db = selection.db.filter(|_| selection.contains(key))?;
        // `LIMIT` leaves keys as they were. One that the entry has written again was deleted before that.
        let revision = self.after.db(db).revision(key);
        (revision == 0 || revision == self.after.applied()).then_some(db)
    }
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
