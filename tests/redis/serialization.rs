//! Exchanges values with Redis through `DUMP`, `RESTORE` and `MIGRATE`.

use raftline::unstable::base::rng::Rng;
use support::resp::{Connection, Reply};

use crate::server::Version;
use crate::{Pair, call};

/// Numbers of every width, and strings around every length at which an encoding changes.
fn element(rng: &mut Rng) -> String {
    match rng.below(3) {
        0 => (rng.next_u64().cast_signed() >> rng.below(64)).to_string(),
        1 => format!("{:x}", rng.next_u64()),
        _ => "x".repeat([0, 1, 63, 64, 253, 254, 4095, 4096, 16_384][rng.below(9) as usize]),
    }
}

/// Fills a key of each type. Each seed gives other sizes, and so other encodings.
fn fill(server: &mut Connection, seed: u64) -> Vec<(&'static str, &'static str)> {
    let rng = &mut Rng::new(seed);
    let name = |rng: &mut Rng| match seed % 3 {
        0 => (rng.next_u64().cast_signed() >> rng.below(64)).to_string(),
        1 => rng.below(100_000).to_string() + ["", "x"][rng.below(2) as usize],
        _ => element(rng),
    };
    call(server, &["XGROUP", "CREATE", "stream", "g", "0", "MKSTREAM"]);
    call(server, &["SET", "string", &element(rng), "PXAT", "4102444800000"]);
    for _ in 0..[1, 20, 140][(seed / 3 % 3) as usize] {
        let score = ["-inf", "inf", "0.1", "-3", "1e100", "70000"][rng.below(6) as usize];
        call(server, &["RPUSH", "list", &name(rng)]);
        call(server, &["SADD", "set", &name(rng)]);
        call(server, &["HSET", "hash", &name(rng), &name(rng)]);
        call(server, &["ZADD", "zset", score, &name(rng)]);
        let field = ["f", "g"][rng.below(2) as usize];
        call(
            server,
            &["XADD", "stream", "MAXLEN", "120", "*", field, &name(rng)],
        );
        call(
            server,
            &["XREADGROUP", "GROUP", "g", score, "STREAMS", "stream", ">"],
        );
    }
    vec![
        ("stream", "XRANGE stream - +"),
        ("stream", "XPENDING stream g"),
        ("stream", "XREADGROUP GROUP g inf STREAMS stream 0"),
        ("string", "GET string"),
        ("list", "LRANGE list 0 -1"),
        ("set", "SMEMBERS set"),
        ("hash", "HGETALL hash"),
        ("zset", "ZRANGE zset 0 -1"),
        ("zset", "ZRANGE zset -3 0.1 BYSCORE"),
    ]
}

/// Removes what may differ between equal values.
fn content(server: &mut Connection, read: &str) -> Vec<String> {
    let args: Vec<&str> = read.split(' ').collect();
    let reply = call(server, &args);
    assert!(
        !matches!(reply, Reply::Line(b'-', _) | Reply::Null(_)),
        "{read}: {reply:?}"
    );
    let Reply::List(_, items) = reply else {
        return vec![format!("{reply:?}")];
    };
    let width = if args[0] == "HGETALL" { 2 } else { 1 };
    let mut items: Vec<String> = items.chunks(width).map(|item| format!("{item:?}")).collect();
    if matches!(args[0], "HGETALL" | "SMEMBERS") {
        items.sort();
    }
    items
}

#[test]
fn values_migrate_from_redis_and_are_restored_in_it() {
    let ok = Reply::Line(b'+', "OK".into());
    for version in [Version::Redis7, Version::Redis8] {
        let Some(mut pair) = Pair::start(version) else {
            return;
        };
        let address = pair._servers.1.client_address(1);
        let (host, port) = (address.ip().to_string(), address.port().to_string());
        let (redis, raftline) = (&mut pair.redis[0], &mut pair.raftline[0]);
        for seed in 0..9 {
            call(redis, &["FLUSHALL"]);
            let keys = fill(redis, seed);
            let mut migrate = vec![
                "MIGRATE", &host, &port, "", "0", "60000", "COPY", "REPLACE", "KEYS",
            ];
            migrate.extend(keys.iter().map(|(key, _)| *key));
            assert_eq!(call(redis, &migrate), ok, "{version:?}, seed {seed}");
            assert_ne!(
                call(raftline, &["PTTL", "string"]),
                Reply::Line(b':', "-1".into())
            );
            for (key, read) in keys {
                let (expected, context) = (content(redis, read), format!("{version:?}, seed {seed}: {read}"));
                assert!(content(raftline, read) == expected, "{context}");
                let Reply::Bulk(_, payload) = call(raftline, &["DUMP", key]) else {
                    panic!("{context}")
                };
                let restore = [&b"RESTORE"[..], key.as_bytes(), b"0", &payload, b"REPLACE"];
                assert_eq!(call(redis, &restore), ok, "{context}");
                assert!(content(redis, read) == expected, "{context}");
            }
        }
    }
}
