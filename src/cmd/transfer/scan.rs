//! Reads all keys of a running server in small batches, with commands that raftline and Redis share.

use std::collections::HashSet;

use anyhow::{Context, Result};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::record::{Record, quoted, unix_ms};
use super::server::Server;
use super::stream_reader::{self, StreamReader};
use super::tally::Tally;
use crate::cmd::remote::{Reply, Request, request};
use crate::kv::ValueType;

const BATCH_KEYS: usize = 64;
/// The strings that are read together, unless one is longer.
const BATCH_STRING_BYTES: u64 = 16 << 20;
const PAGE_ELEMENTS: u64 = 1000;

/// Passes the keys that start with `prefix` to `sink`, each once.
pub(super) fn scan(
    server: &mut dyn Server,
    prefix: &[u8],
    tally: &mut Tally,
    sink: &mut dyn FnMut(Record) -> Result<()>,
) -> Result<()> {
    let mut pattern: Vec<u8> = prefix.iter().flat_map(|byte| [b'\\', *byte]).collect();
    pattern.push(b'*');
    // PEXPIRETIME needs Redis 7.
    let has_expiretime = server.read(request!["PEXPIRETIME", "key"])?.code() != Some(b"ERR");
    let probe = request!["HPEXPIRETIME", "key", "FIELDS", "1", "field"];
    let has_field_expiries = server.read(probe)?.code() != Some(b"ERR");
    let mut scanner = Scanner {
        server,
        tally,
        sink,
        has_expiretime,
        has_field_expiries,
    };
    let (mut cursor, mut seen) = (0, HashSet::new());
    loop {
        let request = request![
            "SCAN",
            cursor.to_string(),
            "MATCH",
            pattern.clone(),
            "COUNT",
            PAGE_ELEMENTS.to_string()
        ];
        let (next, mut keys) = scan_reply(scanner.server.read(request)?).context("cannot list the keys")?;
        keys.retain(|key| seen.insert(xxh3_128(key)));
        keys.chunks(BATCH_KEYS)
            .try_for_each(|keys| scanner.read_batch(keys))?;
        if next == 0 {
            return Ok(());
        }
        cursor = next;
    }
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
}

impl Scanner<'_> {
    /// Takes four round trips, plus those for long strings, streams and the further pages of large collections.
    fn read_batch(&mut self, keys: &[Bytes]) -> Result<()> {
        let requests: Vec<_> = keys.iter().map(|key| request!["TYPE", key.clone()]).collect();
        let mut pagers = Vec::new();
        for (key, reply) in keys.iter().zip(self.server.read_all(&requests)?) {
            let name = reply.into_bytes().with_context(|| cannot_read(key))?;
            match ValueType::parse(&name) {
                Some(kind) => pagers.push(Pager {
                    key: key.clone(),
                    kind,
                    position: 0,
                    count: PAGE_ELEMENTS,
                }),
                None if name == "none" => {}
                None => self
                    .tally
                    .skip(key, &format!("unsupported type {}", quoted(&name))),
            }
        }
        let is_string = |pager: &Pager| pager.kind == ValueType::String;
        let strings = pagers.iter().filter(|pager| is_string(pager));
        let requests: Vec<_> = strings
            .map(|pager| request!["STRLEN", pager.key.clone()])
            .collect();
        let mut lengths = match requests.is_empty() {
            true => Vec::new().into_iter(),
            false => self.server.read_all(&requests)?.into_iter(),
        };
        let (mut group, mut bytes) = (Vec::new(), 0);
        for pager in pagers {
            if is_string(&pager)
                && let Some(Reply::Integer(length)) = lengths.next()
            {
                bytes += length.unsigned_abs();
            }
            group.push(pager);
            if bytes >= BATCH_STRING_BYTES {
                self.read_values(std::mem::take(&mut group))?;
                bytes = 0;
            }
        }
        self.read_values(group)
    }

    fn read_values(&mut self, pagers: Vec<Pager>) -> Result<()> {
        let expiry = if self.has_expiretime {
            "PEXPIRETIME"
        } else {
            "PTTL"
        };
        let mut requests = Vec::new();
        for pager in &pagers {
            requests.extend(self.version_request(pager));
            requests.extend([pager.request(), request![expiry, pager.key.clone()]]);
        }
        let mut replies = self.server.read_all(&requests)?.into_iter();
        let epoch = if self.has_expiretime { 0 } else { unix_ms() };
        let mut firsts = Vec::new();
        for pager in pagers {
            let version = self
                .version_request(&pager)
                .and_then(|request| Some((request, replies.next()?)));
            let (page, expiry) = replies.next().zip(replies.next()).context("no reply")?;
            let expiry = expiry.into_integer().with_context(|| cannot_read(&pager.key))?;
            if page.code() == Some(b"WRONGTYPE") {
                self.tally.skip(&pager.key, "type changed during the scan");
            } else if page != Reply::Nil && expiry != -2 {
                firsts.push((
                    pager,
                    page,
                    u64::try_from(expiry).ok().map(|ms| epoch + ms),
                    version,
                ));
            }
        }
        let requests: Vec<_> = firsts
            .iter()
            .map(|(pager, page, ..)| self.expiries_request(pager, page))
            .collect();
        let needed: Vec<_> = requests.iter().flatten().cloned().collect();
        let mut replies = match needed.is_empty() {
            true => Vec::new().into_iter(),
            false => self.server.read_all(&needed)?.into_iter(),
        };
        for ((pager, page, expiry, version), request) in firsts.into_iter().zip(requests) {
            match pager.kind {
                ValueType::Stream => self.read_stream(&pager.key, page, expiry)?,
                _ => self.read_key(
                    pager,
                    (page, request.and_then(|_| replies.next())),
                    expiry,
                    version,
                )?,
            }
        }
        Ok(())
    }

    /// The request for the expiries of the fields in a page of a hash.
    fn expiries_request(&self, pager: &Pager, page: &Reply) -> Option<Request> {
        if pager.kind != ValueType::Hash || !self.has_field_expiries {
            return None;
        }
        let (_, items) = scan_reply(page.clone())
            .ok()
            .filter(|(_, items)| !items.is_empty())?;
        let mut request = request![
            "HPEXPIRETIME",
            pager.key.clone(),
            "FIELDS",
            (items.len() / 2).to_string()
        ];
        request.extend(items.into_iter().step_by(2));
        Some(request)
    }

    fn read_stream(&mut self, key: &Bytes, description: Reply, expires_at_ms: Option<u64>) -> Result<()> {
        if matches!(description.code(), Some(b"ERR" | b"NOPERM")) {
            self.tally.skip(key, "XINFO STREAM FULL was rejected");
            return Ok(());
        }
        let record = |parts, more| Record {
            parts,
            more,
            expires_at_ms,
            ..Record::new(key.clone(), ValueType::Stream, Vec::new())
        };
        // A page is held back until it is known whether another follows.
        let mut held = Vec::new();
        let mut reader = StreamReader {
            server: &mut *self.server,
            key,
            sink: &mut |parts| {
                if held.len() + parts.len() > PAGE_ELEMENTS as usize && !held.is_empty() {
                    (self.sink)(record(std::mem::take(&mut held), true))?;
                }
                held.extend(parts);
                Ok(())
            },
        };
        if !reader.read(description).with_context(|| cannot_read(key))? {
            self.tally
                .flag(key, "the stream or a group was removed while being read");
        }
        (self.sink)(record(held, false))
    }

    /// Lists are read by index, so a concurrent write can shift elements between pages.
    fn version_request(&self, pager: &Pager) -> Option<Request> {
        (pager.kind == ValueType::List).then(|| self.server.list_version(pager.key.clone()))
    }

    fn read_key(
        &mut self,
        mut pager: Pager,
        (mut page, mut expiries): (Reply, Option<Reply>),
        expires_at_ms: Option<u64>,
        version: Option<(Request, Reply)>,
    ) -> Result<()> {
        let mut lacks_expiries = false;
        loop {
            if page.code() == Some(b"ERR") && pager.count > 1 {
                // Large elements can exceed the limit on a reply's size.
                pager.count /= 10;
            } else {
                let mut record = pager.advance(page).with_context(|| cannot_read(&pager.key))?;
                lacks_expiries |= expiries.is_some_and(|reply| add_expiries(&mut record, reply).is_err());
                let more = record.more;
                (self.sink)(Record {
                    expires_at_ms,
                    ..record
                })?;
                if !more {
                    break;
                }
            }
            page = self.server.read(pager.request())?;
            let request = self.expiries_request(&pager, &page);
            expiries = request.map(|request| self.server.read(request)).transpose()?;
        }
        if lacks_expiries {
            self.tally.flag(
                &pager.key,
                "HPEXPIRETIME was rejected, so fields may have lost their TTL",
            );
        }
        if let Some((request, before)) = version
            && pager.position > 0
            && self.server.read(request)? != before
        {
            self.tally.flag(
                &pager.key,
                "list changed while being read; elements may be missing or repeated",
            );
        }
        Ok(())
    }
}

/// Adds the reply to `HPEXPIRETIME` to a page of a hash, and drops the fields that have gone meanwhile.
fn add_expiries(record: &mut Record, reply: Reply) -> Result<()> {
    const ABSENT: i64 = -2;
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

fn cannot_read(key: &[u8]) -> String {
    format!("cannot read {}", quoted(key))
}

/// A position within one key.
struct Pager {
    key: Bytes,
    kind: ValueType,
    /// A list index or a scan cursor.
    position: u64,
    count: u64,
}

impl Pager {
    fn request(&self) -> Request {
        let (key, position) = (self.key.clone(), self.position.to_string());
        let scan = match self.kind {
            ValueType::String => return request!["GET", key],
            ValueType::List => {
                return request![
                    "LRANGE",
                    key,
                    position,
                    (self.position + self.count - 1).to_string()
                ];
            }
            ValueType::Stream => return stream_reader::describe(&key),
            ValueType::Hash => "HSCAN",
            ValueType::Set => "SSCAN",
            ValueType::SortedSet => "ZSCAN",
        };
        request![scan, key, position, "COUNT", self.count.to_string()]
    }

    fn advance(&mut self, page: Reply) -> Result<Record> {
        let (next, items) = match self.kind {
            ValueType::String => (0, vec![page.into_bytes()?]),
            ValueType::List => {
                let items = page.into_strings()?;
                let is_full = items.len() as u64 == self.count;
                (if is_full { self.position + self.count } else { 0 }, items)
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
