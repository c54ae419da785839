//! Confirms before the switch that the sources have not been replaced as masters.
//!
//! A former master looks like a current one until it is demoted, so only other servers can tell:
//!
//! - **The master of a replica.** A source that is a replica must have all changes of the master of its chain.
//! - **Its replicas.** None may have been promoted. One that is unreachable counts as failed.
//! - **The Sentinel in the URL**, or else another that it knew, must name that master.
//! - **All Sentinels** announce their master every two seconds on a channel of that master, so the replication stream
//!   reveals them even if the URL names none. A majority must announce this master again. Any client could publish such
//!   a message, so the import never connects to an address in one.
//! - **The masters of a Redis Cluster** must agree on the owners of all slots.

use std::collections::{HashMap, VecDeque};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;

use super::CONFIRM_LIMIT;
use super::replica::PROBE_LIMIT;
use super::shared::{Feed, Shared};
use crate::base::lock;
use crate::cmd::remote::{Link, Reply, Request, request};
use crate::cmd::transfer::redis::Url;
use crate::cmd::transfer::sentinel::join_address;
use crate::cmd::transfer::server::{info_field, info_number};
use crate::cmd::transfer::slots;
use crate::net::TlsClient;

/// Every running Sentinel announces its master within this time.
const HELLO_LIMIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the check may be inconclusive before the operator is told why.
const NOTICE_DELAY: Duration = Duration::from_secs(3);
/// The most replicas, Sentinels and links of a chain that are considered for one source.
const SERVERS_MAX: usize = 32;

/// Marks an error that waiting would not resolve.
#[derive(Debug, thiserror::Error)]
#[error("the source is a former master")]
struct Replaced;

/// What a source has revealed about the servers around it.
#[derive(Default)]
pub(super) struct Witnesses {
    /// The addresses of the replicas that it has had, oldest first.
    replicas: VecDeque<String>,
    /// When its first changes arrived.
    listening_since: Option<Instant>,
    announced: Option<Announced>,
    /// When each Sentinel, by its ID, last announced that master.
    votes: HashMap<String, Instant>,
    /// The most Sentinels that have run at one time, or that the one in the URL has listed.
    sentinels: usize,
}

/// The master with the highest epoch that any Sentinel has announced.
#[derive(Clone)]
struct Announced {
    address: String,
    epoch: u64,
    is_successor: bool,
}

impl Witnesses {
    /// Records the replicas in a reply to `INFO`.
    pub(super) fn on_info(&mut self, info: &Reply) {
        for (address, _) in replicas(info) {
            if !self.replicas.contains(&address) {
                self.replicas.push_back(address);
            }
        }
        self.replicas
            .drain(..self.replicas.len().saturating_sub(SERVERS_MAX));
    }

    /// For a source with this many Sentinels, some of which may be cut off from it.
    pub(super) fn with_sentinels(sentinels: usize) -> Witnesses {
        Witnesses {
            sentinels,
            ..Witnesses::default()
        }
    }

    pub(super) fn on_stream(&mut self) {
        self.listening_since.get_or_insert_with(Instant::now);
    }

    /// Records a message of [`hello`].
    pub(super) fn on_hello(&mut self, message: &[u8], now: Instant) {
        let text = String::from_utf8_lossy(message);
        let [_, _, id, _, _, host, port, epoch] = Vec::from_iter(text.splitn(9, ','))[..] else {
            return;
        };
        let (Some(address), Ok(epoch)) = (join_address(host, port), epoch.parse()) else {
            return;
        };
        match &mut self.announced {
            Some(known) if known.address == address => known.epoch = known.epoch.max(epoch),
            Some(known) if known.epoch >= epoch => return,
            known => {
                self.votes.clear();
                *known = Some(Announced {
                    address,
                    epoch,
                    is_successor: known.is_some(),
                });
            }
        }
        self.votes.retain(|_, at| now.duration_since(*at) < HELLO_LIMIT);
        if self.votes.len() < SERVERS_MAX || self.votes.contains_key(id) {
            self.votes.insert(id.into(), now);
        }
        self.sentinels = self.sentinels.max(self.votes.len());
    }

    /// The master that the Sentinels have announced last.
    pub(super) fn master(&self) -> Option<&str> {
        self.announced
            .as_ref()
            .map(|announced| announced.address.as_str())
    }

    /// The master that a majority of the Sentinels has announced after `start`; `None` if there are no Sentinels.
    fn elected(&self, start: Instant, has_subscribers: bool) -> Result<Option<Announced>> {
        let Some(announced) = &self.announced else {
            let has_listened = self.listening_since.is_some_and(|at| at.elapsed() > HELLO_LIMIT);
            ensure!(self.sentinels == 0, "none of its Sentinels announces a master");
            ensure!(has_listened || !has_subscribers, "a Sentinel may monitor it");
            return Ok(None);
        };
        let (votes, all) = (
            self.votes.values().filter(|at| **at > start).count(),
            self.sentinels,
        );
        ensure!(
            2 * votes > all,
            "only {votes} of its {all} Sentinels announce a master; SENTINEL RESET forgets removed ones"
        );
        Ok(Some(announced.clone()))
    }
}

/// The message, if this command of a replication stream is the announcement of a Sentinel.
pub(super) fn hello(command: &[Bytes]) -> Option<&Bytes> {
    match command {
        [name, channel, message] if channel == "__sentinel__:hello" => {
            name.eq_ignore_ascii_case(b"PUBLISH").then_some(message)
        }
        _ => None,
    }
}

/// The replicas in a reply to `INFO`, and whether each has just acknowledged. An import announces no port.
fn replicas(info: &Reply) -> impl Iterator<Item = (String, bool)> {
    let lines = (0..SERVERS_MAX).map_while(move |at| info_field(info, &format!("slave{at}")));
    lines.filter_map(|line| {
        let field = |name: &str| line.split(',').find_map(|pair| pair.strip_prefix(name));
        let is_current = field("state=") == Some("online") && field("lag=") == Some("0");
        Some((join_address(field("ip=")?, field("port=")?)?, is_current))
    })
}

fn is_same_server(left: &str, right: &str) -> bool {
    let resolve =
        |address: &str| -> Vec<SocketAddr> { address.to_socket_addrs().into_iter().flatten().collect() };
    left == right || {
        let known = resolve(right);
        resolve(left).iter().any(|address| known.contains(address))
    }
}

/// Asks the servers around the sources.
pub(super) struct Inquiry {
    pub tls: Option<TlsClient>,
}

impl Inquiry {
    /// Returns once the sources are confirmed to have had all data at some time during the call.
    pub(super) async fn confirm(&self, feeds: &[Arc<Feed>], shared: &Shared) -> Result<()> {
        let (start, mut is_reported) = (Instant::now(), false);
        loop {
            let error = match self.check_all(feeds, start).await {
                Err(error) if !error.is::<Replaced>() => {
                    error.context("cannot confirm that Redis is still the master")
                }
                result => return result,
            };
            if start.elapsed() > CONFIRM_LIMIT || shared.is_aborted() {
                return Err(error);
            }
            if start.elapsed() > NOTICE_DELAY && !std::mem::replace(&mut is_reported, true) {
                shared.say(format_args!("{error:#}; waiting"));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn check_all(&self, feeds: &[Arc<Feed>], start: Instant) -> Result<()> {
        let mut first = None;
        for feed in feeds {
            self.check(feed, start).await?;
            if feed.slots.is_some() {
                let owners = slots::owners(self.read(&feed.url(), request!["CLUSTER", "NODES"]).await?)?;
                ensure!(
                    *first.get_or_insert_with(|| owners.clone()) == owners,
                    "the masters disagree on the owners of the slots"
                );
            }
        }
        Ok(())
    }

    async fn check(&self, feed: &Feed, start: Instant) -> Result<()> {
        let (master, info) = self.find_master(feed).await?;
        let address = master.address();
        let replaced = |reason: String| Err(anyhow!(reason).context(Replaced));
        if let Some(sentinel) = &feed.sentinel {
            let named = sentinel.master().await?;
            if named != address {
                return replaced(format!("the Sentinel names {named} instead of {address}"));
            }
        }
        if let Some(promoted) = self.find_promoted(feed, &master, &info).await {
            return replaced(format!(
                "{promoted}, which was a replica of {address}, has been promoted"
            ));
        }
        // A Sentinel subscribes to the channel of announcements. A Redis Cluster has no Sentinels.
        let has_subscribers = info_number(&info, "pubsub_channels") > Some(0) && !slots::is_clustered(&info);
        let elected = lock(&feed.witnesses).elected(start, has_subscribers)?;
        if let Some(other) = elected.filter(|elected| !is_same_server(&elected.address, address)) {
            let reason = format!("its Sentinels announce {} instead of {address}", other.address);
            if other.is_successor {
                return replaced(reason);
            }
            // Behind a proxy or NAT, the server may know the announced address as its own.
            let client = self.read(&master, request!["CLIENT", "INFO"]).await;
            let client = client.and_then(Reply::into_bytes).unwrap_or_default();
            let client = String::from_utf8_lossy(&client);
            let local = client.split(' ').find_map(|field| field.strip_prefix("laddr="));
            ensure!(
                local.is_some_and(|local| is_same_server(&other.address, local)),
                reason
            );
        }
        if address != feed.url().address() {
            let own = self.read(&feed.url(), request!["INFO"]).await?;
            let offset = |info| info_number(info, "master_repl_offset");
            ensure!(
                info_field(&own, "master_replid") == info_field(&info, "master_replid")
                    && offset(&own) >= offset(&info),
                "the source is a replica that lacks changes of its master at {address}"
            );
        }
        Ok(())
    }

    /// Returns the source, or else the master that it replicates, with its reply to `INFO`.
    pub(super) async fn find_master(&self, feed: &Feed) -> Result<(Url, Reply)> {
        let mut url = feed.url();
        for _ in 0..SERVERS_MAX {
            let info = self.read(&url, request!["INFO"]).await?;
            let Some((host, port)) = info_field(&info, "master_host").zip(info_field(&info, "master_port"))
            else {
                lock(&feed.witnesses).on_info(&info);
                return Ok((url, info));
            };
            url = url.at(Some(
                join_address(host, port).context("a replica shows no valid master")?,
            ));
        }
        bail!("the source is a replica without a master")
    }

    /// A server that continues the history of this master as a master itself.
    async fn find_promoted(&self, feed: &Feed, master: &Url, info: &Reply) -> Option<String> {
        let (history, known) = (
            info_field(info, "master_replid")?,
            lock(&feed.witnesses).replicas.clone(),
        );
        for address in known {
            if replicas(info).any(|(own, is_current)| is_current && own == address) {
                continue;
            }
            let other = self
                .read(&master.at(Some(address.clone())), request!["INFO"])
                .await;
            if other.is_ok_and(|other| info_field(&other, "master_replid2") == Some(history)) {
                return Some(address);
            }
        }
        None
    }

    async fn read(&self, url: &Url, request: Request) -> Result<Reply> {
        let read = async {
            let mut link = Link::connect(url.address(), self.tls.as_ref(), PROBE_LIMIT).await?;
            if let Some(login) = url.login() {
                link.call(&login, Some(PROBE_LIMIT)).await?.into_result()?;
            }
            link.call(&request, Some(PROBE_LIMIT)).await?.into_result()
        };
        read.await.with_context(|| format!("Redis at {}", url.address()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_must_announce_the_master_with_the_highest_epoch() {
        let (start, mut witnesses) = (Instant::now(), Witnesses::default());
        let mut announce = |id: &str, master: &str, at| {
            witnesses.on_hello(format!("h,1,{id},9,name,{master}").as_bytes(), at);
            let elected = witnesses.elected(start, true).ok().flatten();
            elected.map(|elected| (elected.address, elected.is_successor))
        };
        for id in ["a", "b", "c"] {
            assert_eq!(announce(id, "old,1,1", start), None);
        }
        let later = start + Duration::from_secs(1);
        assert_eq!(announce("a", "old,1,1", later), None);
        assert_eq!(announce("b", "old,1,1", later), Some(("old:1".into(), false)));
        assert_eq!(announce("c", "::1,2,2", later), None);
        for ignored in ["old,1,1", "new,0,3", "new,1", "new,1,3,4"] {
            assert_eq!(announce("a", ignored, later), None);
        }
        assert_eq!(announce("b", "::1,2,2", later), Some(("[::1]:2".into(), true)));
    }
}
