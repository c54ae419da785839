//! The messages of `PUBLISH` on their way to the other shards.
//!
//! Only the node that proposed an entry queues its messages, and a batch is never resent, so each arrives at most once.
//! The receiving shard logs the batch with its source, which keeps it from being relayed again. A batch that a later
//! one has overtaken, after a timeout or a leader change, is not delivered, which keeps the order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::base::limits::{RELAY_MAX_BYTES, SHARDS_MAX};
use crate::base::{counter::Counter, lock};
use crate::kv::{RelayMessages, RelayStamp, Store};
use crate::transport::ClusterId;

/// A batch has at most this size, or one message.
const BATCH_BYTES: usize = 192 << 10;

/// One queue, in which each other shard has a position.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    state: Mutex<State>,
    queued: Notify,
    /// The messages that a shard has not confirmed, counted once for each such shard.
    pub(crate) dropped: Counter,
}

#[derive(Debug, Default)]
struct State {
    is_proposer: bool,
    queue: VecDeque<Queued>,
    bytes: usize,
    /// What the node's memory allows, if it has a limit.
    max_bytes: Option<usize>,
    /// The position of the front of the queue.
    first: u64,
    positions: BTreeMap<ClusterId, u64>,
    /// The latest batch from each shard.
    delivered: BTreeMap<ClusterId, (u64, u64)>,
}

#[derive(Debug)]
struct Queued {
    stamp: RelayStamp,
    message: (Bytes, Bytes),
}

impl Queued {
    fn bytes(&self) -> usize {
        size_of::<Queued>() + self.message.0.len() + self.message.1.len()
    }
}

impl State {
    fn pop(&mut self) {
        self.bytes -= self.queue.pop_front().map_or(0, |queued| queued.bytes());
        self.first += 1;
    }

    fn end(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    fn trim(&mut self) {
        let needed = self.positions.values().min().copied().unwrap_or(self.end());
        (self.first..needed).for_each(|_| self.pop());
    }
}

impl Relay {
    /// States whether this node proposed the entries that it applies from now on.
    pub(in crate::node) fn set_proposer(&self, is_proposer: bool) {
        lock(&self.state).is_proposer = is_proposer;
    }

    pub(super) fn bytes(&self) -> usize {
        lock(&self.state).bytes
    }

    pub(super) fn limit_memory(&self, bytes: usize) {
        lock(&self.state).max_bytes = Some(bytes);
    }

    /// Takes the messages of a shard's last entry. Returns whether the local subscribers should get them.
    pub(super) fn on_applied(&self, store: &Store) -> bool {
        let mut state = lock(&self.state);
        if let Some((source, position)) = store.relay_stamp() {
            if state.delivered.len() > 16 * SHARDS_MAX {
                state.delivered.pop_first();
            }
            let latest = state.delivered.entry(source).or_default();
            return std::mem::replace(latest, position.max(*latest)) < position;
        }
        if state.is_proposer && !state.positions.is_empty() {
            // A slice of a log entry would keep all of it alive.
            let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
            let published = store
                .messages()
                .iter()
                .filter(|message| !message.is_sharded && message.key.is_none());
            let sizes = published
                .clone()
                .map(|message| size_of::<Queued>() + message.channel.len() + message.payload.len());
            let max_bytes = state.max_bytes.unwrap_or(usize::MAX).min(RELAY_MAX_BYTES);
            if sizes.sum::<usize>() > max_bytes {
                // They do not fit, and copying them would stall the event loop.
                self.dropped
                    .add((published.count() * state.positions.len()) as u64);
                return true;
            }
            for (number, message) in (0..).zip(published) {
                let queued = Queued {
                    stamp: (store.cluster_id().unwrap_or_default(), (store.applied(), number)),
                    message: (own(&message.channel), own(&message.payload)),
                };
                state.bytes += queued.bytes();
                state.queue.push_back(queued);
                while state.bytes > max_bytes {
                    state.pop();
                }
                self.queued.notify_waiters();
            }
        }
        true
    }

    /// Keeps the messages from now on for this shard.
    pub(in crate::node) fn attach(&self, shard: ClusterId) {
        let mut state = lock(&self.state);
        let end = state.end();
        state.positions.insert(shard, end);
    }

    pub(in crate::node) fn detach(&self, shard: ClusterId) {
        let mut state = lock(&self.state);
        state.positions.remove(&shard);
        state.trim();
    }

    /// Waits for the next batch for this shard. Cancel safe.
    pub(in crate::node) async fn next(&self, shard: ClusterId) -> RelayMessages {
        loop {
            let queued = self.queued.notified();
            match self.take(shard) {
                Some(batch) => return batch,
                None => queued.await,
            }
        }
    }

    fn take(&self, shard: ClusterId) -> Option<RelayMessages> {
        let state = &mut *lock(&self.state);
        let position = state.positions.get_mut(&shard)?;
        self.dropped.add(state.first.saturating_sub(*position));
        *position = state.first.max(*position);
        let mut waiting = state.queue.iter().skip((*position - state.first) as usize);
        let first = waiting.next()?;
        let (stamp, mut bytes) = (first.stamp, first.bytes());
        let more = waiting.take_while(|queued| {
            bytes += queued.bytes();
            bytes <= BATCH_BYTES
        });
        let messages: Vec<_> = [first]
            .into_iter()
            .chain(more)
            .map(|queued| queued.message.clone())
            .collect();
        *position += messages.len() as u64;
        state.trim();
        Some(RelayMessages { stamp, messages })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{LogEntry, Mutation, Publish, Write};

    const OTHER: ClusterId = [2; 16];

    fn apply(relay: &Relay, store: &mut Store, op: impl Into<Mutation>) -> bool {
        store.apply_entry(
            store.applied() + 1,
            1,
            &LogEntry::Write(Write::new(op.into(), None)),
        );
        relay.on_applied(store)
    }

    fn proposer() -> (Relay, Store) {
        let relay = Relay::default();
        relay.set_proposer(true);
        relay.attach(OTHER);
        (relay, Store::at_latest_level())
    }

    #[test]
    fn an_overtaken_batch_is_not_delivered_and_none_is_relayed_again() {
        let (relay, mut store) = proposer();
        for (position, is_delivered) in [((5, 0), true), ((5, 9), true), ((4, 0), false), ((5, 9), false)] {
            let batch = RelayMessages {
                stamp: (OTHER, position),
                messages: vec![("c".into(), "m".into())],
            };
            assert_eq!(apply(&relay, &mut store, batch), is_delivered);
        }
        assert!(relay.take(OTHER).is_none());
    }

    #[test]
    fn a_slow_shard_loses_the_oldest_messages() {
        let (relay, mut store) = proposer();
        let payload = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..100 {
            apply(
                &relay,
                &mut store,
                Publish {
                    channel: "c".into(),
                    payload: payload.clone(),
                    is_sharded: false,
                },
            );
        }
        let kept = std::iter::from_fn(|| relay.take(OTHER)).count();
        assert_eq!(kept, (RELAY_MAX_BYTES >> 20) - 1);
        assert_eq!(
            (relay.dropped.load(), lock(&relay.state).bytes),
            (100 - kept as u64, 0)
        );
    }
}
