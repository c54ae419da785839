//! The directory of shards: what this node has heard about all of them.
//!
//! It routes clients and decides nothing: each shard checks keys against its own log. A shard that has failed or is
//! fenced stays in it until working shards own all of its slots. [`trust`] decides which shards are accepted. The
//! others are only polled and reported.

#[cfg(test)]
mod tests;
mod trust;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use self::trust::Standing;
use crate::base::slot::{SLOTS, SlotRange};
use crate::base::{counter::Counter, lock};
use crate::node::snapshot::has_skipped;
use crate::transport::ClusterId;
use crate::wire::shards::{ShardMember, ShardPoll, ShardRecord};

/// How many problems of one kind a status shows.
const PROBLEMS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    map: Mutex<ShardMap>,
    /// Notified when there may be a new shard.
    pub(in crate::node) grown: Notify,
    /// Notified when another shard has reported a new leader.
    pub(in crate::node) outdated: Notify,
    /// Notified when this shard may have another leader.
    pub(crate) leader_changed: Notify,
    /// Whether this node leads, or has yet to tell the other shards of its successor.
    pub(crate) owes_announcement: AtomicBool,
    /// The bytes of polls and their responses, sent and received.
    pub(crate) bytes: Counter,
}

#[derive(Debug, Default)]
pub(crate) struct ShardMap {
    own: Option<ClusterId>,
    /// Includes this node's shard.
    entries: BTreeMap<ClusterId, Entry>,
    is_established: bool,
    /// The node has not applied the log that it started with, which may hold a roster.
    pub(in crate::node) is_replaying: bool,
    /// As in the log.
    roster: Bytes,
    /// Whether this node leads, and so keeps the roster in the log.
    pub(in crate::node) writes_roster: bool,
    /// `shard.seeds`, without those that have turned out to be in this shard.
    pub(in crate::node) seeds: Vec<String>,
    /// Why the last seed that failed did so.
    pub(in crate::node) seed_error: Option<String>,
    /// `shard.await_split`.
    pub(in crate::node) awaits_split: bool,
    /// The shard that each seed has led to while this node had no slots in its log.
    pub(in crate::node) reached: BTreeMap<String, ClusterId>,
    /// The node has just started, so it may not have heard of all shards.
    pub(in crate::node) is_starting: bool,
}

#[derive(Debug)]
struct Entry {
    record: ShardRecord,
    standing: Standing,
    /// Whether the record comes from a member of that shard.
    is_first_hand: bool,
    /// It lost its leader a moment ago.
    is_electing: bool,
    /// Why the last poll failed.
    error: Option<String>,
    /// The number of polls that have failed in a row.
    failures: usize,
}

impl Entry {
    fn new(record: ShardRecord, standing: Standing, is_first_hand: bool) -> Entry {
        Entry {
            record,
            standing,
            is_first_hand,
            is_electing: false,
            error: None,
            failures: 0,
        }
    }

    fn is_accepted(&self) -> bool {
        self.standing == Standing::Accepted
    }
}

/// A row of the console's table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShardView {
    id: String,
    slots: String,
    state: String,
    is_own: bool,
    term: u64,
    leader: Option<String>,
    members: Vec<String>,
    members_up: usize,
    keys: u64,
    bytes: u64,
}

impl ShardRecord {
    pub(crate) fn running_leader(&self) -> Option<&ShardMember> {
        self.members
            .iter()
            .find(|member| member.is_up && Some(member.id) == self.leader)
    }

    /// The leader or, during an election, a voter, which holds requests for the next leader. `None` without a quorum.
    pub(crate) fn master(&self) -> Option<&ShardMember> {
        self.running_leader().or_else(|| {
            let voters = self.members.iter().filter(|member| member.is_voter);
            let mut running = voters.clone().filter(|member| member.is_up);
            let has_quorum = 2 * running.clone().count() > voters.count();
            running.next().filter(|_| has_quorum)
        })
    }

    pub(crate) fn is_serving(&self) -> bool {
        !self.is_fenced && self.master().is_some()
    }

    /// The start of the names of its nodes: 24 hexadecimal digits of the cluster's ID.
    pub(crate) fn name(&self) -> String {
        format!("{:024x}", u128::from_be_bytes(self.id) >> 32)
    }

    fn title(&self) -> String {
        let member = self.members.first().map_or("", |member| &member.client);
        format!("the shard with slots {} at {member}", self.slots)
    }

    fn into_failed(mut self) -> ShardRecord {
        self.members.iter_mut().for_each(|member| member.is_up = false);
        self
    }
}

/// The parts of `range` that none of the shards has.
pub(crate) fn uncovered<'a>(
    range: SlotRange,
    shards: impl Iterator<Item = &'a ShardRecord>,
) -> Vec<SlotRange> {
    let mut covered: Vec<_> = shards
        .map(|shard| (shard.slots.first, shard.slots.last))
        .collect();
    covered.sort_unstable();
    let (mut next, mut gaps) = (range.first, Vec::new());
    for (first, last) in covered.into_iter().chain([(SLOTS, SLOTS)]) {
        if next < first {
            gaps.extend(SlotRange::new(next.into(), range.last.min(first - 1).into()));
        }
        next = next.max(last + 1);
    }
    gaps
}

impl Directory {
    pub(crate) fn map(&self) -> MutexGuard<'_, ShardMap> {
        lock(&self.map)
    }

    pub(in crate::node) fn set_own(&self, record: ShardRecord) {
        let mut map = self.map();
        if map.own.replace(record.id).is_none() {
            map.is_starting = true;
            self.grown.notify_one();
        }
        map.put(record, Standing::Accepted);
    }
}

impl ShardMap {
    pub(crate) fn own(&self) -> Option<&ShardRecord> {
        self.get(self.own?)
    }

    /// An accepted shard.
    pub(in crate::node) fn get(&self, id: ClusterId) -> Option<&ShardRecord> {
        let entry = self.entries.get(&id).filter(|entry| entry.is_accepted());
        entry.map(|entry| &entry.record)
    }

    /// A shard, even if it is not accepted.
    pub(in crate::node) fn heard_of(&self, id: ClusterId) -> Option<&ShardRecord> {
        self.entries.get(&id).map(|entry| &entry.record)
    }

    /// The shards that this node polls.
    pub(in crate::node) fn followed(&self) -> impl Iterator<Item = ClusterId> {
        self.entries.keys().copied().filter(|id| Some(*id) != self.own)
    }

    fn accepted(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.values().filter(|entry| entry.is_accepted())
    }

    /// The accepted shards.
    pub(crate) fn all(&self) -> impl Iterator<Item = &ShardRecord> {
        self.accepted().map(|entry| &entry.record)
    }

    /// Whether this shard has a member with this peer address.
    pub(in crate::node) fn is_member(&self, peer: &str) -> bool {
        self.own()
            .is_some_and(|own| own.members.iter().any(|member| member.peer == peer))
    }

    fn others(&self) -> impl Iterator<Item = &ShardRecord> {
        self.all().filter(|record| Some(record.id) != self.own)
    }

    pub(crate) fn serving(&self) -> impl Iterator<Item = &ShardRecord> {
        self.all().filter(|record| record.is_serving())
    }

    /// The slots that no shard has, not even a failed one.
    pub(crate) fn missing(&self) -> Vec<SlotRange> {
        uncovered(SlotRange::ALL, self.all().filter(|record| !record.is_fenced))
    }

    /// The slots of no working shard.
    pub(crate) fn unserved(&self) -> Vec<SlotRange> {
        uncovered(SlotRange::ALL, self.serving())
    }

    /// Whether this is the first working shard, under which clients find the slots that are not served.
    pub(crate) fn stands_in(&self) -> bool {
        let first = self.serving().min_by_key(|record| record.slots);
        first.is_some_and(|first| Some(first.id) == self.own)
    }

    /// Whether the map will probably be better in a moment.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.own.is_none()
            || self.is_starting && !self.unserved().is_empty()
            || self.accepted().any(|entry| entry.is_electing)
    }

    pub(in crate::node) fn owner(&self, slot: u16) -> Option<&ShardMember> {
        let owners = self
            .others()
            .filter(|record| !record.is_fenced && record.slots.contains(slot));
        owners.filter_map(ShardRecord::master).next()
    }

    /// A poll for a shard, or the response to one with this hash.
    pub(in crate::node) fn poll(&self, receiver: ClusterId, theirs: Option<u64>) -> ShardPoll {
        let unfenced = self.accepted().filter(|entry| !entry.record.is_fenced);
        let known = unfenced
            .clone()
            .fold(0, |hash, entry| hash ^ xxh3_64(&entry.record.id));
        let differs = theirs.is_some_and(|theirs| theirs != known);
        let others = unfenced.filter(|entry| differs && Some(entry.record.id) != self.own);
        // Hearsay could otherwise keep a stopped shard alive by going round in a circle.
        let others = others.map(|entry| match entry.is_first_hand {
            true => entry.record.clone(),
            false => entry.record.clone().into_failed(),
        });
        ShardPoll {
            own: self.own().cloned(),
            known,
            others: others.collect(),
            is_established: self.is_closed(),
            knows_receiver: self.knows(receiver),
        }
    }

    pub(in crate::node) fn on_failure(&mut self, id: ClusterId, peer: &str, error: &str) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry
                .record
                .members
                .iter_mut()
                .for_each(|member| member.is_up &= member.peer != peer);
            entry.error = Some(format!("{peer}: {error}"));
            entry.failures = entry.failures.saturating_add(1);
        }
    }

    pub(in crate::node) fn set_electing(&mut self, id: ClusterId, is_electing: bool) {
        self.entries
            .entry(id)
            .and_modify(|entry| entry.is_electing = is_electing);
    }

    /// Forgets a shard that has been replaced, or that stopped before it was accepted.
    pub(in crate::node) fn forget_if_gone(&mut self, id: ClusterId) {
        let is_gone = |entry: &Entry| {
            self.is_replaced(&entry.record) || !entry.is_accepted() && self.is_lost(&entry.record)
        };
        if self.entries.get(&id).is_some_and(is_gone) {
            self.entries.remove(&id);
        }
    }

    fn is_replaced(&self, record: &ShardRecord) -> bool {
        !record.is_serving() && uncovered(record.slots, self.serving()).is_empty()
    }

    /// Whether restored shards serve all the slots of this one, as after `raftline restore --slots`.
    pub(in crate::node) fn has_successors(&self) -> bool {
        self.own().is_some_and(|own| {
            let is_restored = |new: &&ShardRecord| has_skipped(new.applied) && new.applied > own.applied;
            uncovered(own.slots, self.serving().filter(is_restored)).is_empty()
        })
    }

    /// Describes the running shards that are not accepted because their slots have an owner.
    fn overlaps(&self) -> impl Iterator<Item = String> {
        let is_waiting =
            |entry: &&Entry| !entry.is_accepted() && entry.is_first_hand && entry.record.is_serving();
        self.entries.values().filter(is_waiting).filter_map(|entry| {
            let owner = self.overlapping(&entry.record).max_by_key(|owner| self.is_working(owner))?;
            let (first, second) = (owner.title(), entry.record.title());
            match entry.standing {
                _ if self.is_working(owner) => Some(format!(
                    "{first} and {second} overlap, so a key can have two values: stop or fence one of them; this \
                     node sends neither clients nor messages to the second"
                )),
                Standing::Rival => Some(format!(
                    "{second} does not take over from {first}, because both have run at once: if that one is lost, \
                     stop all nodes of the new one until this problem ends, and start them again"
                )),
                _ => None,
            }
        })
    }

    pub(in crate::node) fn problems(&self) -> Vec<String> {
        let Some(own) = self.own() else {
            return Vec::new();
        };
        let cause = |error: &Option<String>| {
            error
                .as_ref()
                .map(|error| format!(" ({error})"))
                .unwrap_or_default()
        };
        let missing = self.missing().into_iter().map(|slots| {
            let cause = cause(&self.seed_error);
            format!("no known shard owns slots {slots}: start that shard, or check shard.slots and shard.seeds{cause}")
        });
        let mut problems: Vec<String> = missing.take(PROBLEMS_MAX).collect();
        let has_failed =
            |record: &ShardRecord| record.id != own.id && !record.is_fenced && !record.is_serving();
        let failed = self.accepted().filter(|entry| has_failed(&entry.record));
        problems.extend(failed.take(PROBLEMS_MAX).map(|entry| {
            let (title, cause) = (entry.record.title(), cause(&entry.error));
            format!("{title} is unreachable or has no quorum{cause}: check its nodes and the network")
        }));
        let mut serving: Vec<_> = self.serving().collect();
        serving.sort_by_key(|record| record.slots);
        problems.extend(self.overlaps().take(PROBLEMS_MAX));
        // A restore starts above every index of the old shard.
        let lacks_keys =
            |new: &&&ShardRecord| own.slots.contains(new.slots.first) && new.applied < own.applied;
        let unrestored = serving
            .iter()
            .find(lacks_keys)
            .filter(|_| own.is_fenced && own.keys > 0);
        problems.extend(unrestored.map(|new| {
            format!(
                "{} was not restored from this one, and lacks its keys: stop it, and restore it",
                new.title()
            )
        }));
        for (at, what) in ["functions", "stored users", "replicated settings"]
            .iter()
            .enumerate()
        {
            let differing = serving
                .iter()
                .find(|other| other.digests.get(at) != own.digests.get(at));
            problems.extend(differing.filter(|_| own.is_serving()).map(|other| {
                let title = other.title();
                format!("this shard's {what} differ from those of {title}: repeat the change on every shard")
            }));
        }
        problems
    }

    pub(in crate::node) fn views(&self) -> Vec<ShardView> {
        let mut all: Vec<_> = self.all().collect();
        all.sort_by_key(|record| record.slots);
        let view = |record: &ShardRecord| ShardView {
            id: record.name(),
            slots: record.slots.to_string(),
            state: match record.running_leader() {
                _ if record.is_fenced => "fenced".into(),
                Some(_) => "up".into(),
                None if record.is_serving() => "electing".into(),
                None => "failed".into(),
            },
            is_own: Some(record.id) == self.own,
            term: record.term,
            leader: record.running_leader().map(|leader| leader.client.clone()),
            members: record
                .members
                .iter()
                .map(|member| member.client.clone())
                .collect(),
            members_up: record.members.iter().filter(|member| member.is_up).count(),
            keys: record.keys,
            bytes: record.bytes,
        };
        all.into_iter().map(view).collect()
    }
}
