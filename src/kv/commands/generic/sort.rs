//! `SORT`, for lists, sets and sorted sets.

use std::borrow::Cow;

use crate::base::sort::sorted;
use crate::kv::commands::collections::prelude::*;
use crate::kv::keyspace::Record;
use crate::kv::legacy::rules;
use crate::kv::types::ELEMENT_BYTES;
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

    fn evaluate<'a>(&self, db: Db<'a>, key: &[u8], budget: &mut Budget) -> Result<Vec<Found<'a>>, Error> {
        if db.store().shard().is_some() && matches!(self.widen(Scope::Internal), Scope::AllKeys) {
            return Err(err("patterns in SORT are not allowed in cluster mode"));
        }
        let Some(collection) = db.any_collection(key)? else {
            return Ok(Vec::new());
        };
        let (len, end) = (
            collection.len(),
            if self.descending { End::Back } else { End::Front },
        );
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let window = end.window(0..len, to_usize(offset.max(0)), to_usize(count));
        let all = elements(collection, 0..len)?;
        // A set has no order of its own to keep.
        let keeps_order = self.unsorted && !matches!(collection, Collection::Set(_));
        if keeps_order && budget.is_for_single_read() {
            budget.spend(window.len() * ROW_BYTES as usize)?;
        } else {
            budget.lookups(len)?;
            budget.check_temporary(len, ROW_BYTES)?;
        }
        if keeps_order {
            if !budget.is_for_single_read() {
                let score_bytes = Score::BYTES * usize::from(matches!(collection, Collection::SortedSet(_)));
                budget.visit_all(collection.bytes() - len * (ELEMENT_BYTES + score_bytes), all)?;
            }
            return self.results(db, end.iterate(elements(collection, window)?), budget);
        }
        let (by, mut rows) = (self.by.as_deref().map(Pattern::new), Vec::with_capacity(len));
        for element in all {
            rows.push((self.sort_key(db, by.as_ref(), element, budget)?, element));
        }
        let order = in_order(&rows);
        let selected = order.get(window).unwrap_or_default().iter();
        self.results(db, end.iterate(selected.map(|(_, element)| *element)), budget)
    }

    /// The elements themselves, or what each `GET` finds for them.
    fn results<'a>(
        &self,
        db: Db<'a>,
        elements: impl Iterator<Item = Element<'a>>,
        budget: &mut Budget,
    ) -> Result<Vec<Found<'a>>, Error> {
        let (gets, mut results) = (
            Vec::from_iter(self.gets.iter().map(|get| Pattern::new(get))),
            Vec::new(),
        );
        for element in elements {
            budget.check_temporary(results.len(), ROW_BYTES)?;
            if gets.is_empty() {
                results.push(Some(element.to_cow()));
            }
            for pattern in &gets {
                results.push(pattern.look_up(db, element, budget)?);
            }
        }
        Ok(results)
    }

    fn sort_key<'a>(
        &self,
        db: Db<'a>,
        by: Option<&Pattern<'_>>,
        element: Element<'a>,
        budget: &mut Budget,
    ) -> Result<SortKey<'a>, Error> {
        budget.visit(&element)?;
        let found;
        let text: &[u8] = match by {
            _ if self.unsorted => return Ok(SortKey::Number(Score::default())),
            None if self.alpha => return Ok(SortKey::Number(Score::default())),
            None => &element,
            Some(pattern) if self.alpha => return pattern.look_up(db, element, budget).map(SortKey::Text),
            Some(pattern) => {
                found = pattern.look_up(db, element, budget)?;
                found.as_deref().unwrap_or_default()
            }
        };
        let parse = if rules::sorts_hex_numbers(db.store().level()) {
            Score::parse
        } else {
            Score::parse_decimal
        };
        match text {
            [] => Ok(SortKey::Number(Score::default())),
            number => parse(number.trim_ascii_start())
                .map(SortKey::Number)
                .ok_or_else(|| err("One or more scores can't be converted into double")),
        }
    }
}

/// The replicated price of a [`Row`]. It is a little less than its size.
const ROW_BYTES: u64 = 40;

type Found<'a> = Option<Cow<'a, [u8]>>;
type Row<'a> = (SortKey<'a>, Element<'a>);

/// All rows of a command have the same kind of key. Those with equal keys are sorted by their elements.
#[derive(PartialEq, Eq)]
enum SortKey<'a> {
    Number(Score),
    Text(Found<'a>),
}

fn in_order<'a, 'b>(rows: &'b [Row<'a>]) -> Vec<&'b Row<'a>> {
    let number = |(key, _): &Row<'a>| match key {
        SortKey::Number(score) => score.ordinal(),
        SortKey::Text(text) => text.is_some().into(),
    };
    let mut order = sorted(rows, number, |row| match row {
        (SortKey::Text(Some(text)), _) => text,
        (_, element) => element,
    });
    if let Some((SortKey::Text(_), _)) = rows.first() {
        let tied = order.chunk_by_mut(|(key, _), (next, _)| key == next);
        tied.for_each(|rows| rows.sort_unstable_by_key(|(_, element)| *element));
    }
    order
}

trait Elements<'a>: DoubleEndedIterator<Item = Element<'a>> + ExactSizeIterator {}

impl<'a, I: DoubleEndedIterator<Item = Element<'a>> + ExactSizeIterator> Elements<'a> for I {}

fn elements<'a>(
    collection: &'a Collection,
    range: Range<usize>,
) -> Result<Box<dyn Elements<'a> + 'a>, Error> {
    Ok(match collection {
        Collection::Hash(_) | Collection::Stream(_) => return Err(wrong_type()),
        Collection::List(list) => Box::new(list.range(range)),
        Collection::Set(set) => Box::new(set.range(range).map(|(member, _)| member)),
        Collection::SortedSet(set) => Box::new(set.range(range).map(|(member, _)| member)),
    })
}

/// The operand of `BY` or `GET`. `#` is the element, `a*b` a string, and `a*b->field` the field of a hash.
struct Pattern<'a> {
    text: &'a [u8],
    /// The parts of the key around the `*`.
    affixes: Option<(&'a [u8], &'a [u8])>,
    field: Option<&'a [u8]>,
}

impl<'p> Pattern<'p> {
    fn new(text: &'p [u8]) -> Pattern<'p> {
        let mut parts = text.splitn(2, |byte| *byte == b'*');
        let (prefix, rest) = (parts.next(), parts.next());
        let arrow = rest.and_then(|rest| memchr::memmem::find(rest, b"->").filter(|at| at + 2 < rest.len()));
        let suffix = rest.and_then(|rest| rest.get(..arrow.unwrap_or(rest.len())));
        Pattern {
            text,
            affixes: prefix.zip(suffix),
            field: rest.zip(arrow).and_then(|(rest, at)| rest.get(at + 2..)),
        }
    }

    fn look_up<'a>(&self, db: Db<'a>, element: Element<'a>, budget: &mut Budget) -> Result<Found<'a>, Error> {
        budget.lookup(self.text)?;
        budget.visit(&element)?;
        let Some((prefix, suffix)) = self.affixes else {
            return Ok((self.text == b"#").then(|| element.to_cow()));
        };
        let record = db.get(&[prefix, &element, suffix].concat());
        let value = match self.field {
            Some(field) => (record.and_then(Record::collection).and_then(Hashes::get))
                .and_then(|hash| hash.get_at(field, db.time_ms()))
                .map(Element::to_cow),
            None => record.and_then(Record::string).map(|string| match string {
                Text::Flat(string) => Cow::Borrowed(string.as_slice()),
                Text::Rope(rope) => Cow::Owned(rope.to_bytes().into()),
            }),
        };
        if let (Some(Cow::Owned(copy)), None) = (&value, self.field) {
            // The copies of ropes are held until the command ends, like a reply. Whether a field is copied depends on
            // the form of its hash, and so must not affect the cost.
            budget.output(copy.len())?;
        }
        budget.visit(value.as_deref().unwrap_or_default())?;
        Ok(value)
    }
}

impl ReadOp for Sort {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let results = self.options.evaluate(db, &self.key, budget)?.into_iter();
        budget.fill(Reply::List(Vec::new()), results, |budget, result| {
            Ok([budget.value_or_nil(result.as_deref())?])
        })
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
