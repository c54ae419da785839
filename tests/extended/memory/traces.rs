//! Replays seeded traces of a cache on three nodes and on Valkey, and compares what they keep.
//!
//! A client reads keys and stores those that it misses. A turnover is as many stores as the cache has keys. Valkey's
//! clock counts whole seconds, so the replay is paced. A slower machine only makes both servers more exact.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use raftline::kv::FeatureLevel;
use raftline::unstable::base::rng::Rng;
use support::cluster::Cluster;
use support::datasets::{Product, Server, connect};
use support::resp::{Connection, Reply};

/// About this many values fit.
const CAPACITY: u64 = 2000;
const BATCH_LEN: usize = 50;
/// The first third fills the cache, and is not measured.
const ROUNDS: usize = 360;

#[derive(Clone, Copy, Debug)]
enum Names {
    /// The most popular keys are adjacent.
    Ordered,
    Random,
    /// A tenth of the keys lie among many that are written once, without a TTL.
    Interleaved,
}

#[derive(Clone, Copy, Debug)]
struct Trace {
    seed: u64,
    policy: &'static str,
    names: Names,
    mean_bytes: u64,
    /// Whether a tenth of the values have half of the bytes.
    has_large_values: bool,
    /// No key expires during the replay.
    ttl_spread_seconds: u64,
    /// The power to which a uniform number is raised to select a key.
    skew: i32,
    /// For this many of each 120 rounds, the client reads only new keys.
    scan_rounds: usize,
    /// Whether other keys become popular halfway.
    shifts: bool,
}

impl Trace {
    fn new(policy: &'static str, seed: u64) -> Trace {
        let mut rng = Rng::new(seed);
        Trace {
            seed,
            policy,
            names: [Names::Ordered, Names::Random, Names::Interleaved][seed as usize % 3],
            mean_bytes: [200, 1000, 4000][rng.below(3) as usize],
            has_large_values: rng.one_in(2),
            ttl_spread_seconds: rng.below(2) * 100_000,
            skew: [1, 3, 6][rng.below(3) as usize],
            scan_rounds: [0, 10, 45][rng.below(3) as usize],
            shifts: rng.one_in(3),
        }
    }

    fn name(&self, id: u64) -> String {
        match self.names {
            Names::Ordered => format!("page:{id:08}"),
            Names::Interleaved if id.is_multiple_of(10) => format!("order:{}:{id}", id % 3989),
            _ => format!("cache:{:x}", Rng::new(id).next_u64()),
        }
    }

    fn store(&self, id: u64) -> String {
        let mut rng = Rng::new(self.seed << 32 | id);
        let mean = match self.has_large_values {
            true if rng.one_in(10) => self.mean_bytes * 5,
            true => self.mean_bytes * 5 / 9,
            false => self.mean_bytes,
        };
        let value = "v".repeat((mean / 2 + rng.below(mean)) as usize);
        format!(
            "SET {} {value} EX {}",
            self.name(id),
            3600 + rng.below(self.ttl_spread_seconds)
        )
    }

    fn batch(&self, round: usize, rng: &mut Rng) -> Vec<u64> {
        let first = if self.shifts && round >= ROUNDS / 2 {
            CAPACITY
        } else {
            0
        };
        let id = |n| match (50..50 + self.scan_rounds).contains(&(round % 120)) {
            true => (1_000_000 + round * BATCH_LEN + n) as u64,
            false => {
                first
                    + ((rng.below(1 << 30) as f64 / f64::from(1 << 30)).powi(self.skew)
                        * (5 * CAPACITY) as f64) as u64
            }
        };
        (0..BATCH_LEN).map(id).collect()
    }

    /// Returns the hit rate, and how many keys exist that were used in the last tenth of a turnover, both in percent.
    fn replay(&self, address: SocketAddr, round_time: Duration) -> [f64; 2] {
        let (connection, mut rng) = (&mut connect(address), Rng::new(self.seed));
        if let Names::Interleaved = self.names {
            for part in 0..40 {
                exchange(
                    connection,
                    (0..100).map(|n| format!("SET order:{} v", part * 100 + n)),
                );
            }
        }
        let max_bytes = info_number(connection, "used_memory:") + CAPACITY * (self.mean_bytes + 100);
        exchange(
            connection,
            [format!(
                "CONFIG SET maxmemory {max_bytes} maxmemory-policy {}",
                self.policy
            )],
        );
        let (mut hits, mut survivals, mut recent, mut stores) = (Vec::new(), Vec::new(), VecDeque::new(), 0);
        for round in 0..ROUNDS {
            let (began, ids) = (Instant::now(), self.batch(round, &mut rng));
            let values = exchange(connection, ids.iter().map(|id| format!("GET {}", self.name(*id))));
            let found = Vec::from_iter(values.iter().map(|value| matches!(value, Reply::Bulk(..))));
            let missed = ids.iter().zip(&found).filter(|(_, found)| !**found);
            recent.extend(ids.iter().map(|id| (stores, *id)));
            stores += exchange(connection, missed.map(|(id, _)| self.store(*id))).len() as u64;
            recent.retain(|(at, _)| stores - at <= CAPACITY / 10);
            if round >= ROUNDS / 3 {
                hits.extend(found);
            }
            if round >= ROUNDS / 3 && round % 10 == 0 {
                let probes =
                    BTreeSet::from_iter(recent.iter().map(|(_, id)| format!("EXISTS {}", self.name(*id))));
                survivals.extend(
                    exchange(connection, probes)
                        .iter()
                        .map(|reply| *reply == Reply::Line(b':', b"1".into())),
                );
            }
            thread::sleep(round_time.saturating_sub(began.elapsed()));
        }
        assert!(info_number(connection, "evicted_keys:") > CAPACITY, "{self:?}");
        [hits, survivals]
            .map(|all| 100.0 * all.iter().filter(|found| **found).count() as f64 / all.len() as f64)
    }

    /// Doing better than Valkey is no failure.
    fn compare(&self, round_time: Duration) {
        // Each command's histogram would take a share of so small a limit.
        let Some(valkey) = Server::start(Product::Valkey, &["--latency-tracking", "no"]) else {
            return;
        };
        let cluster = Cluster::start(3);
        cluster.await_level(FeatureLevel::LATEST.0);
        let addresses = [cluster.client_address(cluster.follower()), valkey.address()];
        let [[hits, kept], [their_hits, their_kept]] = thread::scope(|scope| {
            let replays = addresses.map(|address| scope.spawn(move || self.replay(address, round_time)));
            replays.map(|replay| replay.join().unwrap())
        });
        println!(
            "hits {hits:.1} (Valkey {their_hits:.1}), kept {kept:.1} (Valkey {their_kept:.1}): {self:?}"
        );
        // Valkey's choices are random, so its survival rate differs from run to run.
        assert!(hits >= their_hits - 5.0 && kept >= their_kept - 1.0);
    }
}

/// Sends the commands as one pipeline. None may fail.
fn exchange(connection: &mut Connection, lines: impl IntoIterator<Item = String>) -> Vec<Reply> {
    let requests = Vec::from_iter(lines.into_iter().map(|line| {
        let arguments = Vec::from_iter(
            line.split(' ')
                .map(|text| format!("${}\r\n{text}\r\n", text.len())),
        );
        format!("*{}\r\n{}", arguments.len(), arguments.concat())
    }));
    connection.send(requests.concat().as_bytes()).unwrap();
    let receive = |_| match connection.receive().unwrap() {
        Reply::Line(b'-', error) => panic!("{}", error.escape_ascii()),
        reply => reply,
    };
    requests.iter().map(receive).collect()
}

fn info_number(connection: &mut Connection, field: &str) -> u64 {
    let Reply::Bulk(_, info) = exchange(connection, ["INFO".into()]).remove(0) else {
        panic!("INFO returns a string")
    };
    str::from_utf8(&info)
        .unwrap()
        .lines()
        .find_map(|line| line.strip_prefix(field)?.parse().ok())
        .expect(field)
}

/// Defines a test for each row, with the milliseconds of a round.
macro_rules! traces {
    ($($(#[$speed:meta])? $name:ident: $policy:literal, $seeds:expr, $ms:literal;)*) => {$(
        #[test]
        $(#[$speed])?
        fn $name() {
            for seed in $seeds {
                Trace::new($policy, seed).compare(Duration::from_millis($ms));
            }
        }
    )*};
}

traces! {
    quick_allkeys_lru: "allkeys-lru", [0], 20;
    quick_allkeys_lfu: "allkeys-lfu", [1], 20;
    quick_volatile_lru: "volatile-lru", [2], 20;
    #[ignore = "slow"] allkeys_lru: "allkeys-lru", 3..6, 100;
    #[ignore = "slow"] volatile_lru: "volatile-lru", 6..9, 100;
    #[ignore = "slow"] allkeys_lfu: "allkeys-lfu", 9..15, 20;
    #[ignore = "slow"] volatile_lfu: "volatile-lfu", 15..21, 20;
    #[ignore = "slow"] allkeys_random: "allkeys-random", 21..24, 20;
    #[ignore = "slow"] volatile_random: "volatile-random", 24..27, 20;
    #[ignore = "slow"] volatile_ttl: "volatile-ttl", 27..33, 20;
}
