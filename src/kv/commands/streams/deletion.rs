//! Acknowledges and deletes entries by their IDs.

use super::prelude::*;
use crate::kv::types::stream::References;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_DELETION: &'static [Self] = &[
        spec("XACK", -4, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key group entry-id …")
            .summary("removes entries from the group's pending list; returns the number removed")
            .parser(|args| {
                let (key, group, ids) = (args.owned(1), args.owned(2), args.ids(3..args.len())?);
                write(StreamAcknowledge { key, group, ids })
            }),
        spec("XDEL", -3, WRITE | FAST, &[Key::Delete.at(1)])
            .syntax("key entry-id …")
            .summary("deletes entries of a stream; returns the number deleted")
            .parser(|args| {
                let (key, ids) = (args.owned(1), args.ids(2..args.len())?);
                write(StreamDelete { key, ids })
            }),
        spec("XDELEX", -5, WRITE | FAST, &[Key::Delete.at(1)])
            .syntax("key [KEEPREF|DELREF|ACKED] IDS n entry-id …")
            .summary("deletes entries; returns for each 1, -1 if it is absent, or 2 if a group needs it")
            .parser(|args| delete_each(args, None)),
        spec("XACKDEL", -6, WRITE | FAST, &[Key::UpdateAndDelete.at(1)])
            .syntax("key group [KEEPREF|DELREF|ACKED] IDS n entry-id …")
            .summary("acknowledges pending entries and deletes them like XDELEX")
            .parser(|args| delete_each(args, Some(args.owned(2)))),
    ];
}

operations! {
    writes {
        193 => V3("XACK") StreamAcknowledge { key: Bytes, group: Bytes, ids: Vec<StreamId> }
            in Scope::Key(key), ONLY_REMOVES | EDITS_PENDING;
        194 => V3("XDEL") StreamDelete { key: Bytes, ids: Vec<StreamId> }
            in Scope::Key(key), ONLY_REMOVES | EDITS_MIDDLE;
        195 => V3("XDELEX or XACKDEL") StreamDeleteEach {
            key: Bytes, group: Option<Bytes>, references: References, ids: Vec<StreamId>
        } in Scope::Key(key), ONLY_REMOVES | RETURNS_VALUES | EDITS_MIDDLE | EDITS_PENDING;
    }
    reads {}
}

/// The results of `XDELEX` and `XACKDEL` for one ID.
const ABSENT: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

fn delete_each<A: Parsed>(args: &Args<'_>, group: Option<Bytes>) -> Result<A, Error> {
    let (mut references, mut ids, mut at) = (None, None, 2 + usize::from(group.is_some()));
    while at < args.len() {
        if references.is_none() && args.references(at).is_some() {
            (references, at) = (args.references(at), at + 1);
        } else if args.is_option(at, "IDS", 1) {
            let count = args.at_least(at + 1, 1, "Number of IDs must be a positive integer")?;
            let end = (at + 2).saturating_add(to_usize(count));
            if end > args.len() {
                return Err(err("The `numids` parameter must match the number of arguments"));
            }
            (ids, at) = (Some(at + 2..end), end);
        } else {
            return Err(args.syntax(at));
        }
    }
    write(StreamDeleteEach {
        key: args.owned(1),
        group,
        references: references.unwrap_or(References::Keep),
        ids: args.ids(ids.ok_or_else(|| args.syntax(at))?)?,
    })
}

impl WriteOp for StreamAcknowledge {
    fn is_noop(&self, db: Db<'_>) -> bool {
        let found = db.group(&self.key, &self.group).ok().flatten();
        found.is_none_or(|(_, group)| self.ids.iter().all(|id| group.delivery(*id).is_none()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        if db.read().group(&self.key, &self.group)?.is_none() {
            return Ok(integer(0));
        }
        budget.lookups(self.ids.len())?;
        let acknowledge = |group: &mut Group| self.ids.iter().filter(|id| group.acknowledge(**id)).count();
        Ok(integer(db.edit_stream(&self.key, |stream| {
            stream.edit_group(&self.group, acknowledge).unwrap_or(0)
        })))
    }
}

impl WriteOp for StreamDelete {
    fn is_noop(&self, db: Db<'_>) -> bool {
        let stream = db.stream(&self.key).ok().flatten();
        stream.is_none_or(|stream| self.ids.iter().all(|id| stream.get(*id).is_none()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        if db.read().stream(&self.key)?.is_none() {
            return Ok(integer(0));
        }
        budget.lookups(2 * self.ids.len())?;
        Ok(integer(db.edit::<Streams>(&self.key, "xdel", |stream| {
            self.ids.iter().filter(|id| stream.delete(**id)).count()
        })))
    }
}

impl StreamDeleteEach {
    /// The lookups in the groups of a stream.
    fn searches(&self, stream: &Stream) -> usize {
        match self.references {
            References::Keep => 0,
            References::Delete | References::Respect => self.ids.len().saturating_mul(stream.groups().len()),
        }
    }

    /// Returns the result for one ID, and adds the changes of pending lists to `changes`.
    fn delete(&self, stream: &mut Stream, id: StreamId, changes: &mut usize) -> i64 {
        if let Some(group) = &self.group {
            if stream.edit_group(group, |group| group.acknowledge(id)) != Some(true) {
                return ABSENT;
            }
            *changes += 1;
        }
        match self.references {
            References::Respect if stream.is_referenced(id) => return REFERENCED,
            References::Delete => *changes += stream.delete_references(id),
            References::Keep | References::Respect => {}
        }
        match stream.delete(id) || self.group.is_some() {
            true => DELETED,
            false => ABSENT,
        }
    }
}

impl WriteOp for StreamDeleteEach {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(match self.references {
            References::Keep => 0,
            References::Delete | References::Respect => u64::MAX,
        })
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        let stream = db.stream(&self.key).ok().flatten();
        Some(stream.map_or(0, |stream| self.searches(stream) as u64))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let stream = db.read().stream(&self.key)?;
        self.ids.iter().try_for_each(|_| budget.output(0))?;
        let Some(stream) = stream else {
            return Ok(Reply::List(vec![Reply::Integer(ABSENT); self.ids.len()]));
        };
        budget.lookups(self.searches(stream).saturating_add(3 * self.ids.len()))?;
        let (mut results, mut deleted) = (Vec::new(), 0);
        db.edit_stream(&self.key, |stream| {
            let (len, mut changes) = (stream.len(), 0);
            let delete = |id: &StreamId| Reply::Integer(self.delete(stream, *id, &mut changes));
            results = self.ids.iter().map(delete).collect();
            deleted = len - stream.len();
            changes + deleted
        });
        if deleted > 0 {
            db.notify(EventClass::Stream, "xdel", &self.key);
        }
        Ok(Reply::List(results))
    }
}
