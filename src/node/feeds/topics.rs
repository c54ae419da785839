//! Finds the subscribers of a channel.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::prefixes::matching;
use crate::base::glob::Glob;

/// What a client can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKind {
    Channel,
    Pattern,
    Shard,
}

type Subscribers = BTreeMap<Bytes, BTreeSet<u64>>;

/// The topics that have at least one subscriber.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    channels: Subscribers,
    patterns: Subscribers,
    shards: Subscribers,
    /// The patterns by their literal prefix, so that a message is compared only with those that could match.
    globs: BTreeMap<Bytes, BTreeMap<Bytes, Glob>>,
}

impl Topics {
    pub(super) fn insert(&mut self, kind: TopicKind, name: &Bytes, id: u64) {
        if kind == TopicKind::Pattern && !self.patterns.contains_key(name) {
            let glob = Glob::new(name);
            self.globs
                .entry(glob.prefix().into())
                .or_default()
                .insert(name.clone(), glob);
        }
        self.table_mut(kind).entry(name.clone()).or_default().insert(id);
    }

    pub(super) fn remove(&mut self, kind: TopicKind, name: &Bytes, id: u64) {
        let table = self.table_mut(kind);
        if !table
            .get_mut(name)
            .is_some_and(|ids| ids.remove(&id) && ids.is_empty())
        {
            return;
        }
        table.remove(name);
        if kind == TopicKind::Pattern {
            let prefix = Bytes::from(Glob::new(name).prefix());
            if self
                .globs
                .get_mut(&prefix)
                .is_some_and(|globs| globs.remove(name).is_some() && globs.is_empty())
            {
                self.globs.remove(&prefix);
            }
        }
    }

    /// The subscribers of the channel itself, then those of each matching pattern.
    pub(super) fn receivers(
        &self,
        channel: &[u8],
        is_sharded: bool,
    ) -> impl Iterator<Item = (u64, Option<&Bytes>)> {
        let direct = if is_sharded { &self.shards } else { &self.channels };
        let patterns = matching(&self.globs, channel)
            .take_while(move |_| !is_sharded)
            .flat_map(|(_, globs)| globs)
            .filter(move |(_, glob)| glob.matches(channel))
            .map(|(pattern, _)| (self.patterns.get(pattern), Some(pattern)));
        std::iter::once((direct.get(channel), None))
            .chain(patterns)
            .flat_map(|(ids, pattern)| ids.into_iter().flatten().map(move |id| (*id, pattern)))
    }

    pub(crate) fn names(&self, kind: TopicKind) -> impl ExactSizeIterator<Item = &Bytes> {
        self.table(kind).keys()
    }

    pub(crate) fn subscribers(&self, kind: TopicKind, name: &[u8]) -> usize {
        self.table(kind).get(name).map_or(0, BTreeSet::len)
    }

    fn table(&self, kind: TopicKind) -> &Subscribers {
        match kind {
            TopicKind::Channel => &self.channels,
            TopicKind::Pattern => &self.patterns,
            TopicKind::Shard => &self.shards,
        }
    }

    fn table_mut(&mut self, kind: TopicKind) -> &mut Subscribers {
        match kind {
            TopicKind::Channel => &mut self.channels,
            TopicKind::Pattern => &mut self.patterns,
            TopicKind::Shard => &mut self.shards,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_index_finds_every_matching_pattern_and_forgets_unused_ones() {
        let patterns = ["*", "a*", "ab", "a?", "[ab]b", "abc*", "b*", "a\\*"].map(Bytes::from);
        let mut topics = Topics::default();
        patterns
            .iter()
            .for_each(|pattern| topics.insert(TopicKind::Pattern, pattern, 1));
        for channel in ["", "a", "ab", "abc", "bb", "a*"].map(str::as_bytes) {
            let found: BTreeSet<_> = topics
                .receivers(channel, false)
                .filter_map(|(_, pattern)| pattern)
                .collect();
            assert_eq!(
                found,
                patterns
                    .iter()
                    .filter(|pattern| Glob::new(pattern).matches(channel))
                    .collect()
            );
            assert_eq!(topics.receivers(channel, true).count(), 0);
        }
        patterns
            .iter()
            .for_each(|pattern| topics.remove(TopicKind::Pattern, pattern, 1));
        assert!(topics.globs.is_empty() && topics.patterns.is_empty());
    }
}
