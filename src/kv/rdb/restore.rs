//! Turns a payload into a value, or into the size that the value will have.

use bytes::Bytes;

use super::primitives::{BYTE_WORK, Reader};
use super::{Clock, Item, bad, ensure, read, trailer};
use crate::kv::types::batch::Batch;
use crate::kv::types::stream::{CONSUMER_BYTES, DELIVERY_BYTES, GROUP_BYTES, Group, STREAM_BYTES, Stream};
use crate::kv::types::value::Value;
use crate::kv::types::{Collection, ELEMENT_BYTES, Table};
use crate::kv::{Budget, Code, Error, Score};

/// Redis rejects a payload with a later expiry, which Valkey can write. It is in the year 10889.
const FIELD_EXPIRY_MAX_MS: i64 = (1 << 48) - 1;

/// Returns the size of the value for `max_memory`, without building it; for a stream, an upper bound. It pays as much
/// as [`restore`], and fails in the same way, except that it does not compare items with each other.
pub(in crate::kv) fn measure(payload: &[u8], budget: &mut Budget) -> Result<usize, Error> {
    let mut bytes = 0;
    read_payload(payload, budget, |item, budget| {
        item.pay(budget).map(|()| bytes += item.bytes())
    })?;
    Ok(bytes)
}

/// Fields whose expiry has passed are kept, and are then due.
pub(in crate::kv) fn restore(payload: &[u8], clock: Clock, budget: &mut Budget) -> Result<Value, Error> {
    let (mut string, mut collection, mut batch) = (Bytes::new(), None, Batch::default());
    read_payload(payload, budget, |item, budget| {
        item.pay(budget)?;
        if let Item::String(value) = item {
            string = Bytes::copy_from_slice(value);
        } else if collection.is_none() && !batch.push(item) {
            collection = batch.take().or_else(|| Collection::empty(item.kind()));
        }
        collection
            .as_mut()
            .map_or(Ok(()), |collection| add(collection, item, clock))
    })?;
    Ok(match collection.or_else(|| batch.take()) {
        Some(collection) => Value::Collection(collection),
        None => Value::String(string),
    })
}

/// Adds an item of a file to the value of the items before it. Only each item's length is limited.
pub(in crate::kv) fn extend(value: &mut Option<Value>, item: Item<'_>, clock: Clock) -> Result<(), Error> {
    item.pay(&mut Budget::unlimited())?;
    if value.is_none() {
        *value = Collection::empty(item.kind()).map(Value::Collection);
    }
    match (&mut *value, item) {
        (None, Item::String(string)) => *value = Some(Value::String(Box::<[u8]>::from(string).into())),
        (Some(Value::Collection(collection)), item) => add(collection, &item, clock)?,
        _ => return Err(bad("the value has several types")),
    }
    Ok(())
}

fn read_payload(
    payload: &[u8],
    budget: &mut Budget,
    mut sink: impl FnMut(&Item<'_>, &mut Budget) -> Result<(), Error>,
) -> Result<(), Error> {
    budget.spend(payload.len() * BYTE_WORK)?;
    let wrong = || Error::new(Code::Err, "DUMP payload version or checksum are wrong");
    let opened = trailer::open(payload).filter(|(_, version)| trailer::logged(*version) == *version);
    let (body, version) = opened.ok_or_else(wrong)?;
    let (reader, mut has_items) = (&mut Reader::new(body, budget), false);
    let type_byte = reader.byte()?;
    read::value(reader, type_byte, version, &mut |item, budget| {
        has_items = true;
        sink(&item, budget)
    })?;
    ensure(has_items, "the collection is empty")?;
    ensure(reader.is_empty(), "bytes follow the value")
}

impl Item<'_> {
    /// Also checks its length.
    fn pay(&self, budget: &mut Budget) -> Result<(), Error> {
        match self {
            Item::String(name)
            | Item::ListElement(name)
            | Item::SetMember(name)
            | Item::ScoredMember(name, _) => budget.insert(name, &[]),
            Item::Field(name, value, None) => budget.insert(name, value),
            Item::Field(name, value, Some(_)) => {
                // The expiry has two indexes.
                (0..2).try_for_each(|_| budget.lookup(name))?;
                budget.insert(name, value)
            }
            Item::Entry(_, fields) => fields
                .iter()
                .try_for_each(|(name, value)| budget.insert(name, value)),
            Item::Counters(_) | Item::Producers => Ok(()),
            Item::Group(name, ..) | Item::UncountedGroup(name, _) => budget.insert(name, &[]),
            Item::Consumer(group, name, ..) | Item::Pending(group, name, ..) => {
                budget.lookups(1).and(budget.spend(group.len() + name.len()))
            }
        }
    }

    /// What it adds to the size of the value.
    fn bytes(&self) -> usize {
        match self {
            Item::String(value) => value.len(),
            Item::ListElement(element) | Item::SetMember(element) => ELEMENT_BYTES + element.len(),
            Item::ScoredMember(member, _) => ELEMENT_BYTES + member.len() + Score::BYTES,
            Item::Field(name, value, expiry) => {
                ELEMENT_BYTES + name.len() + value.len() + expiry.map_or(0, |_| Table::expiry_bytes(name))
            }
            Item::Entry(_, fields) => {
                let encoded = |string: &[u8]| string.len() + 1 + (string.len() / 128).min(3);
                let bytes: usize = fields
                    .iter()
                    .map(|(name, value)| encoded(name) + encoded(value))
                    .sum();
                // Its ID and length, and its share of a node, which two long entries or a hundred short ones fill.
                32 + bytes + bytes / 16
            }
            // With the last node, which need not be full.
            Item::Counters(_) => STREAM_BYTES + 128,
            Item::Group(name, ..) | Item::UncountedGroup(name, _) => GROUP_BYTES + name.len(),
            Item::Consumer(_, name, ..) => CONSUMER_BYTES + name.len(),
            Item::Pending(..) => DELIVERY_BYTES,
            Item::Producers => 0,
        }
    }
}

fn add(collection: &mut Collection, item: &Item<'_>, clock: Clock) -> Result<(), Error> {
    let is_new = match (collection, item) {
        (Collection::List(list), Item::ListElement(element)) => {
            let end = list.len();
            list.insert(end, element);
            true
        }
        (Collection::Set(set), Item::SetMember(member)) => set.insert(member, &[]),
        (Collection::SortedSet(set), Item::ScoredMember(member, score)) => set.insert(member, *score),
        (Collection::Hash(hash), Item::Field(name, value, None)) => hash.insert(name, value),
        (Collection::Hash(hash), Item::Field(name, value, Some(unix_ms))) => {
            let at_ms = clock.log_ms(FIELD_EXPIRY_MAX_MS.min(*unix_ms));
            let is_new = hash.insert(name, value);
            hash.set_expiry(name, Some(at_ms.max(1)));
            is_new
        }
        (Collection::Stream(stream), _) => return add_to_stream(stream, item, clock),
        _ => return Err(bad("the value has several types")),
    };
    ensure(is_new, "a member or field occurs twice")
}

fn add_to_stream(stream: &mut Stream, item: &Item<'_>, clock: Clock) -> Result<(), Error> {
    let is_new = match *item {
        Item::Entry(id, ref fields) => {
            return ensure(stream.append(id, fields), "an entry is out of order or too large");
        }
        Item::Counters(counters) => {
            return ensure(stream.set_counters(counters), "an entry is above the last ID");
        }
        Item::Group(ref name, last_id, entries_read) => {
            Some(stream.put_group(name, Group::new(last_id, entries_read)))
        }
        Item::UncountedGroup(ref name, last_id) => {
            let group = Group::new(last_id, stream.estimate_read(last_id));
            Some(stream.put_group(name, group))
        }
        Item::Consumer(ref group, ref name, seen, active) => stream.edit_group(group, |group| {
            group.put_consumer(name, clock.log_ms(seen), active.map(|time| clock.log_ms(time)))
        }),
        Item::Pending(ref group, ref consumer, id, (time, count)) => stream.edit_group(group, |group| {
            group.assign(id, consumer, clock.log_ms(time), count)
        }),
        Item::Producers => return Ok(()),
        _ => None,
    };
    ensure(is_new == Some(true), "a group or consumer occurs twice")
}
