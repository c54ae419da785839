//! The commands that read or change the state, one file per family.
//!
//! A family's file holds everything about its commands. To add one, add to that file:
//!
//! 1. A [`CommandSpec`]: name, arity, flags, keys, help and parser. Several commands may parse to one operation.
//! 2. A line in `operations!`: an unused log tag, an unreleased feature level, the fields, the scope that ACLs
//!    check, and any flags. The log encoding follows from the fields.
//! 3. An implementation of `WriteOp` (`cost` and `run`) or `ReadOp`.
//!
//! `HELP`, `COMMAND`, `MULTI`, `ONCE`, `SEQ`, scripts, forwarding, ACLs, `max_memory` and feature gating then need
//! no change.
//! `DELPREFIX` in `generic::keys` is an example of a write, and `LEASE LIST` in `leases` of a read.

pub(super) mod args;
pub(super) mod backup;
mod bitmaps;
mod blocking;
pub(super) mod cache;
pub(super) mod collections;
pub(super) mod database;
pub(super) mod delivery;
pub(crate) mod flag;
pub(super) mod functions;
pub(super) mod generic;
pub(super) mod hash_expiry;
mod hashes;
mod hyperloglogs;
pub(super) mod import;
pub(super) mod key_spec;
pub(super) mod leases;
pub(super) mod legacy;
pub(super) mod lists;
pub(super) mod offers;
mod permissions;
mod prelude;
pub(super) mod pubsub;
pub(super) mod redelivery;
pub(super) mod returns;
pub(super) mod routing;
pub(super) mod scripts;
pub(super) mod serving;
pub(super) mod sessions;
mod sets;
pub(super) mod shard;
mod sorted_sets;
pub(super) mod spec;
pub(super) mod streams;
pub(super) mod strings;
pub(super) mod users;
pub(super) mod waiters;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::kv::ops::Decoder;
use crate::kv::{Argv, CommandSpec, Error, Mutation, Parsed, Read, Statement};

pub(crate) use generic::listings::{KeyListing, RangeRead, ScanStep};

/// Registers the families. A row gives Redis's group, a list of commands, and the module whose `operations!` they use
/// unless an earlier row has named it. The modules after the rows have operations but no commands of their own.
macro_rules! families {
    ($($group:literal: $specs:ident $(in $($family:ident)::+)?,)* ; $($($other:ident)::+),*) => {
        /// The decoder of each write, by log tag.
        pub(super) const WRITES: [Option<Decoder<Mutation>>; 256] =
            with_tags([None; 256], &[$($($($family)::+::WRITES,)?)* $($($other)::+::WRITES),*]);

        /// The decoder of each read, by its tag as a step of a transaction.
        pub(super) static READS: [Option<Decoder<Read>>; 256] =
            with_tags([None; 256], &[$($($($family)::+::READS,)?)* $($($other)::+::READS),*]);

        /// Returns the commands that the state machine can run by name, in the order of `HELP`.
        pub(crate) fn specs<A: Parsed>() -> impl Iterator<Item = CommandSpec<A>> {
            [$(($group, CommandSpec::<A>::$specs)),*]
                .into_iter()
                .flat_map(|(group, specs)| specs.iter().map(move |spec| spec.in_group(group)))
        }
    };
}

families! {
    "string": STRINGS in strings,
    "string": COUNTERS in strings::counters,
    "string": DELETION in generic::deletion,
    "string": CONDITIONAL in strings::conditional,
    "string": LCS in strings::lcs,
    "generic": METADATA in generic::metadata,
    "generic": EXPIRY in generic::expiry,
    "generic": KEYS in generic::keys,
    "generic": SERIALIZATION in generic::serialization,
    "generic": RANDOM_KEY in generic::listings,
    "generic": LEASES in leases,
    "generic": SESSIONS in sessions,
    "generic": KEY_LISTINGS,
    "generic": DATABASE in database,
    "generic": IMPORT in import,
    "hash": HASHES in hashes,
    "hash": HASH_EXPIRY in hash_expiry,
    "sorted-set": SORTED_SETS in sorted_sets,
    "sorted-set": SORTED_RANGES in sorted_sets::ranges,
    "sorted-set": SORTED_ALGEBRA in sorted_sets::algebra,
    "sorted-set": BLOCKING_SORTED_SETS in blocking,
    "list": LISTS in lists,
    "list": LIST_ELEMENTS in lists::elements,
    "list": BLOCKING_LISTS,
    "set": SETS in sets,
    "stream": STREAM_ENTRIES in streams::entries,
    "stream": STREAM_READS in streams::reading,
    "stream": STREAM_GROUPS in streams::groups,
    "stream": STREAM_DELIVERY in streams::delivery,
    "stream": STREAM_DELETION in streams::deletion,
    "stream": STREAM_PENDING in streams::pending,
    "stream": STREAM_CLAIMS in streams::claims,
    "stream": STREAM_INFO in streams::info,
    "stream": STREAM_RESTORING in streams::restoring,
    "generic": SORT in generic::sort,
    "bitmap": BIT_FIELDS in bitmaps::fields,
    "bitmap": BITMAPS in bitmaps,
    "bitmap": BIT_OPERATIONS in bitmaps::combine,
    "hyperloglog": HYPERLOGLOGS in hyperloglogs,
    "geo": GEO in sorted_sets::geo,
    "geo": GEO_SEARCHES in sorted_sets::geo::search,
    "scripting": SCRIPTS in scripts,
    "scripting": FUNCTIONS in functions,
    "pubsub": PUBSUB in pubsub,
    ; backup, cache, collections::tables, delivery, generic::describe, legacy::offers, legacy::reservations,
      offers, redelivery, returns, shard, users, waiters
}

impl Statement {
    /// Parses a command from its name and arguments. Returns `None` if the state machine has no such command.
    pub(crate) fn parse(argv: &Argv) -> Option<Result<Statement, Error>> {
        Some(Statement::spec(argv)?.parse(argv))
    }

    /// Looks up the command of a request, ignoring case.
    pub(crate) fn spec(argv: &Argv) -> Option<&'static CommandSpec<Statement>> {
        static BY_NAME: LazyLock<BTreeMap<Option<Name>, CommandSpec<Statement>>> = LazyLock::new(|| {
            specs()
                .map(|spec| (packed_name(spec.name.as_bytes()), spec))
                .collect()
        });
        BY_NAME.get(&packed_name(argv.get(0)?))
    }
}

/// A command's name in upper case and its length, in a form that needs no allocation and compares quickly.
type Name = (u128, u128, usize);

/// Returns `None` if no command has so long a name.
fn packed_name(name: &[u8]) -> Option<Name> {
    let mut halves = [[0; 16]; 2];
    halves
        .as_flattened_mut()
        .get_mut(..name.len())?
        .copy_from_slice(name);
    halves.as_flattened_mut().make_ascii_uppercase();
    let [first, second] = halves.map(u128::from_le_bytes);
    Some((first, second, name.len()))
}

/// Adds decoders to a table.
#[expect(clippy::indexing_slicing, reason = "evaluated at compile time")]
pub(super) const fn with_tags<T>(
    mut table: [Option<Decoder<T>>; 256],
    mut families: &[&[(u8, Decoder<T>)]],
) -> [Option<Decoder<T>>; 256] {
    while let [mut family, ref others @ ..] = *families {
        while let [(tag, decoder), ref rest @ ..] = *family {
            assert!(
                tag != 0 && table[tag as usize].is_none(),
                "log tag already in use"
            );
            table[tag as usize] = Some(decoder);
            family = rest;
        }
        families = others;
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::DbIndex;
    use bytes::Bytes;

    use crate::kv::{LogEntry, Reply, Store, Write};

    fn parse(line: &str) -> Option<Result<Statement, Error>> {
        Statement::parse(
            &line
                .split(' ')
                .map(|argument| Bytes::from(argument.to_owned()))
                .collect(),
        )
    }

    #[test]
    fn a_transaction_runs_commands_by_name_and_arguments() {
        let (steps, expected) = [
            ("set a hello", Reply::Ok),
            ("SETRANGE a 1 ipp", Reply::Integer(5)),
            ("RENAME a b", Reply::Ok),
            ("GET b", Reply::Value("hippo".into())),
            ("INCRBY n 7", Reply::Integer(7)),
            ("PEXPIRE n 50", Reply::Integer(1)),
            ("PTTL n", Reply::Integer(50)),
            ("DELPREFIX b", Reply::Integer(1)),
            ("LEASE LIST", Reply::List(vec![])),
            ("DBSIZE", Reply::Integer(1)),
        ]
        .into_iter()
        .map(|(line, reply)| (parse(line).unwrap().unwrap(), reply))
        .unzip();
        let watched = vec![];
        let write = Write::new(Mutation::Transaction { watched, steps }, None);
        let mut store = Store::at_latest_level();
        let growth = write.mutation().growth(store.db(DbIndex::ZERO), true);
        assert_eq!(
            store.replay(1, LogEntry::Write(write).encode(1000)),
            Ok(Reply::List(expected))
        );
        assert!(growth >= store.bytes());
    }

    #[test]
    fn parsing_by_name_checks_the_name_and_the_arity() {
        assert_eq!(parse("QUIT"), None);
        let error = |line: &str| parse(line).unwrap().unwrap_err().text;
        assert!(error("GET").starts_with("wrong number of arguments"));
    }
}
