//! Adds entries to a stream, trims it, and sets its counters.

use super::arguments::{TrimOptions, invalid_id};
use super::prelude::*;
use super::replies::no_key;
use crate::kv::types::stream::{Counters, NODE_MAX_ENTRIES, STREAM_BYTES, Trim};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_ENTRIES: &'static [Self] = &[
        spec("XADD", -5, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax(
                "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [MAXLEN|MINID [=|~] threshold [LIMIT n]] *|entry-id \
                 field value …",
            )
            .summary("appends an entry; returns its ID")
            .parser(add),
        spec("XTRIM", -4, WRITE, &[Key::Delete.at(1)])
            .syntax("key MAXLEN|MINID [=|~] threshold [LIMIT n] [KEEPREF|DELREF|ACKED]")
            .summary("removes the oldest entries of a stream; returns the number removed")
            .parser(trim),
        spec("XSETID", -3, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax("key last-id [ENTRIESADDED n] [MAXDELETEDID entry-id]")
            .summary("sets the ID that a stream's next entry must exceed")
            .parser(set_id),
    ];
}

operations! {
    writes {
        190 => V3("XADD") StreamAdd {
            key: Bytes, id: NewId, fields: Vec<(Bytes, Bytes)>, creates_stream: bool, trim: Option<Trim>
        } in Scope::Key(key), BOUND_BY_KEYS;
        191 => V3("XTRIM") StreamTrim { key: Bytes, trim: Trim } in Scope::Key(key), ONLY_REMOVES;
        192 => V3("XSETID") StreamSetId {
            key: Bytes, last_id: StreamId, entries_added: Option<u64>, max_deleted_id: StreamId
        } in Scope::Key(key);
        204 => V3("CONFIG SET stream-node-max-entries") SetNodeEntries { count: u64 } in Scope::Everything;
    }
    reads {}
}

/// How a new entry gets its ID.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NewId {
    /// `*`: from the entry's time, unless the stream is ahead of it.
    Automatic,
    /// `ms-*`.
    NextIn(u64),
    Given(StreamId),
}

enum_field!(NewId, "unknown kind of stream ID"; 0 => Automatic, 1 => NextIn(ms), 2 => Given(id));

impl NewId {
    fn parse(args: &Args<'_>, at: usize) -> Result<NewId, Error> {
        match args.bytes(at) {
            b"*" => Ok(NewId::Automatic),
            [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => {
                Ok(NewId::NextIn(StreamId::parse(ms, 0).ok_or_else(invalid_id)?.ms))
            }
            _ => args.id(at).map(NewId::Given),
        }
    }

    fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, Error> {
        let exhausted = || err("The stream has exhausted the last possible ID, unable to add more items");
        let next = last.next().ok_or_else(exhausted)?;
        match self {
            NewId::Automatic => Ok(next.max(StreamId::new(now_ms, 0))),
            NewId::NextIn(ms) if ms >= next.ms => Ok(next.max(StreamId::new(ms, 0))),
            NewId::Given(id) if id >= next => Ok(id),
            NewId::NextIn(_) | NewId::Given(_) => Err(err(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

fn add<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut options, mut creates_stream, mut at) = (TrimOptions::default(), true, 2);
    while args.bytes(at) != b"*" {
        if args.is(at, "NOMKSTREAM") {
            (creates_stream, at) = (false, at + 1);
        } else if let Some(next) = options.parse(args, at)? {
            at = next;
        } else {
            break;
        }
    }
    let id = (at < args.len()).then(|| NewId::parse(args, at)).transpose()?;
    let trim = options.finish(false)?;
    let id = match id.filter(|_| args.len() >= at + 3 && (args.len() - at) % 2 == 1) {
        None => return Err(args.wrong_arity()),
        Some(NewId::Given(StreamId::ZERO)) => {
            return Err(err("The ID specified in XADD must be greater than 0-0"));
        }
        Some(id) => id,
    };
    let names = (at + 1..args.len()).step_by(2);
    write(StreamAdd {
        key: args.owned(1),
        id,
        fields: names.map(|at| (args.owned(at), args.owned(at + 1))).collect(),
        creates_stream,
        trim,
    })
}

fn trim<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut options, mut at) = (TrimOptions::default(), 2);
    while at < args.len() {
        at = options.parse(args, at)?.ok_or_else(|| args.syntax(at))?;
    }
    let trim = options.finish(true)?.ok_or_else(|| args.syntax(at))?;
    let key = args.owned(1);
    write(StreamTrim { key, trim })
}

fn set_id<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let mut op = StreamSetId {
        key: args.owned(1),
        last_id: args.id(2)?,
        entries_added: None,
        max_deleted_id: StreamId::ZERO,
    };
    for at in (3..args.len()).step_by(2) {
        if args.is_option(at, "ENTRIESADDED", 1) {
            op.entries_added = Some(args.integer_in(at + 1, 0.., "entries_added must be positive")?);
        } else if args.is_option(at, "MAXDELETEDID", 1) {
            op.max_deleted_id = args.id(at + 1)?;
            if op.last_id < op.max_deleted_id {
                return Err(id_below("the provided max_deleted_entry_id"));
            }
        } else {
            return Err(args.syntax(at));
        }
    }
    write(op)
}

fn id_below(what: &str) -> Error {
    err(format!("The ID specified in XSETID is smaller than {what}"))
}

/// Trims within [`Budget::trim`], and pays step by step. Only a slice can run out there, and its state is discarded.
fn pay_and_trim(stream: &mut Stream, trim: &Trim, node_entries: u8, budget: &mut Budget) -> usize {
    stream.trim(trim, node_entries, |lookups| budget.lookups(lookups).is_ok())
}

fn trim_reach(db: Db<'_>, key: &[u8], trim: &Trim, added: usize) -> Option<u64> {
    let stream = db.stream(key).ok().flatten();
    stream.map_or(Some(0), |stream| stream.trim_reach(trim, added))
}

impl WriteOp for StreamAdd {
    fn added_bytes(&self, db: Db<'_>, tally: &mut Tally) -> Option<i64> {
        let values = self.fields.iter().map(|(_, value)| value.len() as i64);
        match self.trim {
            None => Some(values.sum()),
            // It may trim the entries that its request has added before.
            Some(_) => (self.reach_in(db, true) == Some(0)).then(|| tally.count(b"", values.sum())),
        }
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(self.key.len() + STREAM_BYTES + Stream::growth(&self.fields), 0)
            .with_reach(self.trim.map_or(0, |_| u64::MAX))
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        trim_reach(db, &self.key, self.trim.as_ref()?, 1)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let read = db.read();
        let last_id = match read.stream(&self.key)? {
            Some(stream) => stream.counters().last_id,
            None if self.creates_stream => StreamId::ZERO,
            None => return Ok(Reply::Nil),
        };
        let id = self.id.after(last_id, unix_ms(read, read.time_ms()))?;
        if !Stream::accepts(&self.fields) {
            return Err(err("Elements are too large to be stored"));
        }
        (self.fields.iter()).try_for_each(|(name, value)| budget.insert(name, value))?;
        let node_entries = read.store().stream_node_entries();
        let append = |stream: &mut Stream| {
            stream.end_node_at(node_entries);
            usize::from(stream.append(id, &self.fields))
        };
        match &self.trim {
            None => _ = db.edit::<Streams>(&self.key, "xadd", |stream| append(stream)),
            Some(trim) => budget.trim(|budget| {
                let changes = db.edit::<Streams>(&self.key, "xadd", |stream| {
                    append(stream) + pay_and_trim(stream, trim, node_entries, budget)
                });
                if changes > 1 {
                    db.notify(EventClass::Stream, "xtrim", &self.key);
                }
                Ok(())
            })?,
        }
        Ok(Reply::Value(id.text()))
    }

    fn describe(&self, line: &mut Line) {
        line.word("XADD").string(&self.key);
        self.trim
            .describe("trim", (!self.creates_stream).describe("NOMKSTREAM", line));
        match self.id {
            NewId::Automatic => line.word("*"),
            NewId::NextIn(ms) => line.word(format_args!("{ms}-*")),
            NewId::Given(id) => line.word(id),
        };
        self.fields.describe("", line);
    }
}

impl WriteOp for StreamTrim {
    fn is_noop(&self, db: Db<'_>) -> bool {
        let stream = db.stream(&self.key).ok().flatten();
        stream.is_none_or(|stream| stream.trim_reach(&self.trim, 0) == Some(0))
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        trim_reach(db, &self.key, &self.trim, 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (mut removed, node_entries) = (0, db.read().store().stream_node_entries());
        if db.read().stream(&self.key)?.is_some() {
            budget.trim(|budget| {
                removed = db.edit::<Streams>(&self.key, "xtrim", |stream| {
                    pay_and_trim(stream, &self.trim, node_entries, budget)
                });
                Ok(())
            })?;
        }
        Ok(integer(removed))
    }
}

impl WriteOp for StreamSetId {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let stream = db.read().stream(&self.key)?.ok_or_else(no_key)?;
        budget.lookups(1)?;
        let old = stream.counters();
        if self.last_id < old.max_deleted_id {
            return Err(id_below("current max_deleted_entry_id"));
        }
        if stream.last().is_some_and(|last| self.last_id < last.id) {
            return Err(id_below("the target stream top item"));
        }
        if self
            .entries_added
            .is_some_and(|added| added < stream.len() as u64)
        {
            return Err(err(
                "The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
        let counters = Counters {
            last_id: self.last_id,
            max_deleted_id: match self.max_deleted_id {
                StreamId::ZERO => old.max_deleted_id,
                id => id,
            },
            entries_added: self.entries_added.unwrap_or(old.entries_added),
        };
        db.edit::<Streams>(&self.key, "xsetid", |stream| stream.set_counters(counters).into());
        Ok(Reply::Ok)
    }
}

impl WriteOp for SetNodeEntries {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        match db.store_mut().set_stream_node_entries(self.count) {
            true => Ok(Reply::Ok),
            false => Err(err(format!(
                "stream-node-max-entries must be between 1 and {NODE_MAX_ENTRIES}"
            ))),
        }
    }
}
