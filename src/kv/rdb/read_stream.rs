//! Reads a stream. Numbers outside the listpacks are lengths, unless they have a type.
//!
//! ```text
//! stream     nodes │ length │ last ID │ first ID² │ highest deleted ID² │ entries added² │ groups │ producers⁴
//! node       base ID as a string │ listpack: live │ deleted │ count │ names… │ 0 │ entry…
//! entry      flags │ ID minus the base ID │ values…, or count and fields… │ number of its elements
//! group      name │ last ID │ entries read² │ (ID u128 │ time i64 │ deliveries)… │ consumers │ released IDs⁵
//! consumer   name │ seen time i64 │ active time³ i64 │ IDs u128
//! ```
//!
//! A superscript is the format that added the part.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::packed::{Container, Element, Packed};
use super::primitives::{Input, Reader, Source};
use super::read::counted;
use super::{Item, Sink, bad, encoding, ensure};
use crate::kv::Error;
use crate::kv::types::stream::{Counters, GROUP_NAME_MAX_BYTES, StreamId};

const DELETED: i64 = 1;
pub(super) const SAME_NAMES: i64 = 2;

/// As many as one request can have.
const FIELDS_MAX: i64 = 1 << 19;

/// The work of passing an element, which may belong to a deleted entry.
const ELEMENT_WORK: usize = 64;

pub(super) fn stream(reader: &mut Reader, type_byte: u8, sink: Sink<'_>) -> Result<(), Error> {
    let mut len = 0;
    counted(reader, |reader| node(reader, sink).map(|entries| len += entries))?;
    ensure(reader.length()? == len, "wrong length of a stream")?;
    let mut counters = Counters {
        last_id: id(reader)?,
        max_deleted_id: StreamId::ZERO,
        entries_added: len,
    };
    if type_byte >= encoding::STREAM_2 {
        let _first_id = id(reader)?;
        (counters.max_deleted_id, counters.entries_added) = (id(reader)?, reader.length()?);
    }
    sink(Item::Counters(counters), reader.budget)?;
    counted(reader, |reader| group(reader, type_byte, sink))?;
    if type_byte >= encoding::STREAM_4 && skip_producers(reader)? {
        sink(Item::Producers, reader.budget)?;
    }
    Ok(())
}

/// Returns the number of its entries.
fn node(reader: &mut Reader, sink: Sink<'_>) -> Result<u64, Error> {
    let (base, bytes) = (reader.string()?, reader.string()?);
    ensure(base.len() == size_of::<u128>(), "invalid ID of a stream node")?;
    let (base, packed) = (
        raw_id(&mut Source::Payload(Input(&base)))?,
        &mut Packed::new(Container::Listpack, &bytes)?,
    );
    let (live, _deleted, count) = (packed.integer()?, packed.integer()?, packed.integer()?);
    let names = elements(packed, count, 1, reader)?;
    ensure(packed.integer()? == 0, "invalid stream node")?;
    let mut len = 0;
    while packed.has_next()? {
        let flags = packed.integer()?;
        let id = StreamId::new(
            base.ms.wrapping_add_signed(packed.integer()?),
            base.seq.wrapping_add_signed(packed.integer()?),
        );
        let has_names = flags & SAME_NAMES == 0;
        let count = if has_names { packed.integer()? } else { count };
        let own = elements(packed, count, 1 + usize::from(has_names), reader)?;
        packed.integer()?;
        if flags & DELETED == 0 {
            let mut own = own.into_iter().map(Element::text);
            let fields: Vec<_> = match has_names {
                true => std::iter::from_fn(|| own.next().zip(own.next())).collect(),
                false => names.iter().copied().map(Element::text).zip(own).collect(),
            };
            sink(Item::Entry(id, fields), reader.budget)?;
            len += 1;
        }
    }
    ensure(u64::try_from(live) == Ok(len), "wrong length of a stream node").map(|()| len)
}

/// Reads `width` elements for each of `count` fields.
fn elements<'a>(
    packed: &mut Packed<'a>,
    count: i64,
    width: usize,
    reader: &mut Reader,
) -> Result<Vec<Element<'a>>, Error> {
    ensure((1..=FIELDS_MAX).contains(&count), "invalid number of fields")?;
    let count = count as usize * width;
    reader.budget.spend(count * ELEMENT_WORK)?;
    (0..count).map(|_| packed.element()).collect()
}

fn group(reader: &mut Reader, type_byte: u8, sink: Sink<'_>) -> Result<(), Error> {
    let (group, last_id) = (name(reader)?, id(reader)?);
    let item = if type_byte >= encoding::STREAM_2 {
        let entries_read = Some(reader.length()?).filter(|read| read.cast_signed() >= 0);
        Item::Group(Cow::from(&group), last_id, entries_read)
    } else {
        Item::UncountedGroup(Cow::from(&group), last_id)
    };
    sink(item, reader.budget)?;
    let mut unowned = BTreeMap::new();
    counted(reader, |reader| {
        reader.budget.lookups(1)?;
        let (id, time, count) = (
            raw_id(&mut reader.input)?,
            reader.input.signed(8)?,
            reader.length()?,
        );
        ensure(
            unowned.insert(id, (time, count)).is_none(),
            "an entry is pending twice",
        )
    })?;
    let mut assign = |reader: &mut Reader, consumer: &[u8], sink: Sink<'_>| {
        let id = raw_id(&mut reader.input)?;
        let delivery = unowned
            .remove(&id)
            .ok_or_else(|| bad("a consumer has an unknown pending entry"))?;
        let item = Item::Pending(Cow::from(&group), consumer.into(), id, delivery);
        sink(item, reader.budget)
    };
    let mut has_nameless = false;
    counted(reader, |reader| {
        let (consumer, seen) = (name(reader)?, reader.input.signed(8)?);
        let active = if type_byte >= encoding::STREAM_3 {
            reader.input.signed(8)?
        } else {
            seen
        };
        has_nameless |= consumer.is_empty();
        let active = (active >= 0).then_some(active);
        let item = Item::Consumer(Cow::from(&group), Cow::from(&consumer), seen, active);
        sink(item, reader.budget)?;
        counted(reader, |reader| assign(reader, &consumer, sink))
    })?;
    if type_byte >= encoding::STREAM_5 {
        // Redis shows the entries that `XNACK` has released with an empty owner. Here that is a consumer.
        counted(reader, |reader| {
            if !std::mem::replace(&mut has_nameless, true) {
                let item = Item::Consumer(Cow::from(&group), Cow::default(), 0, None);
                sink(item, reader.budget)?;
            }
            assign(reader, b"", sink)
        })?;
    }
    ensure(unowned.is_empty(), "a pending entry has no consumer")
}

/// Skips the state of `XADD … IDMP`, which no command here uses: two settings, the producers and two counters.
/// Returns whether there was a producer.
fn skip_producers(reader: &mut Reader) -> Result<bool, Error> {
    let mut has_producers = false;
    let skip_two_numbers = |reader: &mut Reader| reader.length().and(reader.length()).map(drop);
    skip_two_numbers(reader)?;
    counted(reader, |reader| {
        has_producers = true;
        reader.string()?;
        counted(reader, |reader| reader.string().and(skip_two_numbers(reader)))
    })?;
    skip_two_numbers(reader).map(|()| has_producers)
}

fn name(reader: &mut Reader) -> Result<Vec<u8>, Error> {
    let name = reader.string()?;
    ensure(
        name.len() <= GROUP_NAME_MAX_BYTES,
        "a group or consumer has too long a name",
    )?;
    Ok(name.into_owned())
}

fn id(reader: &mut Reader) -> Result<StreamId, Error> {
    Ok(StreamId::new(reader.length()?, reader.length()?))
}

fn raw_id(input: &mut Source<'_>) -> Result<StreamId, Error> {
    let (ms, seq) = (input.array()?, input.array()?);
    Ok(StreamId::new(u64::from_be_bytes(ms), u64::from_be_bytes(seq)))
}
