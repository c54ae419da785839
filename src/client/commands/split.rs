//! `RAFT SPLIT`, the steps of `raftline split`.
//!
//! | Step | On | Effect |
//! | --- | --- | --- |
//! | `INFO` | Any node | See `SplitInfo` |
//! | `USERS` | Any node | `ACL LIST` without the stored users, which the copy brings |
//! | `PROGRAMS` | Any node | The IDs of the programs that have loaded the slots from it |
//! | `BARRIER` | Any node | A linearizable read that a fenced shard serves too |
//! | `FENCE id slots address …` | The old shard | Fences the cluster with this ID, and records the parts |
//! | `BEGIN n`, `CHUNK n data`, `VERIFY n`, `INSTALL n`, `DISCARD n` | A new node | See `SplitStep` |
//! | `COMPLETE id` | The old shard | Records that all parts serve |

use bytes::Bytes;

use super::administration::Administration;
use super::{Action, Args, CommandSpec, administer, err, subcommand};
use crate::base::address::is_address;
use crate::base::limits::SHARDS_MAX;
use crate::base::slot::SlotRange;
use crate::kv::{BeginSplit, CompleteSplit, Error, Mutation, Read, Write};
use crate::node::{ReadMode, SplitStep, Task};

pub(super) const SPEC: CommandSpec = subcommand("SPLIT", -3)
    .denied_with(&["@write"])
    .syntax("step [argument ...]")
    .summary("runs one step of raftline split; only that tool should call it")
    .parser(parse);

/// Whether the audit log omits this task, because a split repeats it many times and it changes nothing.
pub(in crate::client) fn is_repeated(task: &Task) -> bool {
    match task {
        Task::Split(step) => matches!(**step, SplitStep::Info | SplitStep::Chunk(..)),
        task => matches!(task, Task::Read(Read::Barrier, ..)),
    }
}

fn parse(args: &Args<'_>) -> Result<Action, Error> {
    let write = |mutation: Mutation| Ok(Action::Operate(Write::new(mutation, None).into()));
    let upload = || args.integer(3).map(i64::cast_unsigned);
    let step = match (args.text(2).to_ascii_uppercase().as_str(), args.len()) {
        ("INFO", 3) => SplitStep::Info,
        ("USERS", 3) => return administer(Administration::ConfiguredUsers),
        ("PROGRAMS", 3) => return administer(Administration::SlotLoaders),
        ("BARRIER", 3) => {
            let read = Task::barrier(ReadMode::Quorum);
            return Ok(Action::Operate(read));
        }
        ("BEGIN", 4) => SplitStep::Begin(upload()?),
        ("CHUNK", 5) => SplitStep::Chunk(upload()?, args.owned(4)),
        ("VERIFY", 4) => SplitStep::Verify(upload()?),
        ("INSTALL", 4) => SplitStep::Install(upload()?),
        ("DISCARD", 4) => SplitStep::Discard(upload()?),
        ("COMPLETE", 4) => {
            return write(
                CompleteSplit {
                    source: cluster_id(args)?,
                }
                .into(),
            );
        }
        ("FENCE", len @ 6..) if len.is_multiple_of(2) && len <= 4 + 2 * SHARDS_MAX => {
            let parts = (4..len).step_by(2).map(|at| part(args, at));
            let (source, parts) = (cluster_id(args)?, parts.collect::<Result<_, _>>()?);
            return write(BeginSplit { source, parts }.into());
        }
        _ => {
            return Err(err(
                "unknown step, or wrong number of arguments; use raftline split",
            ));
        }
    };
    Ok(Action::Operate(Task::Split(Box::new(step))))
}

fn cluster_id(args: &Args<'_>) -> Result<[u8; 16], Error> {
    let id = u128::from_str_radix(&args.text(3), 16);
    id.map(u128::to_be_bytes)
        .map_err(|_| err("a cluster ID has 32 hexadecimal digits"))
}

fn part(args: &Args<'_>, at: usize) -> Result<(SlotRange, Bytes), Error> {
    let slots = SlotRange::from_argument(&args.text(at)).map_err(err)?;
    match is_address(&args.text(at + 1), 1) {
        true => Ok((slots, args.owned(at + 1))),
        false => Err(err(format!(
            "'{}' is not a HOST:PORT address",
            args.shown(at + 1)
        ))),
    }
}
