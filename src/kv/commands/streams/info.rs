//! `XINFO`: describes a stream, its groups and their consumers.

use std::ops::RangeInclusive;

use super::prelude::*;
use super::replies::{entry_replies, no_group_in_stream, no_key};
use crate::kv::types::stream::{Consumer, Delivery};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_INFO: &'static [Self] =
        &[spec("XINFO", -2, READ, &[Key::Read.at(2)])
            .syntax("STREAM|GROUPS|CONSUMERS|HELP")
            .summary("describes a stream, its groups or their consumers")
            .subcommands(Self::XINFO_SUBCOMMANDS)];

    const XINFO_SUBCOMMANDS: &'static [Self] = &[
        spec("STREAM", -3, NO_FLAGS, &[Key::Read.at(2)])
            .syntax("key [FULL [COUNT n]]")
            .summary("returns the stream's length and IDs; FULL adds entries, groups and pending lists")
            .parser(parse_stream),
        spec("GROUPS", 3, NO_FLAGS, &[Key::Read.at(2)])
            .syntax("key")
            .summary("returns the position and the lag of each group")
            .parser(|args| read(GroupsInfo { key: args.owned(2) })),
        spec("CONSUMERS", 4, NO_FLAGS, &[Key::Read.at(2)])
            .syntax("key group")
            .summary("returns the number of pending entries and the idle times of each consumer")
            .parser(|args| {
                let [key, group] = [2, 3].map(|at| args.owned(at));
                read(ConsumersInfo { key, group })
            }),
        Self::HELP,
    ];
}

operations! {
    writes {}
    reads {
        // With `FULL`, `count` limits each list of entries.
        196 => V3("XINFO") StreamInfo { key: Bytes, count: Option<u64> } in Scope::Key(key);
        197 => V3("XINFO") GroupsInfo { key: Bytes } in Scope::Key(key);
        198 => V3("XINFO") ConsumersInfo { key: Bytes, group: Bytes } in Scope::Key(key);
    }
}

const DEFAULT_COUNT: u64 = 10;
const ALL_IDS: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

type Fields = Vec<(&'static str, Reply)>;

fn parse_stream<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let count = match args.len() {
        3 => None,
        4 if args.is(3, "FULL") => Some(DEFAULT_COUNT),
        6 if args.is(3, "FULL") && args.is(4, "COUNT") => Some(match args.integer(5)? {
            0 => u64::MAX,
            count => count.try_into().unwrap_or(DEFAULT_COUNT),
        }),
        _ => return Err(args.subcommand_syntax()),
    };
    let key = args.owned(2);
    read(StreamInfo { key, count })
}

fn map(fields: Fields, budget: &mut Budget) -> Result<Reply, Error> {
    for (name, _) in &fields {
        budget.output(name.len())?;
        budget.output(0)?;
    }
    let named = |(name, reply): (&'static str, Reply)| (Reply::Value(name.into()), reply);
    Ok(Reply::map(fields.into_iter().map(named)))
}

fn list<T>(
    items: impl Iterator<Item = T>,
    reply: impl FnMut(T) -> Result<Reply, Error>,
) -> Result<Reply, Error> {
    items.map(reply).collect::<Result<_, _>>().map(Reply::List)
}

fn position(stream: &Stream, group: &Group, budget: &mut Budget) -> Result<Fields, Error> {
    Ok(vec![
        ("last-delivered-id", id_reply(group.last_id, budget)?),
        ("entries-read", group.entries_read.map_or(Reply::Nil, integer)),
        ("lag", stream.lag(group).map_or(Reply::Nil, Reply::Integer)),
    ])
}

/// Builds the groups of `XINFO STREAM … FULL`.
struct Details<'a> {
    db: Db<'a>,
    count: usize,
    budget: &'a mut Budget,
}

impl Details<'_> {
    fn group(&mut self, stream: &Stream, name: &[u8], group: &Group) -> Result<Reply, Error> {
        let mut fields = vec![("name", self.budget.value(name)?)];
        fields.extend(position(stream, group, self.budget)?);
        fields.extend([
            ("pel-count", integer(group.pending_len())),
            ("pending", self.deliveries(group.pending(ALL_IDS), true)?),
            (
                "consumers",
                list(group.consumers(), |(name, consumer)| {
                    self.consumer(group, name, consumer)
                })?,
            ),
        ]);
        map(fields, self.budget)
    }

    fn consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) -> Result<Reply, Error> {
        let active_time = consumer.active_ms.map(|ms| unix_ms(self.db, ms));
        let fields = vec![
            ("name", self.budget.value(name)?),
            ("seen-time", integer(unix_ms(self.db, consumer.seen_ms))),
            ("active-time", active_time.map_or(Reply::Integer(-1), integer)),
            ("pel-count", integer(consumer.pending_len())),
            (
                "pending",
                self.deliveries(group.pending_of(consumer, ALL_IDS), false)?,
            ),
        ];
        map(fields, self.budget)
    }

    fn deliveries<'a>(
        &mut self,
        pending: impl Iterator<Item = (StreamId, &'a Delivery)>,
        names_consumer: bool,
    ) -> Result<Reply, Error> {
        list(pending.take(self.count), |(id, delivery)| {
            (0..3).try_for_each(|_| self.budget.output(0))?;
            let mut items = vec![id_reply(id, self.budget)?];
            if names_consumer {
                items.push(self.budget.value(&delivery.consumer)?);
            }
            items.extend([unix_ms(self.db, delivery.time_ms), delivery.count].map(integer));
            Ok(Reply::List(items))
        })
    }
}

impl ReadOp for StreamInfo {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let stream = db.stream(&self.key)?.ok_or_else(no_key)?;
        let counters = stream.counters();
        let mut fields = vec![
            ("length", integer(stream.len())),
            ("radix-tree-keys", integer(stream.nodes_len())),
            // There is no radix tree. This is what Redis reports for a stream of up to one node.
            ("radix-tree-nodes", integer(stream.nodes_len() + 1)),
            ("last-generated-id", id_reply(counters.last_id, budget)?),
            ("max-deleted-entry-id", id_reply(counters.max_deleted_id, budget)?),
            ("entries-added", integer(counters.entries_added)),
            ("recorded-first-entry-id", id_reply(stream.first_id(), budget)?),
        ];
        if let Some(count) = self.count.map(to_usize) {
            fields.push((
                "entries",
                entry_replies(stream.range(ALL_IDS).take(count), budget)?,
            ));
            let mut details = Details { db, count, budget };
            let groups = list(stream.groups(), |(name, group)| {
                details.group(stream, name, group)
            })?;
            fields.push(("groups", groups));
        } else {
            fields.push(("groups", integer(stream.groups().len())));
            for (name, entry) in [("first-entry", stream.first()), ("last-entry", stream.last())] {
                fields.push((
                    name,
                    entry.map_or(Ok(Reply::Nil), |entry| entry_reply(entry, budget))?,
                ));
            }
        }
        map(fields, budget)
    }
}

impl ReadOp for GroupsInfo {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let stream = db.stream(&self.key)?.ok_or_else(no_key)?;
        list(stream.groups(), |(name, group)| {
            let mut fields = vec![
                ("name", budget.value(name)?),
                ("consumers", integer(group.consumers().len())),
                ("pending", integer(group.pending_len())),
            ];
            fields.extend(position(stream, group, budget)?);
            map(fields, budget)
        })
    }
}

impl ReadOp for ConsumersInfo {
    fn run(&self, db: Db<'_>, budget: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        let group = db.stream(&self.key)?.ok_or_else(no_key)?.group(&self.group);
        let group = group.ok_or_else(|| no_group_in_stream(&self.key, &self.group))?;
        let since = |time_ms| integer(caller.now_ms.saturating_sub(time_ms));
        list(group.consumers(), |(name, consumer)| {
            let fields = vec![
                ("name", budget.value(name)?),
                ("pending", integer(consumer.pending_len())),
                ("idle", since(consumer.seen_ms)),
                ("inactive", consumer.active_ms.map_or(Reply::Integer(-1), since)),
            ];
            map(fields, budget)
        })
    }
}
