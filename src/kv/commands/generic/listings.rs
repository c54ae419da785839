//! Commands that list keys: `KEYS`, `SCAN`, `RANDOMKEY`, `RANGE` and `PREFIX`.
//!
//! A connection streams their replies from a view. The first three can also be steps of a transaction or script, and
//! then run here.
//!
//! The state machine keeps no cursors, so the leader serves `SCAN` in a script, and a connection queues it as a script.
//! `legacy::scan` has the `SCAN` that earlier releases logged.

use crate::base::glob::Glob;
use crate::kv::commands::collections::arguments::INVALID_COUNT;
use crate::kv::commands::collections::prelude::*;
use crate::kv::legacy::rules;
use crate::kv::{KEY_MAX_BYTES, Scan, ScriptRequest, Sha, Statement, ValueType, prefix_end};

/// `RANDOMKEY` picks among this many keys at the start of the keyspace, because the tree cannot seek by rank.
const CANDIDATES_MAX: usize = 16 << 10;

/// The price of compiling a byte of a pattern, or of comparing it with a byte of a key.
const MATCH_BYTES: usize = 4;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const RANDOM_KEY: &'static [Self] = &[spec("RANDOMKEY", 1, READ, &[])
        .routed(Fanout::AllShards, Aggregation::Special)
        .summary("returns a random key, or _ if there is none")
        .parser(|_| Ok(KeyListing::Random.into()))];

    pub(in crate::kv::commands) const KEY_LISTINGS: &'static [Self] = &[
        spec("SCAN", -2, READ | WHOLE_KEYSPACE, &[])
            .routed(Fanout::Special, Aggregation::Special)
            .syntax("cursor [MATCH pattern] [COUNT n] [TYPE type]")
            .summary(
                "returns the next cursor and a batch of keys; a scan starts and ends at 0; a cursor \
                 works on any node",
            )
            .parser(|args| Ok(KeyListing::Scan(ScanStep::parse(args)?).into())),
        spec("KEYS", 2, READ | DANGEROUS | WHOLE_KEYSPACE, &[])
            .routed(Fanout::AllShards, Aggregation::Concatenate)
            .syntax("pattern")
            .summary("returns all matching keys in byte order; pattern syntax: * ? [a-z] \\")
            .parser(|args| Ok(KeyListing::Matching(args.owned(1)).into())),
    ];
}

/// These have no operation in the log, so only a caller that can stream a range lists them in its table.
impl<A: From<RangeRead> + 'static> CommandSpec<A> {
    pub(crate) const RANGES: &'static [Self] = &[
        spec("RANGE", -3, READ, &[])
            .syntax("from to [LIMIT n] [KEYS]")
            .summary(
                "returns key, value, key, value … in byte order for from ≤ key < to; KEYS returns only the keys",
            )
            .parser(|args| RangeRead::parse(args, Some(args.owned(2)), 3).map(A::from)),
        spec("PREFIX", -2, READ, &[])
            .syntax("p [LIMIT n] [KEYS]")
            .summary("like RANGE, for all keys that start with p")
            .parser(|args| RangeRead::parse(args, prefix_end(args.bytes(1)), 2).map(A::from)),
    ];
}

operations! {
    writes {}
    reads {
        75 => V2("KEYS or SCAN in a transaction") ListKeys {
            prefix: Bytes, pattern: Bytes, type_name: Option<Bytes>, has_cursor: bool
        } in if prefix.is_empty() { Scope::AllKeys } else { Scope::Prefix(prefix) };
        76 => V2("RANDOMKEY in a transaction") PickKey {} in Scope::AllKeys;
    }
}

/// A parsed `KEYS`, `SCAN` or `RANDOMKEY`, which the caller either streams or runs as a [`Read`].
#[derive(Debug)]
pub(crate) enum KeyListing {
    Matching(Bytes),
    Scan(ScanStep),
    Random,
}

impl From<KeyListing> for Statement {
    fn from(listing: KeyListing) -> Statement {
        Statement::Read(match listing {
            KeyListing::Matching(pattern) => ListKeys::matching(pattern).into(),
            KeyListing::Scan(step) => ListKeys::from(step).into(),
            KeyListing::Random => PickKey {}.into(),
        })
    }
}

/// A range read and the form of its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RangeRead {
    /// The range. Its limit counts matching keys.
    pub(crate) scan: Scan,
    /// Only keys that match this pattern.
    pub(crate) pattern: Option<Bytes>,
    /// Whether each key's value follows it.
    pub(crate) values: bool,
    /// Only keys of this type.
    pub(crate) kind: Option<ValueType>,
}

impl RangeRead {
    /// All keys that match a pattern, without their values.
    pub(crate) fn matching(pattern: Bytes) -> RangeRead {
        let from = Bytes::from(Glob::new(&pattern).prefix());
        let to = prefix_end(&from);
        RangeRead {
            scan: Scan::new(from, to),
            pattern: Some(pattern),
            values: false,
            kind: None,
        }
    }

    /// Parses a range that starts at the first argument and has its options from `at` on.
    fn parse(args: &Args<'_>, to: Option<Bytes>, mut at: usize) -> Result<RangeRead, Error> {
        let (mut scan, mut values) = (Scan::new(args.owned(1), to), true);
        while at < args.len() {
            if args.is(at, "KEYS") && values {
                values = false;
            } else if args.is(at, "LIMIT") && scan.limit.is_none() {
                at = args.value_at(at)?;
                scan.limit = Some(args.integer_in(at, .., "LIMIT must be a non-negative integer")?);
            } else {
                return Err(args.syntax(at));
            }
            at += 1;
        }
        Ok(RangeRead {
            scan,
            pattern: None,
            values,
            kind: None,
        })
    }
}

/// One step of SCAN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanStep {
    /// Where the previous step ended; 0 is the start.
    pub(crate) cursor: u64,
    /// Only keys that match.
    pub(crate) pattern: Option<Bytes>,
    /// How many keys to look at.
    pub(crate) count: u64,
    /// Only keys of this type.
    pub(crate) kind: Option<ValueType>,
    /// Whether TYPE names an unknown type.
    pub(crate) nothing: bool,
}

impl ScanStep {
    /// A script that performs this step.
    pub(crate) fn into_script(self) -> ScriptRequest {
        const SOURCE: &[u8] = b"return redis.pcall('SCAN', unpack(ARGV))";
        let (cursor, count) = (self.cursor.to_string(), self.count.to_string());
        let mut args = vec![cursor.into(), "COUNT".into(), count.into()];
        args.extend(
            self.type_name()
                .into_iter()
                .flat_map(|name| ["TYPE".into(), name]),
        );
        args.extend(
            self.pattern
                .into_iter()
                .flat_map(|pattern| ["MATCH".into(), pattern]),
        );
        ScriptRequest {
            id: Sha::of(SOURCE),
            source: Some(SOURCE.into()),
            args,
            ..ScriptRequest::default()
        }
    }

    fn type_name(&self) -> Option<Bytes> {
        let name = self.kind.map(ValueType::name).or(self.nothing.then_some("none"));
        name.map(Bytes::from)
    }

    pub(crate) fn parse(args: &Args<'_>) -> Result<ScanStep, Error> {
        let mut step = ScanStep {
            cursor: args.text(1).parse().map_err(|_| err("invalid cursor"))?,
            pattern: None,
            count: 10,
            kind: None,
            nothing: false,
        };
        for at in (2..args.len()).step_by(2) {
            let value = args.value_at(at)?;
            match args.bytes(at).to_ascii_uppercase().as_slice() {
                b"MATCH" => step.pattern = Some(args.owned(value)),
                b"COUNT" => step.count = args.positive(value, INVALID_COUNT)?,
                b"TYPE" => {
                    step.kind = ValueType::parse(args.bytes(value));
                    step.nothing = step.kind.is_none();
                }
                _ => return Err(args.syntax(at)),
            }
        }
        Ok(step)
    }
}

impl ListKeys {
    fn matching(pattern: Bytes) -> ListKeys {
        let mut prefix = Glob::new(&pattern).prefix();
        // Every feature level accepts this length. The pattern decides about the rest.
        prefix.truncate(KEY_MAX_BYTES);
        ListKeys {
            prefix: prefix.into(),
            pattern,
            type_name: None,
            has_cursor: false,
        }
    }
}

impl From<ScanStep> for ListKeys {
    fn from(step: ScanStep) -> ListKeys {
        ListKeys {
            type_name: step.type_name(),
            has_cursor: true,
            ..ListKeys::matching(step.pattern.unwrap_or_else(|| "*".into()))
        }
    }
}

impl ReadOp for ListKeys {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        budget.spend(MATCH_BYTES * self.pattern.len())?;
        let (glob, mut keys) = (Glob::new(&self.pattern), Vec::new());
        // Matching never backtracks into the literal prefix.
        let literal = match self.prefix.len() {
            KEY_MAX_BYTES if rules::discounts_long_prefixes(db.store().level()) => glob.prefix().len(),
            len => len,
        };
        let passes = self.pattern.len().saturating_sub(literal).max(1);
        for (key, record) in db.with_prefix(&self.prefix) {
            budget.visit(key)?;
            budget.spend((MATCH_BYTES * key.len()).saturating_mul(passes))?;
            if self.has_type(record) && !record.is_expired(db.time_ms()) && glob.matches(key) {
                keys.push(budget.value(key)?);
            }
        }
        self.reply(keys, budget)
    }
}

impl ReadOp for PickKey {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let skipped = budget
            .rng(db.time_ms())
            .below(db.len().clamp(1, CANDIDATES_MAX) as u64);
        let mut picked = None;
        for (position, (key, record)) in (0..).zip(db.with_prefix(b"")) {
            if position > skipped && picked.is_some() {
                break;
            }
            budget.visit(b"")?;
            if !record.is_expired(db.time_ms()) {
                picked = Some(key);
            }
        }
        budget.value_or_nil(picked)
    }
}
