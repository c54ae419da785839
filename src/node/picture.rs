//! How a node sees itself and its cluster: fills in a [`Status`], and says what is wrong and what to do.

use super::machine::Machine;
use super::members::REMOVED;
use super::status::{Member, MemberProgress, Role, Status};
use crate::kv::ANSWERS_MAX_BYTES;
use crate::raft::{Index, RoleName};

/// Without a leader for so long is reported.
const LEADERLESS_MS: u64 = 2000;

/// Whether this node was removed, as far as it can tell.
fn left(raft: &crate::raft::Status<'_>) -> bool {
    raft.is_removed || raft.is_struck_out && raft.leader.is_none()
}

impl<C> Machine<C> {
    /// This node's picture at the moment.
    pub fn status(&self) -> Status {
        let raft = self.raft.status();
        let is_voter = raft.membership.is_voter(self.raft.id());
        let progress = |id| {
            if Some(id) == raft.leader && self.raft.is_leader() {
                return Some(MemberProgress {
                    match_index: raft.log_durable,
                    next_index: raft.last_log.index.next(),
                    ..MemberProgress::default()
                });
            }
            raft.followers
                .iter()
                .find(|follower| follower.id == id)
                .map(|follower| MemberProgress {
                    match_index: follower.match_index,
                    next_index: follower.next_index,
                    inflight: follower.inflight,
                    silent_ms: follower.silent_ms,
                })
        };
        let member = |(id, addresses): (&crate::raft::NodeId, &crate::raft::Addresses)| Member {
            id: *id,
            voter: raft.membership.is_voter(*id),
            peer: addresses.peer.clone(),
            client: addresses.client.clone(),
            progress: progress(*id),
        };
        Status {
            cluster: self.options.cluster_name.clone(),
            cluster_id: self.store.cluster_id().or(self.options.cluster_id),
            is_forming: raft.membership_index == Index(0) && !raft.is_recovering && !self.is_refused(),
            node: self.raft.id(),
            incarnation: self.options.incarnation,
            role: match raft.role {
                RoleName::Leader => Role::Leader,
                RoleName::Candidate => Role::Candidate,
                RoleName::Follower if is_voter => Role::Follower,
                RoleName::Follower => Role::Learner,
            },
            term: raft.hard_state.term,
            leader: raft.leader,
            commit: raft.commit_index,
            applied: Index(self.store.applied()),
            first_index: raft.first_index,
            last_index: raft.last_log.index,
            snapshot_index: self.raft.snapshot().last.index,
            snapshot_ms: self.compaction.written_ms(),
            keys: self.store.len() as u64,
            bytes: self.store.bytes(),
            expiring_keys: self.store.expiring_len() as u64,
            expired_keys: self.store.expired(),
            leases: self.store.leases_len() as u64,
            sessions: self.store.sessions_len() as u64,
            tokens: self.store.tokens_len() as u64,
            state_hash: self.store.hash(),
            members: raft.membership.addresses.iter().map(member).collect(),
            pending: self.pending() as u64,
            feeds: self.feeds.len() as u64,
            problems: self.problems(&raft),
        }
    }

    /// Why this node is no member as the others are.
    fn standing_problem(&self, raft: &crate::raft::Status<'_>) -> Option<String> {
        if self.waits_to_be_added() {
            return Some(format!(
                "waiting to be added: run {} on a member of the cluster",
                self.add_command(self.raft.id())
            ));
        }
        if raft.is_recovering {
            return Some(
                "this node has lost data and fetches it anew from the others; until it has done so it does not vote, \
                 and no other node should be stopped"
                    .into(),
            );
        }
        left(raft).then(|| REMOVED.into())
    }

    fn disk_problems(&self, problems: &mut Vec<String>) {
        if self.raft.is_disk_stalled() {
            problems.push(
                "the disk has not finished a write for longer than raft.disk_stall_timeout: this node neither leads \
                 nor campaigns until it does; see whether the disk or what it is attached by hangs"
                    .into(),
            );
        }
        if !self.options.fsync {
            problems.push(
                "storage.fsync is false: acknowledged writes are lost when the power fails; set it to true and restart"
                    .into(),
            );
        }
        self.space_problems(problems);
    }

    fn problems(&self, raft: &crate::raft::Status<'_>) -> Vec<String> {
        let mut problems = Vec::new();
        problems.extend(self.standing_problem(raft));
        if let Some(index) = self.diverged_at {
            problems.push(format!(
                "the state of this node differs from that of the others at index {index}; it serves nothing: keep a \
                 copy of its data folder and log for analysis, and run RAFT REBUILD on it; where no more than two \
                 nodes can be compared, it may be the leader that is wrong: look with RAFT VERIFY when the others are \
                 back"
            ));
        }
        let leaderless_ms = self.now.ticks.since(self.leader_seen);
        if leaderless_ms >= LEADERLESS_MS && !left(raft) && !self.waits_to_be_added() {
            problems.push(format!(
                "no leader for {} s: see that a majority of the members runs and that their peer addresses can be \
                 reached from here",
                leaderless_ms / 1000
            ));
        }
        self.disk_problems(&mut problems);
        let (bytes, most) = (self.store.bytes(), self.options.max_memory_bytes);
        if most > 0 && bytes >= most - most / 20 {
            problems.push(format!(
                "keys and values have {bytes} bytes, and limits.max_memory allows {most}: past it writes that grow get \
                 OOM; delete some, or raise it on all nodes"
            ));
        }
        problems.extend(self.store.table_problems());
        if let Some(what) = self.store.unremembered() {
            problems.push(format!(
                "the answers remembered for {what} fill {} MiB: what is new there is refused until older ones are \
                 forgotten",
                ANSWERS_MAX_BYTES >> 20
            ));
        }
        if let Some(reason) = self.compaction.failure() {
            problems.push(format!(
                "no snapshot can be written, and the log grows: {reason}; when that is mended, RAFT SNAPSHOT tries \
                 again at once"
            ));
        }
        self.member_problems(raft, &mut problems);
        self.health_problems(&mut problems);
        self.clock_problems(&mut problems);
        problems.extend(self.level_problem());
        problems
    }
}
