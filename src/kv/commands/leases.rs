//! `LEASE` and its subcommands. See `kv::lease` for the life cycle of a lease.

use std::num::NonZeroU64;

use super::prelude::*;

use crate::base::slot::key_slot;
use crate::kv::state::lease::{self, find, no_lease};
use crate::kv::state::ownership::Access;
use crate::kv::state::quota::Resource;
use crate::kv::state::shard::id_slot;
use crate::kv::{LEASES_MAX, LIFE_MAX_MS, Store};

/// The maximum number of rows in a reply to `LEASE LIST` or `SESSION LIST`.
const LIST_MAX: u64 = 10_000;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const LEASES: &'static [Self] = &[spec("LEASE", -2, WRITE, &[])
        .syntax("GRANT|KEEPALIVE|REVOKE|INFO|LIST|HELP")
        .summary(
            "manages leases: keys set with LEASE id are deleted together when the lease expires; see \
                 HELP LEASE",
        )
        .subcommands(Self::LEASE_SUBCOMMANDS)];

    const LEASE_SUBCOMMANDS: &'static [Self] = &[
        spec("GRANT", -3, NO_SCRIPT, &[])
            .syntax("ms [KEY key]")
            .summary(
                "creates a lease with this TTL; returns its id. The id is not a fencing token: use the lock key's \
                 revision, read with REV in the transaction that takes the lock. On a shard, KEY chooses its slot",
            )
            .parser(parse_grant),
        subcommand("KEEPALIVE", 3)
            .syntax("id")
            .summary("renews the lease; returns its TTL in milliseconds")
            .parser(|args| lease_id(args, 2).and_then(|id| write(RenewLease { id }))),
        subcommand("REVOKE", 3)
            .syntax("id")
            .summary("revokes the lease; returns the number of keys deleted with it")
            .parser(|args| lease_id(args, 2).and_then(|id| write(RevokeLease { id }))),
        subcommand("INFO", 3)
            .syntax("id")
            .summary("returns the lease's granted and remaining TTL in milliseconds, and its keys")
            .parser(|args| lease_id(args, 2).and_then(|id| read(Lease { id }))),
        subcommand("LIST", -2)
            .syntax("[AFTER id] [LIMIT n]")
            .summary(
                "returns up to 10000 leases that you may revoke: id, owner, TTL and remaining time in ms, number \
                 of keys",
            )
            .parser(|args| id_range(args).and_then(|range| read(ListLeases { range }))),
        Self::HELP,
    ];
}

operations! {
    writes {
        40 => BASE("LEASE GRANT") GrantLease { ttl_ms: u64 } in Scope::Owned(Access::Create);
        41 => BASE("LEASE KEEPALIVE") RenewLease { id: u64 }
            in Scope::Owned(Access::UseLease(*id)), ADDS_NO_DATA | NEEDS_SYNC;
        42 => BASE("LEASE REVOKE") RevokeLease { id: u64 } in Scope::Owned(Access::ControlLease(*id)), ONLY_REMOVES;
        43 => BASE("# restarts the TTLs of all leases") RenewLeases {} in Scope::Internal, NO_DEDUP;
        218 => V4("LEASE GRANT with KEY") GrantLeaseIn { ttl_ms: u64, slot: u64 } in Scope::Owned(Access::Create);
    }
    reads {
        11 => BASE("LEASE INFO") Lease { id: u64 } in Scope::Owned(Access::ControlLease(*id)), UNMETERED;
        13 => V2("LEASE LIST") ListLeases { range: IdRange } in Scope::Listing, UNMETERED;
    }
}

fn parse_grant<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    if args.len() == 5 && args.is(3, "KEY") {
        return write(GrantLeaseIn {
            ttl_ms: parse_ttl(args, 2)?,
            slot: key_slot(args.bytes(4)).into(),
        });
    }
    args.expect_len(3)?;
    write(GrantLease {
        ttl_ms: parse_ttl(args, 2)?,
    })
}

pub(super) fn lease_id(args: &Args<'_>, at: usize) -> Result<u64, Error> {
    args.positive(at, "a lease id must be a number returned by LEASE GRANT")
}

/// Parses the TTL of a lease or a session, in milliseconds.
pub(super) fn parse_ttl(args: &Args<'_>, at: usize) -> Result<u64, Error> {
    let message = format!("the TTL must be 1 to {LIFE_MAX_MS} milliseconds");
    args.integer_in(at, 1..=LIFE_MAX_MS, message)
}

pub(super) fn ttl_error(ttl_ms: u64) -> Option<Reply> {
    let text = || format!("leases and sessions live for 1 to {LIFE_MAX_MS} ms; nothing was done");
    (!(1..=LIFE_MAX_MS).contains(&ttl_ms)).then(|| Reply::error(Code::Err, text()))
}

impl WriteOp for GrantLease {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        // Leases have their own limit and do not count towards `max_memory`.
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, user: &User) -> Result<Reply, Error> {
        if db.read().store().shard().is_some() {
            return Err(err(
                "on a shard, a lease belongs to the slot of a key: use LEASE GRANT ms KEY key",
            ));
        }
        grant(db.store_mut(), self.ttl_ms, None, user)
    }

    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        ttl_error(self.ttl_ms)
    }

    fn describe(&self, line: &mut Line) {
        line.word("LEASE GRANT").word(self.ttl_ms);
    }
}

impl WriteOp for GrantLeaseIn {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, user: &User) -> Result<Reply, Error> {
        grant(db.store_mut(), self.ttl_ms, Some(id_slot(self.slot)), user)
    }

    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        ttl_error(self.ttl_ms)
    }

    fn describe(&self, line: &mut Line) {
        line.word("LEASE GRANT")
            .word(self.ttl_ms)
            .word("# in slot")
            .word(self.slot);
    }
}

fn grant(store: &mut Store, ttl_ms: u64, slot: Option<u16>, user: &User) -> Result<Reply, Error> {
    if store.leases.len() >= LEASES_MAX {
        let text = format!("there are {LEASES_MAX} leases, the most there may be; nothing was done");
        return Err(Error::new(Code::Busy, text));
    }
    if let Some(error) = Resource::Leases.quota_error(store.leases.ledger(), user, user) {
        return Err(error);
    }
    let id = store.new_id(slot);
    // Entries count from 1.
    if let Some(id) = NonZeroU64::new(id) {
        let owner = store.leases.ledger().intern(user);
        store
            .leases
            .put(id, lease::Lease::new(store.time_ms, ttl_ms, owner));
    }
    Ok(integer(id))
}

impl WriteOp for RenewLease {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let id = self.id;
        let Some((id, lease)) = find(&store.leases, id) else {
            return Err(no_lease(id));
        };
        let ttl_ms = lease.ttl_ms;
        let renewed = lease.renewed(store.time_ms);
        store.leases.update(&id, |lease| *lease = renewed);
        Ok(integer(ttl_ms))
    }

    fn describe(&self, line: &mut Line) {
        line.word("LEASE KEEPALIVE").word(self.id);
    }
}

impl WriteOp for RenewLeases {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let renewed = |(id, lease): (&NonZeroU64, &lease::Lease)| (*id, lease.renewed(store.time_ms));
        store.leases = store.leases.map().iter().map(renewed).collect();
        Ok(integer(store.leases.len()))
    }
}

impl WriteOp for RevokeLease {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let id = self.id;
        match find(&store.leases, id) {
            Some((id, _)) => Ok(integer(store.end_lease(id, false))),
            None => Err(no_lease(id)),
        }
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        find(&db.store().leases, self.id).is_some()
    }

    fn describe(&self, line: &mut Line) {
        line.word("LEASE REVOKE").word(self.id);
    }
}

impl ReadOp for Lease {
    fn run(&self, db: Db<'_>, _: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        let store = db.store();
        let id = self.id;
        let name = |name: &'static str| Reply::Value(name.into());
        let Some((id, lease)) = find(&store.leases, id) else {
            return Err(no_lease(id));
        };
        let live = db.leased(id).filter(|key| db.get(key).is_some());
        let names = live.map(|key| Reply::Value(Bytes::copy_from_slice(key)));
        Ok(Reply::List(vec![
            name("ttl"),
            integer(lease.ttl_ms),
            name("remaining"),
            integer(lease.deadline_ms.saturating_sub(caller.now_ms)),
            name("keys"),
            Reply::List(names.collect()),
        ]))
    }

    fn describe(&self, line: &mut Line) {
        line.word("LEASE INFO").word(self.id);
    }
}

impl ReadOp for ListLeases {
    fn run(&self, db: Db<'_>, _: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        let store = db.store();
        let leases = store.leases.map().iter_from(&self.range.first());
        let visible = leases.filter(|(_, lease)| caller.user.controls(&lease.owner));
        Ok(self.range.reply(visible.map(|(id, lease)| {
            let remaining_ms = lease.deadline_ms.saturating_sub(caller.now_ms);
            let keys = store.leased_len(*id) as u64;
            (id.get(), &lease.owner, [lease.ttl_ms, remaining_ms, keys])
        })))
    }
}

/// One page of a list that is ordered by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdRange {
    pub(crate) after: u64,
    pub(crate) limit: u64,
}

/// Parses the options of `LEASE LIST` and `SESSION LIST`.
pub(super) fn id_range(args: &Args<'_>) -> Result<IdRange, Error> {
    let mut range = IdRange {
        after: 0,
        limit: LIST_MAX,
    };
    for at in (2..args.len()).step_by(2) {
        if args.is_option(at, "AFTER", 1) {
            range.after = args.integer_in(at + 1, .., "AFTER must not be negative")?;
        } else if args.is_option(at, "LIMIT", 1) {
            range.limit = args.limit(at + 1, LIST_MAX)?;
        } else {
            let name = args.spec.name;
            return Err(err(format!(
                "syntax error: usage: {name} LIST [AFTER id] [LIMIT n]"
            )));
        }
    }
    Ok(range)
}

impl IdRange {
    pub(super) fn first(self) -> NonZeroU64 {
        NonZeroU64::MIN.saturating_add(self.after)
    }

    /// Builds the page from rows of id, owner and further numbers.
    pub(super) fn reply<'a>(self, rows: impl Iterator<Item = (u64, &'a User, [u64; 3])>) -> Reply {
        let rows = rows.map(|(id, owner, numbers)| {
            let owner = owner.name().map(|name| Reply::Value(name.to_owned().into()));
            let head = [integer(id), owner.unwrap_or(Reply::Nil)];
            Reply::List(head.into_iter().chain(numbers.map(integer)).collect())
        });
        Reply::List(rows.take(self.limit.min(LIST_MAX) as usize).collect())
    }
}

struct_field!(IdRange: after, limit);
