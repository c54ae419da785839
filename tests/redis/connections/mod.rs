//! Compares several connections with Redis: clients on three nodes block, subscribe and watch, while others send
//! pipelines, transactions and scripts on the same three keys.
//!
//! Every reply, the step that serves each waiter, the subscribers' messages and the final state must be the same.
//! `SEED` is the first scenario, `SCENARIOS` their number, and `LEVEL` the cluster's feature level.

mod clients;
mod scenario;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raftline::kv::FeatureLevel;
use support::cluster::Cluster;
use support::resp::{Connection, Reply};
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_for};

use self::clients::{Clients, succeed};
use self::scenario::{Form, KEYS, Scenario, Step, TTLS, Unit, args};
use crate::compare::shown;
use crate::server::{Redis, Version};
use crate::{number, proxy_if_requested};

const NODES: usize = 3;

/// A failing run stops after this many differences.
const DIFFERENCES_MAX: usize = 8;

/// A node and the leader each count a waiter's time in whole milliseconds, so closer waits can be served in any order.
const WAITS_APART: Duration = Duration::from_millis(3);

/// Reads all of the key `%`, whatever its type.
const STATE: &str =
    "TYPE %; PTTL %; LRANGE % 0 -1; ZRANGE % 0 -1 WITHSCORES; XRANGE % - +; XPENDING % g; XPENDING % h";

#[test]
fn several_connections_get_the_replies_of_redis() {
    let first = number("SEED", 0);
    assert_no_difference(first..first + number("SCENARIOS", 300));
}

#[test]
#[ignore = "slow"]
fn two_thousand_further_scenarios_show_no_difference() {
    // In these two, Redis does not serve the client that has waited longest. See docs/reference/differences.md.
    assert_no_difference((300..2302).filter(|seed| ![1114, 1987].contains(seed)));
}

fn assert_no_difference(seeds: impl Iterator<Item = u64>) {
    let level = FeatureLevel(number("LEVEL", FeatureLevel::LATEST.0.into()) as u32);
    let Some(systems) = Systems::start(level) else {
        return;
    };
    let differences = seeds.filter_map(|seed| {
        let scenario = Scenario::generate(seed);
        let difference = systems.compare(&scenario)?;
        Some(systems.shrink(scenario, difference).transcript)
    });
    let all = Vec::from_iter(differences.take(DIFFERENCES_MAX));
    // The nodes' logs would hide the scenarios.
    drop(systems);
    assert!(all.is_empty(), "differences:\n{}", all.join("\n"));
}

/// What differs. Shrinking keeps it the same.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Subject {
    Reply,
    /// A key has a TTL on both systems, but not the same.
    Ttl,
    /// Whether a waiter is served.
    Wakeup,
    /// What a waiter receives.
    Delivery,
    Messages,
}

struct Difference {
    subject: Subject,
    transcript: String,
}

struct Systems {
    redis: Redis,
    cluster: Cluster,
    proxy: Option<Sidecar>,
}

impl Systems {
    fn start(level: FeatureLevel) -> Option<Systems> {
        let redis = Redis::start(Version::Redis7)?;
        let builder = Cluster::builder(NODES as u64).steady();
        let cluster = builder
            .set("cluster", &format!("max_feature_level = {level}"))
            .start();
        cluster.await_level(level.0);
        let proxy = proxy_if_requested(&cluster);
        let systems = Systems {
            redis,
            cluster,
            proxy,
        };
        for mut connection in [systems.redis.connect(), systems.connect(0)] {
            succeed(&mut connection, "CONFIG SET notify-keyspace-events KA");
        }
        // A seed then always puts the same clients on the leader.
        systems.cluster.make_leader(1);
        Some(systems)
    }

    fn connect(&self, node: usize) -> Connection {
        let proxy = self.proxy.as_ref().map(|proxy| proxy.address);
        Connection::tcp(proxy.unwrap_or(self.cluster.addresses()[node])).unwrap()
    }

    fn compare(&self, scenario: &Scenario) -> Option<Difference> {
        let nodes = if self.proxy.is_some() { 1 } else { NODES };
        wait_for("a run that ends before its shortest TTL", SOON, || {
            let start = Instant::now();
            let mut run = Run {
                redis: Clients::connect(scenario.seed, 1, |_| self.redis.connect()),
                raftline: Clients::connect(scenario.seed, nodes, |node| self.connect(node)),
                transcript: format!("SEED={}\n", scenario.seed),
            };
            let subject = run.play(scenario).err();
            run.redis.unblock();
            run.raftline.unblock();
            let difference = subject.map(|subject| Difference {
                subject,
                transcript: run.transcript,
            });
            (start.elapsed() < Duration::from_secs(TTLS[0] - 1)).then_some(difference)
        })
    }

    /// Removes commands until each remaining one is needed for a difference with the same subject.
    fn shrink(&self, mut scenario: Scenario, mut difference: Difference) -> Difference {
        loop {
            let size = scenario.size();
            for index in (0..size).rev() {
                let smaller = scenario.without(index);
                if let Some(found) = self
                    .compare(&smaller)
                    .filter(|found| found.subject == difference.subject)
                {
                    (scenario, difference) = (smaller, found);
                }
            }
            if scenario.size() == size {
                return difference;
            }
        }
    }
}

/// One scenario on both systems, up to the first difference.
struct Run {
    redis: Clients,
    raftline: Clients,
    transcript: String,
}

impl Run {
    fn play(&mut self, scenario: &Scenario) -> Result<(), Subject> {
        for step in &scenario.steps {
            if !step.units.is_empty() && !self.redis.waiting.contains(&step.client) {
                self.step(step)?;
            }
        }
        let replies = [self.redis.unblock(), self.raftline.unblock()];
        self.check(Subject::Wakeup, "CLIENT UNBLOCK", replies)?;
        let state = KEYS.map(|key| STATE.replace('%', key)).join("; ");
        let units = state.split("; ").map(|line| Unit::plain(args(line))).collect();
        self.send(&Step {
            client: 0,
            is_pipelined: true,
            units,
        })?;
        let theirs = self.redis.messages().remove(0);
        let mut subscribers = self.raftline.messages().into_iter();
        subscribers.try_for_each(|ours| self.check(Subject::Messages, "a subscriber", [theirs.clone(), ours]))
    }

    fn step(&mut self, step: &Step) -> Result<(), Subject> {
        let separator = if step.is_pipelined { " | " } else { ", then " };
        let units = Vec::from_iter(step.units.iter().map(Unit::shown)).join(separator);
        self.transcript += &format!("{}> {units}\n", step.client);
        if !self.raftline.waiting.is_empty() && step.units.iter().any(|unit| unit.form == Form::Wait) {
            std::thread::sleep(WAITS_APART);
        }
        let sent = self.send(step);
        let served = [
            self.redis.settle(),
            self.raftline.settle_like(&self.redis, step.client),
        ];
        let subject = if self.redis.waiting == self.raftline.waiting {
            Subject::Delivery
        } else {
            Subject::Wakeup
        };
        let numbered = |replies: BTreeMap<usize, Reply>| {
            let pair = |(client, reply): (usize, _)| [Reply::Line(b'#', client.to_string().into()), reply];
            replies.into_iter().flat_map(pair).collect()
        };
        self.check(subject, "the waiters", served.map(numbered)).and(sent)
    }

    fn send(&mut self, step: &Step) -> Result<(), Subject> {
        let replies = self.redis.send(step).into_iter().zip(self.raftline.send(step));
        for (unit, (theirs, ours)) in step.units.iter().zip(replies) {
            let are_ttls = theirs.iter().chain(&ours).all(|reply| ttl(reply).is_some());
            self.check(
                if are_ttls { Subject::Ttl } else { Subject::Reply },
                &unit.shown(),
                [theirs, ours],
            )?;
        }
        Ok(())
    }

    fn check(&mut self, subject: Subject, what: &str, replies: [Vec<Reply>; 2]) -> Result<(), Subject> {
        let [theirs, ours] = replies.map(|replies| shown(&with_full_ttls(Reply::List(b' ', replies))));
        if theirs == ours {
            return Ok(());
        }
        self.transcript += &format!("   {what}\n   redis:   {theirs}\n   raftline:{ours}\n");
        Err(subject)
    }
}

/// The TTL that was set, if this is a reply to `PTTL`. No other number in a scenario reaches 500.
fn ttl(reply: &Reply) -> Option<u64> {
    let Reply::Line(b':', text) = reply else {
        return None;
    };
    let ms: u64 = str::from_utf8(text).ok()?.parse().ok().filter(|ms| *ms >= 500)?;
    let rounded = (ms + 500) / 1000;
    TTLS.into_iter()
        .find(|ttl| (ttl - TTLS[0]..=*ttl).contains(&rounded))
}

fn with_full_ttls(reply: Reply) -> Reply {
    match (ttl(&reply), reply) {
        (Some(seconds), _) => Reply::Line(b':', format!("{seconds}000").into()),
        (_, Reply::List(kind, items)) => Reply::List(kind, items.into_iter().map(with_full_ttls).collect()),
        (_, other) => other,
    }
}
