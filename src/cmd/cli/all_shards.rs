//! `--all-shards`: runs one command in each shard, in the order of their slots.

use std::io;

use anyhow::anyhow;
use bytes::Bytes;

use super::print::{self, Style};
use super::{Shell, Stop, feed};
use crate::base::slot::SlotRange;
use crate::client::concerns_all_shards;
use crate::cmd::remote::{Reply, Shard, name};
use crate::cmd::{Failure, say, warn};

/// Whether the result of a command in the shard with these slots could be mistaken for that of all shards.
pub(super) fn is_partial(slots: SlotRange, args: &[Bytes]) -> bool {
    slots != SlotRange::ALL && concerns_all_shards(args)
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
    let (mut failed, mut printed) = (Vec::new(), Ok(()));
    for shard in &shards {
        let calling = async { shell.caller.connect_shard(shard).await?.call(args).await };
        let reply = shell.runtime.block_on(calling);
        let mut reply = reply.unwrap_or_else(|error| {
            warn(format_args!("shard {}: {error}", shard.slots));
            Reply::error("CLUSTERDOWN cannot reach this shard; the command was not executed")
        });
        failed.extend(reply.code().map(|_| shard.slots.to_string()));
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
    let mut problems = Vec::new();
    if !failed.is_empty() {
        let (count, all, slots) = (failed.len(), shards.len(), failed.join(", "));
        problems.push(format!(
            "the command failed in {count} of {all} shards, with slots {slots}"
        ));
    }
    if let Err(error) = Shard::check_coverage(&shards) {
        problems.push(format!("the command was sent only to the known shards: {error}"));
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::Work(anyhow!(problems.join("; ")))),
    }
}
