//! `keyspace_hits` and `keyspace_misses` count what Redis counts.

use support::cluster::Cluster;
use support::workload::put;

use super::{await_memory_unit, info_number, pipeline};

/// Commands with the hits and misses that Valkey 9.1 counts for them, in this order.
const CASES: [(&str, u64, u64); 25] = [
    (
        "MSET s v t v; HSET h f v; SADD a 1; SADD b 2; RPUSH l 1; ZADD z 1 m",
        0,
        0,
    ),
    ("GET s; GET none", 1, 1),
    ("GET h", 1, 0),
    ("MGET s h none", 2, 1),
    ("GETRANGE s 0 0; STRLEN none", 1, 1),
    ("HGETALL h; HGETALL none", 1, 1),
    (
        "HGETEX h PERSIST FIELDS 1 f; HGETEX none PERSIST FIELDS 1 f",
        1,
        1,
    ),
    ("HGET h none; ZSCORE z none; SISMEMBER a 9", 3, 0),
    ("EXISTS s s none", 2, 1),
    ("TYPE s; TTL none", 1, 1),
    ("SUNION a b none", 2, 1),
    ("SORT l BY nosort", 1, 0),
    ("DBSIZE; KEYS *; PING", 0, 0),
    ("WATCH s none; UNWATCH", 0, 0),
    ("INCR n; LPOP none; DEL none; RENAME n m", 0, 0),
    ("GETSET s w; SET new v GET", 1, 1),
    ("GETEX s PERSIST; GETDEL t", 2, 0),
    ("GETDEL none", 0, 1),
    ("COPY s copy; COPY none copy", 1, 1),
    ("SUNIONSTORE c a b none", 2, 1),
    ("BITOP OR bits s none", 1, 1),
    ("MULTI; GET s; HGET none f; EXEC", 1, 1),
    ("MULTI; SET own v; GET own; DEL own; GET own; EXEC", 1, 1),
    (
        r#"EVAL "return {redis.call('GET', 's'), redis.call('LLEN', 'none')}" 0"#,
        1,
        1,
    ),
    (
        r#"EVAL "redis.call('GETSET', 's', 'x') return redis.call('HGET', 'h', 'f')" 0"#,
        2,
        0,
    ),
];

#[test]
fn each_key_that_a_command_reads_counts_once_in_the_cluster() {
    let cluster = Cluster::builder(3).steady().start();
    await_memory_unit(&cluster);
    let mut clients = [1, 2, 3].map(|id| cluster.client(id));
    let mut client = cluster.client(cluster.follower());
    for (lines, hits, misses) in CASES {
        clients
            .iter_mut()
            .for_each(|client| put(client, "CONFIG RESETSTAT"));
        for line in lines.split("; ") {
            client.call(line).unwrap();
        }
        let counted = ["keyspace_hits", "keyspace_misses"].map(|field| {
            clients
                .iter_mut()
                .map(|client| info_number(client, field))
                .sum::<u64>()
        });
        assert_eq!(counted, [hits, misses], "{lines}");
    }
    let mut counts = || info_number(&mut clients[0], "keyspace_hits");
    let before = counts();
    pipeline(&mut cluster.client(1), (0..90).map(|_| "HGETALL h".to_owned()));
    assert_eq!(counts() - before, 90);
}
