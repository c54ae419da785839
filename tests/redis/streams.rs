//! Compares the commands on streams with Redis.

use support::resp::Reply;

use crate::family::{Args, Family, Templates, compare};
use crate::server::Version;

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "s|s|s|s|s|t|t|absent|text"),
    ("group", "g|g|g|h|h|''"),
    ("consumer", "a|b|c"),
    ("id", "0|1|2|3|3-1|4|5|5-0|6|7|8|9|12|99|100|101|150|201|230|300"),
    ("bound", "id|id|(3|(5-0|(100|-|+"),
    ("range", "- +; bound +; - bound; bound bound"),
    ("count", "_; COUNT 0|1|2|3|120|-1"),
    ("fields", "f 1; f ''; f 2 g 3; g 4 g 5"),
    (
        "trim",
        "MAXLEN _|= 0|3|8|110|205; MINID _|= id; MAXLEN ~ 0|5|110|130 limit; MINID ~ id limit",
    ),
    ("limit", "_; _; LIMIT 0|5|100|200"),
    (
        "claim",
        "_; FORCE|JUSTID; RETRYCOUNT 0|7|-1; IDLE 9000000|-5; TIME 5|-5; LASTID id",
    ),
    ("idle", "0|0|-1|5000000"),
    ("policy", "_|KEEPREF|DELREF|ACKED|ACKED"),
    ("ids", "IDS 1 id; IDS 3 id id id"),
    (
        "junk",
        "''|x|-|+|$|>|~|=|(|(-|0|0-0|-1|1-|1-*|1-2-*|1.5|18446744073709551616|(0-0|\
              (18446744073709551615-18446744073709551615|COUNT|LIMIT|MINID|IDLE|NOACK|GROUP|STREAMS|MKSTREAM",
    ),
];

const CHANGES: &str = "XADD key _|NOMKSTREAM id|3-*|9-*|300-* fields; XADD key trim 300-* fields; XDEL key id _|id;
    XREADGROUP GROUP group consumer count _|_|NOACK STREAMS s >; XREADGROUP GROUP group consumer COUNT 2 STREAMS key >;
    XACK key group id id; XGROUP CREATE key group id|$ _|MKSTREAM; XPENDING key group; XRANGE key - +";

const REDIS_7: &str = "XTRIM key trim; XLEN|TYPE key; XRANGE|XREVRANGE key range count; XREVRANGE key + - count;
    XREAD count STREAMS key id|$|+; XREAD count STREAMS key key id|$ id|+; XREAD BLOCK 1 STREAMS key id|$;
    XREADGROUP GROUP group consumer count STREAMS key key id|> id|>; XREADGROUP GROUP g a BLOCK 1 STREAMS key 0|>;
    XGROUP SETID key group id|$|-; XGROUP SETID key group id ENTRIESREAD 0|3|-1; XGROUP DESTROY key h;
    XGROUP CREATECONSUMER|DELCONSUMER key group consumer; XSETID key id|400;
    XSETID key 400 ENTRIESADDED 2|500 MAXDELETEDID id; XPENDING key group range 0|2|300 _|consumer;
    XPENDING key group IDLE idle - + 9; XCLAIM key group consumer idle id id claim claim;
    XAUTOCLAIM key group consumer idle bound _|JUSTID; XAUTOCLAIM key group consumer idle - COUNT 1|2;
    XINFO STREAM key _|FULL; XINFO STREAM key FULL count; XINFO GROUPS key; XINFO GROUPS s; XINFO CONSUMERS key group;
    COPY s t REPLACE";

const REDIS_8: &str = "XDELEX key policy ids; XACKDEL key group policy ids; XACKDEL s g|h ids policy;
    XTRIM key trim policy; XADD key policy trim 300-* fields";

/// Their keys and groups exist, because Redis checks those before some arguments.
const MALFORMED: &str = "XADD s junk junk f; XADD s MAXLEN junk junk 1 f v; XADD s LIMIT junk 1 f v; XTRIM s junk junk;
    XTRIM s MINID|MAXLEN junk _|junk _|1; XRANGE|XREVRANGE s junk junk; XRANGE s - + junk junk; XDEL s junk;
    XACK s g junk; XREAD junk junk STREAMS s 0; XREAD STREAMS s junk _|junk; XREAD BLOCK x|-1 STREAMS s 0;
    XREADGROUP GROUP g a _|junk STREAMS s junk; XREADGROUP COUNT 1 NOACK NOACK STREAMS s >; XGROUP junk s;
    XGROUP CREATE|SETID s g junk _|junk; XGROUP SETID s g 1 ENTRIESREAD x|-2; XGROUP DESTROY|CREATE s;
    XSETID s junk; XSETID s 400 ENTRIESADDED|MAXDELETEDID junk|401; XPENDING s g junk junk junk _|junk;
    XPENDING s g junk; XCLAIM s g a junk 1; XCLAIM s g a 0 1 junk|LASTID|RETRYCOUNT _|junk; XAUTOCLAIM s g a junk junk;
    XAUTOCLAIM s g a 0 0 junk _|junk; XINFO junk s; XINFO STREAM s junk _|junk; XINFO GROUPS|CONSUMERS s g _|g";

/// Creates a short stream, or one of three nodes, and two groups.
fn conversation(templates: &mut Templates, commands: &[&str]) -> Vec<Args> {
    let len = if templates.rng.one_in(4) { 230 } else { 6 };
    let entries = (1..=len).map(|id| format!("XADD s {id} f {id}"));
    let others = ["XGROUP CREATE s g 0", "XGROUP CREATE s h 0|2|$", "SET text v"].map(String::from);
    let commands = commands
        .iter()
        .cycle()
        .take(80)
        .map(|&commands| commands.to_owned());
    let lines = entries.chain(others).chain(commands);
    lines.map(|line| templates.pick(&line)).collect()
}

/// Hides times, and the numbers of nodes: Redis has inner nodes, and can keep an empty one.
fn normalize(reply: Reply) -> Reply {
    let Reply::List(kind, items) = reply else {
        return reply;
    };
    let mut items: Vec<_> = items.into_iter().map(normalize).collect();
    let is_delivery = matches!(
        &items[..],
        [Reply::Bulk(..), .., Reply::Line(b':', _), Reply::Line(b':', _)]
    ) && items.len() <= 4;
    for at in 1..items.len() {
        let varies = [
            "idle",
            "inactive",
            "seen-time",
            "active-time",
            "radix-tree-keys",
            "radix-tree-nodes",
        ];
        let is_named =
            matches!(&items[at - 1], Reply::Bulk(_, name) if varies.iter().any(|x| x.as_bytes() == name));
        let is_time = is_named || is_delivery && at == items.len() - 2;
        if is_time && items[at] != Reply::Line(b':', "-1".into()) {
            items[at] = Reply::Line(b':', "0".into());
        }
    }
    Reply::List(kind, items)
}

fn family(redis: Version, conversations: u64, conversation: fn(&mut Templates) -> Vec<Args>) -> Family {
    Family {
        redis,
        conversations,
        placeholders: PLACEHOLDERS,
        conversation,
        normalize: |_, reply| normalize(reply),
    }
}

#[test]
fn streams_behave_as_in_redis() {
    compare(&family(Version::Redis7, 30, |templates| {
        conversation(templates, &[CHANGES, REDIS_7, REDIS_7])
    }));
}

#[test]
fn malformed_commands_on_streams_fail_as_in_redis() {
    compare(&family(Version::Redis7, 10, |templates| {
        conversation(templates, &[MALFORMED])
    }));
}

#[test]
fn references_to_deleted_entries_behave_as_in_redis_8() {
    compare(&family(Version::Redis8, 16, |templates| {
        conversation(templates, &[CHANGES, CHANGES, REDIS_8])
    }));
}
