//! How fast a follower that lacks much is fed while clients write (Raft 7, Diss. 4.2.1): in spells of work with rests
//! between them. What it stores and applies costs processors, disks and a network that the writes may share, and it is
//! in no hurry: a quorum is there without it.
//!
//! It is in a hurry where no quorum is there without it, which shows by nothing being committed; where it would not
//! gain on what is written; and where the log would have to be kept for too long. Then there are no rests.

use super::node::{Raft, Role};
use super::types::{Index, NodeId, Ticks};

/// A spell of work is at least so long: a few requests.
const SPELL_MS: u64 = 5;

/// A rest is so many times as long as the spell before it.
const REST: u64 = 4;

/// A longer spell is no longer rest: it was waiting, as on a network of long ways.
const LONG_SPELL_MS: u64 = 4 * SPELL_MS;

/// While it rests in between, a follower gains at least so many entries for each one that is committed meanwhile.
const GAIN: u64 = 2;

/// Spells and rests of one follower.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// The spell under way, or the one that begins after the rest.
    spell: Option<Spell>,
    /// Whether the last spell ended with a rest.
    is_spared: bool,
}

/// A spell of work, and how things were at the end of the one before.
#[derive(Clone, Copy, Debug)]
struct Spell {
    began: Ticks,
    match_index: Index,
    commit_index: Index,
}

/// What a follower that is far behind is fed with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Food {
    /// Entries of the log.
    Entries,
    /// A snapshot, after which the log must still be there.
    Snapshot {
        /// Whether the log may be kept for a while.
        log_has_room: bool,
    },
}

impl Pace {
    /// The follower is not far behind.
    pub fn end(&mut self) {
        *self = Pace::default();
    }

    /// Whether the follower, which holds `match_index` of what is committed up to `commit_index`, rests now.
    pub fn rests(&mut self, now: Ticks, food: Food, match_index: Index, commit_index: Index) -> bool {
        let next = Spell {
            began: now,
            match_index,
            commit_index,
        };
        let Some(spell) = self.spell else {
            self.spell = Some(next);
            return false;
        };
        if now < spell.began {
            return true;
        }
        let worked_ms = now.since(spell.began);
        if worked_ms < SPELL_MS {
            return false;
        }
        let committed = commit_index.0.saturating_sub(spell.commit_index.0);
        let gained = match_index.0.saturating_sub(spell.match_index.0);
        self.is_spared = committed > 0
            && match food {
                Food::Entries => gained / (1 + GAIN) >= committed,
                Food::Snapshot { log_has_room } => log_has_room,
            };
        let rest_ms = if self.is_spared {
            REST * worked_ms.min(LONG_SPELL_MS)
        } else {
            0
        };
        self.spell = Some(Spell {
            began: now.after(rest_ms),
            ..next
        });
        self.is_spared
    }

    /// Whether it is fed with rests in between. Then little is to be under way, for what is under way is worked on in
    /// the rest.
    pub fn is_spared(&self) -> bool {
        self.is_spared
    }

    /// When the rest under way ends, if one is.
    pub fn rest_ends(&self, now: Ticks) -> Option<Ticks> {
        self.spell.map(|spell| spell.began).filter(|began| *began > now)
    }
}

impl Raft {
    /// Whether this follower lacks much, and rests now. Much is more than what may be under way to it at any time.
    pub(super) fn rests(&mut self, peer: NodeId) -> bool {
        let (now, commit_index) = (self.now, self.commit_index);
        let log_has_room = self.log.size_bytes_held() < self.options.max_log_bytes / 8 * 3;
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        let Some(progress) = leader.progress.get_mut(&peer) else {
            return false;
        };
        let match_index = progress.match_index;
        let food = match progress.sending() {
            Some(_) => Food::Snapshot { log_has_room },
            None if self.log.size_bytes(match_index, commit_index) > self.options.window.max_bytes => {
                Food::Entries
            }
            None => {
                progress.follows_snapshot = false;
                progress.pace.end();
                return false;
            }
        };
        progress.pace.rests(now, food, match_index, commit_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: Food = Food::Snapshot { log_has_room: true };

    /// Fed for a spell in which it gained so much and so much was committed: how long it rests then.
    fn rest_ms(food: Food, spell_ms: u64, gained: u64, committed: u64) -> u64 {
        let (mut pace, end) = (Pace::default(), Ticks(100 + spell_ms));
        for ms in 0..SPELL_MS.min(spell_ms) {
            assert!(!pace.rests(Ticks(100 + ms), food, Index(10), Index(1000)));
        }
        let rests = pace.rests(end, food, Index(10 + gained), Index(1000 + committed));
        assert_eq!(rests, pace.rest_ends(end).is_some());
        assert_eq!(rests, pace.is_spared());
        pace.rest_ends(end).map_or(0, |ends| ends.since(end))
    }

    #[test]
    fn it_rests_after_a_spell_of_work_for_the_writes_that_go_on() {
        let rest = REST * SPELL_MS;
        assert_eq!(rest_ms(Food::Entries, SPELL_MS - 1, 1000, 1), 0);
        assert_eq!(rest_ms(Food::Entries, SPELL_MS, 1000, 1), rest);
        assert_eq!(rest_ms(ROOM, SPELL_MS, 0, 1), rest);
    }

    #[test]
    fn the_rest_ends_when_it_says_and_the_next_spell_begins() {
        let mut pace = Pace::default();
        pace.rests(Ticks(0), ROOM, Index(0), Index(1));
        assert!(pace.rests(Ticks(SPELL_MS), ROOM, Index(0), Index(2)));
        let ends = pace.rest_ends(Ticks(SPELL_MS)).unwrap();
        assert!(pace.rests(Ticks(ends.0 - 1), ROOM, Index(0), Index(9)));
        for ms in 0..SPELL_MS {
            assert!(!pace.rests(ends.after(ms), ROOM, Index(0), Index(9)));
        }
        assert!(pace.rests(ends.after(SPELL_MS), ROOM, Index(0), Index(9)));
        pace.end();
        assert!(!pace.is_spared() && pace.rest_ends(Ticks(0)).is_none());
    }

    #[test]
    fn one_that_a_quorum_waits_for_does_not_rest() {
        assert_eq!(rest_ms(Food::Entries, SPELL_MS, 1000, 0), 0);
        assert_eq!(rest_ms(ROOM, SPELL_MS, 0, 0), 0);
    }

    #[test]
    fn one_that_would_not_arrive_does_not_rest() {
        assert_eq!(rest_ms(Food::Entries, SPELL_MS, 299, 100), 0);
        assert!(rest_ms(Food::Entries, SPELL_MS, 300, 100) > 0);
        assert_eq!(rest_ms(Food::Snapshot { log_has_room: false }, SPELL_MS, 0, 1), 0);
    }

    #[test]
    fn waiting_for_a_slow_network_is_not_work() {
        assert_eq!(rest_ms(ROOM, LONG_SPELL_MS, 0, 1), REST * LONG_SPELL_MS);
        assert_eq!(rest_ms(ROOM, 60_000, 0, 1), REST * LONG_SPELL_MS);
    }
}
