//! `BITOP`. A string that is absent or shorter than the others counts as padded with zeros.

use crate::base::rope::BLOCK_BYTES;
use crate::kv::commands::collections::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const BIT_OPERATIONS: &'static [Self] = &[spec(
        "BITOP",
        -4,
        WRITE | DENY_OOM,
        &[Key::Overwrite.at(2), Key::Read.rest(3)],
    )
    .syntax("AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key …")
    .summary("stores a bitwise combination of the values; returns its length")
    .parser(parse)];
}

operations! {
    writes {
        // The first key is the destination.
        69 => V3("BITOP") CombineBits { operator: Operator, keys: Vec<Bytes> } in Scope::Keys(keys), CREATES_FIRST_KEY;
    }
    reads {}
}

/// Where a bit must be set to be set in the result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// In the first source and no other.
    Diff,
    /// In another source and not the first.
    Diff1,
    /// In the first source and another.
    AndOr,
    /// In exactly one source.
    One,
}

enum_field!(Operator, "unknown bitwise operator";
    0 => And, 1 => Or, 2 => Xor, 3 => Not, 4 => Diff, 5 => Diff1, 6 => AndOr, 7 => One);

fn parse<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let name = args.text(1).to_ascii_uppercase();
    let operator = match name.as_str() {
        "AND" => Operator::And,
        "OR" => Operator::Or,
        "XOR" => Operator::Xor,
        "NOT" => Operator::Not,
        "DIFF" => Operator::Diff,
        "DIFF1" => Operator::Diff1,
        "ANDOR" => Operator::AndOr,
        "ONE" => Operator::One,
        _ => return Err(args.syntax(1)),
    };
    let keys = args.rest(2);
    match (operator, keys.len() - 1) {
        (Operator::Not, 2..) => Err(err("BITOP NOT must be called with a single source key.")),
        (Operator::Diff | Operator::Diff1 | Operator::AndOr, 1) => Err(err(format!(
            "BITOP {name} must be called with at least two source keys."
        ))),
        _ => write(CombineBits { operator, keys }),
    }
}

/// The first `len` bytes of a source that zeros follow.
fn padded(source: Option<Text<'_>>, len: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(len);
    let parts = source.into_iter().flat_map(|source| source.parts(0..len));
    parts.for_each(|part| out.extend_from_slice(part));
    out.resize(len, 0);
    out
}

/// Combines each byte of a source with the byte of `out` at its offset.
fn merge(out: &mut [u8], source: Text<'_>, combine: impl Fn(u8, u8) -> u8) {
    for (out, part) in out.chunks_mut(BLOCK_BYTES).zip(source.parts(0..source.len())) {
        out.iter_mut()
            .zip(part)
            .for_each(|(out, byte)| *out = combine(*out, *byte));
    }
}

impl Operator {
    /// Takes time in proportion to the total length of the sources.
    fn apply(self, sources: &[Option<Text<'_>>], len: usize) -> Vec<u8> {
        let (first, others) = sources.split_first().unwrap_or((&None, &[]));
        let (all, length) = (sources.iter().flatten(), |source: &Option<Text<'_>>| {
            source.map_or(0, Text::len)
        });
        let union = |sources: &[Option<Text<'_>>], len: usize| {
            let mut sources = sources.iter().flatten().copied();
            let mut out = padded(sources.next(), len);
            sources.for_each(|source| merge(&mut out, source, |a, b| a | b));
            out
        };
        let mut out = match self {
            Operator::And => padded(*first, sources.iter().map(length).min().unwrap_or(0)),
            Operator::Xor => padded(*first, len),
            Operator::Or => union(sources, len),
            Operator::Diff | Operator::AndOr => union(others, length(first)),
            Operator::Diff1 => union(others, len),
            Operator::Not | Operator::One => vec![0; len],
        };
        let later = others.iter().flatten();
        match (self, *first) {
            (Operator::And, _) => later.for_each(|source| merge(&mut out, *source, |a, b| a & b)),
            (Operator::Xor, _) => later.for_each(|source| merge(&mut out, *source, |a, b| a ^ b)),
            (Operator::One, _) => {
                let mut seen = vec![0; len];
                all.for_each(|source| mark_unique(&mut out, &mut seen, *source));
            }
            (Operator::Not, Some(first)) => merge(&mut out, first, |_, first| !first),
            (Operator::Diff, Some(first)) => merge(&mut out, first, |others, first| first & !others),
            (Operator::Diff1, Some(first)) => merge(&mut out, first, |others, first| others & !first),
            (Operator::AndOr, Some(first)) => merge(&mut out, first, |others, first| others & first),
            (Operator::Or, _) | (_, None) => {}
        }
        out.reserve_exact(len - out.len());
        out.resize(len, 0);
        out
    }
}

/// Updates the bits that exactly one source has, and those that any has.
fn mark_unique(unique: &mut [u8], seen: &mut [u8], source: Text<'_>) {
    let blocks = unique.chunks_mut(BLOCK_BYTES).zip(seen.chunks_mut(BLOCK_BYTES));
    for ((unique, seen), part) in blocks.zip(source.parts(0..source.len())) {
        for ((unique, seen), byte) in unique.iter_mut().zip(seen).zip(part) {
            (*unique, *seen) = ((*unique & !byte) | (byte & !*seen), *seen | byte);
        }
    }
}

impl WriteOp for CombineBits {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let longest = self.keys.iter().skip(1).map(|key| db.length(key)).max();
        Cost::copy(self.keys.first().map_or(0, Bytes::len), longest.unwrap_or(0))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (to, keys) = self
            .keys
            .split_first()
            .ok_or_else(|| err("BITOP needs a destination"))?;
        let (mut sources, mut len) = (Vec::new(), 0);
        for key in keys {
            let source = string_of(db.get(key))?;
            budget.lookup(key)?;
            budget.spend(source.map_or(0, Text::len))?;
            len = len.max(source.map_or(0, Text::len));
            sources.push(source);
        }
        if len > 0 {
            budget.check_memory(db.read(), to, len)?;
            budget.store(len)?;
        }
        let result = self.operator.apply(&sources, len);
        // Reports the expiry of the old value, if it is due.
        db.get_for_write(to);
        if result.is_empty() {
            db.delete(to);
        } else {
            db.put_built(to, result, Lifetime::default());
            db.merge_last_change();
            db.notify(EventClass::String, "set", to);
        }
        Ok(integer(len))
    }
}
