//! Finds the patterns that match a channel, in a search that can pause at any point.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;

use super::topics::lookup_steps;
use crate::base::glob::{Glob, Progress, Steps};

/// The cost of trying a pattern, besides the comparisons.
const CANDIDATE_STEPS: usize = 8;

/// The approximate memory of a pattern in the index, where it may be the only one in a tree node.
const INDEXED_BYTES: usize = 704;

/// A compiled pattern.
#[derive(Debug)]
pub(super) struct Pattern {
    prefix: Bytes,
    glob: Glob,
}

type ByName = BTreeMap<Bytes, Arc<Pattern>>;

/// Patterns by their literal prefix, so that a channel is compared only with those that could match.
#[derive(Debug, Default)]
pub(super) struct Patterns(BTreeMap<Bytes, ByName>);

/// A position in the search for one channel. The search finds, once each, the matching patterns that stay in the index
/// while it lasts. It tries longer prefixes first.
#[derive(Debug)]
pub(super) struct Search {
    /// The length of the longest prefix that is left to try.
    prefix_len: Option<usize>,
    /// Where to continue among the patterns with that prefix.
    from: Bound<Bytes>,
    /// The paused match of the pattern that `from` includes.
    progress: Progress,
}

impl Pattern {
    pub(super) fn new(name: &[u8]) -> Pattern {
        let glob = Glob::new(name);
        Pattern {
            prefix: Bytes::copy_from_slice(&glob.prefix()),
            glob,
        }
    }

    pub(super) fn prefix_len(&self) -> usize {
        self.prefix.len()
    }

    /// Includes the index, which may have another copy of the prefix.
    pub(super) fn memory_bytes(&self) -> usize {
        INDEXED_BYTES + 2 * self.prefix.len() + self.glob.memory_bytes()
    }
}

impl Search {
    pub(super) fn new(channel: &[u8]) -> Search {
        Search::at(Some(channel.len()))
    }

    fn at(prefix_len: Option<usize>) -> Search {
        Search {
            prefix_len,
            from: Bound::Unbounded,
            progress: Progress::default(),
        }
    }

    /// Continues among patterns that have the same prefix.
    fn next_in<'a>(
        &mut self,
        patterns: &'a ByName,
        channel: &[u8],
        steps: &mut Steps,
    ) -> Poll<Option<&'a Bytes>> {
        let from = std::mem::replace(&mut self.from, Bound::Unbounded);
        let mut paused = match &from {
            Bound::Included(name) if patterns.contains_key(name) => self.progress,
            _ => Progress::default(),
        };
        for (name, pattern) in patterns.range::<Bytes, _>((from, Bound::Unbounded)) {
            self.progress = std::mem::take(&mut paused);
            let Poll::Ready(is_match) = pattern.glob.resume(channel, &mut self.progress, steps) else {
                self.from = Bound::Included(name.clone());
                return Poll::Pending;
            };
            steps.spend(CANDIDATE_STEPS);
            if is_match {
                self.from = Bound::Excluded(name.clone());
                return Poll::Ready(Some(name));
            }
        }
        Poll::Ready(None)
    }
}

impl Patterns {
    /// Returns the index's copy of the pattern, so that all subscribers share one.
    pub(super) fn insert(&mut self, name: &Bytes, pattern: Arc<Pattern>) -> Arc<Pattern> {
        let patterns = self.0.entry(pattern.prefix.clone()).or_default();
        Arc::clone(patterns.entry(name.clone()).or_insert(pattern))
    }

    pub(super) fn remove(&mut self, name: &[u8], pattern: &Pattern) {
        if let Some(patterns) = self.0.get_mut(&pattern.prefix)
            && patterns.remove(name).is_some()
            && patterns.is_empty()
        {
            self.0.remove(&pattern.prefix);
        }
    }

    /// Returns the name of the next matching pattern, or `Pending` if the steps run out first.
    pub(super) fn next(
        &self,
        channel: &[u8],
        search: &mut Search,
        steps: &mut Steps,
    ) -> Poll<Option<&Bytes>> {
        // The last prefix up to a bound either begins the channel, or lowers the bound to what the two share.
        while let Some(upto) = search.prefix_len.and_then(|len| channel.get(..len)) {
            if steps.is_spent() {
                return Poll::Pending;
            }
            let mut prefixes = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(upto)));
            let Some((prefix, patterns)) = prefixes.next_back() else {
                break;
            };
            steps.spend(lookup_steps(prefix));
            let common = prefix.iter().zip(upto).take_while(|(a, b)| a == b).count();
            if common < upto.len() {
                *search = Search::at(Some(common));
            }
            if common == prefix.len() {
                if let Some(name) = ready!(search.next_in(patterns, channel, steps)) {
                    return Poll::Ready(Some(name));
                }
                *search = Search::at(common.checked_sub(1));
            }
        }
        Poll::Ready(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_index_finds_every_matching_pattern_and_forgets_unused_ones() {
        let names = ["*", "*b", "[ab]b", "a*", "a?", "a\\*", "aa*", "ab", "abc*", "b*"].map(Bytes::from);
        let mut patterns = Patterns::default();
        let compiled = names
            .each_ref()
            .map(|name| patterns.insert(name, Arc::new(Pattern::new(name))));
        for channel in ["", "a", "ab", "abc", "bb", "a*"].map(str::as_bytes) {
            let expected: Vec<_> = names
                .iter()
                .filter(|name| Glob::new(name).matches(channel))
                .collect();
            for allowance in [33, 35, 1000] {
                let (mut search, mut found) = (Search::new(channel), Vec::new());
                loop {
                    match patterns.next(channel, &mut search, &mut Steps::new(allowance)) {
                        Poll::Ready(Some(name)) => found.push(name),
                        Poll::Ready(None) => break,
                        Poll::Pending => {}
                    }
                }
                found.sort();
                assert_eq!(found, expected);
            }
        }
        for (name, pattern) in names.iter().zip(&compiled) {
            patterns.remove(name, pattern);
        }
        assert!(patterns.0.is_empty());
    }
}
