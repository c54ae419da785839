//! Subscriptions, keyspace notifications and blocking pops, compared with Redis in RESP2 and RESP3.

use std::collections::BTreeMap;

use raftline::unstable::base::rng::Rng;
use support::resp::{Connection, Reply};
use support::wait::{SOON, wait_for};

use crate::compare::shown;
use crate::server::Version;
use crate::{Pair, number};

/// Templates of commands, separated by semicolons. `x|y` is a choice, `_` is no argument, and `%` is a key or channel.
const SUBSCRIPTIONS: &str =
    "SUBSCRIBE|SSUBSCRIBE % _|a|b; PSUBSCRIBE *|a*|[ab]|? _|b; SUBSCRIBE|PSUBSCRIBE|SSUBSCRIBE;
    UNSUBSCRIBE|PUNSUBSCRIBE|SUNSUBSCRIBE _|a|*; UNSUBSCRIBE % %; PING _|x; GET _|a; ECHO x; RESET";

const PUBLISHING: &str =
    "PUBLISH|SPUBLISH % hello; PUBLISH|SPUBLISH % _|x _|y; PUBSUB NUMPAT _|x; PUBSUB _|OTHER;
    PUBSUB CHANNELS|SHARDCHANNELS|NUMSUB|SHARDNUMSUB _|a|* _|b; EVAL return(redis.call('PUBLISH','a','m')) 0";

const WRITES: &str = "SET % 1 _|NX|XX|KEEPTTL|GET; SET % 1 EX 100; SETEX|PSETEX % 90000 1; SETNX|GETSET|APPEND % 2;
    MSET|MSETNX % 1 % 2; SETRANGE % 1 3; INCR|DECR|GETDEL|PERSIST %; INCRBY|DECRBY|INCRBYFLOAT % 2; DEL|UNLINK % %;
    EXPIRE % 100|-1 _|NX|XX; GETEX % EX|EXAT 100; GETEX % PERSIST; RENAME|RENAMENX % %; COPY % % _|REPLACE;
    MOVE % 0|1; COPY % % DB 0|1 _|REPLACE; SELECT 0|1; SWAPDB 0 1;
    LPUSH|RPUSH|LPUSHX|RPUSHX % x _|y; LPOP|RPOP % _|0|5; LINSERT % BEFORE x|z y; LSET|LREM % 0|1 x; LTRIM % 0|1 -1;
    RPOPLPUSH % %; LMOVE % % LEFT|RIGHT LEFT|RIGHT; LMPOP 2 % % LEFT|RIGHT;
    HSET|HMSET|HSETNX|HINCRBY|HINCRBYFLOAT % x|y 1; HDEL % x|y;
    SADD|SREM % x|y; SPOP % 0|9; SMOVE % % x|y; SINTERSTORE|SUNIONSTORE|SDIFFSTORE % % %;
    ZADD % _|NX|XX|GT|INCR 0|1|2 x|y; ZINCRBY % 0|1 x; ZREM % x|y; ZPOPMIN|ZPOPMAX % _|0|5; ZMPOP 2 % % MIN|MAX;
    ZREMRANGEBYSCORE|ZREMRANGEBYRANK % 0|1 1; ZREMRANGEBYLEX % - +; ZRANGESTORE % % 0|1 -1;
    ZINTERSTORE|ZUNIONSTORE|ZDIFFSTORE % 2 % %; SETBIT % 2|20 0|1; BITFIELD % SET|INCRBY u2 2 0|1; BITOP OR % %;
    PFADD|PFMERGE % _|a; GEOADD % 0 0 x; GEORADIUS % 0 0 1 km STORE %; GEOSEARCHSTORE % % FROMLONLAT 0 0 BYBOX 1 1 m";

const FILLS: &str = "RPUSH % x y _|z; ZADD % 1.5 x 2 y; SET % 1; DEL % %";

const POPS: &str = "BLPOP|BRPOP|BZPOPMIN|BZPOPMAX % % 0.002; BRPOPLPUSH % % 0.002;
    BLMOVE % % LEFT|RIGHT LEFT|RIGHT 0.002; BLMPOP 0.002 2 % % LEFT|RIGHT COUNT 1|2; BZMPOP 0.002 2 % % MIN|MAX";

const INVALID_POPS: &str =
    "BLPOP|BZPOPMIN % _|-1|x|nan; BLMPOP|BZMPOP 1 0|x|-1 % LEFT; BLMPOP 1 1 % LEFT COUNT 0|x;
    BZMPOP -1|x 1 % MIN; CLIENT UNBLOCK _|x|999999; CLIENT UNBLOCK 999999 ERROR|TIMEOUT|OTHER _|x";

/// The indexes of the two connections to each server.
const ACTOR: usize = 0;
const LISTENER: usize = 1;

struct Comparison {
    pair: Pair,
    rng: Rng,
    /// The first difference for each command name.
    differences: BTreeMap<String, String>,
}

impl Comparison {
    /// Calls `round` repeatedly, each time on empty servers, alternating between the protocols.
    fn run(rounds: usize, round: impl Fn(&mut Comparison)) {
        let Some(pair) = Pair::start(Version::Redis7) else {
            return;
        };
        let mut both = Comparison {
            pair,
            rng: Rng::new(number("SEED", 1)),
            differences: BTreeMap::new(),
        };
        // Redis checks the timeouts of blocked clients at this frequency.
        exchange(&mut both.pair.redis[ACTOR], &["CONFIG SET hz 500"]);
        for hello in ["HELLO 2", "HELLO 3"].iter().cycle().take(rounds) {
            for connection in both.pair.redis.iter_mut().chain(&mut both.pair.raftline) {
                exchange(connection, &["RESET", "FLUSHALL", hello]);
            }
            round(&mut both);
        }
        assert!(
            both.differences.is_empty(),
            "{}",
            both.differences.values().cloned().collect::<String>()
        );
    }

    fn pick(&mut self, templates: &str) -> String {
        let mut choose = |text: &str, separator: char| {
            let all: Vec<&str> = text.split(separator).collect();
            all[self.rng.below(all.len() as u64) as usize].to_owned()
        };
        let template = choose(templates, ';').replace('%', "a|b|c");
        let words: Vec<String> = template
            .split_whitespace()
            .map(|word| choose(word, '|'))
            .collect();
        words.join(" ").replace(" _", "")
    }

    /// Compares the replies to `commands`, and what the other connection receives meanwhile.
    fn compare(&mut self, sender: usize, commands: &[&str], normalize: fn(Vec<Reply>) -> Vec<Reply>) {
        let [theirs, ours] = [&mut self.pair.redis, &mut self.pair.raftline].map(|connections| {
            let replies = exchange(&mut connections[sender], commands);
            normalize([replies, exchange(&mut connections[1 - sender], &[])].concat())
        });
        if theirs != ours {
            let [theirs, ours] = [theirs, ours].map(|replies| shown(&Reply::List(b'*', replies)));
            let name = commands[commands.len() / 2].split(' ').next().unwrap();
            self.differences.entry(name.into()).or_insert(format!(
                "{commands:?}\n  redis:    {theirs}\n  raftline: {ours}\n"
            ));
        }
    }

    fn check(&mut self, sender: usize, commands: &[&str]) {
        self.compare(sender, commands, |replies| replies);
    }
}

fn send(connection: &mut Connection, command: &str) {
    let words: Vec<String> = command
        .split(' ')
        .map(|word| format!("${}\r\n{word}\r\n", word.len()))
        .collect();
    connection
        .send(format!("*{}\r\n{}", words.len(), words.concat()).as_bytes())
        .unwrap();
}

/// Sends commands and returns all that arrives before the confirmation of a marker.
fn exchange(connection: &mut Connection, commands: &[&str]) -> Vec<Reply> {
    commands
        .iter()
        .chain(&["SUNSUBSCRIBE marker"])
        .for_each(|command| send(connection, command));
    std::iter::repeat_with(|| connection.receive().unwrap())
        .take_while(|reply| !shown(reply).contains("marker"))
        .collect()
}

/// Redis lists channels and matches patterns in hash order, so this keeps only the types and values.
fn unordered(replies: Vec<Reply>) -> Vec<Reply> {
    let flatten = |reply| match reply {
        Reply::List(kind, items) => [vec![Reply::Null(kind)], items].concat(),
        other => vec![other],
    };
    let mut all: Vec<Reply> = replies.into_iter().flat_map(flatten).collect();
    all.sort_by_key(shown);
    all
}

#[test]
fn subscriptions_and_messages() {
    Comparison::run(40, |both| {
        for _ in 0..12 {
            let (change, action) = (both.pick(SUBSCRIPTIONS), both.pick(PUBLISHING));
            both.compare(LISTENER, &[&change], unordered);
            both.compare(ACTOR, &[&action], unordered);
        }
        both.check(LISTENER, &["RESET", "SUBSCRIBE a b", "PSUBSCRIBE a*", "PING"]);
        both.check(ACTOR, &["MULTI", "PUBLISH a 1", "PING", "PUBLISH b 2", "EXEC"]);
        both.check(ACTOR, &["MULTI", "PUBSUB NUMSUB a c", "PUBSUB NUMPAT", "EXEC"]);
        both.check(ACTOR, &["MULTI", "SET a 1", "PUBSUB CHANNELS b", "GET a", "EXEC"]);
    });
}

#[test]
fn keyspace_notifications() {
    Comparison::run(100, |both| {
        let filter = both.pick("CONFIG SET notify-keyspace-events KA|KA|EA|KEg$lshzn|Kg|E$l|Kshz|A|Kq");
        both.check(ACTOR, &[&filter, "CONFIG GET notify-keyspace-events"]);
        both.check(LISTENER, &["PSUBSCRIBE __key*__:*"]);
        for _ in 0..15 {
            let write = both.pick(WRITES);
            both.check(ACTOR, &[&write]);
        }
    });
}

#[test]
fn blocking_pops_that_find_an_element_or_time_out() {
    Comparison::run(40, |both| {
        both.check(
            LISTENER,
            &["CONFIG SET notify-keyspace-events KA", "PSUBSCRIBE *"],
        );
        for _ in 0..5 {
            let [fill, pop, queued, invalid] =
                [FILLS, POPS, POPS, INVALID_POPS].map(|templates| both.pick(templates));
            both.check(ACTOR, &[&fill, &pop]);
            both.check(ACTOR, &["MULTI", &queued, "EXEC"]);
            both.check(ACTOR, &[&invalid]);
        }
    });
}

#[test]
fn blocking_pops_that_are_woken() {
    Comparison::run(60, |both| {
        let pop = both.pick(POPS).replace("0.002", "0");
        for [actor, listener] in [&mut both.pair.redis, &mut both.pair.raftline] {
            send(listener, &pop);
            wait_for("the client to block", SOON, || {
                let Reply::Bulk(_, info) = exchange(actor, &["INFO clients"]).remove(0) else {
                    return None;
                };
                String::from_utf8_lossy(&info)
                    .contains("blocked_clients:1")
                    .then_some(())
            });
            // A node counts a client before it has confirmed that the keys are empty. This wait shares that check.
            exchange(actor, &["BLPOP absent 0.001"]);
            // A value of another type does not wake the client.
            exchange(actor, &["MSET a 1 b 1"]);
        }
        let fill = if pop.starts_with("BZ") {
            "ZADD d 1.5 x 2 y"
        } else {
            "RPUSH d x y z"
        };
        // The first key is filled first: Redis serves the client from that one, and we from the one that woke it.
        let first = pop
            .split(' ')
            .find(|word| ["a", "b", "c"].contains(word))
            .unwrap();
        let [first, a, b] = [first, "a", "b"].map(|key| format!("COPY d {key} REPLACE"));
        both.check(ACTOR, &["MULTI", fill, &first, &a, &b, "EXEC"]);
    });
}
