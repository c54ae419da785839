//! The consumer-group workload: clients add, read, acknowledge, claim and trim the entries of a stream through any
//! node. Each read or claim has its own consumer, so a pending entry names the request that took it.
//!
//! At the end, no acknowledged entry may be lost, IDs must follow the order of the requests, and only a claim may have
//! delivered an entry again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raftline::kv::{Code, Reply};
use raftline::unstable::base::rng::Rng;

use super::{Event, MS, World};
use crate::simulator::connection::Pending;

const REQUESTS_MAX: usize = 600;

/// The `COUNT` of reads and claims.
const COUNT: usize = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Create,
    Add,
    /// `XREADGROUP` of new entries.
    Take,
    /// `XREAD` of the entries after this one.
    Follow(Id),
    Acknowledge(Id),
    Claim,
    /// Removes the entries before this one: all of them if it is exact.
    Trim(Id, bool),
}

#[derive(Debug)]
enum State {
    Waiting(Pending),
    /// With the time at which the client saw the reply.
    Done(Reply, u64),
    Rejected,
    Unknown,
}

#[derive(Debug)]
struct Request {
    action: Action,
    sent_at: u64,
    state: State,
}

pub(super) struct Groups {
    rng: Rng,
    /// Whether this run has this workload in place of the queues.
    pub(super) is_chosen: bool,
    /// A request's index is its job, or the name of its consumer.
    requests: Vec<Request>,
    exists: bool,
    unacknowledged: BTreeSet<Id>,
    acknowledged: BTreeSet<Id>,
    followed: Id,
}

/// The stream and its group once the cluster has settled.
struct Stored {
    entries: BTreeMap<Id, usize>,
    last_delivered: Id,
    /// The consumer and the number of deliveries.
    pending: BTreeMap<Id, (usize, usize)>,
    /// The entries that wait for the next reader, because their offers were undone.
    returned: BTreeSet<Id>,
}

impl Groups {
    pub(super) fn new(seed: u64) -> Groups {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"consumer"));
        Groups {
            is_chosen: rng.one_in(4),
            rng,
            requests: Vec::new(),
            exists: false,
            unacknowledged: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            followed: Id::default(),
        }
    }

    /// The requests that had no reply when it was last looked for.
    pub(super) fn awaited(&self) -> impl Iterator<Item = &Pending> {
        self.requests.iter().filter_map(|request| match &request.state {
            State::Waiting(pending) => Some(pending),
            _ => None,
        })
    }

    /// Receives the replies that have arrived, on which later requests build.
    fn collect(&mut self, now: u64) {
        for request in &mut self.requests {
            let State::Waiting(pending) = &request.state else {
                continue;
            };
            request.state = match pending.reply() {
                None => continue,
                Some(Reply::Error(error)) if error.code == Code::UnknownResult => State::Unknown,
                Some(Reply::Error(error)) => {
                    let text = error.to_string();
                    assert!(!text.contains("NOGROUP"), "consumer groups: the group is lost");
                    self.exists |= text.contains("BUSYGROUP");
                    State::Rejected
                }
                Some(reply) => State::Done(reply, now),
            };
            match (request.action, &request.state) {
                (Action::Create, State::Done(..)) => self.exists = true,
                (Action::Take | Action::Claim, _) => self.unacknowledged.extend(request.ids()),
                (Action::Follow(_), _) => self.followed = request.ids().fold(self.followed, Id::max),
                (Action::Acknowledge(id), State::Done(..)) => _ = self.acknowledged.insert(id),
                _ => {}
            }
        }
    }

    /// Reads outnumber additions so that consumers compete. Some entries are left for claims.
    fn next_action(&mut self) -> Action {
        match self.rng.below(20) {
            _ if !self.exists => Action::Create,
            0..6 => Action::Add,
            6..10 => self
                .unacknowledged
                .pop_last()
                .map_or(Action::Add, Action::Acknowledge),
            10 => Action::Claim,
            11 => Action::Follow(self.followed),
            // It stays behind, so that most entries can be checked at the end.
            12 => match self.acknowledged.iter().nth(self.acknowledged.len() / 4) {
                Some(id) => Action::Trim(*id, self.rng.one_in(2)),
                None => Action::Claim,
            },
            _ => Action::Take,
        }
    }

    fn command(&mut self, action: Action) -> String {
        let number = self.requests.len();
        // A short timeout can expire while its read is in flight.
        let ms = [0, 1, 20, 100, 1000][self.rng.below(5) as usize];
        match action {
            Action::Create => "XGROUP CREATE q/stream g 0 MKSTREAM".into(),
            Action::Add => format!("XADD q/stream * job {number}"),
            Action::Take => {
                format!("XREADGROUP GROUP g {number} COUNT {COUNT} BLOCK {ms} STREAMS q/stream >")
            }
            Action::Follow(id) => format!("XREAD COUNT 8 BLOCK {ms} STREAMS q/stream {id}"),
            Action::Acknowledge(id) => format!("XACK q/stream g {id}"),
            Action::Claim => format!("XAUTOCLAIM q/stream g {number} {ms} 0 COUNT {COUNT}"),
            Action::Trim(id, is_exact) => {
                format!("XTRIM q/stream MINID {} {id}", if is_exact { "=" } else { "~" })
            }
        }
    }

    /// The number of requests of this kind whose outcome is unknown.
    fn unknown(&self, action: Action) -> usize {
        let of_kind = self.requests.iter().filter(|request| request.action == action);
        of_kind
            .filter(|request| matches!(request.state, State::Unknown))
            .count()
    }

    /// How often each entry is in a reply to this kind of request.
    fn deliveries(&self, action: Action) -> BTreeMap<Id, usize> {
        let mut counts = BTreeMap::<Id, usize>::new();
        let of_kind = self.requests.iter().filter(|request| request.action == action);
        of_kind
            .flat_map(Request::ids)
            .for_each(|id| *counts.entry(id).or_default() += 1);
        counts
    }

    /// Checks that each job has one ID, and that IDs rise. Returns all entries that are known to have existed.
    fn check_ids(&self, stored: &Stored) -> BTreeMap<Id, usize> {
        let added: Vec<(Id, usize, u64)> = (0..)
            .zip(&self.requests)
            .filter_map(|(job, request)| match (request.action, &request.state) {
                (Action::Add, State::Done(reply, at)) => Some((Id::parse(&words(reply)[0]), job, *at)),
                _ => None,
            })
            .collect();
        let seen = self.requests.iter().flat_map(Request::entries);
        let all = added.iter().map(|(id, job, _)| (*id, *job)).chain(seen);
        let (mut jobs, mut ids) = (BTreeMap::new(), BTreeMap::new());
        for (id, job) in all.chain(stored.entries.clone()) {
            let request = &self.requests[job];
            assert!(
                *jobs.entry(id).or_insert(job) == job
                    && *ids.entry(job).or_insert(id) == id
                    && !matches!(request.state, State::Rejected),
                "consumer groups: entry {id} of job {job} is duplicated or was rejected"
            );
        }
        for (id, job) in &jobs {
            let earlier = added.iter().filter(|(.., at)| *at <= self.requests[*job].sent_at);
            let highest = earlier.map(|(id, ..)| id).max();
            assert!(
                highest < Some(id),
                "consumer groups: {id} was added after {highest:?}"
            );
        }
        jobs
    }

    /// Checks that only trimming has removed entries, and that no reader has skipped one.
    fn check_entries(&self, known: &BTreeMap<Id, usize>, stored: &Stored) {
        let (mut may_be_trimmed, mut trimmed) = (Id::default(), Id::default());
        for request in &self.requests {
            match (request.action, &request.state) {
                (Action::Trim(id, true), State::Done(..)) => trimmed = trimmed.max(id),
                (Action::Trim(id, _), State::Done(..) | State::Unknown) => {
                    may_be_trimmed = may_be_trimmed.max(id)
                }
                _ => {}
            }
        }
        let kept_from = may_be_trimmed.max(trimmed);
        for id in known.keys() {
            match stored.entries.contains_key(id) {
                true => assert!(*id >= trimmed, "consumer groups: {id} was not trimmed"),
                false => assert!(*id < kept_from, "consumer groups: {id} is lost"),
            }
        }
        for request in &self.requests {
            let Action::Follow(after) = request.action else {
                continue;
            };
            let got: Vec<Id> = request.ids().collect();
            let due = known.keys().filter(|id| after < **id && Some(*id) <= got.last());
            let due = due.filter(|id| **id >= kept_from || got.contains(id));
            assert!(
                due.eq(&got),
                "consumer groups: a reader got {got:?} after {after}"
            );
        }
    }

    /// Checks that the group has delivered each entry once. Returns the number that consumers received.
    fn check_deliveries(&self, known: &BTreeMap<Id, usize>, stored: &Stored) -> usize {
        let taken = self.deliveries(Action::Take);
        for (id, count) in &taken {
            assert!(
                *count == 1 && *id <= stored.last_delivered,
                "consumer groups: {id} was delivered {count} times without a claim, and the group is at {}",
                stored.last_delivered
            );
        }
        let delivered = known.range(..=stored.last_delivered).map(|(id, _)| id);
        let claimed = self.deliveries(Action::Claim);
        let was_undone = |id: &Id| {
            stored.returned.contains(id) || claimed.contains_key(id) || !stored.entries.contains_key(id)
        };
        let unseen: Vec<&Id> = delivered
            .filter(|id| !taken.contains_key(*id) && !was_undone(id))
            .collect();
        let unknown_claims = self.unknown(Action::Claim);
        assert!(
            unseen.len() <= COUNT * (self.unknown(Action::Take) + unknown_claims),
            "consumer groups: no consumer received {unseen:?}"
        );
        taken.len()
    }

    /// Checks that a delivered entry is pending until it is acknowledged, for a consumer that asked for it.
    fn check_pending(&self, stored: &Stored) {
        for (id, _) in stored.entries.range(..=stored.last_delivered) {
            let may_be_acknowledged = self.requests.iter().any(|request| {
                request.action == Action::Acknowledge(*id) && !matches!(request.state, State::Rejected)
            });
            assert!(
                may_be_acknowledged || stored.pending.contains_key(id) || stored.returned.contains(id),
                "consumer groups: {id} is neither pending nor acknowledged"
            );
        }
        let (taken, claimed) = (self.deliveries(Action::Take), self.deliveries(Action::Claim));
        for (id, (consumer, deliveries)) in &stored.pending {
            let (request, least) = (
                &self.requests[*consumer],
                1 + claimed.get(id).copied().unwrap_or(0),
            );
            // A claim can be the first delivery of a returned entry.
            let first = least - usize::from(!taken.contains_key(id));
            let is_owner = matches!(request.state, State::Unknown) || request.ids().any(|own| own == *id);
            assert!(
                is_owner
                    && !self.acknowledged.contains(id)
                    && (first.max(1)..=least + self.unknown(Action::Claim)).contains(deliveries),
                "consumer groups: {id} is pending for {request:?} after {deliveries} deliveries"
            );
        }
    }

    /// Checks that only readers with nothing to read still wait.
    fn check_waiting(&self, stored: &Stored) {
        let last = stored.entries.keys().last().copied().unwrap_or_default();
        for request in &self.requests {
            let may_wait = match request.action {
                Action::Take => last <= stored.last_delivered && stored.returned.is_empty(),
                Action::Follow(after) => last <= after,
                _ => false,
            };
            assert!(
                may_wait || !matches!(request.state, State::Waiting(_)),
                "consumer groups: {request:?} still waits, and the stream ends at {last}"
            );
        }
    }
}

impl World {
    pub(super) fn on_group_request(&mut self) {
        let (ids, number) = (self.targets(), self.groups.requests.len());
        if self.is_over || number == REQUESTS_MAX {
            return;
        }
        let groups = &mut self.groups;
        groups.collect(self.now);
        let node = ids[groups.rng.below(ids.len() as u64) as usize];
        let next = self.lull_until.max(self.now + 1 + groups.rng.below(60 * MS));
        if self.nodes[&node].process.is_some() {
            let action = groups.next_action();
            let command = groups.command(action);
            let pending = self.submit(node, command);
            self.groups.requests.push(Request {
                action,
                sent_at: self.now,
                state: State::Waiting(pending),
            });
        }
        self.at(next, Event::GroupRequest);
    }

    /// Runs when the cluster has settled, and returns the number of entries that consumers received.
    pub(super) fn check_groups(&mut self) -> usize {
        // Later than every request, which may have been sent at this very time.
        self.groups.collect(self.now + 1);
        if !self.groups.exists {
            return 0;
        }
        let mut read = |command| words(&self.read_settled(command, 0, 0));
        let group = read("XINFO GROUPS q/stream");
        let field = group.iter().position(|word| word == "last-delivered-id");
        let pending = |row: &[String]| (Id::parse(&row[0]), (number(&row[1]), number(&row[3])));
        let rows = read("XPENDING q/stream g - + 1000");
        let (returned, held): (Vec<_>, Vec<_>) =
            rows.chunks(4).partition(|row| row[1] == "__raftline__:returned");
        let stored = Stored {
            last_delivered: Id::parse(&group[1 + field.expect("consumer groups: the group is lost")]),
            entries: entries(&read("XRANGE q/stream - +")).into_iter().collect(),
            pending: held.into_iter().map(pending).collect(),
            returned: returned.iter().map(|row| Id::parse(&row[0])).collect(),
        };
        let known = self.groups.check_ids(&stored);
        self.groups.check_entries(&known, &stored);
        let received = self.groups.check_deliveries(&known, &stored);
        self.groups.check_pending(&stored);
        self.groups.check_waiting(&stored);
        received
    }
}

impl Request {
    /// The entries in its reply, with their jobs.
    fn entries(&self) -> Vec<(Id, usize)> {
        match &self.state {
            State::Done(reply, _) => entries(&words(reply)),
            _ => Vec::new(),
        }
    }

    fn ids(&self) -> impl Iterator<Item = Id> + use<> {
        self.entries().into_iter().map(|(id, _)| id)
    }
}

impl Id {
    fn parse(text: &str) -> Id {
        let (ms, sequence) = text.split_once('-').expect("an ID");
        Id(number(ms) as u64, number(sequence) as u64)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

fn number(text: &str) -> usize {
    text.parse().expect("a number")
}

/// The strings and integers of a reply, in order.
fn words(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::List(items) => items.iter().flat_map(words).collect(),
        Reply::Value(value) => vec![String::from_utf8_lossy(value).into_owned()],
        Reply::Integer(number) => vec![number.to_string()],
        _ => Vec::new(),
    }
}

fn entries(words: &[String]) -> Vec<(Id, usize)> {
    let found = words.windows(3).filter(|entry| entry[1] == "job");
    found
        .map(|entry| (Id::parse(&entry[0]), number(&entry[2])))
        .collect()
}
