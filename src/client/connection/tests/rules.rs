//! ACL lines as people write them for Redis.

use super::*;

/// The rules that redis_exporter asks for.
const EXPORTER: &str = "~* -@all +@connection +memory -readonly +strlen +config|get +xinfo +pfcount -quit +zcard +type \
    +xlen -readwrite -command +client -wait +scard +llen +hlen +get +eval +slowlog +cluster|info -hello -echo +info \
    +latency +scan -reset -auth -asking";

const IN_SCRIPT: &str = "EVAL_RO \"return redis.pcall(unpack(ARGV))\" 0";

async fn with_user(rules: &str) -> Fake {
    let fake = fake();
    let replies = fake
        .talk(format!("ACL SETUSER u on >pw {rules}\nACL USERS\n"))
        .await;
    assert!(replies.starts_with("+OK\r\n"), "{rules}: {replies}");
    fake
}

/// Sends each request, of two lists separated by semicolons, as a user with these rules.
async fn check(rules: &str, prefix: &str, allowed: &str, denied: &str) {
    let fake = with_user(rules).await;
    for (requests, is_denied) in [(allowed, false), (denied, true)] {
        for request in requests.split_terminator(';') {
            let replies = fake.talk(format!("AUTH u pw\n{prefix} {request}\n")).await;
            assert!(
                replies.starts_with("+OK\r\n") && !replies.contains("syntax"),
                "{replies}"
            );
            assert_eq!(
                replies.contains("no permissions"),
                is_denied,
                "{rules}: {request}: {replies}"
            );
        }
    }
}

#[tokio::test]
async fn rules_for_subcommands_and_connection_commands_are_enforced() {
    for (rules, allowed, denied) in [
        (
            EXPORTER,
            "CONFIG GET timeout;INFO;PING;CLIENT SETNAME x;CLIENT LIST;HELLO;QUIT;SELECT 1",
            "CONFIG SET timeout 0;READONLY;COMMAND COUNT;ECHO x",
        ),
        ("+client|list", "CLIENT LIST", "CLIENT ID;CLIENT KILL ID 99"),
        ("+@all -config|set", "CONFIG GET timeout", "CONFIG SET timeout 0"),
        ("-config|set +config", "CONFIG SET timeout 0", ""),
        (
            "+@all -client +client|setname",
            "CLIENT SETNAME x",
            "CLIENT ID;CLIENT LIST",
        ),
        ("+@all -acl", "CLIENT LIST", "ACL LIST;ACL WHOAMI"),
        (
            "~* &* +@all -replicaof -sync -psync -config|rewrite",
            "ACL LOG",
            "",
        ),
        ("~* &* +@all -config|set", "ACL LIST", "ACL LOG"),
        ("~* +@read +@write", "GET k", "SELECT 1;PING;INFO;MULTI"),
        ("+@all -@connection", "HELLO;INFO", "SELECT 1;PING;CLIENT LIST"),
        ("-@connection +ping", "PING", "ECHO x"),
        ("+cluster -cluster|nodes", "CLUSTER KEYSLOT k", "CLUSTER NODES"),
        ("-function|list", "", "FUNCTION LIST"),
        ("+module|list", "MODULE LIST", ""),
        (
            "~* +@all -lease|grant -exec",
            "ONCE t INCR k",
            "ONCE t LEASE GRANT 1000;ONCE t EXEC",
        ),
        ("~* +@all -once", "INCR k", "ONCE t INCR k"),
    ] {
        check(rules, "", allowed, denied).await;
    }
}

#[tokio::test]
async fn a_pattern_may_start_like_a_partial_one() {
    check("+@all ~%R~k", "", "SET %R~k v", "GET k").await;
}

#[tokio::test]
async fn scripts_obey_the_same_rules() {
    check(
        "%R~r* %W~w* +@all -select -time -xinfo|groups -memory|usage",
        IN_SCRIPT,
        "GET r;SET w v;PING;XINFO STREAM r;SCAN 0 MATCH r*",
        "GET w;SET r v;SELECT 1;TIME;XINFO GROUPS r;MEMORY USAGE r;SCAN 0 MATCH w*",
    )
    .await;
    let fake = with_user("+@all -select -client|id").await;
    let ask = "EVAL_RO \"return redis.acl_check_cmd(unpack(ARGV)) and 1 or 0\" 0";
    let requests = format!("AUTH u pw\n{ask} SELECT 1\n{ask} CLIENT ID\n{ask} CLIENT INFO\n");
    assert_eq!(fake.talk(requests).await, "+OK\r\n:0\r\n:0\r\n:1\r\n");
}

#[tokio::test]
async fn a_key_pattern_can_allow_only_reads_or_only_writes() {
    check(
        "+@all %R~r* %W~w* %R~b* %W~b* db=0",
        "",
        "GET r;SET w v;INCR b;EXISTS r w;WATCH r w;COPY r w;DEL w;LPUSH wl x;SORT r STORE w;ONCE t SET w v;\
         BITFIELD r GET u8 0;PREFIX r;KEYS r*;OBJECT ENCODING w;EVAL_RO x 1 r;DELPREFIX b",
        "GET w;SET r v;GET x;INCR r;INCR w;SET w v GET;COPY w r;COPY r w DB 1;DEL r;LPOP w;BLPOP w 1;SORT r STORE r;\
         ONCE t SET r v;BITFIELD r SET u8 0 1;PREFIX w;KEYS w*;FEED PREFIX w;DELPREFIX r;EVAL x 1 r;\
         GEORADIUS r 0 0 1 m STORE w STORE r",
    )
    .await;
    check(
        "+@all &* %R~*",
        "",
        "DBSIZE;SORT_RO k BY w*",
        "FLUSHDB;ACL LOG;SORT k BY w* STORE d",
    )
    .await;
    let fake = with_user("%R~r* %w~w* ~b* +config|get -sync").await;
    let list = fake.talk("ACL LIST\n").await;
    assert!(
        list.contains("user u on %R~r* %W~w* ~b* -@all +config|get -sync"),
        "{list}"
    );
}
