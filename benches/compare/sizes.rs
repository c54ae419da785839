//! Memory and time per request as keys or elements are added, on raftline and on Valkey.

use std::ops::Range;
use std::time::{Duration, Instant};

use support::process::resident_bytes;
use support::wait::let_pass;

use crate::Arguments;
use crate::servers::{Load, Pair, Rounds, Server};

const KEYS: [(&str, &str); 4] = [
    ("counter", "SET rl:user:__rand_int__ 1 EX 36000"),
    (
        "lock",
        "SET lock:orders/__rand_int__ 3f2b8c1e-9d4a-4e7b-a6c5-0f1e2d3c4b5a EX 36000",
    ),
    (
        "small hash",
        "HSET job:__rand_int__ state queued tries 1 name resize",
    ),
    (
        "128-byte string",
        "SET key:__rand_int__ 0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\
         0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
    ),
];
const KEY_COUNTS: [u64; 2] = [300_000, 3_000_000];

/// A name, the start of a command, the number of elements, and the arguments for the element with an index.
type Shape = (&'static str, &'static str, u64, fn(u64) -> String);

const SMALL_COLLECTIONS: [Shape; 6] = [
    ("hash of 12", "HSET user", 12, |n| {
        format!("field{n} value-{n:02}")
    }),
    ("hash of 60", "HSET user", 60, |n| format!("f{n} v{n:03}")),
    ("sorted set of 5", "ZADD rank", 5, |n| {
        format!("{} member:{n}", TIME + n)
    }),
    ("sorted set of 50 integers", "ZADD rank", 50, |n| {
        format!("{} {}", TIME + n, id(n))
    }),
    ("set of 40 integers", "SADD tags", 40, |n| id(n).to_string()),
    ("list of 10", "RPUSH list", 10, |n| format!("element{n}")),
];
const SMALL_COLLECTION_COUNTS: [u64; 1] = [500_000];

/// A Unix time in seconds.
const TIME: u64 = 1_700_000_000;

/// An integer of seven digits.
fn id(index: u64) -> u64 {
    1_000_000 + index * 104_729
}

/// Each adds one element to the key `large`.
const ADDITIONS: [&str; 5] = [
    "HSET large f:__rand_int__ v:__rand_int__",
    "SADD large m:__rand_int__",
    "ZADD large __rand_int__ m:__rand_int__",
    "LPUSH large v:__rand_int__",
    "XADD large * job v:__rand_int__",
];
const SET: &str = "SET key:__rand_int__ v:__rand_int__";
const SMALL: u64 = 1000;
const LARGE: u64 = 1_000_000;

/// The CPU time is that of repeating the command for a random key, with 16 requests in flight on each connection.
pub fn keys(arguments: &Arguments) {
    let keys = KEYS.map(|(name, command)| (name, command.to_owned(), KEY_COUNTS.as_slice()));
    let collections = SMALL_COLLECTIONS.map(|(name, start, len, element)| {
        let elements: Vec<_> = (0..len).map(element).collect();
        let command = format!("{start}:__rand_int__ {}", elements.join(" "));
        (name, command, SMALL_COLLECTION_COUNTS.as_slice())
    });
    let shapes = keys.iter().chain(&collections);
    for (name, command, counts) in shapes.filter(|(name, ..)| name.contains(&arguments.only)) {
        let mut pair = Pair::with_small_log();
        let (servers, follower) = (pair.servers(), pair.cluster.follower());
        let empty = servers.map(Server::resident_bytes);
        let empty_follower = resident_bytes(pair.cluster.pid(follower));
        let mut loaded = 0;
        for &count in *counts {
            let [ours, other] = fill(pair.servers(), command, loaded..count, empty);
            let restarted = restart(&mut pair, follower).saturating_sub(empty_follower) / count;
            let (servers, load) = (pair.servers(), pipelined(command, count));
            let rounds = Rounds::run(arguments.paired_rounds(), || {
                servers.map(|server| server.measure(load))
            });
            let [our_us, other_us] = [0, 1].map(|n| rounds.mean(|costs| costs[n].cpu_us));
            print_figures!(
                "{name}, {count} keys: bytes per key {ours}, after a restart {restarted}, other server {other}; \
                 CPU µs per request {our_us:.1}, other server {other_us:.1}"
            );
            loaded = count;
        }
    }
}

/// Adds the items with these numbers. Returns the resident bytes per item beyond `empty`, once the servers are idle.
fn fill(servers: [Server; 2], command: &str, numbers: Range<u64>, empty: [u64; 2]) -> [u64; 2] {
    /// A node returns free memory five seconds after a burst of writes.
    const IDLE: Duration = Duration::from_secs(7);
    servers[0].fill(command, numbers.clone());
    let loaded = Instant::now();
    servers[1].fill(command, numbers.clone());
    let_pass(IDLE.saturating_sub(loaded.elapsed()));
    [0, 1].map(|n| servers[n].resident_bytes().saturating_sub(empty[n]) / numbers.end)
}

/// Restarts a node from a snapshot, and returns its resident memory.
fn restart(pair: &mut Pair, id: u64) -> u64 {
    let cluster = &mut pair.cluster;
    cluster.caught_up(id);
    assert!(cluster.call(id, "RAFT SNAPSHOT").code().is_none());
    cluster.terminate(id);
    cluster.restart(id);
    cluster.caught_up(id);
    resident_bytes(cluster.pid(id))
}

fn pipelined(command: &str, range: u64) -> Load<'_> {
    Load {
        command,
        range,
        depth: 16,
        requests: 64 * 16 * 32,
    }
}

pub fn collections(arguments: &Arguments) {
    for large in ADDITIONS
        .into_iter()
        .filter(|large| large.contains(&arguments.only))
    {
        let pair = Pair::with_small_log();
        let servers @ [ours, _] = pair.servers();
        let [our_bytes, other_bytes] = fill(servers, large, 0..LARGE, servers.map(Server::resident_bytes));
        let small = large
            .replace(" large ", " small ")
            .replace(" * ", &format!(" MAXLEN ~ {SMALL} * "));
        let single = |command, range| Load {
            command,
            range,
            depth: 1,
            requests: 64 * 128,
        };
        let rounds = Rounds::run(arguments.paired_rounds(), || {
            // A list grows with every request.
            ours.call(&["DEL", "small"]);
            [single(SET, 10_000), single(&small, SMALL), single(large, LARGE)].map(|load| ours.measure(load))
        });
        print_figures!(
            "{large}\n  rate with {SMALL} elements {:.2} of SET, with {LARGE} elements {:.2} of that; bytes per \
             element {our_bytes}, other server {other_bytes}",
            rounds.median(|[set, small, _]| small.rate / set.rate),
            rounds.median(|[_, small, large]| large.rate / small.rate),
        );
    }
}
