//! Compares the expiry of hash fields with Redis 7.4, and `HSETEX`, `HGETEX` and `HGETDEL` with Redis 8.

use support::resp::Reply;

use crate::family::{Args, Family, Templates, compare};
use crate::server::Version;

/// No `HGETALL`: Redis orders a small hash by expiry.
const COMMON: &str = "HSET key a 1 b 2 c 3; HSET|HSETNX|HINCRBY|HINCRBYFLOAT key field 1; HDEL|HGET key field; \
    HLEN|EXISTS key; COPY key key REPLACE; RENAME h g; HEXPIREAT key time _|NX|XX|GT|LT fields; \
    HPEXPIREAT key 4000000000001|4000000001000 fields; HPERSIST|HEXPIRETIME|HPEXPIRETIME key fields";

/// Invalid arguments go to `other`, which is never a string: Redis would report the type first.
const REDIS_7: &str = "common; common; common; HEXPIRE|HPEXPIRE key 0 _|NX|XX|GT|LT fields; HTTL|HPTTL none fields; \
    HEXPIRE|HPEXPIRE|HEXPIREAT|HPEXPIREAT other -1|x|70368744177664 fields; \
    HEXPIREAT other 4000000000 _|NX malformed; HTTL|HPERSIST other malformed";

const REDIS_8: &str = "common; HSETEX key _|FNX|FXX _|KEEPTTL|expiry pairs; HSETEX other pairs expiry|option; \
    HGETEX key _|PERSIST|expiry fields; HGETEX other fields expiry|option; HGETDEL key fields; \
    HSETEX other option option pairs; HGETEX other option option fields; \
    HSETEX|HGETEX|HGETDEL other malformed";

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("common", COMMON),
    ("key", "h|h|h|h|g|g|string"),
    ("field", "a|b|c|''"),
    ("fields", "FIELDS 1 field; FIELDS 2 field field; FIELDS 3 a b c"),
    ("pairs", "FIELDS 1 field 5; FIELDS 2 field 6 field x"),
    ("malformed", "FIELDS|FIELD 0|x|-1|9 a b; FIELDS 1 a b c"),
    ("time", "1|4000000000|4000000001|4000000002"),
    ("expiry", "EXAT time; PXAT 4000000000001; EX|PX 0"),
    ("option", "FNX|FXX|KEEPTTL|PERSIST|expiry; EX -1|x|70368744178"),
];

fn conversation(templates: &mut Templates, commands: &str) -> Vec<Args> {
    let rounds = (0..20).flat_map(|_| [commands, "HPEXPIRETIME h FIELDS 3 a b c"]);
    let all = ["SET string 1"].into_iter().chain(rounds);
    all.map(|commands| templates.pick(commands)).collect()
}

fn unchanged(_: &Args, reply: Reply) -> Reply {
    reply
}

#[test]
fn fields_expire_as_in_redis_7() {
    compare(&Family {
        redis: Version::Redis7,
        conversations: 40,
        placeholders: PLACEHOLDERS,
        conversation: |templates| conversation(templates, REDIS_7),
        normalize: unchanged,
    });
}

#[test]
fn fields_are_set_and_read_with_an_expiry_as_in_redis_8() {
    compare(&Family {
        redis: Version::Redis8,
        conversations: 40,
        placeholders: PLACEHOLDERS,
        conversation: |templates| conversation(templates, REDIS_8),
        normalize: unchanged,
    });
}
