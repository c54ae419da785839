//! Commits in memory. The scenarios `memory_*` of the simulator have the crashes.

use super::super::{Change, DiskWait, LeaseEnvelope, LeaseMessage, MemoryMessage, NodeId, Raft};
use super::world::{ELECTION_TIMEOUT_MS, World};

impl World {
    /// Led by server 1. All flags are set, and the disks complete no further write.
    fn without_disks(n: u64) -> World {
        let mut world = World::with_leader(n);
        (1..=n).for_each(|id| world.with(id, |raft| raft.allow_receipts(true)));
        world.with(1, |raft| raft.want_receipts(true));
        assert!(world.commits());
        (1..=n).for_each(|id| world.server(id).disk.is_held = true);
        world
    }

    /// Writes the flags and delivers all messages. Returns those that were about commits in memory.
    fn settle_receipts(&mut self) -> Vec<LeaseEnvelope> {
        let mut all = Vec::new();
        loop {
            let before = all.len();
            for id in self
                .ids()
                .into_iter()
                .filter(|id| self.is_up(*id))
                .collect::<Vec<_>>()
            {
                self.with(id, |raft| raft.take_flag_write().inspect(|_| raft.flag_written()));
                all.extend(self.with(id, |raft| Vec::from_iter(raft.take_lease_messages())));
            }
            if all.len() == before && self.network.is_empty() {
                return all;
            }
            for envelope in &all[before..] {
                if self.is_up(envelope.to.0) {
                    self.with(envelope.to.0, |raft| raft.step_lease(*envelope));
                }
            }
            self.settle();
        }
    }

    fn commits(&mut self) -> bool {
        let index = self.propose(1, "x").unwrap().index.0;
        self.settle_receipts();
        self.commit_index(1) >= index
    }

    /// Restarts a server whose flag is set.
    fn restart_doubting(&mut self, id: u64) {
        self.crash(id);
        self.server(id).disk.is_held = false;
        self.restart(id);
        self.with(id, Raft::begin_doubt);
    }

    fn run_election(&mut self, id: u64) -> bool {
        self.campaign(id);
        self.settle_receipts();
        self.raft(id).is_leader()
    }
}

#[test]
fn the_default_mode_sends_and_stores_nothing_for_it() {
    let mut world = World::with_leader(3);
    world.propose(1, "x").unwrap();
    assert_eq!(world.settle_receipts(), []);
    world.crash(1);
    world.tick(ELECTION_TIMEOUT_MS);
    world.campaign(2);
    assert_eq!(world.settle_receipts(), []);
    assert!(!world.raft(2).is_flagged() && !world.raft(3).is_flagged());
}

#[test]
fn a_receipt_releases_the_next_request_but_only_a_sync_frees_the_window() {
    let mut world = World::without_disks(3);
    world.with(1, |raft| raft.options.window.gather_bytes = usize::MAX);
    let window = world.raft(1).options.window.max_requests;
    assert!((0..window).all(|_| world.commits()));
    assert!(!world.commits());
}

#[test]
fn a_voter_that_has_ended_its_receipts_makes_commits_wait_and_clears_its_flag_after_its_sync() {
    let mut world = World::without_disks(3);
    assert!(world.commits());
    world.with(3, |raft| raft.allow_receipts(false));
    assert!(!world.commits());
    assert!(world.raft(3).is_flagged());
    world.release_disk(3);
    world.settle_receipts();
    assert!(!world.raft(3).is_flagged());
}

#[test]
fn a_receipt_from_another_session_or_beyond_the_log_is_ignored() {
    let mut world = World::without_disks(3);
    world.with(3, |raft| raft.allow_receipts(false));
    assert!(!world.commits());
    let (last, session) = (
        world.raft(1).log().last(),
        world.raft(1).session_with(NodeId(3)).unwrap(),
    );
    for (session, index, counts) in [
        (session - 1, last.index, false),
        (session, last.index.next(), false),
        (session, last.index, true),
    ] {
        let envelope = LeaseEnvelope {
            from: NodeId(3),
            to: NodeId(1),
            term: last.term,
            message: LeaseMessage::Memory(MemoryMessage::Receipt { session, index }),
        };
        world.with(1, |raft| raft.step_lease(envelope));
        assert_eq!(world.commit_index(1) == last.index.0, counts);
    }
}

#[test]
fn two_voters_and_a_changing_membership_wait_for_disks() {
    let mut world = World::without_disks(2);
    assert!(!world.commits());
    assert_eq!(world.raft(1).disk_wait(), Some(DiskWait::FewVoters));

    let mut world = World::without_disks(4);
    world
        .with(1, |raft| raft.change_membership(Change::Remove(NodeId(4))))
        .unwrap();
    assert!(!world.commits());
    assert_eq!(world.raft(1).disk_wait(), Some(DiskWait::Membership));
}

/// It may campaign until it learns that its removal is committed, but it has never held the later entries.
#[test]
fn a_removed_server_is_no_witness() {
    let mut world = World::with_leader(4);
    world
        .with(1, |raft| raft.change_membership(Change::Remove(NodeId(4))))
        .unwrap();
    world.pass(ELECTION_TIMEOUT_MS);
    world.crash(1);
    world.restart_doubting(2);
    world.restart_doubting(3);
    world.crash(4);
    world.restart(4);
    assert_eq!(world.raft(4).log().last(), world.raft(2).log().last());
    assert!(!world.run_election(4));
    assert!(!world.run_election(2));
    world.restart(1);
    assert!(world.run_election(2));
}
