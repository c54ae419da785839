//! Publishing, and the setting that enables keyspace notifications. Subscriptions belong to connections.

use super::prelude::*;
use crate::base::escape;
use crate::base::limits::{CHANNEL_MAX_BYTES, VALUE_MAX_BYTES};
use crate::kv::ops::reserved::is_sentinel_channel;
use crate::kv::{EventFilter, Message, RelayStamp};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const PUBSUB: &'static [Self] = &[
        spec("PUBLISH", 3, WRITE | PUBSUB | FAST, &[])
            .syntax("channel message")
            .summary(
                "sends the message to all subscribers; counts all, or in Cluster mode those on this node",
            )
            .parser(|args| publish(args, false)),
        spec("SPUBLISH", 3, WRITE | PUBSUB | FAST, &[Key::Channel.at(1)])
            .syntax("shardchannel message")
            .summary("the same as PUBLISH, for clients that use SSUBSCRIBE")
            .parser(|args| publish(args, true)),
    ];
}

operations! {
    writes {
        85 => V2("PUBLISH") Publish { channel: Bytes, payload: Bytes, is_sharded: bool }
            in Scope::Channel { name: channel, payload, is_sharded: *is_sharded }, BOUND_BY_ARGUMENTS;
        86 => V2("notify-keyspace-events") SetEventFilter { filter: EventFilter } in Scope::Keys(&[]);
        // The channels and payloads of another shard's PUBLISH commands.
        225 => V4("relayed messages") RelayMessages { stamp: RelayStamp, messages: Vec<(Bytes, Bytes)> }
            in Scope::Keys(&[]);
    }
    reads {
        85 => V2("notify-keyspace-events") GetEventFilter {} in Scope::Keys(&[]), UNMETERED;
    }
}

impl Args<'_> {
    /// Parses a channel or a pattern. It is copied, because a subscription outlives its request.
    pub(crate) fn channel(&self, at: usize) -> Result<Bytes, Error> {
        match self.bytes(at).len() {
            0..=CHANNEL_MAX_BYTES => Ok(Bytes::copy_from_slice(self.bytes(at))),
            len => Err(err(format!(
                "a channel or pattern can have at most {CHANNEL_MAX_BYTES} bytes; argument {at} has {len}"
            ))),
        }
    }
}

fn publish<A: Parsed>(args: &Args<'_>, is_sharded: bool) -> Result<A, Error> {
    let (channel, payload) = (args.channel(1)?, args.owned(2));
    if is_sentinel_channel(&channel) {
        return Err(err(format!(
            "the channel '{}' is reserved for Sentinel events; clients cannot publish on it",
            escape::excerpt(&channel, 128)
        )));
    }
    if payload.len() > VALUE_MAX_BYTES {
        return Err(err(format!("a message can have at most {VALUE_MAX_BYTES} bytes")));
    }
    write(Publish {
        channel,
        payload,
        is_sharded,
    })
}

impl WriteOp for Publish {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(0, self.payload.len())
    }

    /// Replies 0, because the store knows no subscribers. The connection substitutes the number on its node.
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.publish(Message {
            channel: self.channel.clone(),
            payload: self.payload.clone(),
            is_sharded: self.is_sharded,
            key: None,
        });
        Ok(Reply::Integer(0))
    }

    fn describe(&self, line: &mut Line) {
        let name = if self.is_sharded { "SPUBLISH" } else { "PUBLISH" };
        line.word(name).strings([&self.channel, &self.payload]);
    }
}

impl WriteOp for RelayMessages {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(0, self.messages.iter().map(|(_, payload)| payload.len()).sum())
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        for (channel, payload) in self.messages.iter().cloned() {
            let message = Message {
                channel,
                payload,
                is_sharded: false,
                key: None,
            };
            db.store_mut().publish_relayed(message, self.stamp);
        }
        Ok(Reply::Ok)
    }
}

impl WriteOp for SetEventFilter {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().set_event_filter(self.filter);
        Ok(Reply::Ok)
    }
}

impl ReadOp for GetEventFilter {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let value = Reply::Value(db.store().settings.events.to_string().into());
        Ok(Reply::map([(
            Reply::Value("notify-keyspace-events".into()),
            value,
        )]))
    }
}
