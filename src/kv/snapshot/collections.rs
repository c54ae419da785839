//! Restores a collection, whose elements follow its record and may span any number of chunks.

use bytes::Bytes;

use super::listing::Listing;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::keyspace::Lifetime;
use crate::kv::types::batch::Batch;
use crate::kv::types::{Collection, ValueType};
use crate::kv::{DbMut, Store};

/// A collection that still lacks elements.
#[derive(Debug)]
pub(super) struct PartialCollection {
    key: Bytes,
    revision: u64,
    lifetime: Lifetime,
    collection: Collection,
    /// Holds the first elements, while `collection` is still empty.
    batch: Batch,
    missing: u64,
}

impl PartialCollection {
    /// Reads the number of a record's elements, unless its type byte is that of a string.
    pub(super) fn read(
        reader: &mut Reader,
        type_byte: u8,
        key: &[u8],
        revision: u64,
        lifetime: Lifetime,
    ) -> Result<Option<Self>, Malformed> {
        let kind = ValueType::ALL.get(usize::from(type_byte));
        let Some(collection) =
            Collection::empty(*kind.ok_or_else(|| reader.malformed("unknown value type"))?)
        else {
            return Ok(None);
        };
        let (key, missing) = (Bytes::copy_from_slice(key), reader.number()?);
        if missing == 0 {
            return Err(reader.malformed("empty collection"));
        }
        Ok(Some(PartialCollection {
            key,
            revision,
            lifetime,
            collection,
            batch: Batch::default(),
            missing,
        }))
    }

    pub(super) fn kind(&self) -> ValueType {
        self.collection.kind()
    }

    /// Like [`PartialCollection::push`], but passes the element on instead of storing it.
    pub(super) fn list(
        mut self,
        element: Bytes,
        listing: &mut Listing,
        store: &Store,
        reader: &Reader,
    ) -> Result<Option<Self>, Malformed> {
        listing
            .push(store, element)
            .ok_or_else(|| reader.malformed("invalid element"))?;
        self.missing -= 1;
        if self.missing > 0 {
            return Ok(Some(self));
        }
        listing.end();
        Ok(None)
    }

    /// Adds an element. After the last one, moves the collection into `db` and returns `None`.
    pub(super) fn push(
        mut self,
        element: &[u8],
        db: &mut DbMut<'_>,
        reader: &Reader,
    ) -> Result<Option<Self>, Malformed> {
        let is_batched =
            self.collection.len() == 0 && self.batch.push_encoded(self.collection.kind(), element);
        if (!is_batched || self.missing == 1)
            && let Some(collection) = self.batch.take()
        {
            self.collection = collection;
        }
        if !is_batched && !self.collection.push_encoded(element) {
            return Err(reader.malformed("invalid or duplicate element"));
        }
        self.missing -= 1;
        if self.missing > 0 {
            return Ok(Some(self));
        }
        db.restore_collection(&self.key, self.collection, self.revision, self.lifetime);
        Ok(None)
    }
}
