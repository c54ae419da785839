//! The parts in which a stream travels, each of which one command recreates.
//!
//! The entries come first, then the counters, and then each group with its consumers and its pending entries.

use std::collections::HashSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::chunker::{owned, time};
use super::jsonl::Binary;
use super::record::{quoted, weight};
use crate::cmd::remote::{Request, request};
use crate::kv::{Item, StreamId};

/// Why a stream with idempotent producers is reported.
pub(super) const NO_PRODUCERS: &str = "the state of XADD IDMP is not imported";

/// The largest time or counter that a command accepts.
pub(super) const NUMBER_MAX: u64 = i64::MAX as u64;

pub(super) fn parse_id(text: &[u8]) -> Result<StreamId> {
    let parse = || {
        let (ms, sequence) = str::from_utf8(text).ok()?.split_once('-')?;
        Some(StreamId::new(ms.parse().ok()?, sequence.parse().ok()?))
    };
    parse().with_context(|| format!("{} is not a stream ID", quoted(text)))
}

impl Serialize for StreamId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for StreamId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<StreamId, D::Error> {
        parse_id(String::deserialize(deserializer)?.as_bytes()).map_err(de::Error::custom)
    }
}

/// Times are Unix times. This is also the format in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Part {
    Entry(Entry),
    Counters(Counters),
    Group(Group),
    Consumer(Consumer),
    Pending(Pending),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    pub id: StreamId,
    pub fields: Vec<(Binary, Binary)>,
}

/// Redis 6 has only the last ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Counters {
    pub last_id: StreamId,
    pub entries_added: Option<u64>,
    pub max_deleted_id: Option<StreamId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    pub name: Binary,
    pub last_delivered_id: StreamId,
    pub entries_read: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Consumer {
    pub group: Binary,
    pub name: Binary,
    pub seen_at_ms: u64,
    pub active_at_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pending {
    pub group: Binary,
    pub id: StreamId,
    pub consumer: Binary,
    pub delivered_at_ms: u64,
    pub deliveries: u64,
}

impl Part {
    /// Returns `None` for an item that is not a part of a stream.
    pub(super) fn new(item: Item<'_>) -> Option<Part> {
        let binary = |data| Binary(owned(data));
        Some(match item {
            Item::Entry(id, fields) => {
                let fields = fields
                    .into_iter()
                    .map(|(name, value)| (binary(name), binary(value)))
                    .collect();
                Part::Entry(Entry { id, fields })
            }
            Item::Counters(counters) => Part::Counters(Counters {
                last_id: counters.last_id,
                entries_added: Some(counters.entries_added),
                max_deleted_id: Some(counters.max_deleted_id),
            }),
            Item::Group(name, last_delivered_id, entries_read) => Part::Group(Group {
                name: binary(name),
                last_delivered_id,
                entries_read,
            }),
            Item::UncountedGroup(name, last_id) => return Part::new(Item::Group(name, last_id, None)),
            Item::Consumer(group, name, seen, active) => Part::Consumer(Consumer {
                group: binary(group),
                name: binary(name),
                seen_at_ms: time(seen),
                active_at_ms: active.map(time),
            }),
            Item::Pending(group, consumer, id, (delivered, deliveries)) => Part::Pending(Pending {
                group: binary(group),
                id,
                consumer: binary(consumer),
                delivered_at_ms: time(delivered),
                deliveries,
            }),
            _ => return None,
        })
    }

    /// The command that adds this part to a stream that has the earlier ones.
    pub(super) fn command(&self, key: &Bytes) -> Request {
        let key = key.clone();
        let mut command;
        match self.clone() {
            Part::Entry(Entry { id, fields }) => {
                command = request!["XADD", key, id.to_string()];
                command.extend(fields.into_iter().flat_map(|(name, value)| [name.0, value.0]));
            }
            Part::Counters(counters) => {
                command = request!["XSETID", key, counters.last_id.to_string()];
                command.extend(option("ENTRIESADDED", counters.entries_added));
                command.extend(option("MAXDELETEDID", counters.max_deleted_id));
            }
            Part::Group(group) => {
                command = request!["XGROUP", "CREATE", key, group.name.0];
                command.push(group.last_delivered_id.to_string().into());
                command.extend(option("ENTRIESREAD", group.entries_read));
            }
            Part::Consumer(consumer) => {
                command = request!["XRESTORE", key, consumer.group.0, "CONSUMER", consumer.name.0];
                command.push(consumer.seen_at_ms.to_string().into());
                command.extend(consumer.active_at_ms.map(|time| Bytes::from(time.to_string())));
            }
            Part::Pending(pending) => {
                command = request!["XRESTORE", key, pending.group.0, "PENDING"];
                command.extend(request![pending.id.to_string(), pending.consumer.0]);
                command.extend(
                    [pending.delivered_at_ms, pending.deliveries].map(|n| Bytes::from(n.to_string())),
                );
            }
        }
        command
    }

    /// See [`weight`].
    pub(super) fn weight(&self) -> usize {
        weight(&self.command(&Bytes::new()))
    }

    /// The length of an entry's values. Entries share the names of their fields.
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Part::Entry(entry) => entry.fields.iter().map(|(_, value)| value.0.len()).sum(),
            _ => 0,
        }
    }

    /// The length of its longest string.
    pub(super) fn longest(&self) -> usize {
        self.command(&Bytes::new())
            .iter()
            .map(Bytes::len)
            .max()
            .unwrap_or(0)
    }
}

fn option(name: &'static str, value: Option<impl ToString>) -> Request {
    value.map_or_else(Vec::new, |value| request![name, value.to_string()])
}

/// Checks that the parts of one stream are in order and agree, so that none of their commands fails.
#[derive(Debug, Default)]
pub(super) struct Checker {
    last_entry: StreamId,
    entries: u64,
    has_counters: bool,
    groups: HashSet<Bytes>,
    /// The last group, and its last pending entry.
    group: Option<(Bytes, Option<StreamId>)>,
}

impl Checker {
    pub(super) fn check(&mut self, part: &Part) -> Result<()> {
        let is_early = !self.has_counters && self.group.is_none();
        let numbers = match part {
            Part::Entry(Entry { id, fields }) => {
                let previous = std::mem::replace(&mut self.last_entry, *id);
                ensure!(
                    is_early,
                    "the entry {id} must precede the counters and the groups"
                );
                ensure!(*id > previous, "the entry {id} must have an ID above {previous}");
                ensure!(!fields.is_empty(), "the entry {id} has no fields");
                self.entries += 1;
                [None; 2]
            }
            Part::Counters(counters) => {
                ensure!(is_early, "the counters must occur once, before the groups");
                ensure!(
                    counters.last_id >= self.last_entry.max(counters.max_deleted_id.unwrap_or_default()),
                    "\"last_id\" is below an entry's ID or \"max_deleted_id\""
                );
                ensure!(
                    counters.entries_added.is_none_or(|added| added >= self.entries),
                    "\"entries_added\" is below the number of entries"
                );
                self.has_counters = true;
                [counters.entries_added, None]
            }
            Part::Group(group) => {
                let name = &group.name.0;
                ensure!(
                    self.groups.insert(name.clone()),
                    "the group {} occurs twice",
                    quoted(name)
                );
                self.group = Some((name.clone(), None));
                [group.entries_read, None]
            }
            Part::Consumer(consumer) => {
                self.last_pending(&consumer.group)?;
                [Some(consumer.seen_at_ms), consumer.active_at_ms]
            }
            Part::Pending(pending @ Pending { id, .. }) => {
                let previous = self.last_pending(&pending.group)?.replace(*id);
                ensure!(previous < Some(*id), "the pending entry {id} is out of order");
                [Some(pending.delivered_at_ms), Some(pending.deliveries)]
            }
        };
        let largest = numbers.into_iter().flatten().max().unwrap_or(0);
        ensure!(largest <= NUMBER_MAX, "the number {largest} is too large");
        Ok(())
    }

    fn last_pending(&mut self, group: &Binary) -> Result<&mut Option<StreamId>> {
        let current = self.group.as_mut().filter(|(name, _)| *name == group.0);
        let context = || {
            format!(
                "a consumer or pending entry must follow its group {}",
                quoted(&group.0)
            )
        };
        current.map(|(_, last)| last).with_context(context)
    }
}
