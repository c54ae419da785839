//! Wrong wall clocks must not expire anything early or shift cluster time permanently.

use super::*;
use crate::node::context::{Local, Origin, PeerRequest};

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
const LOCK_MS: i64 = 600_000;

fn expiring(key: &'static str, at: Moment) -> Task {
    Task::command(Command::Set {
        key: key.into(),
        value: "v".into(),
        condition: Condition::Always,
        expiry: SetExpiry::At(at),
        answer: SetAnswer::Status,
    })
}

impl World {
    /// Takes a lock, and returns the true time at which it should expire.
    fn lock(&mut self, id: u64) -> i64 {
        let until_ms = self.now.wall_ms as i64 + LOCK_MS;
        assert_eq!(self.reply(id, expiring("lock", Moment::In(LOCK_MS))), Reply::Ok);
        until_ms
    }

    /// Asserts on every reachable node that the key expires at this true time, or up to `late_ms` after it.
    #[track_caller]
    fn assert_expires(&mut self, key: &'static str, at_ms: i64, late_ms: i64) {
        let ids: Vec<u64> = self
            .nodes
            .keys()
            .copied()
            .filter(|id| !self.cut.contains(id))
            .collect();
        for id in ids {
            assert_eq!(self.reply(id, Task::command(set("stamp", "v"))), Reply::Ok);
            let expected = at_ms - self.now.wall_ms as i64;
            let query = Query::TimeToLive {
                key: key.into(),
                milliseconds: true,
            };
            let ttl = self.reply(id, Task::query(query, ReadMode::Quorum));
            let range = expected - 100..=expected + 100 + late_ms;
            assert!(
                matches!(ttl, Reply::Integer(ms) if range.contains(&ms)),
                "node {id}: {ttl:?}, not {range:?}"
            );
        }
    }

    /// Asserts that absolute times are interpreted with a clock that is `skew_ms` ahead of true time.
    #[track_caller]
    fn assert_cluster_time(&mut self, skew_ms: i64) {
        let at_ms = self.now.wall_ms as i64 + HOUR_MS;
        assert_eq!(
            self.reply(1, expiring("at", Moment::At(at_ms + skew_ms))),
            Reply::Ok
        );
        self.assert_expires("at", at_ms, 0);
    }

    /// Pauses a follower, and 1.3 s later the leader. After `hang_ms` more, the follower reads the reports that have
    /// waited in its socket, and then replaces the leader.
    fn elect_after_pause(&mut self, id: u64, leader: u64, hang_ms: u64) {
        let paused = self.nodes.remove(&id).unwrap();
        let mut waiting = Vec::new();
        for _ in 0..130 {
            self.now.ticks = self.now.ticks.after(10);
            self.now.wall_ms += 10;
            let now = self.now_at(leader);
            let (machine, effects) = self.nodes.get_mut(&leader).unwrap();
            machine.tick(now);
            machine.work(effects).unwrap();
            waiting.extend(effects.reports.iter().filter(|(to, _)| to.0 == id).copied());
            self.settle();
        }
        assert!(!waiting.is_empty());
        self.now.ticks = self.now.ticks.after(hang_ms);
        self.now.wall_ms += hang_ms;
        self.nodes.insert(id, paused);
        let (now, term) = (self.now_at(id), self.machine(leader).status().term);
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        machine.tick(now);
        machine.on_message(Envelope {
            from: NodeId(leader),
            to: NodeId(id),
            term,
            request_id: 0,
            message: Message::Heartbeat(Heartbeat {
                session: 0,
                read_round: 0,
                leader_commit: EntryId::default(),
            }),
        });
        machine.work(effects).unwrap();
        for (_, report) in waiting {
            machine.on_report(NodeId(leader), report);
            machine.work(effects).unwrap();
        }
        self.cut = vec![leader];
        self.wait_for_leader();
        self.pass(100);
        self.transfer_to(id);
    }

    fn restart_all(&mut self) {
        (1..=self.nodes.len() as u64).for_each(|id| self.restart(id));
        self.wait_for_leader();
        self.pass(100);
    }

    /// Returns the new leader, whose time lags by a downtime of 100 s.
    fn restart_without_reports(&mut self) -> u64 {
        assert_eq!(self.reply(1, Task::command(set("a", "v"))), Reply::Ok);
        self.now.wall_ms += 100_000;
        self.loses_reports = true;
        self.restart_all();
        self.wait_for_leader()
    }
}

#[test]
#[ignore = "slow"]
fn a_minority_of_wrong_clocks_changes_nothing_and_is_named() {
    for (n, skew_ms) in [(3, YEAR_MS), (3, -YEAR_MS), (3, 5000), (5, 2 * HOUR_MS)] {
        let (mut world, _) = World::with_leader(n, |_| {});
        world.transfer_to(1);
        let until_ms = world.lock(1);
        world.skews = (1..=n / 2).map(|id| (id, skew_ms)).collect();
        world.pass(10_000);
        world.assert_expires("lock", until_ms, 0);
        for id in 1..=n {
            assert!(world.has_problem(id, &format!("the clock of node 1 is {} s", skew_ms.abs() / 1000)));
            assert!(!world.has_problem(id, "node 3"));
        }
        world.restart_all();
        world.transfer_to(1);
        world.assert_expires("lock", until_ms, 0);
        world.assert_cluster_time(0);
        world.skews.clear();
        world.pass(1100);
        assert!(!world.has_problem(2, "clock"));
    }
}

#[test]
#[ignore = "slow"]
fn one_wrong_clock_of_two_expires_nothing_when_the_third_member_returns() {
    for (wrong, skew_ms) in [(1, YEAR_MS), (2, YEAR_MS), (1, -YEAR_MS), (2, -YEAR_MS)] {
        let (mut world, _) = World::with_leader(3, |_| {});
        world.now.wall_ms += HOUR_MS as u64;
        world.skews.insert(wrong, skew_ms);
        world.cut = vec![3];
        world.restart_all();
        let until_ms = world.lock(1);
        world.cut.clear();
        world.pass(1100);
        world.transfer_to(3);
        world.pass(7000);
        world.assert_expires("lock", until_ms, 0);
        world.assert_cluster_time(0);
    }
}

#[test]
fn cluster_time_follows_a_majority_both_ways_and_ttls_are_preserved() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let until_ms = world.lock(leader);
    for skew_ms in [YEAR_MS, -HOUR_MS, 0] {
        world.skews = (1..=3).map(|id| (id, skew_ms)).collect();
        world.pass(4000);
        assert_eq!(world.has_problem(1, "cluster time is"), skew_ms == -HOUR_MS);
        world.pass(3000);
        assert!(!world.has_problem(1, "cluster time is"));
        world.restart_all();
        world.assert_cluster_time(skew_ms);
        world.assert_expires("lock", until_ms, 600);
    }
}

#[test]
fn a_report_that_waited_in_a_socket_does_not_move_log_time_back() {
    for (hang_ms, skew_ms) in [(800, 0), (8000, 0), (8000, YEAR_MS), (8000, -YEAR_MS)] {
        let (mut world, _) = World::with_leader(3, |_| {});
        world.transfer_to(1);
        world.skews.insert(1, skew_ms);
        world.pass(6000);
        let at_ms = world.now.wall_ms as i64 + HOUR_MS;
        assert_eq!(world.reply(1, expiring("before", Moment::At(at_ms))), Reply::Ok);
        world.elect_after_pause(2, 1, hang_ms);
        world.assert_expires("before", at_ms, 0);
        let until_ms = world.lock(2);
        world.skews.clear();
        world.cut.clear();
        world.restart_all();
        world.assert_expires("lock", until_ms, 0);
    }
}

#[test]
fn a_restart_does_not_take_earlier_lag_for_downtime() {
    for (n, lag_ms) in [(1, 1500), (3, 300), (3, 1500), (3, 8000), (5, HOUR_MS)] {
        let (mut world, leader) = World::with_leader(n, |_| {});
        // All clocks were slow, and are set right.
        world.now.wall_ms += lag_ms as u64;
        world.pass(120);
        let until_ms = world.lock(leader);
        world.now.wall_ms += 20_000;
        world.restart_all();
        world.assert_expires("lock", until_ms, 0);
        world.assert_cluster_time(0);
    }
}

/// Without reports, the first leader cannot know the first downtime. The second restart must not take it from the lock.
#[test]
fn a_leader_records_its_lag_before_its_first_write() {
    for (n, is_forwarded) in [(3, false), (3, true), (5, false), (5, true)] {
        let (mut world, _) = World::with_leader(n, |_| {});
        let leader = world.restart_without_reports();
        let id = if is_forwarded { leader % n + 1 } else { leader };
        let mut inbox = world.ask(id, expiring("lock", Moment::In(LOCK_MS)));
        let start = world.now.ticks;
        while inbox.is_empty() {
            let waited_ms = world.now.ticks.since(start);
            assert!(waited_ms < 2000, "members report every second");
            world.loses_reports = waited_ms < 300;
            world.pass(10);
        }
        assert!(matches!(
            inbox.try_recv().unwrap().outcome,
            Outcome::Reply(Reply::Ok)
        ));
        let until_ms = world.now.wall_ms as i64 + LOCK_MS;
        world.loses_reports = false;
        world.restart_all();
        world.assert_expires("lock", until_ms, 0);
    }
}

#[test]
fn a_leader_that_cannot_record_its_lag_during_a_transfer_keeps_waiting() {
    let (mut world, _) = World::with_leader(3, |_| {});
    let leader = world.restart_without_reports();
    let (target, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    world.loses = |envelope| matches!(envelope.message, Message::TimeoutNow(_));
    let _transfer = world.ask(leader, Task::Transfer(Some(NodeId(target))));
    world.pass(10);
    let report = Report {
        wall_ms: world.now.wall_ms,
        ..Report::default()
    };
    world.machine(leader).on_report(NodeId(other), report);
    world.pass(10);
    let cx = &world.machine(leader).cx;
    assert!(cx.raft.is_transferring() && cx.awaits_clocks());
    world.pass(2000);
    let cx = &world.machine(leader).cx;
    assert!(!cx.awaits_clocks() && cx.store.clock_offset_ms() >= 100_000);
}

#[test]
fn no_lease_ends_while_the_leader_waits_for_clocks() {
    let (mut world, _) = World::with_leader(3, |_| {});
    let granted = world.reply(1, Task::command(Command::GrantLease { ttl_ms: 1000 }));
    let Reply::Integer(id) = granted else {
        panic!("{granted:?}")
    };
    let leader = world.restart_without_reports();
    world.pass(5000);
    world.loses_reports = false;
    world.pass(1100);
    let renewal = Task::command(Command::RenewLease { id: id as u64 });
    assert_eq!(world.reply(leader % 3 + 1, renewal), Reply::Integer(1000));
}

#[test]
fn a_successor_that_has_compared_its_time_takes_writes_without_reports() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.pass(1100);
    world.loses_reports = true;
    world.pass(6000);
    world.cut = vec![leader];
    let successor = world.wait_for_leader();
    let until_ms = world.lock(successor);
    world.assert_expires("lock", until_ms, 0);
}

/// A follower that stayed ahead would shorten TTLs when it takes over.
#[test]
fn followers_adopt_the_log_time_of_a_leader_that_lags() {
    let (mut world, _) = World::with_leader(3, |_| {});
    world.transfer_to(1);
    world.pass(10_000);
    // A step of the follower's own clock must not look like a delay.
    world.skews.insert(2, HOUR_MS);
    let cx = &mut world.machine(1).cx;
    cx.clock.establish(cx.time_ms() - 8000, cx.now.ticks);
    world.pass(1100);
    let until_ms = world.lock(1);
    world.transfer_to(2);
    world.assert_expires("lock", until_ms, 0);
    world.restart_all();
    world.assert_expires("lock", until_ms, 0);
}

#[test]
fn restarts_and_leader_changes_leave_the_offset_alone() {
    let (mut world, _) = World::with_leader(3, |_| {});
    for id in 1..=3 {
        world.lock(id);
        world.transfer_to(id);
        world.pass(3000);
        world.restart_all();
        assert_eq!(world.machine(id).cx.store.clock_offset_ms(), 0);
    }
}

#[test]
fn downtime_counts_against_ttls() {
    for n in [1, 3] {
        let (mut world, leader) = World::with_leader(n, |_| {});
        let until_ms = world.lock(leader);
        world.now.wall_ms += 100_000;
        world.restart_all();
        world.assert_expires("lock", until_ms, 0);
    }
}

#[test]
fn a_single_node_undoes_a_jump_by_itself_and_after_a_restart_on_request() {
    let (mut world, _) = World::with_leader(1, |_| {});
    let until_ms = world.lock(1);
    for (jump_ms, restarts) in [(2000, false), (6000, false), (6000, true)] {
        world.skews.insert(1, YEAR_MS);
        world.pass(jump_ms);
        world.assert_expires("lock", until_ms, 500);
        if restarts {
            world.restart_all();
        }
        world.skews.clear();
        world.pass(6000);
        assert_eq!(world.has_problem(1, "RAFT SYNCTIME"), restarts);
    }
    let (answers, mut inbox) = mpsc::unbounded_channel();
    let (machine, effects) = world.nodes.get_mut(&1).unwrap();
    machine.execute(
        PeerRequest::SyncTime,
        machine.cx.request_deadline(),
        Origin::Local(Local { answers, ticket: 0 }),
        effects,
    );
    world.pass(100);
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    assert!(!world.has_problem(1, "RAFT SYNCTIME"));
    world.assert_cluster_time(0);
    world.assert_expires("lock", until_ms, 1100);
}
