//! Membership changes by joint consensus (Diss. 4).
//!
//! - A new server joins as a **learner**. This takes one entry, since no quorum changes. The leader promotes it
//!   automatically when it has caught up (`catch_up`).
//! - **Voters** change in two entries (Diss. 4.3): C(old,new) and, once that is committed, C(new). A new leader
//!   completes a change that its predecessor started.
//! - Changes happen one at a time, and only after the leader has committed in its term. Otherwise, changes by
//!   successive leaders could have disjoint quorums.
//! - A **wiped** member has forgotten its votes and log, so it is demoted to learner and its incarnation is cleared.
//!   Its progress is reset whenever its incarnation changes. It is not promoted until the new one is recorded, since
//!   its acknowledgements could come from another incarnation.
//! - A **removed** server receives the log until it learns of its removal or times out, so that it does not keep
//!   campaigning. A removed leader completes the change, transfers leadership and steps down.
//!
//! Joint consensus avoids the known flaw in single-step changes. A learner has no deadline, so a slow node needs no
//! second command. A removed server receives the log for up to four election timeouts.

use std::collections::{BTreeMap, BTreeSet};

use super::catch_up::{CatchUp, CatchUpStatus};
use super::journal::StepDown;
use super::node::{ProposeError, Raft, Role};
use super::progress::Progress;
use super::types::{Addresses, Index, Membership, NodeId, Ticks};

/// How many election timeouts a leader spends trying to notify a removed server.
const REMOVAL_NOTICE_TIMEOUTS: u64 = 4;

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a learner, which is promoted when it has caught up (Diss. 4.2.1). An existing member that is wiped or
    /// unresponsive rejoins with a new incarnation.
    Add {
        /// Its ID.
        id: NodeId,
        /// Where it listens.
        addresses: Addresses,
        /// A server with this ID was rejected for having lost its data directory. The old member is presumed gone
        /// unless it responds.
        is_wiped: bool,
    },
    /// Promotes a caught-up learner to voter.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Records a member's incarnation. If it had a different one, it is reset as by `Add`, and this change must be
    /// repeated.
    Bind(NodeId, u64),
}

/// Why a change was not begun. Nothing was appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This server does not lead, or does not know yet what is committed.
    NotLeader,
    /// Leadership is being transferred.
    Transferring,
    /// Another change is not finished: its last entry is not committed.
    InProgress,
    /// Too much is uncommitted.
    TooMuchUncommitted,
    /// The log is full until the next snapshot.
    LogFull,
    /// The change is invalid or unsafe, for the given reason.
    Refused(String),
}

/// A leader's state for servers that are joining, leaving or recovering.
#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    /// Followers excluded from quorums until they have resynced lost entries, or until the membership records the
    /// incarnation with which they connected.
    pub recovering: BTreeSet<NodeId>,
    /// The learners.
    catch_up: BTreeMap<NodeId, CatchUp>,
    /// Removed servers that may not know of their removal yet.
    leaving: BTreeMap<NodeId, Leaving>,
    /// The earliest time to retry a rejected promotion.
    promotion_due: Ticks,
    /// The leader is no longer a voter and has attempted a transfer.
    is_retiring: bool,
}

/// A removed server that is being notified.
#[derive(Clone, Copy, Debug)]
struct Leaving {
    /// The entry that removes it.
    index: Index,
    /// When to stop trying; set once that entry is committed.
    until: Option<Ticks>,
    /// The heartbeat round that tells it of the commit; set once it has the entry.
    round: Option<u64>,
}

fn rejected<T>(why: impl Into<String>) -> Result<T, ChangeError> {
    Err(ChangeError::Refused(why.into()))
}

impl Raft {
    /// Starts a membership change. It is complete when [`Raft::is_changing`] is false and the membership is as
    /// requested. A later leader finishes an interrupted change. Appends nothing if there is nothing to change.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn change_membership(&mut self, change: Change) -> Result<(), ChangeError> {
        self.check_may_change()?;
        let next = match change {
            Change::Add {
                id,
                addresses,
                is_wiped,
            } => self.membership_with(id, addresses, is_wiped)?,
            Change::Promote(id) => self.membership_promoting(id)?,
            Change::Remove(id) => self.membership_without(id)?,
            Change::Bind(id, incarnation) => self.membership_binding(id, incarnation)?,
        };
        self.append_membership(next)
    }

    /// Changes the addresses of a working member. It keeps its vote and its incarnation, so no quorum changes.
    pub(crate) fn move_member(&mut self, id: NodeId, addresses: Addresses) -> Result<(), ChangeError> {
        self.check_may_change()?;
        self.check_unused(id, &addresses)?;
        let mut next = self.memberships.latest().clone();
        let Some(recorded) = next.addresses.get_mut(&id) else {
            return rejected(format!("node {id} is not a member"));
        };
        // A mistyped ID or address would cut off a working follower. A leader keeps its connections.
        if id != self.options.id && recorded.peer != addresses.peer {
            return rejected(format!(
                "node {id} is already a member, and is responding; to change its peer address, make it the leader"
            ));
        }
        *recorded = addresses;
        self.append_membership(next)
    }

    fn check_may_change(&self) -> Result<(), ChangeError> {
        if !self.has_committed_in_term() {
            return Err(ChangeError::NotLeader);
        }
        if self.is_transferring() {
            return Err(ChangeError::Transferring);
        }
        if self.is_changing() {
            return Err(ChangeError::InProgress);
        }
        Ok(())
    }

    fn append_membership(&mut self, next: Membership) -> Result<(), ChangeError> {
        if next == *self.memberships.latest() {
            return Ok(());
        }
        let Membership {
            voters,
            outgoing,
            learners,
            ..
        } = &next;
        tracing::info!(?voters, ?outgoing, ?learners, "changing the membership");
        match self.leader_append(next.into()) {
            Ok(_) => Ok(()),
            Err(ProposeError::NotLeader) => Err(ChangeError::NotLeader),
            Err(ProposeError::Transferring) => Err(ChangeError::Transferring),
            Err(ProposeError::TooMuchUncommitted) => Err(ChangeError::TooMuchUncommitted),
            Err(ProposeError::LogFull) => Err(ChangeError::LogFull),
        }
    }

    /// Whether a membership change is in progress, as far as this server knows.
    pub fn is_changing(&self) -> bool {
        self.memberships.latest_index() > self.commit_index || self.memberships.latest().is_joint()
    }

    /// Whether this server's removal is committed and it has no live leader. The second condition matters because a
    /// server that is added again under its old ID replays its own removal while catching up.
    pub fn is_removed(&self) -> bool {
        let has_live_leader = match &self.role {
            Role::Follower(follower) => {
                follower.leader.is_some()
                    && self.now.since(follower.last_heard) < self.options.election_timeout_ms
            }
            Role::Candidate(_) | Role::Leader(_) => true,
        };
        let id = self.options.id;
        let is_member = || self.committed_membership().contains(id) || self.memberships.latest().contains(id);
        self.was_member && !has_live_leader && !is_member()
    }

    /// See [`Status::is_struck_out`](super::node::Status::is_struck_out).
    pub(super) fn is_struck_out(&self) -> bool {
        let (id, latest) = (self.options.id, self.memberships.latest_index());
        !self.memberships.latest().contains(id) && self.memberships.had(id, latest)
    }

    /// The latest membership that is committed.
    pub(super) fn committed_membership(&self) -> &Membership {
        static NONE: Membership = Membership::NONE;
        let known = self.memberships.at(self.commit_index);
        known.map_or(&NONE, |(_, membership)| membership)
    }

    /// Whether this is a member that [`Change::Add`] must not reset.
    pub(crate) fn is_presumed_alive(&self, id: NodeId, is_wiped: bool) -> bool {
        let progress = self.progress_of(id);
        let is_late =
            |progress: &Progress| self.now.since(progress.last_response) >= self.options.election_timeout_ms;
        let has_responded = progress.is_none_or(|progress| progress.has_responded);
        // A new leader has had no responses yet, so it presumes that members are alive. Wiped members are the
        // exception, or frequent leader changes could keep them out forever.
        let responds = !progress.is_some_and(is_late) && (has_responded || !is_wiped);
        self.memberships.latest().contains(id) && responds && !self.has_other_incarnation(id)
    }

    /// Whether this is the leader itself, or a follower that has responded to it after `time`.
    pub(crate) fn has_responded_after(&self, id: NodeId, time: Ticks) -> bool {
        let is_recent = |progress: &Progress| progress.has_responded && progress.last_response > time;
        id == self.options.id || self.progress_of(id).is_some_and(is_recent)
    }

    /// The membership after adding a server or resetting a member.
    fn membership_with(
        &self,
        id: NodeId,
        addresses: Addresses,
        is_wiped: bool,
    ) -> Result<Membership, ChangeError> {
        let latest = self.memberships.latest();
        if self.is_presumed_alive(id, is_wiped) {
            let has_responded = self.progress_of(id).is_none_or(|progress| progress.has_responded);
            let how = if has_responded {
                "and is responding"
            } else {
                "and may be about to respond"
            };
            return rejected(format!("node {id} is already a member, {how}"));
        }
        self.check_unused(id, &addresses)?;
        let mut next = latest.clone();
        next.addresses.insert(id, addresses);
        self.reset_to_learner(id, &mut next)?;
        Ok(next)
    }

    fn check_unused(&self, id: NodeId, addresses: &Addresses) -> Result<(), ChangeError> {
        let latest = self.memberships.latest();
        let is_taken = |other: &Addresses| other.peer == addresses.peer || other.client == addresses.client;
        let mut others = latest.addresses.iter().filter(|(other, _)| **other != id);
        if let Some((other, _)) = others.find(|(_, theirs)| is_taken(theirs)) {
            // With a shared address, messages for one member would reach the other.
            return rejected(format!("node {other} already has one of these addresses"));
        }
        Ok(())
    }

    /// Makes the server a learner with no recorded incarnation.
    fn reset_to_learner(&self, id: NodeId, next: &mut Membership) -> Result<(), ChangeError> {
        next.learners.insert(id);
        next.incarnations.remove(&id);
        if next.voters.remove(&id) {
            self.make_joint(next)?;
        }
        Ok(())
    }

    fn membership_promoting(&self, id: NodeId) -> Result<Membership, ChangeError> {
        let latest = self.memberships.latest();
        if latest.voters.contains(&id) {
            // The leader may have just promoted it automatically.
            return Ok(latest.clone());
        }
        if !latest.learners.contains(&id) {
            return rejected(format!("node {id} is not a member"));
        }
        if !latest.incarnations.contains_key(&id) {
            return rejected(format!("node {id} has not been connected since it was added"));
        }
        if let Some(why) = self.why_not_up_to_date(id) {
            return rejected(format!("node {id} {why}"));
        }
        if !self.knows_its_membership(id) {
            return rejected(format!("node {id} has not replicated the current membership yet"));
        }
        let mut next = latest.clone();
        next.learners.remove(&id);
        next.voters.insert(id);
        self.make_joint(&mut next)?;
        Ok(next)
    }

    fn membership_without(&self, id: NodeId) -> Result<Membership, ChangeError> {
        let latest = self.memberships.latest();
        if !latest.contains(id) {
            return rejected(format!("node {id} is not a member"));
        }
        let mut next = latest.clone();
        if next.voters.remove(&id) {
            if next.voters.is_empty() {
                return rejected(format!("node {id} is the last voter"));
            }
            self.make_joint(&mut next)?;
        } else {
            next.learners.remove(&id);
            next.forget_strangers();
        }
        Ok(next)
    }

    /// Records a member's first incarnation. A member with a different one is reset as by `Add`, and is bound once it
    /// is no longer a voter.
    fn membership_binding(&self, id: NodeId, incarnation: u64) -> Result<Membership, ChangeError> {
        let latest = self.memberships.latest();
        if !latest.contains(id) {
            return rejected(format!("node {id} is not a member"));
        }
        let mut next = latest.clone();
        match latest.incarnations.get(&id) {
            Some(bound) if *bound != incarnation => self.reset_to_learner(id, &mut next)?,
            _ => drop(next.incarnations.insert(id, incarnation)),
        }
        Ok(next)
    }

    /// Returns a member whose incarnation is unrecorded or has changed, with that incarnation. The member must have
    /// responded on its latest connection, which could otherwise belong to a dead process with a discarded directory.
    pub fn unbound(&self) -> Option<(NodeId, u64)> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let latest = self.memberships.latest();
        latest.voters.iter().chain(&latest.learners).find_map(|id| {
            let incarnation = match leader.progress.get(id) {
                Some(progress) => self
                    .peer_incarnations
                    .get(id)
                    .filter(|_| progress.has_responded)?,
                None => &self.incarnation,
            };
            (latest.incarnations.get(id) != Some(incarnation)).then_some((*id, *incarnation))
        })
    }

    /// Turns `next` into C(old,new). Fails unless a majority of both voter sets is responsive and up to date, since the
    /// cluster could not commit otherwise.
    fn make_joint(&self, next: &mut Membership) -> Result<(), ChangeError> {
        next.outgoing = self.memberships.latest().voters.clone();
        for (voters, which) in [(&next.outgoing, "present"), (&next.voters, "new")] {
            let (able, unable): (Vec<NodeId>, Vec<NodeId>) = voters
                .iter()
                .partition(|id| self.why_not_up_to_date(**id).is_none());
            if 2 * able.len() <= voters.len() {
                let majority = voters.len() / 2 + 1;
                let reasons: Vec<String> = unable
                    .into_iter()
                    .filter_map(|id| Some(format!("node {id} {}", self.why_not_up_to_date(id)?)))
                    .collect();
                return rejected(format!(
                    "the {which} voters are {}, a majority is {majority}, and only {} are available: {}",
                    voters.len(),
                    able.len(),
                    reasons.join("; ")
                ));
            }
        }
        Ok(())
    }

    /// Explains why the cluster cannot tolerate the temporary loss of this server; `None` if it can.
    pub fn why_not_spared(&self, id: NodeId) -> Option<String> {
        if !self.has_committed_in_term() || self.is_changing() {
            return Some("a membership change is in progress, or the leader was only just elected".into());
        }
        let voters = &self.memberships.latest().voters;
        let others = voters.iter().filter(|voter| **voter != id);
        let unable =
            others.filter_map(|voter| Some(format!("node {voter} {}", self.why_not_up_to_date(*voter)?)));
        let unable: Vec<String> = unable.collect();
        let able = voters.len() - unable.len() - usize::from(voters.contains(&id));
        (2 * able <= voters.len()).then(|| {
            let majority = voters.len() / 2 + 1;
            let others = format!("{able} other voters are available, and a majority is {majority}");
            [vec![others], unable].concat().join("; ")
        })
    }

    /// Whether a follower has the current membership. It grants no votes until it finds itself in one.
    fn knows_its_membership(&self, id: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let held = leader.progress.get(&id).map(|progress| progress.match_index);
        held.is_some_and(|held| held >= self.memberships.latest_index())
    }

    /// Whether this is the leader itself, or an up-to-date follower that responds.
    pub(crate) fn is_working(&self, id: NodeId) -> bool {
        self.why_not_up_to_date(id).is_none() && !self.has_other_incarnation(id)
    }

    /// Explains why a quorum should not depend on this server; `None` if it can.
    fn why_not_up_to_date(&self, id: NodeId) -> Option<String> {
        let Role::Leader(leader) = &self.role else {
            return Some("is not a follower of this node".to_string());
        };
        if id == self.options.id {
            return None;
        }
        let Some(progress) = leader.progress.get(&id) else {
            return Some("is not a member".to_string());
        };
        if leader.reconfiguration.recovering.contains(&id) {
            return Some("is recovering lost data".to_string());
        }
        let silent_ms = self.now.since(progress.last_response);
        if silent_ms > 3 * self.options.heartbeat_interval_ms {
            return Some(format!("has not responded for {silent_ms} ms"));
        }
        let (held, last) = (progress.match_index, self.log.last().index);
        let lacks_bytes = self.log.size_bytes(held, last);
        let is_near =
            held.next() >= self.log.first_index() && lacks_bytes <= self.options.max_uncommitted_bytes;
        if held >= leader.term_start && is_near {
            return None;
        }
        Some(format!("holds entries up to {held} of {last}"))
    }

    /// Performs the leader's automatic membership steps.
    pub(super) fn continue_change(&mut self) {
        self.was_member = self.was_member || self.memberships.had(self.options.id, self.commit_index);
        self.observe_learners();
        self.notify_removed_servers();
        if !self.has_committed_in_term() || self.is_transferring() {
            return;
        }
        let latest = self.memberships.latest();
        if self.memberships.latest_index() > self.commit_index {
            // Wait for the latest membership to commit.
        } else if latest.is_joint() {
            let next = latest.without_outgoing();
            tracing::info!(voters = ?next.voters, learners = ?next.learners, "leaving the joint configuration");
            self.append_unchecked(next.into());
        } else if !latest.voters.contains(&self.options.id) {
            self.retire();
        } else {
            self.promote_learner();
        }
    }

    /// After its removal is committed, the leader transfers leadership, and steps down even if that fails.
    fn retire(&mut self) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let has_tried = std::mem::replace(&mut leader.reconfiguration.is_retiring, true);
        if has_tried || self.transfer(None).is_err() {
            self.step_down(StepDown::Removed);
        }
    }

    fn observe_learners(&mut self) {
        let (last_index, now) = (self.log.last().index, self.now);
        if let Role::Leader(leader) = &mut self.role {
            for (id, catch_up) in &mut leader.reconfiguration.catch_up {
                if let Some(progress) = leader.progress.get(id) {
                    catch_up.observe(progress.match_index, last_index, now);
                }
            }
        }
    }

    fn promote_learner(&mut self) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        if self.now < leader.reconfiguration.promotion_due {
            return;
        }
        let (now, timeout_ms) = (self.now, self.options.election_timeout_ms);
        let bound = &self.memberships.latest().incarnations;
        let mut learners = leader.reconfiguration.catch_up.iter();
        let fit = learners.find(|(id, catch_up)| {
            catch_up.is_caught_up(now, timeout_ms)
                && bound.contains_key(id)
                && self.why_not_up_to_date(**id).is_none()
                && self.knows_its_membership(**id)
        });
        let Some((id, _)) = fit else {
            return;
        };
        let (id, due) = (*id, now.after(self.options.heartbeat_interval_ms));
        if let Err(error) = self.change_membership(Change::Promote(id)) {
            tracing::debug!(%id, ?error, "cannot promote a caught-up learner yet");
            if let Role::Leader(leader) = &mut self.role {
                leader.reconfiguration.promotion_due = due;
            }
        }
    }

    /// Sends removed servers their removal entry and a heartbeat that commits it, so that they stop campaigning.
    /// Replication to them ends when they confirm or time out.
    fn notify_removed_servers(&mut self) {
        let (now, commit_index) = (self.now, self.commit_index);
        let until = now.after(REMOVAL_NOTICE_TIMEOUTS * self.options.election_timeout_ms);
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if leader.reconfiguration.leaving.is_empty() {
            return;
        }
        let next_round = leader.rounds.latest() + 1;
        let (mut should_notify, mut gone) = (false, Vec::new());
        for (id, leaving) in &mut leader.reconfiguration.leaving {
            let Some(progress) = leader.progress.get(id) else {
                gone.push(*id);
                continue;
            };
            if commit_index < leaving.index {
                continue;
            }
            let is_over = *leaving.until.get_or_insert(until) <= now;
            if is_over || leaving.round.is_some_and(|round| progress.read_round >= round) {
                gone.push(*id);
            } else if leaving.round.is_none() && progress.match_index >= leaving.index {
                leaving.round = Some(next_round);
                should_notify = true;
            }
        }
        for id in gone {
            leader.progress.remove(&id);
            leader.reconfiguration.leaving.remove(&id);
            leader.reconfiguration.recovering.remove(&id);
        }
        if should_notify {
            leader.start_round(now);
            self.broadcast_heartbeat();
        }
    }

    /// Puts a membership into effect as the leader appends it (Diss. 4.1).
    pub(super) fn enter_membership(&mut self, index: Index, next: Membership) {
        let before = self.memberships.latest().clone();
        self.memberships.append(index, next);
        let latest = self.memberships.latest().clone();
        if let Role::Leader(leader) = &mut self.role
            && (&before.voters, &before.outgoing) != (&latest.voters, &latest.outgoing)
        {
            leader.lease.restart();
            leader.heartbeat_due = self.now;
        }
        for id in latest.others(self.options.id) {
            let is_same = before.incarnations.get(&id) == latest.incarnations.get(&id);
            if !is_same || !before.contains(id) {
                self.renew_progress(id);
            }
        }
        self.classify_followers(&latest);
    }

    /// Initializes a new leader's progress for all members, and for servers whose removal is uncommitted.
    pub(super) fn init_progress(&mut self) {
        let (latest, id) = (self.memberships.latest().clone(), self.options.id);
        let before = self.committed_membership().others(id);
        let all: BTreeSet<NodeId> = before.chain(latest.others(id)).collect();
        for id in all {
            self.renew_progress(id);
        }
        self.classify_followers(&latest);
    }

    /// On the leader, the current session with a follower. It changes with each connection.
    pub fn session_with(&self, id: NodeId) -> Option<u64> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        leader.progress.get(&id).map(|progress| progress.session)
    }

    /// If `session` is still current, starts a new one and treats the follower as unresponsive until it responds again.
    /// Responses already in flight are ignored.
    pub fn doubt(&mut self, id: NodeId, session: u64) {
        if self.session_with(id) != Some(session) {
            return;
        }
        self.reset_progress(id);
        let silent_ms = 4 * self.options.heartbeat_interval_ms;
        let long_ago = Ticks(self.now.0.saturating_sub(silent_ms));
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&id)
        {
            progress.last_response = progress.last_response.min(long_ago);
        }
    }

    /// Forgets a follower's progress after a new incarnation or data loss. The new session invalidates acknowledgements
    /// still in flight.
    pub(super) fn renew_progress(&mut self, id: NodeId) {
        let (next_index, session) = (self.log.last().index.next(), self.next_number());
        if let Role::Leader(leader) = &mut self.role {
            let progress = Progress::new(next_index, session, self.now);
            leader.progress.insert(id, progress);
            if let Some(catch_up) = leader.reconfiguration.catch_up.get_mut(&id) {
                *catch_up = CatchUp::new(next_index.prev(), self.now);
            }
            leader.heartbeat_due = self.now;
        }
    }

    /// Updates which followers are learners and which are leaving.
    fn classify_followers(&mut self, latest: &Membership) {
        let (last_index, now) = (self.log.last().index, self.now);
        let index = self.memberships.latest_index();
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let Reconfiguration {
            catch_up, leaving, ..
        } = &mut leader.reconfiguration;
        catch_up.retain(|id, _| latest.learners.contains(id));
        for id in &latest.learners {
            catch_up.entry(*id).or_insert(CatchUp::new(last_index, now));
        }
        leaving.retain(|id, _| !latest.contains(*id));
        for id in leader.progress.keys().filter(|id| !latest.contains(**id)) {
            leaving.entry(*id).or_insert(Leaving {
                index,
                until: None,
                round: None,
            });
        }
    }

    pub(super) fn catch_up_status(&self, id: NodeId) -> Option<CatchUpStatus> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let held = leader.progress.get(&id)?.match_index;
        let lacks = self.log.last().index.0.saturating_sub(held.0);
        let catch_up = leader.reconfiguration.catch_up.get(&id)?;
        Some(catch_up.status(lacks, self.now, self.options.election_timeout_ms))
    }
}
