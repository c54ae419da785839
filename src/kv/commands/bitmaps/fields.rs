//! Reads and writes single bits, and integers of any width at any bit offset.

use super::editor::{Bits, Editor};
use crate::base::rope::{BLOCK_BYTES, WRITE_OVERHEAD_BYTES};
use crate::kv::commands::collections::prelude::*;

/// Redis accepts the offsets of a string of 512 MiB. Reads may use all of them here too.
const OFFSETS: Range<i64> = 0..1 << 32;

const TOO_LONG: &str = "bit offset is out of range: a string has at most 64 MiB, or 2^29 bits";

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const BIT_FIELDS: &'static [Self] = &[
        spec("SETBIT", 4, WRITE | DENY_OOM, &[Key::Modify.at(1)])
            .syntax("key offset value")
            .summary("sets a bit to 0 or 1, padding the value with zeros; returns the old bit")
            .parser(set_bit),
        spec("GETBIT", 3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key offset")
            .summary("returns a bit of the value; 0 beyond its end")
            .parser(|args| {
                let (key, offset) = (args.owned(1), bit_offset(args.bytes(2), 1)?);
                read(GetBit { key, offset })
            }),
        spec("BITFIELD", -2, WRITE | DENY_OOM, &[Key::Variable.at(1)])
            .key_finder(bitfield_keys)
            .syntax(
                "key [GET type offset|SET type offset value|INCRBY type offset n|OVERFLOW WRAP|SAT|FAIL] …",
            )
            .summary("reads and writes integers, of types such as u8 or i5")
            .parser(|args| parse(args, true)),
        spec("BITFIELD_RO", -2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key [GET type offset] …")
            .summary("like BITFIELD, with only GET")
            .parser(|args| parse(args, false)),
    ];
}

fn bitfield_keys(argv: &Argv) -> Vec<(usize, Key)> {
    let writes = (2..argv.len()).any(|at| argv.is(at, "SET") || argv.is(at, "INCRBY"));
    vec![(1, if writes { Key::Modify } else { Key::Read })]
}

operations! {
    writes {
        67 => V3("SETBIT") SetBit { key: Bytes, offset: u64, bit: bool } in Scope::Key(key), EDITS_STRING;
        68 => V3("BITFIELD") EditFields { key: Bytes, steps: Vec<(Integer, Action)> }
            in Scope::Key(key), EDITS_STRING;
    }
    reads {
        68 => V3("GETBIT") GetBit { key: Bytes, offset: u64 } in Scope::Key(key);
        69 => V3("BITFIELD") GetFields { key: Bytes, fields: Vec<Integer> } in Scope::Key(key);
    }
}

/// The type and position of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Integer {
    bits: Bits,
    is_signed: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Get,
    Set((i64, Overflow)),
    Increment((i64, Overflow)),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

enum_field!(Action, "unknown action on a bit field"; 0 => Get, 1 => Set(value), 2 => Increment(by));
enum_field!(Overflow, "unknown kind of overflow"; 0 => Wrap, 1 => Saturate, 2 => Fail);

impl Field for Integer {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.is_signed, (self.bits.width, self.bits.offset)).encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Integer, Malformed> {
        let (is_signed, (width, offset)) = reader.field()?;
        Integer::new(is_signed, width, offset).ok_or_else(|| reader.malformed("invalid width of a bit field"))
    }

    fn size_hint(&self) -> usize {
        size_of::<u64>()
    }
}

impl Integer {
    /// Returns `None` unless every value fits in an integer reply.
    fn new(is_signed: bool, width: u32, offset: u64) -> Option<Integer> {
        let bits = Bits { offset, width };
        (1..=63 + u32::from(is_signed))
            .contains(&width)
            .then_some(Integer { bits, is_signed })
    }

    fn bit(offset: u64) -> Integer {
        Integer {
            bits: Bits { offset, width: 1 },
            is_signed: false,
        }
    }

    /// Parses a type and an offset. `#n` counts in fields of that type.
    fn parse(args: &Args<'_>, at: usize) -> Result<Integer, Error> {
        let sized = |is_signed, width| Integer::new(is_signed, parse_integer(width)?.try_into().ok()?, 0);
        let field = match args.bytes(at) {
            [b'i', width @ ..] => sized(true, width),
            [b'u', width @ ..] => sized(false, width),
            _ => None,
        };
        let mut field = field.ok_or_else(|| {
            err("Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.")
        })?;
        field.bits.offset = match args.bytes(at + 1) {
            [b'#', index @ ..] => bit_offset(index, field.bits.width)?,
            offset => bit_offset(offset, 1)?,
        };
        Ok(field)
    }

    fn get(self, editor: &Editor<'_>) -> i64 {
        let (value, unused) = (editor.get(self.bits), u64::BITS - self.bits.width);
        if self.is_signed {
            (value << unused).cast_signed() >> unused
        } else {
            value.cast_signed()
        }
    }

    /// Returns `None` if the value overflows and that is to fail.
    fn set(self, editor: &mut Editor<'_>, value: i128, overflow: Overflow) -> Option<()> {
        let end = 1_i128 << (self.bits.width - u32::from(self.is_signed));
        let nearest = value.clamp(if self.is_signed { -end } else { 0 }, end - 1);
        let stored = match overflow {
            Overflow::Wrap => value,
            Overflow::Fail if nearest != value => return None,
            Overflow::Saturate | Overflow::Fail => nearest,
        };
        editor.set(self.bits, stored as u64);
        Some(())
    }

    /// Returns the old value for `GET` and `SET`, and the new one for `INCRBY`.
    fn apply(self, editor: &mut Editor<'_>, action: Action) -> Option<i64> {
        let old = self.get(editor);
        match action {
            Action::Get => Some(old),
            Action::Set((value, overflow)) => {
                // As in Redis, a negative value is too large for an unsigned field, not too small.
                let value = if self.is_signed {
                    value.into()
                } else {
                    value.cast_unsigned().into()
                };
                self.set(editor, value, overflow).map(|()| old)
            }
            Action::Increment((by, overflow)) => {
                self.set(editor, i128::from(old) + i128::from(by), overflow)?;
                Some(self.get(editor))
            }
        }
    }
}

fn bit_offset(text: &[u8], unit: u32) -> Result<u64, Error> {
    let offset = parse_integer(text).and_then(|index| index.checked_mul(unit.into()));
    let offset = offset
        .filter(|offset| OFFSETS.contains(offset))
        .map(i64::unsigned_abs);
    offset.ok_or_else(|| err("bit offset is not an integer or out of range"))
}

fn set_bit<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (key, offset) = (args.owned(1), bit_offset(args.bytes(2), 1)?);
    let bit = match args.bytes(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(err("bit is not an integer or out of range")),
    };
    write(SetBit { key, offset, bit })
}

fn parse<A: Parsed>(args: &Args<'_>, may_write: bool) -> Result<A, Error> {
    let (mut steps, mut overflow, mut at) = (Vec::new(), Overflow::Wrap, 2);
    while at < args.len() {
        if args.is_option(at, "OVERFLOW", 1) {
            overflow = match args.bytes(at + 1).to_ascii_uppercase().as_slice() {
                b"WRAP" => Overflow::Wrap,
                b"SAT" => Overflow::Saturate,
                b"FAIL" => Overflow::Fail,
                _ => return Err(err("Invalid OVERFLOW type specified")),
            };
            at += 2;
        } else if args.is_option(at, "GET", 2) {
            steps.push((Integer::parse(args, at + 1)?, Action::Get));
            at += 3;
        } else if args.is_option(at, "SET", 3) || args.is_option(at, "INCRBY", 3) {
            let action = if args.is(at, "SET") {
                Action::Set
            } else {
                Action::Increment
            };
            steps.push((
                Integer::parse(args, at + 1)?,
                action((args.integer(at + 3)?, overflow)),
            ));
            at += 4;
        } else {
            return Err(args.syntax(at));
        }
    }
    let key = args.owned(1);
    if written_len(&steps) == 0 {
        let fields = steps.into_iter().map(|(field, _)| field).collect();
        read(GetFields { key, fields })
    } else if may_write {
        write(EditFields { key, steps })
    } else {
        Err(err("BITFIELD_RO only supports the GET subcommand"))
    }
}

/// The length to which these steps pad the string, even if they fail by overflow.
fn written_len(steps: &[(Integer, Action)]) -> usize {
    let writes = steps.iter().filter(|(_, action)| !matches!(action, Action::Get));
    writes.map(|(field, _)| field.bits.bytes().end).max().unwrap_or(0)
}

fn edit_cost(db: Db<'_>, key: &[u8], steps: &[(Integer, Action)]) -> Cost {
    let len = written_len(steps).min(db.store().size_limits().value_bytes);
    let added = db.put_growth(key, len, true);
    let growth = added.min(key.len() + steps.len() * size_of::<u128>());
    // An earlier step of a transaction may delete or replace the string, so it may have to be made again.
    let work = len.max(db.length(key)) + (steps.len() + 1) * 2 * WRITE_OVERHEAD_BYTES;
    Cost::edit(growth, work).with_padding(added - growth)
}

/// Returns the result of each step.
fn edit(
    db: &mut DbMut<'_>,
    key: &[u8],
    steps: &[(Integer, Action)],
    budget: &mut Budget,
) -> Result<Vec<Reply>, Error> {
    let min_len = written_len(steps);
    if min_len > db.read().store().size_limits().value_bytes {
        return Err(err(TOO_LONG));
    }
    let (old, _) = db.string_for_write(key).ok_or_else(wrong_type)?;
    let len = old.map_or(0, Text::len).max(min_len);
    // The editor copies at most two blocks for each step.
    budget.spend(len.min(steps.len() * 2 * BLOCK_BYTES))?;
    let mut editor = Editor::new(old, min_len);
    let results = steps
        .iter()
        .map(|(field, action)| field.apply(&mut editor, *action));
    let results = results
        .map(|result| result.map_or(Reply::Nil, Reply::Integer))
        .collect();
    let blocks = editor.finish();
    if !blocks.is_empty() {
        budget.check_memory(db.read(), key, len)?;
        let (stored, growth) = (
            db.read().blocks_write_bytes(key, len, blocks.len()),
            len - db.read().length(key),
        );
        budget.store(stored)?;
        db.write_parts(key, &blocks);
        if db.merge_last_change() {
            budget.deallocate(stored - growth);
        }
        db.notify(EventClass::String, "setbit", key);
    }
    Ok(results)
}

impl SetBit {
    fn steps(&self) -> [(Integer, Action); 1] {
        [(
            Integer::bit(self.offset),
            Action::Set((self.bit.into(), Overflow::Wrap)),
        )]
    }
}

impl WriteOp for SetBit {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        edit_cost(db, &self.key, &self.steps())
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        Ok(edit(db, &self.key, &self.steps(), budget)?
            .pop()
            .unwrap_or(Reply::Nil))
    }
}

impl WriteOp for EditFields {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        edit_cost(db, &self.key, &self.steps)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        self.steps.iter().try_for_each(|_| budget.output(0))?;
        edit(db, &self.key, &self.steps, budget).map(Reply::List)
    }
}

impl ReadOp for GetBit {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let string = Editor::new(string_of(db.get(&self.key))?, 0);
        Ok(Reply::Integer(Integer::bit(self.offset).get(&string)))
    }
}

impl ReadOp for GetFields {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let string = Editor::new(string_of(db.get(&self.key))?, 0);
        let value = |field: &Integer| budget.output(0).map(|()| Reply::Integer(field.get(&string)));
        self.fields
            .iter()
            .map(value)
            .collect::<Result<_, _>>()
            .map(Reply::List)
    }
}
