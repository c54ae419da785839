//! The export format: one JSON object per line. `docs/reference/import.md` specifies it.

use std::io::{self, Write};
use std::ops::Not;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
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
#[derive(Serialize, Deserialize)]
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

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    /// Omitted for database 0. A reader that does not know databases rejects the field, and so misplaces no key.
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<Whole>,
    key: Value,
    #[serde(rename = "type")]
    kind: Option<String>,
    value: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<Whole>,
    #[serde(default, skip_serializing_if = "Not::not")]
    leased: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    more: bool,
}

pub(super) fn write(record: &Record, out: &mut impl Write) -> io::Result<()> {
    let array = |items: &[Bytes]| items.iter().map(encode).collect::<Value>();
    let field = |pair: &[Bytes]| {
        let expiry = pair.first().and_then(|name| record.field_expiries.get(name));
        pair.iter()
            .map(encode)
            .chain(expiry.map(|time| Value::from(*time)))
            .collect::<Value>()
    };
    let line = Line {
        db: (record.database != 0).then_some(Whole(record.database.into())),
        key: encode(&record.key),
        kind: Some(record.kind.name().into()),
        value: match record.kind {
            ValueType::String => record.items.first().map(encode).unwrap_or_default(),
            ValueType::List | ValueType::Set => array(&record.items),
            ValueType::Hash => record.items.chunks(2).map(field).collect(),
            ValueType::SortedSet => record.items.chunks(2).map(array).collect(),
            ValueType::Stream => serde_json::to_value(&record.parts)?,
        },
        expires_at_ms: record.expires_at_ms.map(Whole),
        leased: record.leased,
        more: record.more,
    };
    write_line(&line, out)
}

pub(super) fn write_library(library: &Library, out: &mut impl Write) -> io::Result<()> {
    let line = Line {
        key: encode(&library.name),
        kind: Some(LIBRARY.into()),
        value: encode(&library.code),
        ..Line::default()
    };
    write_line(&line, out)
}

fn write_line(line: &Line, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

fn encode(bytes: &Bytes) -> Value {
    str::from_utf8(bytes).map_or_else(
        |_| json!({ "base64": BASE64_STANDARD.encode(bytes) }),
        Value::from,
    )
}

pub(super) fn parse(line: &[u8]) -> Result<Parsed> {
    let text = str::from_utf8(line).map_err(|_| anyhow!("the text is not UTF-8"))?;
    ensure!(
        text.trim_start().starts_with('{'),
        "expected a JSON object, found {}",
        quoted(line)
    );
    let line: Line = serde_json::from_str(text).map_err(|error| match error.is_eof() {
        true => anyhow!("the JSON object is incomplete; each must be on a single line"),
        false if is_non_finite(text, error.column()) => anyhow!(
            "JSON has no NaN or Infinity, found at column {}; write an infinite score as \"inf\" or \"-inf\"",
            error.column()
        ),
        false => anyhow!(error.to_string().replace(" at line 1 column ", " at column ")),
    })?;
    match line.kind.as_deref() {
        Some(LIBRARY) => library(line).map(Parsed::Library),
        _ => record(line).map(Parsed::Record),
    }
}

/// Whether the text has a number at this column that Python writes and JSON lacks.
fn is_non_finite(text: &str, column: usize) -> bool {
    let rest = text.get(column.saturating_sub(1)..).unwrap_or_default();
    rest.starts_with("NaN") || rest.starts_with("Infinity")
}

fn library(line: Line) -> Result<Library> {
    ensure!(
        line.db.is_none() && line.expires_at_ms.is_none() && !line.leased && !line.more,
        "a library has only \"key\", \"type\" and \"value\""
    );
    Ok(Library {
        name: decode(line.key).context("invalid name")?,
        code: decode(line.value).context("invalid code")?,
    })
}

fn record(line: Line) -> Result<Record> {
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
        ..Record::new(decode(line.key).context("invalid key")?, kind, Vec::new())
    };
    fill(&mut record, line.value).with_context(|| format!("invalid {} value", kind.name()))?;
    Ok(record)
}

fn fill(record: &mut Record, mut value: Value) -> Result<()> {
    if record.kind == ValueType::Stream {
        record.parts = serde_json::from_value(value)?;
        return Ok(());
    }
    let fields = value.as_array_mut().filter(|_| record.kind == ValueType::Hash);
    for field in fields.into_iter().flatten().filter_map(Value::as_array_mut) {
        if let [name, _, time] = field.as_slice() {
            let time = Whole::try_from(time.clone()).ok().map(|time| time.0);
            let time = time.filter(|time| *time >= EXPIRY_MIN_MS);
            let time = time.context("a field's expiry must be a Unix time in milliseconds")?;
            record.field_expiries.insert(decode(name.clone())?, time);
            field.pop();
        }
    }
    record.items = items(record.kind, value)?;
    Ok(())
}

fn items(kind: ValueType, value: Value) -> Result<Vec<Bytes>> {
    let pairs: Vec<(Value, Value)> = match (kind, value) {
        (ValueType::String, value) => return Ok(vec![decode(value)?]),
        (ValueType::List | ValueType::Set, Value::Array(items)) => {
            return items.into_iter().map(decode).collect();
        }
        (ValueType::List | ValueType::Set, _) => bail!("expected an array"),
        (_, Value::Object(fields)) => fields
            .into_iter()
            .map(|(name, value)| (name.into(), value))
            .collect(),
        (_, value) => {
            serde_json::from_value(value).map_err(|_| anyhow!("expected an array of pairs, or an object"))?
        }
    };
    let second = if kind == ValueType::Hash { decode } else { score };
    pairs
        .into_iter()
        .flat_map(|(name, value)| [decode(name), second(value)])
        .collect()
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
    let text = Bytes::from(value.as_str().map_or_else(|| value.to_string(), String::from));
    ensure!(
        Score::parse(&text).is_some(),
        "{} is not a valid score",
        quoted(&text)
    );
    Ok(text)
}
