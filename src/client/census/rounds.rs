//! The receivers of PUBLISH on the other members, if this node cannot count them from its own copy.
//!
//! A follower asks the leader, which has a copy of all subscriptions, so it waits for no more members than the write
//! does. Each member is asked only while that copy is incomplete, or if its patterns take long to match. That second
//! request follows the commit.
//!
//! The messages that a connection submits together share one request, which leaves before they do. The receivers are
//! therefore counted while the messages are being committed, and before a subscriber can react to one by leaving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use super::ask::{Asked, ask, responses, sums};
use super::query::{Fill, Query, Topic, decode_counts};
use crate::base::lock;
use crate::kv::FeatureLevel;
use crate::node::Node;

/// The channels of one request, and later their counts.
#[derive(Debug, Default)]
pub(crate) struct Round {
    request: Mutex<Request>,
    counts: OnceCell<BTreeMap<Topic, usize>>,
}

#[derive(Debug, Default)]
struct Request {
    channels: BTreeSet<Topic>,
    fill: Fill,
    asked: Option<Asked>,
    is_for_leader: bool,
}

/// The rounds that have not started. Only the last takes further channels.
#[derive(Debug, Default)]
pub(crate) struct Rounds(Vec<Arc<Round>>);

impl Rounds {
    /// Returns the round that counts the channel. Call [`Rounds::start`], or drop `self`, before waiting for it.
    pub(crate) fn add(&mut self, channel: Topic) -> Arc<Round> {
        let open = self.0.pop_if(|round| !lock(&round.request).fill.is_full());
        let round = open.unwrap_or_default();
        let mut request = lock(&round.request);
        if request.channels.insert(channel.clone()) {
            request.fill.add(&channel.1);
        }
        drop(request);
        self.0.push(Arc::clone(&round));
        round
    }

    /// Sends the requests. A round that was not started here starts when its counts are needed.
    #[inline]
    pub(crate) fn start(&mut self, node: &Node) {
        if !self.0.is_empty() {
            self.start_all(node);
        }
    }

    #[cold]
    fn start_all(&mut self, node: &Node) {
        // If all its messages were rejected, nothing else refers to a round.
        for round in self.0.drain(..).filter(|round| Arc::strong_count(round) > 1) {
            let mut request = lock(&round.request);
            request.send(node);
        }
    }
}

impl Request {
    fn send(&mut self, node: &Node) {
        let has_copy = node.published().level() >= Some(FeatureLevel::V9);
        let leader = node
            .published()
            .other_leader()
            .filter(|_| has_copy)
            .map(|(id, _)| id);
        let query = leader.map_or(Query::Receivers as fn(_) -> _, |_| Query::AllReceivers);
        (self.asked, self.is_for_leader) = (ask(node, &query(self.topics()), leader), leader.is_some());
    }

    fn topics(&self) -> Vec<Topic> {
        self.channels.iter().cloned().collect()
    }

    async fn counts(&mut self, node: &Node) -> Vec<usize> {
        if self.asked.is_none() {
            self.send(node);
        }
        if self.is_for_leader {
            let response = responses(self.asked.take()).await.unwrap_or_default().pop();
            if let Some(counts) = response.and_then(|(_, response)| decode_counts(&response)) {
                return counts;
            }
            self.asked = ask(node, &Query::Receivers(self.topics()), None);
        }
        sums(self.asked.take(), self.channels.len())
            .await
            .unwrap_or_default()
    }
}

impl Round {
    /// The message is published by now, so a failure to ask is no error, and counts no receivers.
    pub(crate) async fn receivers(&self, channel: &Topic, node: &Node) -> usize {
        let count = || async {
            let mut request = std::mem::take(&mut *lock(&self.request));
            let counts = request.counts(node).await;
            request
                .channels
                .into_iter()
                .zip(counts)
                .collect::<BTreeMap<_, _>>()
        };
        let counts = self.counts.get_or_init(count).await;
        counts.get(channel).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::node::TopicKind;

    #[test]
    fn a_batch_takes_one_request_unless_its_distinct_channels_exceed_the_limits() {
        let rounds = |messages: usize, channels: usize, width: usize| {
            let mut rounds = Rounds::default();
            for n in 0..messages {
                rounds.add((
                    TopicKind::Channel,
                    Bytes::from(format!("{:width$}", n % channels)),
                ));
            }
            rounds.0.len()
        };
        assert_eq!(rounds(3000, 1000, 10), 1);
        assert_eq!(rounds(3000, 3000, 10), 3);
        assert_eq!(rounds(32, 32, 4096), 2);
    }
}
