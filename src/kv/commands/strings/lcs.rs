//! `LCS`: the longest common subsequence of two strings.
//!
//! The usual table has the length of the result for each pair of prefixes. Neighbours in a row differ by at most one,
//! so a bit per cell holds it, and a row follows from the one above by word arithmetic (Crochemore and others, 2001).

use crate::base::limits::LCS_TABLE_MAX_BYTES;
use crate::kv::commands::collections::prelude::*;

const WORD_BITS: usize = u64::BITS as usize;
const BYTE_VALUES: usize = 256;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const LCS: &'static [Self] =
        &[spec("LCS", -3, READ, &[Key::Read.range(1, 1, 1)])
            .syntax("key key [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]")
            .summary("returns the longest common subsequence of two values, its length, or its positions")
            .parser(parse)];
}

operations! {
    writes {}
    reads {
        65 => V3("LCS") CommonSubsequence { first: Bytes, second: Bytes, output: Output }
            in Scope::TwoKeys(first, second), UNKNOWN_WORK;
    }
}

#[derive(Debug)]
pub(crate) enum Output {
    Subsequence,
    Length,
    /// With `MINMATCHLEN` and `WITHMATCHLEN`.
    Matches((u64, bool)),
}

enum_field!(Output, "unknown output of LCS"; 0 => Subsequence, 1 => Length, 2 => Matches(options));

fn parse<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut length, mut matches, mut min_len, mut with_len, mut at) = (false, false, 0, false, 3);
    while at < args.len() {
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"LEN" => length = true,
            b"IDX" => matches = true,
            b"WITHMATCHLEN" => with_len = true,
            b"MINMATCHLEN" => {
                at = args.value_at(at)?;
                min_len = args.integer(at)?.max(0).unsigned_abs();
            }
            _ => return Err(args.syntax(at)),
        }
        at += 1;
    }
    let output = match (length, matches) {
        (true, true) => {
            return Err(err(
                "If you want both the length and indexes, please just use IDX.",
            ));
        }
        (true, false) => Output::Length,
        (false, true) => Output::Matches((min_len, with_len)),
        (false, false) => Output::Subsequence,
    };
    let (first, second) = (args.owned(1), args.owned(2));
    read(CommonSubsequence {
        first,
        second,
        output,
    })
}

/// A part of the subsequence that is contiguous in both strings, by its start in each.
#[derive(Debug, PartialEq, Eq)]
struct Match {
    first: usize,
    second: usize,
    len: usize,
}

impl ReadOp for CommonSubsequence {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let string = |key: &Bytes| {
            string_of(db.get(key)).map_err(|_| err("The specified keys must contain string values"))
        };
        let (first, matches) = match (string(&self.first)?, string(&self.second)?) {
            (Some(first), Some(second)) if first.len() > 0 && second.len() > 0 => {
                let row_bytes = second.len().div_ceil(WORD_BITS) * size_of::<u64>();
                let table_bytes = (first.len() + BYTE_VALUES).saturating_mul(row_bytes);
                if table_bytes > LCS_TABLE_MAX_BYTES {
                    return Err(err(
                        "the strings are too long: LCS would need a table of over 64 MiB",
                    ));
                }
                budget.spend(table_bytes + first.len() + second.len())?;
                let first = first.prefix(usize::MAX);
                let matches = find_matches(&first, &second.prefix(usize::MAX));
                (first, matches)
            }
            _ => Default::default(),
        };
        let length = integer(matches.iter().map(|found| found.len).sum::<usize>());
        match self.output {
            Output::Length => Ok(length),
            Output::Subsequence => {
                let parts = matches.iter().rev();
                let parts = parts.filter_map(|found| first.get(found.first..found.first + found.len));
                budget.value(&parts.collect::<Vec<_>>().concat())
            }
            Output::Matches((min_len, with_len)) => {
                let listed = matches.iter().filter(|found| found.len as u64 >= min_len);
                let listed = listed.map(|found| found.reply(with_len, budget));
                Ok(Reply::map([
                    (
                        Reply::Value("matches".into()),
                        Reply::List(listed.collect::<Result<_, _>>()?),
                    ),
                    (Reply::Value("len".into()), length),
                ]))
            }
        }
    }
}

impl Match {
    fn reply(&self, with_len: bool, budget: &mut Budget) -> Result<Reply, Error> {
        /// Three lists and five numbers.
        const ELEMENTS: usize = 8;
        (0..ELEMENTS).try_for_each(|_| budget.output(0))?;
        let range = |start: usize| Reply::List(vec![integer(start), integer(start + self.len - 1)]);
        let mut fields = vec![range(self.first), range(self.second)];
        fields.extend(with_len.then(|| integer(self.len)));
        Ok(Reply::List(fields))
    }
}

/// A row for each byte of `first`, with a bit for each byte of `second`, which must not be empty. The bit is clear if
/// that byte of `second` lengthens the subsequence of the two prefixes.
fn table(first: &[u8], second: &[u8]) -> Vec<u64> {
    let words = second.len().div_ceil(WORD_BITS);
    let mut positions = vec![0_u64; BYTE_VALUES * words];
    for (at, byte) in second.iter().enumerate() {
        if let Some(word) = positions.get_mut(usize::from(*byte) * words + at / WORD_BITS) {
            *word |= 1 << (at % WORD_BITS);
        }
    }
    let (mut row, mut table) = (vec![u64::MAX; words], Vec::with_capacity(first.len() * words));
    for byte in first {
        let mut carry = false;
        for (word, equal) in row
            .iter_mut()
            .zip(positions.iter().skip(usize::from(*byte) * words))
        {
            let sum = u128::from(*word) + u128::from(*word & equal) + u128::from(carry);
            (*word, carry) = (sum as u64 | (*word & !equal), sum >> WORD_BITS != 0);
        }
        table.extend_from_slice(&row);
    }
    table
}

/// Returns the matches from last to first. Of several longest subsequences, it picks the one that Redis does.
fn find_matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    let (table, words) = (table(first, second), second.len().div_ceil(WORD_BITS));
    let lengthens = |row: usize, column: usize| {
        let word = table.get(row * words + column / WORD_BITS);
        word.is_some_and(|word| (word >> (column % WORD_BITS)) & 1 == 0)
    };
    let (mut rows, mut columns, mut matches) = (first.len(), second.len(), Vec::<Match>::new());
    while let (Some(row), Some(column)) = (rows.checked_sub(1), columns.checked_sub(1)) {
        if first.get(row) == second.get(column) {
            let continued = matches.pop_if(|last| (last.first, last.second) == (rows, columns));
            matches.push(Match {
                first: row,
                second: column,
                len: 1 + continued.map_or(0, |last| last.len),
            });
            (rows, columns) = (row, column);
        } else if lengthens(row, column) {
            rows = row;
        } else {
            columns = column;
        }
    }
    matches
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn the_matches_are_common_and_as_long_as_a_table_of_lengths_allows() {
        let mut rng = Rng::new(1);
        for _ in 0..50 {
            let [first, second] = [(); 2].map(|()| {
                let (len, letters) = (1 + rng.below(200), 1 + rng.below(20));
                (0..len).map(|_| rng.below(letters) as u8).collect::<Vec<_>>()
            });
            let mut row = vec![0; second.len() + 1];
            for byte in &first {
                let above = row.clone();
                for (at, other) in second.iter().enumerate() {
                    row[at + 1] = (above[at] + usize::from(byte == other))
                        .max(above[at + 1])
                        .max(row[at]);
                }
            }
            let matches = find_matches(&first, &second);
            assert_eq!(
                matches.iter().map(|found| found.len).sum::<usize>(),
                row[second.len()]
            );
            for found in matches {
                assert_eq!(
                    first[found.first..][..found.len],
                    second[found.second..][..found.len]
                );
            }
        }
    }
}
