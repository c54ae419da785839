//! The cost of the commands of counters, queues, scripts and pub/sub, on raftline and on Valkey.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use support::resp::Reply;

use crate::servers::{Cost, Load, Pair, Rounds, Server, call, receive};
use crate::{Arguments, raftline};

/// A fixed-window rate limiter.
const LIMITER: &str = "local count = redis.call('INCR', KEYS[1]) \
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return count";
const READER: &str = "return redis.call('GET', KEYS[1])";

/// Each takes about half a second.
const PIPELINED_REQUESTS: u64 = 64 * 16 * 64;
const SINGLE_REQUESTS: u64 = 64 * 192;

const SINGLE_RANGE: u64 = 10_000;
const WORKERS: usize = 32;
const SUBSCRIBERS: usize = 16;

const REDELIVERY: &str = "queue, redeliver-keys (off)";

/// With the range of their random numbers.
const PIPELINED: [(&str, u64); 5] = [
    ("SET key:__rand_int__ v:__rand_int__", 100_000),
    ("LPUSH list v:__rand_int__", 100_000),
    ("HSET hash f:__rand_int__ v:__rand_int__", 1_000_000),
    ("ZADD zset __rand_int__ m:__rand_int__", 1_000_000),
    ("XADD stream * job v:__rand_int__", 100_000),
];

pub fn run(arguments: &Arguments) {
    let pair = Pair::start(raftline::builder());
    let baseline = arguments.baseline.as_ref();
    let baseline = baseline.map(|program| raftline::builder().program(program).start().flushed());
    let [ours, other] = pair.servers();
    let servers = [ours, baseline.as_ref().map_or(other, Server::leader_of)];
    println!(
        "{:<28}{:>20}{:>7}{:>16}{:>16}{:>7}{:>10}",
        "raftline (other server)", "requests/s", "ratio", "p50 ms", "CPU µs", "ratio", "follower"
    );
    let compare = |name: &str, measure: &dyn Fn(Server) -> Cost| {
        if name.contains(&arguments.only) {
            print_row(
                name,
                &Rounds::run(arguments.paired_rounds(), || servers.map(measure)),
            );
        }
    };
    for (command, range) in PIPELINED {
        let load = Load {
            command,
            range,
            depth: 16,
            requests: PIPELINED_REQUESTS,
        };
        let name = command.split(' ').next().unwrap();
        compare(&format!("{name}, 16 deep"), &|server| server.measure(load));
    }
    servers
        .iter()
        .for_each(|server| server.fill(PIPELINED[0].0, 0..SINGLE_RANGE));
    for (name, source, keys) in [
        ("rate limiter script", LIMITER, "rate"),
        ("script with GET", READER, "key"),
    ] {
        compare(name, &|server| {
            let Reply::Bulk(_, sha) = server.call(&["SCRIPT", "LOAD", source]) else {
                panic!("SCRIPT LOAD returned no digest");
            };
            let sha = sha.escape_ascii();
            server.measure(single(&format!("EVALSHA {sha} 1 {keys}:__rand_int__ 60000")))
        });
    }
    compare(&format!("queue, {WORKERS} BRPOP workers"), &queue);
    if REDELIVERY.contains(&arguments.only) {
        // Compared with the same cluster without the setting.
        let queue_with = |patterns| {
            ours.call(&["CONFIG", "SET", "redeliver-keys", patterns]);
            queue(ours)
        };
        let rounds = Rounds::run(arguments.paired_rounds(), || ["jobs", ""].map(queue_with));
        print_row(REDELIVERY, &rounds);
    }
    compare(&format!("PUBLISH to {SUBSCRIBERS} subscribers"), &fan_out);
}

fn single(command: &str) -> Load<'_> {
    Load {
        command,
        range: SINGLE_RANGE,
        depth: 1,
        requests: SINGLE_REQUESTS,
    }
}

/// A request is a job, which is pushed and popped. The latency is that of the push.
fn queue(server: Server) -> Cost {
    let unclaimed = AtomicU64::new(SINGLE_REQUESTS);
    let work = || {
        let mut connection = server.connect();
        while unclaimed
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
            .is_ok()
        {
            call(&mut connection, &["BRPOP", "jobs", "0"]);
        }
    };
    thread::scope(|scope| {
        let workers = [(); WORKERS].map(|()| scope.spawn(work));
        let wait = || workers.into_iter().for_each(|worker| worker.join().unwrap());
        server.measure_until(single("LPUSH jobs v:__rand_int__"), wait)
    })
}

/// A request is a message, which every subscriber receives. The latency is that of `PUBLISH`.
fn fan_out(server: Server) -> Cost {
    let (subscribed, ready) = std::sync::mpsc::channel();
    let listen = || {
        let mut connection = server.connect();
        call(&mut connection, &["SUBSCRIBE", "events"]);
        subscribed.send(()).unwrap();
        (0..SINGLE_REQUESTS).for_each(|_| drop(receive(&mut connection)));
    };
    thread::scope(|scope| {
        let subscribers = [(); SUBSCRIBERS].map(|()| scope.spawn(listen));
        (0..SUBSCRIBERS).for_each(|_| ready.recv().unwrap());
        let wait = || {
            subscribers
                .into_iter()
                .for_each(|subscriber| subscriber.join().unwrap())
        };
        server.measure_until(single("PUBLISH events v:__rand_int__"), wait)
    })
}

/// A ratio is the median of the rounds' ratios.
fn print_row(name: &str, rounds: &Rounds<2>) {
    let both = |value: fn(&Cost) -> f64, digits: usize| {
        let [ours, other] = [0, 1].map(|n| rounds.median(|costs| value(&costs[n])));
        format!("{ours:.digits$} ({other:.digits$})")
    };
    print_figures!(
        "{name:<28}{:>20}{:>7.2}{:>16}{:>16}{:>7.2}{:>10.1}",
        both(|cost| cost.rate, 0),
        rounds.median(|[ours, other]| ours.rate / other.rate),
        both(|cost| cost.p50_ms, 1),
        both(|cost| cost.cpu_us, 1),
        rounds.median(|[ours, other]| ours.cpu_us / other.cpu_us),
        rounds.median(|[ours, _]| ours.follower_cpu_us),
    );
}
