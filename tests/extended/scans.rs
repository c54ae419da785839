//! Scans over many keys while other clients write.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::resident_bytes;
use support::wait::{SOON, wait_for};
use support::workload::put;

const KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 100;
const MIB: u64 = 1024 * 1024;

/// A million keys come in their order, as they were at one moment, while another client writes, and others have asked
/// for them too and take their time. The node makes no second copy of them: its memory does not grow by a half of what
/// they are, where nine copies would be a gigabyte.
#[test]
#[ignore = "slow"]
fn a_million_keys_are_streamed_while_another_client_writes() {
    let cluster = Cluster::builder(1)
        .alone()
        .set("storage", "segment_size = \"16MiB\"")
        .start();
    let mut reader = cluster.client(1);
    load(&mut reader);
    // What is written in the background does not count as a copy.
    wait_for("a snapshot of all", 5 * SOON, || {
        (reader.call("RAFT SNAPSHOT").unwrap() == Reply::ok()).then_some(())
    });
    for command in ["PREFIX key:", "RANGE key: key; KEYS"] {
        let writes = Writes::default();
        let walk = thread::scope(|scope| {
            scope.spawn(|| writes.run(cluster.client(1)));
            let walk = Walk::of(&cluster, &mut reader, command);
            writes.stopped.store(true, Ordering::SeqCst);
            walk
        });
        println!(
            "{command}: {:.1} s, {} MiB more meanwhile; {} writes, the slowest took {} ms",
            walk.took.as_secs_f64(),
            walk.grown / MIB,
            writes.count.load(Ordering::SeqCst),
            writes.slowest_ms.load(Ordering::SeqCst)
        );
        let copy = (KEYS * (VALUE_BYTES + 10)) as u64;
        assert!(
            walk.grown < copy / 2,
            "{command}: grown by {} MiB",
            walk.grown / MIB
        );
    }
}

#[test]
fn a_scan_continues_on_any_node_and_after_a_restart() {
    let mut cluster = Cluster::start(3);
    for n in 0..30 {
        assert_eq!(cluster.call(1, &format!("SET {} v", key(n))), Reply::ok());
    }
    let mut cursor = "0".to_string();
    for step in 0..10 {
        let node = step as u64 % 3 + 1;
        if step == 5 {
            for id in cluster.ids() {
                cluster.caught_up(id);
                assert_eq!(cluster.call(id, "RAFT SNAPSHOT"), Reply::ok());
                cluster.terminate(id);
                cluster.restart(id);
                cluster.whole();
            }
        }
        let Reply::List(reply) = cluster.call(node, &format!("SCAN {cursor} COUNT 2")) else {
            panic!("a list")
        };
        let [Reply::Text(next), Reply::List(keys)] = &reply[..] else {
            panic!("a cursor and keys: {reply:?}")
        };
        assert_eq!(*keys, [0, 1].map(|n| Reply::Text(key(3 * step + n))));
        cursor.clone_from(next);
        // Deletes the keys on both sides of the cursor.
        let delete = format!("DEL {} {}", key(3 * step + 1), key(3 * step + 2));
        assert_eq!(cluster.call(node, &delete), Reply::Integer(2));
    }
    let end = Reply::List(vec![Reply::text("0"), Reply::List(vec![])]);
    assert_eq!(cluster.call(2, &format!("SCAN {cursor}")), end);
}

fn key(n: usize) -> String {
    format!("key:{n:06}")
}

fn load(client: &mut Client) {
    const MSET_KEYS: usize = 1000;
    let value = "v".repeat(VALUE_BYTES);
    for first in (0..KEYS).step_by(MSET_KEYS) {
        let pairs: Vec<String> = (first..first + MSET_KEYS)
            .map(|n| format!("{} {value}", key(n)))
            .collect();
        // The log is full now and then, until a snapshot makes room.
        put(client, &format!("MSET {}", pairs.join(" ")));
    }
}

/// What was seen of one walk.
struct Walk {
    took: Duration,
    /// By how much the memory of the node was larger than before, at most.
    grown: u64,
}

impl Walk {
    /// Reads the reply word by word, and looks at the node now and then.
    fn of(cluster: &Cluster, client: &mut Client, command: &str) -> Walk {
        let pid = cluster.pid(1);
        let (start, before) = (Instant::now(), resident_bytes(pid));
        let with_values = !command.ends_with("KEYS");
        let words = if with_values { 2 * KEYS } else { KEYS };
        let begin = |client: &mut Client| {
            client.send(command).unwrap();
            assert_eq!(client.receive_count().unwrap(), words);
        };
        let mut others: Vec<Client> = (0..8).map(|_| cluster.client(1)).collect();
        others.iter_mut().for_each(begin);
        begin(client);
        let (mut grown, mut changed) = (0, 0);
        for n in 0..KEYS {
            assert_eq!(client.receive().unwrap(), Reply::Text(key(n)));
            if with_values {
                let Reply::Text(value) = client.receive().unwrap() else {
                    panic!("a value");
                };
                assert_eq!(value.len(), VALUE_BYTES, "{n}: {value}");
                changed += usize::from(value.starts_with('w'));
            }
            if n % 50_000 == 0 {
                grown = grown.max(resident_bytes(pid).saturating_sub(before));
            }
        }
        assert!(
            changed <= 1,
            "{changed} keys are as they never were at one moment"
        );
        Walk {
            took: start.elapsed(),
            grown,
        }
    }
}

/// One client that writes over one key after the other until it is stopped, each time something else and then what was
/// there: at every moment at most one key differs.
#[derive(Default)]
struct Writes {
    stopped: AtomicBool,
    count: AtomicU64,
    slowest_ms: AtomicU64,
}

impl Writes {
    fn run(&self, mut client: Client) {
        let other = "w".repeat(VALUE_BYTES);
        let mut n = 0;
        while !self.stopped.load(Ordering::SeqCst) {
            // Those that are seen last.
            let key = key(KEYS - 1 - n % 1000);
            let start = Instant::now();
            let replies = [other.as_str(), &"v".repeat(VALUE_BYTES)]
                .map(|value| client.call(&format!("SET {key} {value}")).unwrap());
            assert_eq!(replies, [Reply::ok(), Reply::ok()]);
            let took_ms = start.elapsed().as_millis() as u64 / 2;
            self.slowest_ms.fetch_max(took_ms, Ordering::SeqCst);
            self.count.fetch_add(2, Ordering::SeqCst);
            n += 1;
        }
    }
}
