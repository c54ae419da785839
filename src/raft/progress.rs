//! One follower as its leader sees it (Raft figure 2, "volatile state on leaders").
//!
//! A session changes with every term and connection. The leader applies these rules to a response:
//!
//! 1. Ignore a response from another session.
//! 2. On success, set `match_index = max(match_index, last_index)` and `next_index = max(next_index, match_index + 1)`.
//!    Every request up to `last_index` is no longer in flight.
//! 3. Ignore a rejection if `prev_log_index ≤ match_index`, or if it is for a different position than the current
//!    probe.
//! 4. On any other rejection, probe from the follower's conflict hint, but never below `match_index + 1`.
//! 5. After a timeout, send an empty request that follows the last entry in flight. Resend only if it is rejected.

use std::collections::VecDeque;

use super::distance::RoundTrips;
use super::options::Options;
use super::throttle::CatchUpThrottle;
use super::types::{EntryId, Index, SnapshotHeader, Ticks};

/// A leader's replication state for one follower.
///
/// Invariants: `match_index < next_index`, and `match_index` never decreases, even if responses are reordered.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The greatest index up to which the follower is known to hold the leader's log durably; in
    /// `[0, last_index]`.
    pub match_index: Index,
    /// The same in memory, by its receipts in this session.
    pub(super) received: Index,
    /// The next entry to send; in `[match_index + 1, last_index + 1]`.
    pub next_index: Index,
    /// How entries are sent.
    pub state: State,
    /// The current session. Responses from other sessions are stale and ignored.
    pub session: u64,
    /// When the follower last responded, for check-quorum; initially when leadership began.
    pub last_response: Ticks,
    /// Whether the follower has responded on the current connection.
    pub has_responded: bool,
    /// Whether it has reported on the current connection that it is not recovering.
    pub is_intact: bool,
    /// When a response last made `match_index` grow.
    grew_at: Ticks,
    /// The latest ReadIndex round that the follower has confirmed.
    pub read_round: u64,
    /// The latest round that it has confirmed with a promise that supports this leader's lease.
    pub promised_round: u64,
    /// Measured only for read leases.
    pub(super) round_trips: RoundTrips,
    /// Limits the catch-up rate while the follower lags.
    pub throttle: CatchUpThrottle,
    /// Whether it has installed a snapshot and is still catching up on later entries.
    pub follows_snapshot: bool,
    /// Whether it was in the quorum that confirmed the last read round, and that round was fast.
    pub(super) confirms_reads: bool,
    /// Whether it is told of each commit at once, instead of with the next entry or heartbeat.
    pub(super) is_commit_listener: bool,
    /// The same for the commits up to this index.
    pub(super) awaited_commit: Index,
    /// The highest commit index that it was sent.
    pub(super) sent_commit: Index,
}

/// How entries are sent to a follower.
#[derive(Clone, Debug)]
pub(crate) enum State {
    /// The match point is unknown, so one request is sent at a time.
    Probe {
        /// The request in flight, or all pipelined requests as one if they have timed out.
        outstanding: Option<Sent>,
        /// The number of timeouts at this position.
        retries: u32,
    },
    /// The logs agree up to `next_index - 1` unless something was lost: requests are pipelined.
    Replicate {
        /// The requests in flight, oldest first; bounded by the options' window.
        inflight: VecDeque<Sent>,
    },
    /// The entries that the follower needs are compacted, so it receives a snapshot (Raft 7).
    Snapshot(Box<SnapshotTransfer>),
}

impl State {
    /// Probing, with no request sent yet.
    const PROBE: State = State::Probe {
        outstanding: None,
        retries: 0,
    };
}

/// A snapshot transfer to one follower.
///
/// Chunks are pipelined in order, and each response names the next one expected. `next_chunk` stays within `[acked,
/// acked + MAX_CHUNKS_IN_FLIGHT]`.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotTransfer {
    /// The snapshot.
    pub header: SnapshotHeader,
    /// The number of chunks that the follower has stored.
    acked: u64,
    /// The next chunk to send.
    next_chunk: u64,
    /// The number of chunks that may be in flight.
    window: u64,
    /// The follower has all chunks and is installing the snapshot.
    is_complete: bool,
    /// The follower's position is unknown after a timeout or reconnect. One chunk is sent, and the response says where
    /// to resume, possibly further back.
    is_probing: bool,
    /// Duplicate acknowledgements below this number may be due to resent chunks, and so do not indicate a loss.
    rewinds_from: u64,
    delivery: Delivery,
    /// When the current timeout began.
    at: Ticks,
}

/// Whether the chunks in flight have left the network.
#[derive(Clone, Copy, Debug)]
enum Delivery {
    Unknown,
    /// The delivery checks from this sequence number on were sent after them.
    Checking {
        sequence: u64,
        retries: u32,
    },
    /// The follower has responded to such a check, so it is storing the chunks or they are lost.
    Over,
}

/// The window while the size of the chunks is unknown or the follower is throttled. It keeps a local link busy.
const MIN_CHUNKS_IN_FLIGHT: u64 = 4;

/// With chunks of 128 KiB, this carries 300 MB/s over a round trip of 20 ms.
const MAX_CHUNKS_IN_FLIGHT: u64 = 48;

/// An AppendEntries in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    /// Its number.
    pub sequence: u64,
    /// Its last entry.
    pub last_index: Index,
    /// The size of its entries.
    pub bytes: usize,
    /// When it was sent.
    pub at: Ticks,
}

/// Limits on the AppendEntries in flight to one follower.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// Maximum number of requests.
    pub max_requests: usize,
    /// Maximum size of their entries. One request is always allowed.
    pub max_bytes: usize,
    /// While a request is in flight, the next waits until it has this many bytes of entries, but at most 2 ms.
    pub gather_bytes: usize,
}

/// The maximum delay for batching entries. On a fast link they would wait for the follower's disk anyway, and fewer,
/// larger requests are cheaper for both sides. On a high-latency link, requests are pipelined at this interval.
const BATCH_DELAY_MS: u64 = 2;

/// The window of a throttled follower, which still processes requests in flight during a pause.
const THROTTLED_MAX_REQUESTS: usize = 2;

impl Progress {
    /// Creates the state for a follower whose log is unknown, to be probed at `next_index`.
    pub(crate) fn new(next_index: Index, session: u64, now: Ticks) -> Progress {
        Progress {
            match_index: Index(0),
            next_index,
            received: Index(0),
            state: State::PROBE,
            session,
            last_response: now,
            has_responded: false,
            is_intact: false,
            grew_at: now,
            read_round: 0,
            promised_round: 0,
            round_trips: RoundTrips::default(),
            throttle: CatchUpThrottle::default(),
            follows_snapshot: false,
            confirms_reads: false,
            is_commit_listener: false,
            awaited_commit: Index(0),
            sent_commit: Index(0),
        }
    }

    /// Whether the follower is waiting to learn of this commit index.
    #[inline]
    pub(super) fn awaits_commit(&self, commit_index: Index) -> bool {
        self.awaits_commits() && self.sent_commit < commit_index.min(self.match_index)
    }

    /// The same, if it holds some of those entries only in memory.
    pub(super) fn awaits_unsynced_commit(&self, commit_index: Index) -> bool {
        self.awaits_commits() && self.sent_commit.max(self.match_index) < commit_index.min(self.received)
    }

    #[inline]
    fn awaits_commits(&self) -> bool {
        self.is_commit_listener || self.sent_commit < self.awaited_commit
    }

    /// Returns to probing after a rejection, timeout or reconnect.
    pub(crate) fn probe_from(&mut self, next_index: Index) {
        self.next_index = next_index.max(self.match_index.next());
        self.state = State::PROBE;
    }

    /// Records a response. If it ends a silence, the backoff is reset.
    pub(crate) fn record_response(&mut self, now: Ticks, silence_ms: u64) {
        if let State::Probe { retries, .. } = &mut self.state
            && now.since(self.last_response) >= silence_ms
        {
            *retries = 0;
        }
        self.last_response = now;
        self.has_responded = true;
    }

    /// How long the requests in flight may make no progress. Repeated delivery checks back off.
    pub(crate) fn timeout_ms(&self, options: &Options) -> u64 {
        let retries = match &self.state {
            State::Probe { retries, .. } => *retries,
            State::Replicate { .. } => return options.election_timeout_ms,
            State::Snapshot(transfer) => match transfer.delivery {
                Delivery::Unknown => 0,
                Delivery::Checking { retries, .. } => retries,
                Delivery::Over => return options.election_timeout_ms,
            },
        };
        (options.heartbeat_interval_ms << retries.min(10)).min(options.election_timeout_ms)
    }

    /// Stops sending entries until the follower responds. Returns the last index in flight, for a delivery check.
    pub(crate) fn time_out(&mut self, now: Ticks) -> Option<Index> {
        let (sent, retries) = match &self.state {
            State::Probe { outstanding, retries } => ((*outstanding)?, retries.saturating_add(1)),
            State::Replicate { inflight } => {
                let (last, bytes) = (*inflight.back()?, inflight.iter().map(|sent| sent.bytes).sum());
                self.next_index = self.match_index.next();
                (Sent { bytes, ..last }, 0)
            }
            State::Snapshot(_) => return None,
        };
        let outstanding = Some(Sent { at: now, ..sent });
        self.state = State::Probe { outstanding, retries };
        Some(sent.last_index)
    }

    /// Handles a rejection if it is that of a delivery check for the requests in flight. The backoff continues, because
    /// a follower without capacity drops every copy.
    pub(crate) fn on_check_rejected(&mut self, rejected: u64) {
        match &mut self.state {
            State::Probe { outstanding, .. } => _ = outstanding.take_if(|sent| sent.sequence < rejected),
            State::Replicate { .. } => {}
            State::Snapshot(transfer) => {
                if matches!(transfer.delivery, Delivery::Checking { sequence, .. } if sequence <= rejected) {
                    (transfer.delivery, transfer.at) = (Delivery::Over, self.last_response);
                }
            }
        }
    }

    /// Treats requests in flight as lost: repeats the probe, or probes from the known match point.
    pub(crate) fn restart(&mut self) {
        match self.state {
            State::Probe { .. } => self.probe_from(self.next_index),
            State::Replicate { .. } => self.probe_from(self.match_index.next()),
            State::Snapshot(ref mut transfer) => transfer.probe(),
        }
    }

    /// Switches to sending a snapshot, because the entries after `match_index` are compacted.
    pub(crate) fn send_snapshot(&mut self, header: SnapshotHeader, now: Ticks) {
        self.state = State::Snapshot(Box::new(SnapshotTransfer::new(header, now)));
    }

    /// The snapshot transfer in progress.
    pub(crate) fn snapshot_transfer(&self) -> Option<&SnapshotTransfer> {
        match &self.state {
            State::Snapshot(transfer) => Some(transfer),
            State::Probe { .. } | State::Replicate { .. } => None,
        }
    }

    /// The snapshot transfer in progress, mutably.
    pub(crate) fn snapshot_transfer_mut(&mut self) -> Option<&mut SnapshotTransfer> {
        match &mut self.state {
            State::Snapshot(transfer) => Some(transfer),
            State::Probe { .. } | State::Replicate { .. } => None,
        }
    }

    /// Records that the follower has everything up to `index` durably, from entries or a snapshot.
    pub(crate) fn advance_match_index(&mut self, index: Index) {
        let greatest = self.match_index.max(index);
        if greatest > self.match_index {
            self.grew_at = self.last_response;
        }
        self.match_index = greatest;
        self.next_index = self.next_index.max(self.match_index.next());
    }

    /// Ends the transfer once the follower has the snapshot. Replication resumes if the log, which starts after `base`,
    /// has the next entry.
    pub(crate) fn end_snapshot(&mut self, base: Index) {
        let Some(last) = self.snapshot_transfer().map(SnapshotTransfer::last) else {
            return;
        };
        if self.match_index >= base {
            self.follows_snapshot = true;
            self.next_index = self.match_index.next();
            self.state = State::Replicate {
                inflight: VecDeque::new(),
            };
        } else if self.match_index >= last.index {
            self.probe_from(self.match_index.next());
        }
    }

    /// Abandons a stalled transfer if the log no longer continues from its snapshot, since the follower would need a
    /// newer one anyway.
    pub(crate) fn leave_snapshot_before(&mut self, base: Index) {
        if self
            .snapshot_transfer()
            .is_some_and(|transfer| transfer.is_probing && transfer.last().index < base)
        {
            self.probe_from(self.next_index);
        }
    }

    /// Whether the log in memory, which begins after `base`, lacks what the follower needs next.
    pub(crate) fn needs_compacted_entries(&self, base: Index) -> bool {
        self.next_index <= base
    }

    /// Whether there are entries or a probe to send, given that the log ends at `last_index`.
    pub(crate) fn lacks(&self, last_index: Index) -> bool {
        (self.next_index <= last_index && self.snapshot_transfer().is_none())
            || (matches!(self.state, State::Probe { .. }) && self.match_index < last_index)
    }

    /// Whether flow control allows another request, with `waiting_bytes` of entries unsent. A receipt ends the wait for
    /// a larger batch, but only a sync frees the window.
    pub(crate) fn may_send(&self, window: Window, waiting_bytes: usize, now: Ticks) -> bool {
        match &self.state {
            State::Probe { outstanding, .. } => outstanding.is_none(),
            State::Replicate { inflight } if self.throttle.is_throttled() => {
                inflight.len() < THROTTLED_MAX_REQUESTS
            }
            State::Replicate { inflight } => {
                let Some(last) = inflight.back() else {
                    return true;
                };
                inflight.len() < window.max_requests
                    && inflight.iter().map(|sent| sent.bytes).sum::<usize>() < window.max_bytes
                    && (waiting_bytes >= window.gather_bytes
                        || now.since(last.at) >= BATCH_DELAY_MS
                        || last.last_index <= self.received)
            }
            State::Snapshot(_) => false,
        }
    }

    /// The last entry that the follower was sent, if requests are pipelined.
    pub(super) fn last_sent(&self) -> Option<Index> {
        matches!(self.state, State::Replicate { .. }).then(|| self.next_index.prev())
    }

    /// Whether the follower stores entries within this time, and has half of its window free.
    pub(super) fn keeps_up(&self, window: Window, within_ms: u64, now: Ticks) -> bool {
        let State::Replicate { inflight } = &self.state else {
            return false;
        };
        !self.throttle.is_throttled()
            && inflight.front().is_none_or(|sent| now.since(sent.at) < within_ms)
            && inflight.iter().map(|sent| sent.bytes).sum::<usize>() <= window.max_bytes / 2
    }

    /// When the entries being batched must be sent, if there are any.
    pub(crate) fn batch_deadline(&self, last_index: Index) -> Option<Ticks> {
        match &self.state {
            State::Replicate { inflight } if self.next_index <= last_index => {
                inflight.back().map(|sent| sent.at.after(BATCH_DELAY_MS))
            }
            _ => None,
        }
    }

    /// Notes a request that was just sent.
    pub(crate) fn sent(&mut self, sent: Sent) {
        match &mut self.state {
            State::Probe { outstanding, .. } => *outstanding = Some(sent),
            State::Replicate { inflight } => {
                inflight.push_back(sent);
                self.next_index = sent.last_index.next();
            }
            State::Snapshot(_) => {}
        }
    }

    /// Records a successful AppendEntries. Late and duplicate responses are valid within a session, because a follower
    /// retracts nothing within a term.
    pub(crate) fn accepted(&mut self, sequence: u64, last_index: Index) {
        self.advance_match_index(last_index);
        match &mut self.state {
            State::Probe { outstanding, .. } => {
                let rest = outstanding.filter(|sent| sent.last_index > self.match_index);
                self.state = State::Replicate {
                    inflight: VecDeque::new(),
                };
                if let Some(rest) = rest {
                    self.sent(rest);
                }
            }
            State::Replicate { inflight } => {
                inflight.retain(|sent| sent.sequence != sequence && sent.last_index > last_index);
            }
            State::Snapshot(_) => {}
        }
    }

    /// Whether a rejection is current: it concerns any copy of the current probe, or a pipelined request. A rejection
    /// at or below `match_index` is a reordered, stale response.
    pub(crate) fn is_rejected_by(&self, prev_log_index: Index) -> bool {
        prev_log_index > self.match_index
            && match &self.state {
                State::Probe { .. } => prev_log_index == self.next_index.prev(),
                State::Replicate { .. } => true,
                State::Snapshot(_) => false,
            }
    }

    /// When the requests in flight last made progress or were checked.
    pub(crate) fn waits_since(&self) -> Option<Ticks> {
        match &self.state {
            State::Probe { outstanding, .. } => outstanding.map(|sent| sent.at),
            State::Replicate { inflight } => inflight.front().map(|sent| sent.at.max(self.grew_at)),
            State::Snapshot(transfer) => Some(transfer.at),
        }
    }

    /// How many requests are in flight.
    pub(crate) fn inflight(&self) -> usize {
        match &self.state {
            State::Probe { outstanding, .. } => usize::from(outstanding.is_some()),
            State::Replicate { inflight } => inflight.len(),
            State::Snapshot(transfer) => transfer.next_chunk.saturating_sub(transfer.acked) as usize,
        }
    }
}

impl SnapshotTransfer {
    fn new(header: SnapshotHeader, now: Ticks) -> SnapshotTransfer {
        SnapshotTransfer {
            header,
            acked: 0,
            next_chunk: 0,
            window: MIN_CHUNKS_IN_FLIGHT,
            is_complete: false,
            is_probing: true,
            rewinds_from: 0,
            delivery: Delivery::Unknown,
            at: now,
        }
    }

    /// The snapshot's last entry.
    pub(crate) fn last(&self) -> EntryId {
        self.header.last
    }

    /// Widens the window by one chunk, or narrows it to the number of chunks of this size that fit in `max_bytes`.
    pub(crate) fn resize_window(&mut self, chunk_bytes: usize, max_bytes: usize) {
        let fitting = (max_bytes / chunk_bytes.max(1)) as u64;
        self.window = fitting
            .min(self.window + 1)
            .clamp(MIN_CHUNKS_IN_FLIGHT, MAX_CHUNKS_IN_FLIGHT);
    }

    /// Returns the next chunk number and counts it as sent, if the window allows. The driver ignores numbers past the
    /// end.
    pub(crate) fn take_chunk(&mut self, now: Ticks, is_throttled: bool) -> Option<u64> {
        let limit = match (self.is_probing, is_throttled) {
            (true, _) => 1,
            (false, true) => MIN_CHUNKS_IN_FLIGHT,
            (false, false) => self.window,
        };
        if self.is_complete || self.next_chunk >= self.acked.saturating_add(limit) {
            return None;
        }
        self.restart_timer(now);
        let chunk = self.next_chunk;
        self.next_chunk = chunk.saturating_add(1);
        Some(chunk)
    }

    /// Records that a chunk was sent or stored.
    pub(crate) fn restart_timer(&mut self, now: Ticks) {
        (self.delivery, self.at) = (Delivery::Unknown, now);
    }

    /// Returns the entry for a delivery check with this sequence number, or `None` if the chunks count as lost.
    pub(crate) fn time_out(&mut self, sequence: u64, now: Ticks) -> Option<EntryId> {
        match &mut self.delivery {
            Delivery::Unknown => self.delivery = Delivery::Checking { sequence, retries: 1 },
            Delivery::Checking { retries, .. } => *retries = retries.saturating_add(1),
            Delivery::Over => return None,
        }
        self.at = now;
        Some(self.last())
    }

    /// Sends the chunks in flight again.
    fn rewind(&mut self) {
        self.rewinds_from = self.rewinds_from.max(self.next_chunk.saturating_add(1));
        self.next_chunk = self.acked;
        self.window = MIN_CHUNKS_IN_FLIGHT;
    }

    /// Probes the follower's position by resending the expected chunk, or the last one if it has them all. If that
    /// probe also times out, falls back to chunk 0, which always exists.
    fn probe(&mut self) {
        if self.is_probing {
            self.acked = 0;
        } else if self.is_complete {
            self.acked = self.acked.saturating_sub(1);
        }
        self.is_complete = false;
        self.is_probing = true;
        self.rewind();
    }

    /// Records that the follower expects `next_chunk` or, if `complete`, has all chunks.
    ///
    /// A position below `acked` is stale, except in response to a probe: the follower may have lost its chunks. A
    /// duplicate acknowledgement means that the expected chunk was lost, because chunks arrive in order.
    pub(crate) fn on_chunk_response(&mut self, next_chunk: u64, complete: bool, now: Ticks) {
        if self.is_probing || next_chunk > self.acked || complete && !self.is_complete {
            let starts_here = self.is_probing || complete;
            self.next_chunk = if starts_here {
                next_chunk
            } else {
                self.next_chunk.max(next_chunk)
            };
            self.acked = next_chunk;
            self.is_complete = complete;
            self.is_probing = false;
            self.restart_timer(now);
        } else if next_chunk == self.acked && !self.is_complete && next_chunk >= self.rewinds_from {
            self.rewind();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn sent(sequence: u64, last_index: u64) -> Sent {
        Sent {
            sequence,
            last_index: Index(last_index),
            bytes: 10,
            at: Ticks(0),
        }
    }

    #[test]
    fn trap_3_14_responses_in_any_order_update_both_indexes_correctly() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut progress = Progress::new(Index(1), 1, Ticks(0));
            progress.accepted(0, Index(0));
            let mut responds: Vec<u64> = (1..=20).collect();
            for i in 1..=20 {
                progress.sent(sent(i, i));
            }
            let mut highest = 0;
            while !responds.is_empty() {
                let pick = rng.below(responds.len() as u64) as usize;
                let i = if rng.one_in(3) {
                    responds[pick]
                } else {
                    responds.remove(pick)
                };
                progress.accepted(i, Index(i));
                highest = highest.max(i);
                assert_eq!(
                    (progress.match_index, progress.next_index),
                    (Index(highest), Index(21))
                );
            }
            assert_eq!(progress.inflight(), 0);
        }
    }

    #[test]
    fn a_slow_follower_that_makes_progress_is_not_considered_silent() {
        let (mut progress, _) = gathering();
        (1..=3).for_each(|i| progress.sent(sent(i, i)));
        assert_eq!(progress.waits_since(), Some(Ticks(0)));
        progress.last_response = Ticks(900);
        progress.accepted(1, Index(1));
        assert_eq!(progress.waits_since(), Some(Ticks(900)));
        progress.last_response = Ticks(1000);
        progress.accepted(1, Index(1));
        assert_eq!(progress.waits_since(), Some(Ticks(900)), "nothing new");
    }

    #[test]
    fn a_rejection_counts_only_for_the_current_request() {
        let mut progress = Progress::new(Index(10), 1, Ticks(0));
        progress.sent(sent(5, 12));
        assert!(!progress.may_send(
            Window {
                max_requests: 9,
                max_bytes: 100,
                gather_bytes: 0,
            },
            0,
            Ticks(0)
        ));
        assert!(progress.is_rejected_by(Index(9)));
        assert!(!progress.is_rejected_by(Index(8)));
        progress.accepted(5, Index(12));
        assert!(progress.is_rejected_by(Index(13)));
        assert!(!progress.is_rejected_by(Index(12)));
        progress.probe_from(Index(3));
        assert_eq!(progress.next_index, Index(13));
        assert!(!progress.is_rejected_by(Index(12)));
    }

    fn snapshot_transfer() -> SnapshotTransfer {
        SnapshotTransfer::new(SnapshotHeader::default(), Ticks(0))
    }

    fn chunks(transfer: &mut SnapshotTransfer) -> Vec<u64> {
        std::iter::from_fn(|| transfer.take_chunk(Ticks(0), false)).collect()
    }

    #[test]
    fn the_chunk_window_doubles_each_round_trip_up_to_its_size_in_bytes() {
        for (chunk_bytes, expected) in [(128 << 10, [1, 5, 10, 20, 40, 48]), (1 << 20, [1, 5, 8, 8, 8, 8])] {
            let mut transfer = SnapshotTransfer::new(SnapshotHeader::default(), Ticks(0));
            let rounds = [(); 6].map(|()| {
                let sent = std::iter::from_fn(|| transfer.take_chunk(Ticks(0), false)).count();
                (0..sent).for_each(|_| transfer.resize_window(chunk_bytes, 8 << 20));
                transfer.on_chunk_response(transfer.next_chunk, false, Ticks(0));
                sent
            });
            assert_eq!(rounds, expected);
        }
    }

    #[test]
    fn a_snapshot_transfer_starts_with_a_probe_and_continues_with_a_window() {
        let mut transfer = snapshot_transfer();
        assert_eq!(chunks(&mut transfer), [0]);
        transfer.on_chunk_response(5, false, Ticks(0));
        assert_eq!(chunks(&mut transfer), [5, 6, 7, 8], "some were stored before");
        transfer.on_chunk_response(7, false, Ticks(0));
        assert_eq!(chunks(&mut transfer), [9, 10]);
        transfer.on_chunk_response(6, false, Ticks(0));
        assert_eq!(chunks(&mut transfer), [0; 0], "an old answer");
        transfer.on_chunk_response(7, false, Ticks(0));
        transfer.on_chunk_response(7, false, Ticks(0));
        assert_eq!(
            chunks(&mut transfer),
            [7, 8, 9, 10],
            "it was lost, and is sent again once"
        );
        transfer.on_chunk_response(11, false, Ticks(0));
        assert_eq!(chunks(&mut transfer), [11, 12, 13, 14]);
        transfer.on_chunk_response(11, false, Ticks(0));
        assert_eq!(
            chunks(&mut transfer),
            [0; 0],
            "a needless copy causes no further ones"
        );
        transfer.on_chunk_response(15, true, Ticks(0));
        assert_eq!(chunks(&mut transfer), [0; 0]);
    }

    #[test]
    fn a_silent_follower_is_probed_for_its_snapshot_progress() {
        let mut transfer = snapshot_transfer();
        chunks(&mut transfer);
        transfer.on_chunk_response(5, false, Ticks(0));
        chunks(&mut transfer);
        transfer.probe();
        assert_eq!(chunks(&mut transfer), [5]);
        transfer.on_chunk_response(2, false, Ticks(0));
        assert_eq!(chunks(&mut transfer), [2, 3, 4, 5], "it has lost some");
        transfer.on_chunk_response(6, true, Ticks(0));
        transfer.probe();
        assert_eq!(chunks(&mut transfer), [5], "the last one");
        transfer.probe();
        assert_eq!(chunks(&mut transfer), [0], "the one that there always is");
        transfer.on_chunk_response(u64::MAX, false, Ticks(0));
        assert!(chunks(&mut transfer).len() <= 1, "nonsense ends somewhere");
    }

    #[test]
    fn the_window_bounds_requests_and_bytes() {
        let window = Window {
            max_requests: 3,
            max_bytes: 15,
            gather_bytes: 0,
        };
        let mut progress = Progress::new(Index(1), 1, Ticks(0));
        progress.accepted(0, Index(0));
        progress.sent(Sent {
            bytes: 100,
            ..sent(1, 1)
        });
        assert!(!progress.may_send(window, 0, Ticks(0)));
        progress.accepted(1, Index(1));
        for i in 2..4 {
            assert!(progress.may_send(window, 0, Ticks(0)));
            progress.sent(sent(i, i));
        }
        assert!(!progress.may_send(window, 0, Ticks(0)));
    }

    /// A follower whose log is known, and a window in which requests gather up to 50 bytes.
    fn gathering() -> (Progress, Window) {
        let window = Window {
            max_requests: 9,
            max_bytes: 1000,
            gather_bytes: 50,
        };
        let mut progress = Progress::new(Index(1), 1, Ticks(0));
        progress.accepted(0, Index(0));
        (progress, window)
    }

    #[test]
    fn small_appends_are_batched_while_a_request_is_in_flight() {
        let (mut progress, window) = gathering();
        assert!(progress.may_send(window, 10, Ticks(0)));
        progress.sent(sent(1, 1));
        assert!(!progress.may_send(window, 49, Ticks(0)));
        assert!(
            progress.may_send(window, 50, Ticks(0)),
            "nothing is gained by more"
        );
        progress.accepted(1, Index(1));
        assert!(progress.may_send(window, 10, Ticks(0)));
    }

    #[test]
    fn a_batch_is_sent_at_its_deadline_without_waiting_for_a_response() {
        let (mut progress, window) = gathering();
        progress.sent(sent(1, 1));
        assert_eq!(progress.batch_deadline(Index(1)), None, "nothing waits");
        let until = progress.batch_deadline(Index(2)).unwrap();
        assert!(!progress.may_send(window, 10, Ticks(until.0 - 1)));
        assert!(progress.may_send(window, 10, until));
    }
}
