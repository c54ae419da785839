//! Commands on the expiry of hash fields, and those that combine it with reading or writing the fields.

use std::collections::BTreeSet;

use super::collections::prelude::*;
use super::collections::tables;
use super::generic::expiry::expiry_unit;
use crate::kv::{ExpireCondition, Moment};

/// The latest expiry that Redis accepts for a field, in Unix milliseconds. It is in the year 4199.
const EXPIRY_MAX_MS: i64 = (1 << 46) - 1;

/// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The lookups that changing a field takes: in the table, and in both indexes of the expiries.
const CHANGE_LOOKUPS: usize = 3;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const HASH_EXPIRY: &'static [Self] = &[
        spec("HEXPIRE", -6, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax("key seconds [NX | XX | GT | LT] FIELDS n field …")
            .summary("sets TTLs of fields; returns for each 1 if set, 0 if not, 2 if deleted, -2 if absent")
            .parser(|args| expire(args, b"EX")),
        spec("HPEXPIRE", -6, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax("key milliseconds [NX | XX | GT | LT] FIELDS n field …")
            .summary("like HEXPIRE, in milliseconds")
            .parser(|args| expire(args, b"PX")),
        spec("HEXPIREAT", -6, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax("key unix-seconds [NX | XX | GT | LT] FIELDS n field …")
            .summary("like HEXPIRE, with a Unix time in seconds")
            .parser(|args| expire(args, b"EXAT")),
        spec("HPEXPIREAT", -6, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax("key unix-milliseconds [NX | XX | GT | LT] FIELDS n field …")
            .summary("like HEXPIRE, with a Unix time in milliseconds")
            .parser(|args| expire(args, b"PXAT")),
        spec("HTTL", -5, READ | FAST, &[Key::Read.at(1)])
            .syntax("key FIELDS n field …")
            .summary("returns each field's TTL in seconds; -1 without expiry, -2 if there is no such field")
            .parser(|args| expiries(args, true, false)),
        spec("HPTTL", -5, READ | FAST, &[Key::Read.at(1)])
            .syntax("key FIELDS n field …")
            .summary("like HTTL, in milliseconds")
            .parser(|args| expiries(args, true, true)),
        spec("HEXPIRETIME", -5, READ | FAST, &[Key::Read.at(1)])
            .syntax("key FIELDS n field …")
            .summary("like HTTL, but returns Unix times in seconds")
            .parser(|args| expiries(args, false, false)),
        spec("HPEXPIRETIME", -5, READ | FAST, &[Key::Read.at(1)])
            .syntax("key FIELDS n field …")
            .summary("like HTTL, but returns Unix times in milliseconds")
            .parser(|args| expiries(args, false, true)),
        spec("HPERSIST", -5, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key FIELDS n field …")
            .summary("removes TTLs of fields; returns for each 1 if it had one, -1 if not, -2 if absent")
            .parser(|args| {
                let (key, fields) = (args.owned(1), last_fields(args, 2, INVALID_COUNT)?);
                write(HashPersist { key, fields })
            }),
        spec("HSETEX", -6, WRITE | DENY_OOM | FAST, &[Key::Update.at(1)])
            .syntax("key [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS n field value …")
            .summary("sets fields and their TTL; returns 1, or 0 if FNX or FXX fails")
            .parser(set),
        spec("HGETEX", -5, WRITE | FAST, &[Key::Modify.at(1)])
            .syntax("key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS n field …")
            .summary("returns the values of fields, and changes their TTL")
            .parser(get),
        spec("HGETDEL", -5, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key FIELDS n field …")
            .summary("returns the values of fields, and deletes them")
            .parser(|args| {
                let (key, fields) = (args.owned(1), last_fields(args, 2, INVALID_COUNT)?);
                write(HashGetDelete { key, fields })
            }),
    ];
}

operations! {
    writes {
        115 => V3("HEXPIRE")
            HashExpire { key: Bytes, at: Moment, milliseconds: bool, condition: ExpireCondition, fields: Vec<Bytes> }
            in Scope::Key(key), RETURNS_VALUES | KEEPS_DATA | ADDS_RECORDS;
        116 => V3("HPERSIST") HashPersist { key: Bytes, fields: Vec<Bytes> }
            in Scope::Key(key), RETURNS_VALUES | KEEPS_DATA;
        117 => V3("HSETEX")
            HashSetExpire { key: Bytes, must_exist: Option<bool>, expiry: NewExpiry, pairs: Vec<(Bytes, Bytes)> }
            in Scope::Key(key);
        118 => V3("HGETEX") HashGetExpire { key: Bytes, expiry: NewExpiry, fields: Vec<Bytes> }
            in Scope::Key(key), KEEPS_DATA | RETURNS_VALUES | when(matches!(expiry, NewExpiry::At(_)), ADDS_RECORDS);
        119 => V3("HGETDEL") HashGetDelete { key: Bytes, fields: Vec<Bytes> }
            in Scope::Key(key), RETURNS_VALUES | ONLY_REMOVES;
    }
    reads {
        115 => V3("HTTL") HashExpiries { key: Bytes, relative: bool, milliseconds: bool, fields: Vec<Bytes> }
            in Scope::Key(key);
    }
}

/// What `HSETEX` or `HGETEX` does to the expiry of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewExpiry {
    Keep,
    Clear,
    At(Moment),
}

enum_field!(NewExpiry, "unknown kind of expiry"; 0 => Keep, 1 => Clear, 2 => At(moment));

const INVALID_COUNT: &str = "Number of fields must be a positive integer";

fn invalid_time(command: &str) -> Error {
    err(format!("invalid expire time in '{command}' command"))
}

/// Parses the number at `at` in the unit of EX, PX, EXAT or PXAT.
fn moment(args: &Args<'_>, at: usize, unit: &[u8]) -> Result<Moment, Error> {
    let number = args.integer(at)?;
    if number < 0 {
        return Err(err("invalid expire time, must be >= 0"));
    }
    match expiry_unit(unit).and_then(|unit| unit(number)) {
        Some(moment @ (Moment::In(..=EXPIRY_MAX_MS) | Moment::At(..=EXPIRY_MAX_MS))) => Ok(moment),
        _ => Err(invalid_time(&args.lower_name())),
    }
}

/// Parses `FIELDS n field …`, which must start at `at` and end the request.
fn last_fields(args: &Args<'_>, at: usize, invalid_count: &'static str) -> Result<Vec<Bytes>, Error> {
    if !args.is(at, "FIELDS") {
        return Err(err(
            "Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    if to_usize(args.at_least(at + 1, 1, invalid_count)?) != args.len().saturating_sub(at + 2) {
        return Err(err(
            "The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(args.rest(at + 2))
}

fn expire<A: Parsed>(args: &Args<'_>, unit: &[u8]) -> Result<A, Error> {
    let at = moment(args, 2, unit)?;
    let (condition, fields_at) = match args.bytes(3).to_ascii_uppercase().as_slice() {
        b"NX" => (ExpireCondition::IfNone, 4),
        b"XX" => (ExpireCondition::IfSome, 4),
        b"GT" => (ExpireCondition::IfLater, 4),
        b"LT" => (ExpireCondition::IfEarlier, 4),
        _ => (ExpireCondition::Always, 3),
    };
    write(HashExpire {
        key: args.owned(1),
        at,
        milliseconds: unit.starts_with(b"P"),
        condition,
        fields: last_fields(args, fields_at, "Parameter `numFields` should be greater than 0")?,
    })
}

fn expiries<A: Parsed>(args: &Args<'_>, relative: bool, milliseconds: bool) -> Result<A, Error> {
    read(HashExpiries {
        key: args.owned(1),
        relative,
        milliseconds,
        fields: last_fields(args, 2, INVALID_COUNT)?,
    })
}

/// The arguments of `HSETEX` or `HGETEX`, which may come in any order.
#[derive(Default)]
struct Options {
    expiry: Option<NewExpiry>,
    must_exist: Option<bool>,
    /// The positions of the fields, and of their values if they have any.
    fields: Range<usize>,
}

impl Options {
    fn parse(args: &Args<'_>, has_values: bool) -> Result<Options, Error> {
        let (keyword, expiry, width) = match has_values {
            true => ("KEEPTTL", NewExpiry::Keep, 2),
            false => ("PERSIST", NewExpiry::Clear, 1),
        };
        let (mut options, mut at) = (Options::default(), 2);
        while at < args.len() {
            if args.is(at, "FIELDS") {
                options.parse_fields(args, at, width)?;
                at = options.fields.end - 1;
            } else if args.is(at, keyword) || expiry_unit(args.bytes(at)).is_some() {
                if options.expiry.replace(expiry).is_some() {
                    return Err(err(format!(
                        "Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
                    )));
                }
                if !args.is(at, keyword) {
                    at = args.value_at(at).map_err(|_| err("missing expire time"))?;
                    options.expiry = Some(NewExpiry::At(moment(args, at, args.bytes(at - 1))?));
                }
            } else if has_values && (args.is(at, "FNX") || args.is(at, "FXX")) {
                if options.must_exist.replace(args.is(at, "FXX")).is_some() {
                    return Err(err("Only one of FXX or FNX arguments can be specified"));
                }
            } else {
                return Err(err(format!("unknown argument: {}", args.shown(at))));
            }
            at += 1;
        }
        if options.fields.is_empty() {
            return Err(err("missing FIELDS argument"));
        }
        Ok(options)
    }

    /// `width` is the number of arguments for each field.
    fn parse_fields(&mut self, args: &Args<'_>, at: usize, width: usize) -> Result<(), Error> {
        if !self.fields.is_empty() {
            return Err(err("FIELDS keyword specified multiple times"));
        }
        let too_few = || err("wrong number of arguments");
        let count_at = args.value_at(at).map_err(|_| too_few())?;
        let count = to_usize(args.at_least(count_at, 1, "invalid number of fields")?);
        let start = count_at + 1;
        if count > (args.len() - start) / width {
            return Err(too_few());
        }
        self.fields = start..start + count * width;
        Ok(())
    }
}

fn set<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let options = Options::parse(args, true)?;
    let pairs = options
        .fields
        .step_by(2)
        .map(|at| (args.owned(at), args.owned(at + 1)));
    write(HashSetExpire {
        key: args.owned(1),
        must_exist: options.must_exist,
        expiry: options.expiry.unwrap_or(NewExpiry::Clear),
        pairs: pairs.collect(),
    })
}

fn get<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let options = Options::parse(args, false)?;
    write(HashGetExpire {
        key: args.owned(1),
        expiry: options.expiry.unwrap_or(NewExpiry::Keep),
        fields: options.fields.map(|at| args.owned(at)).collect(),
    })
}

/// A change to the expiry of fields.
#[derive(Clone, Copy)]
enum Change {
    /// In log time. If that has passed, the fields are deleted.
    Expire(u64, ExpireCondition),
    Persist,
}

impl Change {
    const DELETE: Change = Change::Expire(0, ExpireCondition::Always);

    fn expire(db: Db<'_>, at: Moment, condition: ExpireCondition, command: &str) -> Result<Change, Error> {
        let is_valid = |at_ms: &u64| db.store().unix_ms(*at_ms) <= EXPIRY_MAX_MS as u64;
        let at_ms = db
            .resolve(at)
            .filter(is_valid)
            .ok_or_else(|| invalid_time(command))?;
        Ok(Change::Expire(at_ms, condition))
    }

    fn deletes(self, time_ms: u64) -> bool {
        matches!(self, Change::Expire(at_ms, _) if at_ms <= time_ms)
    }

    /// Returns the reply for the field.
    fn apply_to(self, hash: &mut Table, field: &[u8], time_ms: u64) -> i64 {
        let Some(old_ms) = hash.expiry_at(field, time_ms) else {
            return NO_FIELD;
        };
        let new_ms = match (self, old_ms) {
            (Change::Persist, None) => return NO_EXPIRY,
            (Change::Persist, Some(_)) => None,
            (Change::Expire(at_ms, condition), old_ms) if !condition.holds(old_ms, at_ms) => {
                return UNCHANGED;
            }
            (Change::Expire(at_ms, _), _) => Some(at_ms),
        };
        if self.deletes(time_ms) {
            hash.remove(field);
            return DELETED;
        }
        hash.set_expiry(field, new_ms);
        CHANGED
    }

    /// Changes fields of a hash whose type the caller has checked. Returns the reply for each.
    fn apply<'a>(
        self,
        db: &mut DbMut<'_>,
        key: &[u8],
        fields: impl ExactSizeIterator<Item = &'a Bytes>,
    ) -> Vec<Reply> {
        let (time_ms, mut replies) = (db.read().time_ms(), Vec::new());
        let event = match self {
            Change::Persist => "hpersist",
            Change::Expire(..) if self.deletes(time_ms) => "hdel",
            Change::Expire(..) => "hexpire",
        };
        db.edit::<Hashes>(key, event, |hash| {
            if let Change::Expire(at_ms, condition) = self
                && self.deletes(time_ms)
                && hash.expiring_len() == 0
                && condition.holds(None, at_ms)
            {
                let reply = |was_present| Reply::Integer(if was_present { DELETED } else { NO_FIELD });
                return hash.remove_all(fields, |was_present| replies.push(reply(was_present)));
            }
            let results = fields.map(|field| self.apply_to(hash, field, time_ms));
            let results = results.inspect(|result| replies.push(Reply::Integer(*result)));
            results
                .filter(|result| matches!(*result, CHANGED | DELETED))
                .count()
        });
        replies
    }

    /// The value that it removes from the hash, even if that is due.
    fn removed<'a>(self, hash: &'a Table, field: &[u8], time_ms: u64) -> Option<Element<'a>> {
        self.deletes(time_ms).then(|| hash.get(field)).flatten()
    }

    /// Executes a command that replies with a number for each field.
    fn run(
        self,
        db: &mut DbMut<'_>,
        key: &[u8],
        fields: &[Bytes],
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        let (hash, time_ms) = (db.collection::<Hashes>(key)?, db.read().time_ms());
        for field in fields {
            pay(field, self.removed(hash, field, time_ms), budget)?;
            budget.output(0)?;
        }
        Ok(Reply::List(self.apply(db, key, fields.iter())))
    }
}

/// Pays for changing a field. A value that is removed or replaced is hashed to remove it from the digest.
fn pay(field: &[u8], removed: Option<Element<'_>>, budget: &mut Budget) -> Result<(), Error> {
    (0..CHANGE_LOOKUPS).try_for_each(|_| budget.lookup(field))?;
    budget.spend(removed.map_or(0, Element::len))
}

impl NewExpiry {
    fn change(self, db: Db<'_>, command: &str) -> Result<Option<Change>, Error> {
        match self {
            NewExpiry::Keep => Ok(None),
            NewExpiry::Clear => Ok(Some(Change::Persist)),
            NewExpiry::At(at) => Change::expire(db, at, ExpireCondition::Always, command).map(Some),
        }
    }
}

/// The cost of giving these fields an expiry. Renewing a few takes no memory.
fn expiry_growth(db: Db<'_>, key: &[u8], fields: &[Bytes]) -> Cost {
    const CHECKED_MAX: usize = 64;
    let hash = db
        .collection::<Hashes>(key)
        .ok()
        .filter(|_| fields.len() <= CHECKED_MAX);
    let is_new = |field: &&Bytes| hash.is_none_or(|hash| hash.expiry(field).is_none());
    let bytes = fields
        .iter()
        .filter(is_new)
        .map(|field| Table::expiry_bytes(field));
    Cost::new(bytes.sum(), 0)
}

impl WriteOp for HashExpire {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        expiry_growth(db, &self.key, &self.fields)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let command = if self.milliseconds { "hpexpire" } else { "hexpire" };
        db.collection::<Hashes>(&self.key)?;
        Change::expire(db.read(), self.at, self.condition, command)?.run(db, &self.key, &self.fields, budget)
    }
}

impl WriteOp for HashPersist {
    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        Change::Persist.run(db, &self.key, &self.fields, budget)
    }
}

impl WriteOp for HashSetExpire {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        let expires = usize::from(matches!(self.expiry, NewExpiry::At(_)));
        let bytes = |(field, value): &(Bytes, Bytes)| {
            field.len() + value.len() + expires * Table::expiry_bytes(field)
        };
        growth(&self.key, self.pairs.iter().map(bytes))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (hash, time_ms) = (db.collection::<Hashes>(&self.key)?, db.read().time_ms());
        let change = self.expiry.change(db.read(), "hsetex")?;
        for (field, value) in &self.pairs {
            budget.insert(field, value)?;
            pay(field, hash.get(field), budget)?;
        }
        let fields = self.pairs.iter().map(|(field, _)| field);
        let differs = |field: &Bytes| self.must_exist == Some(hash.get_at(field, time_ms).is_none());
        if self.must_exist.is_some() && fields.clone().any(differs) {
            return Ok(Reply::Integer(0));
        }
        if hash.due_len(time_ms) > 0 {
            db.expire_fields(&self.key, fields.clone());
        }
        db.edit::<Hashes>(&self.key, "hset", |hash| {
            if self.expiry == NewExpiry::Clear || hash.expiring_len() == 0 {
                tables::set_fields(hash, self.pairs.iter().map(|(field, value)| (&**field, &**value)));
            } else {
                for (field, value) in &self.pairs {
                    hash.insert_keeping_expiry(field, value);
                }
            }
            self.pairs.len()
        });
        if let Some(change @ Change::Expire(..)) = change {
            change.apply(db, &self.key, fields);
        }
        Ok(Reply::Integer(1))
    }
}

/// Replies with the values of fields, and then changes them.
fn get_and_change(
    db: &mut DbMut<'_>,
    key: &[u8],
    fields: &[Bytes],
    change: Option<Change>,
    budget: &mut Budget,
) -> Result<Reply, Error> {
    let (hash, time_ms) = (db.collection::<Hashes>(key)?, db.read().time_ms());
    let deletes = change.is_some_and(|change| change.deletes(time_ms));
    let (mut values, mut deleted) = (Vec::new(), BTreeSet::new());
    for field in fields {
        let stored = hash.get(field);
        pay(field, stored.filter(|_| deletes), budget)?;
        // The hash saves comparisons of names.
        let is_first = |_: &Element<'_>| !deletes || deleted.insert((Table::hash(field), field));
        let value = stored.filter(|_| !hash.is_due(field, time_ms)).filter(is_first);
        values.push(budget.value_or_nil(value.as_deref())?);
    }
    if let Some(change) = change {
        change.apply(db, key, fields.iter());
    }
    Ok(Reply::List(values))
}

impl WriteOp for HashGetExpire {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        match self.expiry {
            NewExpiry::At(_) => expiry_growth(db, &self.key, &self.fields),
            NewExpiry::Keep | NewExpiry::Clear => Cost::NONE,
        }
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.collection::<Hashes>(&self.key)?;
        let change = self.expiry.change(db.read(), "hgetex")?;
        get_and_change(db, &self.key, &self.fields, change, budget)
    }
}

impl WriteOp for HashGetDelete {
    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        get_and_change(db, &self.key, &self.fields, Some(Change::DELETE), budget)
    }
}

impl ReadOp for HashExpiries {
    fn run(&self, db: Db<'_>, budget: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        let hash = db.collection::<Hashes>(&self.key)?;
        let reply = |field: &Bytes| {
            budget.lookup(field)?;
            budget.output(0)?;
            let ms = match hash.expiry_at(field, db.time_ms()) {
                None => return Ok(Reply::Integer(NO_FIELD)),
                Some(None) => return Ok(Reply::Integer(NO_EXPIRY)),
                // A field that exists has at least 1 ms left.
                Some(Some(at_ms)) if self.relative => at_ms.saturating_sub(caller.now_ms).max(1),
                Some(Some(at_ms)) => db.store().unix_ms(at_ms),
            };
            Ok(integer(if self.milliseconds { ms } else { ms.div_ceil(1000) }))
        };
        self.fields
            .iter()
            .map(reply)
            .collect::<Result<_, _>>()
            .map(Reply::List)
    }
}
