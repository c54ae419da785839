//! The hash slots of Redis Cluster.

use std::fmt;

use crc::{CRC_16_XMODEM, Crc, Table};

/// The number of slots.
pub(crate) const SLOTS: u16 = 16384;

static CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The checksum of the key's hash tag or of the whole key, modulo the number of slots.
pub(crate) fn key_slot(key: &[u8]) -> u16 {
    CRC.checksum(hash_tag(key).unwrap_or(key)) % SLOTS
}

fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = key.get(memchr::memchr(b'{', key)? + 1..)?;
    rest.get(..memchr::memchr(b'}', rest)?)
        .filter(|tag| !tag.is_empty())
}

/// Consecutive slots, at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub(crate) struct SlotRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
}

impl SlotRange {
    pub(crate) const ALL: SlotRange = SlotRange {
        first: 0,
        last: SLOTS - 1,
    };

    /// What [`SlotRange::parse`] expects, for errors.
    pub(crate) const SYNTAX: &str = "a range of hash slots within 0-16383, such as 0-5460";

    pub(crate) fn new(first: u64, last: u64) -> Option<SlotRange> {
        (first <= last && last < SLOTS.into()).then_some(SlotRange {
            first: first as u16,
            last: last as u16,
        })
    }

    pub(crate) fn parse(text: &str) -> Option<SlotRange> {
        let (first, last) = text.split_once('-')?;
        SlotRange::new(first.parse().ok()?, last.parse().ok()?)
    }

    /// Like [`SlotRange::parse`], with an error for the user.
    pub(crate) fn from_argument(text: &str) -> Result<SlotRange, String> {
        SlotRange::parse(text).ok_or_else(|| format!("expected {}", SlotRange::SYNTAX))
    }

    /// One of `count` equal parts, numbered from 0. There are at most [`SLOTS`].
    pub(crate) fn share(number: usize, count: usize) -> SlotRange {
        SlotRange::ALL.part(number, count)
    }

    /// The same within this range, which must have at least `count` slots.
    pub(crate) fn part(self, number: usize, count: usize) -> SlotRange {
        let start =
            |number: usize| self.first + (usize::from(self.last - self.first + 1) * number / count) as u16;
        SlotRange {
            first: start(number),
            last: start(number + 1) - 1,
        }
    }

    #[inline]
    pub(crate) fn contains(self, slot: u16) -> bool {
        (self.first..=self.last).contains(&slot)
    }

    pub(crate) fn len(self) -> usize {
        usize::from(self.last - self.first) + 1
    }
}

impl fmt::Display for SlotRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.first, self.last)
    }
}
