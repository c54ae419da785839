//! Counts the receivers of the messages that a transaction publishes, and those on other members.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;

use crate::client::census::{Round, Rounds};
use crate::client::service::quantum::Quantum;
use crate::node::{Broker, Node, TopicKind};

/// The work that EXEC may spend on counting before it is submitted: enough for about 4,000 channels.
const ATTEMPT_STEPS: usize = 1 << 17;

/// The reply to one PUBLISH.
#[derive(Clone, Debug)]
pub(crate) struct Receivers {
    channel: Bytes,
    is_sharded: bool,
    /// The receivers on this node.
    pub(crate) count: Option<usize>,
    others: Others,
}

/// The receivers on the other members.
#[derive(Clone, Debug)]
enum Others {
    Unasked,
    Asked(Arc<Round>),
    Counted(usize),
}

/// Counts for one transaction. Consecutive messages on the same channel share one count.
pub(crate) struct Counter<'a> {
    broker: &'a Broker,
    steps: usize,
    last: Option<Receivers>,
}

impl Receivers {
    pub(crate) fn new(channel: Bytes, is_sharded: bool) -> Receivers {
        Receivers {
            channel,
            is_sharded,
            count: None,
            others: Others::Counted(0),
        }
    }

    /// The reply, once it is complete.
    pub(crate) fn total(&self) -> Option<usize> {
        match self.others {
            Others::Counted(others) => Some(self.count? + others),
            Others::Unasked | Others::Asked(_) => None,
        }
    }

    pub(crate) fn include_others(&mut self) {
        self.others = Others::Unasked;
    }

    /// Starts to count on the other members, if they are included and that was not done before.
    pub(crate) fn join(&mut self, rounds: &mut Rounds, broker: &Broker) {
        if let Others::Unasked = self.others {
            self.others = match broker.remote_receivers(None, &self.channel, self.is_sharded) {
                Some(count) => Others::Counted(count),
                None => Others::Asked(rounds.add(self.topic())),
            };
        }
    }

    fn topic(&self) -> (TopicKind, Bytes) {
        (TopicKind::direct(self.is_sharded), self.channel.clone())
    }
}

impl Counter<'_> {
    pub(crate) fn new(broker: &Broker) -> Counter<'_> {
        Counter {
            broker,
            steps: 0,
            last: None,
        }
    }

    /// Sets the count, unless that would exceed the transaction's allowance.
    pub(crate) fn attempt(&mut self, receivers: &mut Receivers, quantum: &mut Quantum<'_>) {
        if self.reuse(receivers) || self.steps >= ATTEMPT_STEPS {
            return;
        }
        let mut count = self.broker.receivers(&receivers.channel, receivers.is_sharded);
        while receivers.count.is_none() && self.steps + count.steps() < ATTEMPT_STEPS {
            if let Poll::Ready(count) = count.advance() {
                receivers.count = Some(count);
            }
        }
        self.steps += count.steps();
        quantum.on_steps(count.steps());
        self.last = Some(receivers.clone());
    }

    /// Sets the count, however long that takes.
    pub(crate) async fn complete(
        &mut self,
        receivers: &mut Receivers,
        node: &Node,
        quantum: &mut Quantum<'_>,
    ) {
        if !self.reuse(receivers) {
            let mut count = self.broker.receivers(&receivers.channel, receivers.is_sharded);
            receivers.count = Some(quantum.complete(|| count.advance()).await);
            self.last = Some(receivers.clone());
        }
        if let Others::Asked(round) = &receivers.others {
            let others = round.receivers(&receivers.topic(), node).await;
            quantum.on_request(Duration::ZERO);
            quantum.yield_if_spent().await;
            receivers.others = Others::Counted(others);
        }
    }

    /// Copies the last count if it applies, and returns whether `receivers` has one.
    fn reuse(&self, receivers: &mut Receivers) -> bool {
        if let Some(last) = &self.last
            && (&last.channel, last.is_sharded) == (&receivers.channel, receivers.is_sharded)
        {
            receivers.count = receivers.count.or(last.count);
        }
        receivers.count.is_some()
    }
}
