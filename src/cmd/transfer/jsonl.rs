//! The export format: one JSON object per line. `docs/reference/import.md` specifies it.

use std::fmt;
use std::io::{self, Write};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::library::Library;
use super::record::{Record, quoted};
use crate::kv::{Score, ValueType};

/// A smaller number is a TTL or a time in seconds, and its key would be dropped as expired.
const EXPIRY_MIN_MS: u64 = 100_000_000_000;

/// The type of a line whose key is the name of a function library, and whose value is its code.
const LIBRARY: &str = "library";

/// The content of a line.
pub(super) enum Parsed {
    Record(Record),
    Library(Library),
}

/// Bytes, as a JSON string or as base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub(super) struct Binary(pub Bytes);

impl TryFrom<Value> for Binary {
    type Error = anyhow::Error;

    fn try_from(value: Value) -> Result<Binary> {
        decode(value).map(Binary)
    }
}

impl From<Binary> for Value {
    fn from(binary: Binary) -> Value {
        encode(&binary.0)
    }
}

/// A whole number, also as a string or with `.0`, as spreadsheets and data frames write it.
#[derive(Deserialize)]
#[serde(try_from = "Value")]
struct Whole(u64);

impl TryFrom<Value> for Whole {
    type Error = String;

    fn try_from(value: Value) -> Result<Whole, String> {
        const EXACT_MAX: f64 = (1_u64 << 53) as f64;
        let is_exact = |number: &f64| number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(number);
        let number = match &value {
            Value::String(text) => text.parse().ok(),
            _ => value
                .as_u64()
                .or(value.as_f64().filter(is_exact).map(|number| number as u64)),
        };
        let found = || quoted(value.to_string().as_bytes());
        number
            .map(Whole)
            .ok_or_else(|| format!("expected a whole number, found {}", found()))
    }
}

/// A [`Value`] whose strings are parts of its line, unless they have escapes or are in an object.
enum Json<'a> {
    Text(&'a str),
    Array(Vec<Json<'a>>),
    Other(Value),
}

impl From<Json<'_>> for Value {
    fn from(json: Json<'_>) -> Value {
        match json {
            Json::Text(text) => text.into(),
            Json::Array(all) => all.into_iter().collect(),
            Json::Other(value) => value,
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Json<'a> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Json<'a>, D::Error> {
        input.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

macro_rules! visit_others {
    ($($method:ident: $type:ty),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Json<'de>, E> {
            Ok(Json::Other(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json<'de>;

    visit_others!(visit_str: &str, visit_bool: bool, visit_u64: u64, visit_i64: i64, visit_f64: f64);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Json<'de>, E> {
        Ok(Json::Text(text))
    }

    fn visit_unit<E>(self) -> Result<Json<'de>, E> {
        Ok(Json::Other(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Json<'de>, A::Error> {
        let mut all = Vec::new();
        while let Some(next) = input.next_element()? {
            all.push(next);
        }
        Ok(Json::Array(all))
    }

    fn visit_map<A: MapAccess<'de>>(self, input: A) -> Result<Json<'de>, A::Error> {
        Value::deserialize(MapAccessDeserializer::new(input)).map(Json::Other)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    /// Omitted for database 0. A reader that does not know databases rejects the field, and so misplaces no key.
    db: Option<Whole>,
    #[serde(borrow)]
    key: Json<'a>,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(borrow)]
    value: Json<'a>,
    expires_at_ms: Option<Whole>,
    #[serde(default)]
    leased: bool,
    #[serde(default)]
    more: bool,
}

pub(super) fn write(record: &Record, out: &mut impl Write) -> io::Result<()> {
    write_head(record.database, &record.key, record.kind.name(), out)?;
    let write_pair = |pair: &[Bytes], out: &mut _| {
        let expiry = pair.first().and_then(|name| record.field_expiries.get(name));
        write_array(pair, expiry, out, |item, out| write_bytes(item, out))
    };
    match (record.kind, record.items.as_slice()) {
        (ValueType::String, []) => out.write_all(b"null")?,
        (ValueType::String, [string, ..]) => write_bytes(string, out)?,
        (ValueType::List | ValueType::Set, items) => {
            write_array(items, None, out, |item, out| write_bytes(item, out))?;
        }
        (ValueType::Hash | ValueType::SortedSet, items) => {
            write_array(items.chunks(2), None, out, write_pair)?
        }
        (ValueType::Stream, _) => serde_json::to_writer(&mut *out, &serde_json::to_value(&record.parts)?)?,
    }
    if let Some(time) = record.expires_at_ms {
        write!(out, r#","expires_at_ms":{time}"#)?;
    }
    if record.leased {
        out.write_all(br#","leased":true"#)?;
    }
    if record.more {
        out.write_all(br#","more":true"#)?;
    }
    out.write_all(b"}\n")
}

pub(super) fn write_library(library: &Library, out: &mut impl Write) -> io::Result<()> {
    write_head(0, &library.name, LIBRARY, out)?;
    write_bytes(&library.code, out)?;
    out.write_all(b"}\n")
}

/// Writes all that precedes the value.
fn write_head(database: u32, key: &Bytes, kind: &str, out: &mut impl Write) -> io::Result<()> {
    match database {
        0 => out.write_all(br#"{"key":"#)?,
        _ => write!(out, r#"{{"db":{database},"key":"#)?,
    }
    write_bytes(key, out)?;
    out.write_all(br#","type":""#)?;
    out.write_all(kind.as_bytes())?;
    out.write_all(br#"","value":"#)
}

/// Writes the items, and then `last`.
fn write_array<T, W: Write>(
    items: impl IntoIterator<Item = T>,
    last: Option<&u64>,
    out: &mut W,
    write_item: impl Fn(T, &mut W) -> io::Result<()>,
) -> io::Result<()> {
    out.write_all(b"[")?;
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.write_all(b",")?;
        }
        write_item(item, out)?;
    }
    match last {
        Some(number) => write!(out, ",{number}]"),
        None => out.write_all(b"]"),
    }
}

fn write_bytes(bytes: &Bytes, out: &mut impl Write) -> io::Result<()> {
    // Unlike a search, the fold is vectorized.
    let is_special = |byte: &u8| (byte.cast_signed() < 0x20) | (*byte == b'"') | (*byte == b'\\');
    if !bytes.iter().fold(false, |found, byte| found | is_special(byte)) {
        out.write_all(b"\"")?;
        out.write_all(bytes)?;
        return out.write_all(b"\"");
    }
    Ok(match str::from_utf8(bytes) {
        Ok(text) => serde_json::to_writer(out, text),
        Err(_) => serde_json::to_writer(out, &encode(bytes)),
    }?)
}

fn encode(bytes: &Bytes) -> Value {
    str::from_utf8(bytes).map_or_else(
        |_| json!({ "base64": BASE64_STANDARD.encode(bytes) }),
        Value::from,
    )
}

/// The items of the result may be slices of `bytes`.
pub(super) fn parse(bytes: &Bytes) -> Result<Parsed> {
    let text = str::from_utf8(bytes).map_err(|_| anyhow!("the text is not UTF-8"))?;
    ensure!(
        text.trim_start().starts_with('{'),
        "expected a JSON object, found {}",
        quoted(bytes)
    );
    let line: Line<'_> = serde_json::from_str(text).map_err(|error| match error.is_eof() {
        true => anyhow!("the JSON object is incomplete; each must be on a single line"),
        false if is_non_finite(text, error.column()) => anyhow!(
            "JSON has no NaN or Infinity, found at column {}; write an infinite score as \"inf\" or \"-inf\"",
            error.column()
        ),
        false => anyhow!(error.to_string().replace(" at line 1 column ", " at column ")),
    })?;
    match line.kind.as_deref() {
        Some(LIBRARY) => library(line).map(Parsed::Library),
        _ => record(line, bytes).map(Parsed::Record),
    }
}

/// Whether the text has a number at this column that Python writes and JSON lacks.
fn is_non_finite(text: &str, column: usize) -> bool {
    let rest = text.get(column.saturating_sub(1)..).unwrap_or_default();
    rest.starts_with("NaN") || rest.starts_with("Infinity")
}

fn library(line: Line<'_>) -> Result<Library> {
    ensure!(
        line.db.is_none() && line.expires_at_ms.is_none() && !line.leased && !line.more,
        "a library has only \"key\", \"type\" and \"value\""
    );
    Ok(Library {
        name: decode(line.key.into()).context("invalid name")?,
        code: decode(line.value.into()).context("invalid code")?,
    })
}

fn record(line: Line<'_>, bytes: &Bytes) -> Result<Record> {
    let name = line.kind.as_deref().unwrap_or("string").as_bytes();
    let kind = ValueType::parse(name).with_context(|| {
        format!(
            "unknown type {}; expected string, hash, list, set, zset, stream or library",
            quoted(name)
        )
    })?;
    ensure!(
        !line.more || kind != ValueType::String,
        "only a collection can have \"more\""
    );
    if let Some(Whole(time)) = line.expires_at_ms {
        ensure!(
            time >= EXPIRY_MIN_MS,
            "\"expires_at_ms\" must be a Unix time in milliseconds, not {time}"
        );
    }
    let mut record = Record {
        database: line
            .db
            .map_or(Ok(0), |db| u32::try_from(db.0))
            .context("invalid \"db\"")?,
        expires_at_ms: line.expires_at_ms.map(|time| time.0),
        leased: line.leased,
        more: line.more,
        ..Record::new(decode(line.key.into()).context("invalid key")?, kind, Vec::new())
    };
    fill(&mut record, line.value, bytes).with_context(|| format!("invalid {} value", kind.name()))?;
    Ok(record)
}

fn fill(record: &mut Record, value: Json<'_>, line: &Bytes) -> Result<()> {
    const NO_PAIRS: &str = "expected an array of pairs, or an object";
    let item = |json: Json<'_>| match json {
        Json::Text(text) => Ok(line.slice_ref(text.as_bytes())),
        other => decode(other.into()),
    };
    let (is_hash, items) = (record.kind == ValueType::Hash, &mut record.items);
    let second = |json: Json<'_>| if is_hash { item(json) } else { score(json.into()) };
    match (record.kind, value) {
        (ValueType::Stream, value) => record.parts = serde_json::from_value(value.into())?,
        (ValueType::String, value) => *items = vec![item(value)?],
        (ValueType::List | ValueType::Set, Json::Array(all)) => {
            *items = all.into_iter().map(item).collect::<Result<_>>()?;
        }
        (ValueType::List | ValueType::Set, _) => bail!("expected an array"),
        (_, Json::Other(Value::Object(fields))) => {
            for (name, value) in fields {
                items.extend([name.into(), second(Json::Other(value))?]);
            }
        }
        (_, Json::Array(pairs)) => {
            items.reserve_exact(2 * pairs.len());
            for pair in pairs {
                let Json::Array(mut pair) = pair else {
                    bail!(NO_PAIRS)
                };
                let time = if is_hash && pair.len() == 3 {
                    pair.pop()
                } else {
                    None
                };
                let time = time.map(field_expiry).transpose()?;
                let [name, value] = pair.try_into().map_err(|_| anyhow!(NO_PAIRS))?;
                let name = item(name)?;
                if let Some(time) = time {
                    record.field_expiries.insert(name.clone(), time);
                }
                items.extend([name, second(value)?]);
            }
        }
        _ => bail!(NO_PAIRS),
    }
    Ok(())
}

fn field_expiry(time: Json<'_>) -> Result<u64> {
    let time = Whole::try_from(Value::from(time)).ok().map(|time| time.0);
    let time = time.filter(|time| *time >= EXPIRY_MIN_MS);
    time.context("a field's expiry must be a Unix time in milliseconds")
}

fn decode(value: Value) -> Result<Bytes> {
    if let Value::String(text) = value {
        return Ok(text.into());
    }
    let fields = value.as_object().filter(|fields| fields.len() == 1);
    let Some(text) = fields.and_then(|fields| fields.get("base64")?.as_str()) else {
        bail!(
            "expected a string or {{\"base64\":\"…\"}}, found {}",
            quoted(value.to_string().as_bytes())
        );
    };
    Ok(BASE64_STANDARD.decode(text).context("invalid base64")?.into())
}

fn score(value: Value) -> Result<Bytes> {
    let text = Bytes::from(match value {
        Value::String(text) => text,
        value => value.to_string(),
    });
    ensure!(
        Score::parse(&text).is_some(),
        "{} is not a valid score",
        quoted(&text)
    );
    Ok(text)
}
