//! Writes records to a running Redis or Valkey server. Each key appears atomically.
//!
//! A key of one chunk takes one `RESTORE`, and so does a stream, whose consumers no other command recreates. A larger
//! collection goes through [`Staging`].

use std::hash::{BuildHasher, RandomState};
use std::mem::{replace, take};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use super::compare::{self, Digest, EQUAL};
use super::library::{self, Library};
use super::loader::EXPIRED;
use super::rdb_writer::Value;
use super::record::{Record, quoted, unix_ms, weight};
use super::redis::Redis;
use super::server::{Server, info_field};
use super::staging::{Staging, has_expired};
use super::tally::Tally;
use crate::cmd::remote::{Reply, Request, request};
use crate::kv::ValueType;
use crate::kv::rdb::Dialect;

const BATCH_BYTES: usize = 256 << 10;
/// A little less than Redis's default `proto-max-bulk-len`.
const PAYLOAD_MAX_BYTES: usize = 500 << 20;

const LOST: &str = "its staging key expired or was evicted";

/// The key whose chunks are arriving.
enum Current {
    Payload(Box<Value>),
    /// The staging key, and whether it has been written.
    Staged(Staging, bool),
    /// The server has this key already.
    Present,
    Skipped,
}

pub(super) struct RedisWriter {
    redis: Redis,
    dialect: Dialect,
    /// See [`Server::clock_offset_ms`].
    pub clock_offset_ms: Option<i64>,
    overwrite: bool,
    database: u32,
    /// `RESTORE` requests, each with its key.
    batch: Vec<((Bytes, Digest), Request)>,
    batch_bytes: usize,
    current: Option<Current>,
    /// Of the current key, unless keys are overwritten.
    digest: Digest,
    /// Whether the current key has field TTLs that the server lacks.
    loses_expiries: bool,
    written: u64,
    tally: Tally,
}

impl RedisWriter {
    pub(super) fn new(mut redis: Redis, overwrite: bool) -> Result<RedisWriter> {
        let info = redis.read(request!["INFO"])?.into_result();
        let info = info.context("cannot read its version")?;
        Ok(RedisWriter {
            dialect: dialect(&info)?,
            clock_offset_ms: redis.clock_offset_ms()?,
            redis,
            overwrite,
            database: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            current: None,
            digest: Digest::default(),
            loses_expiries: false,
            written: 0,
            tally: Tally::default(),
        })
    }

    /// Completes the batch, and continues in this database.
    pub(super) fn select(&mut self, database: u32) -> Result<()> {
        if self.database != database {
            self.flush()?;
            self.redis.select(database)?;
            self.database = database;
        }
        Ok(())
    }

    pub(super) fn write(&mut self, record: &Record) -> Result<()> {
        self.select(record.database)?;
        self.write_chunk(record)
            .with_context(|| format!("cannot write {}", quoted(&record.key)))?;
        match self.batch_bytes >= BATCH_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    fn write_chunk(&mut self, chunk: &Record) -> Result<()> {
        if self.current.is_none() {
            (self.loses_expiries, self.digest) = (false, Digest::default());
            self.current = Some(self.begin(chunk)?);
        }
        if !self.overwrite {
            self.digest.add(chunk, self.now_ms());
        }
        self.loses_expiries |= self.dialect < Dialect::Redis74 && !chunk.field_expiries.is_empty();
        match &mut self.current {
            Some(Current::Payload(value)) => {
                value.add(chunk)?;
                if value.bytes() > PAYLOAD_MAX_BYTES {
                    self.current = Some(Current::Skipped);
                    self.tally
                        .skip(&chunk.key, "too large for RESTORE; see --format rdb");
                }
            }
            Some(Current::Staged(staging, is_started)) => {
                let (staging, is_first) = (staging.clone(), !replace(is_started, true));
                self.stage(chunk, &staging, is_first)?;
            }
            Some(Current::Present | Current::Skipped) | None => {}
        }
        match self.current.take_if(|_| !chunk.more) {
            Some(Current::Payload(value)) => self.restore(chunk, value.into_payload()?),
            Some(Current::Staged(staging, _)) => self.publish(chunk, &staging)?,
            Some(Current::Present) => self.report_present(&chunk.key),
            Some(Current::Skipped) | None => return Ok(()),
        }
        if self.loses_expiries {
            self.tally.mark_incomplete();
            self.tally.flag(
                &chunk.key,
                "its fields do not expire: that needs Redis 7.4 or Valkey 9",
            );
        }
        if chunk.kind == ValueType::Stream && self.dialect < Dialect::Redis72 {
            let note =
                "before Redis 7.2, consumers have no active time, and before 7.0, streams have no counters";
            self.tally.note(note.into());
        }
        Ok(())
    }

    /// The time on the server's clock.
    fn now_ms(&self) -> u64 {
        unix_ms().saturating_add_signed(self.clock_offset_ms.unwrap_or(0))
    }

    /// Compares the current key with the server's.
    fn report_present(&mut self, key: &Bytes) {
        compare::report_present(&mut self.redis, &[(key.clone(), self.digest)], &mut self.tally);
    }

    fn begin(&mut self, first: &Record) -> Result<Current> {
        let key = &first.key;
        if first.expires_at_ms.is_some_and(|time| time <= self.now_ms()) {
            self.tally.omit(key, EXPIRED);
            return Ok(Current::Skipped);
        }
        if first.more
            && !self.overwrite
            && self.redis.read(request!["EXISTS", key.clone()])?.into_integer()? > 0
        {
            return Ok(Current::Present);
        }
        if !first.more || first.kind == ValueType::Stream {
            return Ok(Current::Payload(Box::new(Value::new(first.kind, self.dialect))));
        }
        let suffix = format!(".raftline-export-{:x}", RandomState::new().hash_one(0));
        Ok(Current::Staged(
            Staging([key, suffix.as_bytes()].concat().into()),
            false,
        ))
    }

    fn restore(&mut self, last: &Record, payload: Bytes) {
        let expiry = last.expires_at_ms.unwrap_or(0).min(i64::MAX.unsigned_abs());
        let mut restore = request!["RESTORE", last.key.clone(), expiry.to_string(), payload, "ABSTTL"];
        restore.extend(self.overwrite.then(|| Bytes::from("REPLACE")));
        self.batch_bytes += weight(&restore);
        self.batch.push(((last.key.clone(), self.digest), restore));
    }

    fn stage(&mut self, chunk: &Record, staging: &Staging, is_first: bool) -> Result<()> {
        let mut commands = vec![staging.refresh()];
        commands.extend((chunk.kind == ValueType::Hash).then(|| staging.add_placeholder()));
        commands.extend(staging.add(chunk, is_first));
        if self.dialect >= Dialect::Redis74 {
            commands.extend(staging.expire_fields(chunk));
        }
        commands.push(staging.refresh());
        let replies = self.transact(commands)?;
        ensure!(is_first || replies.first() == Some(&Reply::Integer(1)), LOST);
        replies
            .into_iter()
            .try_for_each(|reply| reply.into_result().map(drop))
    }

    fn publish(&mut self, last: &Record, staging: &Staging) -> Result<()> {
        let mut commands = vec![staging.command("PERSIST")];
        commands.extend(staging.complete(last, last.kind == ValueType::Hash));
        commands.extend([
            staging.rename(&last.key, self.overwrite),
            staging.command("UNLINK"),
        ]);
        let replies = self.transact(commands)?;
        let [Reply::Integer(1), .., renamed, _] = replies.as_slice() else {
            bail!(LOST)
        };
        match renamed {
            reply if has_expired(reply) => self.tally.omit(&last.key, EXPIRED),
            Reply::Integer(0) => self.report_present(&last.key),
            reply => reply.clone().into_result().map(|_| self.written += 1)?,
        }
        Ok(())
    }

    /// Returns the replies of `EXEC`, or the first error before it.
    fn transact(&mut self, mut commands: Vec<Request>) -> Result<Vec<Reply>> {
        commands.insert(0, request!["MULTI"]);
        commands.push(request!["EXEC"]);
        let mut last = Reply::Nil;
        for reply in self.redis.read_all(&commands)? {
            last = reply.into_result()?;
        }
        last.into_list()
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        let (keys, requests): (Vec<_>, Vec<_>) = take(&mut self.batch).into_iter().unzip();
        self.batch_bytes = 0;
        let (mut result, mut present) = (Ok(()), Vec::new());
        for ((key, digest), reply) in keys.into_iter().zip(self.redis.read_all(&requests)?) {
            match (reply.code() == Some(b"BUSYKEY"), reply.into_result()) {
                (true, _) => present.push((key, digest)),
                (false, Ok(_)) => self.written += 1,
                (false, Err(error)) => {
                    result = result.and(Err(error.context(format!("cannot write {}", quoted(&key)))))
                }
            }
        }
        compare::report_present(&mut self.redis, &present, &mut self.tally);
        result
    }

    /// Reports the libraries that it skips, and returns the number of the others.
    pub(super) fn load_libraries(&mut self, libraries: &[Library]) -> Result<usize> {
        let mut loaded = 0;
        for library in libraries {
            match self.redis.read(library.load(self.overwrite))?.into_result() {
                Ok(_) => loaded += 1,
                Err(_) if library::present(&mut self.redis)?.contains(library) => {
                    library::report_skipped(library, EQUAL);
                }
                Err(error) => {
                    library::report_skipped(library, &error.to_string());
                    self.tally.mark_incomplete();
                }
            }
        }
        Ok(loaded)
    }

    /// See [`Tally::is_complete`]. The batch must be empty.
    pub(super) fn is_complete(&self) -> bool {
        self.tally.is_complete()
    }

    /// Reports the skipped keys and returns the number written. What cannot be cleaned up expires.
    pub(super) fn close(mut self) -> u64 {
        if let Some(Current::Staged(staging, _)) = self.current.take() {
            self.redis.read(staging.command("UNLINK")).ok();
        }
        self.tally.report();
        self.written
    }
}

/// The dialect of the server with this `INFO`. Fails if that server cannot take a copy.
pub(super) fn dialect(info: &Reply) -> Result<Dialect> {
    let field = |name: &str| info_field(info, name);
    let version = |name: &str| {
        let mut numbers = field(name)?.split('.').map(|number| number.parse::<u32>().ok());
        numbers.next()?.zip(numbers.next()?)
    };
    ensure!(
        field("cluster_enabled") != Some("1"),
        "it is part of a Redis Cluster; export to a single server, and use `redis-cli --cluster import`"
    );
    ensure!(
        field("role") != Some("slave"),
        "it is a replica; export to its master"
    );
    Ok(match (version("valkey_version"), version("redis_version")) {
        (Some((9.., _)), _) => Dialect::Valkey9,
        (_, Some((8.., _) | (7, 4..))) => Dialect::Redis74,
        (_, Some((7, 2..))) => Dialect::Redis72,
        (_, Some((7, _))) => Dialect::Redis70,
        (_, Some((5.., _))) => Dialect::Redis5,
        _ => bail!("an export needs Redis 5 or later"),
    })
}
