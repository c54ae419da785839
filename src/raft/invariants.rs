//! Checks Raft's safety properties (Raft figure 3) in tests and simulations.
//!
//! [`Invariants`] [observes](Invariants::observe) each server of a cluster after every event. It remembers each term's
//! leader and every entry ever seen or committed, so it also detects violations that span time.
//!
//! It checks this implementation's invariants as well: terms, commit indexes and `match_index` never decrease; a vote
//! does not change within a term; a leader counts replicas only for its own term's entries (Raft 5.4.2); `next_index`
//! exceeds `match_index`; a recovering follower's progress is reset; the current membership is in the log; and only
//! entries submitted to the disk are compacted.
//!
//! An entry that was committed in memory may be lost, but only if no running server has it, and if padding has taken
//! its index.
//!
//! For a compacted log, it checks that the last dropped entry is the committed one. Log Matching covers the rest.
//!
//! Checks are incremental and therefore cheap. They do not inspect the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::RangeInclusive;

use super::node::{Raft, Role, RoleName, Status};
use super::types::{EntryId, HardState, Index, NodeId, Payload, Term};

/// The observed history of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Invariants {
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// The payload and predecessor of every entry ever seen in a log.
    entries: BTreeMap<EntryId, (Payload, EntryId)>,
    /// Committed entries and the term in which each was committed. Contiguous from index 1, unless the servers started
    /// from snapshots.
    committed: BTreeMap<Index, (EntryId, Term)>,
    /// The latest observation of each server.
    servers: BTreeMap<NodeId, Seen>,
    /// The highest index that a leader has known to be on a majority of the disks.
    synced: Index,
    /// See [`Invariants::take_loss`].
    loss: Option<Loss>,
}

/// The indexes of entries that were committed in memory and are lost, and the lowest index that their gap can have.
type Loss = (RangeInclusive<Index>, Index);

/// A server's state when it was last observed.
#[derive(Clone, Debug, Default)]
struct Seen {
    hard_state: HardState,
    is_leader: bool,
    commit_index: Index,
    /// Keyed by follower and, for a member, its incarnation.
    match_index: BTreeMap<(NodeId, Option<Option<u64>>), Index>,
    /// The followers that it knows to be recovering.
    recovering: BTreeSet<NodeId>,
    /// Its session with each follower.
    sessions: BTreeMap<NodeId, u64>,
    /// The entry after which the log begins.
    base: EntryId,
    /// The IDs of all entries in the log.
    log: VecDeque<EntryId>,
}

impl Seen {
    /// The entry at an index, unless it is missing or compacted.
    fn at(&self, index: Index) -> Option<EntryId> {
        match index.0.checked_sub(self.base.index.0)? {
            0 => Some(self.base),
            offset => self.log.get(offset as usize - 1).copied(),
        }
    }

    /// Whether this entry is in the log, or before it.
    fn has(&self, entry: EntryId) -> bool {
        entry.index < self.base.index || self.at(entry.index) == Some(entry)
    }
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property's name; for those in Raft figure 3, as in the paper.
    pub property: &'static str,
    /// What was seen.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.detail)
    }
}

impl std::error::Error for Violation {}

fn ensure(holds: bool, property: &'static str, detail: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds {
        return Ok(());
    }
    Err(Violation {
        property,
        detail: detail(),
    })
}

impl Invariants {
    /// Checks a server. Call this after every event on it.
    ///
    /// # Errors
    /// The first property that does not hold.
    pub fn observe(&mut self, raft: &Raft) -> Result<(), Violation> {
        let (id, status) = (raft.id(), raft.status());
        let previous = self.servers.remove(&id);
        let is_first = previous.is_none();
        let mut seen = previous.unwrap_or_default();
        check_hard_state(id, &seen, status.hard_state)?;
        let leads = status.role == RoleName::Leader;
        let led = seen.is_leader && seen.hard_state.term == status.hard_state.term;
        self.check_snapshot(raft, is_first, leads && led, &mut seen)?;
        let kept = kept_length(raft, &seen);
        if leads && led {
            ensure(kept == seen.log.len(), "Leader Append-Only", || {
                format!(
                    "leader {id} of term {} has kept {kept} of {} entries",
                    raft.term(),
                    seen.log.len()
                )
            })?;
        }
        seen.log.truncate(kept);
        let known = seen.log.back().copied().unwrap_or(seen.base).index;
        self.take_new_entries(raft, &mut seen)?;
        check_memberships(raft, &status, leads && led, known)?;
        check_membership_in_force(raft, &status)?;
        check_dropped(raft)?;
        let committed_before = seen.commit_index;
        self.check_commit_index(&status, id, &mut seen)?;
        if leads {
            let newest = raft.log().term_at(status.commit_index);
            let counted = led && status.commit_index > committed_before;
            ensure(
                !counted || newest == Some(raft.term()),
                "only entries of its own term are counted",
                || {
                    format!(
                        "leader {id} of term {} has committed {}@{newest:?}",
                        raft.term(),
                        status.commit_index
                    )
                },
            )?;
            self.check_memory_commits(raft, led, counted, &mut seen)?;
            self.check_leader(&status, id, led, &mut seen)?;
        }
        seen.hard_state = status.hard_state;
        seen.is_leader = leads;
        self.servers.insert(id, seen);
        Ok(())
    }

    /// Records that a server stopped and lost its volatile state.
    pub fn stopped(&mut self, id: NodeId) {
        self.servers.remove(&id);
    }

    /// Returns the entries that were lost since the last call. They no longer count as committed.
    pub(crate) fn take_loss(&mut self) -> Option<Loss> {
        self.loss.take()
    }

    /// What is known to be committed, from index 1 on unless the servers began with snapshots.
    pub fn committed(&self) -> impl ExactSizeIterator<Item = EntryId> + '_ {
        self.committed.values().map(|(id, _)| *id)
    }

    /// What is known to be committed at an index.
    pub fn committed_at(&self, index: Index) -> Option<EntryId> {
        self.committed.get(&index).map(|(id, _)| *id)
    }

    /// The greatest index known to be committed; 0 at first.
    pub fn commit_index(&self) -> Index {
        self.committed
            .last_key_value()
            .map_or(Index(0), |(index, _)| *index)
    }

    /// A snapshot covers only committed entries (Raft 7), and so does compaction. The start of a log only advances, and
    /// a leader's log is never replaced.
    fn check_snapshot(
        &mut self,
        raft: &Raft,
        is_first: bool,
        still_leads: bool,
        seen: &mut Seen,
    ) -> Result<(), Violation> {
        let (id, base, last) = (raft.id(), raft.log().base(), raft.snapshot().last);
        let applied = raft.last_applied;
        ensure(
            seen.base.index <= base.index && base.index <= applied,
            "a log begins ever later, and never after what is applied",
            || format!("server {id}: from {} to {base}, applied is {applied}", seen.base),
        )?;
        for covered in [base, last] {
            if is_first && covered.index > self.commit_index() {
                self.committed.insert(covered.index, (covered, covered.term));
            }
            let known = self.committed.get(&covered.index).map(|(known, _)| *known);
            ensure(
                known == Some(covered) || covered == EntryId::default() || is_first && known.is_none(),
                "a snapshot covers what is committed",
                || format!("server {id} has a snapshot of {covered}, committed is {known:?}"),
            )?;
        }
        ensure(
            !still_leads || seen.at(base.index) == Some(base),
            "Leader Append-Only",
            || format!("the log of leader {id} begins after {base}, which it did not hold"),
        )?;
        ensure(
            raft.snapshot().membership_index <= last.index,
            "a snapshot has the membership of its last entry",
            || {
                let index = raft.snapshot().membership_index;
                format!("server {id} has a snapshot of {last} with the membership of {index}")
            },
        )?;
        let dropped = (base.index.0 - seen.base.index.0) as usize;
        seen.log.drain(..dropped.min(seen.log.len()));
        seen.base = base;
        Ok(())
    }

    /// Log Matching: "if two logs contain an entry with the same index and term, then the logs are identical in all
    /// entries up through the given index". By induction, it suffices that an ID always has the same payload and
    /// predecessor.
    fn take_new_entries(&mut self, raft: &Raft, seen: &mut Seen) -> Result<(), Violation> {
        let mut before = seen.log.back().copied().unwrap_or(seen.base);
        while let Some(entry) = raft.log().entry(before.index.next()) {
            let (payload, previous) = self
                .entries
                .entry(entry.id)
                .or_insert_with(|| (entry.payload.clone(), before));
            ensure(
                *payload == entry.payload && *previous == before,
                "Log Matching",
                || {
                    format!(
                        "entry {} of server {} follows {before} and elsewhere {previous}, or differs",
                        entry.id,
                        raft.id()
                    )
                },
            )?;
            seen.log.push_back(entry.id);
            before = entry.id;
        }
        Ok(())
    }

    /// State Machine Safety: "if a server has applied a log entry at a given index to its state machine, no other
    /// server will ever apply a different log entry for the same index".
    fn check_commit_index(
        &mut self,
        status: &Status<'_>,
        id: NodeId,
        seen: &mut Seen,
    ) -> Result<(), Violation> {
        let commit_index = status.commit_index;
        ensure(
            commit_index >= seen.commit_index && commit_index <= status.last_log.index,
            "commit index grows within the log",
            || format!("server {id}: from {} to {commit_index}", seen.commit_index),
        )?;
        let from = seen.commit_index.max(seen.base.index).next();
        for entry in (from.0..=commit_index.0).filter_map(|index| seen.at(Index(index))) {
            match self.committed.get(&entry.index) {
                Some((committed, _)) => ensure(*committed == entry, "State Machine Safety", || {
                    format!("server {id} has {entry} for the committed {committed}")
                })?,
                None => {
                    self.committed
                        .insert(entry.index, (entry, status.hard_state.term));
                    self.check_later_leaders(entry, status.hard_state.term)?;
                }
            }
        }
        seen.commit_index = commit_index;
        Ok(())
    }

    /// Leader Completeness: "if a log entry is committed in a given term, then that entry will be present in the
    /// logs of the leaders for all higher-numbered terms". Here for leaders that already lead.
    fn check_later_leaders(&self, entry: EntryId, term: Term) -> Result<(), Violation> {
        let later = |seen: &&Seen| seen.is_leader && seen.hard_state.term > term;
        let lacks = |seen: &&Seen| !seen.has(entry);
        let without = self.servers.values().filter(later).find(lacks);
        ensure(without.is_none(), "Leader Completeness", || {
            format!("{entry} is committed in term {term}, and a later leader lacks it")
        })
    }

    /// A leader commits only so far beyond the synced index, and starts each session without receipts.
    fn check_memory_commits(
        &mut self,
        raft: &Raft,
        led: bool,
        has_committed: bool,
        seen: &mut Seen,
    ) -> Result<(), Violation> {
        let (Role::Leader(leader), id, commit_index) = (&raft.role, raft.id(), raft.commit_index) else {
            return Ok(());
        };
        if leader.synced >= leader.term_start {
            self.synced = self.synced.max(leader.synced);
        }
        let limit = Index(leader.synced.0 + raft.unsynced_max).max(leader.term_start.prev());
        ensure(
            !has_committed || commit_index <= limit,
            "few commits are unsynced",
            || {
                format!(
                    "leader {id} has committed {commit_index}, and {} is synced",
                    leader.synced
                )
            },
        )?;
        for (peer, progress) in &leader.progress {
            let is_new = seen.sessions.insert(*peer, progress.session) != Some(progress.session);
            ensure(
                !is_new || progress.received == Index(0),
                "a new session has no receipts",
                || format!("leader {id} believes that {peer} holds {}", progress.received),
            )?;
        }
        if led { Ok(()) } else { self.allow_loss(raft, seen) }
    }

    /// Forgets the committed entries that a new leader lacks, if it may lack them.
    fn allow_loss(&mut self, raft: &Raft, seen: &Seen) -> Result<(), Violation> {
        let mut later = self.committed.range(seen.base.index..).map(|(_, entry)| *entry);
        let lost = later.find(|(entry, committed_in)| *committed_in < raft.term() && !seen.has(*entry));
        let Some((first, _)) = lost.filter(|(entry, _)| entry.index > self.synced) else {
            return Ok(());
        };
        // The servers lack the new leader itself, which is being observed.
        let has_run_past = |other: &Seen| other.has(first) || other.commit_index >= first.index;
        if self.servers.values().chain([seen]).any(has_run_past) {
            return Ok(());
        }
        let (last, log) = (self.commit_index(), raft.log());
        let payloads = (first.index.0..).map_while(|index| log.entry(Index(index)));
        let mut commands = payloads.filter(|entry| entry.payload != Payload::Noop);
        let is_padded = commands
            .next()
            .is_some_and(|next| next.id.index > last && next.payload == raft.gap_payload());
        ensure(is_padded, "Leader Completeness, or else padding", || {
            format!(
                "leader {} lacks {first} up to {last}, and has no gap after them",
                raft.id()
            )
        })?;
        self.committed.split_off(&first.index);
        self.loss = Some((first.index..=last, Index(self.synced.0 + raft.unsynced_max + 1)));
        Ok(())
    }

    /// Election Safety: "at most one leader can be elected in a given term". Also checks Leader Completeness for a
    /// newly elected leader, and its followers' progress.
    fn check_leader(
        &mut self,
        status: &Status<'_>,
        id: NodeId,
        led: bool,
        seen: &mut Seen,
    ) -> Result<(), Violation> {
        let term = status.hard_state.term;
        let first = *self.leaders.entry(term).or_insert(id);
        ensure(first == id, "Election Safety", || {
            format!("both {first} and {id} lead term {term}")
        })?;
        if !led {
            seen.match_index.clear();
            seen.recovering.clear();
            let mut later = self.committed.range(seen.base.index..).map(|(_, entry)| entry);
            let lost = later.find(|(entry, committed_in)| *committed_in < term && !seen.has(*entry));
            ensure(lost.is_none(), "Leader Completeness", || {
                format!("leader {id} of term {term} lacks a committed entry: {lost:?}")
            })?;
        }
        check_followers(status, id, seen)
    }
}

/// Each follower's `match_index` only grows, except that it is reset for a new incarnation or after data loss.
fn check_followers(status: &Status<'_>, id: NodeId, seen: &mut Seen) -> Result<(), Violation> {
    let previous = std::mem::take(&mut seen.match_index);
    let members = status.membership;
    for follower in &status.followers {
        let (matched, next) = (follower.match_index, follower.next_index);
        let incarnation = members.incarnations.get(&follower.id).copied();
        let key = (follower.id, members.contains(follower.id).then_some(incarnation));
        seen.match_index.insert(key, matched);
        let other_incarnation =
            |known: &&(NodeId, Option<Option<u64>>)| known.0 == follower.id && **known != key;
        ensure(
            matched == Index(0) || key.1.is_none() || !previous.keys().any(|known| other_incarnation(&known)),
            "nothing is known of a new data folder",
            || format!("leader {id}, follower {}: {matched} at once", follower.id),
        )?;
        ensure(
            matched == Index(0) || !follower.is_recovering || seen.recovering.contains(&follower.id),
            "nothing is known of what was lost",
            || {
                format!(
                    "leader {id}, follower {}: it recovers, and {matched} is believed",
                    follower.id
                )
            },
        )?;
        // A removed server's incarnation is unknown.
        let may_reset = follower.is_recovering || key.1.is_none();
        let before = previous.get(&key).copied().filter(|_| !may_reset);
        let before = before.unwrap_or_default();
        ensure(
            before <= matched && matched < next && next <= status.last_log.index.next(),
            "match_index grows, and next_index lies between it and the end",
            || {
                format!(
                    "leader {id}, follower {}: {before} to {matched}, next {next}",
                    follower.id
                )
            },
        )?;
    }
    let recovering = status.followers.iter().filter(|follower| follower.is_recovering);
    seen.recovering = recovering.map(|follower| follower.id).collect();
    Ok(())
}

/// Terms never decrease, and a server votes once per term (Raft 5.1, 5.2).
fn check_hard_state(id: NodeId, seen: &Seen, now: HardState) -> Result<(), Violation> {
    let before = seen.hard_state;
    let keeps_vote = before.term != now.term || before.vote.is_none() || before.vote == now.vote;
    ensure(
        now.term >= before.term && keeps_vote,
        "term grows, and a vote is given once",
        || format!("server {id}: {before:?} became {now:?}"),
    )
}

/// Checks the entries after `known`: membership changes go through joint consensus (Diss. 4.3), and a leader starts one
/// only after the previous one is committed.
fn check_memberships(
    raft: &Raft,
    status: &Status<'_>,
    still_leads: bool,
    known: Index,
) -> Result<(), Violation> {
    let membership_at = |index: Index| match &raft.log().entry(index)?.payload {
        Payload::Membership(membership) => Some((index, &**membership)),
        Payload::Noop | Payload::Command(_) => None,
    };
    let new = (known.next().0..=status.last_log.index.0).filter_map(|i| membership_at(Index(i)));
    for (index, next) in new {
        let first = raft.log().first_index().0;
        let mut older = (first..index.0).rev().filter_map(|i| membership_at(Index(i)));
        let Some((before_index, before)) = older.next() else {
            continue;
        };
        ensure(
            !still_leads || status.has_committed_in_term,
            "a change waits for an entry of the leader's term",
            || format!("leader {} of term {} appended {index}", raft.id(), raft.term()),
        )?;
        ensure(before.may_become(next), "a membership changes by steps", || {
            format!("server {}: {before:?} became {next:?} at {index}", raft.id())
        })?;
        ensure(
            !still_leads || before_index <= status.commit_index,
            "one change of the membership at a time",
            || {
                format!(
                    "leader {} appended {index}, {before_index} is not committed",
                    raft.id()
                )
            },
        )?;
    }
    Ok(())
}

/// The current membership matches its log entry, so truncation must have reverted it (Diss. 4.1).
fn check_membership_in_force(raft: &Raft, status: &Status<'_>) -> Result<(), Violation> {
    let index = status.membership_index;
    if index <= raft.log().base().index {
        return Ok(());
    }
    let entry = raft.log().entry(index);
    ensure(
        entry.is_some_and(
            |entry| matches!(&entry.payload, Payload::Membership(of) if **of == *status.membership),
        ),
        "the membership in force is one of the log",
        || {
            format!(
                "server {}: that of {index} is in force, where the log has {entry:?}",
                raft.id()
            )
        },
    )
}

/// Compaction drops only entries submitted to the disk, since dropped entries cannot be written later.
fn check_dropped(raft: &Raft) -> Result<(), Violation> {
    let (base, handed) = (raft.log().base(), raft.durability.log_submitted());
    ensure(
        base.index <= handed,
        "only what the disk was given is dropped",
        || {
            format!(
                "the log of server {} begins after {base}, and the disk was given up to {handed}",
                raft.id()
            )
        },
    )
}

/// The number of entries whose IDs are unchanged since the last observation.
fn kept_length(raft: &Raft, seen: &Seen) -> usize {
    let is_kept = |entry: &EntryId| raft.log().term_at(entry.index) == Some(entry.term);
    seen.log.iter().rposition(is_kept).map_or(0, |last| last + 1)
}
