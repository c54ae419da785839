//! How a node sees itself and its cluster: fills in a [`Status`], and says what is wrong and what to do.

use crate::kv::ANSWERS_MAX_BYTES;
use crate::node::api::status::{Member, MemberProgress, Role, Status};
use crate::node::membership::roster::REMOVED;
use crate::node::replica::Machine;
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
                "this node has lost data and is resyncing from the other nodes; it does not vote until that \
                 completes, so do not stop any other node; if a majority has lost data, run raftline restore on the \
                 data directory of an intact node"
                    .into(),
            );
        }
        left(raft).then(|| REMOVED.into())
    }

    fn disk_problems(&self, problems: &mut Vec<String>) {
        if self.raft.is_disk_stalled() {
            problems.push(
                "a disk write has been pending for longer than raft.disk_stall_timeout: this node will not lead \
                 or campaign until it completes; check the disk and its connection"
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
                "this node's state has diverged from the other nodes at index {index}, so it does not serve \
                 requests: keep a copy of its data directory and log for analysis, then run RAFT REBUILD on it; \
                 if only two nodes could be compared, the leader may be the faulty one: run RAFT VERIFY when \
                 the others are back"
            ));
        }
        let leaderless_ms = self.now.ticks.since(self.leader_seen);
        if leaderless_ms >= LEADERLESS_MS && !left(raft) && !self.waits_to_be_added() {
            problems.push(format!(
                "no leader for {} s: check that a majority of the members is running and that their peer \
                 addresses are reachable from this node",
                leaderless_ms / 1000
            ));
        }
        self.disk_problems(&mut problems);
        let (bytes, most) = (self.store.bytes(), self.options.max_memory_bytes);
        if most > 0 && bytes >= most - most / 20 {
            problems.push(format!(
                "keys and values use {bytes} bytes, and limits.max_memory allows {most}: above the limit, \
                 writes that add data fail with OOM; delete keys, or raise the limit on all nodes"
            ));
        }
        problems.extend(self.store.table_problems());
        if let Some(what) = self.store.unremembered() {
            problems.push(format!(
                "the replies remembered for {what} have reached the limit of {} MiB: new requests of that kind \
                 are rejected until older replies expire",
                ANSWERS_MAX_BYTES >> 20
            ));
        }
        if let Some(reason) = self.compaction.failure() {
            problems.push(format!(
                "cannot write a snapshot, so the log keeps growing: {reason}; fix the cause, then run RAFT \
                 SNAPSHOT to retry immediately"
            ));
        }
        self.member_problems(raft, &mut problems);
        self.health_problems(&mut problems);
        self.clock_problems(&mut problems);
        problems.extend(self.level_problem());
        problems
    }
}
