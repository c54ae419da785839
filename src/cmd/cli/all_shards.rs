//! `--all-shards`: runs one command in each shard, in the order of their slots.

use std::io;

use anyhow::anyhow;
use bytes::Bytes;

use super::print::{self, Style};
use super::{Shell, Stop, feed};
use crate::cmd::remote::{Reply, name};
use crate::cmd::{Failure, say, warn};

/// A failure in one shard, or of the output, does not keep the command from the other shards.
pub(super) fn run(mut shell: Shell, args: &[Bytes]) -> Result<(), Failure> {
    if feed::is_stream(args) || matches!(name(args).as_slice(), b"MULTI" | b"SEQ") {
        let text = "cli: --all-shards cannot run a subscription, a feed, MONITOR, MULTI or SEQ";
        return Err(Failure::Usage(anyhow!(text)));
    }
    let shards = shell.runtime.block_on(shell.caller.shards())?;
    if shards.is_empty() {
        return shell.one(args);
    }
    let (mut failed, mut printed) = (0, Ok(()));
    for shard in &shards {
        let calling = async { shell.caller.connect_shard(shard).await?.call(args).await };
        let reply = shell.runtime.block_on(calling);
        let mut reply = reply.unwrap_or_else(|error| {
            warn(format_args!("shard {}: {error}", shard.slots));
            Reply::error("CLUSTERDOWN cannot reach this shard; the command was not executed")
        });
        failed += usize::from(reply.code().is_some());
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
    match failed {
        0 => Ok(()),
        _ => Err(Failure::Work(anyhow!(
            "the command failed in {failed} of {} shards",
            shards.len()
        ))),
    }
}
