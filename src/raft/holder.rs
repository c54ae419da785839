//! A follower's read lease: a ReadIndex confirmation that stays valid for a short time. `grants` is the leader's side,
//! and `docs/internals/raft.md` has the safety argument.
//!
//! While the lease lasts, every committed entry is in this server's log. It begins once the leader has granted it, a
//! ReadIndex that was sent after the request is confirmed, and the log matches up to the index that the grant names.
//! It counts from when the request was sent.
//!
//! Only reads renew a lease, so an idle server holds none. Nothing is resent: the next request replaces a lost one.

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
    pub fn on_confirmed(&mut self, read_id: u64) {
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

    /// Handles a peer's message about a read lease. One from another term is dropped.
    pub(crate) fn step_lease(&mut self, envelope: LeaseEnvelope) {
        if envelope.term != self.hard_state.term || envelope.to != self.options.id {
            return;
        }
        match envelope.message {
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

    /// Returns the messages about read leases. Call it after [`ready`](Raft::ready). They may be lost.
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
