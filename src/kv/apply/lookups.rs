//! Counts keyspace hits and misses as Redis does: one for each key that a command looks up in order to read it.
//!
//! A key of another type is a hit, and so is a collection without the requested element.

use bytes::Bytes;

use crate::kv::commands::generic::metadata::Revisions;
use crate::kv::commands::generic::sort::{Sort, SortStore};
use crate::kv::commands::hash_expiry::HashGetExpire;
use crate::kv::commands::streams::reading::StreamEnds;
use crate::kv::commands::strings::MultiGet;
use crate::kv::ops::flags::{ADDS_NO_DATA, CREATES_FIRST_KEY, CREATES_SECOND_KEY, RETURNS_OLD_VALUE};
use crate::kv::{Db, Lookups, Mutation, Read, Reply, SetAnswer, Statement};

/// The most keys that count for one command. One that names more runs in the background, and counting must be quick.
const KEYS_MAX: usize = 1 << 16;

impl Db<'_> {
    /// Call it before the command runs.
    #[inline]
    pub(in crate::kv) fn lookups_of(self, command: &Statement) -> Lookups {
        match command {
            Statement::Read(read) => self.lookups_of_read(read, None),
            Statement::Write(write) => self.lookups_of_write(write),
        }
    }

    /// The `reply`, if it is known, saves looking up a string again.
    pub(crate) fn lookups_of_read(self, read: &Read, reply: Option<&Reply>) -> Lookups {
        match (read, reply) {
            (Read::Get(_), Some(Reply::Value(_))) => Lookups::of(true),
            (_, Some(Reply::List(values))) if read.is::<MultiGet>() => {
                let pairs = read.scope().keys().zip(values);
                pairs
                    .map(|(key, value)| *value != Reply::Nil || self.get(key).is_some())
                    .collect()
            }
            _ if read.is::<Revisions>() || read.is::<StreamEnds>() => Lookups::default(),
            _ => match read.as_op::<Sort>() {
                Some(sort) => self.look_up([&sort.key]),
                None => self.look_up(read.scope().keys()),
            },
        }
    }

    /// A write reads the old value that it returns, or the sources of its result.
    #[inline]
    pub(in crate::kv) fn lookups_of_write(self, write: &Mutation) -> Lookups {
        match write {
            Mutation::Set(set) if set.answer == SetAnswer::OldValue => self.look_up([&set.key]),
            Mutation::Op(op) => match op.flags() {
                flags if flags & RETURNS_OLD_VALUE == RETURNS_OLD_VALUE => self.look_up(op.scope().keys()),
                _ if write.is::<HashGetExpire>() => self.look_up(op.scope().keys()),
                flags if flags & CREATES_FIRST_KEY != 0 => self.look_up(op.scope().keys().skip(1)),
                flags if flags & (CREATES_SECOND_KEY | ADDS_NO_DATA) == CREATES_SECOND_KEY => {
                    let of_sort = write.as_op::<SortStore>().map(|sort| &sort.key);
                    self.look_up(of_sort.or_else(|| op.scope().keys().next()))
                }
                _ => Lookups::default(),
            },
            _ => Lookups::default(),
        }
    }

    fn look_up<'k>(self, keys: impl IntoIterator<Item = &'k Bytes>) -> Lookups {
        keys.into_iter()
            .take(KEYS_MAX)
            .map(|key| self.get(key).is_some())
            .collect()
    }
}
