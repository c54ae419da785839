//! A follower's read lease: a ReadIndex confirmation that stays valid for a short time. `grants` is the leader's side.
//!
//! While the lease lasts, every committed entry is in this server's log. It begins once the leader has granted it, a
//! ReadIndex that was sent after the request is confirmed, and the log matches up to the index that the grant names.
//! It counts from when the request was sent.
//!
//! Only reads renew a lease, so an idle server holds none. Nothing is resent: the next request replaces a lost one.
//!
//! # Why lease reads are linearizable
//!
//! The log records a *hold time* H: 2.5 heartbeat intervals, and at most 250 ms. A lease lasts H less
//! `raft.max_clock_drift`, so it ends before H has passed on any other clock.
//!
//! 1. A follower's lease counts from when it sent its request, including time spent suspended. A restart or a new term
//!    ends it.
//! 2. The follower uses it only after a ReadIndex that it sent later is confirmed in the same term.
//! 3. For H after the request arrives, the leader commits nothing that the follower has not received in memory.
//! 4. The grant names the leader's last index. The follower uses the lease only once its log matches that far.
//! 5. The follower serves a read from its applied state only if no later entry of its log can change the reply.
//! 6. A new leader commits nothing for H after its election.
//!
//! **Every committed entry is in a holder's log.** Take an entry that is committed while the lease lasts. If the
//! granting leader had it at the grant, rule 4 applies; that includes all that earlier leaders committed. If it
//! appended the entry later, rule 3 applies. A later leader was elected after the lease began, by rule 2, so by rule 6
//! it has committed nothing yet. The holder's applied state is committed, and by rule 5 it gives the reply of every
//! state up to the end of its log. One of those is the committed state at the time of the read, so the read is
//! linearizable.
//!
//! The leader's own lease counts from the start of the last heartbeat round that a quorum confirmed. It rests on rule 6
//! alone, and its reads wait until the commit index is applied.
//!
//! Rule 5 lists the entries that are known to reach only certain keys (`src/kv/apply/pending.rs`). Any other entry
//! conflicts with every read, and a read without fixed keys conflicts with every entry. A conflict falls back to
//! ReadIndex.
//!
//! The argument also holds in these cases:
//!
//! - **Transfers, new voters, restarted voters.** Rule 6 binds the winner of any election, so no voter promises
//!   anything.
//! - **A holder is removed or reconnects.** The leader keeps the hold apart from the follower's progress, and lets it
//!   run out.
//! - **A holder restarts, or has lost entries.** The leader may remember receipts of the old process, but none beyond
//!   the index of a new grant. A recovering node uses no lease.
//! - **Snapshots.** A snapshot has H, and replaces only committed entries of a holder's log.
//! - **Different configurations.** A leader grants only with the H that is committed, so every later leader has it,
//!   applied or not. It logs another H only after a commit in its term, when the earlier leases have ended.
//! - **Splits.** The fence is an entry that conflicts with every read, and the new shards serve only after its commit.
//! - **Writes.** A write that changes nothing is confirmed by a quorum, never by a lease. A wrong clock can only let a
//!   commit pass a holder.

use super::message::{LeaseEnvelope, LeaseMessage};
use super::node::{Raft, Role};
use super::types::{Index, NodeId, Ticks};

/// A lease is renewed after this fraction of its length. A renewal may take as long again, which leaves the last part
/// as a margin.
const RENEWALS_PER_LEASE: u64 = 3;

/// Why a server holds no read lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoLease {
    /// A renewal would take too long, or commits would wait for this server.
    Distant,
    /// This server is behind, or has delayed commits.
    Refused,
    /// The last one has expired, or there is a new leader.
    Expired,
}

/// The lease of a follower in the current term.
#[derive(Debug, Default)]
pub(super) struct Holding {
    until: Ticks,
    request: Option<Request>,
    next_request_at: Ticks,
    /// Why the leader has refused the last request that it responded to, if it has.
    refusal: Option<NoLease>,
    /// Until when the leader may be waiting for receipts.
    receipts_until: Ticks,
    /// The index of the last receipt.
    received: Index,
}

#[derive(Debug)]
struct Request {
    id: u64,
    sent_at: Ticks,
    is_confirmed: bool,
    /// The leader's last index, and the end of the lease.
    grant: Option<(Index, Ticks)>,
}

impl Holding {
    /// Records the response to the ReadIndex request with this ID. IDs rise, so a higher one was sent later.
    pub(crate) fn on_confirmed(&mut self, read_id: u64) {
        if let Some(request) = &mut self.request {
            request.is_confirmed |= read_id > request.id;
        }
    }

    /// The end of the lease, if the log matches the leader's up to `matched`.
    fn end(&self, matched: Index) -> Ticks {
        let confirmed = self.request.as_ref().filter(|request| request.is_confirmed);
        match confirmed.and_then(|request| request.grant) {
            Some((last_index, until)) if last_index <= matched => self.until.max(until),
            _ => self.until,
        }
    }
}

impl Raft {
    /// Until when every committed entry is in this follower's log. That time may have passed.
    pub(crate) fn follower_lease_until(&self) -> Option<Ticks> {
        match &self.role {
            Role::Follower(follower) if !self.is_recovering() => Some(follower.lease.end(follower.matched)),
            _ => None,
        }
    }

    /// Succeeds if every committed entry is in this follower's log. Also asks for a lease or a renewal, if one is due.
    /// `hold_ms` is the hold time in the log.
    pub(crate) fn use_follower_lease(&mut self, hold_ms: u64) -> Result<(), NoLease> {
        let is_held = self.follower_lease_until().is_some_and(|until| self.now < until);
        let reason = self.renew_lease(hold_ms);
        if is_held { Ok(()) } else { Err(reason) }
    }

    /// Returns why the lease would lapse.
    fn renew_lease(&mut self, hold_ms: u64) -> NoLease {
        let interval_ms = self.lease_length_ms(hold_ms) / RENEWALS_PER_LEASE;
        let is_fit = !self.is_recovering() && self.appends_freely();
        let (Some(leader), Some(round_trip_ms), Role::Follower(follower)) =
            (self.leader(), self.reads.round_trip_ms, &mut self.role)
        else {
            return NoLease::Expired;
        };
        let lease = &mut follower.lease;
        if round_trip_ms >= interval_ms {
            return NoLease::Distant;
        }
        let reason = match is_fit {
            true => lease.refusal.unwrap_or(NoLease::Expired),
            false => NoLease::Refused,
        };
        if is_fit && lease.next_request_at <= self.now {
            self.numbers += 1;
            lease.until = lease.end(follower.matched);
            lease.next_request_at = self.now.after(interval_ms);
            lease.request = Some(Request {
                id: self.numbers,
                sent_at: self.now,
                is_confirmed: false,
                grant: None,
            });
            self.reads.needs_request = true;
            self.send_lease_message(leader, LeaseMessage::Request { id: self.numbers });
        }
        reason
    }

    /// Handles the leader's response. A hold time of 0 is a refusal.
    pub(super) fn on_grant(&mut self, id: u64, last_index: Index, hold_ms: u64, is_distant: bool) {
        let length_ms = self.lease_length_ms(hold_ms);
        let Role::Follower(follower) = &mut self.role else {
            return;
        };
        let lease = &mut follower.lease;
        if hold_ms > 0 {
            // The hold began before now, and the leader's clock may be the slower one.
            lease.receipts_until = lease
                .receipts_until
                .max(self.now.after(hold_ms.saturating_mul(2)));
        }
        if let Some(request) = lease.request.as_mut().filter(|request| request.id == id) {
            lease.refusal = match is_distant {
                true => Some(NoLease::Distant),
                false => (hold_ms == 0).then_some(NoLease::Refused),
            };
            request.grant = Some((last_index, request.sent_at.after(length_ms)));
        }
    }

    /// Tells the leader how far the log in memory matches, if the leader may be waiting for that.
    #[inline]
    pub(super) fn send_receipt(&mut self) {
        if let Role::Follower(follower) = &mut self.role
            && self.now < follower.lease.receipts_until
            && follower.lease.received < follower.matched
            && let Some(leader) = follower.leader
        {
            let index = follower.matched;
            follower.lease.received = index;
            self.send_lease_message(leader, LeaseMessage::Receipt { index });
        }
    }

    /// Handles a peer's message about commits in memory, or about a read lease in this term.
    pub(crate) fn step_lease(&mut self, envelope: LeaseEnvelope) {
        if envelope.to != self.options.id {
            return;
        }
        match envelope.message {
            LeaseMessage::Memory(message) => self.step_memory(envelope, message),
            _ if envelope.term != self.hard_state.term => {}
            LeaseMessage::Request { id } => self.on_lease_request(envelope.from, id),
            LeaseMessage::Grant {
                id,
                last_index,
                hold_ms,
                is_distant,
            } => self.on_grant(id, last_index, hold_ms, is_distant),
            LeaseMessage::Receipt { index } => self.on_receipt(envelope.from, index),
        }
    }

    /// Returns the messages about read leases and commits in memory. Call it after [`ready`](Raft::ready). They may be
    /// lost.
    #[inline]
    pub(crate) fn take_lease_messages(&mut self) -> impl Iterator<Item = LeaseEnvelope> {
        self.lease_messages.drain(..)
    }

    /// These messages describe nothing that is durable, so they do not wait for the disk.
    pub(super) fn send_lease_message(&mut self, to: NodeId, message: LeaseMessage) {
        self.lease_messages.push(LeaseEnvelope {
            from: self.options.id,
            to,
            term: self.hard_state.term,
            message,
        });
    }
}
