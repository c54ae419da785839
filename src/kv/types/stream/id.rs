//! The ID of a stream entry.

use std::fmt;

use bytes::Bytes;

use crate::base::decimal::put_digits;
use crate::kv::codec::Field;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::line::Line;

/// A Unix time in milliseconds, and a sequence number within it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId {
    pub(crate) ms: u64,
    pub(crate) seq: u64,
}

impl StreamId {
    /// No entry has this ID.
    pub(crate) const ZERO: StreamId = StreamId::new(0, 0);
    pub(crate) const MAX: StreamId = StreamId::new(u64::MAX, u64::MAX);

    pub(crate) const fn new(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    /// Parses `ms-seq`, or `ms` with `default_seq`.
    pub(crate) fn parse(text: &[u8], default_seq: u64) -> Option<StreamId> {
        const TEXT_MAX_BYTES: usize = 127;
        let text = str::from_utf8(Some(text).filter(|text| text.len() <= TEXT_MAX_BYTES)?).ok()?;
        Some(match text.split_once('-') {
            Some((ms, seq)) => StreamId::new(ms.parse().ok()?, seq.parse().ok()?),
            None => StreamId::new(text.parse().ok()?, default_seq),
        })
    }

    /// The same text as `to_string`, in a fraction of the time.
    pub(in crate::kv) fn text(self) -> Bytes {
        // Two numbers of up to 20 digits, and the separator.
        let mut text = [b'-'; 41];
        let separator = put_digits(&mut text, self.seq) - 1;
        let start = put_digits(text.split_at_mut(separator).0, self.ms);
        Bytes::copy_from_slice(text.split_at(start).1)
    }

    pub(crate) fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::from_number)
    }

    pub(crate) fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::from_number)
    }

    fn number(self) -> u128 {
        (u128::from(self.ms) << 64) | u128::from(self.seq)
    }

    fn from_number(number: u128) -> StreamId {
        StreamId::new((number >> 64) as u64, number as u64)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

impl Field for StreamId {
    fn describe<'a>(&self, _: &str, line: &'a mut Line) -> &'a mut Line {
        line.word(self)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.ms.encode(out);
        self.seq.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<StreamId, Malformed> {
        Ok(StreamId::new(reader.number()?, reader.number()?))
    }

    fn size_hint(&self) -> usize {
        8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ways_to_format_an_id_agree() {
        for id in [
            StreamId::ZERO,
            StreamId::new(10, 9),
            StreamId::new(0, u64::MAX),
            StreamId::MAX,
        ] {
            assert_eq!(id.text(), id.to_string());
        }
    }
}
