//! Dispatches messages to the subscribers of one user.
//!
//! Each user has its own patterns and its own position in the journal. Expensive subscriptions therefore delay only
//! their user, and permissions are checked once for all of its subscribers.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use super::allowance::Allowance;
use super::journal::Journal;
use super::mailbox::{Delivery, Published};
use super::patterns::{Patterns, Search};
use super::topics::{TopicKind, Topics, lookup_steps};
use crate::base::glob::Steps;

/// The cost of checking permissions, and of queueing a message for one subscriber.
const FILTER_STEPS: usize = 128;
const DELIVERY_STEPS: usize = 12;

/// Whether a message concerns a user. It only keeps backlogs short: connections check each message again.
pub(super) type Filter = Box<dyn FnMut(&Delivery) -> bool + Send>;

pub(super) struct Lane {
    pub(super) id: u64,
    pub(super) user: String,
    pub(super) filter: Filter,
    /// The subscribers that have since logged in as another user, so that the filter does not apply to them.
    pub(super) unfiltered: BTreeSet<u64>,
    pub(super) patterns: Patterns,
    /// The memory of the user's topics.
    pub(super) allowance: Arc<Allowance>,
    subscribers: usize,
    /// The position of the message that is being dispatched, or will be next.
    position: u64,
    /// The search for the message's patterns. It starts after the subscribers of the channel itself.
    search: Option<Search>,
    fanout: Option<Fanout>,
}

/// A message on its way to the subscribers of one topic.
struct Fanout {
    delivery: Delivery,
    is_visible: bool,
    /// The lowest ID of a subscriber that is left.
    from: u64,
}

impl Lane {
    pub(super) fn new(id: u64, user: &str, filter: Filter, node: &Arc<Allowance>) -> Lane {
        Lane {
            id,
            user: user.into(),
            filter,
            unfiltered: BTreeSet::new(),
            patterns: Patterns::default(),
            allowance: Allowance::for_user(node),
            subscribers: 0,
            position: 0,
            search: None,
            fanout: None,
        }
    }

    pub(super) fn join(&mut self, journal: &Journal) {
        if self.subscribers == 0 {
            self.position = journal.end();
        }
        self.subscribers += 1;
    }

    pub(super) fn leave(&mut self, subscriber: u64) {
        self.unfiltered.remove(&subscriber);
        self.subscribers -= 1;
        if self.subscribers == 0 {
            (self.search, self.fanout) = (None, None);
        }
    }

    pub(super) fn is_used(&self) -> bool {
        self.subscribers > 0 || !self.allowance.is_unused()
    }

    /// The position of the first message that it still needs, or `u64::MAX` if it has no subscribers.
    pub(super) fn position(&self) -> u64 {
        if self.subscribers > 0 {
            self.position
        } else {
            u64::MAX
        }
    }

    /// Dispatches until the journal or the steps run out. Stops early to return a subscriber whose backlog is too long.
    pub(super) fn run(&mut self, journal: &Journal, topics: &Topics, steps: &mut Steps) -> Option<u64> {
        while !steps.is_spent() {
            if let Some(fanout) = self.fanout.take() {
                match self.fan_out(fanout, topics, steps) {
                    None => continue,
                    slow => return slow,
                }
            }
            let published = journal.get(self.position)?;
            let message = &published.message;
            let Some(search) = &mut self.search else {
                self.search = Some(Search::new(&message.channel));
                let kind = TopicKind::direct(message.is_sharded);
                steps.spend(lookup_steps(&message.channel));
                if !topics.in_lane(kind, &message.channel, self.id, 0).is_empty() {
                    self.start_fanout(published, None, steps);
                }
                continue;
            };
            let pattern = match message.is_sharded {
                true => Poll::Ready(None),
                false => self.patterns.next(&message.channel, search, steps),
            };
            match pattern.map(|name| name.cloned()) {
                Poll::Ready(None) => (self.position, self.search) = (self.position + 1, None),
                Poll::Ready(pattern) => self.start_fanout(published, pattern, steps),
                Poll::Pending => {}
            }
        }
        None
    }

    fn start_fanout(&mut self, published: &Arc<Published>, pattern: Option<Bytes>, steps: &mut Steps) {
        let message = &published.message;
        steps.spend(FILTER_STEPS + message.key.as_ref().unwrap_or(&message.channel).len());
        let delivery = Delivery::new(published, pattern);
        let is_visible = (self.filter)(&delivery);
        if is_visible || !self.unfiltered.is_empty() {
            self.fanout = Some(Fanout {
                delivery,
                is_visible,
                from: 0,
            });
        }
    }

    /// Keeps the fanout if it is unfinished. Returns a subscriber whose backlog is too long.
    fn fan_out(&mut self, mut fanout: Fanout, topics: &Topics, steps: &mut Steps) -> Option<u64> {
        let (kind, name) = fanout.delivery.topic();
        steps.spend(lookup_steps(name));
        for mailbox in topics.in_lane(kind, name, self.id, fanout.from) {
            steps.spend(DELIVERY_STEPS);
            let is_due = fanout.is_visible || self.unfiltered.contains(&mailbox.id);
            let is_slow = is_due && mailbox.push(&fanout.delivery);
            if is_slow || steps.is_spent() {
                fanout.from = mailbox.id + 1;
                self.fanout = Some(fanout);
                return is_slow.then_some(mailbox.id);
            }
        }
        None
    }
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane")
            .field("user", &self.user)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
