//! Reads all keys of a running server in small batches, with commands that raftline and Redis share.
//!
//! A scan of a missing key looks like its last page. A key that takes more than one request is therefore watched while
//! it is read, and is passed on only afterwards.

use anyhow::{Context, Result};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::page_size::{PAGE_BYTES, PAGE_ELEMENTS, PageSize};
use super::record::{Record, quoted, unix_ms, weight};
use super::server::Server;
use super::spool::{Seen, Spool};
use super::stream::{NO_PRODUCERS, Part};
use super::stream_reader::{self, StreamReader};
use super::tally::Tally;
use crate::cmd::remote::{Reply, Request, request};
use crate::kv::ValueType;

const BATCH_KEYS: usize = 64;
/// How often a key is read if it changes meanwhile.
const ATTEMPTS: u32 = 3;
/// The expiry of a key or field that does not exist.
const ABSENT: i64 = -2;

const NO_FIELD_EXPIRIES: &str = "HPEXPIRETIME was rejected, so fields may have lost their TTL";
const KEPT_CHANGING: &str =
    "it kept changing while being read; elements may be missing, outdated or repeated";
const UNWATCHED: &str =
    "it could not be watched; if it changed while being read, elements may be missing or repeated";

/// Passes the keys that start with `prefix` to `sink`, each once.
pub(super) fn scan(
    server: &mut dyn Server,
    prefix: &[u8],
    tally: &mut Tally,
    sink: &mut dyn FnMut(Record) -> Result<()>,
) -> Result<()> {
    let mut pattern: Vec<u8> = prefix.iter().flat_map(|byte| [b'\\', *byte]).collect();
    pattern.push(b'*');
    let mut scanner = Scanner::new(server, tally, sink)?;
    let (mut cursor, mut seen) = (0, Seen::default());
    loop {
        let request = request![
            "SCAN",
            cursor.to_string(),
            "MATCH",
            pattern.clone(),
            "COUNT",
            PAGE_ELEMENTS.to_string()
        ];
        let (next, listed) = scan_reply(scanner.server.read(request)?).context("cannot list the keys")?;
        let mut keys = Vec::with_capacity(listed.len());
        for key in listed {
            if seen.insert(xxh3_128(&key), 1)?.is_none() {
                keys.push(key);
            }
        }
        keys.chunks(BATCH_KEYS)
            .try_for_each(|keys| scanner.read_batch(keys))?;
        if next == 0 {
            return Ok(());
        }
        cursor = next;
    }
}

/// Passes those of these keys that exist to `sink`.
pub(super) fn read_keys(
    server: &mut dyn Server,
    keys: &[Bytes],
    sink: &mut dyn FnMut(Record) -> Result<()>,
) -> Result<()> {
    let mut tally = Tally::default();
    let mut scanner = Scanner::new(server, &mut tally, sink)?;
    keys.chunks(BATCH_KEYS)
        .try_for_each(|keys| scanner.read_batch(keys))
}

fn scan_reply(reply: Reply) -> Result<(u64, Vec<Bytes>)> {
    let [cursor, items] = reply.into_array()?;
    Ok((
        str::from_utf8(&cursor.into_bytes()?)?.parse()?,
        items.into_strings()?,
    ))
}

struct Scanner<'a> {
    server: &'a mut dyn Server,
    tally: &'a mut Tally,
    sink: &'a mut dyn FnMut(Record) -> Result<()>,
    has_expiretime: bool,
    has_field_expiries: bool,
    /// Converts this machine's time to the server's, to which `PTTL` is relative.
    clock_offset_ms: i64,
    /// What the latest attempt to read a large key has left out.
    omission: Option<&'static str>,
}

/// What one attempt to read a large key has found.
enum Found {
    Whole(Spool),
    /// The key changed, but kept its type and about its size.
    Changed(Spool),
    /// The key was replaced, or has shrunk so much that it may have been.
    Replaced,
    Absent,
}

impl<'a> Scanner<'a> {
    fn new(
        server: &'a mut dyn Server,
        tally: &'a mut Tally,
        sink: &'a mut dyn FnMut(Record) -> Result<()>,
    ) -> Result<Scanner<'a>> {
        // PEXPIRETIME needs Redis 7.
        let has_expiretime = server.read(request!["PEXPIRETIME", "key"])?.code() != Some(b"ERR");
        let probe = request!["HPEXPIRETIME", "key", "FIELDS", "1", "field"];
        let has_field_expiries = server.read(probe)?.code() != Some(b"ERR");
        let clock_offset_ms = match has_expiretime {
            true => 0,
            false => server.clock_offset_ms()?.unwrap_or(0),
        };
        Ok(Scanner {
            clock_offset_ms,
            server,
            tally,
            sink,
            has_expiretime,
            has_field_expiries,
            omission: None,
        })
    }

    /// Takes four round trips, plus those for streams and large keys.
    fn read_batch(&mut self, keys: &[Bytes]) -> Result<()> {
        let requests: Vec<_> = keys.iter().map(|key| request!["TYPE", key.clone()]).collect();
        let mut pagers = Vec::new();
        for (key, reply) in keys.iter().zip(self.server.read_all(&requests)?) {
            let name = reply.into_bytes().with_context(|| cannot_read(key))?;
            match ValueType::parse(&name) {
                Some(ValueType::Stream) => self.read_large(key)?,
                Some(kind) => pagers.push(Pager::new(key, kind, PageSize::FULL)),
                None if name == "none" => {}
                None => self
                    .tally
                    .skip(key, &format!("unsupported type {}", quoted(&name))),
            }
        }
        let requests: Vec<_> = pagers.iter().map(Pager::size_request).collect();
        let sizes = self.server.read_all(&requests)?;
        let (mut group, mut bytes) = (Vec::new(), 0);
        for (pager, size) in pagers.into_iter().zip(sizes) {
            let size = size.into_integer().map_or(0, i64::unsigned_abs);
            if size > PAGE_BYTES && pager.kind != ValueType::String {
                self.read_large(&pager.key)?;
                continue;
            }
            bytes += size;
            group.push(pager);
            if bytes >= PAGE_BYTES {
                self.read_values(std::mem::take(&mut group))?;
                bytes = 0;
            }
        }
        self.read_values(group)
    }

    /// Passes on the keys that fit into one page, and reads the others again.
    fn read_values(&mut self, pagers: Vec<Pager>) -> Result<()> {
        let requests = pagers
            .iter()
            .flat_map(|pager| [pager.request(), self.expiry_request(&pager.key)]);
        let requests: Vec<_> = requests.collect();
        let mut replies = self.server.read_all(&requests)?.into_iter();
        let (mut small, mut large) = (Vec::new(), Vec::new());
        for mut pager in pagers {
            let (page, expiry) = replies.next().zip(replies.next()).context("no reply")?;
            let expiry = expiry.into_integer().with_context(|| cannot_read(&pager.key))?;
            if matches!(page.code(), Some(b"WRONGTYPE" | b"ERR")) {
                large.push(pager.key);
            } else if page != Reply::Nil && expiry != ABSENT {
                let mut record = pager.advance(page).with_context(|| cannot_read(&pager.key))?;
                record.expires_at_ms = self.expires_at_ms(expiry);
                match record.more || record.is_empty() {
                    true => large.push(pager.key),
                    false => small.push(record),
                }
            }
        }
        let requests: Vec<_> = small
            .iter()
            .filter_map(|record| self.expiries_request(record))
            .collect();
        let mut replies = match requests.is_empty() {
            true => Vec::new().into_iter(),
            false => self.server.read_all(&requests)?.into_iter(),
        };
        for mut record in small {
            let count = record.items.len();
            if record.kind == ValueType::Hash
                && let Some(reply) = replies.next()
                && add_expiries(&mut record, reply).is_err()
            {
                self.tally.flag(&record.key, NO_FIELD_EXPIRIES);
            }
            match record.items.len() == count {
                true => (self.sink)(record)?,
                false => large.push(record.key),
            }
        }
        large.iter().try_for_each(|key| self.read_large(key))
    }

    fn expiry_request(&self, key: &Bytes) -> Request {
        request![
            if self.has_expiretime {
                "PEXPIRETIME"
            } else {
                "PTTL"
            },
            key.clone()
        ]
    }

    /// Converts the reply to [`Scanner::expiry_request`] to a time on the server's clock.
    fn expires_at_ms(&self, reply: i64) -> Option<u64> {
        let ms = u64::try_from(reply).ok()?;
        Some(match self.has_expiretime {
            true => ms,
            false => unix_ms()
                .saturating_add_signed(self.clock_offset_ms)
                .saturating_add(ms),
        })
    }

    /// The request for the expiries of the fields in a page of a hash.
    fn expiries_request(&self, page: &Record) -> Option<Request> {
        if page.kind != ValueType::Hash || !self.has_field_expiries || page.is_empty() {
            return None;
        }
        let count = (page.items.len() / 2).to_string();
        let mut request = request!["HPEXPIRETIME", page.key.clone(), "FIELDS", count];
        request.extend(page.items.iter().step_by(2).cloned());
        Some(request)
    }

    /// Reads a key of any size and type, and again if it has changed meanwhile.
    fn read_large(&mut self, key: &Bytes) -> Result<()> {
        for attempt in 1..=ATTEMPTS {
            let watch = self.server.watch(key)?;
            self.omission = None;
            let found = self.read_once(key).with_context(|| cannot_read(key))?;
            let has_changed = self.server.has_changed(key, &watch)?;
            let (spool, doubt) = match (found, has_changed) {
                (Found::Absent, _) => return Ok(()),
                (Found::Whole(spool), Some(false)) => (spool, None),
                (Found::Whole(spool), None) => (spool, Some(UNWATCHED)),
                (Found::Whole(spool) | Found::Changed(spool), _) if attempt == ATTEMPTS => {
                    self.tally.mark_incomplete();
                    (spool, Some(KEPT_CHANGING))
                }
                _ => continue,
            };
            for reason in doubt.into_iter().chain(self.omission) {
                self.tally.flag(key, reason);
            }
            return spool.replay(self.sink);
        }
        self.tally.skip(key, "it kept being replaced while being read");
        Ok(())
    }

    /// The lengths before and after reveal a deletion even where keys cannot be watched.
    fn read_once(&mut self, key: &Bytes) -> Result<Found> {
        let replies = self.server.read_all(&[
            request!["TYPE", key.clone()],
            self.expiry_request(key),
            usage_request(key),
        ])?;
        let [name, expiry, usage] = Reply::List(replies).into_array()?;
        let (name, expiry) = (name.into_bytes()?, expiry.into_integer()?);
        let Some(kind) = ValueType::parse(&name) else {
            if name != "none" {
                self.tally
                    .skip(key, &format!("unsupported type {}", quoted(&name)));
            }
            return Ok(Found::Absent);
        };
        let template = Record {
            expires_at_ms: self.expires_at_ms(expiry),
            ..Record::new(key.clone(), kind, Vec::new())
        };
        let (before, mut spool) = (self.length(key, kind)?, Spool::default());
        let size = PageSize::new(before, usage.into_integer().ok().map(i64::unsigned_abs));
        let count = match kind {
            ValueType::Stream => {
                let description = self.server.read(stream_reader::describe(key))?;
                match description.code() {
                    Some(b"ERR" | b"NOPERM" | b"WRONGTYPE") => return self.reject_stream(key),
                    _ => self.read_stream(&template, description, size, &mut spool)?,
                }
            }
            _ => self.read_pages(&template, size, &mut spool)?,
        };
        let after = self.length(key, kind)?;
        Ok(match (count.filter(|_| expiry != ABSENT), before.zip(after)) {
            (None, _) => Found::Replaced,
            (Some(0), _) if kind != ValueType::Stream => Found::Replaced,
            (Some(_), None) => Found::Whole(spool),
            (Some(count), Some((before, after))) if before == after && count >= before => Found::Whole(spool),
            (Some(count), Some((before, after))) if count.min(after) >= before / 2 => Found::Changed(spool),
            // A queue or a capped stream may be consumed faster than it is read, and its parts still agree.
            (Some(_), Some((_, after))) if kind == ValueType::Stream && after > 0 => Found::Changed(spool),
            _ => Found::Replaced,
        })
    }

    /// The number of elements: 0 if the key has another type, and `None` if the user may not ask.
    fn length(&mut self, key: &Bytes, kind: ValueType) -> Result<Option<u64>> {
        let command = match kind {
            ValueType::String => return Ok(None),
            ValueType::Hash => "HLEN",
            ValueType::List => "LLEN",
            ValueType::Set => "SCARD",
            ValueType::SortedSet => "ZCARD",
            ValueType::Stream => "XLEN",
        };
        Ok(match self.server.read(request![command, key.clone()])? {
            Reply::Integer(length) => Some(length.unsigned_abs()),
            reply => (reply.code() == Some(b"WRONGTYPE")).then_some(0),
        })
    }

    /// Tells a stream that has gone from one that may not be described.
    fn reject_stream(&mut self, key: &Bytes) -> Result<Found> {
        if self.server.read(request!["TYPE", key.clone()])?.into_bytes()? != "stream" {
            return Ok(Found::Replaced);
        }
        self.tally.skip(key, "XINFO STREAM FULL was rejected");
        Ok(Found::Absent)
    }

    /// Returns the number of entries, or `None` if the stream or one of its groups was removed.
    fn read_stream(
        &mut self,
        template: &Record,
        description: Reply,
        page_size: PageSize,
        spool: &mut Spool,
    ) -> Result<Option<u64>> {
        let mut count = 0;
        let mut reader = StreamReader {
            server: &mut *self.server,
            key: &template.key,
            page_size,
            has_producers: false,
            sink: &mut |parts: Vec<Part>| {
                count += parts.iter().filter(|part| matches!(part, Part::Entry(_))).count() as u64;
                spool.push(Record {
                    parts,
                    ..template.clone()
                })
            },
        };
        let is_whole = reader.read(description)?;
        self.omission = reader.has_producers.then_some(NO_PRODUCERS);
        Ok(is_whole.then_some(count))
    }

    /// Returns the number of elements, or `None` if the key changed its type or a string was removed.
    fn read_pages(&mut self, template: &Record, size: PageSize, spool: &mut Spool) -> Result<Option<u64>> {
        let (mut pager, mut count) = (Pager::new(&template.key, template.kind, size), 0);
        let width = 1 + usize::from(matches!(pager.kind, ValueType::Hash | ValueType::SortedSet));
        loop {
            let page = self.server.read(pager.request())?;
            if page.code() == Some(b"ERR") && pager.size.shrink() {
                // Large elements can exceed the limit on a reply's size.
                continue;
            } else if page.code() == Some(b"WRONGTYPE") || page == Reply::Nil {
                return Ok(None);
            }
            let mut record = pager.advance(page)?;
            pager
                .size
                .adapt(record.items.len() / width, weight(&record.items));
            if let Some(request) = self.expiries_request(&record) {
                let reply = self.server.read(request)?;
                if reply.code() == Some(b"WRONGTYPE") {
                    return Ok(None);
                }
                if add_expiries(&mut record, reply).is_err() {
                    self.omission = Some(NO_FIELD_EXPIRIES);
                }
            }
            let more = record.more;
            count += (record.items.len() / width) as u64;
            record.expires_at_ms = template.expires_at_ms;
            spool.push(record)?;
            if !more {
                break;
            }
        }
        Ok(Some(count))
    }
}

/// Adds the reply to `HPEXPIRETIME` to a page of a hash, and drops the fields that have gone meanwhile.
fn add_expiries(record: &mut Record, reply: Reply) -> Result<()> {
    let times = reply
        .into_list()?
        .into_iter()
        .map(Reply::into_integer)
        .collect::<Result<Vec<_>>>()?;
    for (pair, time) in std::mem::take(&mut record.items).chunks(2).zip(times) {
        if time != ABSENT {
            record.items.extend_from_slice(pair);
            record
                .field_expiries
                .extend(pair.first().cloned().zip(u64::try_from(time).ok()));
        }
    }
    Ok(())
}

/// Redis estimates a collection's size from a sample, which here costs no more than reading a page.
fn usage_request(key: &Bytes) -> Request {
    request![
        "MEMORY",
        "USAGE",
        key.clone(),
        "SAMPLES",
        PAGE_ELEMENTS.to_string()
    ]
}

fn cannot_read(key: &[u8]) -> String {
    format!("cannot read {}", quoted(key))
}

/// A position within one key.
struct Pager {
    key: Bytes,
    kind: ValueType,
    /// A list index or a scan cursor.
    position: u64,
    size: PageSize,
}

impl Pager {
    fn new(key: &Bytes, kind: ValueType, size: PageSize) -> Pager {
        Pager {
            key: key.clone(),
            kind,
            position: 0,
            size,
        }
    }

    fn size_request(&self) -> Request {
        match self.kind {
            ValueType::String => request!["STRLEN", self.key.clone()],
            _ => usage_request(&self.key),
        }
    }

    fn request(&self) -> Request {
        let (key, position) = (self.key.clone(), self.position.to_string());
        let scan = match self.kind {
            ValueType::String => return request!["GET", key],
            ValueType::List => {
                return request![
                    "LRANGE",
                    key,
                    position,
                    (self.position + self.size.count() - 1).to_string()
                ];
            }
            ValueType::Stream => return stream_reader::describe(&key),
            ValueType::Hash => "HSCAN",
            ValueType::Set => "SSCAN",
            ValueType::SortedSet => "ZSCAN",
        };
        request![scan, key, position, "COUNT", self.size.count().to_string()]
    }

    fn advance(&mut self, page: Reply) -> Result<Record> {
        let (next, items) = match self.kind {
            ValueType::String => (0, vec![page.into_bytes()?]),
            ValueType::List => {
                let items = page.into_strings()?;
                let is_full = items.len() as u64 == self.size.count();
                (
                    if is_full {
                        self.position + self.size.count()
                    } else {
                        0
                    },
                    items,
                )
            }
            _ => scan_reply(page)?,
        };
        let more = next != 0;
        if more {
            self.position = next;
        }
        Ok(Record {
            more,
            ..Record::new(self.key.clone(), self.kind, items)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// The type and the members of the only key.
    type Value = Option<(&'static str, Range<u64>)>;

    /// Replaces its key before the requests with certain numbers.
    struct Fake {
        value: Value,
        changes: Vec<(usize, Value)>,
        requests: usize,
        revision: i64,
        can_watch: bool,
    }

    impl Fake {
        fn reply(&mut self, request: &Request) -> Reply {
            self.requests += 1;
            if let Some((_, value)) = self.changes.iter().find(|(at, _)| *at == self.requests) {
                (self.value, self.revision) = (value.clone(), self.revision + 1);
            }
            let (kind, members) = self.value.clone().unwrap_or(("none", 0..0));
            let text = |number: u64| Reply::Value(number.to_string().into());
            let page = |next, items| Reply::List(vec![text(next), Reply::List(items)]);
            match (str::from_utf8(&request[0]).unwrap(), kind) {
                ("SCAN", _) => page(0, vec![Reply::Value("k".into())]),
                ("TYPE", _) => Reply::Text(kind.into()),
                ("PEXPIRETIME", _) => Reply::Integer(if kind == "none" { -2 } else { -1 }),
                ("REV", _) if self.can_watch => Reply::Integer(self.revision),
                ("STRLEN", _) => Reply::Integer(1),
                ("GET", "string") => text(members.start),
                ("SCARD", "set" | "none") => Reply::Integer(members.count() as i64),
                ("SSCAN", "set" | "none") => {
                    let cursor: usize = str::from_utf8(&request[2]).unwrap().parse().unwrap();
                    let next = if cursor + 2 < members.clone().count() {
                        cursor + 2
                    } else {
                        0
                    };
                    page(next as u64, members.skip(cursor).take(2).map(text).collect())
                }
                ("SCARD" | "SSCAN", _) => Reply::error("WRONGTYPE"),
                _ => Reply::error("ERR unknown command"),
            }
        }
    }

    impl Server for Fake {
        fn read_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>> {
            Ok(requests.iter().map(|request| self.reply(request)).collect())
        }
    }

    fn copy(changes: Vec<(usize, Value)>, can_watch: bool) -> (Vec<u64>, Tally) {
        let mut server = Fake {
            value: Some(("set", 0..10)),
            changes,
            requests: 0,
            revision: 0,
            can_watch,
        };
        let (mut members, mut is_open, mut tally) = (Vec::new(), false, Tally::default());
        let mut sink = |record: Record| {
            let parse = |item: &Bytes| str::from_utf8(item).unwrap().parse::<u64>().unwrap();
            members.extend(record.items.iter().map(parse));
            is_open = record.more;
            Ok(())
        };
        scan(&mut server, b"", &mut tally, &mut sink).unwrap();
        assert!(!is_open);
        (members, tally)
    }

    #[test]
    fn a_key_that_ends_at_any_moment_is_whole_or_absent() {
        let old: Vec<u64> = (0..10).collect();
        for (value, needs_watch) in [
            (None, false),
            (Some(("string", 20..21)), false),
            (Some(("set", 20..21)), false),
            (Some(("set", 20..40)), false),
            (Some(("set", 20..30)), true),
        ] {
            let new: Vec<u64> = value.clone().map_or(0..0, |(_, members)| members).collect();
            for (at, can_watch) in (1..25).flat_map(|at| [(at, true), (at, needs_watch)]) {
                let (members, _) = copy(vec![(at, value.clone())], can_watch);
                assert!(members == old || members == new, "{value:?} at {at}: {members:?}");
            }
        }
    }

    #[test]
    fn a_key_that_keeps_changing_is_copied_and_reported() {
        let (members, tally) = copy((1..99).map(|at| (at, Some(("set", 0..10)))).collect(), true);
        assert_eq!(members.len(), 10);
        assert!(format!("{tally:?}").contains("kept changing") && !tally.is_complete());
    }

    #[test]
    fn a_key_of_several_pages_is_reported_if_it_cannot_be_watched() {
        let (members, tally) = copy(Vec::new(), false);
        assert!(members.len() == 10 && format!("{tally:?}").contains(UNWATCHED));
        assert!(copy(Vec::new(), true).1.is_empty());
        let (members, tally) = copy(vec![(1, Some(("set", 0..2)))], false);
        assert!(members == [0, 1] && tally.is_empty());
    }

    /// Replies by a function of the arguments, and records the most bytes of elements in one round trip.
    struct Scripted<F>(F, usize);

    impl<F: FnMut(&[&str]) -> Option<Reply>> Server for Scripted<F> {
        fn read_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>> {
            let mut replies = Vec::new();
            for request in requests {
                let arguments: Vec<_> = request.iter().map(|part| str::from_utf8(part).unwrap()).collect();
                replies.push((self.0)(&arguments).unwrap_or(Reply::error("ERR unknown command")));
            }
            let pages = replies
                .iter()
                .filter_map(|reply| reply.clone().into_strings().ok());
            self.1 = self.1.max(pages.flatten().map(|item| item.len()).sum());
            Ok(replies)
        }
    }

    fn strings(items: &[&str]) -> Reply {
        Reply::List(
            items
                .iter()
                .map(|item| Reply::Value(item.to_string().into()))
                .collect(),
        )
    }

    fn listing(keys: &[&str]) -> Reply {
        Reply::List(vec![Reply::Value("0".into()), strings(keys)])
    }

    #[test]
    #[ignore = "slow"]
    fn pages_and_batches_of_large_elements_are_bounded_in_bytes() {
        let element = Reply::Value(vec![b'x'; 1 << 20].into());
        for (keys, length, peak_mib) in [(&["a", "b", "c", "d"][..], 15, 30), (&["a"][..], 17, 16)] {
            let reply = |arguments: &[&str]| {
                Some(match arguments {
                    ["SCAN", ..] => listing(keys),
                    ["TYPE", _] => Reply::Text("list".into()),
                    ["PEXPIRETIME" | "REV", _] => Reply::Integer(-1),
                    ["MEMORY", ..] => Reply::Integer(length << 20),
                    ["LLEN", _] => Reply::Integer(length),
                    ["LRANGE", _, first, last] => {
                        let range =
                            first.parse::<i64>().unwrap()..=last.parse::<i64>().unwrap().min(length - 1);
                        Reply::List(range.map(|_| element.clone()).collect())
                    }
                    _ => return None,
                })
            };
            let (mut server, mut tally, mut count) = (Scripted(reply, 0), Tally::default(), 0);
            let mut sink = |record: Record| {
                count += record.items.len() as i64;
                Ok(())
            };
            scan(&mut server, b"", &mut tally, &mut sink).unwrap();
            assert!(count == keys.len() as i64 * length && tally.is_empty());
            assert_eq!(server.1 >> 20, peak_mib);
        }
    }

    #[test]
    fn a_ttl_counts_from_the_servers_clock_if_this_machine_is_an_hour_ahead() {
        let seconds = unix_ms() / 1000 - 3600;
        let reply = |arguments: &[&str]| {
            Some(match arguments {
                ["TIME"] => strings(&[&seconds.to_string(), "0"]),
                ["SCAN", ..] => listing(&["cart"]),
                ["TYPE", _] => Reply::Text("string".into()),
                ["GET", _] => Reply::Value("x".into()),
                ["PTTL", _] => Reply::Integer(1_800_000),
                _ => return None,
            })
        };
        let mut ttls = Vec::new();
        let mut sink = |record: Record| {
            ttls.push(record.expires_at_ms.unwrap() / 1000 - seconds);
            Ok(())
        };
        scan(&mut Scripted(reply, 0), b"", &mut Tally::default(), &mut sink).unwrap();
        assert!(matches!(ttls[..], [1799..2400]), "{ttls:?}");
    }

    #[test]
    fn a_stream_with_producers_is_reported() {
        for producers in [0, 1] {
            let text = |text: &'static str| Reply::Value(text.into());
            let reply = |arguments: &[&str]| {
                Some(match arguments {
                    ["SCAN", ..] => listing(&["s"]),
                    ["TYPE", _] => text("stream"),
                    ["PEXPIRETIME" | "REV", _] => Reply::Integer(-1),
                    ["XRANGE", ..] => strings(&[]),
                    ["XINFO", ..] => Reply::List(vec![
                        text("last-generated-id"),
                        text("1-1"),
                        text("pids-tracked"),
                        Reply::Integer(producers),
                        text("groups"),
                        strings(&[]),
                    ]),
                    _ => return None,
                })
            };
            let mut tally = Tally::default();
            scan(&mut Scripted(reply, 0), b"", &mut tally, &mut |_| Ok(())).unwrap();
            assert_eq!(format!("{tally:?}").contains(NO_PRODUCERS), producers > 0);
        }
    }
}
