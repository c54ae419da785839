//! `XCLAIM` and `XAUTOCLAIM`: transfer pending entries to another consumer.

use super::prelude::*;
use super::replies::has_capacity;
use crate::kv::types::stream::{DELIVERY_BYTES, Delivery, StreamEntry};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const STREAM_CLAIMS: &'static [Self] = &[
        spec("XCLAIM", -6, WRITE | FAST, &[Key::Update.at(1)])
            .syntax(
                "key group consumer min-idle entry-id … [IDLE ms|TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] \
                 [LASTID entry-id]",
            )
            .summary("takes over idle pending entries")
            .parser(claim),
        spec("XAUTOCLAIM", -6, WRITE | FAST, &[Key::Delete.at(1)])
            .syntax("key group consumer min-idle first [COUNT n] [JUSTID]")
            .summary("finds and takes over idle pending entries; returns a cursor, them, and deleted IDs")
            .parser(auto_claim),
    ];
}

operations! {
    writes {
        202 => V3("XCLAIM") Claim {
            key: Bytes, claimant: Claimant, ids: Vec<StreamId>, time: ClaimTime, count: Option<u64>, is_forced: bool,
            last_id: StreamId
        } in Scope::Key(key),
            KEEPS_DATA | RETURNS_VALUES | EDITS_PENDING | when(*is_forced, ADDS_RECORDS);
        203 => V3("XAUTOCLAIM") AutoClaim {
            key: Bytes, claimant: Claimant, first: StreamId, count: u64
        } in Scope::Key(key), RETURNS_VALUES | KEEPS_DATA | EDITS_PENDING | UNKNOWN_MEMORY;
    }
    reads {}
}

/// `XAUTOCLAIM` examines at most this many pending entries for each one that it may return.
const ATTEMPTS_FACTOR: u64 = 10;

/// The arguments of both commands.
#[derive(Debug)]
pub(crate) struct Claimant {
    group: Bytes,
    consumer: Bytes,
    min_idle_ms: u64,
    /// `JUSTID`: the reply has no fields, and the claim does not count as a delivery.
    wants_only_ids: bool,
}

struct_field!(Claimant: group, consumer, min_idle_ms, wants_only_ids);

/// The time that is recorded for a claimed entry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClaimTime {
    Idle(i64),
    Unix(i64),
}

enum_field!(ClaimTime, "unknown kind of delivery time"; 0 => Idle(ms), 1 => Unix(ms));

impl ClaimTime {
    /// The log time. As in Redis, a time that is negative or in the future means now.
    fn resolve(self, db: Db<'_>) -> u64 {
        let now_ms = unix_ms(db, db.time_ms());
        let idle_ms = match self {
            ClaimTime::Idle(ms) => u64::try_from(ms).ok().filter(|ms| *ms <= now_ms),
            ClaimTime::Unix(ms) => u64::try_from(ms).ok().and_then(|ms| now_ms.checked_sub(ms)),
        };
        db.time_ms().saturating_sub(idle_ms.unwrap_or(0))
    }
}

fn number(args: &Args<'_>, at: usize, what: &str) -> Result<i64, Error> {
    parse_integer(args.bytes(at))
        .ok_or_else(|| err(format!("Invalid {what} argument for {}", args.spec.name)))
}

impl Claimant {
    fn parse(args: &Args<'_>) -> Result<Claimant, Error> {
        Ok(Claimant {
            group: args.owned(2),
            consumer: args.owned(3),
            min_idle_ms: number(args, 4, "min-idle-time")?.try_into().unwrap_or(0),
            wants_only_ids: false,
        })
    }

    /// Returns the stream, its group, and a copy of the group that has the consumer.
    fn begin<'a>(&self, db: Db<'a>, key: &[u8]) -> Result<(&'a Stream, &'a Group, Group), Error> {
        let (stream, group) = db
            .group(key, &self.group)?
            .ok_or_else(|| no_group(key, &self.group, ""))?;
        check_name(&self.consumer)?;
        let mut copy = group.clone();
        copy.put_consumer(&self.consumer, db.time_ms(), None);
        Ok((stream, group, copy))
    }

    fn may_take(&self, delivery: &Delivery, now_ms: u64) -> bool {
        now_ms.saturating_sub(delivery.time_ms) >= self.min_idle_ms
    }

    fn next_count(&self, count: u64) -> u64 {
        count.saturating_add((!self.wants_only_ids).into())
    }

    fn reply(&self, entry: StreamEntry<'_>, budget: &mut Budget) -> Result<Reply, Error> {
        match self.wants_only_ids {
            true => id_reply(entry.id, budget),
            false => entry_reply(entry, budget),
        }
    }

    fn finish(&self, db: &mut DbMut<'_>, key: &[u8], mut group: Group, claimed: &[Reply]) {
        let now_ms = db.read().time_ms();
        group.put_consumer(&self.consumer, now_ms, claimed.first().map(|_| now_ms));
        db.store_group(key, &self.group, group);
    }

    fn growth(&self, db: Db<'_>, key: &[u8]) -> usize {
        db.consumer_growth(key, &self.group, &self.consumer)
    }
}

fn claim<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let mut op = Claim {
        key: args.owned(1),
        claimant: Claimant::parse(args)?,
        ids: (5..args.len()).map_while(|at| args.id(at).ok()).collect(),
        time: ClaimTime::Idle(0),
        count: None,
        is_forced: false,
        last_id: StreamId::ZERO,
    };
    let mut positions = 5 + op.ids.len()..args.len();
    while let Some(at) = positions.next() {
        let unknown = || err(format!("Unrecognized XCLAIM option '{}'", args.shown(at)));
        let mut value = || positions.next().ok_or_else(unknown);
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"FORCE" => op.is_forced = true,
            b"JUSTID" => op.claimant.wants_only_ids = true,
            b"IDLE" => op.time = ClaimTime::Idle(number(args, value()?, "IDLE option")?),
            b"TIME" => op.time = ClaimTime::Unix(number(args, value()?, "TIME option")?),
            b"RETRYCOUNT" => op.count = number(args, value()?, "RETRYCOUNT option")?.try_into().ok(),
            b"LASTID" => op.last_id = args.id(value()?)?,
            _ => return Err(unknown()),
        }
    }
    write(op)
}

fn auto_claim<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    const COUNT_MAX: i64 = i64::MAX / 16;
    let mut op = AutoClaim {
        key: args.owned(1),
        claimant: Claimant::parse(args)?,
        first: args.first_id(5)?,
        count: 100,
    };
    let mut at = 6;
    while at < args.len() {
        if args.is_option(at, "COUNT", 1) {
            let count = parse_integer(args.bytes(at + 1)).filter(|count| (1..=COUNT_MAX).contains(count));
            op.count = count.ok_or_else(|| err("COUNT must be > 0"))?.unsigned_abs();
            at += 2;
        } else if args.is(at, "JUSTID") {
            op.claimant.wants_only_ids = true;
            at += 1;
        } else {
            return Err(args.syntax(at));
        }
    }
    write(op)
}

impl WriteOp for Claim {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let created = if self.is_forced { self.ids.len() } else { 0 };
        Cost::names(self.claimant.growth(db, &self.key), created * DELIVERY_BYTES)
            .with_reach(self.ids.len() as u64)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (claimant, read, mut claimed) = (&self.claimant, db.read(), Vec::new());
        let (stream, _, mut group) = claimant.begin(read, &self.key)?;
        budget.lookups(4 + 3 * self.ids.len())?;
        group.last_id = group.last_id.max(self.last_id);
        for &id in &self.ids {
            let Some(entry) = stream.get(id) else {
                group.acknowledge(id);
                continue;
            };
            let count = match group.delivery(id) {
                Some(delivery) if claimant.may_take(delivery, read.time_ms()) => delivery.count,
                None if self.is_forced => 1,
                _ => continue,
            };
            let count = self.count.unwrap_or(claimant.next_count(count));
            group.assign(id, &claimant.consumer, self.time.resolve(read), count);
            claimed.push(claimant.reply(entry, budget)?);
        }
        claimant.finish(db, &self.key, group, &claimed);
        Ok(Reply::List(claimed))
    }
}

impl WriteOp for AutoClaim {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::names(self.claimant.growth(db, &self.key), 0)
            .with_reach(self.count.saturating_mul(ATTEMPTS_FACTOR))
    }

    fn reach_in(&self, db: Db<'_>, is_first: bool) -> Option<u64> {
        let found = db.group(&self.key, &self.claimant.group).ok().flatten();
        is_first.then(|| found.map_or(0, |(_, group)| group.pending_len() as u64))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (claimant, read) = (&self.claimant, db.read());
        let (stream, old, mut group) = claimant.begin(read, &self.key)?;
        budget.lookups(4)?;
        let (mut claimed, mut deleted, mut cursor) = (Vec::new(), Vec::new(), StreamId::ZERO);
        for (attempt, (id, delivery)) in (0..).zip(old.pending(self.first..=StreamId::MAX)) {
            let (entry, returned) = (stream.get(id), (claimed.len() + deleted.len()) as u64);
            let takes_entry = entry.filter(|_| claimant.may_take(delivery, read.time_ms()));
            let fields = takes_entry.filter(|_| !claimant.wants_only_ids);
            let is_full = returned == self.count || returned > 0 && !has_capacity(fields, &[], budget);
            if is_full || attempt == self.count.saturating_mul(ATTEMPTS_FACTOR) {
                cursor = id;
                break;
            }
            budget.lookups(2)?;
            if let Some(entry) = takes_entry {
                group.assign(
                    id,
                    &claimant.consumer,
                    read.time_ms(),
                    claimant.next_count(delivery.count),
                );
                claimed.push(claimant.reply(entry, budget)?);
            } else if entry.is_none() {
                group.acknowledge(id);
                deleted.push(id_reply(id, budget)?);
            }
        }
        let cursor = id_reply(cursor, budget)?;
        claimant.finish(db, &self.key, group, &claimed);
        Ok(Reply::List(vec![
            cursor,
            Reply::List(claimed),
            Reply::List(deleted),
        ]))
    }
}
