//! `XPENDING`: lists the entries that a group has delivered and that are not acknowledged.

use super::prelude::*;
use crate::kv::types::stream::Delivery;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_PENDING: &'static [Self] =
        &[spec("XPENDING", -3, READ, &[Key::Read.at(1)])
            .syntax("key group [[IDLE ms] first last count [consumer]]")
            .summary(
                "summarizes a group's pending entries, or lists their consumers, idle times and deliveries",
            )
            .parser(parse)];
}

operations! {
    writes {}
    reads {
        194 => V3("XPENDING") PendingSummary { key: Bytes, group: Bytes } in Scope::Key(key);
        195 => V3("XPENDING") PendingRange {
            key: Bytes, group: Bytes, min_idle_ms: u64, count: u64, first: StreamId, last: StreamId,
            consumer: Option<Bytes>
        } in Scope::Key(key);
    }
}

fn parse<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (key, group) = (args.owned(1), args.owned(2));
    match args.len() {
        3 => return read(PendingSummary { key, group }),
        6..=9 => {}
        len => return Err(args.syntax(len.min(9))),
    }
    let (min_idle_ms, at) = match args.is(3, "IDLE") {
        true => (args.count(4)?, 5),
        false => (0, 3),
    };
    if args.len() < at + 3 {
        return Err(args.syntax(args.len()));
    }
    read(PendingRange {
        key,
        group,
        min_idle_ms,
        count: args.count(at + 2)?,
        first: args.first_id(at)?,
        last: args.last_id(at + 1)?,
        consumer: args.argv.owned(at + 3),
    })
}

fn find<'a>(db: Db<'a>, key: &[u8], group: &[u8]) -> Result<&'a Group, Error> {
    Ok(db.group(key, group)?.ok_or_else(|| no_group(key, group, ""))?.1)
}

impl ReadOp for PendingSummary {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let group = find(db, &self.key, &self.group)?;
        let ids = || group.pending(StreamId::ZERO..=StreamId::MAX).map(|(id, _)| id);
        let (Some(first), Some(last)) = (ids().next(), ids().next_back()) else {
            return Ok(Reply::List(vec![
                integer(0),
                Reply::Nil,
                Reply::Nil,
                Reply::null_array(),
            ]));
        };
        let mut consumers = Vec::new();
        for (name, consumer) in group.consumers() {
            budget.visit(&[])?;
            if consumer.pending_len() > 0 {
                let count = consumer.pending_len().to_string();
                consumers.push(Reply::List(budget.values([name, count.as_bytes()])?));
            }
        }
        Ok(Reply::List(vec![
            integer(group.pending_len()),
            id_reply(first, budget)?,
            id_reply(last, budget)?,
            Reply::List(consumers),
        ]))
    }
}

impl PendingRange {
    fn list<'a>(
        &self,
        pending: impl Iterator<Item = (StreamId, &'a Delivery)>,
        now_ms: u64,
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        let mut replies = Vec::new();
        for (id, delivery) in pending {
            if replies.len() as u64 == self.count {
                break;
            }
            budget.visit(&delivery.consumer)?;
            let idle_ms = now_ms.saturating_sub(delivery.time_ms);
            if idle_ms >= self.min_idle_ms {
                (0..3).try_for_each(|_| budget.output(0))?;
                let (id, consumer) = (id_reply(id, budget)?, budget.value(&delivery.consumer)?);
                replies.push(Reply::List(vec![
                    id,
                    consumer,
                    integer(idle_ms),
                    integer(delivery.count),
                ]));
            }
        }
        Ok(Reply::List(replies))
    }
}

impl ReadOp for PendingRange {
    fn run(&self, db: Db<'_>, budget: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        let (group, ids) = (find(db, &self.key, &self.group)?, self.first..=self.last);
        match self.consumer.as_ref().map(|name| group.consumer(name)) {
            None => self.list(group.pending(ids), caller.now_ms, budget),
            Some(Some(consumer)) => self.list(group.pending_of(consumer, ids), caller.now_ms, budget),
            Some(None) => Ok(Reply::List(Vec::new())),
        }
    }
}
