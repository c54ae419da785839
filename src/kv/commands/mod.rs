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
mod bitmaps;
mod blocking;
mod collections;
pub(super) mod database;
pub(crate) mod flag;
pub(super) mod functions;
pub(super) mod generic;
mod hash_expiry;
mod hashes;
mod hyperloglogs;
mod import;
pub(super) mod key_spec;
pub(super) mod leases;
pub(super) mod lists;
mod permissions;
mod prelude;
pub(super) mod pubsub;
pub(super) mod redelivery;
pub(super) mod scripts;
pub(super) mod sessions;
mod sets;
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

/// Builds the decoder tables from the `operations!` of these families.
macro_rules! decoders {
    ($($($family:ident)::+,)*) => {
        /// The decoder of each write, by log tag.
        pub(super) const WRITES: [Option<Decoder<Mutation>>; 256] =
            with_tags([None; 256], &[$($($family)::+::WRITES),*]);

        /// The decoder of each read, by its tag as a step of a transaction.
        pub(super) static READS: [Option<Decoder<Read>>; 256] =
            with_tags([None; 256], &[$($($family)::+::READS),*]);
    };
}

decoders! {
    hashes,
    hash_expiry,
    generic::listings,
    lists::elements,
    lists,
    blocking,
    sets,
    generic::sort,
    sorted_sets::algebra,
    sorted_sets::ranges,
    sorted_sets,
    collections::tables,
    streams::claims,
    streams::deletion,
    streams::delivery,
    streams::entries,
    streams::groups,
    streams::info,
    streams::pending,
    streams::reading,
    streams::restoring,
    strings::counters,
    strings::conditional,
    strings::lcs,
    bitmaps,
    bitmaps::combine,
    bitmaps::fields,
    hyperloglogs,
    sorted_sets::geo,
    sorted_sets::geo::search,
    database,
    generic::deletion,
    generic::describe,
    generic::expiry,
    generic::keys,
    generic::serialization,
    leases,
    pubsub,
    redelivery,
    scripts,
    functions,
    sessions,
    import,
    users,
    waiters,
    strings,
    generic::metadata,
}

/// Returns the commands that the state machine can run by name, in the order of `HELP`.
pub(crate) fn specs<A: Parsed>() -> impl Iterator<Item = CommandSpec<A>> {
    let families = [
        ("string", CommandSpec::<A>::STRINGS),
        ("string", CommandSpec::COUNTERS),
        ("string", CommandSpec::DELETION),
        ("string", CommandSpec::CONDITIONAL),
        ("string", CommandSpec::LCS),
        ("generic", CommandSpec::METADATA),
        ("generic", CommandSpec::EXPIRY),
        ("generic", CommandSpec::KEYS),
        ("generic", CommandSpec::SERIALIZATION),
        ("generic", CommandSpec::RANDOM_KEY),
        ("generic", CommandSpec::LEASES),
        ("generic", CommandSpec::SESSIONS),
        ("generic", CommandSpec::KEY_LISTINGS),
        ("generic", CommandSpec::DATABASE),
        ("generic", CommandSpec::IMPORT),
        ("hash", CommandSpec::HASHES),
        ("hash", CommandSpec::HASH_EXPIRY),
        ("sorted-set", CommandSpec::SORTED_SETS),
        ("sorted-set", CommandSpec::SORTED_RANGES),
        ("sorted-set", CommandSpec::SORTED_ALGEBRA),
        ("sorted-set", CommandSpec::BLOCKING_SORTED_SETS),
        ("list", CommandSpec::LISTS),
        ("list", CommandSpec::LIST_ELEMENTS),
        ("list", CommandSpec::BLOCKING_LISTS),
        ("set", CommandSpec::SETS),
        ("stream", CommandSpec::STREAM_ENTRIES),
        ("stream", CommandSpec::STREAM_READS),
        ("stream", CommandSpec::STREAM_GROUPS),
        ("stream", CommandSpec::STREAM_DELIVERY),
        ("stream", CommandSpec::STREAM_DELETION),
        ("stream", CommandSpec::STREAM_PENDING),
        ("stream", CommandSpec::STREAM_CLAIMS),
        ("stream", CommandSpec::STREAM_INFO),
        ("stream", CommandSpec::STREAM_RESTORING),
        ("generic", CommandSpec::SORT),
        ("bitmap", CommandSpec::BIT_FIELDS),
        ("bitmap", CommandSpec::BITMAPS),
        ("bitmap", CommandSpec::BIT_OPERATIONS),
        ("hyperloglog", CommandSpec::HYPERLOGLOGS),
        ("geo", CommandSpec::GEO),
        ("geo", CommandSpec::GEO_SEARCHES),
        ("scripting", CommandSpec::SCRIPTS),
        ("scripting", CommandSpec::FUNCTIONS),
        ("pubsub", CommandSpec::PUBSUB),
    ];
    families
        .into_iter()
        .flat_map(|(group, specs)| specs.iter().map(move |spec| spec.in_group(group)))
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
    fn parsing_by_name_checks_the_name_the_arity_and_the_keys() {
        assert_eq!(parse("QUIT"), None);
        let error = |line: &str| parse(line).unwrap().unwrap_err().text;
        assert!(error("GET").starts_with("wrong number of arguments"));
        assert!(error(&format!("GET {}", "k".repeat(4097))).starts_with("a key can have at most"));
    }
}
