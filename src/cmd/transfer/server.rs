//! Blocking access to a server, and its implementation for a raftline cluster.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use tokio::runtime::Runtime;

use super::record::{quoted, unix_ms};
use crate::base::slot::{SLOTS, SlotRange};
use crate::cmd::remote::{BackupDenied, Caller, Download, Reply, Request, Shard, request};
use crate::cmd::{Failure, NodeArguments, runtime, warn};

/// The time limit for one request, including retries.
pub(super) const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// Clocks that differ by less count as equal, so that expiries stay exact.
pub(super) const CLOCK_TOLERANCE_MS: u64 = 2000;

pub(super) trait Server {
    /// Returns one reply for each request.
    fn read_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>>;

    /// Starts to watch a key for changes. Returns what [`Server::has_changed`] needs.
    fn watch(&mut self, key: &Bytes) -> Result<Reply> {
        self.read(request!["REV", key.clone()])
    }

    /// Ends the watch. Returns `None` if the server or the user's permissions do not allow one.
    fn has_changed(&mut self, key: &Bytes, watch: &Reply) -> Result<Option<bool>> {
        let has_changed = self.watch(key)? != *watch;
        Ok((has_changed || watch.code().is_none()).then_some(has_changed))
    }

    /// How far the server's clock is ahead of this machine's; `None` if the user may not run `TIME`.
    fn clock_offset_ms(&mut self) -> Result<Option<i64>> {
        let before_ms = unix_ms();
        let time_ms = time_ms(self.read(request!["TIME"])?);
        let local_ms = before_ms.midpoint(unix_ms());
        Ok(time_ms.map(|time_ms| time_ms.wrapping_sub(local_ms).cast_signed()))
    }

    fn read(&mut self, request: Request) -> Result<Reply> {
        self.read_all(&[request])?.pop().context("no reply")
    }
}

/// A reply of alternating names and values.
pub(super) struct Fields(HashMap<Bytes, Reply>);

impl Fields {
    pub(super) fn new(reply: Reply) -> Result<Fields> {
        let (mut items, mut fields) = (reply.into_list()?.into_iter(), HashMap::new());
        while let Some((name, value)) = items.next().zip(items.next()) {
            fields.insert(name.into_bytes()?, value);
        }
        Ok(Fields(fields))
    }

    pub(super) fn optional(&mut self, name: &str) -> Option<Reply> {
        self.0.remove(name.as_bytes())
    }

    /// A missing field is nil.
    pub(super) fn take(&mut self, name: &str) -> Reply {
        self.optional(name).unwrap_or(Reply::Nil)
    }
}

/// Returns 0 if two clocks count as equal. Otherwise reports their difference, and returns it.
pub(super) fn significant_skew_ms(skew_ms: i64, report: impl FnOnce(String)) -> i64 {
    if skew_ms.unsigned_abs() <= CLOCK_TOLERANCE_MS {
        return 0;
    }
    let seconds = skew_ms.unsigned_abs() / 1000;
    report(format!(
        "the clocks of Redis and the cluster differ by {seconds} s; keys keep their remaining TTLs"
    ));
    skew_ms
}

/// Parses the reply to `TIME`. Returns `None` if the user may not run it.
pub(super) fn time_ms(reply: Reply) -> Option<u64> {
    let parse = |part: Reply| str::from_utf8(&part.into_bytes().ok()?).ok()?.parse::<u64>().ok();
    let [seconds, microseconds] = reply.into_array().ok()?.map(parse);
    Some(seconds?.saturating_mul(1000).saturating_add(microseconds? / 1000))
}

/// The value of a field in the reply to `INFO`.
pub(super) fn info_field<'a>(info: &'a Reply, name: &str) -> Option<&'a str> {
    let mut lines = info.as_string()?.split(|byte| *byte == b'\n');
    let value = lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":"))?;
    str::from_utf8(value.trim_ascii_end()).ok()
}

pub(super) fn info_number(info: &Reply, name: &str) -> Option<u64> {
    info_field(info, name)?.parse().ok()
}

/// The databases that have keys, according to the text of `INFO`.
pub(super) fn databases_with_keys(info: &[u8]) -> Vec<u32> {
    String::from_utf8_lossy(info)
        .lines()
        .filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok())
        .collect()
}

/// Why a cluster rejected a SELECT.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unavailable {
    /// The database does not exist, and neither does any with a higher number.
    #[error("{0}")]
    Missing(String),
    /// The user is limited to other databases.
    #[error("{0}")]
    Denied(String),
}

/// An unsharded cluster, or one shard.
pub(super) struct Cluster {
    slots: Option<SlotRange>,
    caller: Caller,
    runtime: Runtime,
    /// Unknown if the user may not run `CONFIG GET`.
    max_request: Option<usize>,
}

impl Cluster {
    /// Connects to every shard, or to the unsharded cluster. Fails unless each slot has one owner.
    pub(super) fn connect(nodes: &NodeArguments, tool: &str) -> Result<Vec<Cluster>, Failure> {
        Cluster::connect_within(nodes, tool, REQUEST_LIMIT)
    }

    /// `limit` bounds each request, including its retries.
    pub(super) fn connect_within(
        nodes: &NodeArguments,
        tool: &str,
        limit: Duration,
    ) -> Result<Vec<Cluster>, Failure> {
        let first = runtime()?;
        let mut caller = first.block_on(nodes.connect(tool, 0, limit))?;
        first.block_on(caller.discover_members());
        let shards = first.block_on(caller.shards())?;
        if shards.is_empty() {
            let mut cluster = Cluster::new(caller, first, None);
            cluster.check_unsharded()?;
            return Ok(vec![cluster]);
        }
        if !shards.iter().any(|shard| shard.is_own) {
            let status = first.block_on(caller.call(&request!["STATUS"]));
            if !Shard::is_replaced(status.map_err(anyhow::Error::from)?)? {
                let text = "--addr is in a shard that owns no slots; name another, or export its own keys with --stale \
                            and --slots";
                return Err(anyhow::Error::msg(text).into());
            }
            warn("--addr starts in a shard that was replaced, so the current shards are used instead");
        }
        let connect = |shard: &Shard| {
            let runtime = runtime()?;
            let connected = runtime.block_on(caller.connect_shard(shard));
            let caller = connected.with_context(|| format!("the shard {}", shard.slots))?;
            Ok(Cluster::new(caller, runtime, Some(shard.slots)))
        };
        shards.iter().map(connect).collect()
    }

    pub(super) fn new(caller: Caller, runtime: Runtime, slots: Option<SlotRange>) -> Cluster {
        let mut cluster = Cluster {
            slots,
            caller,
            runtime,
            max_request: None,
        };
        cluster.max_request = cluster.read_max_request().ok();
        cluster
    }

    /// One shard must not pass for the whole cluster because `INFO` has not shown its slots.
    fn check_unsharded(&mut self) -> Result<()> {
        let nodes = self
            .read(request!["CLUSTER", "NODES"])?
            .into_bytes()
            .unwrap_or_default();
        ensure!(
            Shard::parse_all(&nodes)
                .iter()
                .all(|shard| shard.slots == SlotRange::ALL),
            "--addr has only a part of the slots, but does not say which; it must be a raftline node that is ready, \
             and the user needs INFO"
        );
        Ok(())
    }

    /// Opens another connection, which a thread can use independently.
    pub(super) fn connect_again(&self) -> Result<Cluster> {
        let runtime = runtime()?;
        Ok(Cluster {
            caller: runtime.block_on(self.caller.connect_again())?,
            runtime,
            slots: self.slots,
            max_request: self.max_request,
        })
    }

    /// `None` unless this is a shard.
    pub(super) fn slots(&self) -> Option<SlotRange> {
        self.slots
    }

    pub(super) fn owns(&self, slot: u16) -> bool {
        self.slots.is_none_or(|slots| slots.contains(slot))
    }

    /// The part of `total` that corresponds to its slots.
    pub(super) fn share(&self, total: u64) -> u64 {
        self.slots.map_or(total, |slots| {
            total.saturating_mul(slots.len() as u64) / u64::from(SLOTS)
        })
    }

    /// The end of a message that names the shard, if this is one.
    pub(super) fn location(&self) -> String {
        self.slots
            .map(|slots| format!(" on the shard {slots}"))
            .unwrap_or_default()
    }

    fn read_max_request(&mut self) -> Result<usize> {
        let [_, value] = self
            .read(request!["CONFIG", "GET", "proto-max-bulk-len"])?
            .into_array()?;
        Ok(str::from_utf8(&value.into_bytes()?)?.parse()?)
    }

    pub(super) fn max_request(&self) -> Option<usize> {
        self.max_request
    }

    pub(super) fn accepts_request(&self, bytes: usize) -> bool {
        self.max_request.is_none_or(|limit| bytes <= limit)
    }

    /// Like [`Cluster::accepts_request`], but tries one if the limit is unknown.
    pub(super) fn is_known_to_accept(&mut self, bytes: usize) -> bool {
        match self.max_request {
            Some(limit) => bytes <= limit,
            None => matches!(self.read(request!["ECHO", vec![0; bytes]]), Ok(Reply::Value(_))),
        }
    }

    /// Names the key and the remedy, which the node's own error would not.
    pub(super) fn check_request_size(&self, key: &[u8], bytes: usize) -> Result<()> {
        ensure!(
            self.accepts_request(bytes),
            "{} needs a request of {bytes} bytes; raise limits.max_request on all nodes",
            quoted(key)
        );
        Ok(())
    }

    pub(super) fn call(&mut self, request: &[Bytes]) -> Result<Reply> {
        self.try_call(request)?.into_result()
    }

    /// Fails only if no node can be reached.
    pub(super) fn try_call(&mut self, request: &[Bytes]) -> Result<Reply> {
        Ok(self.runtime.block_on(self.caller.call(request))?)
    }

    /// Continues in another database, also after a failover. If that fails, the database stays the same.
    ///
    /// # Errors
    /// [`Unavailable`] if a retry would not help.
    pub(super) fn select(&mut self, database: u32) -> Result<()> {
        let context = || format!("cannot select database {database}");
        let reply = self
            .runtime
            .block_on(self.caller.select(database))
            .with_context(context)?;
        let result = match (reply.code(), reply.clone().into_result()) {
            (Some(b"ERR"), Err(error)) => Err(Unavailable::Missing(error.to_string()).into()),
            (Some(b"NOPERM"), Err(error)) => Err(Unavailable::Denied(error.to_string()).into()),
            (_, result) => result.map(drop),
        };
        result.with_context(context)
    }

    /// See [`Caller::write`].
    pub(super) fn write(&mut self, request: &[Bytes]) -> Result<Reply> {
        Ok(self.runtime.block_on(self.caller.write(request))?)
    }

    pub(super) fn transact(&mut self, commands: Vec<Request>, exec: &[Bytes]) -> Result<Vec<Reply>> {
        self.try_transact(commands, exec)?.into_list()
    }

    /// Fails only if no node can be reached.
    pub(super) fn try_transact(&mut self, commands: Vec<Request>, exec: &[Bytes]) -> Result<Reply> {
        Ok(self.runtime.block_on(self.caller.transact(commands, exec))?)
    }

    /// Starts a backup on the first node that can send one.
    ///
    /// # Errors
    /// [`BackupDenied`] if the user may not take one.
    pub(super) fn back_up(&self) -> Result<(Download, &Runtime)> {
        let mut problems = Vec::new();
        for at in 0..self.caller.address_count() {
            let start = async {
                let link = self.caller.open_link(at, REQUEST_LIMIT).await?;
                Download::start(link, request!["RAFT", "BACKUP"]).await
            };
            match self.runtime.block_on(start) {
                Ok(download) => return Ok((download, &self.runtime)),
                Err(error) if error.is::<BackupDenied>() => return Err(error),
                Err(error) => problems.push(format!("{error:#}")),
            }
        }
        bail!("no node sent its state: {}", problems.join("; "))
    }

    /// The keys in the current database of all leases that this user may see.
    pub(super) fn leased_keys(&mut self) -> Result<HashSet<Bytes>> {
        let (mut keys, mut after) = (HashSet::new(), Request::new());
        loop {
            let mut requests = Vec::new();
            for row in self
                .read([request!["LEASE", "LIST", "LIMIT", "256"], after.clone()].concat())?
                .into_list()?
            {
                let id = row.into_list()?.into_iter().next().context("a lease has no ID")?;
                let id = id.into_integer()?.to_string();
                requests.push(request!["LEASE", "INFO", id.clone()]);
                after = request!["AFTER", id];
            }
            if requests.is_empty() {
                return Ok(keys);
            }
            // A lease that has ended in the meantime gets ERR.
            for info in self
                .read_all(&requests)?
                .into_iter()
                .filter(|info| info.code() != Some(b"ERR"))
            {
                let [.., attached] = info.into_array::<6>()?;
                keys.extend(attached.into_strings()?);
            }
        }
    }
}

impl Server for Cluster {
    fn read_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>> {
        Ok(self.runtime.block_on(self.caller.read_all(requests))?)
    }
}
