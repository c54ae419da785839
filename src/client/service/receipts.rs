//! Settles the receipts of this node's connections, and renews those whose replies are still on their way.
//!
//! A confirmation goes to the node at once, which logs it together with another entry. Returns and renewals are rare,
//! and are ordinary writes, as are all confirmations below level 9. A task batches them while there are receipts.
//! Losing a receipt here is safe: the leader then returns its elements.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::base::lock;
use crate::kv::{
    Confirmation, ENTRY_RECEIPTS_MAX, FeatureLevel, REDELIVER_AFTER_MS, Reclaim, Reply, SettleReceipts, Write,
};
use crate::node::{Node, Outcome, Task};

/// The pause between two batches, and after a failed one.
const BATCH_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long a batch holds up the next. Two waits in the leader's queue could together exceed a pop's deadline.
const OVERLAP_AFTER: Duration = Duration::from_millis(250);

/// A receipt is first renewed after one to two such periods, and then after each.
const RENEW_INTERVAL: Duration = Duration::from_millis(REDELIVER_AFTER_MS / 5);

/// The most receipts of each kind that are kept for a retry.
const RETRIED_MAX: usize = 256 << 10;

/// How long a node that is shutting down tries to settle its last receipts.
const FLUSH_MAX: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Receipts {
    node: Node,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Those that connections have yet to confirm or return, each with its number of holders. A client's new link can
    /// start before its last one has ended.
    held: BTreeMap<u64, u32>,
    confirmed: Vec<u64>,
    returned: Vec<u64>,
    renewed_at: Option<Instant>,
    /// Receipts grow with the log, so those up to this one date from before the last renewal.
    old_up_to: u64,
    is_running: bool,
}

impl Receipts {
    pub(crate) fn new(node: Node) -> Arc<Receipts> {
        let state = Mutex::default();
        Arc::new(Receipts { node, state })
    }

    /// Keeps a receipt from expiring. The caller must confirm or return it.
    pub(crate) fn hold(self: &Arc<Self>, receipt: u64) {
        let mut state = lock(&self.state);
        *state.held.entry(receipt).or_default() += 1;
        if !std::mem::replace(&mut state.is_running, true) {
            tokio::spawn(Arc::clone(self).run());
        }
    }

    /// Says which replies have left this host, and which have arrived. The former stay held.
    pub(crate) fn confirm(&self, mut confirmation: Confirmation) {
        if confirmation.sent.is_empty() && confirmation.delivered.is_empty() {
            return;
        }
        let state = &mut *lock(&self.state);
        // A retry under ONCE has the same receipt as the first attempt, and only the first outcome counts.
        confirmation
            .delivered
            .retain(|receipt| state.held.remove(receipt).is_some());
        if !(self.has_level_9() && self.node.tell(Task::Confirm(Box::new(confirmation.clone())))) {
            state.confirmed.extend(confirmation.delivered);
        }
    }

    /// Returns the elements of these replies.
    pub(crate) fn give_back(&self, receipts: impl Iterator<Item = u64>) {
        let state = &mut *lock(&self.state);
        state
            .returned
            .extend(receipts.filter(|receipt| state.held.remove(receipt).is_some()));
    }

    /// Stops renewing these receipts for the caller.
    pub(crate) fn release(&self, receipts: impl Iterator<Item = u64>) {
        let held = &mut lock(&self.state).held;
        for receipt in receipts {
            if let Some(holders @ 2..) = held.remove(&receipt) {
                held.insert(receipt, holders - 1);
            }
        }
    }

    /// Renews a receipt that may have expired. Returns whether its elements are still out, if the cluster says.
    pub(crate) async fn reclaim(&self, receipt: u64) -> Option<bool> {
        if !self.has_level_9() {
            return Some(true);
        }
        match self
            .node
            .ask(Write::new(Reclaim { receipt }.into(), None).into())
            .await?
        {
            Outcome::Reply(Reply::Integer(held)) => Some(held > 0),
            _ => None,
        }
    }

    fn has_level_9(&self) -> bool {
        self.node.published().level() >= Some(FeatureLevel::V9)
    }

    /// Waits until all receipts are settled in the log, or for [`FLUSH_MAX`].
    pub(crate) async fn flush(&self) {
        let settled = async {
            while lock(&self.state).is_running {
                sleep(BATCH_INTERVAL).await;
            }
        };
        if timeout(FLUSH_MAX, settled).await.is_err() {
            tracing::warn!("failed to settle the last recorded pops; their elements will be redelivered");
        }
    }

    async fn run(self: Arc<Self>) {
        // Bounded by the request timeout, within which the node replies.
        let (mut in_flight, mut pause) = (FuturesUnordered::new(), BATCH_INTERVAL);
        loop {
            sleep(pause).await;
            let batches = {
                let mut state = lock(&self.state);
                let is_idle =
                    state.held.is_empty() && state.confirmed.is_empty() && state.returned.is_empty();
                if (is_idle && in_flight.is_empty()) || self.node.is_stopped() {
                    *state = State::default();
                    return;
                }
                state.take_batches(Instant::now())
            };
            for batch in batches {
                in_flight.push(self.submit(batch));
            }
            let (start, mut has_failed) = (Instant::now(), false);
            while let Ok(Some(is_settled)) = timeout_at(start + OVERLAP_AFTER, in_flight.next()).await {
                has_failed |= !is_settled;
            }
            pause = if has_failed {
                RETRY_INTERVAL
            } else {
                BATCH_INTERVAL
            };
        }
    }

    /// Returns whether it succeeded. Settling a receipt twice has no effect, so any failure is retried.
    async fn submit(&self, batch: SettleReceipts) -> bool {
        let write = Write::new(batch.clone().into(), None);
        if let Some(Outcome::Reply(Reply::Ok)) = self.node.ask(write.into()).await {
            return true;
        }
        let state = &mut *lock(&self.state);
        for (queue, failed) in [
            (&mut state.confirmed, batch.confirmed),
            (&mut state.returned, batch.returned),
        ] {
            queue.extend(failed);
            queue.truncate(RETRIED_MAX);
        }
        false
    }
}

impl State {
    fn take_batches(&mut self, now: Instant) -> Vec<SettleReceipts> {
        let mut renewed: Vec<u64> = Vec::new();
        if self.renewed_at.is_none_or(|at| at + RENEW_INTERVAL <= now) {
            renewed.extend(self.held.range(..=self.old_up_to).map(|(receipt, _)| receipt));
            self.old_up_to = self.held.keys().next_back().copied().unwrap_or(self.old_up_to);
            self.renewed_at = Some(now);
        }
        let (confirmed, mut returned) = (
            std::mem::take(&mut self.confirmed),
            std::mem::take(&mut self.returned),
        );
        // The latest pops must be undone first.
        returned.sort_unstable_by(|a, b| b.cmp(a));
        let mut lists =
            [&confirmed[..], &returned[..], &renewed[..]].map(|list| list.chunks(ENTRY_RECEIPTS_MAX));
        let next = || {
            let [confirmed, returned, renewed] = lists
                .each_mut()
                .map(|list| list.next().unwrap_or_default().to_vec());
            (confirmed.len() + returned.len() + renewed.len() > 0).then_some(SettleReceipts {
                confirmed,
                returned,
                renewed,
            })
        };
        std::iter::from_fn(next).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_receipt_is_renewed_every_second_until_it_is_settled() {
        let (mut state, start, mut renewals) = (State::default(), Instant::now(), Vec::new());
        for ms in (0..7000).step_by(5) {
            // Each is held for a range of time. The last is settled too soon to need a renewal.
            let spans = [(1, 0..3500), (2, 1005..5500), (3, 4900..5400)];
            let held = spans.into_iter().filter(|(_, span)| span.contains(&ms));
            state.held = held.map(|(receipt, _)| (receipt, 1)).collect();
            for batch in state.take_batches(start + Duration::from_millis(ms)) {
                renewals.extend(batch.renewed.iter().map(|receipt| (ms, *receipt)));
            }
        }
        let expected = [(1000, 1), (2000, 1), (3000, 1), (3000, 2), (4000, 2), (5000, 2)];
        assert_eq!(renewals, expected);
    }

    #[tokio::test]
    async fn a_receipt_stays_held_by_the_next_link_when_the_last_releases_it() {
        let receipts = Receipts::new(Node::channel(16).0);
        [7, 7].into_iter().for_each(|receipt| receipts.hold(receipt));
        for expected in [1, 0] {
            receipts.release([7].into_iter());
            assert_eq!(lock(&receipts.state).held.len(), expected);
        }
    }

    #[tokio::test]
    async fn a_batch_without_a_reply_does_not_hold_up_later_ones() {
        let (node, mut queue) = Node::channel(16);
        let (receipts, mut pending) = (Receipts::new(node), Vec::new());
        for receipt in [1, 2] {
            receipts.hold(receipt);
            receipts.give_back([receipt].into_iter());
            pending.extend(
                timeout(Duration::from_secs(60), queue.recv_tasks())
                    .await
                    .unwrap(),
            );
        }
        assert_eq!(pending.len(), 2);
        assert!(lock(&receipts.state).returned.is_empty());
    }
}
