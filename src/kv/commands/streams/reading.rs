//! Reads the entries of streams without a group.

use std::mem::discriminant;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::arguments::ReadOptions;
use super::prelude::*;
use super::replies::{by_key, entry_replies};
use crate::kv::{Blocking, Consumption, Shape, Statement};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_READS: &'static [Self] = &[
        spec("XLEN", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the number of entries in a stream")
            .parser(|args| read(StreamLength { key: args.owned(1) })),
        spec("XRANGE", -4, READ, &[Key::Read.at(1)])
            .syntax("key first last [COUNT n]")
            .summary("returns the entries in a range of IDs; - and + are the ends, and ( excludes an ID")
            .parser(|args| range(args, End::Front)),
        spec("XREVRANGE", -4, READ, &[Key::Read.at(1)])
            .syntax("key last first [COUNT n]")
            .summary("like XRANGE, from the newest entry to the oldest")
            .parser(|args| range(args, End::Back)),
        spec("XREAD", -4, READ | BLOCKING, &[Key::Read.streams(1)])
            .syntax("[COUNT n] [BLOCK ms] STREAMS key … entry-id …")
            .summary("returns the entries after each ID, or waits for one; $ means new entries, and + the last one")
            .parser(read_streams),
    ];
}

operations! {
    writes {}
    reads {
        190 => V3("XLEN") StreamLength { key: Bytes } in Scope::Key(key);
        191 => V3("XRANGE") StreamRange {
            key: Bytes, first: StreamId, last: StreamId, from: End, count: u64
        } in Scope::Key(key);
        // If it may wait, `by_key` is the result of `sort_by_key`.
        192 => V3("XREAD") #[derive(Clone)] StreamRead {
            keys: Vec<Bytes>, starts: Vec<Start>, count: u64, timeout_ms: Option<u64>, by_key: Vec<u32>
        } in Scope::Keys(keys);
        193 => V3("XREAD") StreamEnds { keys: Vec<Bytes> } in Scope::Keys(keys), UNMETERED;
    }
}

/// Where `XREAD` starts in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Start {
    After(StreamId),
    /// `$`. A client that waits has it replaced with the stream's last ID.
    End,
    /// `+`. It is replaced likewise if the stream has no entry, so that the client misses none.
    LastEntry,
}

enum_field!(Start, "unknown start of a read"; 0 => After(id), 1 => End, 2 => LastEntry);

impl Start {
    fn ids(self, stream: &Stream) -> Option<RangeInclusive<StreamId>> {
        let first = match self {
            Start::After(id) => id.next(),
            Start::End => None,
            Start::LastEntry => stream.last().map(|entry| entry.id),
        };
        Some(first?..=StreamId::MAX)
    }
}

fn range<A: Parsed>(args: &Args<'_>, from: End) -> Result<A, Error> {
    let mut op = StreamRange {
        key: args.owned(1),
        first: args.first_id(from.choose(2, 3))?,
        last: args.last_id(from.choose(3, 2))?,
        from,
        count: u64::MAX,
    };
    for at in (4..args.len()).step_by(2) {
        if !args.is_option(at, "COUNT", 1) {
            return Err(args.syntax(at));
        }
        op.count = args.count(at + 1)?;
    }
    read(op)
}

fn read_streams<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let options = ReadOptions::parse(args, false)?;
    let start = |at| match args.bytes(at) {
        b"$" => Ok(Start::End),
        b"+" => Ok(Start::LastEntry),
        b">" => Err(err(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => args.id(at).map(Start::After),
    };
    let starts: Vec<Start> = options.ids.map(start).collect::<Result<_, _>>()?;
    read(StreamRead {
        by_key: options
            .timeout_ms
            .map(|_| sort_by_key(&options.keys, &starts))
            .unwrap_or_default(),
        keys: options.keys,
        starts,
        count: options.count,
        timeout_ms: options.timeout_ms,
    })
}

/// The indexes of the keys, sorted by key. Of a repeated key, only the earliest start of each kind can end a wait.
fn sort_by_key(keys: &[Bytes], starts: &[Start]) -> Vec<u32> {
    let mut all: Vec<_> = keys.iter().zip(starts).zip(0..).collect();
    all.sort_unstable();
    all.dedup_by_key(|((key, start), _)| (*key, discriminant(*start)));
    all.into_iter().map(|(_, index)| index).collect()
}

impl ReadOp for StreamLength {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(integer(db.stream(&self.key)?.map_or(0, Stream::len)))
    }
}

impl ReadOp for StreamRange {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let (ids, count) = (self.first..=self.last, to_usize(self.count));
        budget.lookups(2)?;
        match (db.stream(&self.key)?, self.from) {
            (None, _) => Ok(Reply::List(Vec::new())),
            _ if count == 0 => Ok(Reply::null_array()),
            (Some(stream), End::Front) => entry_replies(stream.range(ids).take(count), budget),
            (Some(stream), End::Back) => entry_replies(stream.reverse_range(ids).take(count), budget),
        }
    }
}

impl ReadOp for StreamRead {
    /// Pays only for streams with entries. A waiter whose read exceeds the budget thus knows that its wait is over.
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let mut found = Vec::new();
        for (key, start) in self.keys.iter().zip(&self.starts) {
            let entries = db
                .stream(key)?
                .and_then(|stream| Some(stream.range(start.ids(stream)?)));
            let mut entries = entries
                .into_iter()
                .flatten()
                .take(to_usize(self.count))
                .peekable();
            if entries.peek().is_some() {
                budget.lookups(2)?;
                found.push((budget.value(key)?, entry_replies(entries, budget)?));
            }
        }
        Ok(by_key(found))
    }

    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        self.timeout_ms?;
        Some(Arc::new(self.clone()))
    }
}

/// Returns the last ID and the length of each stream. It pays nothing, so that the node always serves it itself; the
/// number of keys is bounded.
impl ReadOp for StreamEnds {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let last_id = |key: &Bytes| -> Result<Reply, Error> {
            let stream = db.collection::<Streams>(key)?;
            let id = Reply::Value(stream.counters().last_id.to_string().into());
            Ok(Reply::List(vec![id, integer(stream.len())]))
        };
        let ids: Result<_, _> = self.keys.iter().map(last_id).collect();
        ids.map(Reply::List)
    }
}

impl Blocking for StreamRead {
    fn sources(&self) -> &[Bytes] {
        &self.keys
    }

    fn timeout_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(0)
    }

    fn available(&self, db: Db<'_>, key: &[u8], _: u64) -> u64 {
        let Ok(Some(stream)) = db.stream(key) else {
            return 0;
        };
        let key_at = |index: &u32| self.keys.get(*index as usize).map(|key| &**key);
        let first = self.by_key.partition_point(|index| key_at(index) < Some(key));
        let indexes = (self.by_key.iter().skip(first)).take_while(|index| key_at(index) == Some(key));
        let mut ranges = indexes.filter_map(|index| self.starts.get(*index as usize)?.ids(stream));
        ranges.any(|ids| stream.count(ids, 1) > 0).into()
    }

    fn consumes(&self) -> Option<Consumption> {
        None
    }

    fn runs_at_once(&self, db: Db<'_>) -> bool {
        self.keys.iter().any(|key| db.stream(key).is_err())
    }

    fn attempt(&self, _: Option<&Bytes>) -> Statement {
        Statement::Read(self.clone().into())
    }

    fn anchor(&self) -> Option<Read> {
        let is_relative = self.starts.iter().any(|start| !matches!(start, Start::After(_)));
        let keys = is_relative.then(|| self.keys.clone())?;
        Some(StreamEnds { keys }.into())
    }

    fn anchored(&self, reply: &Reply) -> Option<Arc<dyn Blocking>> {
        let Shape::Array(ends) = reply.shape() else {
            return None;
        };
        let mut op = self.clone();
        for (start, end) in op.starts.iter_mut().zip(ends) {
            if let Shape::Array([Reply::Value(id), Reply::Integer(len)]) = end.shape()
                && (*start == Start::End || *start == Start::LastEntry && *len == 0)
            {
                *start = Start::After(StreamId::parse(id, 0)?);
            }
        }
        Some(Arc::new(op))
    }
}
