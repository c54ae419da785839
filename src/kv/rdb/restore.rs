//! Turns a payload into a value, or into the size that the value will have.

use bytes::Bytes;

use super::primitives::{BYTE_WORK, Reader};
use super::{Clock, Item, bad, encoding, ensure, opcode, read, trailer};
use crate::kv::types::batch::Batch;
use crate::kv::types::stream::{CONSUMER_BYTES, DELIVERY_BYTES, GROUP_BYTES, Group, STREAM_BYTES, Stream};
use crate::kv::types::value::Value;
use crate::kv::types::{Collection, ELEMENT_BYTES, ListBuilder, Table};
use crate::kv::{Budget, Code, Error, Score};

/// Redis rejects a payload with a later expiry, which Valkey can write. It is in the year 10889.
const FIELD_EXPIRY_MAX_MS: i64 = (1 << 48) - 1;

const EMPTY: &str = "the collection is empty";

/// Returns the size of the value for `max_memory`, without building it; for a stream, an upper bound. It pays as much
/// as [`restore`], and fails in the same way, except that it does not compare items with each other.
pub(in crate::kv) fn measure(payload: &[u8], budget: &mut Budget) -> Result<usize, Error> {
    let mut bytes = 0;
    read_payload(payload, trailer::open, budget, |item, budget| {
        item.pay(budget).map(|()| bytes += item.bytes())
    })?;
    Ok(bytes)
}

/// Fields whose expiry has passed are kept, and are then due. If the payload `is_measured`, its checksum is known to be
/// right.
pub(in crate::kv) fn restore(
    payload: &[u8],
    is_measured: bool,
    clock: Clock,
    budget: &mut Budget,
) -> Result<Value, Error> {
    let mut builder = ValueBuilder::default();
    let open: Opener = if is_measured {
        trailer::split
    } else {
        trailer::open
    };
    read_payload(payload, open, budget, |item, budget| {
        builder.add(item, clock, budget)
    })?;
    builder.take().ok_or_else(|| bad(EMPTY))
}

/// The size of a [series](super) of values.
#[derive(Default)]
pub(in crate::kv) struct SeriesSize {
    pub(in crate::kv) values: usize,
    /// A string has one.
    pub(in crate::kv) elements: u64,
    /// For `max_memory`.
    pub(in crate::kv) bytes: u64,
}

/// Like [`measure`], for a series.
pub(in crate::kv) fn measure_series(series: &[u8]) -> Result<SeriesSize, Error> {
    let (mut size, mut budget) = (SeriesSize::default(), Budget::unlimited());
    let reader = &mut Reader::plain(series, &mut budget);
    while !reader.is_empty() {
        read_next(reader, |item, _| {
            size.elements += 1;
            size.bytes += item.bytes() as u64;
            Ok(())
        })?;
        size.values += 1;
    }
    Ok(size)
}

/// Returns the values of a series with their expiries in Unix time. A string is a slice of the series. Of a repeated
/// field or member, the last counts.
pub(in crate::kv) fn restore_series(
    series: &Bytes,
    clock: Clock,
    budget: &mut Budget,
) -> Result<Vec<(Value, Option<i64>)>, Error> {
    let (mut values, mut builder) = (Vec::new(), ValueBuilder::default());
    let reader = &mut Reader::plain(series, budget);
    while !reader.is_empty() {
        let expiry = read_next(reader, |item, budget| {
            item.pay(budget)?;
            match item {
                Item::String(value) => builder.string = Some(series.slice_ref(value)),
                item => _ = builder.push(item, clock)?,
            }
            Ok(())
        })?;
        values.push((builder.take().ok_or_else(|| bad(EMPTY))?, expiry));
    }
    Ok(values)
}

/// Makes one value after another of their items.
#[derive(Default)]
pub(in crate::kv) struct ValueBuilder {
    string: Option<Bytes>,
    /// The first items of a collection.
    batch: Batch,
    /// Replaces the batch once that has rejected an item.
    collection: Option<Collection>,
    /// The same for a list.
    list: Option<ListBuilder>,
}

impl ValueBuilder {
    /// Fails for a repeated field or member.
    pub(in crate::kv) fn add(
        &mut self,
        item: &Item<'_>,
        clock: Clock,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        item.pay(budget)?;
        match item {
            Item::String(value) => self.string = Some(Bytes::copy_from_slice(value)),
            item => ensure(self.push(item, clock)?, "a member or field occurs twice")?,
        }
        Ok(())
    }

    /// Adds an item of a collection. Returns whether it is new.
    #[inline]
    fn push(&mut self, item: &Item<'_>, clock: Clock) -> Result<bool, Error> {
        if self.collection.is_none() && self.list.is_none() && !self.batch.push(item) {
            match self.batch.take().or_else(|| Collection::empty(item.kind())) {
                Some(Collection::List(first)) => {
                    let list = self.list.insert(ListBuilder::default());
                    first
                        .range(0..first.len())
                        .for_each(|element| list.push(&element));
                }
                other => self.collection = other,
            }
        }
        if let (Some(list), Item::ListElement(element)) = (&mut self.list, item) {
            list.push(element);
        }
        (self.collection.as_mut()).map_or(Ok(true), |collection| add(collection, item, clock))
    }

    /// Empties it. Returns `None` if it has had no item.
    pub(in crate::kv) fn take(&mut self) -> Option<Value> {
        let list = self.list.take().map(|list| Collection::List(list.finish()));
        let collection = list
            .or_else(|| self.collection.take())
            .or_else(|| self.batch.take());
        collection
            .map(Value::Collection)
            .or(self.string.take().map(Value::String))
    }
}

type Opener = fn(&[u8]) -> Option<(&[u8], u16)>;

fn read_payload(
    payload: &[u8],
    open: Opener,
    budget: &mut Budget,
    sink: impl FnMut(&Item<'_>, &mut Budget) -> Result<(), Error>,
) -> Result<(), Error> {
    budget.spend(payload.len() * BYTE_WORK)?;
    let wrong = || Error::new(Code::Err, "DUMP payload version or checksum are wrong");
    let opened = open(payload).filter(|(_, version)| trailer::logged(*version) == *version);
    let (body, version) = opened.ok_or_else(wrong)?;
    let reader = &mut Reader::new(body, budget);
    let type_byte = reader.byte()?;
    read_value(reader, type_byte, version, sink)?;
    ensure(reader.is_empty(), "bytes follow the value")
}

/// Reads the next value of a series, and returns its expiry.
fn read_next(
    reader: &mut Reader,
    sink: impl FnMut(&Item<'_>, &mut Budget) -> Result<(), Error>,
) -> Result<Option<i64>, Error> {
    use encoding::{HASH, LIST, SET, STRING, ZSET};
    let (expiry, type_byte) = match reader.byte()? {
        opcode::EXPIRY => (Some(reader.input.signed(8)?), reader.byte()?),
        type_byte => (None, type_byte),
    };
    let is_plain = matches!(type_byte, STRING | LIST | SET | HASH | ZSET);
    ensure(is_plain, "a value has no plain encoding")?;
    read_value(reader, type_byte, 0, sink).map(|()| expiry)
}

fn read_value(
    reader: &mut Reader,
    type_byte: u8,
    version: u16,
    mut sink: impl FnMut(&Item<'_>, &mut Budget) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut has_items = false;
    read::value(reader, type_byte, version, &mut |item, budget| {
        has_items = true;
        sink(&item, budget)
    })?;
    ensure(has_items, EMPTY)
}

impl Item<'_> {
    /// Also checks its length.
    #[inline]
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
    #[inline]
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

/// Returns whether the item is new.
fn add(collection: &mut Collection, item: &Item<'_>, clock: Clock) -> Result<bool, Error> {
    Ok(match (collection, item) {
        (Collection::Set(set), Item::SetMember(member)) => set.insert(member, &[]),
        (Collection::SortedSet(set), Item::ScoredMember(member, score)) => set.insert(member, *score),
        (Collection::Hash(hash), Item::Field(name, value, None)) => hash.insert(name, value),
        (Collection::Hash(hash), Item::Field(name, value, Some(unix_ms))) => {
            let at_ms = clock.log_ms(FIELD_EXPIRY_MAX_MS.min(*unix_ms));
            let is_new = hash.insert(name, value);
            hash.set_expiry(name, Some(at_ms.max(1)));
            is_new
        }
        (Collection::Stream(stream), _) => add_to_stream(stream, item, clock).map(|()| true)?,
        _ => return Err(bad("the value has several types")),
    })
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
