//! The replica's side of Redis's replication protocol. It passes what it receives to the queue, and reconnects.

use std::convert::Infallible;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::failover::hello;
use super::queue::Message;
use super::shared::{Feed, Shared};
use crate::base::lock;
use crate::cmd::remote::replication::{FileEnd, SILENCE_LIMIT, receive_line};
use crate::cmd::remote::{Decoder, Link, REPLY_MAX_BYTES, Reply, encode_request, request};
use crate::cmd::transfer::record::{quoted, unix_ms};
use crate::cmd::transfer::redis::Url;
use crate::cmd::transfer::server::{CLOCK_TOLERANCE_MS, REQUEST_LIMIT, info_field, time_ms};
use crate::cmd::transfer::slots;
use crate::net::TlsClient;

const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// How often the source is asked for its offset.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The link is not read during a probe, so a probe must not take long.
pub(super) const PROBE_LIMIT: Duration = Duration::from_secs(3);
/// Valkey sends field TTLs only to a replica that has at least this version.
const VALKEY_VERSION: &str = "9.0.0";

const NO_REPLICATION: &str =
    "it does not allow replication; to copy it with the writers stopped, omit --follow";

/// Marks an error that a new link would meet again.
#[derive(Debug, thiserror::Error)]
#[error("cannot replicate")]
struct Fatal;

#[derive(Debug, thiserror::Error)]
#[error("it has become a replica")]
struct Demoted;

pub(super) struct Replica {
    feed: Arc<Feed>,
    /// The feeds of all masters, whose servers know which replica has replaced this one.
    peers: Arc<[Arc<Feed>]>,
    tls: Option<TlsClient>,
    shared: Arc<Shared>,
    /// The replication ID of the last complete copy and its changes.
    history: String,
    /// The offset up to which the queue has that history; `None` until a copy is complete.
    offset: Option<u64>,
    /// The number of copies that have started.
    copies: u64,
    /// Whether the source is part of a Redis Cluster.
    is_clustered: bool,
    /// The last problem that was reported, so that retries do not repeat it.
    problem: String,
}

impl Replica {
    pub(super) fn new(
        feed: Arc<Feed>,
        peers: Arc<[Arc<Feed>]>,
        tls: Option<TlsClient>,
        shared: Arc<Shared>,
    ) -> Replica {
        Replica {
            feed,
            peers,
            tls,
            shared,
            history: String::new(),
            offset: None,
            copies: 0,
            is_clustered: false,
            problem: String::new(),
        }
    }

    /// Returns only after it has closed the queue with an error.
    pub(super) async fn run(mut self) {
        let error = loop {
            let Err(error) = self.replicate().await;
            if self.copies == 0 || error.is::<Fatal>() {
                break error;
            }
            self.report(format!(
                "no link to {}: {error:#}; reconnecting",
                self.feed.name()
            ));
            sleep(RECONNECT_PAUSE).await;
            if let Err(error) = self.relocate().await {
                break error;
            }
        };
        self.feed
            .queue
            .close(error.context(format!("Redis at {}", self.feed.url().address())));
    }

    fn report(&mut self, problem: String) {
        if self.problem != problem {
            self.shared.say(&problem);
            self.problem = problem;
        }
    }

    fn push(&self, message: Message) -> Result<()> {
        self.feed.queue.push(message).context(Fatal)?;
        self.shared.main.unpark();
        Ok(())
    }

    async fn open(&self, url: Url, limit: Duration) -> Result<Link> {
        Link::open(url.address(), self.tls.as_ref(), url.login().as_ref(), limit).await
    }

    /// Turns to the master that the Sentinel names, or that now has the slots according to the first other master
    /// that replies.
    async fn relocate(&self) -> Result<()> {
        let url = self.feed.url();
        if let Some(sentinel) = &self.feed.sentinel
            && let Ok(address) = sentinel.master().await
            && address != url.address()
        {
            self.shared
                .say(format_args!("the Sentinel names a new master at {address}"));
            *lock(&self.feed.url) = url.at(Some(address));
        }
        for peer in self.peers.iter().filter(|peer| !Arc::ptr_eq(peer, &self.feed)) {
            let list = async {
                let mut link = self.open(peer.url(), PROBE_LIMIT).await?;
                slots::masters(
                    link.call(&request!["CLUSTER", "NODES"], Some(PROBE_LIMIT))
                        .await?,
                )
            };
            let Ok(masters) = list.await else { continue };
            match masters
                .into_iter()
                .find(|(_, slots)| Some(slots) == self.feed.slots.as_ref())
            {
                Some((address, _)) => *lock(&self.feed.url) = peer.url().at(address),
                None => bail!("its slots have changed; import again once the resharding is complete"),
            }
            break;
        }
        Ok(())
    }

    /// Returns a link, and the reply to `INFO`.
    async fn connect(&mut self) -> Result<(Link, Reply)> {
        let mut link = self.open(self.feed.url(), REQUEST_LIMIT).await?;
        let info = self.read_info(&mut link, "default", REQUEST_LIMIT).await?;
        ensure!(
            info.code() != Some(b"NOAUTH"),
            "it requires a password; set REDISCLI_AUTH"
        );
        lock(&self.feed.witnesses).on_info(&info);
        self.is_clustered = slots::is_clustered(&info);
        self.check_slots(&mut link, REQUEST_LIMIT).await?;
        Ok((link, info))
    }

    /// A key that moves to another master arrives as a deletion, so only the slots show that the source is partial.
    async fn check_slots(&self, link: &mut Link, limit: Duration) -> Result<()> {
        if !self.is_clustered && self.feed.slots.is_none() {
            return Ok(());
        }
        let nodes = link.call(&request!["CLUSTER", "NODES"], Some(limit)).await?;
        if nodes.is_temporary() {
            return nodes.into_result().map(drop);
        }
        if let Some(expected) = &self.feed.slots {
            ensure!(slots::is_master_of(nodes, expected).context(Fatal)?, Demoted);
            return Ok(());
        }
        slots::shortfall(nodes).map_or(Ok(()), |reason| {
            Err(anyhow!("it {reason}; import again once the resharding is complete").context(Fatal))
        })
    }

    async fn replicate(&mut self) -> Result<Infallible> {
        let (mut link, info) = self.connect().await?;
        let reply = self.request_sync(&mut link).await?;
        let info = info
            .into_result()
            .context("--follow needs INFO to measure the lag")?;
        match (reply.split(' ').collect::<Vec<_>>().as_slice(), self.offset) {
            (["+CONTINUE", history @ ..], Some(_)) => {
                if let Some(history) = history.first() {
                    self.history = (*history).into();
                }
                self.shared.say(format_args!(
                    "reconnected to {}; no change was missed",
                    self.feed.name()
                ));
            }
            (["+FULLRESYNC", history, offset], _) => {
                let offset = offset.parse().context("invalid replication offset")?;
                self.receive_copy(&mut link, history, offset, count_keys(&info))
                    .await?;
            }
            _ => bail!("unexpected reply to PSYNC: {}", quoted(reply.as_bytes())),
        }
        self.problem.clear();
        self.receive_changes(&mut link).await
    }

    /// Also measures the source's clock, if the user may run `TIME`.
    async fn read_info(&self, link: &mut Link, section: &'static str, limit: Duration) -> Result<Reply> {
        let before_ms = unix_ms();
        link.send(&[request!["TIME"], request!["INFO", section]]).await?;
        let source_ms = time_ms(link.receive(Some(limit)).await?);
        // A slow reply says little about the clock, but is better than none.
        let is_useful = self.copies == 0 || unix_ms().saturating_sub(before_ms) < CLOCK_TOLERANCE_MS / 2;
        if let Some(source_ms) = source_ms.filter(|_| is_useful) {
            let offset_ms = source_ms
                .wrapping_sub(before_ms.midpoint(unix_ms()))
                .cast_signed();
            self.feed.clock_offset_ms.store(offset_ms, Ordering::Relaxed);
        }
        Ok(link.receive(Some(limit)).await?)
    }

    /// Returns the reply to `PSYNC`.
    async fn request_sync(&self, link: &mut Link) -> Result<String> {
        // A server that rejects an option can still replicate.
        let options = [
            request!["REPLCONF", "capa", "eof", "capa", "psync2"],
            request!["REPLCONF", "version", VALKEY_VERSION],
        ];
        link.pipeline(&options, Some(REQUEST_LIMIT)).await?;
        let psync = match self.offset {
            Some(offset) => request![
                "PSYNC",
                self.history.clone(),
                offset.saturating_add(1).to_string()
            ],
            None => request!["PSYNC", "?", "-1"],
        };
        link.send(&[psync]).await?;
        let reply = receive_line(link).await?;
        match reply.strip_prefix('-') {
            Some(error) if error.starts_with("NOMASTERLINK") || Reply::error(error).is_temporary() => {
                bail!("{error}")
            }
            Some(error) => bail!("{NO_REPLICATION}: {error}"),
            None => Ok(reply),
        }
    }

    /// Receives an RDB file, which has either its length before it or a random mark before and after it.
    async fn receive_copy(&mut self, link: &mut Link, history: &str, offset: u64, keys: u64) -> Result<()> {
        let mut end = FileEnd::receive(link).await?;
        (self.offset, self.copies) = (None, self.copies + 1);
        self.push(Message::Copy {
            new_history_keys: (self.history != history).then_some(keys),
        })?;
        loop {
            let (chunk, is_last) = end.split(link.input());
            self.push(Message::Chunk(chunk))?;
            if is_last {
                (self.history, self.offset) = (history.into(), Some(offset));
                return self.push(Message::CopyEnd { offset });
            }
            link.receive_bytes(Some(SILENCE_LIMIT)).await?;
        }
    }

    async fn receive_changes(&mut self, link: &mut Link) -> Result<Infallible> {
        let (mut framer, mut applied) = (Framer::default(), self.feed.applied.subscribe());
        let mut ticks = interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut offset, mut heard) = (self.offset.unwrap_or(0), Instant::now());
        // An offset of the source that has not arrived yet, and when the source had it.
        let (mut awaited, mut probe) = (None::<(u64, Duration)>, None);
        lock(&self.feed.witnesses).on_stream();
        loop {
            let (commands, length) = framer.split(link.input()).context(Fatal)?;
            for message in framer.hellos.drain(..) {
                lock(&self.feed.witnesses).on_hello(&message, Instant::now());
            }
            if length > 0 {
                offset = offset.saturating_add(length);
                let time_ms =
                    unix_ms().saturating_add_signed(self.feed.clock_offset_ms.load(Ordering::Relaxed));
                self.push(Message::Changes {
                    offset,
                    time_ms,
                    commands,
                })?;
                self.offset = Some(offset);
            }
            if let Some((_, at)) = awaited.take_if(|(end, _)| *end <= offset) {
                self.push(Message::Mark(at))?;
            }
            let is_tick = tokio::select! {
                received = link.receive_bytes(None) => {
                    received?;
                    heard = Instant::now();
                    continue;
                }
                _ = applied.changed() => false,
                _ = ticks.tick() => true,
            };
            // Only what the cluster has committed counts for WAIT. Acknowledging all progress also serves GETACK.
            let (copy, committed) = *applied.borrow();
            let committed = if copy == self.copies { committed } else { 0 };
            link.send(&[request!["REPLCONF", "ACK", committed.to_string()]])
                .await?;
            if is_tick && awaited.is_none() {
                let at = self.shared.elapsed();
                awaited = self.probe(&mut probe).await?.map(|end| (end, at));
                heard = Instant::now();
            }
            ensure!(
                heard.elapsed() < SILENCE_LIMIT,
                "it has stopped sending its changes"
            );
        }
    }

    /// Asks for the source's offset on a second connection, because a silent link may be idle or broken.
    async fn probe(&mut self, probe: &mut Option<Link>) -> Result<Option<u64>> {
        match self.read_position(probe).await {
            Ok((history, offset)) => {
                ensure!(history == self.history, "its replication ID has changed");
                self.problem.clear();
                // A former master keeps its links until it is demoted.
                let is_other = |announced: &str| announced != self.feed.url().address();
                if self.feed.sentinel.is_some() && lock(&self.feed.witnesses).master().is_some_and(is_other) {
                    self.check_location().await?;
                }
                Ok(Some(offset))
            }
            Err(error) if error.is::<Fatal>() || error.is::<Demoted>() => Err(error),
            Err(error) => {
                self.report(format!("cannot measure the lag: {error:#}"));
                // The link to a master whose machine has failed stays open.
                self.check_location().await.map(|()| None)
            }
        }
    }

    /// Fails if the feed has turned to another master.
    async fn check_location(&self) -> Result<()> {
        let before = self.feed.url();
        self.relocate().await.context(Fatal)?;
        ensure!(
            self.feed.url().address() == before.address(),
            "it has replaced {}",
            before.address()
        );
        Ok(())
    }

    async fn read_position(&self, probe: &mut Option<Link>) -> Result<(String, u64)> {
        let mut link = match probe.take() {
            Some(link) => link,
            None => self.open(self.feed.url(), PROBE_LIMIT).await?,
        };
        let info = self
            .read_info(&mut link, "replication", PROBE_LIMIT)
            .await?
            .into_result()?;
        // After the offset, so that the check covers all changes up to it.
        self.check_slots(&mut link, PROBE_LIMIT).await?;
        *probe = Some(link);
        lock(&self.feed.witnesses).on_info(&info);
        let is_stale = info_field(&info, "master_link_status") == Some("down");
        ensure!(
            !is_stale,
            "the source is a replica whose link to its master is down"
        );
        let field = |name| info_field(&info, name).with_context(|| format!("INFO has no {name}"));
        Ok((
            field("master_replid")?.into(),
            field("master_repl_offset")?.parse()?,
        ))
    }
}

/// The number of keys in all databases, according to `INFO`.
fn count_keys(info: &Reply) -> u64 {
    let text = String::from_utf8_lossy(info.as_string().map_or(&[][..], |text| text));
    let count = |line: &str| -> Option<u64> {
        let (_, fields) = line.strip_prefix("db")?.split_once(":keys=")?;
        fields.split(',').next()?.parse().ok()
    };
    text.lines().filter_map(count).fold(0, u64::saturating_add)
}

/// Holds back incomplete commands and transactions, so that a new link can start where the queue ends.
#[derive(Default)]
struct Framer {
    decoder: Decoder,
    held: BytesMut,
    /// The number of bytes on the link since the last complete command outside a transaction.
    held_length: usize,
    in_transaction: bool,
    /// The announcements of Sentinels among the commands, until the caller removes them.
    hellos: Vec<Bytes>,
}

impl Framer {
    /// Returns the complete commands and transactions, and their length on the link.
    fn split(&mut self, input: &mut BytesMut) -> Result<(Bytes, u64)> {
        let (mut end, mut length) = (0, 0);
        loop {
            let before = input.len();
            let decoded = self
                .decoder
                .decode(input)
                .ok()
                .context("it sent an invalid or oversized command")?;
            self.held_length += before - input.len();
            ensure!(
                self.held_length <= REPLY_MAX_BYTES,
                "it sent a transaction of over {REPLY_MAX_BYTES} bytes"
            );
            let Some(command) = decoded else {
                return Ok((self.held.split_to(end).freeze(), length));
            };
            let command = command.into_strings().context("it sent an invalid command")?;
            let is = |name: &[u8]| {
                command
                    .first()
                    .is_some_and(|first| first.eq_ignore_ascii_case(name))
            };
            self.in_transaction = is(b"MULTI") || (self.in_transaction && !is(b"EXEC"));
            self.hellos.extend(hello(&command).cloned());
            encode_request(&command, &mut self.held);
            if !self.in_transaction {
                end = self.held.len();
                length += take(&mut self.held_length) as u64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::remote::encode_requests;

    #[test]
    fn only_whole_transactions_advance_the_offset() {
        let ping = encode_requests(&[request!["ping"]]);
        let transaction = encode_requests(&[request!["multi"], request!["INCR", "a"], request!["EXEC"]]);
        let stream = [&ping[..], &transaction[..], &ping[..]].concat();
        let ends = [0, ping.len(), ping.len() + transaction.len(), stream.len()];
        for cut in 0..=stream.len() {
            let (mut framer, mut input) = (Framer::default(), BytesMut::from(&stream[..cut]));
            let end = ends.into_iter().rfind(|end| *end <= cut).unwrap();
            let part = |bytes: &[u8]| (Bytes::copy_from_slice(bytes), bytes.len() as u64);
            assert_eq!(framer.split(&mut input).unwrap(), part(&stream[..end]));
            input.extend_from_slice(&stream[cut..]);
            assert_eq!(framer.split(&mut input).unwrap(), part(&stream[end..]));
        }
    }
}
