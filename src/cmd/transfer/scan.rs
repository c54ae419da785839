//! Reads all keys of a running server in small batches, with commands that raftline and Redis share.

use std::collections::HashSet;

use anyhow::{Context, Result};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::record::{Record, quoted, unix_ms};
use super::server::Server;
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
    let mut scanner = Scanner {
        server,
        tally,
        sink,
        has_expiretime,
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
}

impl Scanner<'_> {
    /// Takes three round trips, plus those for long strings and the further pages of large collections.
    fn read_batch(&mut self, keys: &[Bytes]) -> Result<()> {
        let requests: Vec<_> = keys.iter().map(|key| request!["TYPE", key.clone()]).collect();
        let mut pagers = Vec::new();
        for (key, reply) in keys.iter().zip(self.server.read_all(&requests)?) {
            let name = reply.into_bytes().with_context(|| cannot_read(key))?;
            match ValueType::parse(&name).filter(|kind| *kind != ValueType::Stream) {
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
        for pager in pagers {
            let version = self
                .version_request(&pager)
                .and_then(|request| Some((request, replies.next()?)));
            let (page, expiry) = replies.next().zip(replies.next()).context("no reply")?;
            let expiry = expiry.into_integer().with_context(|| cannot_read(&pager.key))?;
            if page.code() == Some(b"WRONGTYPE") {
                self.tally.skip(&pager.key, "type changed during the scan");
            } else if page != Reply::Nil && expiry != -2 {
                self.read_key(
                    pager,
                    page,
                    u64::try_from(expiry).ok().map(|ms| epoch + ms),
                    version,
                )?;
            }
        }
        Ok(())
    }

    /// Lists are read by index, so a concurrent write can shift elements between pages.
    fn version_request(&self, pager: &Pager) -> Option<Request> {
        (pager.kind == ValueType::List).then(|| self.server.list_version(pager.key.clone()))
    }

    fn read_key(
        &mut self,
        mut pager: Pager,
        mut page: Reply,
        expires_at_ms: Option<u64>,
        version: Option<(Request, Reply)>,
    ) -> Result<()> {
        loop {
            if page.code() == Some(b"ERR") && pager.count > 1 {
                // Large elements can exceed the limit on a reply's size.
                pager.count /= 10;
            } else {
                let record = pager.advance(page).with_context(|| cannot_read(&pager.key))?;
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
            ValueType::String | ValueType::Stream => return request!["GET", key],
            ValueType::List => {
                return request![
                    "LRANGE",
                    key,
                    position,
                    (self.position + self.count - 1).to_string()
                ];
            }
            ValueType::Hash => "HSCAN",
            ValueType::Set => "SSCAN",
            ValueType::SortedSet => "ZSCAN",
        };
        request![scan, key, position, "COUNT", self.count.to_string()]
    }

    fn advance(&mut self, page: Reply) -> Result<Record> {
        let (next, items) = match self.kind {
            ValueType::String | ValueType::Stream => (0, vec![page.into_bytes()?]),
            ValueType::List => {
                let items = page.into_strings()?;
                let is_full = items.len() as u64 == self.count;
                (if is_full { self.position + self.count } else { 0 }, items)
            }
            ValueType::Hash | ValueType::Set | ValueType::SortedSet => scan_reply(page)?,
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
