//! Builds the node's [`Status`], including its problems and their remedies.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::Replica;
use crate::base::words::plain_error;
use crate::kv::ANSWERS_MAX_BYTES;
use crate::node::api::{Member, MemberProgress, Resources, Role, Status, Versions};
use crate::node::cluster::{
    HostCheck, cache_problem, delivery_problem, health_problems, level_problem, mode_problem, slots_problem,
    versions,
};
use crate::node::context::Service;
use crate::node::memory::Limit;
use crate::node::requests::unavailable;
use crate::raft::{Index, RoleName};

/// Whether this node can serve requests.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Outlook {
    /// Whether it was removed, has diverged or is not a member yet.
    pub(in crate::node) rejects_all: bool,
    /// `None` while a leader is known.
    pub(in crate::node) leaderless_ms: Option<u64>,
    /// Whether it has had none for longer than an election.
    pub(in crate::node) is_cut_off: bool,
    /// Whether it has stopped waiting for one: see [`Service`].
    pub(in crate::node) has_given_up: bool,
    pub(in crate::node) leads: bool,
    /// How long an ordinary election may take.
    pub(in crate::node) election_ms: u64,
}

impl<C> Replica<C> {
    pub(in crate::node) fn outlook(&self) -> Outlook {
        let (raft, leaderless_ms) = (&self.cx.raft, self.roster.leaderless_ms(self.cx.now.ticks));
        Outlook {
            rejects_all: unavailable(&self.cx, self.is_diverged()).is_some(),
            leaderless_ms: raft.leader().is_none().then_some(leaderless_ms),
            is_cut_off: self.is_cut_off(),
            has_given_up: self.cx.service != Service::Normal,
            leads: raft.is_leader(),
            election_ms: self.cx.election_ms(),
        }
    }

    /// Stepping down is too early for that: it also follows a pause of all nodes, and the clients would find no other
    /// leader yet.
    #[inline]
    fn is_cut_off(&self) -> bool {
        self.cx.raft.leader().is_none()
            && self.roster.leaderless_ms(self.cx.without_gaps()) >= self.cx.give_up_ms()
    }

    /// Call it in each iteration, before timers run.
    #[inline]
    pub(super) fn watch_service(&mut self) {
        let is_out = self.is_cut_off() && self.cx.pins_writes();
        self.cx.service = match (is_out, self.cx.service) {
            (false, _) => Service::Normal,
            (true, Service::Normal) => Service::Ending,
            (true, Service::Ending | Service::Ended) => Service::Ended,
        };
    }

    /// The cluster's feature level and the releases of its members.
    pub fn versions(&self) -> Versions {
        Versions {
            down_ms: self.failovers.down_times(self.cx.now.ticks),
            awaits_drain: self.failovers.awaits_drain(&self.cx),
            ..versions(&self.cx)
        }
    }

    /// Includes the problems that the host finds in every status.
    pub(in crate::node) fn with_host_check(mut self, check: HostCheck) -> Replica<C> {
        self.diagnostics.set_host_check(check.clone());
        self.health.set_host_check(check);
        self
    }

    /// The host sets this flag when the node begins to stop.
    pub(in crate::node) fn with_stop_flag(mut self, is_stopping: Arc<AtomicBool>) -> Replica<C> {
        self.priorities.set_stop_flag(is_stopping);
        self
    }

    /// The resources that the replica knows.
    pub(in crate::node) fn resources(&self) -> Resources {
        let (memory, options) = (&self.cx.memory, &self.cx.options);
        Resources {
            memory_bytes: memory.used_bytes(),
            memory_limit_bytes: memory.limit().map(Limit::shown_bytes),
            memory: Some(self.memory_report()),
            data_bytes: self.cx.max_memory().used_bytes(&self.cx.store),
            data_limit_bytes: Some(self.cx.max_memory().bytes).filter(|bytes| *bytes > 0),
            headroom_bytes: self.cx.headroom_bytes(),
            disk_free_bytes: Some(self.space.free_bytes()).filter(|bytes| *bytes < u64::MAX),
            disk_total_bytes: self.space.size_bytes(),
            disk_reserve_bytes: options.min_free_space_bytes,
            log_bytes: self.cx.raft.log_bytes_after_snapshot() as u64,
            leases: self.cx.store.leases_len() as u64,
            write_delay_ms: self.sequencer.delay_totals(),
            slow_to_accept: self.registrar.slow_nodes(self.cx.now.ticks),
            lease_reads: self.reads.local().counts(),
            ..Resources::default()
        }
    }

    /// This node's current status.
    pub fn status(&self) -> Status {
        let raft = self.cx.raft.status();
        let is_voter = raft.membership.is_voter(self.cx.raft.id());
        Status {
            cluster: self.cx.options.cluster_name.clone(),
            cluster_id: self.cx.store.cluster_id().or(self.cx.options.cluster_id),
            is_forming: self.is_forming(&raft),
            node: self.cx.raft.id(),
            incarnation: self.cx.options.incarnation,
            role: match raft.role {
                RoleName::Leader => Role::Leader,
                RoleName::Candidate => Role::Candidate,
                RoleName::Follower if is_voter => Role::Follower,
                RoleName::Follower => Role::Learner,
            },
            term: raft.hard_state.term,
            leader: raft.leader,
            commit: raft.commit_index,
            applied: Index(self.cx.store.applied()),
            first_index: raft.first_index,
            last_index: raft.last_log.index,
            snapshot_index: self.cx.raft.snapshot().last.index,
            snapshot_ms: self.compaction.written_ms(),
            keys: self.cx.store.len() as u64,
            bytes: self.cx.store.bytes(),
            expiring_keys: self.cx.store.expiring_len() as u64,
            expired_keys: self.cx.store.expired(),
            leases: self.cx.store.leases_len() as u64,
            sessions: self.cx.store.sessions_len() as u64,
            tokens: self.cx.store.tokens_len() as u64,
            state_hash: self.cx.store.hash(),
            members: self.members(&raft),
            pending: self.pending() as u64,
            feeds: self.reads.feeds().len() as u64,
            versions: self.versions(),
            why_not_ready: self.readiness_problems(&raft).next(),
            problems: self.problems(&raft),
        }
    }

    fn members(&self, raft: &crate::raft::Status<'_>) -> Vec<Member> {
        let progress = |id| {
            if Some(id) == raft.leader && self.cx.raft.is_leader() {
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
        raft.membership.addresses.iter().map(member).collect()
    }

    /// Whether this node is still waiting for its cluster's first membership.
    fn is_forming(&self, raft: &crate::raft::Status<'_>) -> bool {
        raft.membership_index == Index(0) && !raft.is_recovering && !self.roster.is_rejected()
    }

    fn disk_problems(&self, problems: &mut Vec<String>) {
        if !self.cx.options.fsync && !self.cx.options.is_volatile {
            problems.push(
                "storage.fsync is false: acknowledged writes are lost when the power fails; set it to true and restart"
                    .into(),
            );
        }
        self.space.problems(&self.cx, problems);
    }

    fn problems(&self, raft: &crate::raft::Status<'_>) -> Vec<String> {
        let mut problems: Vec<String> = self
            .readiness_problems(raft)
            .map(|text| format!("{}{text}", Status::NOT_READY))
            .collect();
        problems.extend(
            self.joining
                .iter()
                .flat_map(|joining| joining.list_problems(&self.cx)),
        );
        self.disk_problems(&mut problems);
        let max = self.cx.max_memory();
        let (bytes, limit) = (max.used_bytes(&self.cx.store), max.bytes);
        if limit > 0 && bytes >= limit - limit / 20 {
            let (setting, remedy) = match self.cx.store.eviction().max_memory.bytes {
                0 => ("limits.max_memory", "on all nodes"),
                _ => ("maxmemory", "with CONFIG SET"),
            };
            problems.push(format!(
                "keys and values use {bytes} bytes, and {setting} allows {limit}: above the limit, \
                 writes that add data fail with OOM; delete keys, or raise the limit {remedy}"
            ));
        }
        problems.extend(self.cx.memory.problem(self.cx.store.cache_footprint()));
        if self.cx.are_followers_full() {
            problems.push(
                "a follower that the quorum needs has reached limits.max_resident_memory: writes that add data fail \
                 with OOM; delete keys, or give all nodes more memory"
                    .into(),
            );
        }
        problems.extend(self.cx.store.table_problems());
        problems.extend(mode_problem(&self.cx));
        problems.extend(self.cx.store.import().map(|import| import.problem()));
        if let Some(what) = self.cx.store.unremembered() {
            problems.push(format!(
                "the replies remembered for {what} have reached the limit of {} MiB: new requests of that kind \
                 are rejected until older replies expire",
                ANSWERS_MAX_BYTES >> 20
            ));
        }
        if let Some(reason) = self.compaction.failure().filter(|_| !self.space.is_gone()) {
            problems.push(format!(
                "cannot write a snapshot, so the log keeps growing: {reason}; fix the cause, then run RAFT \
                 SNAPSHOT to retry immediately"
            ));
        }
        self.roster.problems(&self.cx, raft, &mut problems);
        health_problems(&self.cx, &mut problems);
        self.clocks.problems(&mut problems);
        problems.extend(slots_problem(&self.cx, self.health.directory()));
        problems.extend(level_problem(&self.cx));
        problems.extend(delivery_problem(&self.cx, self.is_behind()));
        problems.extend(cache_problem(&self.cx, self.is_behind()));
        problems.extend(self.health.host_problems(&self.cx));
        problems.iter().map(|text| plain_error(text)).collect()
    }
}
