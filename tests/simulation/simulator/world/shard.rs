//! The scenario of a shard: under the usual faults it gets its slots, serves its own keys and is fenced.
//!
//! The node knows no other shard, so it rejects a foreign key instead of redirecting it. Each write creates a key of
//! its own, so the events of the committed log show which ones had an effect.

use raftline::kv::{Code, Reply};

use super::{Event, MS, Report, SWEEP_US, World};
use crate::simulator::connection::Pending;
use crate::simulator::request::{self, arguments};

/// The tag `{b}` is within them, and `{a}` is not.
const SLOTS: &str = "0-8191";

struct Request {
    key: String,
    is_write: bool,
    /// Whether the key is foreign, or the fence was acknowledged before the request started.
    must_fail: bool,
    pending: Pending,
}

pub(super) fn run(seed: u64, trace: bool) -> Report {
    let mut world = World::new(seed, 3 + seed % 2 * 2, trace);
    (world.setup.slots, world.setup.max_feature_level) = (SLOTS, None);
    for id in world.ids() {
        world.set_disk_pace(id, (100, 2 * MS));
        world.at(0, Event::Start(id));
    }
    world.after(500 * MS, 3000 * MS, Event::Fault);
    world.at(SWEEP_US, Event::Sweep);
    let fence_at = (3000 + world.rng.below(6000)) * MS;
    let (mut requests, mut fences, mut is_fenced) = (Vec::new(), Vec::new(), false);
    while world.now < fence_at + 3000 * MS {
        is_fenced |= fences
            .iter()
            .any(|fence: &Pending| fence.reply() == Some(Reply::Ok));
        requests.push(world.submit_to_shard(requests.len(), is_fenced));
        if world.now >= fence_at && !is_fenced && world.rng.one_in(5) {
            let id = world.any_node();
            fences.push(world.submit(id, format!("RAFT FENCE {SLOTS}")));
        }
        let pause_us = if world.rng.one_in(4) { 200 * MS } else { MS };
        let next = world.now + world.rng.below(pause_us);
        world.run_until(next);
    }
    world.calm_down();
    world.run_until(world.now + 2 * world.setup.request_timeout_ms * MS);
    world.check_shard(requests)
}

impl World {
    fn submit_to_shard(&mut self, number: usize, is_fenced: bool) -> Request {
        let (is_foreign, kind) = (self.rng.one_in(3), self.rng.below(7));
        let key = format!("{{{}}}{number}", if is_foreign { "a" } else { "b" });
        let parse = |args: &[&str]| request::Request::from(arguments(args));
        let operation = match kind {
            0 => parse(&["GET", &key]),
            1 => parse(&["HLEN", &key]),
            2 => parse(&["INCR", &key]),
            3 => parse(&["ONCE", &key, "INCR", &key]),
            4 => parse(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", &key]),
            5 => parse(&["EVAL", "return redis.call('INCR', ARGV[1])", "0", &key]),
            _ => request::Request::transaction(["INCR", "GET"].map(|name| arguments(&[name, &key]))),
        };
        let (id, is_write) = (self.any_node(), kind > 1);
        Request {
            key,
            is_write,
            must_fail: is_fenced || is_foreign,
            pending: self.submit(id, operation),
        }
    }

    /// The report counts the requests for foreign keys as failed.
    fn check_shard(&self, requests: Vec<Request>) -> Report {
        let mut report = Report {
            simulated_us: self.now,
            entries: self.readers.store().applied(),
            ..Report::default()
        };
        for Request {
            key,
            is_write,
            must_fail,
            pending,
        } in requests
        {
            let effects = self.readers.changes_of(key.as_bytes());
            assert!(
                effects <= usize::from(!must_fail),
                "one owner: {key} was written {effects} times"
            );
            match pending.reply() {
                Some(Reply::Error(error)) if error.code != Code::UnknownResult => {
                    assert!(
                        effects == 0,
                        "a rejection has no effect: {key} was written after {error}"
                    );
                    report.failed += usize::from(error.text.contains("not served"));
                }
                Some(Reply::Error(_)) | None => report.unknown += 1,
                Some(reply) => {
                    assert!(!must_fail, "one owner: {key} was served with {reply:?}");
                    assert_eq!(
                        effects,
                        usize::from(is_write),
                        "durability: {key} is not in the log"
                    );
                    report.done += 1;
                }
            }
        }
        report
    }
}
