//! Runs one command in each shard, in the order of their slots: any with `--all-shards`, and by default one that
//! changes the users, functions or settings, of which each shard has a copy.

use std::io;

use anyhow::anyhow;
use bytes::Bytes;

use super::print::{self, Style};
use super::{Shell, Stop, feed};
use crate::base::slot::SlotRange;
use crate::client::{changes_all_keys, changes_all_shards, concerns_all_shards};
use crate::cmd::remote::{Caller, Reply, Shard, Unreachable, name};
use crate::cmd::{Failure, say, warn};

/// Where a change of users, functions or settings goes. A write for all keys needs `OneShard` or `--all-shards`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    AllShards,
    OneShard,
}

/// Whether the result of a command in the shard with these slots could be mistaken for that of all shards.
pub(super) fn is_partial(slots: SlotRange, args: &[Bytes]) -> bool {
    slots != SlotRange::ALL && concerns_all_shards(args)
}

/// Sends a command as far as it must go. Returns one reply, and whether that is from all shards.
pub(super) async fn call(
    caller: &mut Caller,
    args: &[Bytes],
    reach: Reach,
) -> Result<(Reply, bool), Unreachable> {
    let is_unsharded = caller.affinity().slots().is_none() && !caller.affinity().is_pending();
    if reach == Reach::OneShard || is_unsharded {
        return Ok((caller.call(args).await?, false));
    }
    if changes_all_keys(args)
        && caller
            .affinity()
            .slots()
            .is_some_and(|slots| slots != SlotRange::ALL)
    {
        caller.not_executed(&name(args));
        let text = "ERR not sent: this command would change only one shard; pass --all-shards or --one-shard";
        return Ok((Reply::error(text), true));
    }
    if !changes_all_shards(args) {
        return Ok((caller.call(args).await?, false));
    }
    if caller.in_transaction()
        && caller
            .affinity()
            .slots()
            .is_some_and(|slots| slots != SlotRange::ALL)
    {
        caller.not_executed(&name(args));
        let text = "ERR not sent: a transaction changes only one shard; send this command by itself, or pass \
                    --one-shard";
        return Ok((Reply::error(text), true));
    }
    let shards = match caller.in_transaction() {
        true => Ok(None),
        false => caller.listed_shards().await,
    };
    let reply = match shards {
        Ok(Some(shards))
            if !shards
                .iter()
                .any(|shard| shard.is_own && shard.slots == SlotRange::ALL) =>
        {
            let mut replies = Vec::new();
            for shard in &shards {
                replies.push(call_shard(caller, shard, args).await);
            }
            combine(&shards, replies)
        }
        Ok(_) => caller.call(args).await?,
        Err(error) => Reply::error(format!(
            "ERR not sent: {error:#}; --one-shard changes only this shard"
        )),
    };
    Ok((reply, true))
}

async fn call_shard(caller: &Caller, shard: &Shard, args: &[Bytes]) -> Reply {
    let reply = async { caller.connect_shard(shard).await?.call(args).await };
    reply.await.unwrap_or_else(|error| {
        warn(format_args!("shard {}: {error}", shard.slots));
        Reply::error("CLUSTERDOWN cannot reach this shard; the command was not executed")
    })
}

/// The reply that one server would give, unless the shards now differ. Of counts, that is the highest.
fn combine(shards: &[Shard], replies: Vec<Reply>) -> Reply {
    let agree = replies.iter().all(|reply| Some(reply) == replies.first());
    let problems = problems(shards, &replies);
    if problems.is_empty() || agree && Shard::check_coverage(shards).is_ok() {
        let count = |reply: &Reply| reply.clone().into_integer().ok();
        return replies.into_iter().max_by_key(count).unwrap_or(Reply::Nil);
    }
    let cause = replies.into_iter().find_map(|reply| reply.into_result().err());
    let cause = cause.map(|error| format!(": {error}")).unwrap_or_default();
    Reply::error(format!("ERR {problems}{cause}"))
}

/// Empty if the command has succeeded for all slots.
fn problems(shards: &[Shard], replies: &[Reply]) -> String {
    let mut problems = Vec::new();
    if let Err(error) = Shard::check_coverage(shards) {
        problems.push(format!("the command was sent only to the known shards: {error}"));
    }
    let failed = shards
        .iter()
        .zip(replies)
        .filter(|(_, reply)| reply.code().is_some());
    let failed = Vec::from_iter(failed.map(|(shard, _)| shard.slots.to_string()));
    if !failed.is_empty() {
        let (count, all, slots) = (failed.len(), shards.len(), failed.join(", "));
        problems.push(format!(
            "the command failed in {count} of {all} shards, with slots {slots}"
        ));
    }
    problems.join("; ")
}

/// Neither missing slots nor a failure in one shard or of the output keep the command from the other shards.
pub(super) fn run(mut shell: Shell, args: &[Bytes]) -> Result<(), Failure> {
    if feed::is_stream(args) || matches!(name(args).as_slice(), b"MULTI" | b"SEQ") {
        let text = "cli: --all-shards cannot run a subscription, a feed, MONITOR, MULTI or SEQ";
        return Err(Failure::Usage(anyhow!(text)));
    }
    let Some(shards) = shell.runtime.block_on(shell.caller.listed_shards())? else {
        return shell.one(args);
    };
    let (mut replies, mut printed) = (Vec::new(), Ok(()));
    for shard in &shards {
        let mut reply = shell.runtime.block_on(call_shard(&shell.caller, shard, args));
        replies.push(reply.code().map_or(Reply::Nil, |_| reply.clone()));
        let text = |text: &str| Reply::Value(text.to_owned().into());
        match shell.style {
            Style::Json => {
                reply = Reply::Map(vec![
                    text("slots"),
                    text(&shard.slots.to_string()),
                    text("reply"),
                    reply,
                ])
            }
            Style::Terminal => say(format_args!("# shard {}", shard.slots)),
            Style::Raw => {}
        }
        printed = printed.and(
            shell
                .style
                .reply(&reply, print::is_page(args), &mut io::stdout().lock()),
        );
    }
    printed.or_else(|error| Stop::from(error).result())?;
    match problems(&shards, &replies) {
        problems if problems.is_empty() => Ok(()),
        problems => Err(Failure::Work(anyhow!(problems))),
    }
}
