//! Every kind of state that a release stores, written through node 1 and checked there later.

use raftline::kv::FeatureLevel;
use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};

/// `@` stands for a key prefix. The TTLs outlast the data that is stored in the repository.
const WRITES: &str = r#"SET @plain value
SET @empty ""
SET "@\x00\xff" "\x00\r\n\xfe"
MSET @a 1 @b 2 @c 3 @d 4
MSETNX @e 5 @f 6
INCRBY @a 41
INCRBYFLOAT @b 0.5
APPEND @c tail
SETRANGE @large 200000 end
GETDEL @d
DEL @e
RENAME @f @renamed
SET @ttl x EX 3000000000
SET @persistent x EX 3000000000
PERSIST @persistent
EXPIRE @plain 3000000000
GETEX @c EX 3000000000
SET @leased x LEASE {lease}
LEASE KEEPALIVE {lease}
MULTI
INCR @tx
GET @a
EXEC"#;

/// `{many}` stands for enough numbers that a collection changes its representation.
const WRITES_OF_LEVEL_2: &str = r#"HSET @hash a 1 "\x00" "\xff" gone 3
HINCRBY @hash a 41
HDEL @hash gone
RPUSH @list a b "" d e
LMOVE @list @moved LEFT RIGHT
SADD @set a b 7
SREM @set b
ZADD @zset 1.5 a -inf b 3 c
ZINCRBY @zset 0.25 a
ZUNIONSTORE @union 2 @zset @set
EXPIRE @zset 3000000000
HSET @large:hash {many}
RPUSH @large:list {many}
SADD @large:set {many}
ZADD @large:zset {many}
SPOP @large:set 3
MSET @doomed:1 a @doomed:2 b
DELPREFIX @doomed:
EVAL "redis.call('RPUSH', KEYS[1], 'x') redis.call('INCR', KEYS[2])" 2 @list @by-script
CONFIG SET notify-keyspace-events Ex
PUBLISH @channel message"#;

/// `{name}` stands for the prefix without its colon.
const WRITES_OF_LEVEL_3: &str = r##"SET "" empty
XADD @stream 1-1 a 1 "\x00" "\xff"
XADD @stream 2-1 b 2
XADD @stream 3-1 {many}
XADD @stream 4-1 d 4
XGROUP CREATE @stream workers 0
XGROUP CREATECONSUMER @stream workers idle
XREADGROUP GROUP workers first COUNT 3 STREAMS @stream >
XACK @stream workers 1-1
XCLAIM @stream workers second 0 2-1
XDEL @stream 4-1
XGROUP CREATE @empty:stream workers $ MKSTREAM
HSET @fields a 1 b 2
HEXPIRE @fields 3000000000 FIELDS 1 a
HEXPIRE @large:hash 3000000000 FIELDS 2 0 598
SETBIT @bits 100000 1
BITFIELD @bits SET u8 8 200
PFADD @sparse a b c
PFADD @dense {many}
PFDEBUG TODENSE @dense
GEOADD @places 13.4 52.5 berlin 2.35 48.85 paris
FUNCTION LOAD "#!lua name={name}\nredis.register_function('{name}', function() return '@' end)"
ACL SETUSER {name} on >secret ~@* &@* +get
CONFIG SET redeliver-keys *:jobs
RPUSH @jobs a b
BLPOP @jobs 0
CONFIG SET databases 32
SET @elsewhere 20
MOVE @elsewhere 20
SWAPDB 20 21
COPY @hash @hash DB 31
SWAPDB 20 21"##;

/// `{long}` stands for more than a key could have before.
const WRITES_OF_LEVEL_4: &str = r#"SET @{long} long
ACL SETUSER {name}-limited on nopass ~* allcommands -select -config|set
CONFIG SET cache-databases "7 9"
EVAL "redis.call('SELECT', 7) redis.call('SET', KEYS[1], 'cached')" 1 @cached"#;

const WRITES_OF_LEVEL_5: &str = r#"CONFIG SET maxmemory 1gb maxmemory-policy volatile-ttl
EVAL "for n = 1, 5000 do redis.call('INCR', KEYS[1]) redis.call('DEL', KEYS[2]) end" 2 @counted @absent"#;

/// Cached by `SCRIPT LOAD`; `{script}` stands for its SHA-1.
const SCRIPT: &str = r#""return {'@', redis.call('HGET', KEYS[1], 'a')}""#;

/// Requests whose replies must never change.
const PROBES: &str = r#"MGET @plain @empty "@\x00\xff" @a @b @c @d @e @f @renamed @ttl @persistent @tx @once @seq
STRLEN @large
GETRANGE @large -5 -1
REV @a
PEXPIRETIME @ttl
PEXPIRETIME @plain
PEXPIRETIME @persistent"#;

const PROBES_OF_LEVEL_2: &str = r#"HGETALL @hash
LRANGE @list 0 -1
LRANGE @moved 0 -1
SMEMBERS @set
ZRANGE @zset 0 -1 WITHSCORES
ZRANGE @union 0 -1 WITHSCORES
PEXPIRETIME @zset
HLEN @large:hash
HGET @large:hash 598
LRANGE @large:list 595 -1
SCARD @large:set
ZRANGE @large:zset 295 -1 WITHSCORES
MGET @doomed:1 @by-script
EVALSHA {script} 1 @hash
CONFIG GET notify-keyspace-events"#;

const PROBES_OF_LEVEL_3: &str = r#"MGET "" @over-limit @beside-limit
XRANGE @stream - 2-1
XLEN @stream
XPENDING @stream workers
XINFO GROUPS @stream
XINFO GROUPS @empty:stream
HPEXPIRETIME @fields FIELDS 2 a b
HPEXPIRETIME @large:hash FIELDS 2 2 598
BITCOUNT @bits
PFCOUNT @sparse @dense
GEOHASH @places berlin paris
FCALL {name} 0
ACL DRYRUN {name} GET @a
ACL DRYRUN {name} GET other
CONFIG GET redeliver-keys
CONFIG GET databases
LINDEX @jobs -1
EVAL "redis.call('SELECT', 20) return redis.call('GET', KEYS[1])" 1 @elsewhere
EVAL "redis.call('SELECT', 31) return redis.call('HGETALL', KEYS[1])" 1 @hash
AUTH {name} secret"#;

const PROBES_OF_LEVEL_4: &str = r#"EVAL "return redis.call('GET', '@' .. string.rep('k', 10000))" 0
ACL DRYRUN {name}-limited SELECT 1
ACL DRYRUN {name}-limited GET @a
CONFIG GET cache-databases
EVAL "redis.call('SELECT', 7) return redis.call('GET', KEYS[1])" 1 @cached"#;

const PROBES_OF_LEVEL_5: &str = r#"CONFIG GET maxmemory
GET @counted"#;

/// Requests whose replies hold until the lease, the session and the token expire. A retried ONCE or SEQ returns the
/// stored reply.
const TRANSIENT_PROBES: &str = r#"ONCE @token INCR @once
SEQ {session} 1 INCR @seq
SEQ {session} 2 SET @seq 9 GET
MGET @large @leased
LEASE KEEPALIVE {lease}"#;

/// Runs a transaction with a step over a limit, which discards it. Below level 4, its other step took effect.
fn exceed_limit(cluster: &Cluster, prefix: &str) {
    let mut client = cluster.client(1);
    for request in ["MULTI", "SETRANGE @over-limit 100000000 x", "INCR @beside-limit"] {
        let reply = client.call(&request.replace('@', prefix)).unwrap();
        assert_eq!(reply.code(), None, "{request}");
    }
    let reply = client.call("EXEC").unwrap();
    assert!(reply.code().is_some(), "{reply:?}");
}

pub struct State {
    prefix: String,
    lease: i64,
    transient: Vec<(String, Reply)>,
    /// Requests and their replies, which do not depend on the time.
    pub lasting: Vec<(String, Reply)>,
}

impl State {
    /// Writes all that a cluster can store.
    pub fn write(cluster: &Cluster, name: &str) -> State {
        let prefix = format!("{name}:");
        // A new cluster of the previous release starts at level 1.
        wait_until("the floor", SOON, || match cluster.answering(1).feature_level {
            level if level >= Some(FeatureLevel::FLOOR.0) => Ok(()),
            level => Err(level),
        });
        let load = format!("SCRIPT LOAD {}", SCRIPT.replace('@', &prefix));
        let Reply::Text(script) = cluster.call(1, &load) else {
            panic!("expected a hash")
        };
        let writes = [
            WRITES,
            WRITES_OF_LEVEL_2,
            WRITES_OF_LEVEL_3,
            WRITES_OF_LEVEL_4,
            WRITES_OF_LEVEL_5,
        ];
        // The last probe logs in.
        let probes = [
            PROBES_OF_LEVEL_5,
            PROBES_OF_LEVEL_4,
            PROBES,
            PROBES_OF_LEVEL_2,
            PROBES_OF_LEVEL_3,
        ];
        exceed_limit(cluster, &prefix);
        let mut client = cluster.client(1);
        let mut call = |line: &str| {
            let reply = client.call(line).unwrap();
            assert_eq!(reply.code(), None, "{line}: {reply:?}");
            reply
        };
        let [Reply::Integer(lease), Reply::Integer(session)] =
            ["LEASE GRANT 3600000", "SESSION OPEN 3600000"].map(&mut call)
        else {
            panic!("expected a lease and a session")
        };
        let many: Vec<String> = (0..600).map(|n| n.to_string()).collect();
        let mut play = |texts: &[&str]| -> Vec<(String, Reply)> {
            let play_line = |line: &str| {
                let line = line
                    .replace('@', &prefix)
                    .replace("{name}", name)
                    .replace("{lease}", &lease.to_string())
                    .replace("{session}", &session.to_string())
                    .replace("{script}", &script)
                    .replace("{long}", &"k".repeat(10_000))
                    .replace("{many}", &many.join(" "));
                let reply = call(&line);
                (line, reply)
            };
            texts
                .iter()
                .flat_map(|text| text.lines())
                .map(play_line)
                .collect()
        };
        play(&writes);
        let transient = play(&[TRANSIENT_PROBES]);
        let lasting = play(&probes);
        State {
            prefix,
            lease,
            transient,
            lasting,
        }
    }

    /// Revokes the lease, so it can be called once per copy of the state.
    pub fn check(&self, cluster: &Cluster) {
        for (line, expected) in self.transient.iter().chain(&self.lasting) {
            let reply = cluster.call(1, line);
            if !(line.contains("EXPIRETIME") && is_shifted(&reply, expected, cluster.corrected_ms())) {
                assert_eq!(&reply, expected, "{line}");
            }
        }
        assert_eq!(
            cluster.call(1, &format!("LEASE REVOKE {}", self.lease)),
            Reply::Integer(1)
        );
        assert_eq!(
            cluster.call(1, &format!("GET {}leased", self.prefix)),
            Reply::Nothing
        );
    }
}

/// Whether the expiry times are at most `ms` later than expected.
pub fn is_shifted(reply: &Reply, expected: &Reply, ms: i64) -> bool {
    match (reply, expected) {
        (Reply::Integer(time), Reply::Integer(expected @ 0..)) => (0..=ms).contains(&(time - expected)),
        (Reply::List(all), Reply::List(expected)) if all.len() == expected.len() => all
            .iter()
            .zip(expected)
            .all(|(reply, expected)| is_shifted(reply, expected, ms)),
        _ => reply == expected,
    }
}
