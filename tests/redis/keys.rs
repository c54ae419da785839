//! Compares repeated expiry options, extreme expiry times, and watches on absent keys with Redis.

use crate::family::{Family, compare};
use crate::server::Version;

#[test]
fn expiry_options_and_limits_behave_as_in_redis() {
    const COMMANDS: &str = "SET a 1 option option _|option|NX|GET; GETEX a option option _|option; SET a 1;
        EXPIREAT|PEXPIREAT a time|extreme _|GT|LT; EXPIRE|PEXPIRE a extreme; PSETEX a extreme 1";
    compare(&Family {
        redis: Version::Redis7,
        conversations: 20,
        placeholders: &[
            (
                "option",
                "KEEPTTL; PERSIST; EXAT time; PXAT time|extreme; PXAT time|x|0; EX|PX extreme|x",
            ),
            ("time", "4000000000000|4000000000001"),
            (
                "extreme",
                "9223372036854775807|9223372036854775000|-9223372036854775808|-9223372036854775",
            ),
        ],
        conversation: |templates| {
            let rounds = (0..20).flat_map(|_| ["SETNX a 1", COMMANDS, "PEXPIRETIME a"]);
            rounds.map(|choices| templates.pick(choices)).collect()
        },
        normalize: |_, reply| reply,
    });
}

#[test]
fn watches_on_absent_keys_behave_as_in_redis() {
    const STEPS: &str =
        "WATCH key; WATCH key; SET key 1; RPUSH key x; LPOP key; DEL a b; DEL a b; FLUSHDB; SELECT 0|1";
    compare(&Family {
        redis: Version::Redis7,
        conversations: 40,
        placeholders: &[("key", "a|b")],
        conversation: |templates| {
            let rounds = (0..3).flat_map(|_| [STEPS; 5].into_iter().chain(["MULTI", "INCR n", "EXEC"]));
            rounds.map(|choices| templates.pick(choices)).collect()
        },
        normalize: |_, reply| reply,
    });
}
