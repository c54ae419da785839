//! `XREADGROUP`: delivers entries to a consumer of a group.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::arguments::ReadOptions;
use super::prelude::*;
use super::replies::{by_key, has_capacity};
use super::returned::RETURNED;
use crate::kv::legacy::rules;
use crate::kv::types::stream::{DELIVERY_BYTES, GROUP_NAME_MAX_BYTES, StreamEntry};
use crate::kv::{Blocking, Consumption, Pool, Statement};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_DELIVERY: &'static [Self] =
        &[spec("XREADGROUP", -7, WRITE | BLOCKING, &[Key::Read.streams(4)])
            .syntax("GROUP group consumer [COUNT n] [BLOCK ms] [NOACK] STREAMS key … entry-id …")
            .summary("delivers new entries for >, or else the consumer's pending ones")
            .parser(parse)];
}

operations! {
    writes {
        // A start of `None` is `>`.
        196 => V3("XREADGROUP") #[derive(Clone)] GroupRead {
            keys: Vec<Bytes>, starts: Vec<Option<StreamId>>, group: Bytes, consumer: Bytes, count: u64,
            skips_pending: bool, timeout_ms: Option<u64>
        } in Scope::Keys(keys),
            UNKNOWN_MEMORY | KEEPS_DATA | RETURNS_VALUES | when(!skips_pending && starts.contains(&None), ADDS_RECORDS);
    }
    reads {}
}

/// More entries than one reply has capacity for.
const DELIVERIES_MAX: u64 = 200_000;

fn parse<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let options = ReadOptions::parse(args, true)?;
    let (group, consumer) = options
        .member
        .ok_or_else(|| err("Missing GROUP option for XREADGROUP"))?;
    let start = |at| match args.bytes(at) {
        b">" => Ok(None),
        b"$" | b"+" => Err(err(format!(
            "The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result \
             set.",
            args.text(at)
        ))),
        _ => args.id(at).map(Some),
    };
    write(GroupRead {
        keys: options.keys,
        starts: options.ids.map(start).collect::<Result<_, _>>()?,
        group,
        consumer,
        count: options.count,
        skips_pending: options.skips_pending,
        timeout_ms: options.timeout_ms,
    })
}

/// One execution of [`GroupRead`].
struct Delivering<'a> {
    op: &'a GroupRead,
    db: Db<'a>,
    now_ms: u64,
    budget: &'a mut Budget,
    /// Whether the reply has an entry, so that it may end before the next.
    has_entry: bool,
    is_full: bool,
}

impl Delivering<'_> {
    /// Whether the reply continues with this entry. Measuring one is not paid for, so that stops after the first no.
    fn admits(&mut self, entry: Option<StreamEntry<'_>>, key: &[u8]) -> bool {
        self.is_full = self.is_full || self.has_entry && !has_capacity(entry, key, self.budget);
        self.has_entry = true;
        !self.is_full
    }

    /// Delivers the entries that a waiter did not accept, except those that were deleted or are new again.
    fn returned_entries(
        &mut self,
        key: &[u8],
        stream: &Stream,
        group: &mut Group,
    ) -> Result<Vec<Reply>, Error> {
        let (op, old, mut replies) = (self.op, group.clone(), Vec::new());
        let Some(holder) = self.db.returned(&old) else {
            return Ok(replies);
        };
        for (id, _) in old.pending_of(holder, StreamId::new(0, 0)..=StreamId::MAX) {
            let entry = stream.get(id).filter(|_| id <= old.last_id);
            if replies.len() == to_usize(op.count) || entry.is_some() && !self.admits(entry, key) {
                return Ok(replies);
            }
            self.budget.lookups(3)?;
            group.acknowledge(id);
            replies.extend(entry.map(|entry| entry_reply(entry, self.budget)).transpose()?);
            if entry.is_some() && !op.skips_pending {
                group.assign(id, &op.consumer, self.now_ms, 1);
            }
        }
        group.remove_consumer(RETURNED);
        Ok(replies)
    }

    fn new_entries(&mut self, key: &[u8], stream: &Stream, group: &mut Group) -> Result<Vec<Reply>, Error> {
        let (op, mut replies) = (self.op, self.returned_entries(key, stream, group)?);
        let entries = group
            .last_id
            .next()
            .map(|first| stream.range(first..=StreamId::MAX));
        for entry in entries
            .into_iter()
            .flatten()
            .take(to_usize(op.count) - replies.len())
        {
            if !self.admits(Some(entry), key) {
                break;
            }
            self.budget.lookups(1)?;
            replies.push(entry_reply(entry, self.budget)?);
            stream.advance(group, entry.id);
            if !op.skips_pending {
                group.assign(entry.id, &op.consumer, self.now_ms, 1);
            }
        }
        if !replies.is_empty() && !op.skips_pending {
            group.put_consumer(&op.consumer, self.now_ms, Some(self.now_ms));
        }
        Ok(replies)
    }

    /// Delivers the consumer's pending entries after an ID again. One that was deleted has a null for its fields.
    fn history(
        &mut self,
        key: &[u8],
        stream: &Stream,
        group: &mut Group,
        after: StreamId,
    ) -> Result<Vec<Reply>, Error> {
        let (op, old, mut replies) = (self.op, group.clone(), Vec::new());
        let start = old.consumer(&op.consumer).zip(after.next());
        let pending = start.map(|(consumer, first)| old.pending_of(consumer, first..=StreamId::MAX));
        for (id, delivery) in pending.into_iter().flatten().take(to_usize(op.count)) {
            let entry = stream.get(id);
            if !self.admits(entry, key) {
                break;
            }
            self.budget.lookups(3)?;
            if let Some(entry) = entry {
                replies.push(entry_reply(entry, self.budget)?);
                group.assign(id, &op.consumer, self.now_ms, delivery.count.saturating_add(1));
            } else {
                (0..2).try_for_each(|_| self.budget.output(0))?;
                replies.push(Reply::List(vec![id_reply(id, self.budget)?, Reply::null_array()]));
            }
        }
        Ok(replies)
    }
}

impl GroupRead {
    fn find<'a>(&self, db: Db<'a>, key: &[u8]) -> Result<(&'a Stream, &'a Group), Error> {
        let found = db.group(key, &self.group)?;
        found.ok_or_else(|| no_group(key, &self.group, " in XREADGROUP with GROUP option"))
    }

    /// An upper bound on the entries that it would deliver now, or if `may_rewind`, from any position of the group.
    fn deliveries(&self, db: Db<'_>, may_rewind: bool) -> u64 {
        let of_key = |(key, start): (&Bytes, &Option<StreamId>)| {
            let stream = db.stream(key).ok()??;
            let bound = match (stream.group(&self.group), start) {
                (group, _) if may_rewind => stream.len() + group.map_or(0, Group::pending_len),
                (group, None) => db.returned_len(group?) + stream.bound_from(group?.last_id.next()?),
                (group, Some(_)) => group?.pending_len(),
            };
            Some(self.count.min(bound as u64))
        };
        let bounds = self.keys.iter().zip(&self.starts).filter_map(of_key);
        bounds.sum::<u64>().min(DELIVERIES_MAX)
    }
}

impl WriteOp for GroupRead {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let pending = match self.has(ADDS_RECORDS) {
            // At least one, because earlier writes may bring entries, and a write without growth is not checked.
            true => DELIVERY_BYTES * self.deliveries(db, false).max(1) as usize,
            false => 0,
        };
        let growth = |key: &Bytes| db.consumer_growth(key, &self.group, &self.consumer);
        let reach = self.count.saturating_mul(self.keys.len() as u64);
        Cost::names(self.keys.iter().map(growth).sum(), pending).with_reach(reach)
    }

    fn reach_in(&self, db: Db<'_>, is_first: bool) -> Option<u64> {
        Some(self.deliveries(db, !is_first))
    }

    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        // A read of pending entries always has a reply, and a name that is too long an error.
        let may_wait = self.starts.iter().all(Option::is_none) && self.group.len() <= GROUP_NAME_MAX_BYTES;
        self.timeout_ms.filter(|_| may_wait)?;
        Some(Arc::new(self.clone()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        check_name(&self.consumer)?;
        let level = db.read().store().level();
        if rules::reserves_returned_consumer(level) && self.consumer == RETURNED {
            return Err(err(
                "this consumer name is reserved for entries that return to their group",
            ));
        }
        let (read, mut found) = (db.read(), Vec::new());
        // With whether clients must notice the change.
        let mut groups: BTreeMap<&Bytes, (Group, bool)> = BTreeMap::new();
        let is_always_write = !rules::hides_empty_group_reads(level);
        let mut run = Delivering {
            op: self,
            db: read,
            now_ms: read.time_ms(),
            budget,
            has_entry: false,
            is_full: false,
        };
        for (key, start) in self.keys.iter().zip(&self.starts) {
            let (stream, group) = self.find(read, key)?;
            run.budget.lookups(4)?;
            let (group, is_write) = groups
                .entry(key)
                .or_insert_with(|| (group.clone(), is_always_write));
            group.put_consumer(&self.consumer, run.now_ms, None);
            let entries = match start {
                Some(after) => run.history(key, stream, group, *after)?,
                None => run.new_entries(key, stream, group)?,
            };
            *is_write |= !entries.is_empty();
            if start.is_some() || !entries.is_empty() {
                found.push((run.budget.value(key)?, Reply::List(entries)));
            }
        }
        for key in &self.keys {
            match groups.remove(key) {
                Some((group, true)) => db.store_group(key, &self.group, group),
                Some((group, false)) => db.touch_group(key, &self.group, group),
                None => {}
            }
        }
        Ok(by_key(found))
    }
}

impl Blocking for GroupRead {
    fn sources(&self) -> &[Bytes] {
        &self.keys
    }

    fn timeout_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(0)
    }

    /// Without the group, every waiter runs and gets the error.
    fn available(&self, db: Db<'_>, key: &[u8], up_to: u64) -> u64 {
        match db.group(key, &self.group) {
            Ok(Some((stream, group))) => {
                let count = |first| stream.count(first..=StreamId::MAX, to_usize(up_to));
                (db.returned_len(group) + group.last_id.next().map_or(0, count)) as u64
            }
            _ => up_to,
        }
    }

    fn consumes(&self) -> Option<Consumption> {
        Some(Consumption {
            pool: Pool::Group(self.group.clone()),
            count: self.count.min(DELIVERIES_MAX),
        })
    }

    /// A new consumer is created before it waits.
    fn runs_at_once(&self, db: Db<'_>) -> bool {
        let is_new = |key: &Bytes| match db.group(key, &self.group) {
            Ok(Some((_, group))) => group.consumer(&self.consumer).is_none(),
            _ => true,
        };
        db.store().import().is_some() || self.keys.iter().any(is_new)
    }

    fn attempt(&self, _: Option<&Bytes>) -> Statement {
        Statement::Write(self.clone().into())
    }

    /// Resets the idle time. It creates no consumer, because the leader has not checked the memory for one.
    fn on_arrival(&self, db: &mut DbMut<'_>) {
        for key in &self.keys {
            if let Ok(Some((_, group))) = db.read().group(key, &self.group)
                && group.consumer(&self.consumer).is_some()
            {
                let mut group = group.clone();
                group.put_consumer(&self.consumer, db.read().time_ms(), None);
                db.touch_group(key, &self.group, group);
            }
        }
    }

    fn can_undo(&self, db: Db<'_>, reply: Reply, _: &mut Budget) -> Result<bool, Error> {
        Ok(self.finds_entries(db, &reply))
    }

    fn undo(&self, db: &mut DbMut<'_>, reply: Reply, _: &mut Budget) -> Result<(), Error> {
        self.return_entries(db, &reply);
        Ok(())
    }
}
