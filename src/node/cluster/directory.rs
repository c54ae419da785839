//! The directory of shards: what this node has heard about all of them. It is kept in memory only.
//!
//! It routes clients and decides nothing: each shard checks keys against its own log. A shard that has failed or is
//! fenced stays in it until working shards own all of its slots.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::SHARDS_MAX;
use crate::base::slot::{SLOTS, SlotRange};
use crate::base::{counter::Counter, lock};
use crate::transport::ClusterId;
use crate::wire::shards::{ShardMember, ShardPoll, ShardRecord};

/// How many problems of one kind a status shows.
const PROBLEMS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    map: Mutex<ShardMap>,
    /// Notified when there may be a new shard.
    pub(in crate::node) grown: Notify,
    /// The bytes of polls and their responses, sent and received.
    pub(crate) bytes: Counter,
}

#[derive(Debug, Default)]
pub(crate) struct ShardMap {
    own: Option<ClusterId>,
    /// Includes this node's shard.
    entries: BTreeMap<ClusterId, Entry>,
    /// Why the last seed that failed did so.
    pub(in crate::node) seed_error: Option<String>,
    /// The node has just started, so it may not have heard of all shards.
    pub(in crate::node) is_starting: bool,
}

#[derive(Debug)]
struct Entry {
    record: ShardRecord,
    /// Whether the record comes from a member of that shard.
    is_first_hand: bool,
    /// It lost its leader a moment ago.
    is_electing: bool,
    /// Why the last poll failed.
    error: Option<String>,
}

/// A row of the console's table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardView {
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
        map.put(record, true);
    }

    /// Adds the shards that a poll or a response reveals. Only this node's own polls change the state of a known one.
    pub(in crate::node) fn learn(&self, poll: ShardPoll) {
        let mut map = self.map();
        let (own, sender) = (map.own, poll.own.as_ref().map(|record| record.id));
        for record in poll
            .own
            .into_iter()
            .chain(poll.others)
            .filter(|record| Some(record.id) != own)
        {
            let is_first_hand = Some(record.id) == sender;
            if let Some(known) = map.entries.get_mut(&record.id) {
                if known.record.master().is_none() && record.master().is_some() {
                    // Its members may have moved.
                    known.record.members = record.into_failed().members;
                }
            } else if map.entries.len() < SHARDS_MAX && !map.is_replaced(&record) {
                map.put(record, is_first_hand);
                self.grown.notify_one();
            }
        }
    }
}

impl ShardMap {
    pub(crate) fn own(&self) -> Option<&ShardRecord> {
        self.get(self.own?)
    }

    pub(in crate::node) fn get(&self, id: ClusterId) -> Option<&ShardRecord> {
        self.entries.get(&id).map(|entry| &entry.record)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &ShardRecord> {
        self.entries.values().map(|entry| &entry.record)
    }

    pub(in crate::node) fn others(&self) -> impl Iterator<Item = &ShardRecord> {
        self.all().filter(|record| Some(record.id) != self.own)
    }

    pub(crate) fn serving(&self) -> impl Iterator<Item = &ShardRecord> {
        self.all().filter(|record| record.is_serving())
    }

    /// The slots that no shard has, not even a failed one.
    pub(crate) fn missing(&self) -> Vec<SlotRange> {
        uncovered(SlotRange::ALL, self.all().filter(|record| !record.is_fenced))
    }

    /// If this is the first working shard: some slots of a failed or fenced one that no other has taken over.
    pub(crate) fn stands_in_for(&self) -> Option<SlotRange> {
        let first = self.serving().min_by_key(|record| record.slots)?;
        let mut lost = self
            .others()
            .filter(|record| Some(first.id) == self.own && !record.is_serving());
        lost.find_map(|record| uncovered(record.slots, self.serving()).pop())
    }

    /// Whether the map will probably be better in a moment.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.own.is_none()
            || self.is_starting && !uncovered(SlotRange::ALL, self.serving()).is_empty()
            || self.entries.values().any(|entry| entry.is_electing)
    }

    pub(in crate::node) fn owner(&self, slot: u16) -> Option<&ShardMember> {
        let owners = self
            .others()
            .filter(|record| !record.is_fenced && record.slots.contains(slot));
        owners.filter_map(ShardRecord::master).next()
    }

    /// A poll, or the response to one with this hash.
    pub(in crate::node) fn poll(&self, theirs: Option<u64>) -> ShardPoll {
        let unfenced = self.entries.values().filter(|entry| !entry.record.is_fenced);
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
        }
    }

    pub(in crate::node) fn put(&mut self, mut record: ShardRecord, is_first_hand: bool) {
        // A member that lags has not applied the fence yet.
        record.is_fenced |= self.get(record.id).is_some_and(|known| known.is_fenced);
        self.entries.insert(
            record.id,
            Entry {
                record,
                is_first_hand,
                is_electing: false,
                error: None,
            },
        );
    }

    pub(in crate::node) fn on_failure(&mut self, id: ClusterId, peer: &str, error: &str) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry
                .record
                .members
                .iter_mut()
                .for_each(|member| member.is_up &= member.peer != peer);
            entry.error = Some(format!("{peer}: {error}"));
        }
    }

    pub(in crate::node) fn set_electing(&mut self, id: ClusterId, is_electing: bool) {
        self.entries
            .entry(id)
            .and_modify(|entry| entry.is_electing = is_electing);
    }

    pub(in crate::node) fn forget_if_replaced(&mut self, id: ClusterId) {
        if self.get(id).is_some_and(|record| self.is_replaced(record)) {
            self.entries.remove(&id);
        }
    }

    fn is_replaced(&self, record: &ShardRecord) -> bool {
        !record.is_serving() && uncovered(record.slots, self.serving()).is_empty()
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
        let failed = self.entries.values().filter(|entry| has_failed(&entry.record));
        problems.extend(failed.take(PROBLEMS_MAX).map(|entry| {
            let (title, cause) = (entry.record.title(), cause(&entry.error));
            format!("{title} is unreachable or has no quorum{cause}: check its nodes and the network")
        }));
        let mut serving: Vec<_> = self.serving().collect();
        serving.sort_by_key(|record| record.slots);
        let neighbours = serving.iter().zip(serving.iter().skip(1));
        let overlaps = neighbours.filter(|(one, next)| next.slots.first <= one.slots.last);
        problems.extend(overlaps.take(PROBLEMS_MAX).map(|(one, next)| {
            let (one, next) = (one.title(), next.title());
            format!("{one} and {next} overlap, so a key can have two values: stop or fence one of them")
        }));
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

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(number: u8, slots: &str) -> Directory {
        let directory = Directory::default();
        directory.set_own(ShardRecord::example(number, slots));
        directory
    }

    fn exchange(from: &Directory, to: &Directory) {
        let poll = from.map().poll(None);
        let known = poll.known;
        to.learn(poll);
        from.learn(to.map().poll(Some(known)));
    }

    #[test]
    fn a_dead_leader_is_not_named_and_a_failed_shard_stays_until_it_is_replaced() {
        let own = directory(1, "0-99");
        assert!(own.map().problems()[0].contains("owns slots 100-16383"));
        exchange(&directory(2, "100-16383"), &own);
        for node in 1..=2 {
            assert!(own.map().problems().is_empty());
            assert_eq!(own.map().owner(100).unwrap().id.0, node);
            own.map().on_failure([2; 16], &format!("s2n{node}:2"), "refused");
        }
        assert_eq!(own.map().owner(100), None);
        let stale = own.map().poll(Some(0));
        for (number, slots) in [(3, "100-199"), (4, "200-16383")] {
            assert!(own.map().problems()[0].contains("s2n2:2: refused"));
            exchange(&directory(number, slots), &own);
            own.map().forget_if_replaced([2; 16]);
        }
        own.learn(stale);
        assert!(own.map().problems().is_empty());
    }

    #[test]
    fn the_list_is_bounded_and_sent_only_to_a_node_that_knows_other_shards() {
        let (seed, late) = (directory(0, "0-0"), directory(255, "255-16383"));
        (1..255).for_each(|n| exchange(&directory(n, &format!("{n}-{n}")), &seed));
        exchange(&late, &seed);
        assert!(late.map().problems().is_empty());
        assert!(
            seed.map()
                .poll(Some(late.map().poll(None).known))
                .others
                .is_empty()
        );
        let mut extra = ShardRecord::example(1, "0-0");
        extra.id[0] = 0;
        seed.learn(ShardPoll {
            own: Some(extra),
            ..ShardPoll::default()
        });
        assert_eq!(seed.map().all().count(), SHARDS_MAX);
    }
}
