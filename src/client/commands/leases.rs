//! LEASE: keys that go together, unless somebody keeps them alive.

use crate::kv::{Command, Error, IdRange, LIFE_MAX_MS, LIST_MAX, Query, Read};

use super::{Action, Args, Flag, Keys, Row, Under, err};

pub(super) const ROWS: &[Row] = &[Row {
    name: "LEASE",
    arity: -2,
    flags: &[Flag::Write],
    keys: Keys::NONE,
    parse: lease,
    syntax: "GRANT|KEEPALIVE|REVOKE|INFO|LIST|HELP",
    summary: "manages leases: keys set with LEASE id are deleted together when the lease expires; see HELP LEASE",
}];

/// The commands under LEASE.
pub(super) const UNDER: &[Under] = &[
    Under(
        "GRANT",
        "ms",
        "creates a lease with this TTL; returns its id. The id is not a fencing token: use the lock key's \
         revision, read with REV in the transaction that takes the lock",
    ),
    Under(
        "KEEPALIVE",
        "id",
        "renews the lease; returns its TTL in milliseconds",
    ),
    Under(
        "REVOKE",
        "id",
        "revokes the lease; returns the number of keys deleted with it",
    ),
    Under(
        "INFO",
        "id",
        "returns the lease's granted and remaining TTL in milliseconds, and its keys",
    ),
    Under(
        "LIST",
        "[AFTER id] [LIMIT n]",
        "returns up to 10000 leases that you may revoke: id, owner, TTL and remaining time in ms, number of keys",
    ),
    Under("HELP", "", "lists the subcommands"),
];

fn lease(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"GRANT" => {
            args.expect_len(3)?;
            let ttl_ms = life(args, 2)?;
            Ok(Action::write(Command::GrantLease { ttl_ms }))
        }
        b"KEEPALIVE" => Ok(Action::write(Command::RenewLease { id: only_id(args)? })),
        b"REVOKE" => Ok(Action::write(Command::RevokeLease { id: only_id(args)? })),
        b"INFO" => Ok(Action::query(Query::Lease(only_id(args)?))),
        b"LIST" => Ok(Action::Read(Read::Leases(id_range(args)?))),
        _ => Err(args.unknown_under()),
    }
}

/// How long something is to live, in milliseconds.
pub(super) fn life(args: &Args<'_>, at: usize) -> Result<u64, Error> {
    match u64::try_from(args.integer(at)?) {
        Ok(ms) if (1..=LIFE_MAX_MS).contains(&ms) => Ok(ms),
        _ => Err(err(format!("the TTL must be 1 to {LIFE_MAX_MS} milliseconds"))),
    }
}

/// The options of `LEASE LIST` and `SESSION LIST`.
pub(super) fn id_range(args: &Args<'_>) -> Result<IdRange, Error> {
    let mut range = IdRange {
        after: 0,
        limit: LIST_MAX,
    };
    for at in (2..args.len()).step_by(2) {
        let has_value = at + 1 < args.len();
        if has_value && args.is(at, "AFTER") {
            let after = args.integer(at + 1)?.try_into();
            range.after = after.map_err(|_| err("AFTER must not be negative"))?;
        } else if has_value && args.is(at, "LIMIT") {
            range.limit = args.limit(at + 1, LIST_MAX)?;
        } else {
            let name = args.row.name;
            return Err(err(format!(
                "syntax error: usage: {name} LIST [AFTER id] [LIMIT n]"
            )));
        }
    }
    Ok(range)
}

/// The lease's number at this word.
pub(super) fn lease_id(args: &Args<'_>, at: usize) -> Result<u64, Error> {
    match u64::try_from(args.integer(at)?) {
        Ok(id) if id > 0 => Ok(id),
        _ => Err(err("a lease id must be a number returned by LEASE GRANT")),
    }
}

/// The number of a lease, and no word after it.
fn only_id(args: &Args<'_>) -> Result<u64, Error> {
    args.expect_len(3)?;
    lease_id(args, 2)
}
