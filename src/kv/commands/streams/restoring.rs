//! `XRESTORE`, with which an import recreates the state of a group piece by piece.
//!
//! Redis's commands cannot: they set no times of a consumer, and claim no entry that was deleted.

use super::prelude::*;
use super::replies::no_group_in_stream;
use crate::kv::types::stream::{CONSUMER_BYTES, DELIVERY_BYTES};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_RESTORING: &'static [Self] =
        &[spec("XRESTORE", -6, WRITE, &[Key::Modify.at(1)])
            .syntax(
                "key group CONSUMER name seen-ms [active-ms]|PENDING entry-id consumer delivered-ms count",
            )
            .summary("recreates a consumer or a pending entry")
            .parser(parse)];
}

operations! {
    writes {
        231 => V3("XRESTORE") RestoreConsumer {
            key: Bytes, group: Bytes, consumer: Bytes, seen_ms: u64, active_ms: Option<u64>
        } in Scope::Key(key);
        232 => V3("XRESTORE") RestorePending {
            key: Bytes, group: Bytes, consumer: Bytes, id: StreamId, delivered_ms: u64, count: u64
        } in Scope::Key(key);
    }
    reads {}
}

fn parse<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (key, group) = (args.owned(1), args.owned(2));
    let number = |at| args.integer_in(at, .., "a time or a count must not be negative");
    match args.len() {
        6 | 7 if args.is(3, "CONSUMER") => write(RestoreConsumer {
            key,
            group,
            consumer: args.owned(4),
            seen_ms: number(5)?,
            active_ms: (args.len() == 7).then(|| number(6)).transpose()?,
        }),
        8 if args.is(3, "PENDING") => write(RestorePending {
            key,
            group,
            id: args.id(4)?,
            consumer: args.owned(5),
            delivered_ms: number(6)?,
            count: number(7)?,
        }),
        _ if args.is(3, "CONSUMER") || args.is(3, "PENDING") => Err(args.wrong_arity()),
        _ => Err(args.syntax(3)),
    }
}

/// Lets `edit` change a copy of a group, given the conversion from Unix time to log time.
fn edit(
    db: &mut DbMut<'_>,
    [key, name, consumer]: [&Bytes; 3],
    budget: &mut Budget,
    edit: impl FnOnce(&mut Group, &dyn Fn(u64) -> u64),
) -> Result<Reply, Error> {
    let (_, group) = db
        .read()
        .group(key, name)?
        .ok_or_else(|| no_group_in_stream(key, name))?;
    check_name(consumer)?;
    budget.lookups(2)?;
    let (mut group, offset_ms) = (group.clone(), db.read().store().clock_offset_ms());
    edit(&mut group, &|unix_ms| {
        unix_ms.saturating_add_signed(offset_ms.saturating_neg())
    });
    db.store_group(key, name, group);
    Ok(Reply::Ok)
}

impl WriteOp for RestoreConsumer {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(CONSUMER_BYTES + self.consumer.len(), 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        edit(
            db,
            [&self.key, &self.group, &self.consumer],
            budget,
            |group, log_ms| {
                group.put_consumer(&self.consumer, log_ms(self.seen_ms), self.active_ms.map(log_ms));
            },
        )
    }
}

impl WriteOp for RestorePending {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(CONSUMER_BYTES + self.consumer.len() + DELIVERY_BYTES, 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        edit(
            db,
            [&self.key, &self.group, &self.consumer],
            budget,
            |group, log_ms| {
                let time_ms = log_ms(self.delivered_ms);
                if group.consumer(&self.consumer).is_none() {
                    group.put_consumer(&self.consumer, time_ms, Some(time_ms));
                }
                group.assign(self.id, &self.consumer, time_ms, self.count);
            },
        )
    }
}
