//! The broker's state: who subscribes to what, and how far each user's lane has dispatched.
//!
//! Work that grows with the number of messages or subscriptions takes [`Steps`], and pauses when they are spent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Poll, ready};

use bytes::Bytes;

use super::allowance::{Allowance, Charge};
use super::journal::Journal;
use super::lane::{Filter, Lane};
use super::mailbox::{Mailbox, Published};
use super::patterns::{Pattern, Search};
use super::shared_topics::Unsent;
use super::topics::{TopicKind, Topics, lookup_steps};
use crate::base::glob::Steps;
use crate::kv::{Code, Error};

/// The maximum memory of all backlogs, in which a shared message counts once.
const TOTAL_MAX_BYTES: usize = 256 << 20;

/// How far a lane may be behind when further messages are published.
const JOURNAL_MAX_BYTES: usize = 128 << 20;

/// The cost of freeing a message or a delivery.
const DROP_STEPS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Router {
    pub(super) topics: Topics,
    pub(super) unsent: Unsent,
    pub(super) journal: Journal,
    /// The memory of all topics.
    pub(super) allowance: Arc<Allowance>,
    /// What the node's memory allows the messages, if it has a limit.
    pub(super) messages_max_bytes: Option<usize>,
    /// The subscribers that were disconnected for their backlogs.
    pub(super) evicted: u64,
    lanes: BTreeMap<u64, Lane>,
    members: BTreeMap<u64, Member>,
    /// Former members, whose topics have yet to be removed. Bounded by the allowances, which still count them.
    departed: VecDeque<Member>,
    /// The mailboxes of disconnected subscribers that have yet to leave. Their backlogs can still be evicted.
    closed: BTreeMap<u64, Arc<Mailbox>>,
    last_id: u64,
    /// The lane that ran last.
    last_lane: u64,
}

#[derive(Debug)]
struct Member {
    mailbox: Arc<Mailbox>,
    topics: BTreeMap<(TopicKind, Bytes), Holding>,
}

/// What a subscriber keeps for one of its topics.
#[derive(Debug)]
pub(super) struct Holding {
    pub(super) pattern: Option<Arc<Pattern>>,
    pub(super) _charge: Charge,
}

/// A paused count of the receivers of a message.
#[derive(Debug, Default)]
pub(super) struct Count {
    /// The subscribers of the patterns that were found so far.
    found: usize,
    /// The lane that is being searched, or the lowest ID of the next one.
    lane: u64,
    search: Option<Search>,
}

/// The error with which a subscriber is disconnected.
pub(super) fn ended(code: Code, why: &str) -> Error {
    Error::new(
        code,
        format!("{why}: the subscription ends; reconnect and subscribe again"),
    )
}

impl Router {
    /// Adds a subscriber without topics.
    pub(super) fn join(&mut self, user: &str, filter: Filter) -> (Arc<Mailbox>, Arc<Allowance>) {
        self.last_id += 1;
        let id = self.last_id;
        self.lanes.retain(|_, lane| lane.is_used());
        let lane = match self.lanes.values_mut().find(|lane| lane.user == user) {
            Some(lane) => {
                lane.filter = filter;
                lane
            }
            None => self
                .lanes
                .entry(id)
                .or_insert(Lane::new(id, user, filter, &self.allowance)),
        };
        lane.join(&self.journal);
        let mailbox = Mailbox::new(id, lane.id);
        let member = Member {
            mailbox: Arc::clone(&mailbox),
            topics: BTreeMap::new(),
        };
        self.members.insert(id, member);
        (mailbox, Allowance::for_connection(&lane.allowance))
    }

    /// Takes a subscriber out of its lane. Its topics remain until [`Self::clean_up`].
    pub(super) fn leave(&mut self, id: u64) {
        self.closed.remove(&id);
        let Some(member) = self.members.remove(&id) else {
            return;
        };
        if let Some(lane) = self.lanes.get_mut(&member.mailbox.lane) {
            lane.leave(id);
        }
        if !member.topics.is_empty() {
            self.departed.push_back(member);
        }
    }

    /// A subscriber has logged in. It stays in its lane, so that it misses no message.
    pub(super) fn set_user(&mut self, mailbox: &Mailbox, user: &str, filter: Filter) {
        match self.lanes.get_mut(&mailbox.lane) {
            Some(lane) if lane.user == user => {
                lane.filter = filter;
                lane.unfiltered.remove(&mailbox.id);
            }
            Some(lane) if self.members.contains_key(&mailbox.id) => drop(lane.unfiltered.insert(mailbox.id)),
            _ => {}
        }
    }

    /// Whether the subscriber has the topic; `None` if its subscription has ended.
    pub(super) fn holds(&self, id: u64, kind: TopicKind, name: &Bytes) -> Option<bool> {
        Some(self.members.get(&id)?.topics.contains_key(&(kind, name.clone())))
    }

    pub(super) fn first_topic(&self, id: u64, kind: TopicKind) -> Option<Bytes> {
        let ((found, name), _) = self
            .members
            .get(&id)?
            .topics
            .range((kind, Bytes::new())..)
            .next()?;
        (*found == kind).then(|| name.clone())
    }

    /// Returns whether the topic is new; `None` if the subscription has ended.
    pub(super) fn add(
        &mut self,
        id: u64,
        kind: TopicKind,
        name: Bytes,
        mut holding: Holding,
    ) -> Option<bool> {
        let member = self.members.get_mut(&id)?;
        let patterns = &mut self.lanes.get_mut(&member.mailbox.lane)?.patterns;
        let name = self.topics.insert(kind, name, &member.mailbox);
        self.unsent.on_changed(kind, &name);
        holding.pattern = holding.pattern.map(|pattern| patterns.insert(&name, pattern));
        Some(member.topics.insert((kind, name), holding).is_none())
    }

    /// Returns whether the subscriber had the topic; `None` if its subscription has ended.
    pub(super) fn remove(&mut self, mailbox: &Mailbox, kind: TopicKind, name: &Bytes) -> Option<bool> {
        let holding = self
            .members
            .get_mut(&mailbox.id)?
            .topics
            .remove(&(kind, name.clone()));
        if let Some(holding) = &holding {
            self.unindex(mailbox, kind, name, holding);
        }
        Some(holding.is_some())
    }

    fn unindex(&mut self, mailbox: &Mailbox, kind: TopicKind, name: &[u8], holding: &Holding) {
        self.topics.remove(kind, name, mailbox);
        self.unsent.on_changed(kind, name);
        if let Some(pattern) = &holding.pattern
            && self.topics.in_lane(kind, name, mailbox.lane, 0).is_empty()
            && let Some(lane) = self.lanes.get_mut(&mailbox.lane)
        {
            lane.patterns.remove(name, pattern);
        }
    }

    /// Removes the topics of former members.
    pub(super) fn clean_up(&mut self, steps: &mut Steps) -> Poll<()> {
        while let Some(mut member) = self.departed.pop_back() {
            while let Some(((kind, name), holding)) = member.topics.pop_first() {
                self.unindex(&member.mailbox, kind, &name, &holding);
                let compiled_bytes = holding.pattern.as_deref().map_or(0, Pattern::memory_bytes);
                steps.spend(3 * lookup_steps(&name) + compiled_bytes / 16);
                if steps.is_spent() {
                    self.departed.push_back(member);
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(())
    }

    /// Whether the subscriber has been given all messages before this position, or its subscription has ended.
    pub(super) fn has_reached(&self, mailbox: &Mailbox, position: u64) -> bool {
        let lane = self.lanes.get(&mailbox.lane);
        !self.members.contains_key(&mailbox.id) || lane.is_none_or(|lane| lane.position() >= position)
    }

    /// Counts the deliveries that a message would cause.
    pub(super) fn count(
        &mut self,
        channel: &[u8],
        is_sharded: bool,
        count: &mut Count,
        steps: &mut Steps,
    ) -> Poll<usize> {
        ready!(self.clean_up(steps));
        for (id, lane) in self.lanes.range(count.lane..).filter(|_| !is_sharded) {
            if *id != count.lane {
                (count.lane, count.search) = (*id, None);
            }
            let search = count.search.get_or_insert_with(|| Search::new(channel));
            while let Some(name) = ready!(lane.patterns.next(channel, search, steps)) {
                steps.spend(lookup_steps(name));
                count.found += self.topics.in_lane(TopicKind::Pattern, name, *id, 0).len();
            }
            steps.spend(1);
        }
        steps.spend(lookup_steps(channel));
        Poll::Ready(count.found + self.topics.subscribers(TopicKind::direct(is_sharded), channel))
    }

    pub(super) fn journal_max_bytes(&self) -> usize {
        self.messages_max_bytes
            .unwrap_or(usize::MAX)
            .min(JOURNAL_MAX_BYTES)
    }

    /// Adds the messages of an entry, however many. First disconnects the lanes that are too far behind.
    pub(super) fn append(&mut self, messages: Vec<Arc<Published>>) {
        while self.journal.bytes() > self.journal_max_bytes() {
            self.journal.pop();
        }
        let start = self.journal.start();
        while let Some(lane) = self.lanes.values().find(|lane| lane.position() < start) {
            tracing::warn!(
                user = lane.user,
                "disconnecting the subscribers of a user that is too far behind"
            );
            let why =
                "messages are published faster than this node can match them with this user's subscriptions";
            self.disconnect(Some(lane.id), &ended(Code::Busy, why));
        }
        messages
            .into_iter()
            .for_each(|published| self.journal.push(published));
    }

    /// Ends the subscriptions of one lane, or of all, after the messages that are in their mailboxes.
    pub(super) fn disconnect(&mut self, lane: Option<u64>, error: &Error) {
        let mailboxes = self.members.values().map(|member| &member.mailbox);
        let affected = mailboxes.filter(|mailbox| lane.is_none_or(|lane| mailbox.lane == lane));
        for mailbox in affected.cloned().collect::<Vec<_>>() {
            mailbox.close(error.clone());
            self.leave(mailbox.id);
            self.closed.insert(mailbox.id, mailbox);
        }
    }

    pub(super) fn backlogs_max_bytes(&self) -> usize {
        self.messages_max_bytes.unwrap_or(usize::MAX).min(TOTAL_MAX_BYTES)
    }

    /// Lets the lanes take turns until nothing is left to do. `total_bytes` is the memory of all backlogs.
    pub(super) fn dispatch(&mut self, total_bytes: &AtomicUsize, steps: &mut Steps) -> Poll<()> {
        ready!(self.trim(steps));
        while !steps.is_spent() {
            ready!(self.clean_up(steps));
            if total_bytes.load(Relaxed) > self.backlogs_max_bytes()
                && let Some(slowest) = self.slowest(steps)
            {
                self.evict(slowest, steps);
                continue;
            }
            let later = self.lanes.range(self.last_lane + 1..);
            let mut lanes = later.chain(self.lanes.range(..=self.last_lane));
            let Some((&id, _)) = lanes.find(|(_, lane)| lane.position() < self.journal.end()) else {
                return self.trim(steps);
            };
            self.last_lane = id;
            let lane = self.lanes.get_mut(&id);
            if let Some(slow) = lane.and_then(|lane| lane.run(&self.journal, &self.topics, steps)) {
                self.evict(slow, steps);
            }
        }
        Poll::Pending
    }

    /// Drops the messages that every lane has dispatched.
    fn trim(&mut self, steps: &mut Steps) -> Poll<()> {
        let needed = self
            .lanes
            .values()
            .map(Lane::position)
            .fold(self.journal.end(), u64::min);
        while self.journal.start() < needed {
            if steps.is_spent() {
                return Poll::Pending;
            }
            steps.spend(2 * DROP_STEPS);
            self.journal.pop();
        }
        Poll::Ready(())
    }

    /// The subscriber with the longest backlog, if any has one.
    fn slowest(&self, steps: &mut Steps) -> Option<u64> {
        let open = self.members.values().map(|member| &member.mailbox);
        let backlogs = open
            .chain(self.closed.values())
            .map(|mailbox| (mailbox.bytes(), mailbox.id));
        let (_, id) = backlogs.max().filter(|(bytes, _)| *bytes > 0)?;
        steps.spend(4 * (self.members.len() + self.closed.len()));
        Some(id)
    }

    /// Drops the backlog of a slow subscriber and ends its subscription.
    fn evict(&mut self, id: u64, steps: &mut Steps) {
        let open = self.members.get(&id).map(|member| &member.mailbox);
        let Some(mailbox) = open.or(self.closed.get(&id)) else {
            return;
        };
        self.evicted += 1;
        mailbox.discard(|messages, bytes| {
            steps.spend(messages * DROP_STEPS);
            tracing::warn!(
                messages,
                bytes,
                "disconnecting a subscriber that reads too slowly"
            );
            let why = format!(
                "this subscriber reads too slowly, and {messages} messages ({bytes} bytes) were dropped"
            );
            ended(Code::Busy, &why)
        });
        self.leave(id);
    }
}
