//! Decides which shards belong to this deployment.
//!
//! A name and a secret only open a link, because two deployments may share them. An address proves nothing either,
//! because it can pass to another deployment. Trust therefore goes by cluster ID, which is random and new after every
//! restore. Only an *accepted* shard gets clients and messages, and only its messages are delivered.
//!
//! 1. A shard is *established* once it has accepted others, and they own all slots together with it. Its leader
//!    then keeps the accepted shards in the log as the *roster*. A restore drops the roster.
//!    Until a node has applied the log that it started with, its shard counts as established.
//! 2. A shard is *known* if the roster or an accepted shard lists it, or if it says that it knows this one.
//! 3. Any other shard is at most a *candidate*. Shards first meet through `shard.seeds`: a poll for one shard learns
//!    nothing from another that responds in its place. Two established shards never meet, so a whole deployment
//!    cannot join another. A new shard lets an established one introduce itself only if it has no seeds outside itself.
//! 4. A candidate is accepted if it is not established, and lists no shard that overlaps a working one. An established
//!    candidate must first accept this shard, which makes it known.
//! 5. A shard is accepted only if each accepted one that it overlaps is fenced, or has failed a poll of every member.
//!    If it has run beside such a shard, only a fence counts: an outage must not hand the slots to a shard that was
//!    started by mistake, or to a replaced one that has returned with old data.
//!
//! So a new shard can take over the slots of a failed one without any further step. That holds even if it was meant for
//! another deployment, as long as its seeds lead to this one and it has met none of its own.

use bytes::Bytes;

use super::{Directory, Entry, ShardMap, uncovered};
use crate::base::limits::SHARDS_MAX;
use crate::transport::ClusterId;
use crate::wire::shards::{ShardPoll, ShardRecord, decode_roster, encode_roster};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    /// It has run beside a working shard with some of its slots.
    Rival,
    Candidate,
    Known,
    Accepted,
}

impl Directory {
    /// Learns from a poll, and returns the response. A poll without a record only asks which shard this is.
    pub(in crate::node) fn respond(&self, poll: ShardPoll) -> ShardPoll {
        let (caller, known) = (poll.own.as_ref().map(|record| record.id), poll.known);
        let is_admitted = self.learn(poll, false);
        let map = self.map();
        match caller {
            Some(caller) if is_admitted => map.poll(caller, Some(known)),
            _ => ShardPoll {
                own: map.own().filter(|_| caller.is_none()).cloned(),
                is_established: map.is_closed(),
                ..ShardPoll::default()
            },
        }
    }

    /// Adds what a poll or a response reveals. Returns `false` if the sender is not admitted.
    ///
    /// Only the response to this node's own poll changes the state of a shard that it has heard of.
    pub(in crate::node) fn learn(&self, poll: ShardPoll, is_response: bool) -> bool {
        let mut map = self.map();
        let Some(sender) = poll.own.as_ref() else {
            return false;
        };
        let Some(standing) = map.admit(&poll, is_response) else {
            map.entries.remove(&sender.id);
            return false;
        };
        let mut has_grown = map.hear(sender.clone(), standing, true);
        if is_response && sender.master().is_some() && Some(sender.id) != map.own {
            let may_join = !poll.is_established || map.own().is_some_and(|own| own.is_fenced);
            let may_join = may_join && !map.conflicts_with(&poll);
            map.update(sender.clone(), may_join);
        }
        let is_accepted = map.get(sender.id).is_some();
        if is_accepted || !map.is_established {
            for record in poll.others {
                let standing = if is_accepted {
                    Standing::Known
                } else {
                    Standing::Candidate
                };
                has_grown |= map.hear(record, standing, false);
            }
        }
        map.is_established = map.is_established || map.others().next().is_some() && map.missing().is_empty();
        if has_grown {
            self.grown.notify_one();
        }
        true
    }

    /// Follows the roster in the log.
    pub(in crate::node) fn set_roster(&self, encoded: &Bytes) {
        let mut map = self.map();
        if map.roster == *encoded {
            return;
        }
        let previous = std::mem::replace(&mut map.roster, encoded.clone());
        let roster = match decode_roster(encoded.clone()) {
            Ok(roster) => roster,
            Err(error) => {
                return tracing::warn!(%error, "the list of shards in the log is invalid and is ignored");
            }
        };
        tracing::info!(
            shards = roster.len(),
            "the log lists the other shards of this deployment"
        );
        for ShardRecord { id, .. } in decode_roster(previous).unwrap_or_default() {
            let is_replaced = roster.iter().all(|record| record.id != id);
            if is_replaced && map.get(id).is_some_and(|record| !record.is_fenced) {
                map.entries.remove(&id);
            }
        }
        for record in roster {
            map.hear(record, Standing::Known, false);
        }
        map.is_established = true;
        self.grown.notify_one();
    }
}

impl ShardMap {
    /// The roster that the log should have, if it has another. It leaves out what changes without a membership change.
    pub(in crate::node) fn changed_roster(&self) -> Option<Bytes> {
        let listed = |record: &ShardRecord| ShardRecord {
            term: 0,
            leader: None,
            applied: 0,
            keys: 0,
            bytes: 0,
            digests: [0; 3],
            ..record.clone().into_failed()
        };
        let roster = encode_roster(
            self.others()
                .filter(|record| !record.is_fenced)
                .map(listed)
                .collect(),
        );
        (self.is_established && self.roster != roster).then_some(roster)
    }

    /// Whether this shard is established, or may turn out to be.
    pub(super) fn is_closed(&self) -> bool {
        self.is_established || self.is_replaying
    }

    pub(super) fn knows(&self, id: ClusterId) -> bool {
        let entry = self.entries.get(&id);
        entry.is_some_and(|entry| entry.standing >= Standing::Known)
    }

    /// The standing that a poll gives its sender; `None` for a shard of another deployment.
    fn admit(&self, poll: &ShardPoll, is_response: bool) -> Option<Standing> {
        let sender = poll.own.as_ref()?;
        if poll.knows_receiver || self.knows(sender.id) {
            return Some(Standing::Known);
        }
        let is_expected = is_response || self.entries.contains_key(&sender.id);
        let is_candidate = !poll.is_established
            || !self.is_closed() && (is_expected || self.seeds.iter().all(|seed| self.is_member(seed)));
        is_candidate.then_some(Standing::Candidate)
    }

    /// Adds a shard or raises its standing. Returns whether it is new.
    fn hear(&mut self, record: ShardRecord, mut standing: Standing, is_first_hand: bool) -> bool {
        if Some(record.id) == self.own {
            return false;
        }
        let is_reliable = is_first_hand || standing == Standing::Known;
        if standing == Standing::Known && self.has_vacancy_for(&record) {
            standing = Standing::Accepted;
        }
        let Some(entry) = self.entries.get_mut(&record.id) else {
            let is_new = self.entries.len() < SHARDS_MAX && !self.is_replaced(&record);
            if is_new {
                let entry = Entry::new(record, standing, is_first_hand);
                self.entries.insert(entry.record.id, entry);
            }
            return is_new;
        };
        // A rival's own word does not count, because a replaced shard still knows the others.
        let is_rival = entry.standing == Standing::Rival && is_first_hand && standing < Standing::Accepted;
        if standing >= Standing::Known && entry.standing < Standing::Accepted && !is_rival {
            entry.standing = standing;
            // The vacancy was found for this record, and the entry may have a working one.
            if standing == Standing::Accepted && !record.is_serving() {
                entry.record = entry.record.clone().into_failed();
            }
        }
        if is_reliable && entry.record.master().is_none() && record.master().is_some() {
            // Its members may have moved.
            (entry.record.members, entry.failures) = (record.into_failed().members, 0);
        }
        false
    }

    /// Takes the response of a member that is in contact with a quorum, and decides whether its shard is accepted.
    fn update(&mut self, mut record: ShardRecord, may_join: bool) {
        let Some(entry) = self.entries.get(&record.id) else {
            return;
        };
        // A member that lags has not applied the fence yet.
        record.is_fenced |= entry.record.is_fenced;
        let is_free = match entry.standing {
            Standing::Rival => self.overlapping(&record).next().is_none(),
            _ => self.overlapping(&record).all(|other| self.is_lost(other)),
        };
        let standing = match entry.standing {
            standing if self.overlaps_working(&record) => standing.min(Standing::Known),
            standing if is_free && (may_join || standing >= Standing::Known) => Standing::Accepted,
            standing => standing,
        };
        self.put(record, standing);
    }

    /// Stores a first-hand record.
    pub(super) fn put(&mut self, record: ShardRecord, standing: Standing) {
        for entry in self
            .entries
            .values_mut()
            .filter(|_| standing == Standing::Accepted)
        {
            if entry.standing < Standing::Accepted && record.overlaps(&entry.record) {
                entry.standing = Standing::Rival;
            }
        }
        self.entries.insert(record.id, Entry::new(record, standing, true));
    }

    /// The other accepted shards that own some of its slots.
    pub(super) fn overlapping(&self, record: &ShardRecord) -> impl Iterator<Item = &ShardRecord> {
        self.all().filter(|other| other.overlaps(record))
    }

    /// This node's shard counts even without a quorum, because the node cannot give up its slots.
    pub(super) fn is_working(&self, record: &ShardRecord) -> bool {
        record.is_serving() || Some(record.id) == self.own
    }

    pub(super) fn is_lost(&self, record: &ShardRecord) -> bool {
        let has_tried_all = |entry: &Entry| entry.failures >= record.members.len();
        !self.is_working(record) && self.entries.get(&record.id).is_some_and(has_tried_all)
    }

    fn overlaps_working(&self, record: &ShardRecord) -> bool {
        self.overlapping(record).any(|other| self.is_working(other))
    }

    /// Whether the sender lists a working shard that this one could not accept.
    fn conflicts_with(&self, poll: &ShardPoll) -> bool {
        let conflicts = |record: &ShardRecord| record.is_serving() && self.overlaps_working(record);
        poll.others.iter().any(conflicts)
    }

    /// Whether its slots have no owner. A failed shard may have been replaced in part.
    fn has_vacancy_for(&self, record: &ShardRecord) -> bool {
        match record.is_serving() {
            true => self.overlapping(record).next().is_none(),
            false => !uncovered(record.slots, self.overlapping(record)).is_empty(),
        }
    }
}

impl ShardRecord {
    /// Whether these are two shards that own a common slot.
    fn overlaps(&self, other: &ShardRecord) -> bool {
        let (one, another) = (self.slots, other.slots);
        let are_owners = self.id != other.id && !self.is_fenced && !other.is_fenced;
        are_owners && one.first <= another.last && another.first <= one.last
    }
}
