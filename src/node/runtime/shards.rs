//! Fills the directory of shards, and relays published messages to them.
//!
//! A node polls one member of each other shard, and stays with it for as long as it names a leader. Nodes start with
//! different members, which spreads the load. Messages have a link of their own, because they wait for a commit.
//!
//! A link for polls begins with an empty one, so that a node tells nothing to a shard that it did not expect there.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::join_all;
use futures::{StreamExt, stream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::handle::Node;
use crate::kv::{RelayMessages, Reply, SetRoster, Write};
use crate::node::api::Outcome;
use crate::transport::{ClusterId, FRAME_TARGET_BYTES, JoinSecret, ShardLink, Transport};
use crate::wire::shards::{ShardMember, ShardPoll, ShardRecord};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// For this long after a shard has lost its leader, it is polled at the short interval.
const ELECTION: Duration = Duration::from_secs(3);
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
/// The limit on a batch of messages, and on how long its link may be idle.
const RELAY_TIMEOUT: Duration = Duration::from_secs(15);
/// How many seeds are tried in each interval while slots are not served.
const SEEDS_AT_ONCE: usize = 4;
/// Otherwise one is tried in this many intervals, which finds a shard that overlaps.
const SEED_INTERVALS: u64 = 20;
/// How many nodes get a request that is meant for all of them at once.
const CALLS_AT_ONCE: usize = 16;
/// The interval at which a shard that has reported a new leader is polled, until the response names one.
const NEWS_INTERVAL: Duration = Duration::from_millis(10);

/// The first byte of a request.
const POLL: u8 = 0;
const RELAY: u8 = 1;
const LEADER: u8 = 3;

struct Links {
    node: Node,
    transport: Arc<Transport>,
    /// Limits the copies of long messages that are being sent.
    long_batches: Semaphore,
}

/// A link, and the address to which it leads.
type Dialed = Option<(String, ShardLink)>;

/// Waits until the cluster is a shard, and then stays in contact with the others until it is dropped.
pub(crate) async fn link_shards(
    node: Node,
    transport: Arc<Transport>,
    seeds: Vec<String>,
    secret: Option<JoinSecret>,
) {
    let directory = node.directory();
    directory.map().seeds = seeds;
    let awaits_split = directory.map().awaits_split;
    if !awaits_split {
        directory.grown.notified().await;
    }
    let mut accepted = transport.accept_shards(secret);
    let links = Arc::new(Links {
        node: node.clone(),
        transport,
        long_batches: Semaphore::new(2),
    });
    if awaits_split {
        let close_links = async { while accepted.recv().await.is_some() {} };
        tokio::select! {
            biased;
            () = directory.grown.notified() => {}
            () = links.reach_seeds() => {}
            () = close_links => {}
        }
    }
    let (mut tasks, mut followers, mut followed) = (JoinSet::new(), JoinSet::new(), BTreeSet::new());
    tasks.spawn(Arc::clone(&links).probe());
    tasks.spawn(keep_roster(node.clone()));
    loop {
        for id in directory.map().followed().filter(|id| followed.insert(*id)) {
            followers.spawn(Arc::clone(&links).follow(id));
        }
        tokio::select! {
            Some(link) = accepted.recv() => drop(tasks.spawn(Arc::clone(&links).serve(link))),
            Some(_) = tasks.join_next() => {}
            Some(Ok(id)) = followers.join_next() => followed.retain(|other| *other != id),
            () = directory.grown.notified() => {}
        }
    }
}

/// While this node leads, writes the accepted shards to the log whenever they change.
async fn keep_roster(node: Node) {
    loop {
        let roster = {
            let map = node.directory().map();
            map.writes_roster.then(|| map.changed_roster()).flatten()
        };
        if let Some(roster) = roster {
            // After a failure, the rosters still differ.
            node.ask(Write::new(SetRoster { roster }.into(), None).into())
                .await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the running nodes of all shards name this shard's present leader, or until their next poll is due.
pub(crate) async fn announce_leader(node: &Node, transport: &Transport) {
    let led_term = |own: &ShardRecord| own.running_leader().and(Some(own.term));
    let term = node.directory().map().own().and_then(led_term);
    if let Some(term) = term {
        let calls = tell_term(node, transport, term);
        let _ = timeout(POLL_INTERVAL, calls).await;
    }
}

/// Tells the running nodes of all shards, first those of this one. A node that fails is left out.
async fn tell_term(node: &Node, transport: &Transport, term: u64) {
    let (directory, own_address) = (node.directory(), transport.own_address());
    let own = directory.map().own().map(|own| own.id).unwrap_or_default();
    let mut peers = Vec::new();
    for shard in directory.map().all() {
        let members = shard.members.iter();
        let others = members.filter(|member| member.is_up && Some(&member.peer) != own_address.as_ref());
        peers.extend(others.map(|member| (shard.id, member.peer.clone())));
    }
    peers.sort_by_key(|(id, _)| *id != own);
    let call = |(id, peer): (ClusterId, String)| async move {
        let exchange = async {
            let mut link = transport.dial_shard(&peer).await?;
            link.send(&[&[LEADER][..], &id, &own, &term.to_be_bytes()].concat())
                .await?;
            link.receive().await
        };
        if let Err(error) = exchange.await {
            tracing::debug!(%peer, %error, "failed to announce the leader to a shard's node");
        }
    };
    stream::iter(peers).for_each_concurrent(CALLS_AT_ONCE, call).await;
}

fn random_turn() -> usize {
    getrandom::u32().unwrap_or(0) as usize >> 16
}

fn not_a_member() -> io::Error {
    io::Error::other("it is no longer a member, or belongs to another deployment")
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

impl Links {
    /// Finds out which shards the seeds lead to, so that `raftline split` can check them. They learn nothing from it.
    async fn reach_seeds(&self) {
        let directory = self.node.directory();
        loop {
            let mut seeds = directory.map().seeds.clone();
            // Until a node has a membership, it cannot name the address that its certificate is for.
            let own = self.transport.own_address();
            seeds.retain(|seed| {
                own.as_ref().is_some_and(|own| own != seed) && !directory.map().reached.contains_key(seed)
            });
            for seeds in seeds.chunks(SEEDS_AT_ONCE) {
                join_all(seeds.iter().map(|seed| self.reach(seed))).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn reach(&self, seed: &str) {
        let result = match self.transport.dial_shard(seed).await {
            Ok(mut link) => self.identify(&mut link, None).await,
            Err(error) => Err(error),
        };
        let mut map = self.node.directory().map();
        match result {
            Ok(id) => _ = map.reached.insert(seed.into(), id),
            Err(error) => map.seed_error = Some(format!("{seed}: {error}")),
        }
    }

    /// Polls the seeds that belong to no working shard, and the members of this one, which may know more shards.
    async fn probe(self: Arc<Self>) {
        let (directory, started, mut turn) = (self.node.directory(), Instant::now(), random_turn());
        for round in 0_u64.. {
            let own_address = self.transport.own_address();
            let chosen: Vec<String> = {
                let mut map = directory.map();
                map.is_starting &= started.elapsed() < ELECTION;
                let is_complete = map.unserved().is_empty();
                let count = if is_complete {
                    usize::from(round % SEED_INTERVALS == 0)
                } else {
                    SEEDS_AT_ONCE
                };
                let known: BTreeSet<_> = map
                    .serving()
                    .flat_map(|shard| &shard.members)
                    .map(|member| &member.peer)
                    .collect();
                let members = map
                    .own()
                    .into_iter()
                    .flat_map(|own| &own.members)
                    .map(|member| &member.peer);
                let members = members.filter(|peer| Some(*peer) != own_address.as_ref());
                let all: Vec<_> = map
                    .seeds
                    .iter()
                    .filter(|seed| !known.contains(seed) && !map.is_member(seed))
                    .chain(members)
                    .collect();
                turn = (turn + count) % all.len().max(1);
                all.iter()
                    .cycle()
                    .skip(turn)
                    .take(count.min(all.len()))
                    .map(|seed| (*seed).clone())
                    .collect()
            };
            join_all(chosen.into_iter().map(|seed| self.probe_one(seed))).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn probe_one(&self, seed: String) {
        let (result, prefix) = (self.poll(&mut None, &seed, None).await, format!("{seed}: "));
        let mut map = self.node.directory().map();
        match result {
            Ok(record) => {
                map.seed_error.take_if(|error| error.starts_with(&prefix));
                if map.own().is_some_and(|own| own.id == record.id) {
                    map.seeds.retain(|other| *other != seed);
                }
            }
            Err(error) => map.seed_error = Some(format!("{prefix}{error}")),
        }
    }

    /// Returns once the directory has forgotten the shard.
    async fn follow(self: Arc<Self>, id: ClusterId) -> ClusterId {
        let relay = self.node.broker().relay();
        relay.attach(id);
        tokio::select! {
            _ = self.keep_polling(id) => {}
            () = self.keep_relaying(id) => {}
        }
        relay.detach(id);
        id
    }

    async fn keep_polling(&self, id: ClusterId) -> Option<()> {
        let directory = self.node.directory();
        let (mut link, mut turn, mut led_at) = (None, random_turn(), Instant::now());
        loop {
            let began = Instant::now();
            let peer = directory.map().heard_of(id).and_then(|shard| {
                // Members that are reported as down would only delay the news.
                let is_down = shard.master().is_none();
                let members = shard
                    .members
                    .iter()
                    .enumerate()
                    .cycle()
                    .skip(turn % shard.members.len().max(1));
                let (at, member) = members
                    .take(shard.members.len())
                    .find(|(_, member)| is_down || member.is_up)?;
                turn = at;
                Some(member.peer.clone())
            })?;
            let result = match self.poll(&mut link, &peer, Some(id)).await {
                Ok(record) if record.master().is_some() => Ok(record),
                Ok(_) => Err("it is in contact with no quorum".into()),
                Err(error) => Err(error.to_string()),
            };
            let has_leader = result
                .as_ref()
                .is_ok_and(|record| record.running_leader().is_some());
            if has_leader {
                led_at = Instant::now();
            }
            let is_urgent = !has_leader && led_at.elapsed() < ELECTION;
            turn += usize::from(result.is_err() || !has_leader && !is_urgent);
            let pause = {
                let mut map = directory.map();
                let has_failed = result.is_err();
                if let Err(error) = result {
                    map.on_failure(id, &peer, &error);
                }
                map.forget_if_gone(id);
                let is_serving = map.heard_of(id)?.is_serving();
                map.set_electing(id, is_urgent && is_serving);
                match is_urgent {
                    // Each failure marks a member as down, so this ends.
                    _ if has_failed && is_serving => Duration::ZERO,
                    true => SHORT_INTERVAL,
                    false => POLL_INTERVAL,
                }
            };
            let _ = timeout_at(began + pause, directory.outdated.notified()).await;
        }
    }

    /// Takes the link if it leads to this address, and dials otherwise.
    async fn connect(&self, dialed: &mut Dialed, address: &str) -> io::Result<(String, ShardLink)> {
        match dialed.take().filter(|(to, _)| to == address) {
            Some(open) => Ok(open),
            None => Ok((address.into(), self.transport.dial_shard(address).await?)),
        }
    }

    /// Returns what the node says about its own shard, which must be the `expected` one unless the node is a seed.
    async fn poll(
        &self,
        dialed: &mut Dialed,
        address: &str,
        expected: Option<ClusterId>,
    ) -> io::Result<ShardRecord> {
        let (directory, is_open) = (
            self.node.directory(),
            dialed.as_ref().is_some_and(|(to, _)| to == address),
        );
        let (address, mut link) = self.connect(dialed, address).await?;
        let id = match expected {
            Some(id) if is_open => id,
            _ => self.identify(&mut link, expected).await?,
        };
        let request = directory.map().poll(id, None);
        let response = self.exchange(&mut link, request).await?;
        let record = response.own.clone();
        let record = record.filter(|record| record.id == id && directory.learn(response, true));
        let record = record.ok_or_else(not_a_member)?;
        *dialed = Some((address, link));
        Ok(record)
    }

    /// Returns the shard to which a new link leads.
    async fn identify(&self, link: &mut ShardLink, expected: Option<ClusterId>) -> io::Result<ClusterId> {
        let identity = self.exchange(link, ShardPoll::default()).await?;
        let id = identity.own.as_ref().ok_or_else(not_a_member)?.id;
        if expected.is_some_and(|expected| expected != id) {
            return Err(io::Error::other("the address has passed to another shard"));
        }
        Ok(id)
    }

    async fn exchange(&self, link: &mut ShardLink, poll: ShardPoll) -> io::Result<ShardPoll> {
        let request = [vec![POLL], self.encode(poll)].concat();
        let (response, _permit) = within(POLL_TIMEOUT, async {
            link.send(&request).await?;
            link.receive().await
        })
        .await?;
        self.count(&request, &response);
        ShardPoll::decode(response).map_err(io::Error::other)
    }

    fn encode(&self, mut poll: ShardPoll) -> Vec<u8> {
        // A node that was removed no longer hears about its shard.
        poll.own.take_if(|_| self.node.availability().rejects_all());
        poll.encode()
    }

    fn is_accepted(&self, id: ClusterId) -> bool {
        self.node.directory().map().get(id).is_some()
    }

    fn count(&self, request: &[u8], response: &[u8]) {
        let bytes = request.len() + response.len() + 2 * ShardLink::FRAMING_BYTES;
        self.node.directory().bytes.add(bytes as u64);
    }

    async fn keep_relaying(&self, id: ClusterId) {
        let (relay, mut link) = (self.node.broker().relay(), None);
        loop {
            let Ok(batch) = timeout(RELAY_TIMEOUT, relay.next(id)).await else {
                link = None;
                continue;
            };
            if !self.is_accepted(id) {
                continue;
            }
            let count = batch.messages.len() as u64;
            if let Err(error) = within(RELAY_TIMEOUT, self.relay(&mut link, id, batch)).await {
                tracing::debug!(%error, count, "published messages may not have reached another shard");
                relay.dropped.add(count);
            }
        }
    }

    async fn relay(&self, dialed: &mut Dialed, id: ClusterId, batch: RelayMessages) -> io::Result<()> {
        let is_long = batch
            .messages
            .iter()
            .any(|(_, payload)| payload.len() > FRAME_TARGET_BYTES);
        let member = |wanted: &dyn Fn(&ShardRecord) -> Option<&ShardMember>| {
            let map = self.node.directory().map();
            map.get(id)
                .filter(|shard| shard.is_serving())
                .and_then(wanted)
                .map(|member| member.peer.clone())
        };
        dialed.take_if(|(_, link)| link.is_closed());
        // Nothing has been sent yet, so the batch can wait for the next leader.
        let (address, mut link) = loop {
            let master = member(&ShardRecord::master).ok_or(io::ErrorKind::NotConnected)?;
            match self.connect(dialed, &master).await {
                Ok(open) => break open,
                Err(_) => sleep(SHORT_INTERVAL).await,
            }
        };
        let exchange = async {
            let _permit = self.long_batches.acquire_many(is_long.into()).await;
            let mut request = [&[RELAY][..], &id].concat();
            Write::new(batch.into(), None).encode(&mut request);
            link.send(&request).await?;
            link.receive().await
        };
        // A leader that hangs must not hold up the messages for its successor.
        let lost = async {
            while member(&|shard| shard.members.iter().find(|one| one.is_up && one.peer == address)).is_some()
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        let (response, _) = tokio::select! {
            response = exchange => response?,
            () = lost => return Err(io::ErrorKind::NotConnected.into()),
        };
        *dialed = Some((address, link));
        (*response == [1])
            .then_some(())
            .ok_or_else(|| io::Error::other("the shard did not commit them"))
    }

    async fn serve(self: Arc<Self>, mut link: ShardLink) {
        loop {
            let exchange = async {
                let (request, _permit) = link.receive().await?;
                link.send(&self.respond(request).await?).await
            };
            if let Err(error) = within(2 * RELAY_TIMEOUT, exchange).await {
                return tracing::debug!(%error, "a link from another shard has ended");
            }
        }
    }

    async fn respond(&self, request: Bytes) -> io::Result<Vec<u8>> {
        let own = self
            .node
            .directory()
            .map()
            .own()
            .map(|own| own.id)
            .unwrap_or_default();
        match request.split_first() {
            Some((&POLL, _)) => {
                let poll = ShardPoll::decode(request.slice(1..)).map_err(io::Error::other)?;
                let response = self.encode(self.node.directory().respond(poll));
                self.count(&request, &response);
                Ok(response)
            }
            // The address may have passed to another shard, which gets its own copy.
            Some((&RELAY, rest)) if rest.starts_with(&own) => {
                let write = Write::decode(request.slice(1 + own.len()..)).map_err(io::Error::other)?;
                let batch = write.mutation().as_op::<RelayMessages>();
                let batch = batch.ok_or_else(|| io::Error::other("a write other than relayed messages"))?;
                if !self.is_accepted(batch.stamp.0) {
                    return Ok(vec![false.into()]);
                }
                let outcome = self
                    .node
                    .ask(Write::new(write.mutation().clone(), None).into())
                    .await;
                Ok(vec![matches!(outcome, Some(Outcome::Reply(Reply::Ok))).into()])
            }
            Some((&LEADER, rest)) if rest.starts_with(&own) => {
                let (id, mut body) = self.caller_and_body(rest)?;
                let _ = timeout(POLL_INTERVAL, self.await_leader(id, body.try_get_u64()?)).await;
                Ok(vec![true.into()])
            }
            _ => Err(io::Error::other("an unknown request, or one for another shard")),
        }
    }

    /// Splits a request of [`tell_term`], without its first byte. The caller must belong to an accepted shard.
    fn caller_and_body<'a>(&self, request: &'a [u8]) -> io::Result<(ClusterId, &'a [u8])> {
        let rest = request.get(size_of::<ClusterId>()..);
        let (id, body) = rest
            .and_then(<[u8]>::split_first_chunk)
            .ok_or_else(not_a_member)?;
        self.is_accepted(*id)
            .then_some((*id, body))
            .ok_or_else(not_a_member)
    }

    /// Polls until the shard has a leader in this term or a later one. The caller's word alone changes no record.
    async fn await_leader(&self, id: ClusterId, term: u64) {
        let directory = self.node.directory();
        let is_outdated = |shard: &ShardRecord| shard.term < term || shard.running_leader().is_none();
        while directory.map().get(id).is_some_and(is_outdated) {
            directory.outdated.notify_waiters();
            sleep(NEWS_INTERVAL).await;
        }
    }
}
