//! Reads an RDB file as a series of events, holding one string or container at a time.
//!
//! ```text
//! file    "REDIS" and 4 digits, or "VALKEY" and 3 │ (opcode │ its data, or type u8 │ key │ value)… │ 0xff │ CRC-64
//! ```
//!
//! Any version is accepted, because a new one adds type bytes and opcodes, and an unknown one of those is an error.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::packed::{Container, Packed};
use super::primitives::{Feed, Reader};
use super::read::{self, counted};
use super::trailer::{CRC, VALKEY_VERSION};
use super::{Item, Sink, bad, encoding, ensure, opcode};
use crate::base::limits::{KEY_MAX_BYTES, VALUE_MAX_BYTES};
use crate::kv::{Budget, Code, Error};

/// Older files end without a checksum.
const CHECKSUM_VERSION: u16 = 5;

const UNSUMMED_MAX_BYTES: usize = 8 << 10;

const TOO_LONG: &str = "key or value outside the size limits";
const EXPIRING_MEMBERS: &str = "unsupported type 'set with TTLs of members'";

#[derive(Debug)]
pub(crate) enum FileEvent<'a> {
    /// A property of the file, such as `redis-ver`, and its value.
    Property(&'a [u8], &'a [u8]),
    /// The code of a function library.
    Library(&'a [u8]),
    /// The name of a module whose own data, which belongs to no key, was skipped.
    ModuleData(&'a str),
    /// The number of the database that has the following keys.
    Database(u64),
    /// A key and its expiry. It is followed by items and `End`, or else by `Skipped`.
    Key(&'a [u8], Option<i64>),
    Item(Item<'a>),
    /// With what was attached to the key, and was skipped.
    End(&'a [&'static str]),
    /// The reason why a value was skipped.
    Skipped(&'a str),
}

type Events<'a> = &'a mut dyn FnMut(FileEvent<'_>) -> Result<(), Error>;

/// Takes exactly the file's bytes from `feed`. The checksum is verified after the last event.
pub(crate) fn read_file(feed: Feed<'_>, events: Events<'_>) -> Result<(), Error> {
    let (mut digest, mut budget) = (CRC.digest(), Budget::unlimited());
    // Most reads have a few bytes, for which the checksum is several times slower.
    let mut unsummed = Vec::with_capacity(UNSUMMED_MAX_BYTES);
    let mut summed = |buffer: &mut [u8]| {
        feed(buffer)?;
        if unsummed.len() + buffer.len() <= UNSUMMED_MAX_BYTES {
            unsummed.extend_from_slice(buffer);
        } else {
            digest.update(&unsummed);
            digest.update(buffer);
            unsummed.clear();
        }
        Ok(())
    };
    let mut reader = Reader::of_file(&mut summed, &mut budget);
    let version = version(reader.input.array()?)?;
    let mut file = File {
        version,
        expiry: None,
        attached: Vec::new(),
        templates: BTreeMap::new(),
    };
    loop {
        match reader.byte()? {
            opcode::END => break,
            first => file.section(first, &mut reader, events)?,
        }
    }
    digest.update(&unsummed);
    let mut sum = [0; 8];
    if version >= CHECKSUM_VERSION {
        feed(&mut sum)?;
    }
    // With `rdbchecksum no`, Redis writes zeros.
    let is_right = sum == [0; 8] || sum == digest.finalize().to_le_bytes();
    ensure(is_right, "the checksum is wrong")
}

/// Returns the version of the RDB file that starts with these bytes, if one does. It is in the range of the server
/// that the header names.
pub(crate) fn file_version(head: &[u8]) -> Option<u16> {
    let header = head.get(..9)?;
    let number = |name: &[u8]| {
        str::from_utf8(header.strip_prefix(name)?)
            .ok()?
            .parse::<u16>()
            .ok()
    };
    let of_redis = number(b"REDIS").map(|version| version.min(VALKEY_VERSION - 1));
    of_redis.or_else(|| number(b"VALKEY").map(|version| version.max(VALKEY_VERSION)))
}

fn version(header: [u8; 9]) -> Result<u16, Error> {
    file_version(&header).ok_or_else(|| match header.starts_with(b"VCS") {
        true => unsupported("a file that Valkey has compressed as a whole"),
        false => Error::new(Code::Err, "this is not an RDB file"),
    })
}

fn unsupported(what: &str) -> Error {
    let advice = "load the file into its server, and import from redis://HOST:PORT";
    Error::new(Code::Err, format!("{what} is not supported; {advice}"))
}

struct File {
    version: u16,
    /// This and the next describe the key that follows.
    expiry: Option<i64>,
    attached: Vec<&'static str>,
    /// The lists of field names that hashes share from Redis 8.10, by ID.
    templates: BTreeMap<u64, Vec<Vec<u8>>>,
}

impl File {
    fn is_valkey(&self) -> bool {
        self.version >= VALKEY_VERSION
    }

    fn section(&mut self, first: u8, reader: &mut Reader, events: Events<'_>) -> Result<(), Error> {
        match first {
            opcode::DATABASE => events(FileEvent::Database(reader.length()?))?,
            opcode::EXPIRY_SECONDS => self.expiry = Some(reader.input.signed(4)? * 1000),
            opcode::EXPIRY => self.expiry = Some(reader.input.signed(8)?),
            opcode::DATABASE_SIZES => skip_lengths(reader, 2)?,
            opcode::PROPERTY => events(FileEvent::Property(&reader.string()?, &reader.string()?))?,
            opcode::FREQUENCY => reader.byte().map(drop)?,
            opcode::IDLE_TIME => skip_lengths(reader, 1)?,
            opcode::MODULE_DATA => events(FileEvent::ModuleData(&skip_module_value(reader)?))?,
            opcode::LIBRARY_PRERELEASE => return Err(unsupported("a function of a prerelease of Redis 7")),
            opcode::LIBRARY => events(FileEvent::Library(&reader.string()?))?,
            opcode::SLOT_SIZES => skip_lengths(reader, 3)?,
            opcode::KEY_MODULE_DATA if self.is_valkey() => {
                return Err(unsupported("a file that was saved during a slot migration"));
            }
            opcode::KEY_MODULE_DATA => {
                self.attach("the data that a module attached");
                counted(reader, |reader| {
                    reader.input.array::<4>()?;
                    skip_module_fields(reader)
                })?;
            }
            opcode::NO_EVICTION if !self.is_valkey() => self.attach("the protection from eviction"),
            opcode::HASH_TEMPLATE if !self.is_valkey() => {
                let (id, mut names) = (reader.length()?, Vec::new());
                counted(reader, |r| r.string().map(|name| names.push(name.into_owned())))?;
                self.templates.insert(id, names);
            }
            type_byte => self.key(type_byte, reader, events)?,
        }
        Ok(())
    }

    fn attach(&mut self, what: &'static str) {
        if !self.attached.contains(&what) {
            self.attached.push(what);
        }
    }

    fn key(&mut self, type_byte: u8, reader: &mut Reader, events: Events<'_>) -> Result<(), Error> {
        let key = reader.string()?;
        events(FileEvent::Key(&key, self.expiry.take()))?;
        let attached = std::mem::take(&mut self.attached);
        let is_wanted = key.len() <= KEY_MAX_BYTES;
        let skipped = self.value(type_byte, reader, &mut |item, _| match is_wanted {
            true => events(FileEvent::Item(item)),
            false => Ok(()),
        })?;
        match skipped.or((!is_wanted).then_some(TOO_LONG.into())) {
            Some(reason) => events(FileEvent::Skipped(&reason)),
            None => events(FileEvent::End(&attached)),
        }
    }

    /// Returns the reason if it skipped the value.
    fn value(
        &self,
        type_byte: u8,
        reader: &mut Reader,
        sink: Sink<'_>,
    ) -> Result<Option<Cow<'static, str>>, Error> {
        match type_byte {
            encoding::STRING => match reader.string_up_to(VALUE_MAX_BYTES as u64)? {
                Some(string) => sink(Item::String(string), reader.budget)?,
                None => return Ok(Some(TOO_LONG.into())),
            },
            encoding::MODULE => {
                let name = skip_module_value(reader)?;
                return Ok(Some(format!("unsupported type '{name}'").into()));
            }
            encoding::ARRAY if !self.is_valkey() => {
                return skip_array(reader).map(|()| Some("unsupported type 'array'".into()));
            }
            encoding::BITMAP if !self.is_valkey() => {
                skip_lengths(reader, 1).and_then(|()| skip_string(reader))?;
                return Ok(Some("unsupported type 'bitmap'".into()));
            }
            encoding::SET_EXPIRIES if !self.is_valkey() => {
                reader.input.array::<8>()?;
                counted(reader, |r| skip_lengths(r, 1).and_then(|()| skip_string(r)))?;
                return Ok(Some(EXPIRING_MEMBERS.into()));
            }
            encoding::SET_LISTPACK_EXPIRIES if !self.is_valkey() => {
                return packed_set_with_expiries(reader, sink);
            }
            encoding::VALKEY_PATH_HASH if self.is_valkey() => {
                return skip_path_hash(reader).map(|()| Some("unsupported type 'path hash'".into()));
            }
            encoding::HASH_TEMPLATE if !self.is_valkey() => {
                for name in self.template(reader.length()?)? {
                    sink(Item::Field(name.into(), reader.string()?, None), reader.budget)?;
                }
            }
            encoding::HASH_TEMPLATE_LISTPACK if !self.is_valkey() => {
                let bytes = reader.string()?;
                let mut values = Packed::new(Container::Listpack, &bytes)?;
                for name in self.template(values.integer()?.cast_unsigned())? {
                    sink(Item::Field(name.into(), values.text()?, None), reader.budget)?;
                }
                ensure(!values.has_next()?, "a hash has more values than names")?;
            }
            _ => read::value(reader, type_byte, self.version, sink)?,
        }
        Ok(None)
    }

    fn template(&self, id: u64) -> Result<&Vec<Vec<u8>>, Error> {
        self.templates
            .get(&id)
            .ok_or_else(|| bad("unknown hash template"))
    }
}

fn skip_lengths(reader: &mut Reader, count: usize) -> Result<(), Error> {
    (0..count).try_for_each(|_| reader.length().map(drop))
}

fn skip_string(reader: &mut Reader) -> Result<(), Error> {
    reader.string_up_to(0).map(drop)
}

/// The earliest expiry precedes the listpack, in which each member is followed by its expiry or 0. A set keeps this
/// encoding after its last expiry is gone, and is then read. Otherwise, returns the reason for skipping it.
fn packed_set_with_expiries(reader: &mut Reader, sink: Sink<'_>) -> Result<Option<Cow<'static, str>>, Error> {
    reader.input.array::<8>()?;
    let bytes = reader.string()?;
    let mut elements = Packed::new(Container::Listpack, &bytes)?;
    let mut members = Vec::new();
    while elements.has_next()? {
        members.push(elements.text()?);
        if elements.integer()? != 0 {
            return Ok(Some(EXPIRING_MEMBERS.into()));
        }
    }
    let add = |member| sink(Item::SetMember(member), reader.budget);
    members.into_iter().try_for_each(add).map(|()| None)
}

/// Each path is followed by its fields and their values.
fn skip_path_hash(reader: &mut Reader) -> Result<(), Error> {
    counted(reader, |reader| {
        skip_string(reader)?;
        counted(reader, |r| skip_string(r).and_then(|()| skip_string(r)))
    })
}

/// Returns the name of the module's type, which its ID holds in nine groups of six bits.
fn skip_module_value(reader: &mut Reader) -> Result<String, Error> {
    let id = reader.length()?;
    let letter = |at: u32| match (id >> (58 - 6 * at)) as u8 & 0x3f {
        index @ 0..26 => char::from(b'A' + index),
        index @ 26..52 => char::from(b'a' + index - 26),
        index @ 52..62 => char::from(b'0' + index - 52),
        62 => '-',
        _ => '_',
    };
    skip_module_fields(reader).map(|()| (0..9).map(letter).collect())
}

/// Each field has a tag: 1 or 2 for an integer, 3 for a float, 4 for a double and 5 for a string. 0 ends them.
fn skip_module_fields(reader: &mut Reader) -> Result<(), Error> {
    loop {
        match reader.length()? {
            0 => return Ok(()),
            1 | 2 => skip_lengths(reader, 1)?,
            3 => reader.input.array::<4>().map(drop)?,
            4 => reader.input.array::<8>().map(drop)?,
            5 => skip_string(reader)?,
            _ => return Err(bad("invalid value of a module")),
        }
    }
}

/// An array has a count, an optional cursor, and an index, a tag and a string or number for each element.
fn skip_array(reader: &mut Reader) -> Result<(), Error> {
    let (count, has_cursor) = (reader.length()?, reader.length()? != 0);
    skip_lengths(reader, has_cursor.into())?;
    (0..count).try_for_each(|_| match (reader.length()?, reader.length()?) {
        (_, 0 | 3) => skip_string(reader),
        (_, 1 | 2) => reader.input.array::<8>().map(drop),
        _ => Err(bad("invalid element of an array")),
    })
}
