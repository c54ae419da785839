//! Typed access to the collections in a database. As in Redis, an absent key and an empty collection are the same.

use std::sync::LazyLock;

use crate::kv::codec::Item;
use crate::kv::commands::prelude::*;
use crate::kv::types::stream::Stream;
use crate::kv::types::value::Value;
use crate::kv::types::{Collection, ELEMENT_BYTES, List, SortedSet, Table};

/// Selects a variant of [`Collection`].
pub(in crate::kv::commands) trait Family {
    type Data: Default + 'static;
    const EVENTS: EventClass;

    fn empty() -> &'static Self::Data;
    fn wrap(data: Self::Data) -> Collection;
    fn get(collection: &Collection) -> Option<&Self::Data>;
    fn get_mut(collection: &mut Collection) -> Option<&mut Self::Data>;
}

macro_rules! family {
    ($name:ident, $variant:ident, $data:ty) => {
        pub(in crate::kv::commands) struct $name;

        impl Family for $name {
            type Data = $data;
            const EVENTS: EventClass = EventClass::$variant;

            fn empty() -> &'static $data {
                static EMPTY: LazyLock<$data> = LazyLock::new(Default::default);
                &EMPTY
            }

            fn wrap(data: $data) -> Collection {
                Collection::$variant(data.into())
            }

            fn get(collection: &Collection) -> Option<&$data> {
                if let Collection::$variant(data) = collection {
                    Some(data)
                } else {
                    None
                }
            }

            fn get_mut(collection: &mut Collection) -> Option<&mut $data> {
                if let Collection::$variant(data) = collection {
                    Some(data)
                } else {
                    None
                }
            }
        }
    };
}

family!(Hashes, Hash, Table);
family!(Lists, List, List);
family!(Sets, Set, Table);
family!(SortedSets, SortedSet, SortedSet);
family!(Streams, Stream, Stream);

impl<'a> Db<'a> {
    /// The [`WriteOp::reach_in`] of removing this many elements of a key. They may hold nearly all of its bytes.
    pub(in crate::kv) fn removal_reach(self, key: &[u8], elements: usize) -> u64 {
        const BYTES_PER_ELEMENT: usize = 2048;
        (elements + self.size(key) / BYTES_PER_ELEMENT) as u64
    }

    pub(in crate::kv::commands) fn any_collection(self, key: &[u8]) -> Result<Option<&'a Collection>, Error> {
        self.get(key)
            .map(|record| record.collection().ok_or_else(wrong_type))
            .transpose()
    }

    pub(in crate::kv::commands) fn collection<F: Family>(self, key: &[u8]) -> Result<&'a F::Data, Error> {
        self.any_collection(key)?
            .map_or(Some(F::empty()), F::get)
            .ok_or_else(wrong_type)
    }
}

impl DbMut<'_> {
    pub(in crate::kv::commands) fn collection<F: Family>(&self, key: &[u8]) -> Result<&F::Data, Error> {
        self.read().collection::<F>(key)
    }

    /// Edits a collection whose type the caller has checked, creating or deleting its key as needed. Returns the result
    /// of `edit`, its number of changes. Without changes, there is no new revision and no notification.
    pub(in crate::kv::commands) fn edit<F: Family>(
        &mut self,
        key: &[u8],
        event: &'static str,
        edit: impl FnOnce(&mut F::Data) -> usize,
    ) -> usize {
        if self.get(key).is_none() {
            let mut data = F::Data::default();
            let changes = edit(&mut data);
            self.replace::<F>(key, event, F::wrap(data));
            return changes;
        }
        let edit = |collection: &mut Collection| F::get_mut(collection).map_or(0, edit);
        let (changes, is_removed) = self.edit_collection(key, edit).unwrap_or_default();
        if changes > 0 {
            self.notify(F::EVENTS, event, key);
        }
        if is_removed {
            self.notify(EventClass::Generic, "del", key);
        }
        changes
    }

    /// Removes all elements of a collection whose type the caller has checked, in O(1).
    pub(in crate::kv::commands) fn clear<F: Family>(&mut self, key: &[u8], event: &'static str) {
        if self.get_for_write(key).is_some() {
            self.remove(key);
            self.notify(F::EVENTS, event, key);
            self.notify(EventClass::Generic, "del", key);
        }
    }

    /// Stores the result of a `…STORE` command, and replies with its number of elements.
    pub(in crate::kv::commands) fn put_result<F: Family>(
        &mut self,
        key: &[u8],
        event: &'static str,
        data: F::Data,
        budget: &Budget,
    ) -> Result<Reply, Error> {
        let collection = F::wrap(data);
        if collection.len() > 0 {
            budget.check_memory(self.read(), key, collection.bytes())?;
        }
        Ok(integer(self.replace::<F>(key, event, collection)))
    }

    /// Overwrites a key of any type, dropping its expiry and lease. Returns the number of elements.
    fn replace<F: Family>(&mut self, key: &[u8], event: &'static str, collection: Collection) -> usize {
        let (len, exists) = (collection.len(), self.get_for_write(key).is_some());
        if len > 0 {
            self.put_value(key, Value::Collection(collection), Lifetime::default());
            self.notify(F::EVENTS, event, key);
        } else if exists {
            self.remove(key);
            self.notify(EventClass::Generic, "del", key);
        }
        len
    }
}

/// The cost of adding elements with these lengths to a key.
pub(in crate::kv::commands) fn growth(key: &[u8], lengths: impl IntoIterator<Item = usize>) -> Cost {
    let elements: usize = lengths.into_iter().map(|length| length + ELEMENT_BYTES).sum();
    Cost::new(key.len() + elements, 0)
}

/// The same for items, each of which stores `fixed_bytes` besides its strings.
pub(in crate::kv::commands) fn growth_by(key: &[u8], items: &Items<impl Item>, fixed_bytes: usize) -> Cost {
    Cost::new(
        key.len() + items.string_bytes() + items.len() * (fixed_bytes + ELEMENT_BYTES),
        0,
    )
}
