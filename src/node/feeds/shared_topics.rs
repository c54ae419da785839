//! The leader's copy of the other members' subscriptions, for the reply to `PUBLISH`.
//!
//! A member sends all its topics to each new leader, and then those that change. A *page* is a series of rows, each
//! with the topic's present number of subscribers. Numbers are big-endian.
//!
//! ```text
//! channel   0 │ subscribers (4) │ hash of its kind and name (8)
//! pattern   1 │ subscribers (4) │ length (4) │ name
//! ```
//!
//! While the member has not sent all its topics, a page ends with a channel whose hash and subscribers are 0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::patterns::{Pattern, Patterns, Search};
use super::topics::{TopicKind, Topics, lookup_steps};
use crate::base::glob::Steps;
use crate::raft::NodeId;

const CHANNEL: u8 = 0;
const PATTERN: u8 = 1;

/// The hash in the row that announces further topics.
const CONTINUED: u64 = 0;

/// The memory of a row in a table, without any name.
const ROW_BYTES: usize = 32;

/// A page ends once its topics have this size.
const PAGE_BYTES: usize = 32 << 10;

/// With more unsent changes than this, a member starts again.
const UNSENT_MAX_BYTES: usize = 1 << 20;

/// What the leader keeps for one member. A script does not count the subscribers of further topics.
const COPY_MAX_BYTES: usize = 8 << 20;

/// What a member has yet to send.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    /// Whether the leader has a copy that the next page continues.
    is_started: bool,
    /// The kinds that are not sent completely, and the last name of the first one.
    kinds: &'static [TopicKind],
    last: Option<Bytes>,
    changed: BTreeSet<(TopicKind, Bytes)>,
    changed_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    /// Whether it replaces the copy.
    pub(crate) is_first: bool,
    pub(crate) rows: Bytes,
}

impl Unsent {
    pub(super) fn on_changed(&mut self, kind: TopicKind, name: &[u8]) {
        if self.is_started && self.changed.insert((kind, Bytes::copy_from_slice(name))) {
            self.changed_bytes += ROW_BYTES + name.len();
        }
        if self.changed_bytes > UNSENT_MAX_BYTES {
            *self = Unsent::default();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.is_started && self.kinds.is_empty() && self.changed.is_empty()
    }

    pub(super) fn next_page(&mut self, topics: &Topics) -> Option<Page> {
        let is_first = !std::mem::replace(&mut self.is_started, true);
        if is_first {
            self.kinds = &[TopicKind::Pattern, TopicKind::Channel, TopicKind::Shard];
        }
        let (mut rows, mut bytes, was_partial) = (Vec::new(), 0, !self.kinds.is_empty());
        while bytes < PAGE_BYTES
            && let Some((kind, name)) = self.next_topic(topics)
        {
            bytes += ROW_BYTES + name.len();
            rows.put_u8(if kind == TopicKind::Pattern {
                PATTERN
            } else {
                CHANNEL
            });
            rows.put_u32(topics.subscribers(kind, &name) as u32);
            if kind == TopicKind::Pattern {
                rows.put_u32(name.len() as u32);
                rows.put_slice(&name);
            } else {
                rows.put_u64(hash(&name, kind == TopicKind::Shard));
            }
        }
        if !self.kinds.is_empty() {
            rows.put_u8(CHANNEL);
            rows.put_u32(0);
            rows.put_u64(CONTINUED);
        }
        (is_first || was_partial || !rows.is_empty()).then(|| Page {
            is_first,
            rows: rows.into(),
        })
    }

    fn next_topic(&mut self, topics: &Topics) -> Option<(TopicKind, Bytes)> {
        while let [kind, rest @ ..] = self.kinds {
            self.last = topics.name_after(*kind, self.last.as_deref());
            match &self.last {
                Some(name) => return Some((*kind, name.clone())),
                None => self.kinds = rest,
            }
        }
        self.changed
            .pop_first()
            .inspect(|(_, name)| self.changed_bytes -= ROW_BYTES + name.len())
    }
}

/// Whose subscribers a script counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Own,
    /// The member whose writes have this sender.
    Sender(u64),
    /// All members that are running.
    All,
}

#[derive(Debug, Default)]
pub(in crate::node) struct Copies {
    members: BTreeMap<NodeId, MemberTopics>,
    /// Whether this node leads, and has all topics of each running member.
    pub(in crate::node) is_complete: bool,
}

#[derive(Debug, Default)]
struct MemberTopics {
    sender: u64,
    /// The number of the last page.
    number: u64,
    is_silent: bool,
    /// Whether further pages follow, and whether some topics did not fit.
    is_continued: bool,
    has_overflowed: bool,
    channels: BTreeMap<u64, u32>,
    patterns: BTreeMap<Bytes, (Arc<Pattern>, u32)>,
    index: Patterns,
    bytes: usize,
}

/// The progress of [`Copies::count`].
#[derive(Debug, Default)]
pub(super) struct RemoteCount {
    /// A member that counts its own subscribers.
    except: Option<NodeId>,
    member: u64,
    search: Option<Search>,
    /// `None` unless the audience has a copy.
    found: Option<usize>,
}

impl RemoteCount {
    pub(super) fn without(except: Option<NodeId>) -> RemoteCount {
        RemoteCount {
            except,
            ..RemoteCount::default()
        }
    }
}

impl Copies {
    pub(super) fn bytes(&self) -> usize {
        self.members.values().map(|copy| copy.bytes).sum()
    }

    /// Returns `None` if the member must start again. A process numbers its pages consecutively.
    pub(in crate::node) fn on_page(
        &mut self,
        from: NodeId,
        sender: u64,
        number: u64,
        page: Page,
    ) -> Option<()> {
        let copy = self.members.entry(from).or_default();
        let last = (copy.sender == sender).then_some(copy.number);
        if last >= Some(number) {
            // It is a duplicate, or its sender has given it up.
            return Some(());
        } else if page.is_first {
            *copy = MemberTopics {
                sender,
                ..MemberTopics::default()
            };
        } else if last? + 1 != number {
            return None;
        }
        (copy.number, copy.is_continued) = (number, false);
        copy.read(page.rows)
    }

    pub(in crate::node) fn has_all_of(&self, member: NodeId) -> bool {
        self.members
            .get(&member)
            .is_some_and(|copy| !copy.is_continued && !copy.has_overflowed)
    }

    /// `is_silent` returns `None` for a member whose copy is no longer needed.
    pub(in crate::node) fn review(&mut self, is_silent: impl Fn(NodeId) -> Option<bool>) {
        self.members
            .retain(|id, copy| is_silent(*id).inspect(|is| copy.is_silent = *is).is_some());
    }

    pub(super) fn count(
        &self,
        audience: Audience,
        (channel, is_sharded): (&[u8], bool),
        count: &mut RemoteCount,
        steps: &mut Steps,
    ) -> Poll<Option<usize>> {
        for (id, copy) in self.members.range(NodeId(count.member)..) {
            let is_in_all = !copy.is_silent && count.except != Some(*id);
            if audience != Audience::Sender(copy.sender) && (audience != Audience::All || !is_in_all) {
                continue;
            }
            if id.0 != count.member {
                (count.member, count.search) = (id.0, None);
            }
            let (search, found) = (
                count.search.get_or_insert_with(|| Search::new(channel)),
                count.found.get_or_insert(0),
            );
            while !is_sharded && let Some(name) = ready!(copy.index.next(channel, search, steps)) {
                steps.spend(lookup_steps(name));
                *found += copy
                    .patterns
                    .get(name)
                    .map_or(0, |(_, subscribers)| *subscribers as usize);
            }
            *found += copy
                .channels
                .get(&hash(channel, is_sharded))
                .map_or(0, |subscribers| *subscribers as usize);
        }
        Poll::Ready(count.found)
    }
}

impl MemberTopics {
    fn read(&mut self, mut rows: Bytes) -> Option<()> {
        while let Ok(kind) = rows.try_get_u8() {
            let subscribers = rows.try_get_u32().ok()?;
            match kind {
                CHANNEL => self.set_channel(rows.try_get_u64().ok()?, subscribers),
                PATTERN => {
                    let len = rows.try_get_u32().ok()? as usize;
                    self.set_pattern(rows.get(..len)?, subscribers);
                    rows.advance(len);
                }
                _ => return None,
            }
        }
        Some(())
    }

    fn has_space(&mut self) -> bool {
        self.has_overflowed |= self.bytes >= COPY_MAX_BYTES;
        self.bytes < COPY_MAX_BYTES
    }

    fn set_channel(&mut self, hash: u64, subscribers: u32) {
        if self.channels.remove(&hash).is_some() {
            self.bytes -= ROW_BYTES;
        }
        self.is_continued = hash == CONTINUED && subscribers == 0;
        if subscribers > 0 && self.has_space() {
            self.channels.insert(hash, subscribers);
            self.bytes += ROW_BYTES;
        }
    }

    fn set_pattern(&mut self, name: &[u8], subscribers: u32) {
        if let Some((old, _)) = self.patterns.remove(name) {
            self.index.remove(name, &old);
            self.bytes -= name.len() + old.memory_bytes();
        }
        if subscribers > 0 && self.has_space() {
            let name = Bytes::copy_from_slice(name);
            let pattern = self.index.insert(&name, Arc::new(Pattern::new(&name)));
            self.bytes += name.len() + pattern.memory_bytes();
            self.patterns.insert(name, (pattern, subscribers));
        }
    }
}

fn hash(channel: &[u8], is_sharded: bool) -> u64 {
    xxh3_64_with_seed(channel, is_sharded.into())
}
