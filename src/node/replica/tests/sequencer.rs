//! The queue in front of the log: each reason to wait, alone and with each other. Node 1 leads.

use super::execution::SLOW;
use super::scripts::{call, command, eval, submit};
use super::*;
use crate::node::{Account, Reservation};

type Inbox = mpsc::UnboundedReceiver<Answer>;

const LIMIT: u64 = 32 << 20;
const LARGE_REPLY: &str = "return string.rep('v', 2^18)";

#[derive(Clone, Copy, Debug)]
enum Cause {
    LongEntry,
    Speculation,
    Rename,
    Script,
    Replies,
    Pacing,
    LargeWrite,
    Eviction,
}

/// Each with its label and a part of its text. A cause can begin while an earlier one lasts.
const CAUSES: [(Cause, &str, &str); 8] = [
    (Cause::LongEntry, "long_entry", "long script or transaction"),
    (Cause::Speculation, "speculation", "earlier scripts and entries"),
    (Cause::Rename, "rename", "RENAME"),
    (Cause::Script, "script", "slow scripts"),
    (Cause::Replies, "replies", "large replies"),
    (Cause::Pacing, "memory", "little memory"),
    (Cause::LargeWrite, "large_write", "a large write"),
    (Cause::Eviction, "eviction", "evicting keys"),
];

/// A cluster whose database 1 is a full cache.
struct Scene {
    world: World,
    unread_replies: Reservation,
    holds_scripts: bool,
    keys: u64,
    /// The requests that must succeed.
    inboxes: Vec<Inbox>,
}

impl Scene {
    fn new() -> Scene {
        let mut world = World::new(3, |options| options.max_memory_bytes = 1_600_000);
        for id in 1..=3 {
            let settings = &mut world.machine(id).cx.options;
            settings.execution_limits = Some((1 << 30, 30_000));
        }
        world.wait_for_leader();
        world.pass(200);
        world.transfer_to(1);
        world.machine(1).hold_memory(0, LIMIT);
        call(&mut world, 1, Task::set_cache_database(1));
        let mut scene = Scene {
            unread_replies: world.machine(1).cx.memory.ledger().open(Account::Replies),
            world,
            holds_scripts: false,
            keys: 0,
            inboxes: Vec::new(),
        };
        scene.send(&["SCRIPT", "LOAD", LARGE_REPLY]);
        scene.send(&["SETRANGE", "large", "1100000", "v"]);
        (0..20).for_each(|_| scene.store(1, 20_000));
        scene.world.settle();
        scene.assert_served("the set-up");
        scene
    }

    fn send(&mut self, args: &[&str]) {
        self.inboxes.push(submit(&mut self.world, 1, command(args)));
    }

    /// Sends a write of this size that stores nothing.
    fn send_bytes(&mut self, bytes: usize) {
        self.send(&["DELIFEQ", "absent", &"v".repeat(bytes)]);
    }

    /// Adds a key to the cache.
    fn store(&mut self, id: u64, bytes: usize) {
        self.keys += 1;
        let write = command(&["SETRANGE", &self.keys.to_string(), &bytes.to_string(), "v"]);
        self.inboxes
            .push(submit(&mut self.world, id, write.in_database(1).unwrap()));
    }

    fn host(&mut self) -> &mut Effects {
        &mut self.world.nodes.get_mut(&1).unwrap().1
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.world.pass(10);
            if !self.holds_scripts {
                self.host().scripts.drain(..).for_each(|job| job());
            }
        }
    }

    fn stop_commits(&mut self) {
        self.world.loses = |envelope| matches!(envelope.message, Message::AppendEntries(_));
    }

    fn start_slow_entry(&mut self) {
        self.host().entries.get_or_insert_default();
        self.send_bytes(1_100_000);
    }

    fn begin(&mut self, cause: Cause) {
        match cause {
            Cause::LongEntry => {
                self.start_slow_entry();
                self.pass(1050);
            }
            Cause::Speculation => {
                self.start_slow_entry();
                self.send(&["EVAL", "return 0", "0"]);
            }
            Cause::Rename => {
                self.stop_commits();
                self.send(&["RENAME", "large", "renamed"]);
                self.send(&["SREM", "absent", &"m".repeat(70_000)]);
            }
            Cause::Script => {
                self.holds_scripts = true;
                self.send(&["EVAL", SLOW, "0"]);
            }
            Cause::Replies => {
                self.world.machine(1).on_resident_memory(LIMIT / 8 * 9, LIMIT);
                (0..4).for_each(|_| self.send(&["EVAL", LARGE_REPLY, "0"]));
            }
            Cause::Pacing => {
                self.world.machine(1).on_resident_memory(LIMIT / 16 * 17, LIMIT);
                self.send_bytes(900_000);
            }
            Cause::LargeWrite => {
                self.unread_replies.set(LIMIT);
                self.send_bytes(1_800_000);
            }
            Cause::Eviction => {
                self.stop_commits();
                self.store(1, 200_000);
            }
        }
        self.world.settle();
    }

    fn end(&mut self, cause: Cause) {
        match cause {
            Cause::LongEntry | Cause::Speculation => {
                self.host()
                    .entries
                    .take()
                    .into_iter()
                    .flatten()
                    .for_each(|job| job());
            }
            Cause::Rename | Cause::Eviction => self.world.loses = |_| false,
            Cause::Script => self.holds_scripts = false,
            Cause::Replies | Cause::Pacing => self.world.machine(1).on_resident_memory(0, LIMIT),
            Cause::LargeWrite => self.unread_replies.set(0),
        }
    }

    /// Sends more than the cache has free. Returns the inboxes of a counter that is incremented after each write.
    fn burst(&mut self, id: u64) -> Vec<Inbox> {
        let pair = |_| {
            self.store(id, 20_000);
            submit(&mut self.world, id, command(&["INCR", "count"]))
        };
        (0..12).map(pair).collect()
    }

    /// Every request gets a reply by its timeout.
    fn reply(&mut self, mut inbox: Inbox) -> Reply {
        for _ in 0..1000 {
            match answer(&mut inbox) {
                Some(reply) => return reply,
                None => self.pass(10),
            }
        }
        panic!("no reply in 10 s");
    }

    fn assert_served(&mut self, case: &str) {
        for (n, inbox) in std::mem::take(&mut self.inboxes).into_iter().enumerate() {
            if let Reply::Error(error) = self.reply(inbox) {
                panic!("{case}: request {n} got {error}");
            }
        }
    }

    fn assert_served_in_order(&mut self, counts: Vec<Inbox>, case: &str) {
        self.assert_served(case);
        for (n, inbox) in (1..).zip(counts) {
            assert_eq!(self.reply(inbox), Reply::Integer(n), "{case}");
        }
    }

    /// What `STATUS` and the console show.
    fn delay(&mut self, id: u64) -> String {
        let memory = self.world.machine(id).resources().memory.unwrap();
        memory.write_delay.unwrap_or_default()
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_behind_any_two_reasons_succeeds_once_and_in_order() {
    for (at, (first, ..)) in CAUSES.into_iter().enumerate() {
        for (second, ..) in CAUSES.into_iter().skip(at + 1) {
            for ends in [[first, second], [second, first]] {
                let mut scene = Scene::new();
                scene.begin(first);
                scene.begin(second);
                let counts = scene.burst(1);
                for cause in ends {
                    scene.pass(50);
                    scene.end(cause);
                }
                scene.assert_served_in_order(counts, &format!("{ends:?}"));
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_node_names_each_reason() {
    for (cause, label, text) in CAUSES {
        let mut scene = Scene::new();
        scene.begin(cause);
        scene.send(&["DEL", "absent"]);
        scene.pass(100);
        assert!(scene.delay(1).contains(text), "{cause:?}: {}", scene.delay(1));
        let mut totals = scene.world.machine(1).resources().write_delay_ms;
        totals.retain(|(_, ms)| *ms > 0);
        assert_eq!(totals, [(label, 100)]);
        scene.world.machine(1).health.report_now();
        scene.pass(10);
        assert_eq!(scene.delay(3), scene.delay(1));
        scene.end(cause);
        scene.assert_served(text);
    }
}

#[test]
fn a_slow_script_alone_is_no_delay() {
    let mut scene = Scene::new();
    scene.begin(Cause::Script);
    scene.pass(500);
    assert_eq!(scene.delay(1), "");
}

#[test]
#[ignore = "slow"]
fn a_burst_gets_its_evictions_however_long_it_has_waited_for_a_script() {
    for (id, ms) in [(1, 300), (2, 300), (1, 3000), (2, 3000)] {
        let mut scene = Scene::new();
        scene.begin(Cause::Script);
        let counts = scene.burst(id);
        scene.pass(ms);
        scene.end(Cause::Script);
        scene.assert_served_in_order(counts, &format!("{ms} ms on node {id}"));
    }
}

#[test]
#[ignore = "slow"]
fn a_burst_gets_its_evictions_after_the_disks_have_paused() {
    for id in [1, 2] {
        let mut scene = Scene::new();
        (1..=3).for_each(|id| scene.world.machine(id).cx.options.disk_wait_ms = 56_000);
        scene.world.paused_disks = vec![1, 2, 3];
        let counts = scene.burst(id);
        scene.pass(10_000);
        assert!(scene.delay(id).contains("slow disks"), "{}", scene.delay(id));
        scene.world.paused_disks.clear();
        scene.assert_served_in_order(counts, &format!("node {id}"));
    }
}

#[test]
fn script_kill_does_not_wait_behind_a_write_that_needs_an_eviction() {
    let mut scene = Scene::new();
    let mut script = submit(&mut scene.world, 1, eval("while true do end"));
    scene.world.pass(10);
    scene.store(1, 200_000);
    let mut kill = submit(&mut scene.world, 1, command(&["SCRIPT", "KILL"]));
    scene.world.settle();
    assert_eq!(answer(&mut kill), Some(Reply::Ok));
    assert_rejected(&answer(&mut script).unwrap(), "SCRIPT KILL");
    scene.assert_served("after the kill");
}

#[test]
fn the_bounds_of_queued_writes_do_not_add_up() {
    let mut scene = Scene::new();
    (0..2).for_each(|_| scene.begin(Cause::LargeWrite));
    let mut small = submit(&mut scene.world, 1, command(&["INCR", "count"]));
    for (ms, expected) in [(900, None), (200, Some(Reply::Integer(1)))] {
        scene.pass(ms);
        assert_eq!(answer(&mut small), expected);
    }
}

#[test]
#[ignore = "slow"]
fn a_write_that_times_out_in_the_queue_gets_busy_with_the_reason() {
    for id in [1, 2] {
        let mut scene = Scene::new();
        scene.world.machine(1).on_resident_memory(LIMIT / 8 * 9, LIMIT);
        scene.world.machine(1).cx.options.request_timeout_ms = 2000;
        scene.world.machine(id).cx.options.request_timeout_ms = 2000;
        scene.pass(2000);
        // Each takes half a second at the permitted rate.
        (0..5).for_each(|_| scene.send_bytes(1_100_000));
        let late = submit(&mut scene.world, id, command(&["INCR", "count"]));
        let Reply::Error(error) = scene.reply(late) else {
            panic!("no error on node {id}")
        };
        assert!(
            error.code == Code::Busy && error.text.contains("little memory"),
            "{error}"
        );
        scene.pass(1000);
        assert_eq!(scene.world.reply(id, get("count")), Reply::Nil);
    }
}
