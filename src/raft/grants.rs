//! The leader's side of the followers' read leases (`holder`, which has the safety argument).
//!
//! A grant starts a *hold*: for the hold time, the leader commits nothing that the follower has not received. A new
//! leader does not know the holders, so it commits nothing at all for that long.
//!
//! Four rules limit what a holder costs the writers. None of them matters for safety.
//!
//! - A follower that is farther away than the quorum, by more than the operator allows, gets no lease (`distance`).
//! - A holder is sent entries no later than any other follower, and reports them before they are durable. Its disk
//!   therefore delays no commit.
//! - No grant extends the wait for a receipt beyond one hold time, and a follower that is behind gets none.
//! - A holder may delay each commit by the round trip between two zones. Longer delays may add up to a twentieth of the
//!   time, or half a hold time at once. Beyond that it is refused, whatever makes it late.

use std::collections::BTreeMap;

use super::leader::Leader;
use super::message::LeaseMessage;
use super::node::{Raft, Role};
use super::progress::{Progress, Window};
use super::types::{Index, NodeId, Ticks};

/// Bounds how long a failed holder or a new leader delays writes, whatever the heartbeat interval.
const HOLD_MAX_MS: u64 = 250;

/// A holder pays for each millisecond that it delays a commit with this many of good service.
const DELAY_PRICE: u64 = 20;

/// The part of each delay that is free: the round trip between two zones.
const FREE_DELAY_MS: u64 = 2;

/// The holds of a leader.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// The hold time, or 0 while no lease may be granted.
    pub hold_ms: u64,
    /// The greatest distance of a holder, if there is a limit.
    distance_max_ms: Option<u64>,
    /// When the leases of earlier terms have ended.
    commits_from: Ticks,
    /// Outlives the follower's progress, because a reconnection or a removal does not end its lease.
    holders: BTreeMap<NodeId, Holder>,
    /// When the first hold that delays a commit ends.
    pub release_at: Option<Ticks>,
}

#[derive(Debug, Default)]
struct Holder {
    until: Ticks,
    /// The follower has the log up to here, or uses no lease until it has.
    received: Index,
    /// The index that a commit waits for it to receive, and since when.
    wait: Option<(Index, Ticks)>,
    /// When it will have paid for its delays.
    owes_until: Ticks,
}

impl Holder {
    /// Charges the wait, if it is over.
    fn settle(&mut self, now: Ticks) {
        let is_over = |(index, _): &mut (Index, Ticks)| *index <= self.received || self.until <= now;
        if let Some((_, since)) = self.wait.take_if(is_over) {
            let delay_ms = now.min(self.until).since(since).saturating_sub(FREE_DELAY_MS);
            self.owes_until = self.owes_until.max(now).after(delay_ms * DELAY_PRICE);
        }
    }

    /// Starts or extends the hold. Returns how long it lasts at least, which is 0 for a refusal.
    fn hold(&mut self, hold_ms: u64, last_index: Index, now: Ticks) -> u64 {
        self.settle(now);
        // It may owe half a hold time, so that one that has failed once is refused.
        if self.owes_until.since(now) > hold_ms / 2 * DELAY_PRICE {
            return 0;
        }
        if self.until <= now {
            self.received = last_index;
        }
        let until = self.wait.map_or(now, |(_, since)| since).after(hold_ms);
        self.until = self.until.max(until);
        until.since(now)
    }
}

impl Leader {
    /// Limits an index that a quorum has stored to what the read leases allow this leader to commit.
    #[inline]
    pub(super) fn committable(&mut self, stored: Index, now: Ticks) -> Index {
        let grants = &mut self.grants;
        if now < grants.commits_from {
            grants.release_at = Some(grants.commits_from);
            return Index(0);
        }
        if grants.holders.is_empty() {
            return stored;
        }
        grants.received_by_holders(&self.progress, stored, now)
    }
}

impl Grants {
    fn received_by_holders(&mut self, all: &BTreeMap<NodeId, Progress>, stored: Index, now: Ticks) -> Index {
        let mut index = stored;
        self.release_at = None;
        for (id, holder) in &mut self.holders {
            let durable = all.get(id).map_or(Index(0), |progress| progress.match_index);
            holder.received = holder.received.max(durable);
            holder.settle(now);
            if now < holder.until && holder.received < stored {
                index = index.min(holder.received);
                holder.wait.get_or_insert((stored, now));
                self.release_at = Some(self.release_at.map_or(holder.until, |at| at.min(holder.until)));
            }
        }
        index
    }
}

impl Raft {
    /// The hold time that this server would use as the leader, or 0 if it is not configured for leases. With the
    /// default drift, a lease then lasts two heartbeat intervals.
    pub(crate) fn configured_hold_ms(&self) -> u64 {
        match self.options.promises_lease {
            true => HOLD_MAX_MS.min(self.options.heartbeat_interval_ms * 5 / 2),
            false => 0,
        }
    }

    /// Makes a leader that has just been elected wait for the leases of earlier terms. `hold_ms` is the last hold time
    /// in its log.
    pub(crate) fn await_earlier_leases(&mut self, hold_ms: u64) {
        if let Role::Leader(leader) = &mut self.role {
            leader.grants.commits_from = self.now.after(hold_ms);
        }
    }

    /// Lets the leader grant leases, to itself too. Every later leader must find this hold time in its log.
    pub(crate) fn grant_leases(&mut self, hold_ms: u64, distance_max_ms: Option<u64>) {
        if let Role::Leader(leader) = &mut self.role {
            leader.grants.hold_ms = hold_ms;
            leader.grants.distance_max_ms = distance_max_ms;
        }
    }

    pub(super) fn on_lease_request(&mut self, from: NodeId, id: u64) {
        let (now, last_index) = (self.now, self.log.last().index);
        let is_member = self.memberships.latest().contains(from);
        let distance_ms = self.distance_ms(from);
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let keeps_up =
            |progress: &Progress| progress.keeps_up(self.options.window, leader.grants.hold_ms, now);
        let is_fit = is_member && leader.quorum_progress(from).is_some_and(keeps_up);
        let grants = &mut leader.grants;
        let is_relevant =
            |holder: &Holder| now < holder.until.max(holder.owes_until) || holder.wait.is_some();
        grants.holders.retain(|_, holder| is_relevant(holder));
        let is_distant = is_fit && grants.distance_max_ms.is_some_and(|max| distance_ms > max);
        let hold_ms = match is_fit && !is_distant && grants.hold_ms > 0 {
            true => grants
                .holders
                .entry(from)
                .or_default()
                .hold(grants.hold_ms, last_index, now),
            false => 0,
        };
        let grant = LeaseMessage::Grant {
            id,
            last_index,
            hold_ms,
            is_distant,
        };
        self.send_lease_message(from, grant);
    }

    pub(super) fn on_receipt(&mut self, from: NodeId, index: Index) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(holder) = leader.grants.holders.get_mut(&from)
            && index <= self.log.last().index
        {
            holder.received = holder.received.max(index);
            if holder.wait.is_some() {
                self.advance_commit_index();
            }
        }
    }

    /// Commits what an expired hold has delayed.
    #[inline]
    pub(super) fn release_holds(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.grants.release_at.take_if(|at| *at <= self.now).is_some()
        {
            self.advance_commit_index();
        }
    }

    /// Sends each holder the entries that another follower was sent, however many requests it has in flight.
    #[inline]
    pub(super) fn replicate_to_holders(&mut self) {
        if matches!(&self.role, Role::Leader(leader) if !leader.grants.holders.is_empty()) {
            while let Some((peer, sent)) = self.holder_to_send_to() {
                if !self.send_append_entries(peer, sent, self.holder_window()) {
                    break;
                }
            }
        }
    }

    fn holder_window(&self) -> Window {
        Window {
            max_requests: usize::MAX,
            gather_bytes: 0,
            ..self.options.window
        }
    }

    /// A holder that may be sent more, and the last index that any follower was sent.
    fn holder_to_send_to(&self) -> Option<(NodeId, Index)> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let sent = leader.progress.values().filter_map(Progress::last_sent).max()?;
        let lags = |progress: &Progress| {
            progress.last_sent().is_some_and(|own| own < sent)
                && progress.may_send(self.holder_window(), 0, self.now)
        };
        let mut holders = leader.grants.holders.iter();
        let (id, _) = holders
            .find(|(id, holder)| self.now < holder.until && leader.progress.get(id).is_some_and(lags))?;
        Some((*id, sent))
    }
}
