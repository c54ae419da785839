//! A stream as the elements of a snapshot.
//!
//! ```text
//! counters   0 │ last ID │ highest deleted ID │ entries added
//! node       1 │ base ID │ newest ID │ entries added to it │ data
//! group      2 │ last ID │ flag │ entries read │ name
//! consumer   3 │ seen time │ flag │ active time │ name
//! delivery   4 │ ID │ time │ count
//! ```
//!
//! The counters come first, then the nodes, then the groups. Each group is followed by its consumers, and each consumer
//! by its pending entries, all in ascending order. An ID is two varints. A flag says whether the next number is set.

use std::borrow::Cow;
use std::iter::once;

use super::group::optional;
use super::node::{Node, take_number};
use super::{Counters, GROUP_NAME_MAX_BYTES, Group, Stream, StreamId};
use crate::kv::codec::fields::put_number;
use crate::kv::types::Item;

const COUNTERS: u64 = 0;
const NODE: u64 = 1;
const GROUP: u64 = 2;
const CONSUMER: u64 = 3;
const DELIVERY: u64 = 4;

/// An encoded element: a few numbers, followed by bytes of any length.
#[derive(Debug)]
pub(in crate::kv) struct Part<'a> {
    head: Vec<u8>,
    body: &'a [u8],
}

impl<'a> Part<'a> {
    /// Appends its length and the numbers, and returns the bytes that follow them.
    pub(in crate::kv) fn put(&self, out: &mut Vec<u8>) -> &'a [u8] {
        put_number(out, (self.head.len() + self.body.len()) as u64);
        out.extend_from_slice(&self.head);
        self.body
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        [self.head.as_slice(), self.body].concat()
    }
}

fn part<'a>(numbers: &[u64], body: &'a [u8]) -> Part<'a> {
    let mut head = Vec::with_capacity(32);
    numbers.iter().for_each(|number| put_number(&mut head, *number));
    Part { head, body }
}

fn group_parts<'a>((name, group): (&'a [u8], &'a Group)) -> impl Iterator<Item = Part<'a>> {
    let consumers =
        group.consumers().flat_map(move |(name, consumer)| {
            let [is_active, active_ms] = optional(consumer.active_ms);
            let deliveries = group.pending_of(consumer, StreamId::ZERO..=StreamId::MAX);
            once(part(&[CONSUMER, consumer.seen_ms, is_active, active_ms], name)).chain(deliveries.map(
                |(id, delivery)| part(&[DELIVERY, id.ms, id.seq, delivery.time_ms, delivery.count], &[]),
            ))
        });
    let (last, [is_known, read]) = (group.last_id, optional(group.entries_read));
    once(part(&[GROUP, last.ms, last.seq, is_known, read], name)).chain(consumers)
}

impl Stream {
    /// The number of [`Stream::parts`].
    pub(in crate::kv::types) fn parts_len(&self) -> usize {
        1 + self.nodes.len() + self.group_elements
    }

    pub(in crate::kv) fn parts(&self) -> impl Iterator<Item = Part<'_>> {
        let (last, deleted) = (self.counters.last_id, self.counters.max_deleted_id);
        let added = self.counters.entries_added;
        let counters = part(
            &[COUNTERS, last.ms, last.seq, deleted.ms, deleted.seq, added],
            &[],
        );
        let nodes = self.nodes.values().map(|node| {
            let (base, newest, added) = (node.base, node.newest, node.added.into());
            part(
                &[NODE, base.ms, base.seq, newest.ms, newest.seq, added],
                node.data(),
            )
        });
        once(counters)
            .chain(nodes)
            .chain(self.groups().flat_map(group_parts))
    }

    /// Adds the next of [`Stream::parts`]. Returns `false` if it is malformed or out of order.
    pub(in crate::kv::types) fn push_part(&mut self, mut part: &[u8]) -> bool {
        let input = &mut part;
        let is_valid = match take_number(input) {
            Some(COUNTERS) => self.read_counters(input),
            Some(NODE) => self.read_node(input),
            Some(GROUP) => self.read_group(input),
            Some(kind @ (CONSUMER | DELIVERY)) => {
                let name = self.groups.get_max().map(|(name, _)| name.clone());
                let read = |group: &mut Group| match kind {
                    CONSUMER => read_consumer(group, input),
                    _ => read_delivery(group, input),
                };
                name.and_then(|name| self.edit_group(&name, read)).flatten()
            }
            _ => None,
        };
        is_valid == Some(true)
    }

    /// A copy whose size and digest are computed from its content, or `None` if that is corrupt.
    pub(in crate::kv::types) fn rebuilt(&self) -> Option<Stream> {
        let mut copy = Stream::default();
        let is_valid = self.parts().all(|part| copy.push_part(&part.to_vec()));
        (is_valid && copy.elements() == self.elements()).then_some(copy)
    }

    fn read_counters(&mut self, input: &mut &[u8]) -> Option<bool> {
        let counters = take_counters(input)?;
        Some(input.is_empty() && self.parts_len() == 1 && self.set_counters(counters))
    }

    fn read_node(&mut self, input: &mut &[u8]) -> Option<bool> {
        let node = take_node(input)?;
        let is_valid = self.last().is_none_or(|previous| previous.id < node.base)
            && node.entries().last()?.id <= self.counters.last_id;
        if is_valid {
            self.push_node(node);
        }
        Some(is_valid)
    }

    fn read_group(&mut self, input: &mut &[u8]) -> Option<bool> {
        let group = Group::new(take_id(input)?, take_optional(input)?);
        let previous = self.groups.get_max().map(|(name, _)| &**name);
        Some(is_next_name(previous, input) && self.put_group(input, group))
    }
}

/// Decodes [`Stream::parts`] without building the stream.
#[derive(Debug, Default)]
pub(in crate::kv) struct PartDecoder {
    /// The last group and the last consumer.
    group: Vec<u8>,
    consumer: Vec<u8>,
}

impl PartDecoder {
    /// Converts times with `time`. Returns `None` if the part is malformed.
    pub(in crate::kv) fn decode(
        &mut self,
        mut part: &[u8],
        time: impl Fn(u64) -> i64,
    ) -> Option<Vec<Item<'static>>> {
        let (input, copy) = (&mut part, |bytes: &[u8]| Cow::Owned(bytes.to_vec()));
        let item = match take_number(input)? {
            COUNTERS => Item::Counters(take_counters(input)?),
            NODE => {
                let node = take_node(input)?;
                let entries = node.entries().map(|entry| {
                    let fields = entry.fields().map(|(name, value)| (copy(name), copy(value)));
                    Item::Entry(entry.id, fields.collect())
                });
                return Some(entries.collect());
            }
            GROUP => {
                let (last_id, entries_read) = (take_id(input)?, take_optional(input)?);
                self.group = input.to_vec();
                Item::Group(copy(input), last_id, entries_read)
            }
            CONSUMER => {
                let (seen_ms, active_ms) = (take_number(input)?, take_optional(input)?);
                self.consumer = input.to_vec();
                Item::Consumer(
                    copy(&self.group),
                    copy(input),
                    time(seen_ms),
                    active_ms.map(&time),
                )
            }
            DELIVERY => {
                let (id, delivery) = (take_id(input)?, (time(take_number(input)?), take_number(input)?));
                Item::Pending(copy(&self.group), copy(&self.consumer), id, delivery)
            }
            _ => return None,
        };
        Some(vec![item])
    }
}

fn take_counters(input: &mut &[u8]) -> Option<Counters> {
    Some(Counters {
        last_id: take_id(input)?,
        max_deleted_id: take_id(input)?,
        entries_added: take_number(input)?,
    })
}

fn take_node(input: &mut &[u8]) -> Option<Node> {
    let ids = take_id(input)?..=take_id(input)?;
    let added = u8::try_from(take_number(input)?).ok()?;
    Node::restore(ids, added, input)
}

fn read_consumer(group: &mut Group, input: &mut &[u8]) -> Option<bool> {
    let (seen_ms, active_ms) = (take_number(input)?, take_optional(input)?);
    let is_next = is_next_name(group.last_consumer().as_deref(), input);
    Some(is_next && group.put_consumer(input, seen_ms, active_ms))
}

fn read_delivery(group: &mut Group, input: &mut &[u8]) -> Option<bool> {
    let (id, time_ms, count) = (take_id(input)?, take_number(input)?, take_number(input)?);
    let consumer = group.last_consumer()?;
    Some(input.is_empty() && group.assign(id, &consumer, time_ms, count))
}

fn is_next_name(previous: Option<&[u8]>, name: &[u8]) -> bool {
    name.len() <= GROUP_NAME_MAX_BYTES && previous < Some(name)
}

fn take_id(input: &mut &[u8]) -> Option<StreamId> {
    Some(StreamId::new(take_number(input)?, take_number(input)?))
}

fn take_optional(input: &mut &[u8]) -> Option<Option<u64>> {
    match (take_number(input)?, take_number(input)?) {
        (0, 0) => Some(None),
        (1, number) => Some(Some(number)),
        _ => None,
    }
}
