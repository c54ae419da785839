//! Subscriptions and `PUBSUB`. `PUBLISH` is a write of the state machine.

use bytes::Bytes;

use super::action::{TopicChange, TopicQuery};
use super::{Action, Args, CommandSpec, Flag, Keys, Subcommand, err, spec};
use crate::kv::Error;
use crate::node::TopicKind;

const READS: &[Flag] = &[Flag::Read, Flag::PubSub];

pub(super) const SPECS: &[CommandSpec] = &[
    spec("SUBSCRIBE", -2, READS, Keys::NONE)
        .syntax("channel …")
        .summary("confirms each channel, then streams the messages published to it on any node")
        .parser(|args| change(args, TopicKind::Channel, true)),
    spec("PSUBSCRIBE", -2, READS, Keys::NONE)
        .syntax("pattern …")
        .summary("subscribes to all channels that match a pattern")
        .parser(|args| change(args, TopicKind::Pattern, true)),
    spec("SSUBSCRIBE", -2, READS, Keys::NONE)
        .syntax("shardchannel …")
        .summary("subscribes to the messages of SPUBLISH")
        .parser(|args| change(args, TopicKind::Shard, true)),
    spec("UNSUBSCRIBE", -1, &[Flag::PubSub], Keys::NONE)
        .syntax("[channel …]")
        .summary("unsubscribes from these channels, or from all")
        .parser(|args| change(args, TopicKind::Channel, false)),
    spec("PUNSUBSCRIBE", -1, &[Flag::PubSub], Keys::NONE)
        .syntax("[pattern …]")
        .summary("unsubscribes from these patterns, or from all")
        .parser(|args| change(args, TopicKind::Pattern, false)),
    spec("SUNSUBSCRIBE", -1, &[Flag::PubSub], Keys::NONE)
        .syntax("[shardchannel …]")
        .summary("unsubscribes from these shard channels, or from all")
        .parser(|args| change(args, TopicKind::Shard, false)),
    spec("PUBSUB", -2, READS, Keys::NONE)
        .syntax("CHANNELS|NUMSUB|NUMPAT|SHARDCHANNELS|SHARDNUMSUB|HELP")
        .summary("inspects the subscriptions on this node")
        .subcommands(&[
            Subcommand(
                "CHANNELS",
                "[pattern]",
                "lists the channels that have subscribers",
            ),
            Subcommand(
                "NUMSUB",
                "[channel …]",
                "returns each channel with its number of subscribers",
            ),
            Subcommand("NUMPAT", "", "returns the number of distinct patterns"),
            Subcommand(
                "SHARDCHANNELS",
                "[pattern]",
                "the same as CHANNELS, for shard channels",
            ),
            Subcommand(
                "SHARDNUMSUB",
                "[shardchannel …]",
                "the same as NUMSUB, for shard channels",
            ),
            Subcommand("HELP", "", "lists the subcommands"),
        ])
        .parser(|args| query(args).map(Action::Topics)),
];

fn change(args: &Args<'_>, kind: TopicKind, subscribes: bool) -> Result<Action, Error> {
    let names = channels(args, 1)?;
    Ok(Action::Subscription(TopicChange {
        kind,
        subscribes,
        names,
    }))
}

fn query(args: &Args<'_>) -> Result<TopicQuery, Error> {
    Ok(match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"CHANNELS" | b"SHARDCHANNELS" if args.len() > 3 => {
            let name = args.shown(1);
            return Err(err(format!(
                "unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
            )));
        }
        b"CHANNELS" => TopicQuery::Names(TopicKind::Channel, channels(args, 2)?.pop()),
        b"SHARDCHANNELS" => TopicQuery::Names(TopicKind::Shard, channels(args, 2)?.pop()),
        b"NUMSUB" => TopicQuery::Subscribers(TopicKind::Channel, channels(args, 2)?),
        b"SHARDNUMSUB" => TopicQuery::Subscribers(TopicKind::Shard, channels(args, 2)?),
        b"NUMPAT" => args.expect_len(2).map(|()| TopicQuery::Patterns)?,
        _ => return Err(args.unknown_subcommand()),
    })
}

fn channels(args: &Args<'_>, from: usize) -> Result<Vec<Bytes>, Error> {
    (from..args.len()).map(|at| args.channel(at)).collect()
}
