//! Reads a value in any encoding as a series of items, holding one container at a time.

use super::packed::{Container, Element, Packed};
use super::primitives::Reader;
use super::read_stream::stream;
use super::trailer::VALKEY_VERSION;
use super::{Item, Sink, bad, encoding, ensure};
use crate::kv::{Error, Score};

/// Reads the value that follows a type byte. Duplicates and empty collections are left to the sink.
pub(super) fn value(reader: &mut Reader, type_byte: u8, version: u16, sink: Sink<'_>) -> Result<(), Error> {
    use Container::{Intset, Listpack, Ziplist};
    let is_valkey = version >= VALKEY_VERSION;
    match type_byte {
        encoding::STRING => sink(Item::String(reader.string()?), reader.budget),
        encoding::LIST => counted(reader, |r| sink(Item::ListElement(r.string()?), r.budget)),
        encoding::LIST_ZIPLIST => packed_list(reader, Ziplist, sink),
        encoding::LIST_QUICKLIST => counted(reader, |r| packed_list(r, Ziplist, sink)),
        encoding::LIST_QUICKLIST_2 => counted(reader, |r| quicklist_node(r, sink)),
        encoding::SET => counted(reader, |r| sink(Item::SetMember(r.string()?), r.budget)),
        encoding::SET_INTSET => packed_set(reader, Intset, sink),
        encoding::SET_LISTPACK => packed_set(reader, Listpack, sink),
        encoding::ZSET_TEXT_SCORES => sorted_set(reader, text_score, sink),
        encoding::ZSET => sorted_set(reader, binary_score, sink),
        encoding::ZSET_ZIPLIST => packed_sorted_set(reader, Ziplist, sink),
        encoding::ZSET_LISTPACK => packed_sorted_set(reader, Listpack, sink),
        encoding::HASH => counted(reader, |r| {
            sink(Item::Field(r.string()?, r.string()?, None), r.budget)
        }),
        encoding::HASH_ZIPLIST => packed_hash(reader, Ziplist, sink),
        encoding::HASH_LISTPACK => packed_hash(reader, Listpack, sink),
        encoding::VALKEY_HASH_EXPIRIES if is_valkey => valkey_hash_with_expiries(reader, sink),
        encoding::HASH_EXPIRIES if !is_valkey => hash_with_expiries(reader, sink),
        encoding::HASH_LISTPACK_EXPIRIES if !is_valkey => packed_hash_with_expiries(reader, sink),
        encoding::STREAM | encoding::STREAM_2 | encoding::STREAM_3 => stream(reader, type_byte, sink),
        encoding::STREAM_4 | encoding::STREAM_5 if !is_valkey => stream(reader, type_byte, sink),
        encoding::MODULE_PRERELEASE | encoding::MODULE => Err(bad("values of modules are not supported")),
        _ => Err(bad(&format!("RDB type {type_byte} is not supported"))),
    }
}

/// Reads a count, and that many parts. Each part takes input, so a false count soon ends in an error.
pub(super) fn counted<'a, 'b>(
    reader: &mut Reader<'a, 'b>,
    mut part: impl FnMut(&mut Reader<'a, 'b>) -> Result<(), Error>,
) -> Result<(), Error> {
    (0..reader.length()?).try_for_each(|_| part(reader))
}

/// Reads a container, and parts from it until it ends.
fn packed(
    reader: &mut Reader,
    container: Container,
    mut part: impl FnMut(&mut Packed<'_>, &mut Reader) -> Result<(), Error>,
) -> Result<(), Error> {
    let bytes = reader.string()?;
    let mut elements = Packed::new(container, &bytes)?;
    while elements.has_next()? {
        part(&mut elements, reader)?;
    }
    Ok(())
}

fn packed_list(reader: &mut Reader, container: Container, sink: Sink<'_>) -> Result<(), Error> {
    packed(reader, container, |elements, reader| {
        sink(Item::ListElement(elements.text()?), reader.budget)
    })
}

fn quicklist_node(reader: &mut Reader, sink: Sink<'_>) -> Result<(), Error> {
    const PLAIN: u64 = 1;
    const PACKED: u64 = 2;
    match reader.length()? {
        PLAIN => sink(Item::ListElement(reader.string()?), reader.budget),
        PACKED => packed_list(reader, Container::Listpack, sink),
        _ => Err(bad("invalid quicklist node")),
    }
}

fn packed_set(reader: &mut Reader, container: Container, sink: Sink<'_>) -> Result<(), Error> {
    packed(reader, container, |elements, reader| {
        sink(Item::SetMember(elements.text()?), reader.budget)
    })
}

fn sorted_set(
    reader: &mut Reader,
    score: fn(&mut Reader) -> Result<Option<Score>, Error>,
    sink: Sink<'_>,
) -> Result<(), Error> {
    counted(reader, |reader| {
        let (member, score) = (reader.string()?, score(reader)?.ok_or_else(not_a_number)?);
        sink(Item::ScoredMember(member, score), reader.budget)
    })
}

fn binary_score(reader: &mut Reader) -> Result<Option<Score>, Error> {
    Ok(Score::new(f64::from_le_bytes(reader.input.array()?)))
}

fn text_score(reader: &mut Reader) -> Result<Option<Score>, Error> {
    Ok(match reader.byte()? {
        253 => None,
        254 => Score::new(f64::INFINITY),
        255 => Score::new(f64::NEG_INFINITY),
        length => Score::parse(&reader.input.take(length.into())?),
    })
}

fn packed_sorted_set(reader: &mut Reader, container: Container, sink: Sink<'_>) -> Result<(), Error> {
    packed(reader, container, |elements, reader| {
        let member = elements.text()?;
        let score = match elements.element()? {
            Element::Integer(number) => Score::new(number as f64),
            Element::String(text) => Score::parse(text),
        };
        let score = score.ok_or_else(not_a_number)?;
        sink(Item::ScoredMember(member, score), reader.budget)
    })
}

fn not_a_number() -> Error {
    bad("a score is not a number")
}

fn packed_hash(reader: &mut Reader, container: Container, sink: Sink<'_>) -> Result<(), Error> {
    packed(reader, container, |elements, reader| {
        let (name, value) = (elements.text()?, elements.text()?);
        sink(Item::Field(name, value, None), reader.budget)
    })
}

/// Each field is preceded by 0, or by 1 more than its expiry's distance from the earliest one.
fn hash_with_expiries(reader: &mut Reader, sink: Sink<'_>) -> Result<(), Error> {
    let earliest = reader.input.signed(8)?;
    counted(reader, |reader| {
        let distance = reader.length()?.checked_sub(1);
        let expiry = distance.map(|distance| expiry(earliest.checked_add_unsigned(distance)));
        let (name, value) = (reader.string()?, reader.string()?);
        sink(Item::Field(name, value, expiry.transpose()?), reader.budget)
    })
}

/// The earliest expiry precedes the listpack, in which each field is followed by its expiry or 0.
fn packed_hash_with_expiries(reader: &mut Reader, sink: Sink<'_>) -> Result<(), Error> {
    reader.input.take(8)?;
    packed(reader, Container::Listpack, |elements, reader| {
        let (name, value) = (elements.text()?, elements.text()?);
        let expiry = match elements.element()? {
            Element::Integer(0) => None,
            Element::Integer(time) => Some(expiry(Some(time))?),
            Element::String(_) => Some(expiry(None)?),
        };
        sink(Item::Field(name, value, expiry), reader.budget)
    })
}

/// Each field is followed by its expiry or -1.
fn valkey_hash_with_expiries(reader: &mut Reader, sink: Sink<'_>) -> Result<(), Error> {
    counted(reader, |reader| {
        let (name, value, time) = (reader.string()?, reader.string()?, reader.input.signed(8)?);
        let expiry = (time != -1).then(|| expiry(Some(time))).transpose()?;
        sink(Item::Field(name, value, expiry), reader.budget)
    })
}

fn expiry(time: Option<i64>) -> Result<i64, Error> {
    let time = time.unwrap_or(-1);
    ensure(time >= 0, "invalid expiry of a hash field").map(|()| time)
}
