//! The read leases of followers, and the leader's lease that needs no promises.

use super::super::{Change, LeaseEnvelope, Message, NoLease, NodeId};
use super::lease::with_leases;
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World};

const HOLD_MS: u64 = HEARTBEAT_INTERVAL_MS * 5 / 2;
const LEASE_MS: u64 = HOLD_MS * 8 / 10 - 2;

impl World {
    /// Led by server 1, which grants leases. No server makes promises, and each has measured its round trip.
    fn granting(n: u64) -> World {
        let mut world = with_leases(n);
        for id in 1..=n {
            world.with(id, |raft| raft.waive_promises(true));
            world.read(id, id);
        }
        world.with(1, |raft| raft.grant_leases(HOLD_MS, None));
        world.pass(ELECTION_TIMEOUT_MS);
        world
    }

    fn use_lease(&mut self, id: u64) -> Result<(), NoLease> {
        self.with(id, |raft| raft.use_follower_lease(HOLD_MS))
    }

    fn take_lease_messages(&mut self, id: u64) -> Vec<LeaseEnvelope> {
        let raft = self.server(id).raft.as_mut();
        raft.map_or(Vec::new(), |raft| raft.take_lease_messages().collect())
    }

    /// Delivers the lease messages that this server has sent.
    fn carry_leases(&mut self, id: u64) -> bool {
        let messages = self.take_lease_messages(id);
        for envelope in &messages {
            if self.is_up(envelope.to.0) && !self.cut.contains(&(id, envelope.to.0)) {
                self.with(envelope.to.0, |raft| raft.step_lease(*envelope));
            }
        }
        !messages.is_empty()
    }

    fn settle_leases(&mut self) {
        self.settle();
        while self.ids().into_iter().any(|id| self.carry_leases(id)) {
            self.settle();
        }
    }

    fn acquire(&mut self, id: u64) {
        assert_eq!(self.use_lease(id), Err(NoLease::Expired));
        self.settle_leases();
        assert_eq!(self.use_lease(id), Ok(()));
    }

    /// Proposes an entry, and returns the time until it is committed. The reader keeps asking for its lease.
    fn commit_ms(&mut self, reader: u64) -> u64 {
        let index = self.propose(1, "x").unwrap().index.0;
        let waited_ms = (0..ELECTION_TIMEOUT_MS).find(|_| {
            self.settle_leases();
            let is_committed = self.commit_index(1) >= index;
            let is_held = self.use_lease(reader).is_ok();
            assert!(!(is_committed && is_held) || self.raft(reader).log().last().index.0 >= index);
            self.tick(1);
            is_committed
        });
        waited_ms.unwrap()
    }
}

#[test]
fn a_lease_counts_from_its_request_and_needs_a_confirmation_from_after_that() {
    let mut world = World::granting(5);
    world.read(2, 9);
    let earlier = std::mem::take(&mut world.network);
    assert!(world.use_lease(2).is_err());
    world.tick_one(2, 4);
    let later = std::mem::take(&mut world.network);
    assert!(matches!(later[..], [ref only] if matches!(only.message, Message::ReadIndex(_))));
    world.network = earlier;
    world.settle_leases();
    assert!(world.use_lease(2).is_err(), "it is granted, but not confirmed");
    world.network = later;
    world.settle();
    world.isolate(2);
    world.tick_one(2, LEASE_MS - 5);
    assert!(world.use_lease(2).is_ok());
    world.tick_one(2, 1);
    assert!(world.use_lease(2).is_err());
}

#[test]
fn a_lease_begins_once_the_log_matches_up_to_the_grant() {
    let mut world = World::granting(3);
    world.propose(1, "x").unwrap();
    world.settle_without(2);
    let entries = std::mem::take(&mut world.network);
    assert!(world.use_lease(2).is_err());
    world.settle_leases();
    assert!(world.use_lease(2).is_err());
    world.network = entries;
    world.settle();
    assert!(world.use_lease(2).is_ok());
}

#[test]
fn a_holder_that_receives_nothing_delays_commits_once_although_it_keeps_asking() {
    let mut world = World::granting(3);
    world.acquire(2);
    world.cut(1, 2);
    assert_eq!(world.commit_ms(2), HOLD_MS);
    assert!((0..100).all(|_| world.commit_ms(2) == 0));
}

#[test]
fn a_hold_outlasts_a_reconnection_and_a_removal() {
    let mut world = World::granting(3);
    world.acquire(2);
    world.isolate(2);
    world.connect(1, 2);
    world
        .with(1, |raft| raft.change_membership(Change::Remove(NodeId(2))))
        .unwrap();
    assert_eq!(world.commit_ms(2), HOLD_MS);
}

#[test]
fn the_disk_of_a_holder_delays_no_commit() {
    let mut world = World::granting(3);
    world.acquire(2);
    world.server(2).disk.is_held = true;
    // More requests than the window has.
    for _ in 0..12 {
        assert_eq!(world.commit_ms(2), 0);
        assert_eq!(world.use_lease(2), Ok(()));
        world.pass(10);
    }
    for _ in 0..ELECTION_TIMEOUT_MS / 50 {
        world.pass(50);
        assert_eq!(world.commit_ms(2), 0);
    }
    assert_eq!(world.use_lease(2), Err(NoLease::Refused));
}

#[test]
#[ignore = "slow"]
fn a_late_holder_delays_commits_for_a_small_share_of_the_time() {
    const LATE_MS: u64 = 20;
    const RUN_MS: u64 = 30_000;
    let mut world = World::granting(3);
    let (mut delayed, mut commits, mut local) = (Vec::new(), 0, 0);
    for now in 0..RUN_MS {
        if world.commit_index(1) == world.raft(1).log().last().index.0 && now % 10 == 0 {
            world.propose(1, "x").unwrap();
            commits += 1;
        }
        local += u64::from(world.use_lease(2).is_ok());
        world.carry_leases(2);
        world.carry_leases(1);
        world.settle_without(2);
        delayed.extend(world.network.drain(..).map(|envelope| (now + LATE_MS, envelope)));
        for (_, envelope) in delayed.extract_if(.., |(due, _)| *due <= now) {
            world.arrive(envelope);
        }
        if now == 0 {
            world.read(2, 9);
        }
        world.tick(1);
    }
    assert!(commits > RUN_MS / 10 * 93 / 100, "{commits} commits");
    assert!(local > 0, "it never had a lease");
}

/// Server 3 reads, and the leader writes twice a second. Returns the last outcome of a read, and the longest commit.
fn run_at_distances(round_trips_ms: [u64; 2], distance_max_ms: u64) -> (Result<(), NoLease>, u64) {
    let mut world = World::granting(3);
    world.with(1, |raft| raft.grant_leases(HOLD_MS, Some(distance_max_ms)));
    let (mut delayed, mut outcome, mut longest_ms) = (Vec::new(), Ok(()), 0);
    for now in 0..4000 {
        if now >= 2000 {
            outcome = world.use_lease(3);
            if now % 500 == 0 {
                world.propose(1, "x").unwrap();
            }
        }
        for _ in 0..4 {
            for envelope in world.network.drain(..) {
                let ms = [0, round_trips_ms[0], round_trips_ms[1]][envelope.to.0 as usize - 1];
                delayed.push((now + ms, envelope));
            }
            for (_, envelope) in delayed.extract_if(.., |(due, _)| *due <= now) {
                world.arrive(envelope);
            }
            world.carry_leases(3);
            world.carry_leases(1);
        }
        if world.commit_index(1) < world.raft(1).log().last().index.0 {
            longest_ms = longest_ms.max(now % 500 + 1);
        }
        world.tick(1);
    }
    (outcome, longest_ms)
}

/// In 0.1.5, no follower has a lease, and a commit takes the first round trip. In 0.1.6, server 3 always has one.
#[test]
fn a_follower_that_is_farther_than_the_quorum_gets_a_lease_only_if_that_is_allowed() {
    for (round_trips_ms, distance_max_ms, expected) in [
        ([0, 20], 3, (Err(NoLease::Distant), 0)),
        ([1, 5], 3, (Err(NoLease::Distant), 1)),
        ([0, 20], 20, (Ok(()), 20)),
        ([0, 3], 3, (Ok(()), 3)),
        ([2, 2], 0, (Ok(()), 2)),
        ([20, 20], 3, (Ok(()), 20)),
    ] {
        let actual = run_at_distances(round_trips_ms, distance_max_ms);
        assert_eq!(actual, expected, "{round_trips_ms:?} within {distance_max_ms}");
    }
}

#[test]
fn a_distant_follower_asks_for_no_lease() {
    let mut world = World::granting(3);
    world.read(2, 9);
    world.tick_one(2, LEASE_MS / 3);
    world.settle();
    assert_eq!(world.use_lease(2), Err(NoLease::Distant));
    assert!(world.take_lease_messages(2).is_empty());
}

#[test]
fn a_new_leader_commits_nothing_for_the_hold_time() {
    let mut world = World::granting(3);
    world.with(1, |raft| raft.transfer(Some(NodeId(2)))).unwrap();
    while !world.raft(2).is_leader() {
        world.deliver(0);
    }
    world.with(2, |raft| raft.await_earlier_leases(HOLD_MS));
    world.pass(HOLD_MS - 1);
    assert!(!world.raft(2).has_committed_in_term());
    world.pass(1);
    assert!(world.raft(2).has_committed_in_term());
}

#[test]
fn without_promises_the_leader_has_a_short_lease_and_is_replaced_quickly() {
    let mut world = World::granting(3);
    for _ in 0..3 * HEARTBEAT_INTERVAL_MS {
        world.pass(1);
        assert!(world.with(1, |raft| raft.leader_read_index().is_some()
            && !raft.needs_promises()));
        assert_eq!(world.raft(1).lease_read(), None);
    }
    world.crash(1);
    world.closed(2, 1);
    world.closed(3, 1);
    world.pass(ELECTION_TIMEOUT_MS / 3);
    assert!(world.leader().is_some());
}

#[test]
fn a_server_that_stops_promising_keeps_its_last_promise() {
    let mut world = with_leases(3);
    world.crash(1);
    for id in [2, 3] {
        world.with(id, |raft| raft.waive_promises(true));
        world.closed(id, 1);
    }
    world.pass(ELECTION_TIMEOUT_MS - HEARTBEAT_INTERVAL_MS);
    assert_eq!(world.leader(), None);
    world.pass(3 * ELECTION_TIMEOUT_MS);
    assert!(world.leader().is_some());
}

#[test]
fn a_leader_with_a_distant_quorum_needs_promises() {
    let mut world = World::granting(3);
    for _ in 0..2 * ELECTION_TIMEOUT_MS / HEARTBEAT_INTERVAL_MS {
        let sent = std::mem::take(&mut world.network);
        world.tick(HEARTBEAT_INTERVAL_MS);
        let next = std::mem::replace(&mut world.network, sent);
        world.settle();
        world.network = next;
    }
    assert!(world.raft(1).needs_promises());
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert!(world.raft(1).needs_promises(), "one fast round is not enough");
    world.pass(ELECTION_TIMEOUT_MS);
    assert!(!world.raft(1).needs_promises());
}
