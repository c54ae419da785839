//! `maxmemory` admits what Redis admits, keeps its unit, and is what monitors can divide `used_memory` by.

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::resp::{self, Connection};
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

use super::{await_memory_unit, info_number, pipeline, small_container_bytes};

fn start(settings: &str) -> (Cluster, Client) {
    let cluster = Cluster::start(1);
    await_memory_unit(&cluster);
    let mut client = cluster.client(1);
    put(&mut client, &format!("CONFIG SET {settings}"));
    (cluster, client)
}

#[track_caller]
fn assert_integer(client: &mut Client, line: &str, expected: i64) {
    assert_eq!(client.call(line).unwrap(), Reply::Integer(expected), "{line:.40}");
}

#[test]
fn a_stored_result_is_complete_and_evicts_nothing() {
    let ids = |range: std::ops::Range<usize>| String::from_iter(range.map(|id| format!(" {id:036}")));
    for policy in ["allkeys-lru", "noeviction"] {
        let (_cluster, mut client) = start(&format!("maxmemory 1700kb maxmemory-policy {policy}"));
        let day = |n: usize| format!("SADD day:{n}{}{}", ids(0..690), ids(690 + n * 10..700 + n * 10));
        pipeline(&mut client, (0..30).map(day));
        let days = String::from_iter((0..30).map(|n| format!(" day:{n}")));
        assert_integer(&mut client, &format!("SUNIONSTORE month{days}"), 990);
        assert_integer(&mut client, "DBSIZE", 31);

        put(&mut client, "FLUSHALL");
        pipeline(&mut client, (0..22).map(|_| format!("RPUSH ids{}", ids(0..1000))));
        assert_integer(&mut client, "SORT ids ALPHA LIMIT 0 10 STORE page", 10);
        assert_integer(&mut client, "COPY ids page", 0);
        assert_integer(&mut client, "LLEN ids", 22_000);
        assert_eq!(info_number(&mut client, "evicted_keys"), 0, "{policy}");
    }
}

/// Sends the requests in one write, and returns their error codes.
fn codes(client: &mut Client, lines: &[String]) -> Vec<Option<String>> {
    client.send(&lines.join("\n")).unwrap();
    Vec::from_iter(
        lines
            .iter()
            .map(|_| client.receive().unwrap().code().map(String::from)),
    )
}

#[test]
fn a_pipeline_is_admitted_as_far_as_in_redis() {
    let (_cluster, mut client) = start("maxmemory 2mb");
    pipeline(
        &mut client,
        [
            format!("RPUSH l{}", " 1".repeat(50)),
            "SETRANGE v1 10000 v".into(),
        ],
    );
    let sorts = Vec::from_iter((0..40).map(|n| format!("SORT l BY nosort GET v* STORE k{n}")));
    let admitted = codes(&mut client, &sorts)
        .iter()
        .filter(|code| code.is_none())
        .count();
    assert_eq!(admitted, 5, "the fifth result exceeds the limit");
    for freeing in ["DEL k0", "LTRIM k1 0 0", "LPOP k2 50"] {
        let refill = format!("COPY k4 {}", freeing.replace(' ', "-"));
        let lines = [freeing.into(), refill, "SET k v".into()];
        let expected = [None, None, Some("OOM".into())];
        assert_eq!(codes(&mut client, &lines), expected, "{freeing}");
    }
    put(&mut client, &format!("CONFIG SET maxmemory {}", i64::MAX));
    assert_eq!(codes(&mut client, &sorts), vec![None; 40]);
}

/// Sends a pipeline in the notation of `large_writes.txt`, and returns the error code of its last reply, or `OK`.
fn last_code(connection: &mut Connection, commands: &str) -> String {
    let expand = |word: &str| match word.split_once('*').map(|(n, l)| (n.parse(), l.parse::<usize>())) {
        Some((Ok(count), Ok(length))) => {
            Vec::from_iter((0_u32..count).map(|n| format!("{n:v<6}{}", "v".repeat(length - 6))))
        }
        _ => vec![word.into()],
    };
    for command in commands.split("; ") {
        let args = Vec::from_iter(command.split(' ').flat_map(expand));
        let body = String::from_iter(args.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len())));
        let request = format!("*{}\r\n{body}", args.len());
        connection.send(request.as_bytes()).unwrap();
    }
    match Vec::from_iter(commands.split("; ").map(|_| connection.receive().unwrap())).pop() {
        Some(resp::Reply::Line(b'-', text)) => String::from_utf8_lossy(&text).split(' ').take(1).collect(),
        _ => "OK".into(),
    }
}

#[test]
fn only_a_write_whose_own_data_cannot_fit_is_rejected() {
    const DATA: &str = "FLUSHALL; SET big 1*2000000 EX 999; RPUSH list 200*10000; HSET hash 200*10000";
    let (cluster, mut client) = start("maxmemory 8mb");
    let mut connection = Connection::tcp(cluster.client_address(1)).unwrap();
    let rows = include_str!("large_writes.txt").lines();
    for row in rows.filter(|row| !row.starts_with('#')) {
        let cells = Vec::from_iter(row.split(" | "));
        assert_eq!(last_code(&mut connection, DATA), "OK");
        put(&mut client, &format!("CONFIG SET maxmemory-policy {}", cells[0]));
        let evicted = info_number(&mut client, "evicted_keys");
        let mut result = last_code(&mut connection, cells[1]);
        if last_code(&mut connection, "SET small v") != "OK" {
            result += " full";
        }
        if info_number(&mut client, "evicted_keys") > evicted {
            result += " evicts";
        }
        assert_eq!(result, cells[2], "{row}");
    }
}

#[test]
fn a_value_that_fits_beside_permanent_keys_is_admitted() {
    let (_cluster, mut client) = start("maxmemory 4mb maxmemory-policy volatile-lru");
    pipeline(&mut client, (0..25).map(|n| format!("SETRANGE {n} 100000 v")));
    assert_integer(&mut client, "SETRANGE new 1500000 v", 1_500_001);
}

#[test]
fn a_full_cache_serves_a_pipeline_of_bitmaps() {
    let (_cluster, mut client) = start("maxmemory 32mb maxmemory-policy allkeys-lru");
    pipeline(
        &mut client,
        (0..2000).map(|n| format!("SETRANGE page:{n} 20000 v")),
    );
    pipeline(&mut client, (0..10).map(|n| format!("SETBIT seen:{n} 5000000 1")));
    let names = String::from_iter((0..10).map(|n| format!(" seen:{n}")));
    assert_integer(&mut client, &format!("EXISTS{names}"), 10);
}

#[test]
fn eight_megabytes_hold_as_many_counters_as_in_redis() {
    for policy in ["noeviction", "allkeys-lru"] {
        let (_cluster, mut client) = start(&format!("maxmemory 8mb maxmemory-policy {policy}"));
        for first in (0..157_000).step_by(1000) {
            let pairs = String::from_iter((first..first + 1000).map(|n| format!(" counter:{n} 1")));
            put(&mut client, &format!("MSET{pairs}"));
        }
        assert_integer(&mut client, "DBSIZE", 157_000);
    }
}

#[test]
fn a_ttl_counts_as_in_redis() {
    let (_cluster, mut client) = start("maxmemory 8mb");
    pipeline(&mut client, (0..1000).map(|n| format!("SET counter:{n} 1")));
    let before = info_number(&mut client, "used_memory");
    pipeline(&mut client, (0..1000).map(|n| format!("EXPIRE counter:{n} 1000")));
    assert_eq!(info_number(&mut client, "used_memory") - before, 24_000);
}

#[test]
fn maxmemory_in_info_is_the_setting_or_else_the_size_at_which_writes_are_rejected() {
    let cluster = Cluster::builder(1)
        .memory_cap(small_container_bytes())
        .alone()
        .start();
    await_memory_unit(&cluster);
    let (mut client, mut count) = (cluster.client(1), 0);
    for setting in ["8mb", "0"] {
        put(&mut client, &format!("CONFIG SET maxmemory {setting}"));
        // The node may free some overhead after a rejection, and then admit more.
        wait_until("OOM at about 100%", SOON, || {
            loop {
                count += 1;
                let line = format!("SET k{count} {count:040000}");
                if client.call(&line).unwrap().code() == Some("OOM") {
                    break;
                }
            }
            let [used, max] = ["used_memory", "maxmemory"].map(|field| info_number(&mut client, field));
            (used.abs_diff(max) < max / 50)
                .then_some(())
                .ok_or((setting, used, max))
        });
    }
    put(&mut client, "FLUSHALL");
    wait_until("free memory", SOON, || {
        let max = info_number(&mut client, "maxmemory");
        (max > 40 << 20).then_some(()).ok_or(max)
    });
    put(&mut client, "CONFIG SET maxmemory 1gb");
    wait_until("a setting beyond the resident limit", SOON, || {
        let max = info_number(&mut client, "maxmemory");
        let setting = info_number(&mut client, "maxmemory_setting");
        (setting == 1 << 30 && (40 << 20..setting / 4).contains(&max))
            .then_some(())
            .ok_or(max)
    });
}

/// What limits the data before `maxmemory` is set.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Earlier {
    Nothing,
    Configured,
    Stored,
}

const SETTING: &str = "CONFIG SET maxmemory 70000 notify-keyspace-events Ex";

/// The ways in which a setting reaches the log.
const PATHS: [&[&str]; 3] = [
    &[SETTING],
    &["MULTI", SETTING, "EXEC"],
    &["MULTI", SETTING, r#"EVAL "return 1" 0"#, "EXEC"],
];

#[test]
#[ignore = "slow"]
fn the_unit_follows_from_the_earlier_limit_on_every_path() {
    for (earlier, unit) in [
        (Earlier::Nothing, "memory"),
        (Earlier::Configured, "data"),
        (Earlier::Stored, "memory"),
    ] {
        let configured = if earlier == Earlier::Configured {
            "max_memory = '64KiB'"
        } else {
            ""
        };
        let builder = Cluster::builder(2).steady().set("limits", configured);
        let mut cluster = builder.start();
        cluster.await_level(FeatureLevel::LATEST.0);
        let reset = |client: &mut Client| {
            put_eventually(client, "CONFIG SET maxmemory 0");
            if earlier == Earlier::Stored {
                put(client, "CONFIG SET maxmemory 1gb");
            }
        };
        let check = |client: &mut Client, path: &str| {
            let limit = client.call("CONFIG GET maxmemory").unwrap().into_texts();
            assert_eq!(limit, ["maxmemory", "70000"], "{earlier:?}, {path}");
            wait_until("the unit in INFO", SOON, || {
                let info = client.call("INFO memory").unwrap().into_texts();
                let has = |line: &str| info.iter().any(|own| own == line);
                let is_right = has("maxmemory:70000") && has(&format!("maxmemory_counts:{unit}"));
                is_right.then_some(()).ok_or((earlier, path, info.clone()))
            });
        };
        let mut client = cluster.client(cluster.follower());
        for lines in PATHS {
            reset(&mut client);
            for line in lines {
                assert_eq!(client.call(line).unwrap().code(), None, "{earlier:?}, {lines:?}");
            }
            check(&mut client, &lines.join("; "));
        }

        // A node that restarts alone has not applied its log yet.
        reset(&mut client);
        (1..=2).for_each(|id| cluster.kill_9(id));
        cluster.restart(1);
        cluster.answering(1);
        let mut client = cluster.client(1);
        put(&mut client, "MULTI");
        assert_eq!(client.call(SETTING).unwrap(), Reply::text("QUEUED"));
        cluster.restart(2);
        cluster.whole();
        assert_eq!(client.call("EXEC").unwrap().into_texts(), ["OK"], "{earlier:?}");
        check(&mut client, "a restarted node");
    }
}
