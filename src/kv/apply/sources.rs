//! Finds the keys on which the outcome of a write depends, so that no eviction for that write removes them.

use crate::kv::commands::generic::deletion::Delete;
use crate::kv::commands::generic::sort::{Sort, SortStore};
use crate::kv::commands::strings::MultiSet;
use crate::kv::{Condition, DbIndex, Mutation, Scope, SetAnswer, SetExpiry, Sources, Statement, Used, Write};

impl Write {
    /// Whether it stores what `SORT … GET` finds, whose size no estimate bounds.
    pub(crate) fn stores_unnamed_values(&self) -> bool {
        self.mutation()
            .parts()
            .any(|part| part.as_op().is_some_and(SortStore::has_get))
    }

    /// Of a script, only the keys that it declares are known.
    pub(crate) fn sources(&self) -> Sources<'_> {
        let (mut sources, mut db) = (Sources::default(), self.db);
        add_write(&mut sources, db, &self.mutation);
        for step in self.mutation.steps() {
            match step {
                Statement::Read(read) => {
                    let of_sort = read.as_op().into_iter().flat_map(Sort::uses_beyond_scope);
                    sources.add(db, read.scope().keys().map(Used::Key).chain(of_sort));
                }
                Statement::Write(write) => {
                    add_write(&mut sources, db, write);
                    db = write.selects().unwrap_or(db);
                }
            }
        }
        sources
    }
}

impl<'a> Sources<'a> {
    fn add(&mut self, db: DbIndex, uses: impl IntoIterator<Item = Used<'a>>) {
        for used in uses {
            match used {
                Used::Key(key) => self.keys.insert((db, key)),
                Used::Prefix(prefix) => self.prefixes.insert((db, prefix)),
            };
        }
    }
}

fn add_write<'a>(sources: &mut Sources<'a>, db: DbIndex, write: &'a Mutation) {
    match (write, write.scope()) {
        (Mutation::Set(set), _)
            if set.condition == Condition::Always
                && set.answer != SetAnswer::OldValue
                && set.expiry != SetExpiry::Keep => {}
        _ if write.is::<MultiSet>() || write.is::<Delete>() => {}
        (Mutation::Script(script), _) => sources.add(db, script.keys.iter().map(Used::Key)),
        (Mutation::Transaction { watched, .. }, _) => {
            for watch in watched {
                sources.add(watch.db, [Used::Key(&watch.key)]);
            }
        }
        (_, Scope::KeysAcross(from, to, other)) => {
            sources.add(db, [Used::Key(from)]);
            sources.add(other, [Used::Key(to)]);
        }
        (_, scope) => {
            let of_sort = write.as_op().into_iter().flat_map(SortStore::uses_beyond_scope);
            sources.add(db, scope.keys().map(Used::Key).chain(of_sort));
        }
    }
}
