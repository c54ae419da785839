//! The cost of requests in simulated time, counted in round trips, messages and iterations.

use std::collections::VecDeque;
use std::mem::swap;

use super::noops::line;
use super::scripts::{command, eval, submit};
use super::streams::{Inbox, counted, incr, pairs, replies};
use super::*;

const ROUND_TRIP_MS: u64 = 20;

/// What one node sent in one millisecond.
#[derive(Default)]
struct Traffic {
    sent: Vec<Envelope>,
    calls: Vec<(NodeId, u64, Term, Bytes)>,
    answers: Vec<((u64, u64), Bytes)>,
}

/// Three nodes with a fixed delay on every link.
struct Distant {
    world: World,
    leader: u64,
    links: VecDeque<[Traffic; 3]>,
}

impl Distant {
    fn new() -> Distant {
        let (world, leader) = World::with_leader(3, |options| options.max_pending = 1000);
        let links = (1..ROUND_TRIP_MS / 2).map(|_| Default::default()).collect();
        Distant { world, leader, links }
    }

    fn last_index(&mut self) -> u64 {
        self.world.machine(self.leader).raft().log().last().index.0
    }

    fn work(&mut self) {
        for (machine, effects) in self.world.nodes.values_mut() {
            machine.tick(self.world.now);
            while machine.work(effects).unwrap() || effects.persisting {
                if std::mem::take(&mut effects.persisting) {
                    machine.on_persisted();
                }
            }
        }
    }

    fn swap_output(&mut self, id: u64, traffic: &mut Traffic) {
        let (_, effects) = self.world.nodes.get_mut(&id).unwrap();
        swap(&mut effects.sent, &mut traffic.sent);
        swap(&mut effects.calls, &mut traffic.calls);
        swap(&mut effects.answers, &mut traffic.answers);
    }

    /// Advances by one millisecond.
    fn step(&mut self) {
        self.work();
        let mut leaving = <[Traffic; 3]>::default();
        (1..)
            .zip(&mut leaving)
            .for_each(|(id, traffic)| self.swap_output(id, traffic));
        self.links.push_back(leaving);
        self.world.now.ticks = self.world.now.ticks.after(1);
        self.world.now.wall_ms += 1;
        for (id, mut arriving) in (1..).zip(self.links.pop_front().unwrap()) {
            // What the node has sent in response to an earlier arrival stays for the next step.
            self.swap_output(id, &mut arriving);
            self.world.carry(id);
            self.swap_output(id, &mut arriving);
        }
        self.work();
    }

    /// Runs a pipeline, and returns its round trips and replies.
    fn run(&mut self, via: u64, operations: Vec<Task>) -> (f64, Vec<Reply>) {
        let count = operations.len();
        let inbox = self.world.pipeline(via, operations);
        self.wait(inbox, count)
    }

    fn wait(&mut self, mut inbox: Inbox, count: usize) -> (f64, Vec<Reply>) {
        let elapsed_ms = (1..5000).find(|_| {
            self.step();
            inbox.len() == count
        });
        (
            f64::from(elapsed_ms.unwrap()) / ROUND_TRIP_MS as f64,
            replies(&mut inbox),
        )
    }

    /// The round trips of the slowest read of 16 clients that start at different times.
    fn slowest_read(&mut self, via: u64) -> f64 {
        let (mut clients, mut slowest_ms) = (Vec::new(), 0);
        for now_ms in 0..20 * ROUND_TRIP_MS {
            if clients.len() < 16 {
                clients.push((now_ms, self.world.ask(via, get("n"))));
            }
            for (since_ms, inbox) in &mut clients {
                slowest_ms = slowest_ms.max(now_ms - *since_ms);
                if let Some(reply) = answer(inbox) {
                    assert_eq!(reply, Reply::Nil);
                    (*since_ms, *inbox) = (now_ms, self.world.ask(via, get("n")));
                }
            }
            self.step();
        }
        slowest_ms as f64 / ROUND_TRIP_MS as f64
    }
}

#[test]
fn a_mixed_pipeline_costs_as_much_as_one_write() {
    let mut cluster = Distant::new();
    let leader = cluster.leader;
    assert_eq!(cluster.run(leader, vec![incr()]).0, 1.0);
    assert_eq!(cluster.run(leader, pairs(50)), (1.0, counted(2..=51)));
    assert_eq!(cluster.run(1 + leader % 3, pairs(50)), (2.0, counted(52..=101)));
}

#[test]
fn concurrent_reads_do_not_wait_for_each_other() {
    let mut cluster = Distant::new();
    let at_leader = cluster.slowest_read(cluster.leader);
    assert!((1.0..=1.3).contains(&at_leader), "{at_leader}");
    let at_follower = cluster.slowest_read(1 + cluster.leader % 3);
    assert!((1.0..=1.3).contains(&at_follower), "{at_follower}");
}

/// The follower has not heard of the commit, and learns it from the response.
#[test]
fn a_follower_reads_the_latest_write_in_one_round_trip() {
    let mut cluster = Distant::new();
    let leader = cluster.leader;
    for n in ["1", "2", "3"] {
        cluster.run(leader, vec![incr()]);
        assert_eq!(cluster.run(1 + leader % 3, vec![get("n")]), (1.0, vec![value(n)]));
    }
}

#[test]
fn a_script_that_changes_nothing_takes_one_round_trip_through_a_follower() {
    let mut cluster = Distant::new();
    let (leader, follower) = (cluster.leader, 1 + cluster.leader % 3);
    let start =
        |cluster: &mut Distant, via| submit(&mut cluster.world, via, eval("return redis.call('GET', 'n')"));
    let uncached = start(&mut cluster, follower);
    assert_eq!(cluster.wait(uncached, 1), (2.0, vec![Reply::Nil]));
    cluster.run(leader, vec![incr()]);
    // The leader's own script is still waiting for its round when the follower's arrives.
    let [own, forwarded] = [leader, follower].map(|via| start(&mut cluster, via));
    (1..ROUND_TRIP_MS).for_each(|_| cluster.step());
    assert_eq!((own.len(), forwarded.len()), (0, 0));
    cluster.step();
    for mut inbox in [own, forwarded] {
        assert_eq!(answer(&mut inbox), Some(value("1")));
    }
}

/// `requests::blocked::acceptances` explains the second one.
#[test]
fn a_push_reaches_a_worker_on_the_leader_in_two_commits() {
    let mut cluster = Distant::new();
    let leader = cluster.leader;
    let worker = submit(
        &mut cluster.world,
        leader,
        command(&["BLPOP", "q", "0"]).blocking(1),
    );
    (0..5 * ROUND_TRIP_MS).for_each(|_| cluster.step());
    let _producer = submit(&mut cluster.world, leader, command(&["RPUSH", "q", "job"]));
    assert_eq!(
        cluster.wait(worker, 1),
        (2.0, vec![Reply::List(vec![value("q"), value("job")])])
    );
}

#[test]
fn a_write_that_changes_nothing_costs_as_much_as_a_read() {
    let mut cluster = Distant::new();
    let leader = cluster.leader;
    let mut cost = |via, text| {
        (0..200).for_each(|_| cluster.step());
        let (before, inbox) = (cluster.last_index(), submit(&mut cluster.world, via, line(text)));
        let (round_trips, replies) = cluster.wait(inbox, 1);
        assert!(!matches!(replies[0], Reply::Error(_)), "{replies:?}");
        (round_trips.round(), cluster.last_index() - before)
    };
    assert_eq!(cost(leader, "SET k v; ZADD z 5 m"), (1.0, 1));
    for via in [leader, 1 + leader % 3] {
        for text in [
            "RPOP q",
            "LMOVE q r LEFT LEFT",
            "ZPOPMIN q",
            "SET k w NX",
            "DEL q",
            "ZREMRANGEBYSCORE z 0 4",
            "LPOP q; ZREM z n; GET k",
        ] {
            assert_eq!(cost(via, text), (1.0, 0), "{text} via {via}");
        }
    }
}

#[test]
fn overlapping_polls_leave_the_log_soon_after_a_write() {
    for offset in 0..2 {
        let mut cluster = Distant::new();
        let via = 1 + (cluster.leader + 2 + offset) % 3;
        submit(&mut cluster.world, via, line("SET k v"));
        let [first, later] = [(); 2].map(|()| {
            let before = cluster.last_index();
            for _ in 0..5 * ROUND_TRIP_MS {
                submit(&mut cluster.world, via, line("LPOP q"));
                cluster.step();
            }
            cluster.last_index() - before
        });
        assert!(first > 1 && later == 0, "{first}, {later}");
    }
}

/// What one request costs the leader.
#[derive(Debug, Default, PartialEq)]
struct Cost {
    sent: usize,
    received: usize,
    whole_iterations: usize,
    short_iterations: usize,
}

/// Runs a request, with an iteration for each input of the leader.
fn cost(world: &mut World, leader: u64, operation: Task) -> (Cost, Option<Reply>) {
    let (mut inbox, mut cost) = (world.ask(leader, operation), Cost::default());
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    assert!(!machine.work(effects).unwrap());
    (cost.sent, cost.whole_iterations) = (effects.sent.len(), 1);
    // `None` stands for the disk.
    let mut acknowledgements = Vec::from_iter(std::mem::take(&mut effects.persisting).then_some(None));
    world.carry(leader);
    for (_, (machine, effects)) in world.nodes.iter_mut().filter(|(id, _)| **id != leader) {
        while machine.work(effects).unwrap() || effects.persisting {
            if std::mem::take(&mut effects.persisting) {
                machine.on_persisted();
            }
        }
        cost.received += effects.sent.len();
        acknowledgements.extend(effects.sent.drain(..).map(Some));
    }
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    for acknowledgement in acknowledgements {
        match acknowledgement {
            Some(envelope) => machine.on_message(envelope),
            None => machine.on_persisted(),
        }
        match machine.work_on_acknowledgements(effects).unwrap() {
            Some(true) => panic!("the request needs another iteration"),
            Some(false) => cost.whole_iterations += 1,
            None => cost.short_iterations += 1,
        }
    }
    cost.sent += effects.sent.len();
    (cost, answer(&mut inbox))
}

#[test]
fn a_lone_request_takes_two_whole_iterations_at_any_cluster_size() {
    let expected = |messages, short_iterations| Cost {
        sent: messages,
        received: messages,
        whole_iterations: 2,
        short_iterations,
    };
    for (nodes, write, read) in [
        (3, expected(2, 2), expected(1, 0)),
        (5, expected(4, 4), expected(2, 1)),
    ] {
        let (mut world, leader) = World::with_leader(nodes, |_| {});
        assert_eq!(world.reply(leader, incr()), Reply::Integer(1));
        assert_eq!(world.reply(leader, get("absent")), Reply::Nil);
        assert_eq!(cost(&mut world, leader, incr()), (write, Some(Reply::Integer(2))));
        assert_eq!(cost(&mut world, leader, get("absent")), (read, Some(Reply::Nil)));
    }
}

/// Sends a read to the leader, and returns the nodes that get a message for it.
fn recipients_of_read(world: &mut World, leader: u64) -> (Vec<u64>, mpsc::UnboundedReceiver<Answer>) {
    let (inbox, now) = (world.ask(leader, get("n")), world.now);
    let (machine, effects) = world.nodes.get_mut(&leader).unwrap();
    machine.tick(now);
    machine.work(effects).unwrap();
    (effects.sent.iter().map(|sent| sent.to.0).collect(), inbox)
}

#[test]
fn a_read_goes_to_the_last_quorum_and_to_all_once_that_is_late() {
    for (nodes, quorum) in [(3, 1), (5, 2)] {
        let (mut world, leader) = World::with_leader(nodes, |_| {});
        assert_eq!(world.reply(leader, get("n")), Reply::Nil);
        let (first, mut inbox) = recipients_of_read(&mut world, leader);
        world.settle();
        assert_eq!((first.len(), answer(&mut inbox)), (quorum, Some(Reply::Nil)));

        world.cut.extend([first[0]]);
        let (second, mut inbox) = recipients_of_read(&mut world, leader);
        world.settle();
        assert_eq!((&second, answer(&mut inbox)), (&first, None));
        world.now.ticks = world.now.ticks.after(2);
        assert!(world.machine(leader).deadline() <= world.now.ticks);
        world.settle();
        assert_eq!(answer(&mut inbox), Some(Reply::Nil));

        assert_eq!(world.reply(leader, get("n")), Reply::Nil);
        let (third, _) = recipients_of_read(&mut world, leader);
        assert!(third.len() == quorum && !third.contains(&first[0]), "{third:?}");
    }
}

#[test]
fn read_requests_are_paced_and_bounded() {
    // Reads, the pause between them, whether a fast round trip came first, and the requests that are sent.
    let cases = [
        (400, 0, false, 1),
        (400, 1, false, 64),
        (8, 1, false, 8),
        (8, 1, true, 2),
    ];
    for (reads, pause_ms, is_fast, expected) in cases {
        let (mut world, leader) = World::with_leader(3, |options| options.max_pending = 1000);
        let follower = 1 + leader % 3;
        let mut inbox = world.ask(follower, get("n"));
        let (machine, effects) = world.nodes.get_mut(&follower).unwrap();
        machine.work(effects).unwrap();
        world.now.ticks = world.now.ticks.after(if is_fast { 0 } else { 5 });
        world.settle();
        assert_eq!(answer(&mut inbox), Some(Reply::Nil));
        for _ in 0..reads {
            world.ask(follower, get("n"));
            world.now.ticks = world.now.ticks.after(pause_ms);
            let (machine, effects) = world.nodes.get_mut(&follower).unwrap();
            machine.tick(world.now);
            machine.work(effects).unwrap();
        }
        let sent = world.nodes[&follower].1.sent.iter();
        assert_eq!(
            sent.filter(|sent| matches!(sent.message, Message::ReadIndex(_)))
                .count(),
            expected
        );
    }
}
