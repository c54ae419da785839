//! Turns a payload into a value, or into the size that the value will have.

use bytes::Bytes;
use triomphe::Arc;

use super::primitives::{BYTE_WORK, Reader};
use super::{Item, Sink, bad, ensure, read, trailer};
use crate::kv::types::value::{Structured, Value};
use crate::kv::types::{Collection, ELEMENT_BYTES};
use crate::kv::{Budget, Code, Error, Score, ValueType};

/// Returns the size of the value for `max_memory`, without building it. It pays as much as [`restore`], and fails in
/// the same way, except that it notices no duplicates.
pub(in crate::kv) fn measure(payload: &[u8], budget: &mut Budget) -> Result<usize, Error> {
    let mut bytes = 0;
    read_payload(payload, budget, &mut |item, budget| {
        item.pay(budget).map(|()| bytes += item.bytes())
    })?;
    Ok(bytes)
}

pub(in crate::kv) fn restore(payload: &[u8], budget: &mut Budget) -> Result<Value, Error> {
    let (mut string, mut collection) = (Bytes::new(), None);
    read_payload(payload, budget, &mut |item, budget| {
        item.pay(budget)?;
        if let Item::String(value) = item {
            string = Bytes::copy_from_slice(value);
        } else if collection.is_none() {
            collection = Collection::empty(item.kind());
        }
        collection
            .as_mut()
            .map_or(Ok(()), |collection| add(collection, &item))
    })?;
    Ok(match collection {
        Some(collection) => Value::Structured(Structured::Collection(Arc::new(collection))),
        None => Value::String(string),
    })
}

fn read_payload(payload: &[u8], budget: &mut Budget, sink: Sink<'_>) -> Result<(), Error> {
    budget.spend(payload.len() * BYTE_WORK)?;
    let wrong = || Error::new(Code::Err, "DUMP payload version or checksum are wrong");
    let (body, version) = trailer::open(payload).ok_or_else(wrong)?;
    let (reader, mut has_items) = (&mut Reader::new(body, budget), false);
    let type_byte = reader.byte()?;
    read::value(reader, type_byte, version, &mut |item, budget| {
        has_items = true;
        sink(item, budget)
    })?;
    ensure(has_items, "the collection is empty")?;
    ensure(reader.is_empty(), "bytes follow the value")
}

impl Item<'_> {
    fn kind(&self) -> ValueType {
        match self {
            Item::String(_) => ValueType::String,
            Item::ListElement(_) => ValueType::List,
            Item::SetMember(_) => ValueType::Set,
            Item::ScoredMember(..) => ValueType::SortedSet,
            Item::Field(..) => ValueType::Hash,
        }
    }

    /// Also checks its length.
    fn pay(&self, budget: &mut Budget) -> Result<(), Error> {
        match *self {
            Item::String(name)
            | Item::ListElement(name)
            | Item::SetMember(name)
            | Item::ScoredMember(name, _) => budget.insert(name, &[]),
            Item::Field(name, value, _) => budget.insert(name, value),
        }
    }

    /// What it adds to the size of the value.
    fn bytes(&self) -> usize {
        match *self {
            Item::String(value) => value.len(),
            Item::ListElement(element) | Item::SetMember(element) => ELEMENT_BYTES + element.len(),
            Item::ScoredMember(member, _) => ELEMENT_BYTES + member.len() + Score::BYTES,
            Item::Field(name, value, _) => ELEMENT_BYTES + name.len() + value.len(),
        }
    }
}

fn add(collection: &mut Collection, item: &Item<'_>) -> Result<(), Error> {
    let is_new = match (collection, item) {
        (Collection::List(list), Item::ListElement(element)) => {
            let end = list.len();
            list.insert(end, element);
            true
        }
        (Collection::Set(set), Item::SetMember(member)) => set.insert(member, &[]),
        (Collection::SortedSet(set), Item::ScoredMember(member, score)) => set.insert(member, *score),
        (Collection::Hash(hash), Item::Field(name, value, None)) => hash.insert(name, value),
        (_, Item::Field(.., Some(_))) => return Err(bad("hash fields with a TTL are not supported")),
        _ => return Err(bad("the value has several types")),
    };
    ensure(is_new, "a member or field occurs twice")
}
