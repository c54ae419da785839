//! Compares the estimates of admission with real allocations: no write that is admitted takes more than was free.
//!
//! Each write runs on a copy of a large state, as it does during a snapshot or a script, so it copies what it changes.

use std::collections::BTreeSet;

use super::memory::builds_result;
use crate::base::limits::EXECUTION_MIN_BYTES;
use crate::kv::{Mutation, Reply, Statement, Store, Write, flag, specs};

/// The elements of each collection, which then takes several times the least free memory.
const LEN: usize = 60_000;

/// In these lines, `[…]` stands for its content once for each of many numbers, which replace `#`.
const DATA: &[&str] = &[
    "MSET[ key:# value:#]",
    "HSET hash[ field:# #]",
    "SADD set[ member:#]",
    "SADD other-set[ member:#]",
    "ZADD zset[ # member:#]",
    "GEOADD places[ 13.0# 52.0# place:#]",
    "RPUSH list[ element:#]",
    "[XADD stream 1-# field value:#; ]XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group consumer STREAMS stream >; XGROUP CREATE stream unread 0",
    "SET flat [##############################]",
    "SETRANGE string 9000000 end; PFADD sketch a; SET number 1",
];

const WRITES: &[&str] = &[
    "[SET key:# new; ]GETSET flat a",
    "GETSET string a",
    "GETEX string EX 9",
    "GETDEL string",
    "APPEND flat more; GETDEL flat",
    "APPEND flat more; SETRANGE flat 1 x; SETBIT flat 1 1",
    "[APPEND new ##; ]DEL a",
    "[SETEX key:# 9 new; SETNX new:# v; PSETEX other:# 9 v; ]DEL a",
    "MSET[ key:# new]",
    "MSETNX[ new:# v]",
    "MSETEX 1 string v EX 9",
    "[APPEND key:# more; ]APPEND string more",
    "[SETRANGE string #00 x; ]SETRANGE new 9000000 x",
    "[INCR new:#; DECR new:#; INCRBY new:# 2; DECRBY new:# 2; INCRBYFLOAT new:# 2; ]DEL a",
    "[GETEX key:# EX 9; ]GETDEL string",
    "[DELIFEQ key:# a; DELEX key:#; ]DEL a",
    "DEL[ key:#]",
    "UNLINK[ key:#]",
    "DELPREFIX key:",
    "DELPREFIX long:",
    "[EXPIRE key:# 9; PEXPIRE key:# 9; EXPIREAT key:# 9; PEXPIREAT key:# 9; PERSIST key:#; ]DEL a",
    "RENAME string new; RENAMENX hash new-hash; MOVE set 1",
    "COPY zset new",
    "COPY string new",
    "SORT list ALPHA STORE new",
    "[SETBIT string #000 1; ]DEL a",
    "BITFIELD string[ SET u8 #000 1]",
    "BITOP NOT new string",
    "PFADD sketch[ #]",
    "[PFMERGE new:# sketch; ]DEL a",
    "HSET hash[ field:# new]",
    "HMSET hash[ new:# v]",
    "HDEL hash[ field:#]",
    "[HSETNX hash field:#a v; HINCRBY hash field:#b 1; HINCRBYFLOAT hash field:#c 1; ]DEL a",
    "[HEXPIRE hash 9 FIELDS 1 field:#; HPEXPIRE hash 9 FIELDS 1 field:#; HPERSIST hash FIELDS 1 field:#; ]DEL a",
    "[HEXPIREAT hash 9 FIELDS 1 field:#; HPEXPIREAT hash 9 FIELDS 1 field:#; ]DEL a",
    "[HSETEX hash EX 9 FIELDS 1 field:# v; HGETEX hash EX 9 FIELDS 1 field:#; ]DEL a",
    "[HGETDEL hash FIELDS 1 field:#; ]DEL a",
    "SADD set[ member:#a]",
    "SREM set[ member:#]",
    "SPOP set 500",
    "SPOP set 30000",
    "[SMOVE set other-set member:#; ]DEL a",
    "SUNIONSTORE new set other-set",
    "SINTERSTORE new set other-set",
    "SDIFFSTORE new set absent",
    "ZADD zset[ #5 member:#]",
    "[ZINCRBY zset 1000 member:#; ]DEL a",
    "ZREM zset[ member:#]",
    "ZPOPMIN zset 500",
    "ZPOPMAX zset 30000",
    "ZMPOP 1 zset MIN COUNT 30000",
    "ZREMRANGEBYRANK zset 10000 40000",
    "ZREMRANGEBYSCORE zset 1000 2000",
    "ZREMRANGEBYLEX zset - +",
    "ZUNIONSTORE new 2 zset set",
    "ZINTERSTORE new 2 zset set",
    "ZDIFFSTORE new 2 zset places",
    "ZRANGESTORE new zset 0 -1",
    "GEOADD places[ 14.0# 53.0# place:#]",
    "GEOSEARCHSTORE new places FROMLONLAT 13 52 BYRADIUS 99 km",
    "GEORADIUS places 13 52 99 km STORE new",
    "GEORADIUSBYMEMBER places place:1 99 km STORE new",
    "LPUSH list[ #]",
    "[RPUSH new:# #; LPUSHX list #; RPUSHX list #; ]DEL a",
    "LPOP list 30000",
    "RPOP list 500",
    "LMPOP 1 list LEFT COUNT 30000",
    "[LMOVE list new LEFT LEFT; RPOPLPUSH list new; ]DEL a",
    "[LSET list # new; ]DEL a",
    "LINSERT list BEFORE element:30000 new; LREM list 0 element:20000; LTRIM list 10000 -10000",
    "[XADD stream * field #; ]XSETID stream 99999999999999",
    "XDEL stream[ 1-#]",
    "XACK stream group[ 1-#]",
    "[XDELEX stream DELREF IDS 1 1-#; ]DEL a",
    "[XACKDEL stream group IDS 1 1-#; ]DEL a",
    "XCLAIM stream group other 0[ 1-#]",
    "XAUTOCLAIM stream group other 0 0 COUNT 30000",
    "XTRIM stream MAXLEN 10000",
    "XREADGROUP GROUP unread consumer STREAMS stream >",
    "XGROUP DELCONSUMER stream group consumer",
];

/// Repeats the part in brackets for `count` numbers, which are spread over the elements.
fn expand(line: &str, count: usize) -> Mutation {
    let Some((start, (repeated, end))) = line
        .split_once('[')
        .and_then(|(start, rest)| Some((start, rest.split_once(']')?)))
    else {
        return Mutation::parse(line);
    };
    let numbers = (1..=LEN).step_by(LEN / count);
    let middle: String = numbers.map(|n| repeated.replace('#', &n.to_string())).collect();
    Mutation::parse(&format!("{start}{middle}{end}"))
}

fn is_error(reply: &Reply) -> bool {
    match reply {
        Reply::List(replies) => replies.iter().any(is_error),
        _ => matches!(reply, Reply::Error(_)),
    }
}

/// Admits and applies the write as a leader with this much free memory would. Returns the peak, and whether the write
/// succeeded.
fn apply(store: &Store, mutation: &Mutation, free_bytes: u64) -> (u64, bool) {
    let mut write = Write::new(mutation.clone(), None);
    if write.db(store).peak_bytes(mutation, free_bytes).is_err() {
        return (0, false);
    }
    if builds_result(mutation, Some(write.kind_of_cost(store)))
        || write.db(store).may_exceed(mutation, free_bytes / 2)
    {
        write = write.with_allocation_limit(store, free_bytes / 2);
    }
    let (mut copy, mut has_succeeded) = (store.clone(), false);
    let counted = allocation_counter::measure(|| {
        has_succeeded = !is_error(&copy.apply_write(store.applied() + 1, 0, &write));
    });
    (counted.bytes_max, has_succeeded)
}

/// `RESTORE` with the payload of this key.
fn restore(store: &Store, key: &str) -> Mutation {
    let dump = Write::new(Mutation::parse(&format!("DUMP {key}; DEL a")), None);
    let Reply::List(replies) = store.clone().apply_write(store.applied() + 1, 0, &dump) else {
        panic!("{key}");
    };
    let Reply::Value(payload) = replies[0].clone() else {
        panic!("{replies:?}");
    };
    let argv = ["RESTORE".into(), "new".into(), "0".into(), payload];
    match Statement::parse(&argv.into_iter().collect()) {
        Some(Ok(Statement::Write(mutation))) => mutation,
        _ => panic!("{key}"),
    }
}

#[test]
#[ignore = "slow"]
fn no_admitted_write_allocates_more_than_was_free() {
    let mut store = Store::at_latest_level();
    for (index, line) in (1..).zip(DATA) {
        let reply = store.apply_write(index, 0, &Write::new(expand(line, LEN), None));
        assert!(!is_error(&reply), "{line}: {reply:?}");
    }
    let long_keys = expand(&format!("MSET[ long:{}# v]", "k".repeat(1600)), 6000);
    store.apply_write(store.applied() + 1, 0, &Write::new(long_keys, None));
    let commands = WRITES.iter().flat_map(|line| {
        let counts: &[usize] = if line.contains('[') { &[300, 3000] } else { &[1] };
        counts.iter().map(move |count| (*line, expand(line, *count)))
    });
    let restores = ["hash", "zset", "list", "stream"].map(|key| (key, restore(&store, key)));
    let mut problems = Vec::new();
    for (name, mutation) in commands.chain(restores) {
        let succeeds = |free_bytes: u64| {
            let (peak, has_succeeded) = apply(&store, &mutation, free_bytes);
            problems.extend((peak > free_bytes).then(|| format!("{name}: {peak} of {free_bytes} bytes")));
            has_succeeded
        };
        if !(0..7).map(|n| (EXECUTION_MIN_BYTES as u64) << n).any(succeeds) {
            problems.push(format!("{name}: never succeeds"));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
#[ignore = "slow"]
fn the_estimate_covers_what_a_long_request_stores() {
    let store = Store::at_latest_level();
    for line in [
        "RPUSH k[ #]",
        "SADD k[ m#]",
        "HSET k[ # #]",
        "ZADD k[ # #]",
        "XADD k *[ # #]",
        "HSETEX k EX 9 FIELDS 60000[ # #]",
    ] {
        let mutation = expand(line, LEN);
        // The request and its entry are in memory too.
        let (estimate, copies) = (mutation.request_bytes(), 2 * mutation.size_hint() as u64);
        let (peak, has_succeeded) = apply(&store, &mutation, estimate);
        assert!(
            has_succeeded && peak + copies <= estimate,
            "{line}: {peak} and {copies} of {estimate}"
        );
    }
}

#[test]
fn every_command_that_changes_keys_is_measured() {
    let commands = WRITES.iter().flat_map(|line| line.split("; "));
    let names =
        commands.filter_map(|command| command.trim_start_matches(['[', ']']).split([' ', '[']).next());
    let measured = BTreeSet::from_iter(names);
    // A blocking command runs as the one that does not block.
    let missing = specs::<Statement>()
        .filter(|spec| spec.has(flag::WRITE) && !spec.has(flag::BLOCKING) && !spec.keys.is_empty())
        .map(|spec| spec.name)
        .filter(|name| !measured.contains(name));
    let restores = ["RESTORE", "RESTORE-ASKING", "XRESTORE"];
    // These change at most a few kilobytes, or have an execution budget.
    let exempt = ["PFDEBUG", "EVAL", "EVALSHA", "FCALL", "SPUBLISH"];
    assert_eq!(Vec::from_iter(missing), [&restores[..], &exempt].concat());
}
