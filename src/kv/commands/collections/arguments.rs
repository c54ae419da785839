//! Arguments that several families share. The error texts are Redis's.

use super::prelude::*;
use crate::kv::codec::Item;

pub(in crate::kv::commands) const NOT_POSITIVE: &str = "value is out of range, must be positive";
pub(in crate::kv::commands) const INVALID_COUNT: &str = "syntax error: COUNT must be a positive integer";

impl Args<'_> {
    /// Parses an integer that can be negated.
    pub(in crate::kv::commands) fn symmetric(&self, at: usize) -> Result<i64, Error> {
        match self.integer(at)? {
            i64::MIN => Err(err(format!(
                "value is out of range, value must between -{0} and {0}",
                i64::MAX
            ))),
            number => Ok(number),
        }
    }

    pub(in crate::kv::commands) fn score(&self, at: usize) -> Result<Score, Error> {
        Score::parse(self.bytes(at)).ok_or_else(|| err("value is not a valid float"))
    }

    pub(in crate::kv::commands) fn end(&self, at: usize, [front, back]: [&str; 2]) -> Result<End, Error> {
        match (self.is(at, front), self.is(at, back)) {
            (true, _) => Ok(End::Front),
            (_, true) => Ok(End::Back),
            _ => Err(self.syntax(at)),
        }
    }

    /// Parses the `[count]` that follows the key of a pop.
    pub(in crate::kv::commands) fn pop_count(&self) -> Result<Option<u64>, Error> {
        match self.len() {
            2 => Ok(None),
            3 => self.at_least(2, 0, NOT_POSITIVE).map(Some),
            _ => Err(self.syntax(3)),
        }
    }

    pub(in crate::kv::commands) fn keys(&self, first: usize, count: u64) -> Result<Vec<Bytes>, Error> {
        let end = first.saturating_add(to_usize(count));
        if end > self.len() {
            return Err(self.syntax(self.len()));
        }
        Ok((first..end).map(|at| self.owned(at)).collect())
    }

    /// Parses `numkeys key … end [COUNT count]`.
    pub(in crate::kv::commands) fn multi_pop(
        &self,
        at: usize,
        ends: [&str; 2],
    ) -> Result<(Vec<Bytes>, End, u64), Error> {
        let keys = self.keys(at + 1, self.at_least(at, 1, "numkeys should be greater than 0")?)?;
        let end = self.end(at + 1 + keys.len(), ends)?;
        let (mut at, mut count) = (at + 2 + keys.len(), 1);
        if self.is_option(at, "COUNT", 1) {
            count = self.at_least(at + 1, 1, "count should be greater than 0")?;
            at += 2;
        }
        if at < self.len() {
            Err(self.syntax(at))
        } else {
            Ok((keys, end, count))
        }
    }
}

impl Item for Score {
    type Ref<'a> = Score;

    fn borrowed(&self) -> Score {
        *self
    }

    #[inline]
    fn split_off<'a>(input: &mut &'a [u8]) -> Option<Self::Ref<'a>> {
        Score::from_bytes(input.split_off(..Score::BYTES)?)
    }
}

impl Field for Score {
    fn describe<'a>(&self, _: &str, line: &'a mut Line) -> &'a mut Line {
        line.word(self.get())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.to_bytes());
    }

    fn decode(reader: &mut Reader) -> Result<Score, Malformed> {
        Score::from_bytes(&reader.array::<{ Score::BYTES }>()?)
            .ok_or_else(|| reader.malformed("invalid score"))
    }

    fn size_hint(&self) -> usize {
        Score::BYTES
    }
}
