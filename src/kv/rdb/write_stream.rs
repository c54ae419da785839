//! Writes the nodes, the counters and the groups of a stream, in the formats that `read_stream` describes.

use std::mem::take;

use super::Dialect;
use super::packed::ListpackWriter;
use super::primitives::put_length;
use super::read_stream::SAME_NAMES;
use super::write::Output;
use crate::kv::types::stream::{Counters, Group, NODE_MAX_ENTRIES, StreamId};

/// Redis's default `stream-node-max-bytes`.
const NODE_BYTES: usize = 4096;

pub(super) const ALL: std::ops::RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

/// Collects entries into nodes.
#[derive(Debug, Default)]
pub(crate) struct NodeWriter {
    node: Node,
    nodes: u64,
    first_id: Option<StreamId>,
    pub(crate) entries: u64,
}

impl NodeWriter {
    /// Writes the node if this entry fills it.
    pub(crate) fn push<'a, I>(&mut self, out: &mut impl Output, id: StreamId, fields: impl Fn() -> I)
    where
        I: Iterator<Item = (&'a [u8], &'a [u8])>,
    {
        self.node.push(id, fields);
        self.first_id.get_or_insert(id);
        self.entries += 1;
        if self.node.len >= i64::from(NODE_MAX_ENTRIES) || self.node.body.bytes() >= NODE_BYTES {
            self.finish(out);
        }
    }

    /// Writes the current node, and returns the number of nodes.
    pub(crate) fn finish(&mut self, out: &mut impl Output) -> u64 {
        if self.node.len > 0 {
            let (node, mut counts) = (take(&mut self.node), ListpackWriter::default());
            counts.integer(node.len);
            counts.integer(0);
            out.put_string(&raw_id(node.base));
            counts.put_with(&node.body, out);
            self.nodes += 1;
        }
        self.nodes
    }

    /// Writes what lies between the nodes and the groups.
    pub(crate) fn put_counters(&self, out: &mut Vec<u8>, dialect: Dialect, counters: Counters, groups: u64) {
        put_length(out, self.entries);
        put_id(out, counters.last_id);
        if dialect >= Dialect::Redis70 {
            put_id(out, self.first_id.unwrap_or_default());
            put_id(out, counters.max_deleted_id);
            put_length(out, counters.entries_added);
        }
        put_length(out, groups);
    }
}

#[derive(Debug, Default)]
struct Node {
    /// The ID and the field names of the first entry.
    base: StreamId,
    names: Vec<Vec<u8>>,
    body: ListpackWriter,
    len: i64,
}

impl Node {
    fn push<'a, I>(&mut self, id: StreamId, fields: impl Fn() -> I)
    where
        I: Iterator<Item = (&'a [u8], &'a [u8])>,
    {
        let (body, names) = (&mut self.body, || fields().map(|(name, _)| name));
        if self.len == 0 {
            (self.base, self.names) = (id, names().map(<[u8]>::to_vec).collect());
            body.integer(self.names.len() as i64);
            names().for_each(|name| body.string(name));
            body.integer(0);
        }
        let has_names = !names().eq(self.names.iter().map(Vec::as_slice));
        let start = body.len();
        body.integer(if has_names { 0 } else { SAME_NAMES });
        body.integer(id.ms.wrapping_sub(self.base.ms).cast_signed());
        body.integer(id.seq.wrapping_sub(self.base.seq).cast_signed());
        if has_names {
            body.integer(fields().count() as i64);
        }
        for (name, value) in fields() {
            if has_names {
                body.string(name);
            }
            body.string(value);
        }
        body.integer((body.len() - start) as i64);
        self.len += 1;
    }
}

/// Collects a group that arrives in parts, with Unix times.
#[derive(Debug)]
pub(crate) struct GroupWriter(Vec<u8>, Group);

impl GroupWriter {
    pub(crate) fn new(name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> GroupWriter {
        GroupWriter(name.to_vec(), Group::new(last_id, entries_read))
    }

    pub(crate) fn add_consumer(&mut self, name: &[u8], seen_ms: u64, active_ms: Option<u64>) {
        self.1.put_consumer(name, seen_ms, active_ms);
    }

    /// A scan of a running server can miss a consumer, so this creates it.
    pub(crate) fn add_pending(&mut self, id: StreamId, consumer: &[u8], time_ms: u64, count: u64) {
        if self.1.consumer(consumer).is_none() {
            self.add_consumer(consumer, 0, None);
        }
        self.1.assign(id, consumer, time_ms, count);
    }

    /// About the size of its pending entries.
    pub(crate) fn bytes(&self) -> usize {
        50 * self.1.pending_len()
    }

    pub(crate) fn finish(self, out: &mut Vec<u8>, dialect: Dialect) {
        put_group(out, dialect, &self.0, &self.1, u64::cast_signed);
    }
}

/// `unix_ms` converts the group's times.
pub(super) fn put_group(
    out: &mut impl Output,
    dialect: Dialect,
    name: &[u8],
    group: &Group,
    unix_ms: impl Fn(u64) -> i64,
) {
    out.put_string(name);
    put_id(out.buffer(), group.last_id);
    if dialect >= Dialect::Redis70 {
        put_length(out.buffer(), group.entries_read.unwrap_or(u64::MAX));
    }
    put_length(out.buffer(), group.pending_len() as u64);
    for (id, delivery) in group.pending(ALL) {
        out.put(&raw_id(id));
        out.put(&unix_ms(delivery.time_ms).to_le_bytes());
        put_length(out.buffer(), delivery.count);
    }
    put_length(out.buffer(), group.consumers().len() as u64);
    for (name, consumer) in group.consumers() {
        out.put_string(name);
        out.put(&unix_ms(consumer.seen_ms).to_le_bytes());
        if dialect >= Dialect::Redis72 {
            out.put(&consumer.active_ms.map_or(-1, &unix_ms).to_le_bytes());
        }
        put_length(out.buffer(), consumer.pending_len() as u64);
        group
            .pending_of(consumer, ALL)
            .for_each(|(id, _)| out.put(&raw_id(id)));
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn raw_id(id: StreamId) -> [u8; 16] {
    ((u128::from(id.ms) << 64) | u128::from(id.seq)).to_be_bytes()
}
