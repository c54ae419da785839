//! `XGROUP`: creates, moves and removes groups and their consumers.

use super::prelude::*;
use super::replies::no_group_in_stream;
use super::returned::RETURNED;
use crate::kv::types::stream::{CONSUMER_BYTES, Consumer, GROUP_BYTES, STREAM_BYTES};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_GROUPS: &'static [Self] =
        &[spec("XGROUP", -2, WRITE, &[Key::Modify.at(2)])
            .syntax("CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER|HELP")
            .summary("manages the consumer groups of a stream")
            .subcommands(Self::XGROUP_SUBCOMMANDS)];

    const XGROUP_SUBCOMMANDS: &'static [Self] = &[
        spec("CREATE", -5, DENY_OOM, &[Key::Insert.at(2)])
            .syntax("key group entry-id|$ [MKSTREAM] [ENTRIESREAD n]")
            .summary("creates a group that delivers the entries after the ID, or only new ones")
            .parser(create),
        spec("SETID", -5, NO_FLAGS, &[Key::Update.at(2)])
            .syntax("key group entry-id|$ [ENTRIESREAD n]")
            .summary("sets the ID after which the group delivers entries")
            .parser(set_id),
        spec("DESTROY", 4, NO_FLAGS, &[Key::Delete.at(2)])
            .syntax("key group")
            .summary("removes the group; returns 1 if it existed, otherwise 0")
            .parser(|args| {
                let [key, group] = [2, 3].map(|at| args.owned(at));
                write(GroupDestroy { key, group })
            }),
        spec("CREATECONSUMER", 5, DENY_OOM, &[Key::Insert.at(2)])
            .syntax("key group consumer")
            .summary("adds a consumer; returns 1 if it is new, otherwise 0")
            .parser(|args| {
                let [key, group, consumer] = [2, 3, 4].map(|at| args.owned(at));
                write(ConsumerCreate { key, group, consumer })
            }),
        spec("DELCONSUMER", 5, NO_FLAGS, &[Key::Delete.at(2)])
            .syntax("key group consumer")
            .summary("removes the consumer and its pending entries; returns their number")
            .parser(|args| {
                let [key, group, consumer] = [2, 3, 4].map(|at| args.owned(at));
                write(ConsumerDelete { key, group, consumer })
            }),
        Self::HELP,
    ];
}

operations! {
    writes {
        // A `last_id` of `None` is `$`.
        197 => V3("XGROUP") GroupCreate {
            key: Bytes, group: Bytes, last_id: Option<StreamId>, entries_read: Option<u64>, creates_stream: bool
        } in Scope::Key(key);
        198 => V3("XGROUP") GroupSetId {
            key: Bytes, group: Bytes, last_id: Option<StreamId>, entries_read: Option<u64>
        } in Scope::Key(key);
        199 => V3("XGROUP") GroupDestroy { key: Bytes, group: Bytes } in Scope::Key(key), ONLY_REMOVES;
        200 => V3("XGROUP") ConsumerCreate { key: Bytes, group: Bytes, consumer: Bytes } in Scope::Key(key);
        201 => V3("XGROUP") ConsumerDelete { key: Bytes, group: Bytes, consumer: Bytes }
            in Scope::Key(key), ONLY_REMOVES | EDITS_PENDING;
    }
    reads {}
}

fn create<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (entries_read, creates_stream) = options(args, true)?;
    write(GroupCreate {
        key: args.owned(2),
        group: args.owned(3),
        last_id: (!args.is(4, "$")).then(|| args.id(4)).transpose()?,
        entries_read,
        creates_stream,
    })
}

fn set_id<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (entries_read, _) = options(args, false)?;
    write(GroupSetId {
        key: args.owned(2),
        group: args.owned(3),
        last_id: (!args.is(4, "$")).then(|| args.id_or_end(4, 0)).transpose()?,
        entries_read,
    })
}

/// Parses `ENTRIESREAD`, and for a new group `MKSTREAM`.
fn options(args: &Args<'_>, is_new: bool) -> Result<(Option<u64>, bool), Error> {
    let (mut entries_read, mut creates_stream, mut at) = (None, false, 5);
    while at < args.len() {
        if is_new && args.is(at, "MKSTREAM") {
            (creates_stream, at) = (true, at + 1);
        } else if args.is_option(at, "ENTRIESREAD", 1) {
            entries_read = match args.integer(at + 1)? {
                ..-1 => return Err(err("value for ENTRIESREAD must be positive or -1")),
                number => number.try_into().ok(),
            };
            at += 2;
        } else {
            return Err(args.subcommand_syntax());
        }
    }
    if args.len() > 7 + usize::from(is_new) {
        return Err(args.subcommand_syntax());
    }
    Ok((entries_read, creates_stream))
}

fn no_stream() -> Error {
    err(
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
         to create an empty stream automatically.",
    )
}

fn find<'a>(db: Db<'a>, key: &[u8], group: &[u8]) -> Result<&'a Group, Error> {
    let stream = db.stream(key)?.ok_or_else(no_stream)?;
    stream.group(group).ok_or_else(|| no_group_in_stream(key, group))
}

/// Changes a group that the caller has found.
fn edit(db: &mut DbMut<'_>, key: &[u8], group: &[u8], event: &'static str, edit: impl FnOnce(&mut Group)) {
    db.edit::<Streams>(key, event, |stream| {
        stream.edit_group(group, edit).map_or(0, |()| 1)
    });
}

impl WriteOp for GroupCreate {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(self.key.len() + STREAM_BYTES + GROUP_BYTES + self.group.len(), 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        match db.read().stream(&self.key)? {
            None if !self.creates_stream => return Err(no_stream()),
            Some(stream) if stream.group(&self.group).is_some() => {
                return Err(Error::custom("BUSYGROUP Consumer Group name already exists"));
            }
            _ => check_name(&self.group)?,
        }
        budget.lookup(&self.group)?;
        db.note_new_groups();
        db.edit::<Streams>(&self.key, "xgroup-create", |stream| {
            let last_id = self.last_id.unwrap_or(stream.counters().last_id);
            stream
                .put_group(&self.group, Group::new(last_id, self.entries_read))
                .into()
        });
        Ok(Reply::Ok)
    }
}

impl WriteOp for GroupSetId {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        find(db.read(), &self.key, &self.group)?;
        budget.lookup(&self.group)?;
        let end = db.collection::<Streams>(&self.key)?.counters().last_id;
        edit(db, &self.key, &self.group, "xgroup-setid", |group| {
            (group.last_id, group.entries_read) = (self.last_id.unwrap_or(end), self.entries_read);
        });
        Ok(Reply::Ok)
    }
}

impl WriteOp for GroupDestroy {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, is_first: bool) -> Option<u64> {
        is_first.then(|| find(db, &self.key, &self.group).map_or(0, Group::elements) as u64)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let stream = db.read().stream(&self.key)?.ok_or_else(no_stream)?;
        let Some(elements) = stream.group(&self.group).map(Group::elements) else {
            return Ok(integer(0));
        };
        budget.trim(|budget| budget.lookups(elements))?;
        Ok(integer(db.edit::<Streams>(
            &self.key,
            "xgroup-destroy",
            |stream| {
                stream.remove_group(&self.group);
                1
            },
        )))
    }
}

impl WriteOp for ConsumerCreate {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(CONSUMER_BYTES + self.consumer.len(), 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        if find(db.read(), &self.key, &self.group)?
            .consumer(&self.consumer)
            .is_some()
        {
            return Ok(integer(0));
        }
        check_name(&self.consumer)?;
        budget.lookup(&self.consumer)?;
        let now_ms = db.read().time_ms();
        edit(db, &self.key, &self.group, "xgroup-createconsumer", |group| {
            group.put_consumer(&self.consumer, now_ms, None);
        });
        Ok(integer(1))
    }
}

impl WriteOp for ConsumerDelete {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, is_first: bool) -> Option<u64> {
        let consumer = find(db, &self.key, &self.group)
            .ok()
            .and_then(|group| group.consumer(&self.consumer));
        is_first.then(|| consumer.map_or(0, Consumer::pending_len) as u64)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let group = find(db.read(), &self.key, &self.group)?;
        let Some(pending) = group.consumer(&self.consumer).map(Consumer::pending_len) else {
            return Ok(integer(0));
        };
        // A cleanup of idle consumers must not drop entries that no client has seen.
        if self.consumer == RETURNED && db.read().returned_len(group) > 0 {
            return Ok(integer(0));
        }
        budget.trim(|budget| budget.lookups(1 + pending))?;
        edit(db, &self.key, &self.group, "xgroup-delconsumer", |group| {
            group.remove_consumer(&self.consumer);
        });
        Ok(integer(pending))
    }
}
