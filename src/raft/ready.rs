//! The core's output, and the ordering of messages after disk writes.
//!
//! Safety requires followers and candidates to update stable storage before responding (Raft figure 2), so each of
//! their messages is held until the state that it describes is durable. A leader sends entries at once, and counts
//! itself toward the quorum when they are durable locally (Diss. 10.2.1).
//!
//! One batch is in flight at a time. Changes made meanwhile form the next.

use super::log::Log;
use super::message::Envelope;
use super::types::{Batch, Entry, EntryId, HardState, Index};

/// Work for the driver. The fields may be processed in any order or concurrently, because messages that depend on a
/// disk write are withheld until it completes.
#[derive(Debug, Default)]
pub struct Ready {
    /// Messages to send. They may be lost.
    pub messages: Vec<Envelope>,
    /// State to persist and then report with [`Raft::persisted`](super::Raft::persisted). `None` while the previous
    /// batch is in flight.
    pub batch: Option<Batch>,
    /// Committed entries, to be applied in this order.
    pub committed: Vec<Entry>,
    /// Reads that are confirmed.
    pub reads: Vec<ReadReady>,
    /// The resync is complete and this server counts toward quorums again. Durably clear its recovering flag.
    pub recovered: bool,
    /// This server found that it has lost acknowledged entries. Durably set its recovering flag.
    pub recovering: bool,
    /// InstallSnapshot requests to fill in from the named snapshot and send. Drop any whose chunk is past the end. They
    /// may be lost.
    pub chunks_to_send: Vec<Envelope>,
    /// InstallSnapshot requests from the leader, to store and acknowledge with
    /// [`Raft::chunk_stored`](super::Raft::chunk_stored). They may be lost.
    pub chunks_to_store: Vec<Envelope>,
}

/// A read that may be served once `read_index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The number given to [`Raft::read`](super::Raft::read).
    pub ticket: u64,
    /// The commit index when a quorum confirmed the leader, or later.
    pub read_index: Index,
}

impl Ready {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.batch.is_none()
            && self.committed.is_empty()
            && self.reads.is_empty()
            && !self.recovered
            && !self.recovering
            && self.chunks_to_send.is_empty()
            && self.chunks_to_store.is_empty()
    }
}

/// The state that must be durable before a message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// Term and vote as they are now.
    HardState,
    /// Term and vote, and the log up to here.
    Log(Index),
}

/// The maximum number of messages waiting for the disk, so that heartbeat responses cannot fill memory during a stall.
/// Peers retry the requests whose responses are dropped.
const WAITING_MAX: usize = 4096;

/// Tracks which state is durable, and holds the messages that wait for it.
#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The current, submitted and durable versions of the hard state. Every change is a new version.
    hard_version: u64,
    hard_submitted: u64,
    hard_durable: u64,
    /// The last index submitted to the disk, durable or not.
    log_submitted: Index,
    /// The log is durable up to here.
    log_durable: Index,
    /// The next batch installs the snapshot up to this entry.
    install: Option<EntryId>,
    in_flight: Option<InFlight>,
    /// Messages ready to send, and those waiting for a hard state version and log index.
    messages: Vec<Envelope>,
    waiting: Vec<(u64, Index, Envelope)>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    hard: u64,
    log: Index,
}

impl Durability {
    /// Everything recovered is durable.
    pub(crate) fn new(log: &Log) -> Durability {
        let last = log.last().index;
        Durability {
            log_submitted: last,
            log_durable: last,
            ..Durability::default()
        }
    }

    /// The last index submitted to the disk, durable or not.
    pub(crate) fn log_submitted(&self) -> Index {
        self.log_submitted
    }

    /// The greatest index up to which the log is durable here.
    pub(crate) fn log_durable(&self) -> Index {
        self.log_durable
    }

    /// Whether term and vote are durable as they are now.
    pub(crate) fn hard_state_is_durable(&self) -> bool {
        self.hard_durable == self.hard_version
    }

    /// Records a new term or vote. Waiting messages are dropped, since they may acknowledge entries that the new term's
    /// leader replaces.
    pub(crate) fn hard_state_changed(&mut self) {
        self.hard_version += 1;
        self.waiting.clear();
    }

    /// Entries from `index` on were replaced in memory; whatever the disk holds there no longer counts.
    pub(crate) fn log_changed_from(&mut self, index: Index) {
        let kept = index.prev();
        self.log_submitted = self.log_submitted.min(kept);
        self.log_durable = self.log_durable.min(kept);
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.log = in_flight.log.min(kept);
        }
    }

    /// Schedules a durable snapshot to replace the log up to `last` in the next batch. If the log after it is retained,
    /// submitted entries remain valid. Otherwise only previously committed entries still count as durable, and the log
    /// ends at `last`.
    pub(crate) fn installs(&mut self, last: EntryId, log_stays: bool, was_committed: Index) {
        self.install = Some(last);
        if log_stays {
            self.log_submitted = self.log_submitted.max(last.index);
            return;
        }
        self.log_changed_from(was_committed.next());
        self.log_submitted = last.index;
    }

    /// Sends at once.
    pub(crate) fn send(&mut self, envelope: Envelope) {
        self.messages.push(envelope);
    }

    /// Sends as soon as the required state is durable.
    pub(crate) fn send_when_durable(&mut self, needs: Needs, envelope: Envelope) {
        let log = match needs {
            Needs::HardState => Index(0),
            Needs::Log(index) => index,
        };
        if self.hard_state_is_durable() && log <= self.log_durable {
            self.messages.push(envelope);
        } else if self.waiting.len() < WAITING_MAX {
            self.waiting.push((self.hard_version, log, envelope));
        }
    }

    /// Whether there are messages to send, or unwritten entries while the disk is idle.
    pub(crate) fn has_more(&self, log: &Log) -> bool {
        !self.messages.is_empty() || (self.in_flight.is_none() && self.log_submitted < log.last().index)
    }

    pub(crate) fn take_messages(&mut self) -> Vec<Envelope> {
        std::mem::take(&mut self.messages)
    }

    /// Returns the next batch, unless one is in flight. A single entry may exceed `max_bytes`.
    pub(crate) fn take_batch(&mut self, hard_state: HardState, log: &Log, max_bytes: usize) -> Option<Batch> {
        if self.in_flight.is_some() {
            return None;
        }
        let batch = Batch {
            install: self.install.take(),
            hard_state: (self.hard_version > self.hard_submitted).then_some(hard_state),
            entries: log.slice(self.log_submitted.next(), log.last().index, max_bytes),
        };
        if batch.is_empty() {
            return None;
        }
        if batch.hard_state.is_some() {
            self.hard_submitted = self.hard_version;
        }
        self.log_submitted = batch
            .entries
            .last()
            .map_or(self.log_submitted, |entry| entry.id.index);
        self.in_flight = Some(InFlight {
            hard: self.hard_submitted,
            log: self.log_submitted,
        });
        Some(batch)
    }

    /// Marks the batch in flight as durable and releases the messages that waited for it.
    pub(crate) fn persisted(&mut self) {
        let Some(in_flight) = self.in_flight.take() else {
            return;
        };
        self.hard_durable = self.hard_durable.max(in_flight.hard);
        self.log_durable = self.log_durable.max(in_flight.log);
        let (hard, log) = (self.hard_durable, self.log_durable);
        for (needs_hard, needs_log, envelope) in std::mem::take(&mut self.waiting) {
            if needs_hard <= hard && needs_log <= log {
                self.messages.push(envelope);
            } else {
                self.waiting.push((needs_hard, needs_log, envelope));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::message::{HeartbeatResponse, Message};
    use super::super::types::{EntryId, NodeId, Payload, Term};
    use super::*;

    fn envelope(n: u64) -> Envelope {
        let message = Message::HeartbeatResponse(HeartbeatResponse {
            session: n,
            read_round: 0,
            recovering: false,
            promised_ms: 0,
        });
        Envelope {
            from: NodeId(1),
            to: NodeId(2),
            term: Term(1),
            request_id: 0,
            message,
        }
    }

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::default();
        for term in terms {
            log.append(Term(*term), Payload::Noop);
        }
        log
    }

    fn take(durability: &mut Durability, log: &Log) -> Option<Batch> {
        durability.take_batch(HardState::default(), log, usize::MAX)
    }

    #[test]
    fn a_message_waits_until_the_state_it_depends_on_is_durable() {
        let mut durability = Durability::new(&Log::default());
        let log = log(&[1, 1]);
        durability.send_when_durable(Needs::Log(Index(2)), envelope(1));
        durability.send_when_durable(Needs::HardState, envelope(2));
        assert_eq!(durability.take_messages(), [envelope(2)]);
        assert_eq!(take(&mut durability, &log).unwrap().entries.len(), 2);
        assert!(durability.take_messages().is_empty());
        durability.persisted();
        assert_eq!(durability.take_messages(), [envelope(1)]);
    }

    #[test]
    fn a_new_term_discards_unsent_messages() {
        let mut durability = Durability::new(&Log::default());
        durability.send_when_durable(Needs::Log(Index(1)), envelope(1));
        take(&mut durability, &log(&[1]));
        durability.hard_state_changed();
        durability.persisted();
        assert!(durability.take_messages().is_empty());
    }

    #[test]
    fn a_stalled_disk_does_not_exhaust_memory() {
        let mut durability = Durability::new(&Log::default());
        durability.hard_state_changed();
        for n in 0..2 * WAITING_MAX as u64 {
            durability.send_when_durable(Needs::HardState, envelope(n));
        }
        take(&mut durability, &Log::default());
        durability.persisted();
        assert_eq!(durability.take_messages().len(), WAITING_MAX);
    }

    /// A snapshot replaces the log while a batch is in flight. Nothing is durable until the installing batch is.
    #[test]
    fn a_replaced_log_is_durable_with_the_batch_that_installs() {
        let last = EntryId {
            term: Term(2),
            index: Index(9),
        };
        let mut durability = Durability::new(&Log::default());
        take(&mut durability, &log(&[1, 1, 1]));
        durability.installs(last, false, Index(1));
        let mut installed = Log::new(last, Vec::new());
        installed.append(Term(2), Payload::Noop);
        durability.send_when_durable(Needs::Log(last.index), envelope(1));
        durability.persisted();
        assert_eq!(durability.log_durable(), Index(1), "as far as it was committed");
        let batch = take(&mut durability, &installed).unwrap();
        assert_eq!(
            (batch.install, batch.entries[0].id.index),
            (Some(last), Index(10))
        );
        assert!(durability.take_messages().is_empty());
        durability.persisted();
        assert_eq!(durability.take_messages(), [envelope(1)]);
        assert_eq!(durability.log_durable(), Index(10));
        assert!(take(&mut durability, &installed).is_none(), "installed once");
    }

    /// The log continues after the snapshot: written entries stay durable, and the rest are appended.
    #[test]
    fn a_log_kept_after_an_install_stays_durable() {
        let last = EntryId {
            term: Term(1),
            index: Index(2),
        };
        for handed in [1, 3] {
            let mut durability = Durability::new(&log(&vec![1; handed]));
            let mut whole = log(&[1, 1, 1, 1]);
            durability.installs(last, whole.install(last), Index(0));
            let batch = take(&mut durability, &whole).unwrap();
            assert_eq!(batch.entries[0].id.index, Index(handed as u64 + 1).max(Index(3)));
            assert_eq!(durability.log_durable(), Index(handed as u64));
            durability.persisted();
            assert_eq!(durability.log_durable(), Index(4));
        }
    }

    #[test]
    fn trap_3_33_a_completed_write_of_replaced_entries_does_not_count() {
        let mut durability = Durability::new(&Log::default());
        take(&mut durability, &log(&[1, 1, 1]));
        durability.log_changed_from(Index(2));
        let replaced = log(&[1, 2, 2]);
        assert!(
            take(&mut durability, &replaced).is_none(),
            "one batch is with the disk at a time"
        );
        durability.persisted();
        assert_eq!(durability.log_durable(), Index(1));
        let next = take(&mut durability, &replaced).unwrap();
        assert_eq!(
            next.entries[0].id,
            EntryId {
                term: Term(2),
                index: Index(2)
            }
        );
        durability.persisted();
        assert_eq!(durability.log_durable(), Index(3));
    }
}
