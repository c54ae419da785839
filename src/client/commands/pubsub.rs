//! Subscriptions and `PUBSUB`. `PUBLISH` is a write of the state machine.

use super::action::TopicChange;
use super::{Action, Args, CommandSpec, Local, spec};
use crate::kv::flag::*;
use crate::kv::{Error, Key};
use crate::node::TopicKind;

pub(super) const SPECS: &[CommandSpec] = &[
    spec("SUBSCRIBE", -2, READ | PUBSUB | NO_SCRIPT, &[])
        .syntax("channel …")
        .summary("confirms each channel, then streams the messages published to it on any node")
        .parser(|args| change(args, TopicKind::Channel, true)),
    spec("PSUBSCRIBE", -2, READ | PUBSUB | NO_SCRIPT, &[])
        .syntax("pattern …")
        .summary("subscribes to all channels that match a pattern")
        .parser(|args| change(args, TopicKind::Pattern, true)),
    spec(
        "SSUBSCRIBE",
        -2,
        READ | PUBSUB | NO_SCRIPT,
        &[Key::Channel.rest(1)],
    )
    .syntax("shardchannel …")
    .summary("subscribes to the messages of SPUBLISH")
    .parser(|args| change(args, TopicKind::Shard, true)),
    spec("UNSUBSCRIBE", -1, PUBSUB | NO_SCRIPT, &[])
        .syntax("[channel …]")
        .summary("unsubscribes from these channels, or from all")
        .parser(|args| change(args, TopicKind::Channel, false)),
    spec("PUNSUBSCRIBE", -1, PUBSUB | NO_SCRIPT, &[])
        .syntax("[pattern …]")
        .summary("unsubscribes from these patterns, or from all")
        .parser(|args| change(args, TopicKind::Pattern, false)),
    spec("SUNSUBSCRIBE", -1, PUBSUB | NO_SCRIPT, &[Key::Channel.rest(1)])
        .syntax("[shardchannel …]")
        .summary("unsubscribes from these shard channels, or from all")
        .parser(|args| change(args, TopicKind::Shard, false)),
    CommandSpec::TOPICS,
];

fn change(args: &Args<'_>, kind: TopicKind, subscribes: bool) -> Result<Action, Error> {
    let names = (1..args.len())
        .map(|at| args.channel(at))
        .collect::<Result<_, _>>()?;
    let change = TopicChange {
        kind,
        subscribes,
        names,
    };
    Ok(Action::Local(Local::Subscription(change)))
}
