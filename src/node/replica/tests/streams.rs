//! Writes and mixed pipelines across leader changes, lost connections and snapshots.

use super::*;
use crate::node::{Stamp, Tasks};

pub(super) type Inbox = mpsc::UnboundedReceiver<Answer>;

pub(super) fn incr() -> Task {
    Task::command(Command::Increment {
        key: "n".into(),
        by: 1,
    })
}

/// Pairs of `INCR n` and `GET n`.
pub(super) fn pairs(count: usize) -> Vec<Task> {
    (0..count).flat_map(|_| [incr(), get("n")]).collect()
}

/// The replies to [`pairs`].
pub(super) fn counted(counts: std::ops::RangeInclusive<i64>) -> Vec<Reply> {
    counts
        .flat_map(|n| [Reply::Integer(n), Reply::Value(n.to_string().into())])
        .collect()
}

/// The replies so far, in request order.
pub(super) fn replies(inbox: &mut Inbox) -> Vec<Reply> {
    let mut answers: Vec<Answer> = std::iter::from_fn(|| inbox.try_recv().ok()).collect();
    answers.sort_by_key(|answer| answer.ticket);
    answers.into_iter().map(client_reply).collect()
}

fn too_large() -> Task {
    Task::command(set("k", "more than the memory limit"))
}

impl World {
    pub(super) fn pipeline(&mut self, id: u64, operations: Vec<Task>) -> Inbox {
        let (answers, inbox) = mpsc::unbounded_channel();
        let requests = (0..).zip(operations).collect();
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        let mut tasks = Tasks::new(requests, answers, Stamp::default());
        (tasks.in_flight.reads, tasks.in_flight.writes) = (true, true);
        machine.submit_tasks(tasks, effects);
        inbox
    }

    pub(super) fn take_calls(&mut self, id: u64) -> Vec<(NodeId, u64, Term, Bytes)> {
        std::mem::take(&mut self.nodes.get_mut(&id).unwrap().1.calls)
    }

    /// Runs the cluster until the node forwards requests, and intercepts them.
    fn await_calls(&mut self, id: u64) -> Vec<(NodeId, u64, Term, Bytes)> {
        for _ in 0..1000 {
            self.now.ticks = self.now.ticks.after(1);
            self.now.wall_ms += 1;
            for node in 1..=3 {
                let (machine, effects) = self.nodes.get_mut(&node).unwrap();
                machine.tick(self.now);
                machine.work(effects).unwrap();
                if node == id && !effects.calls.is_empty() {
                    return self.take_calls(id);
                }
                self.carry(node);
            }
        }
        panic!("node {id} forwards nothing");
    }

    /// Delivers calls whose responses are lost.
    pub(super) fn deliver_one_way(&mut self, calls: &[(NodeId, u64, Term, Bytes)]) {
        for (to, sequence, term, request) in calls {
            let (machine, effects) = self.nodes.get_mut(&to.0).unwrap();
            machine.on_call((0, *sequence), *term, request, effects);
        }
    }

    /// Partitions the leader after this many rounds, until the others have replaced it. Then lets it catch up.
    pub(super) fn depose_after(&mut self, leader: u64, rounds: usize) {
        for _ in 0..rounds {
            self.round();
        }
        self.cut = vec![leader];
        self.wait_for_leader();
        self.cut.clear();
        self.pass(1000);
    }

    pub(super) fn fail_calls(&mut self, id: u64, calls: &[(NodeId, u64, Term, Bytes)]) {
        calls
            .iter()
            .for_each(|call| self.machine(id).on_answer(call.1, Err(CallError::Lost)));
    }
}

#[test]
fn a_pipeline_runs_once_and_in_order_whenever_the_leader_is_partitioned() {
    for (via, rounds) in (1..=3).flat_map(|via| (0..4).map(move |rounds| (via, rounds))) {
        let (mut world, leader) = World::with_leader(3, |_| {});
        let mut first = world.pipeline(via, pairs(3));
        for _ in 0..rounds {
            world.round();
        }
        world.cut = vec![leader];
        let mut second = world.pipeline(via, pairs(3));
        world.wait_for_leader();
        world.cut.clear();
        world.pass(1000);
        let all = [replies(&mut first), replies(&mut second)].concat();
        assert_eq!(all, counted(1..=6), "via {via}, after {rounds} rounds");
        assert_eq!(world.reply(via, get("n")), value("6"));
    }
}

#[test]
fn only_the_writes_that_a_hung_leader_did_not_commit_are_sent_again() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let follower = 1 + leader % 3;
    let mut inbox = world.pipeline(follower, pairs(4));
    let calls = world.take_calls(follower);
    world.deliver_one_way(&calls[..2]);
    world.round();
    world.cut = vec![leader];
    world.wait_for_leader();
    world.pass(200);
    assert_eq!(replies(&mut inbox), counted(1..=4));
}

#[test]
fn the_writes_of_a_node_that_has_just_restarted_survive_a_leader_change() {
    for delivered in 0..=3 {
        let (mut world, leader) = World::with_leader(3, |_| {});
        let follower = 1 + leader % 3;
        world.restart(follower);
        let mut inbox = world.pipeline(follower, vec![incr(), incr(), incr()]);
        let calls = world.await_calls(follower);
        world.deliver_one_way(&calls[..delivered]);
        world.round();
        world.cut = vec![leader];
        world.fail_calls(follower, &calls);
        world.wait_for_leader();
        world.pass(200);
        assert_eq!(
            replies(&mut inbox),
            [1, 2, 3].map(Reply::Integer),
            "{delivered} delivered"
        );
        assert_eq!(world.reply(follower, get("n")), value("3"));
    }
}

#[test]
fn a_lost_write_is_sent_to_the_new_leader_without_waiting_for_a_heartbeat() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let inboxes = [1 + leader % 3, 1 + (leader + 1) % 3].map(|follower| {
        let inbox = world.pipeline(follower, vec![Task::command(set("k", "v"))]);
        assert_eq!(world.take_calls(follower).len(), 1);
        inbox
    });
    world.cut = vec![leader];
    // No time passes between the election and the return.
    world.wait_for_leader();
    for mut inbox in inboxes {
        assert_eq!(replies(&mut inbox), [Reply::Ok]);
    }
}

#[test]
fn writes_of_a_reset_connection_run_once_even_if_they_arrive_late() {
    for arrived in 0..=3 {
        let (mut world, leader) = World::with_leader(3, |_| {});
        let follower = 1 + leader % 3;
        let mut inbox = world.pipeline(follower, pairs(3));
        let calls = world.take_calls(follower);
        world.deliver_one_way(&calls[..arrived]);
        world.fail_calls(follower, &calls);
        world.settle();
        world.deliver_one_way(&calls[arrived..]);
        world.pass(200);
        assert_eq!(replies(&mut inbox), counted(1..=3), "{arrived} arrived");
        assert_eq!(world.reply(leader, get("n")), value("3"));
    }
}

#[test]
fn a_write_on_a_new_connection_does_not_overtake_a_lost_one() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let follower = 1 + leader % 3;
    let mut first = world.pipeline(follower, pairs(1));
    let lost = world.take_calls(follower);
    let mut second = world.pipeline(follower, pairs(1));
    world.pass(100);
    world.fail_calls(follower, &lost);
    world.pass(200);
    assert_eq!(
        [replies(&mut first), replies(&mut second)].concat(),
        counted(1..=2)
    );
}

#[test]
fn reads_keep_their_order_around_a_rejected_write() {
    for via in 1..=3 {
        let (mut world, _) = World::with_leader(3, |options| options.max_memory_bytes = 25);
        let mut inbox = world.pipeline(
            via,
            vec![get("n"), too_large(), get("n"), incr(), too_large(), get("n")],
        );
        world.settle();
        let replies = replies(&mut inbox);
        assert_eq!(
            [1, 4].map(|n| code(replies.get(n).cloned())),
            [Some(Code::Oom); 2]
        );
        assert_eq!(
            [0, 2, 5].map(|n| replies[n].clone()),
            [Reply::Nil, Reply::Nil, value("1")]
        );
    }
}

#[test]
fn a_write_whose_rejection_was_lost_is_not_retried_after_a_later_one() {
    let (mut world, leader) = World::with_leader(3, |options| options.max_memory_bytes = 25);
    let follower = 1 + leader % 3;
    let mut inbox = world.pipeline(follower, vec![too_large(), incr()]);
    let calls = world.take_calls(follower);
    world.deliver_one_way(&calls);
    world.fail_calls(follower, &calls);
    world.pass(200);
    let mut replies = replies(&mut inbox);
    assert_eq!(replies.pop(), Some(Reply::Integer(1)));
    assert_eq!(code(replies.pop()), Some(Code::TryAgain));
}

#[test]
fn a_late_read_sees_what_was_committed_after_the_write_before_it() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let follower = 1 + leader % 3;
    let mut write = world.pipeline(follower, vec![incr()]);
    world.carry(follower);
    world.cut = vec![follower];
    assert_eq!(world.reply(leader, incr()), Reply::Integer(2));
    let mut read = world.pipeline(follower, vec![get("n")]);
    world.cut.clear();
    world.pass(1000);
    assert_eq!(answer(&mut write), Some(Reply::Integer(1)));
    assert_eq!(answer(&mut read), Some(value("2")));
}

#[test]
fn a_snapshot_neither_repeats_a_write_nor_shows_it_to_an_earlier_read() {
    let (mut world, leader) = World::with_leader(3, |options| options.snapshot_log_bytes = 1000);
    let follower = 1 + leader % 3;
    world.cut = vec![follower];
    let mut inbox = world.pipeline(follower, vec![get("n"), incr()]);
    let calls = world.take_calls(follower);
    world.deliver_one_way(&calls);
    world.fail_calls(follower, &calls);
    // The next leader keeps no log for the follower.
    for _ in 0..20 {
        world.reply(
            leader,
            Task::command(Command::Append {
                key: "k".into(),
                value: vec![0; 1000].into(),
            }),
        );
    }
    world.transfer_to(6 - leader - follower);
    world.cut.clear();
    world.pass(1000);
    let codes: Vec<_> = replies(&mut inbox)
        .into_iter()
        .map(|reply| code(Some(reply)))
        .collect();
    assert_eq!(codes, [Some(Code::TryAgain), Some(Code::UnknownResult)]);
    assert_eq!(world.reply(follower, get("n")), value("1"));
}

#[test]
fn a_large_write_and_those_behind_it_get_time_for_its_size() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.pass(1100);
    world.cut = (1..=3).filter(|id| *id != leader).collect();
    let timeout_ms = world.machine(leader).cx.options.request_timeout_ms;
    let pairs = vec![("k".into(), Bytes::from(vec![7; 12 << 20]))];
    let mut inboxes =
        [Command::MultiSet { pairs }, set("k", "v")].map(|command| world.write(leader, command));
    world.pass(timeout_ms + 900);
    assert!(inboxes.iter_mut().all(|inbox| inbox.try_recv().is_err()));
    world.pass(200);
    assert!(inboxes.iter_mut().all(|inbox| inbox.try_recv().is_ok()));
}
