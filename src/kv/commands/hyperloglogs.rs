//! Commands on HyperLogLogs, which are strings.

use std::sync::atomic::Ordering::Relaxed;

use super::collections::prelude::*;
use crate::kv::types::hyperloglog::{
    DENSE_BYTES, HyperLogLog, Invalid, REGISTERS, SELF_TEST_ELEMENTS, VALID_MAX_BYTES, encode, estimate,
    self_test,
};

/// The work of a pass over all registers.
const PASS_WORK: usize = 2 * REGISTERS;

/// The work of decoding and encoding one byte of a sparse string.
const SPARSE_BYTE_WORK: usize = 8;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const HYPERLOGLOGS: &'static [Self] = &[
        spec("PFADD", -2, WRITE | DENY_OOM | FAST | PACKS, &[Key::Insert.at(1)])
            .syntax("key [element …]")
            .summary("adds elements to a HyperLogLog; returns 1 if it changed, otherwise 0")
            .parser(|args| {
                let (key, elements) = (args.key(), args.elements()?);
                write(AddDistinct { key, elements })
            }),
        spec("PFCOUNT", -2, READ, &[Key::Refresh.rest(1)])
            .syntax("key …")
            .summary("returns the estimated number of distinct elements in the union")
            .parser(|args| read(CountDistinct { keys: args.rest(1) })),
        spec(
            "PFMERGE",
            -2,
            WRITE | DENY_OOM,
            &[Key::Merge.at(1), Key::Read.rest(2)],
        )
        .syntax("destination [key …]")
        .summary("adds the elements of HyperLogLogs to the destination")
        .parser(|args| write(MergeDistinct { keys: args.rest(1) })),
        spec("PFDEBUG", 3, WRITE | DENY_OOM | ADMIN, &[Key::Refresh.at(2)])
            .syntax("ENCODING|DECODE|GETREG|TODENSE key")
            .summary("returns the encoding, sparse opcodes or registers of a HyperLogLog, or makes it dense")
            .parser(debug),
        spec("PFSELFTEST", 1, ADMIN, &[])
            .summary("checks the encodings and the estimator of HyperLogLog; returns +OK")
            .parser(|_| read(SelfTest {})),
    ];
}

operations! {
    writes {
        70 => V3("PFADD") AddDistinct { key: Bytes, elements: Items<Bytes> } in Scope::Key(key), PACKED;
        // The first key is the destination.
        71 => V3("PFMERGE") MergeDistinct { keys: Vec<Bytes> } in Scope::Keys(keys), CREATES_FIRST_KEY;
        72 => V3("PFDEBUG") MakeDense { key: Bytes } in Scope::Key(key);
    }
    reads {
        70 => V3("PFCOUNT") CountDistinct { keys: Vec<Bytes> } in Scope::Keys(keys), UNKNOWN_WORK;
        71 => V3("PFDEBUG") Inspect { key: Bytes, detail: Detail } in Scope::Key(key), UNKNOWN_WORK;
        72 => V3("PFSELFTEST") SelfTest {} in Scope::Keys(&[]), UNKNOWN_WORK;
    }
}

#[derive(Debug)]
pub(crate) enum Detail {
    Encoding,
    Opcodes,
    Registers,
}

enum_field!(Detail, "unknown detail of a HyperLogLog"; 0 => Encoding, 1 => Opcodes, 2 => Registers);

fn debug<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let key = args.owned(2);
    let detail = match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"ENCODING" => Detail::Encoding,
        b"DECODE" => Detail::Opcodes,
        b"GETREG" => Detail::Registers,
        b"TODENSE" => return write(MakeDense { key }),
        _ => return Err(err(format!("Unknown PFDEBUG subcommand '{}'", args.shown(1)))),
    };
    read(Inspect { key, detail })
}

/// Passes the key's HyperLogLog to `visit`. Returns `None` if the key is absent.
fn with<T>(
    db: Db<'_>,
    key: &[u8],
    budget: &mut Budget,
    visit: impl FnOnce(HyperLogLog<'_>) -> T,
) -> Result<Option<T>, Error> {
    let Some(string) = string_of(db.get(key))? else {
        return Ok(None);
    };
    // One byte more than any valid string has is enough to reject a longer one.
    let len = string.len().min(VALID_MAX_BYTES + 1);
    budget.spend(if len == DENSE_BYTES {
        len
    } else {
        len * SPARSE_BYTE_WORK
    })?;
    match HyperLogLog::parse(&string.prefix(len)) {
        Ok(counter) => Ok(Some(visit(counter))),
        Err(Invalid::Foreign) => Err(Error::custom(
            "WRONGTYPE Key is not a valid HyperLogLog string value.",
        )),
        Err(Invalid::Corrupt) => Err(Error::custom("INVALIDOBJ Corrupted HLL object detected")),
    }
}

/// The registers of the union, and whether any of the keys is dense.
fn union(db: Db<'_>, keys: &[Bytes], budget: &mut Budget) -> Result<(Vec<u8>, bool), Error> {
    budget.spend(PASS_WORK)?;
    let (mut registers, mut is_dense) = (vec![0; REGISTERS], false);
    for key in keys {
        budget.lookup(key)?;
        with(db, key, budget, |counter| {
            counter.merge_into(&mut registers);
            is_dense |= counter.is_dense();
        })?;
    }
    Ok((registers, is_dense))
}

/// Replaces the key's string, and keeps its expiry and lease.
fn store(db: &mut DbMut<'_>, key: &[u8], string: Vec<u8>, budget: &mut Budget) -> Result<(), Error> {
    let kept = db.get_for_write(key).map(Record::lifetime).unwrap_or_default();
    budget.check_memory(db.read(), key, string.len())?;
    budget.store(string.len())?;
    let replaced = db.read().length(key).min(string.len());
    db.put_built(key, string, kept);
    if db.merge_last_change() {
        budget.deallocate(replaced);
    }
    Ok(())
}

/// The cost of a write that reads this many HyperLogLogs, and usually lengthens one by at most `added` bytes.
fn cost(db: Db<'_>, key: &[u8], added: usize, sources: usize) -> Cost {
    let growth = db.put_growth(key, DENSE_BYTES, true).min(key.len() + added);
    Cost::edit(growth, (sources + 1) * PASS_WORK)
}

fn no_such_key() -> Error {
    err("The specified key does not exist")
}

impl WriteOp for AddDistinct {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        // An empty sparse string has 18 bytes, and a register adds up to three.
        cost(db, &self.key, 18 + 3 * self.elements.len(), 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        self.elements
            .iter()
            .try_for_each(|element| budget.visit(element))?;
        let add = |counter: HyperLogLog<'_>| counter.add(self.elements.iter());
        let string = match with(db.read(), &self.key, budget, add)? {
            Some(Some(changed)) => changed,
            Some(None) => return Ok(Reply::Integer(0)),
            None => add(HyperLogLog::EMPTY).unwrap_or_else(|| encode(&HyperLogLog::EMPTY.registers(), true)),
        };
        store(db, &self.key, string, budget)?;
        db.notify(EventClass::String, "pfadd", &self.key);
        Ok(Reply::Integer(1))
    }
}

impl WriteOp for MergeDistinct {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        (self.keys.first()).map_or(Cost::NONE, |to| cost(db, to, DENSE_BYTES, self.keys.len()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let to = self
            .keys
            .first()
            .ok_or_else(|| err("PFMERGE needs a destination"))?;
        let (registers, is_dense) = union(db.read(), &self.keys, budget)?;
        store(db, to, encode(&registers, !is_dense), budget)?;
        db.notify(EventClass::String, "pfadd", to);
        Ok(Reply::Ok)
    }
}

impl WriteOp for MakeDense {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        cost(db, &self.key, DENSE_BYTES, 1)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        budget.spend(PASS_WORK)?;
        let convert =
            |counter: HyperLogLog<'_>| (!counter.is_dense()).then(|| encode(&counter.registers(), false));
        match with(db.read(), &self.key, budget, convert)?.ok_or_else(no_such_key)? {
            Some(string) => store(db, &self.key, string, budget).map(|()| Reply::Integer(1)),
            None => Ok(Reply::Integer(0)),
        }
    }
}

impl ReadOp for CountDistinct {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let [key] = self.keys.as_slice() else {
            return union(db, &self.keys, budget).map(|(registers, _)| integer(estimate(&registers)));
        };
        // The price is that of a union, because it must not depend on this node's cache.
        budget.spend(PASS_WORK)?;
        budget.lookup(key)?;
        let cache = db.get(key).and_then(Record::estimate);
        let count = with(db, key, budget, |counter| {
            let known = cache.map(|cache| cache.load(Relaxed)).filter(|count| *count > 0);
            known.unwrap_or_else(|| {
                let count = counter.estimate();
                cache.inspect(|cache| cache.store(count, Relaxed));
                count
            })
        })?;
        Ok(integer(count.unwrap_or(0)))
    }
}

impl ReadOp for Inspect {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        match self.detail {
            Detail::Encoding => {
                let is_dense =
                    with(db, &self.key, budget, |counter| counter.is_dense())?.ok_or_else(no_such_key)?;
                Ok(Reply::status(if is_dense { "dense" } else { "sparse" }))
            }
            Detail::Opcodes => {
                let text =
                    with(db, &self.key, budget, |counter| counter.describe())?.ok_or_else(no_such_key)?;
                budget.value(text.ok_or_else(|| err("HLL encoding is not sparse"))?.as_bytes())
            }
            Detail::Registers => {
                let registers =
                    with(db, &self.key, budget, |counter| counter.registers())?.ok_or_else(no_such_key)?;
                registers.iter().try_for_each(|_| budget.output(0))?;
                Ok(Reply::List(registers.into_iter().map(integer).collect()))
            }
        }
    }
}

impl ReadOp for SelfTest {
    fn run(&self, _: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        budget.lookups(to_usize(SELF_TEST_ELEMENTS))?;
        (self_test().then_some(Reply::Ok)).ok_or_else(|| err("the self-test of HyperLogLog failed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Store, Write};

    #[test]
    fn a_cached_estimate_ends_with_its_value_and_costs_the_same() {
        let mut store = Store::at_latest_level();
        let mut counts = Vec::new();
        for line in [
            "PFADD k a; PFDEBUG TODENSE k",
            "PFADD k b",
            "PFADD j c; PFMERGE k j",
            "COPY j k REPLACE",
        ] {
            store.apply_write(store.applied() + 1, 0, &Write::new(Mutation::parse(line), None));
            let [first, second] = [(); 2].map(|()| {
                let (count, budget) = (
                    CountDistinct {
                        keys: vec!["k".into()],
                    },
                    &mut Budget::unlimited(),
                );
                let reply = store
                    .db(DbIndex::ZERO)
                    .read_within(&count.into(), &User::ANONYMOUS, 0, budget);
                (reply, budget.work_done())
            });
            assert_eq!(first, second);
            counts.push(first.0);
        }
        assert_eq!(counts, [1, 2, 3, 1].map(Reply::Integer));
    }
}
