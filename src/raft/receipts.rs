//! Commits in memory: an entry commits once *every* voter holds it, without waiting for any disk. The disks are written
//! as usual, and a majority of them still commits an entry. `doubt` has the elections and the safety argument.
//!
//! The *synced index* is the last entry of the leader's term that a majority has on disk.
//!
//! 1. While it has uncommitted entries and every voter keeps up, the leader asks for *receipts*.
//! 2. A voter sets its `flag`, and then reports how far its log matches in memory. The leader counts itself likewise.
//!    A new session voids the receipts.
//! 3. The leader commits what all voters hold, up to [`UNSYNCED_MAX`] entries beyond the synced index.
//! 4. That pauses until the synced index reaches the last *barrier*: a no-op, a membership, or an entry that the driver
//!    names. So every later leader has this term's first entry, and the membership whose voters gave the receipts.
//! 5. A server that cannot prevent the loss of an entry must not apply it. Learners, removed servers and recovering
//!    voters therefore get a committed entry only once it is synced.

use super::leader::Leader;
use super::message::{LeaseEnvelope, LeaseMessage, MemoryMessage};
use super::node::{Raft, Role};
use super::progress::Progress;
use super::types::{Index, NodeId, Ticks};

/// The most committed entries beyond the synced index. All members must agree on it, because a new leader skips that
/// many indexes after a loss.
pub(super) const UNSYNCED_MAX: u64 = 4096;

/// Commits wait for disks while a voter has taken this long to sync an entry.
pub(crate) const SYNC_MAX_MS: u64 = 100;

/// How often a leader under load repeats its request for receipts.
const REQUEST_INTERVAL_MS: u64 = 100;

/// With fewer voters, a majority is all of them, and a single crash could lose entries.
const VOTERS_MIN: usize = 3;

/// A leader's state for commits in memory.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    are_wanted: bool,
    next_request_at: Ticks,
    barrier: Index,
    /// The end of the log at the last [`Raft::ready`].
    offered: Index,
}

/// Why commits wait for disks, although the driver wants them in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskWait {
    FewVoters,
    /// There is a learner, or the voters are changing.
    Membership,
    /// This voter is down, behind or recovering, or its disk is slow. Only the leader knows that.
    Voter(NodeId),
}

impl Leader {
    /// How far this voter is known to hold the log, with its flag set.
    fn received(&self, peer: NodeId) -> Index {
        self.quorum_progress(peer)
            .map_or(Index(0), |progress| progress.received)
    }
}

impl Raft {
    /// Lets this leader commit in memory, for the rest of its term or until it is told otherwise.
    pub(crate) fn want_receipts(&mut self, are_wanted: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.receipts.are_wanted = are_wanted;
        }
    }

    /// Makes the entries so far commit only once a majority has synced them.
    pub(crate) fn set_barrier(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.receipts.barrier = self.log.last().index;
        }
    }

    /// On the leader, the last entry that is known to survive a crash of all servers.
    pub(crate) fn synced_index(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => Some(leader.synced),
            Role::Follower(_) | Role::Candidate(_) => None,
        }
    }

    /// Replaces [`UNSYNCED_MAX`], so that a test reaches it. All servers need the same value.
    pub(crate) fn limit_unsynced(&mut self, entries: u64) {
        self.unsynced_max = entries;
    }

    /// What keeps commits out of memory, as far as this server knows.
    pub(crate) fn disk_wait(&self) -> Option<DiskWait> {
        let membership = self.memberships.latest();
        // A leader that is being removed would apply entries whose loss it could not prevent.
        let is_leaving = self.is_leader() && !membership.is_voter(self.options.id);
        if membership.is_joint() || !membership.learners.is_empty() || is_leaving {
            return Some(DiskWait::Membership);
        }
        if membership.voters.len() < VOTERS_MIN {
            return Some(DiskWait::FewVoters);
        }
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let keeps_up = |progress: &Progress| progress.keeps_up(self.options.window, SYNC_MAX_MS, self.now);
        let is_late = |id: &NodeId| match *id == self.options.id {
            true => self.disk_busy_ms() >= SYNC_MAX_MS,
            false => !leader.quorum_progress(*id).is_some_and(keeps_up),
        };
        membership
            .voters
            .iter()
            .copied()
            .find(is_late)
            .map(DiskWait::Voter)
    }

    /// Sends what commits in memory need, and updates the flag.
    #[inline]
    pub(super) fn advance_memory_commits(&mut self) {
        if self.flag.is_in_use() {
            if let Role::Leader(leader) = &mut self.role {
                leader.receipts.offered = self.log.last().index;
            }
            self.request_receipts();
            self.send_memory_receipt();
            self.send_commit_notices();
            self.advance_doubt();
        }
    }

    /// Whether entries could commit in memory, but would not be sent before this leader's disk is free again.
    #[inline]
    pub(super) fn has_entries_to_offer(&self) -> bool {
        let is_new = |receipts: &Receipts| receipts.are_wanted && receipts.offered < self.log.last().index;
        self.flag.is_in_use() && matches!(&self.role, Role::Leader(leader) if is_new(&leader.receipts))
    }

    fn request_receipts(&mut self) {
        let is_due = |receipts: &Receipts| receipts.are_wanted && receipts.next_request_at <= self.now;
        if !matches!(&self.role, Role::Leader(leader) if is_due(&leader.receipts))
            || self.log.last().index == self.commit_index
        {
            return;
        }
        let is_possible = self.disk_wait().is_none() && self.flag.on_request(self.now);
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        leader.receipts.next_request_at = self.now.after(REQUEST_INTERVAL_MS);
        let voters = leader.progress.iter();
        let voters = voters.filter(|(id, _)| is_possible && self.memberships.latest().is_voter(**id));
        for (id, session) in Vec::from_iter(voters.map(|(id, progress)| (*id, progress.session))) {
            self.send_memory_message(id, MemoryMessage::AskReceipts { session });
        }
    }

    fn on_receipts_requested(&mut self, from: NodeId, session: u64) {
        if let Role::Follower(follower) = &mut self.role
            && follower.leader == Some(from)
            && self.flag.on_request(self.now)
        {
            // The last receipt may have been lost, so it is repeated.
            follower.receipt = (session.max(follower.receipt.0), Index(0));
        }
    }

    /// A receipt waits for the term, so that this server cannot return to a leader that lacks the entries.
    fn send_memory_receipt(&mut self) {
        if let Role::Follower(follower) = &mut self.role
            && let ((session @ 1.., reported), Some(leader)) = (follower.receipt, follower.leader)
            && reported < follower.matched
            && self.recovering.is_none()
            && self.durability.hard_state_is_durable()
            && self.flag.vouch_for(follower.matched, self.now)
        {
            let index = follower.matched;
            follower.receipt.1 = index;
            self.send_memory_message(leader, MemoryMessage::Receipt { session, index });
        }
    }

    fn on_memory_receipt(&mut self, from: NodeId, session: u64, index: Index) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&from)
            && (session == progress.session && index <= self.log.last().index)
        {
            progress.received = progress.received.max(index);
            self.advance_commit_index();
        }
    }

    /// The last entry that may commit because all voters hold it, or 0.
    #[inline]
    pub(super) fn held_by_all(&mut self) -> Index {
        let Role::Leader(leader) = &self.role else {
            return Index(0);
        };
        if !leader.receipts.are_wanted || leader.synced < leader.receipts.barrier {
            return Index(0);
        }
        let voters = self.memberships.latest().voters.iter();
        let others = voters.filter(|id| **id != self.options.id);
        let held = others.map(|id| leader.received(*id)).min().unwrap_or_default();
        let index = held.min(Index(leader.synced.0.saturating_add(self.unsynced_max)));
        let is_new = index > self.commit_index && self.disk_wait().is_none();
        match is_new && self.flag.vouch_for(index, self.now) {
            true => index,
            false => Index(0),
        }
    }

    /// The last entry for a server whose vote could not prevent the loss of an entry.
    pub(super) fn last_index_without_vote(&self) -> Index {
        let synced = self.synced_index().filter(|synced| *synced < self.commit_index);
        synced.unwrap_or(self.log.last().index)
    }

    /// Tells the followers that wait for a commit. A heartbeat could name only what they have synced.
    pub(super) fn send_commit_notices(&mut self) {
        let (index, mut last) = (self.commit_index, NodeId(0));
        while let Some(peer) = self.follower_after(last) {
            if let Role::Leader(leader) = &mut self.role
                && let Some(progress) = leader.progress.get_mut(&peer)
                && progress.awaits_unsynced_commit(index)
            {
                progress.sent_commit = index;
                self.send_memory_message(peer, MemoryMessage::Commit { index });
            }
            last = peer;
        }
    }

    pub(super) fn step_memory(&mut self, envelope: LeaseEnvelope, message: MemoryMessage) {
        let LeaseEnvelope { from, term, .. } = envelope;
        match message {
            // A pre-vote changes no term.
            MemoryMessage::DoubtingVote { round } => self.on_doubting_vote(from, term, round),
            MemoryMessage::AskConsent { round, last_log } => self.on_consent_request(from, round, last_log),
            MemoryMessage::Consent { round } => self.on_consent(from, term, round),
            _ if term != self.hard_state.term => {}
            MemoryMessage::AskReceipts { session } => self.on_receipts_requested(from, session),
            MemoryMessage::Receipt { session, index } => self.on_memory_receipt(from, session, index),
            MemoryMessage::Commit { index } => self.learn_read_index(from, index),
            MemoryMessage::AskLastIndex { id } => self.on_last_index_request(from, id),
            MemoryMessage::LastIndex { id, index } => self.on_last_index(from, id, index),
        }
    }

    pub(super) fn send_memory_message(&mut self, to: NodeId, message: MemoryMessage) {
        self.send_lease_message(to, LeaseMessage::Memory(message));
    }
}
