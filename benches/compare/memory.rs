//! What fits into a small container, and how well a full cache serves, through a follower and on Valkey.
//!
//! In a container, Valkey's `maxmemory` is raftline's default limit: 80% of it.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ::raftline::unstable::base::rng::Rng;
use support::cluster::{Builder, Cluster};
use support::process::raise_file_limit;
use support::resp::{Connection, Reply};
use support::wait::{SOON, let_pass, wait_until};

use crate::servers::{Load, Pair, Rounds, Server, call, encode};
use crate::{Arguments, raftline, small};

const MIB: u64 = 1 << 20;
const CONTAINERS: [u64; 3] = [256 * MIB, 512 * MIB, 1024 * MIB];
const SMALL: u64 = CONTAINERS[0];

/// The requests that a client sends before it reads their replies.
const BATCH: u64 = 100;

const PAGES: usize = 200_000;
const READS: u64 = 400_000;

const COUNTER: &str = "SET # 1 EX 3600";
const COUNTERS: u64 = 2_000_000;

pub fn run(arguments: &Arguments) {
    let is_wanted = |name: &str| name.contains(&arguments.only);
    if let Some(baseline) = &arguments.baseline {
        return throughput(arguments, baseline);
    }
    for container in CONTAINERS {
        let name = format!("values of 1 kB that fit in {} MiB", container / MIB);
        if is_wanted(&name) {
            compare(arguments, &name, container, |server| {
                fill(server, u64::MAX) as f64
            });
        }
    }
    let caches = [
        (
            "keys of 1 to 7 kB in a full cache",
            cache_size as fn(Server) -> f64,
        ),
        ("hit rate in % beside old sessions", hit_rate),
    ];
    for (name, load) in caches.into_iter().filter(|(name, _)| is_wanted(name)) {
        compare(arguments, name, SMALL, load);
    }
    for (shape, command) in shapes() {
        let name = format!("{shape} that fit in maxmemory 32mb");
        if is_wanted(&name) {
            under_maxmemory(arguments, &name, "noeviction", |server| {
                fill_with(server, &command, u64::MAX)
            });
        }
    }
    let name = "MiB resident with maxmemory 32mb and small keys";
    if is_wanted(name) {
        under_maxmemory(arguments, name, "allkeys-lru", |server| {
            assert_eq!(fill_with(server, COUNTER, COUNTERS), COUNTERS);
            server.resident_bytes() / MIB
        });
    }
    let name = "MiB resident with 8,000 idle connections";
    if is_wanted(name) {
        raise_file_limit();
        compare(arguments, name, SMALL, idle_connections);
    }
    if is_wanted("pages beside a queue") {
        pages_beside_a_queue(arguments);
    }
    small::run(arguments);
}

/// Commands that create the key `#`.
fn shapes() -> [(&'static str, String); 7] {
    let each = |count, element: fn(u64) -> String| String::from_iter((0..count).map(element));
    [
        ("counters with a TTL", COUNTER.into()),
        ("values of 200 bytes", format!("SET # {}", "v".repeat(200))),
        ("pages of 20 kB", format!("SET # {} EX 3600", "v".repeat(20_000))),
        (
            "hashes of 10 fields",
            format!("HSET #{}", each(10, |n| format!(" field{n} value{n:015}"))),
        ),
        (
            "sets of 100 ids",
            format!("SADD #{}", each(100, |n| format!(" {}", 1_000_000 + n))),
        ),
        (
            "sorted sets of 50 names",
            format!("ZADD #{}", each(50, |n| format!(" {n} user:{n:06}"))),
        ),
        (
            "lists of 20 jobs",
            format!("RPUSH #{}", each(20, |n| format!(" job{n:097}"))),
        ),
    ]
}

/// Gives both servers the same `maxmemory`, and no container.
fn under_maxmemory(arguments: &Arguments, name: &str, policy: &str, load: impl Fn(Server) -> u64) {
    let pair = Pair::start(raftline::builder().program(&arguments.program));
    let [ours, other] = pair.servers().map(|server| {
        server.call(&["CONFIG", "SET", "maxmemory", "32mb", "maxmemory-policy", policy]);
        load(server)
    });
    print_figures!(
        "{name}: {ours}, Valkey {other}, ratio {:.2}",
        ours as f64 / other as f64
    );
}

fn builder(program: &Path, container: u64) -> Builder {
    raftline::builder().program(program).memory_cap(container)
}

fn follower_of(cluster: &Cluster) -> Server {
    let mut server = Server::leader_of(cluster);
    let follower = cluster.follower();
    (server.address, server.pid) = (cluster.client_address(follower), cluster.pid(follower));
    server
}

fn compare(arguments: &Arguments, name: &str, container: u64, load: impl Fn(Server) -> f64) {
    let pair = Pair::start(builder(&arguments.program, container));
    let [_, valkey] = pair.servers();
    valkey.call(&["CONFIG", "SET", "maxmemory", &(container / 5 * 4).to_string()]);
    let [ours, other] = [follower_of(&pair.cluster), valkey].map(load);
    let peak = pair.cluster.assert_within_memory_cap() / MIB;
    print_figures!(
        "{name}: {ours:.0}, Valkey {other:.0}, ratio {:.2}; peak {peak} MiB",
        ours / other
    );
}

/// Sends the requests at once, and returns their replies.
pub fn exchange(connection: &mut Connection, requests: impl IntoIterator<Item = String>) -> Vec<Reply> {
    let requests = Vec::from_iter(requests);
    connection.send(requests.concat().as_bytes()).unwrap();
    requests.iter().map(|_| connection.receive().unwrap()).collect()
}

pub fn errors(replies: &[Reply]) -> u64 {
    replies
        .iter()
        .filter(|reply| matches!(reply, Reply::Line(b'-', _)))
        .count() as u64
}

fn set(key: &str, bytes: u64, ttl_s: &str) -> String {
    encode(&["SET", key, &"v".repeat(bytes as usize), "EX", ttl_s])
}

/// Writes values of 1 kB until there are `count`, or one is rejected. Returns their number.
fn fill(server: Server, count: u64) -> u64 {
    fill_with(server, &format!("SET # {}", "v".repeat(1000)), count)
}

/// The same with any command, in which `#` stands for the key.
fn fill_with(server: Server, command: &str, count: u64) -> u64 {
    let (mut connection, mut stored) = (server.connect(), 0);
    while stored < count {
        let lines = (stored..stored + BATCH).map(|n| command.replace('#', &format!("key:{n:012}")));
        let sets = lines.map(|line| encode(&Vec::from_iter(line.split(' '))));
        match errors(&exchange(&mut connection, sets)) {
            0 => stored += BATCH,
            rejected => return stored + BATCH - rejected,
        }
    }
    stored
}

/// Each connection has written once.
fn idle_connections(server: Server) -> f64 {
    let open = |n| {
        let mut connection = server.connect();
        call(&mut connection, &["SET", &format!("key:{n}"), "v"]);
        connection
    };
    let _idle = Vec::from_iter((0..8000).map(open));
    let_pass(Duration::from_secs(3));
    server.resident_bytes() as f64 / MIB as f64
}

/// Makes the server a cache, and writes one and a half containers of values whose size `bytes` chooses.
fn overfill(server: Server, bytes: impl Fn(u64) -> u64) -> Connection {
    let mut connection = server.connect();
    wait_until("a feature level with policies", SOON, || {
        let replies = exchange(
            &mut connection,
            [encode(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])],
        );
        (errors(&replies) == 0).then_some(()).ok_or(replies)
    });
    let (mut written, mut first) = (0, 0);
    while written < SMALL / 2 * 3 {
        let sets = (first..first + BATCH).map(|n| set(&format!("session:{n}"), bytes(n), "1209600"));
        assert_eq!(errors(&exchange(&mut connection, sets)), 0);
        written += (first..first + BATCH).map(&bytes).sum::<u64>();
        first += BATCH;
    }
    connection
}

fn page_bytes(n: u64) -> u64 {
    1000 + n * 7919 % 6000
}

fn cache_size(server: Server) -> f64 {
    match call(&mut overfill(server, page_bytes), &["DBSIZE"]) {
        Reply::Line(b':', count) => str::from_utf8(&count).unwrap().parse().unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Reads pages by Zipf's law, and stores each miss. New sessions keep arriving. The first half only warms up.
fn hit_rate(server: Server) -> f64 {
    let (mut connection, mut rng, mut hits) = (overfill(server, |_| 2000), Rng::new(1), 0);
    for first in (0..READS).step_by(BATCH as usize) {
        let rank = |_| (PAGES as f64).powf(rng.below(1 << 30) as f64 / f64::from(1 << 30)) as u64;
        let pages = Vec::from_iter((0..BATCH).map(rank));
        let replies = exchange(
            &mut connection,
            pages.iter().map(|n| encode(&["GET", &format!("page:{n}")])),
        );
        let missed = pages
            .iter()
            .zip(&replies)
            .filter(|(_, reply)| !matches!(reply, Reply::Bulk(..)));
        let mut sets = Vec::from_iter(missed.map(|(n, _)| set(&format!("page:{n}"), page_bytes(*n), "300")));
        hits += if first < READS / 2 {
            0
        } else {
            BATCH - sets.len() as u64
        };
        sets.extend((first..first + BATCH / 10).map(|n| set(&format!("new:{n}"), 2000, "1209600")));
        assert_eq!(errors(&exchange(&mut connection, sets)), 0);
    }
    100.0 * hits as f64 / (READS / 2) as f64
}

/// Ten clients write pages of 12 to 87 kB to a cache database, 500 a second in all. Another pushes jobs.
fn pages_beside_a_queue(arguments: &Arguments) {
    const WRITES: u64 = 1500;
    let cluster = builder(&arguments.program, SMALL).start().flushed();
    let (server, start) = (follower_of(&cluster), Instant::now());
    server.call(&["CONFIG", "SET", "cache-databases", "1"]);
    let client = move |id: u64| {
        let mut connection = server.connect();
        call(&mut connection, &["SELECT", if id == 0 { "0" } else { "1" }]);
        let write = |n: u64| {
            let_pass((start + Duration::from_millis(20 * n)).saturating_duration_since(Instant::now()));
            let request = match id {
                0 => encode(&["RPUSH", "jobs", &"j".repeat(300)]),
                _ => set(
                    &format!("page:{id}:{n}"),
                    12_000 + (n * 10 + id) * 7919 % 75_000,
                    "300",
                ),
            };
            errors(&exchange(&mut connection, [request]))
        };
        (0..WRITES).map(write).sum::<u64>()
    };
    let clients = Vec::from_iter((0..=10).map(|id| thread::spawn(move || client(id))));
    let failed: u64 = clients.into_iter().map(|client| client.join().unwrap()).sum();
    let (rate, peak) = (
        (10 * WRITES) as f64 / start.elapsed().as_secs_f64(),
        cluster.assert_within_memory_cap(),
    );
    print_figures!(
        "pages beside a queue: {failed} errors at {rate:.0} pages a second; peak {} MiB",
        peak / MIB
    );
}

/// Overwrites values of 1 kB on two builds that hold the same data: a part of what fits into the baseline.
fn throughput(arguments: &Arguments, baseline: &Path) {
    let start = |program| builder(program, SMALL).start().flushed();
    let most = fill(follower_of(&start(baseline)), u64::MAX);
    let command = format!("SET key:__rand_int__ {}", "v".repeat(1000));
    for percent in [70, 95] {
        let clusters = [&arguments.program, baseline].map(start);
        let servers = clusters.each_ref().map(follower_of);
        let range = servers
            .map(|server| fill(server, most * percent / 100))
            .into_iter()
            .min()
            .unwrap();
        let load = Load {
            command: &command,
            range,
            depth: 1,
            requests: 40_000,
        };
        let rounds = Rounds::run(arguments.paired_rounds(), || {
            servers.map(|server| server.measure(load))
        });
        let ratio = rounds.median(|[ours, other]| ours.rate / other.rate);
        let rate = rounds.median(|[ours, _]| ours.rate);
        print_figures!(
            "{percent}% of {most} values: {rate:.0} writes a second, {ratio:.2} of the baseline's"
        );
    }
}
