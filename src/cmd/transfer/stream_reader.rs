//! Reads a stream of a running server in pages.
//!
//! One reply describes the counters, the groups and their consumers. Entries and pending entries are then read up to
//! the last ID in it, so the read ends, and its parts agree, however fast the stream grows.

use anyhow::{Context, Result};
use bytes::Bytes;

use super::jsonl::Binary;
use super::page_size::PageSize;
use super::record::unix_ms;
use super::server::{Fields, Server, time_ms};
use super::stream::{Consumer, Counters, Entry, Group, Part, Pending, parse_id};
use crate::cmd::remote::{Reply, Request, request};
use crate::kv::StreamId;

/// The number of pending entries in a page.
const PAGE_ENTRIES: usize = 1000;

/// How far the times of two consecutive replies may differ.
const REPLY_DELAY_MS: u64 = 1000;

/// The request whose reply [`StreamReader::read`] needs.
pub(super) fn describe(key: &Bytes) -> Request {
    request!["XINFO", "STREAM", key.clone(), "FULL", "COUNT", "1"]
}

pub(super) struct StreamReader<'a> {
    pub server: &'a mut dyn Server,
    pub key: &'a Bytes,
    pub page_size: PageSize,
    /// Set if the stream has state of `XADD … IDMP`, which is not read.
    pub has_producers: bool,
    /// Receives the parts in order, a page at a time.
    pub sink: &'a mut dyn FnMut(Vec<Part>) -> Result<()>,
}

impl StreamReader<'_> {
    /// Returns `false` if the stream or one of its groups was removed meanwhile.
    pub(super) fn read(&mut self, description: Reply) -> Result<bool> {
        let mut stream = Fields::new(description)?;
        self.has_producers = number(stream.take("pids-tracked")).is_some_and(|count| count > 0);
        let last_id = id(stream.take("last-generated-id"))?;
        let mut is_whole = self.read_entries(last_id)?;
        let max_deleted_id = stream.optional("max-deleted-entry-id").map(id).transpose()?;
        (self.sink)(vec![Part::Counters(Counters {
            last_id,
            entries_added: number(stream.take("entries-added")),
            max_deleted_id,
        })])?;
        for group in stream.take("groups").into_list()? {
            is_whole &= self.read_group(Fields::new(group)?, last_id)?;
        }
        Ok(is_whole)
    }

    fn read_entries(&mut self, last_id: StreamId) -> Result<bool> {
        let mut start = Some(StreamId::default());
        while let Some(first) = start.filter(|first| *first <= last_id) {
            let count = self.page_size.count() as usize;
            let range = request!["XRANGE", self.key.clone(), first.to_string(), last_id.to_string()];
            let page = self
                .server
                .read([range, request!["COUNT", count.to_string()]].concat())?;
            match page.code() {
                Some(b"WRONGTYPE") => return Ok(false),
                // Large entries can exceed the limit on a reply's size.
                Some(b"ERR") if self.page_size.shrink() => {}
                _ => {
                    let entries = page
                        .into_list()?
                        .into_iter()
                        .map(entry)
                        .collect::<Result<Vec<_>>>()?;
                    start = match entries.last() {
                        Some(Part::Entry(Entry { id, .. })) if entries.len() == count => id.next(),
                        _ => None,
                    };
                    self.page_size
                        .adapt(entries.len(), entries.iter().map(Part::weight).sum());
                    (self.sink)(entries)?;
                }
            }
        }
        Ok(true)
    }

    fn read_group(&mut self, mut fields: Fields, last_id: StreamId) -> Result<bool> {
        let group = Binary(fields.take("name").into_bytes()?);
        let last_delivered_id = id(fields.take("last-delivered-id"))?;
        let mut parts = vec![Part::Group(Group {
            name: group.clone(),
            last_delivered_id,
            entries_read: number(fields.take("entries-read")),
        })];
        for consumer in fields.take("consumers").into_list()? {
            let mut consumer = Fields::new(consumer)?;
            let seen_at_ms = number(consumer.take("seen-time")).unwrap_or(0);
            parts.push(Part::Consumer(Consumer {
                group: group.clone(),
                name: Binary(consumer.take("name").into_bytes()?),
                seen_at_ms,
                // Before 7.2, Redis has one time for both.
                active_at_ms: consumer.optional("active-time").map_or(Some(seen_at_ms), number),
            }));
        }
        (self.sink)(parts)?;
        match fields.take("pending").into_list()?.into_iter().next() {
            Some(first) => {
                let [first, _, delivered_at, _] = first.into_array()?;
                let known = (id(first)?, number(delivered_at).unwrap_or(0));
                self.read_pending(&group, known, last_id.max(last_delivered_id))
            }
            None => Ok(true),
        }
    }

    /// `XPENDING` has only idle times. Each page therefore starts with an entry whose delivery time is `known`, which
    /// gives the exact time of the reply. If that entry was acknowledged or delivered again, the clock serves.
    fn read_pending(&mut self, group: &Binary, mut known: (StreamId, u64), end: StreamId) -> Result<bool> {
        let mut last_read = None;
        loop {
            let mut page = request!["XPENDING", self.key.clone(), group.0.clone(), known.0.to_string()];
            page.extend(request![end.to_string(), PAGE_ENTRIES.to_string()]);
            let replies = self.server.read_all(&[page, request!["TIME"]])?;
            let [page, time] = Reply::List(replies).into_array()?;
            if matches!(page.code(), Some(b"NOGROUP" | b"WRONGTYPE")) {
                return Ok(false);
            }
            let rows = page.into_list()?;
            let (is_last, mut now_ms, mut parts) = (rows.len() < PAGE_ENTRIES, None, Vec::new());
            let clock_ms = time_ms(time).unwrap_or_else(unix_ms);
            for row in rows {
                let [entry, consumer, idle, deliveries] = row.into_array()?;
                // Redis 8 has no idle time for an entry that XNACK has released.
                let (id, idle) = (id(entry)?, number(idle));
                let exact = idle
                    .filter(|_| id == known.0)
                    .map(|idle| known.1.saturating_add(idle));
                let is_plausible = |time: &u64| time.abs_diff(clock_ms) <= REPLY_DELAY_MS;
                let now_ms = *now_ms.get_or_insert(exact.filter(is_plausible).unwrap_or(clock_ms));
                known = (id, idle.map_or(0, |idle| now_ms.saturating_sub(idle)));
                if last_read.replace(id) != Some(id) {
                    parts.push(Part::Pending(Pending {
                        group: group.clone(),
                        id,
                        consumer: Binary(consumer.into_bytes()?),
                        delivered_at_ms: known.1,
                        deliveries: number(deliveries).unwrap_or(0),
                    }));
                }
            }
            (self.sink)(parts)?;
            if is_last {
                return Ok(true);
            }
        }
    }
}

fn entry(reply: Reply) -> Result<Part> {
    let [entry, fields] = reply.into_array()?;
    let mut strings = fields.into_strings()?.into_iter().map(Binary);
    Ok(Part::Entry(Entry {
        id: id(entry)?,
        fields: std::iter::from_fn(|| strings.next().zip(strings.next())).collect(),
    }))
}

fn id(reply: Reply) -> Result<StreamId> {
    parse_id(&reply.into_bytes().context("a stream ID is missing")?)
}

/// Redis gives an unknown number as nil or as -1.
fn number(reply: Reply) -> Option<u64> {
    reply.into_integer().ok()?.try_into().ok()
}
