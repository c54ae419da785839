//! Passes each change to the [`Writer`]s of the shards that own its keys.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use super::expiry::for_each_page;
use super::writer::{Writer, describe};
use crate::base::slot::key_slot;
use crate::client::request_keys;
use crate::cmd::remote::{Request, request};
use crate::cmd::transfer::slots::Slots;

/// An unsharded cluster has one.
#[derive(Default)]
pub(super) struct Writers(pub Vec<Writer>);

impl Writers {
    pub(super) fn each(&mut self, run: impl FnMut(&mut Writer) -> Result<()>) -> Result<()> {
        self.0.iter_mut().try_for_each(run)
    }

    /// Adds commands that take effect together on each shard. Adds none if one cannot be split.
    pub(super) fn add_atomic(&mut self, commands: Vec<(u32, Request)>) -> Result<()> {
        if let [only] = self.0.as_mut_slice()
            && only.cluster().slots().is_none()
        {
            return only.add_atomic(commands);
        }
        let mut parts = Vec::new();
        for (database, command) in commands {
            let split = split(&command).with_context(|| format!("cannot apply {}", describe(&command)))?;
            parts.extend(split.into_iter().map(|(slot, part)| (slot, (database, part))));
        }
        self.each(|writer| {
            let own = parts
                .iter()
                .filter(|(slot, _)| slot.is_none_or(|slot| writer.cluster().owns(slot)));
            let own: Vec<_> = own.map(|(_, part)| part.clone()).collect();
            if own.is_empty() {
                Ok(())
            } else {
                writer.add_atomic(own)
            }
        })
    }

    /// Counts the keys of one master, or all keys.
    pub(super) fn count_keys(&mut self, slots: Option<&Slots>) -> Result<u64> {
        let Some(slots) = slots else {
            return self.0.iter_mut().map(Writer::count_keys).sum();
        };
        let mut count = 0;
        self.for_each_key(slots, |_, _, _| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    /// Deletes the keys of one master from the database `only`, or from all.
    pub(super) fn delete_keys(&mut self, slots: &Slots, only: Option<u32>) -> Result<()> {
        self.for_each_key(slots, |writer, database, key| {
            match only.is_none_or(|only| only == database) {
                true => writer.add(database, vec![request!["DEL", key]]),
                false => Ok(()),
            }
        })
    }

    fn for_each_key(
        &mut self,
        slots: &Slots,
        mut visit: impl FnMut(&mut Writer, u32, Bytes) -> Result<()>,
    ) -> Result<()> {
        self.each(|writer| {
            for_each_page(writer, |writer, database, keys| {
                let mut keys = keys.into_iter().filter(|key| slots.has_key(key));
                keys.try_for_each(|key| visit(writer, database, key))
            })
        })
    }

    pub(super) fn close(&mut self) {
        self.0.iter_mut().for_each(Writer::close);
    }
}

/// Returns commands with the same effect that have one slot each, or none if they are for all shards. Redis replicates
/// `MSETNX` and `SMOVE` only if their conditions held.
fn split(command: &[Bytes]) -> Result<Vec<(Option<u16>, Request)>> {
    const REMEDY: &str = "change the application, or import into an unsharded cluster";
    let (name, arguments) = command.split_first().context("it is empty")?;
    let keys = request_keys(command);
    let first = keys.first().map(|key| key_slot(key));
    let part = |name: &'static str, key: &Bytes, rest: &[Bytes]| {
        (Some(key_slot(key)), [&request![name, key.clone()], rest].concat())
    };
    Ok(match (name.as_ref(), arguments) {
        (b"SWAPDB", _) => bail!("shards cannot swap databases; {REMEDY}"),
        _ if keys.iter().all(|key| Some(key_slot(key)) == first) => vec![(first, command.to_vec())],
        (b"DEL" | b"UNLINK", _) => group("DEL", arguments, 1),
        (b"MSET" | b"MSETNX", _) => group("MSET", arguments, 2),
        (b"MSETEX", [_, rest @ ..]) => {
            let (pairs, expiry) = rest
                .split_at_checked(2 * keys.len())
                .context("a value is missing")?;
            let pairs = pairs.chunks(2).filter_map(<[Bytes]>::split_first);
            pairs
                .map(|(key, value)| part("SET", key, &[value, expiry].concat()))
                .collect()
        }
        (b"SMOVE", [from, to, member @ ..]) => vec![part("SREM", from, member), part("SADD", to, member)],
        _ => bail!("its keys need a common hash tag on shards; {REMEDY}"),
    })
}

/// One command for each slot, from groups of `width` arguments that start with a key.
fn group(name: &'static str, arguments: &[Bytes], width: usize) -> Vec<(Option<u16>, Request)> {
    let mut commands = BTreeMap::new();
    for group in arguments.chunks(width) {
        let command = commands.entry(group.first().map(|key| key_slot(key)));
        command.or_insert_with(|| request![name]).extend_from_slice(group);
    }
    commands.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_split_by_slot_unless_it_carries_data_between_slots() {
        for (line, expected) in [
            ("UNLINK a b {a}2", Some("3300 DEL b; 15495 DEL a {a}2")),
            ("MSETNX a 1 b 2 a 3", Some("3300 MSET b 2; 15495 MSET a 1 a 3")),
            (
                "MSETEX 2 a 1 b 2 PXAT 5",
                Some("15495 SET a 1 PXAT 5; 3300 SET b 2 PXAT 5"),
            ),
            ("SMOVE a b m", Some("15495 SREM a m; 3300 SADD b m")),
            ("XGROUP CREATE b a 0", Some("3300 XGROUP CREATE b a 0")),
            ("RENAME b {b}2", Some("3300 RENAME b {b}2")),
            ("FUNCTION DELETE a", Some("all FUNCTION DELETE a")),
            ("RENAME a b", None),
            ("SORT a STORE b", None),
            ("SWAPDB 0 1", None),
        ] {
            let show = |(slot, part): (Option<u16>, Request)| {
                let slot = slot.map_or("all".into(), |slot| slot.to_string());
                format!("{slot} {}", part.join(&b' ').escape_ascii())
            };
            let parts = split(&Vec::from_iter(line.split(' ').map(Bytes::from))).ok();
            let shown = parts.map(|parts| Vec::from_iter(parts.into_iter().map(show)).join("; "));
            assert_eq!(shown.as_deref(), expected, "{line}");
        }
    }
}
