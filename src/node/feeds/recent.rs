//! The latest messages of the log, from which a proxy's subscriber continues on a new link without a gap.
//!
//! The subscriber first subscribes again, and then searches these messages for those after its last one. Every node
//! delivers a message in the same order: for its channel, and then for the patterns in the order of their search.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::mailbox::{Delivery, Mailbox, Place, Published};
use super::patterns::{Pattern, Patterns, Search};
use super::topics::{TopicKind, lookup_steps};
use crate::base::gaps::{Bucket, Gaps};
use crate::base::glob::Steps;
use crate::base::limits::JOURNAL_BYTES;
use crate::wire::link_state::Received;

/// What a node keeps until a proxy has connected. It covers the time after a start.
const UNWATCHED_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Recent {
    messages: VecDeque<Arc<Published>>,
    pub(super) bytes: usize,
    pub(super) limit_bytes: Option<usize>,
    pub(super) has_proxies: bool,
    /// It has every message from this place on.
    start: Place,
    /// The same by channel.
    gaps: Gaps<Place>,
}

/// A search for the messages that a subscriber has missed.
#[derive(Debug)]
pub(crate) struct Missed {
    last: Received,
    /// Each with the index after which the subscription began.
    topics: BTreeMap<(TopicKind, Bytes), u64>,
    patterns: Patterns,
    /// Those of its channels. `None` stands for a pattern, which may match any channel.
    buckets: BTreeSet<Option<Bucket>>,
    /// The first place that has yet to be searched, and the progress among its patterns.
    next: Place,
    search: Option<Search>,
    /// The subscription gets the messages from this place on by itself.
    end: Option<Place>,
    found: Arc<Mailbox>,
}

fn after((index, number): Place) -> Place {
    number
        .checked_add(1)
        .map_or((index.saturating_add(1), 0), |next| (index, next))
}

fn bucket(channel: &[u8]) -> Bucket {
    Bucket::of(xxh3_64(channel))
}

impl Recent {
    pub(super) fn max_bytes(&self) -> usize {
        let most = if self.has_proxies {
            JOURNAL_BYTES
        } else {
            UNWATCHED_BYTES
        };
        self.limit_bytes.unwrap_or(usize::MAX).min(most)
    }

    pub(super) fn extend(&mut self, messages: &[Arc<Published>]) {
        self.bytes += messages.iter().map(|message| message.bytes()).sum::<usize>();
        self.messages.extend(messages.iter().cloned());
        while self.bytes > self.max_bytes()
            && let Some(oldest) = self.messages.pop_front()
        {
            (self.bytes, self.start) = (self.bytes - oldest.bytes(), after(oldest.place));
            self.gaps.add(
                self.has_proxies.then(|| bucket(&oldest.message.channel)),
                self.start,
            );
        }
    }

    /// It lacks the messages up to and including the entry at `index`.
    pub(super) fn skip_to(&mut self, index: u64) {
        (self.messages, self.bytes, self.start) = (VecDeque::new(), 0, (index + 1, 0));
        self.gaps.add(None, self.start);
    }
}

impl Missed {
    pub(crate) fn after(last: Received) -> Missed {
        Missed {
            next: if last.number == u64::MAX {
                after(last.place())
            } else {
                last.place()
            },
            last,
            topics: BTreeMap::new(),
            patterns: Patterns::default(),
            buckets: BTreeSet::new(),
            search: None,
            end: None,
            found: Mailbox::new(0, 0),
        }
    }

    /// The subscription must have the topic already.
    pub(crate) fn add_topic(&mut self, kind: TopicKind, name: Bytes, since: u64) {
        if kind == TopicKind::Pattern {
            self.patterns.insert(&name, Arc::new(Pattern::new(&name)));
        }
        self.buckets
            .insert((kind != TopicKind::Pattern).then(|| bucket(&name)));
        self.topics.insert((kind, name), since);
    }

    /// Puts the missed messages in front of those in `mailbox`. The result is `false` if some are gone, or if they
    /// exceed a backlog.
    pub(super) fn advance(&mut self, recent: &Recent, mailbox: &Mailbox, steps: &mut Steps) -> Poll<bool> {
        let newest = recent.messages.back().map(|newest| after(newest.place));
        let end = *self.end.get_or_insert(newest.unwrap_or(recent.start));
        if self.next < recent.start.min(end) {
            let start = |own: Option<Bucket>| own.map_or(recent.start, |own| recent.gaps.end(own));
            if self.buckets.iter().any(|own| self.next < start(*own)) {
                return Poll::Ready(false);
            }
            (self.next, self.search) = (recent.start, None);
        }
        let first = recent
            .messages
            .partition_point(|message| message.place < self.next);
        for published in recent
            .messages
            .range(first..)
            .take_while(|message| message.place < end)
        {
            if steps.is_spent() {
                return Poll::Pending;
            }
            if !ready!(self.search_topics(published, steps)) {
                return Poll::Ready(false);
            }
            (self.next, self.search) = (after(published.place), None);
        }
        mailbox.replace_before(end, &self.found);
        Poll::Ready(true)
    }

    /// The result is whether the deliveries fit.
    fn search_topics(&mut self, published: &Arc<Published>, steps: &mut Steps) -> Poll<bool> {
        let message = &published.message;
        steps.spend(lookup_steps(&message.channel));
        let mut fits = self.search.is_some() || self.offer(published, None);
        while fits && !message.is_sharded {
            let search = self.search.get_or_insert_with(|| Search::new(&message.channel));
            match ready!(self.patterns.next(&message.channel, search, steps)) {
                Some(pattern) => fits = self.offer(published, Some(pattern)),
                None => break,
            }
        }
        Poll::Ready(fits)
    }

    fn offer(&self, published: &Arc<Published>, pattern: Option<&Bytes>) -> bool {
        let message = &published.message;
        let topic = match pattern {
            Some(pattern) => (TopicKind::Pattern, pattern.clone()),
            None => (TopicKind::direct(message.is_sharded), message.channel.clone()),
        };
        let rank = |pattern: &Bytes| (Reverse(Pattern::new(pattern).prefix_len()), pattern.clone());
        let is_missed = self
            .topics
            .get(&topic)
            .is_some_and(|since| published.place.0 > *since)
            && (published.place > self.last.place()
                || pattern.map(rank) > self.last.pattern.as_ref().map(rank));
        !is_missed || !self.found.push(&Delivery::new(published, pattern.cloned()))
    }
}
