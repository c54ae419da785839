//! `SORT`, for lists, sets and sorted sets.

use std::borrow::Cow;

use crate::kv::commands::collections::prelude::*;
use crate::kv::keyspace::Record;
use crate::kv::legacy::rules;
use crate::kv::{Text, Used};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const SORT: &'static [Self] = &[
        spec(
            "SORT",
            -2,
            WRITE | DENY_OOM | DANGEROUS | COLLECTIONS,
            &[Key::Read.at(1), Key::Read.unknown(), Key::Overwrite.unknown()],
        )
        .key_finder(sort_keys)
        .syntax(
            "key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC|DESC] [ALPHA] [STORE destination]",
        )
        .summary("sorts a list, set or sorted set")
        .parser(|args| parse(args, true)),
        spec(
            "SORT_RO",
            -2,
            READ | DANGEROUS | COLLECTIONS,
            &[Key::Read.at(1), Key::Read.unknown()],
        )
        .syntax("key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC|DESC] [ALPHA]")
        .summary("like SORT, without STORE")
        .parser(|args| parse(args, false)),
    ];
}

/// The source, and the key of the last `STORE`.
fn sort_keys(argv: &Argv) -> Vec<(usize, Key)> {
    let (mut at, mut destination) = (2, None);
    while at + 1 < argv.len() {
        if argv.is(at, "STORE") {
            destination = Some((at + 1, Key::Overwrite));
        }
        let has_operand = ["BY", "GET", "STORE"].iter().any(|keyword| argv.is(at, keyword));
        at += 1 + usize::from(has_operand);
    }
    [(1, Key::Read)].into_iter().chain(destination).collect()
}

operations! {
    writes {
        170 => V2("SORT") SortStore { key: Bytes, to: Bytes, options: Options }
            in options.widen(Scope::TwoKeys(key, to)), CREATES_SECOND_KEY;
    }
    reads {
        170 => V2("SORT") Sort { key: Bytes, options: Options } in options.widen(Scope::Key(key));
    }
}

#[derive(Debug, Default)]
pub(crate) struct Options {
    by: Option<Bytes>,
    gets: Vec<Bytes>,
    /// The offset and the count.
    limit: Option<(i64, i64)>,
    descending: bool,
    alpha: bool,
    /// Set by a `BY` pattern without `*`.
    unsorted: bool,
}

struct_field!(Options: by, gets, limit, descending, alpha, unsorted);

fn parse<A: Parsed>(args: &Args<'_>, may_store: bool) -> Result<A, Error> {
    let (mut options, mut destination, mut at) = (Options::default(), None, 2);
    while at < args.len() {
        let keyword = args.bytes(at).to_ascii_uppercase();
        let operands = match keyword.as_slice() {
            b"LIMIT" => 2,
            b"BY" | b"GET" | b"STORE" => 1,
            _ => 0,
        };
        match keyword.as_slice() {
            _ if at + operands >= args.len() => return Err(args.syntax(args.len())),
            b"ASC" => options.descending = false,
            b"DESC" => options.descending = true,
            b"ALPHA" => options.alpha = true,
            b"LIMIT" => options.limit = Some((args.integer(at + 1)?, args.integer(at + 2)?)),
            b"BY" if args.bytes(at + 1).contains(&b'*') => options.by = Some(args.owned(at + 1)),
            b"BY" => options.unsorted = true,
            b"GET" => options.gets.push(args.owned(at + 1)),
            b"STORE" if may_store => destination = args.keys(at + 1, 1)?.pop(),
            _ => return Err(args.syntax(at)),
        }
        at += 1 + operands;
    }
    let key = args.owned(1);
    match destination {
        Some(to) => write(SortStore { key, to, options }),
        None => read(Sort { key, options }),
    }
}

impl Sort {
    pub(in crate::kv) fn uses_beyond_scope(&self) -> impl Iterator<Item = Used<'_>> {
        self.options.uses_beyond_scope(&self.key)
    }
}

impl SortStore {
    pub(in crate::kv) fn uses_beyond_scope(&self) -> impl Iterator<Item = Used<'_>> {
        self.options.uses_beyond_scope(&self.key)
    }
}

impl Options {
    /// The text before the `*` of each pattern that has one.
    fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let patterns = self.by.iter().chain(&self.gets);
        patterns.filter_map(|pattern| pattern.get(..memchr::memchr(b'*', pattern)?))
    }

    /// With a pattern, the scope does not even name the source.
    fn uses_beyond_scope<'a>(&'a self, key: &'a Bytes) -> impl Iterator<Item = Used<'a>> {
        let source = self.prefixes().next().map(|_| Used::Key(key));
        source.into_iter().chain(self.prefixes().map(Used::Prefix))
    }

    /// A pattern can reach any key.
    fn widen<'a>(&self, named: Scope<'a>) -> Scope<'a> {
        let has_pattern = self.prefixes().next().is_some();
        if has_pattern { Scope::AllKeys } else { named }
    }

    fn evaluate<'a>(
        &self,
        db: Db<'a>,
        key: &[u8],
        budget: &mut Budget,
    ) -> Result<Vec<Option<Cow<'a, [u8]>>>, Error> {
        if db.store().shard().is_some() && matches!(self.widen(Scope::Internal), Scope::AllKeys) {
            return Err(err("patterns in SORT are not allowed in cluster mode"));
        }
        let Some(collection) = db.any_collection(key)? else {
            return Ok(Vec::new());
        };
        let elements: Box<dyn Iterator<Item = Element<'a>> + 'a> = match collection {
            Collection::Hash(_) | Collection::Stream(_) => return Err(wrong_type()),
            Collection::List(list) => Box::new(list.range(0..list.len())),
            Collection::Set(set) => Box::new(set.iter().map(|(member, _)| member)),
            Collection::SortedSet(set) => Box::new(set.range(0..set.len()).map(|(member, _)| member)),
        };
        budget.lookups(collection.len())?;
        budget.check_temporary(collection.len(), ROW_BYTES)?;
        let mut rows = Vec::with_capacity(collection.len());
        for element in elements {
            rows.push((self.sort_key(db, element, budget)?, element));
        }
        // A set has no order of its own to keep.
        if !self.unsorted || matches!(collection, Collection::Set(_)) {
            rows.sort_unstable();
        }
        if self.descending {
            rows.reverse();
        }
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let mut results = Vec::new();
        for (_, element) in rows
            .into_iter()
            .skip(to_usize(offset.max(0)))
            .take(to_usize(count))
        {
            budget.check_temporary(results.len(), ROW_BYTES)?;
            if self.gets.is_empty() {
                results.push(Some(element.to_cow()));
            }
            for pattern in &self.gets {
                results.push(look_up(db, pattern, element, budget)?);
            }
        }
        Ok(results)
    }

    fn sort_key<'a>(
        &self,
        db: Db<'a>,
        element: Element<'a>,
        budget: &mut Budget,
    ) -> Result<SortKey<'a>, Error> {
        budget.visit(&element)?;
        let text = match &self.by {
            _ if self.unsorted => None,
            Some(pattern) => look_up(db, pattern, element, budget)?,
            None => Some(element.to_cow()),
        };
        if self.alpha {
            return Ok(SortKey::Text(text));
        }
        let parse = if rules::sorts_hex_numbers(db.store().level()) {
            Score::parse
        } else {
            Score::parse_decimal
        };
        match text.as_deref().unwrap_or_default() {
            [] => Ok(SortKey::Number(Score::default())),
            number => parse(number.trim_ascii_start())
                .map(SortKey::Number)
                .ok_or_else(|| err("One or more scores can't be converted into double")),
        }
    }
}

/// The replicated price of a [`SortKey`] with its element. It is a little less than their size.
const ROW_BYTES: u64 = 40;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey<'a> {
    Number(Score),
    Text(Option<Cow<'a, [u8]>>),
}

/// Resolves `#` to the element, `a*b` to a string, and `a*b->field` to the field of a hash.
fn look_up<'a>(
    db: Db<'a>,
    pattern: &[u8],
    element: Element<'a>,
    budget: &mut Budget,
) -> Result<Option<Cow<'a, [u8]>>, Error> {
    budget.lookup(pattern)?;
    budget.visit(&element)?;
    let mut parts = pattern.splitn(2, |byte| *byte == b'*');
    let (Some(prefix), Some(rest)) = (parts.next(), parts.next()) else {
        return Ok((pattern == b"#").then(|| element.to_cow()));
    };
    let arrow = memchr::memmem::find(rest, b"->").filter(|at| at + 2 < rest.len());
    let (suffix, field) = rest.split_at(arrow.unwrap_or(rest.len()));
    let key = [prefix, &element, suffix].concat();
    let value = match field.strip_prefix(b"->") {
        Some(field) => db
            .collection::<Hashes>(&key)
            .ok()
            .and_then(|hash| hash.get_at(field, db.time_ms()))
            .map(Element::to_cow),
        None => db.get(&key).and_then(Record::string).map(|string| match string {
            Text::Flat(string) => Cow::Borrowed(string.as_slice()),
            Text::Rope(rope) => Cow::Owned(rope.to_bytes().into()),
        }),
    };
    if let (Some(Cow::Owned(copy)), []) = (&value, field) {
        // The copies of ropes are held until the command ends, like a reply. Whether a field is copied depends on the
        // form of its hash, and so must not affect the cost.
        budget.output(copy.len())?;
    }
    budget.visit(value.as_deref().unwrap_or_default())?;
    Ok(value)
}

impl ReadOp for Sort {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let results = self.options.evaluate(db, &self.key, budget)?.into_iter();
        results
            .map(|result| budget.value_or_nil(result.as_deref()))
            .collect::<Result<_, _>>()
            .map(Reply::List)
    }
}

impl SortStore {
    pub(in crate::kv) fn has_get(&self) -> bool {
        !self.options.gets.is_empty()
    }
}

impl WriteOp for SortStore {
    /// The values that `GET` finds are estimated to be as long as the elements. `put_result` checks the real size.
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::copy(
            self.to.len(),
            db.size(&self.key).saturating_mul(self.options.gets.len().max(1)),
        )
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        // With a pattern, the scope does not name the destination, so it has not been checked.
        if let Some(error) =
            Scope::Key(&self.to).key_error(db.read().store().size_limits(), || CREATES_FIRST_KEY)
        {
            return Ok(error);
        }
        let results = self.options.evaluate(db.read(), &self.key, budget)?;
        let elements: Vec<_> = results
            .iter()
            .map(|result| result.as_deref().unwrap_or_default())
            .collect();
        elements
            .iter()
            .try_for_each(|element| budget.insert(element, &[]))?;
        let list = List::from_elements(&elements);
        drop(results);
        db.put_result::<Lists>(&self.to, "sortstore", list, budget)
    }
}
