//! The same random conversations with a node and with a real Redis: the commands that both have are answered alike, but
//! for what `docs/reference/differences.md` lists. A difference is shown with the shortest conversation found to
//! make it.
//!
//! `SEED=7 cargo optimized --test redis` replays a run; `CONVERSATIONS=100000` makes it longer. With
//! `THROUGH_PROXY=1`, the clients connect through `raftline proxy`.
//!
//! Needs Redis 7.4 and Redis 8 in the directory `RAFTLINE_COMPAT`, which `tests/compat/install.sh` fills.
//!
//! To cover a family of commands, add a file that calls [`family::compare`]. `conditions.rs` is an example.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod bitmaps;
mod collections;
mod compare;
mod conditions;
mod connections;
mod family;
mod functions;
mod generate;
mod geo;
mod hash_expiry;
mod hyperloglogs;
mod keys;
mod lcs;
mod pubsub;
mod scores;
mod scripts;
mod serialization;
mod server;
mod streams;
mod transactions;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::SystemTime;

use support::cluster::Cluster;
use support::resp::{Connection, Reply};
use support::sidecar::Sidecar;

use compare::{alike, shown};
use generate::{Generator, Request, Step};
use server::{Redis, Version};

support::isolate_environment!();

/// How many conversations a run has, each of about thirty commands.
const CONVERSATIONS: u64 = 2000;

/// How many differences are told.
const DIFFERENCES_MAX: usize = 20;

/// Both servers, and two connections to each.
struct Pair {
    redis: [Connection; 2],
    raftline: [Connection; 2],
    _servers: (Redis, Cluster, Option<Sidecar>),
}

#[test]
fn shared_commands_reply_as_in_redis() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let (seed, count) = (number("SEED", now), number("CONVERSATIONS", CONVERSATIONS));
    eprintln!("SEED={seed}");
    let mut generator = Generator::new(seed);
    let mut differences = BTreeMap::new();
    for _ in 0..count {
        let conversation = generator.conversation();
        let Some(told) = pair.hold(&conversation) else {
            continue;
        };
        let found = last_step(&told);
        let told = pair.shrink(conversation, &found).unwrap_or(told);
        differences.insert(found, told);
        if differences.len() == DIFFERENCES_MAX {
            break;
        }
    }
    let all: Vec<String> = differences.into_values().collect();
    assert!(all.is_empty(), "differences (SEED={seed}):\n{}", all.join("\n"));
}

fn number(variable: &str, default: u64) -> u64 {
    let set = std::env::var(variable).ok();
    set.map_or(default, |text| text.parse().expect(variable))
}

fn proxy_if_requested(cluster: &Cluster) -> Option<Sidecar> {
    (number("THROUGH_PROXY", 0) == 1).then(|| Sidecar::start(&cluster.addresses(), &[]).ready())
}

/// Sends one command and returns its reply.
fn call(connection: &mut Connection, words: &[impl AsRef<[u8]>]) -> Reply {
    let request = Request {
        words: words.iter().map(|word| word.as_ref().to_vec()).collect(),
        is_line: false,
    };
    connection.send(&request.bytes()).unwrap();
    let reply = connection.receive();
    reply.unwrap_or_else(|error| panic!("{:.200}: {error:?}", request.shown()))
}

impl Pair {
    /// Reports the test as skipped, and returns `None`, if this version of Redis is not installed.
    fn start(version: Version) -> Option<Pair> {
        let redis = Redis::start(version)?;
        let cluster = Cluster::builder(1).like_the_manual().start().flushed();
        let proxy = proxy_if_requested(&cluster);
        let address = proxy
            .as_ref()
            .map_or(cluster.client_address(1), |proxy| proxy.address);
        Some(Pair {
            redis: [(); 2].map(|()| redis.connect()),
            raftline: [(); 2].map(|()| Connection::tcp(address).unwrap()),
            _servers: (redis, cluster, proxy),
        })
    }

    /// Sends one command to both servers. Returns Redis's reply, then ours.
    fn both(&mut self, words: &[impl AsRef<[u8]>]) -> [Reply; 2] {
        [&mut self.redis[0], &mut self.raftline[0]].map(|connection| call(connection, words))
    }

    /// Has the conversation with both, from the start on; what was said up to a difference, if there is one.
    fn hold(&mut self, conversation: &[Step]) -> Option<String> {
        for connections in [&mut self.redis, &mut self.raftline] {
            for connection in connections.iter_mut() {
                connection
                    .send(b"*1\r\n$5\r\nRESET\r\n*1\r\n$8\r\nFLUSHALL\r\n")
                    .unwrap();
                connection.receive().unwrap();
                connection.receive().unwrap();
            }
        }
        let mut told = String::new();
        for step in conversation {
            let bytes: Vec<u8> = step.requests.iter().flat_map(|request| request.bytes()).collect();
            let (redis, raftline) = (
                &mut self.redis[step.connection],
                &mut self.raftline[step.connection],
            );
            redis.send(&bytes).unwrap();
            raftline.send(&bytes).unwrap();
            let mut is_different = false;
            for request in &step.requests {
                let by = if request.is_line { " (as a line)" } else { "" };
                writeln!(told, "{}> {}{by}", step.connection, request.shown()).unwrap();
                // A reply that does not come is told with what was said before it.
                let (theirs, ours) = match (redis.receive(), raftline.receive()) {
                    (Ok(theirs), Ok(ours)) => (theirs, ours),
                    failed => panic!("{told}{failed:?}"),
                };
                if alike(request, &theirs, &ours) {
                    writeln!(told, "   {}", shown(&theirs)).unwrap();
                } else {
                    is_different = true;
                    writeln!(
                        told,
                        "   redis:    {}\n   raftline: {}",
                        shown(&theirs),
                        shown(&ours)
                    )
                    .unwrap();
                }
            }
            if is_different {
                return Some(told);
            }
        }
        None
    }

    /// What is told of the conversation without what this difference does not need; nothing if it needs all.
    fn shrink(&mut self, mut conversation: Vec<Step>, found: &str) -> Option<String> {
        let mut shortest = None;
        for at in (0..conversation.len()).rev() {
            let mut shorter = conversation.clone();
            shorter.remove(at);
            if let Some(told) = self.hold(&shorter).filter(|told| last_step(told) == found) {
                conversation = shorter;
                shortest = Some(told);
            }
        }
        shortest
    }
}

/// From the first difference on: the command and its two answers.
fn last_step(told: &str) -> String {
    let lines: Vec<&str> = told.lines().collect();
    let first = lines.iter().position(|line| line.starts_with("   redis:"));
    lines[first.map_or(0, |at| at - 1)..].join("\n")
}
