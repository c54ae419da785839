//! Compares conditional writes, which Redis 7.4 lacks, with Redis 8.

use crate::family::{Family, compare};
use crate::server::Version;

const COMMANDS: &str = "SET key value comparison _|GET _|expiry; SET key value _|GET _|expiry comparison;
    SET key value _|NX|XX IFNE value _|comparison; SET key value; RPUSH key x; DEL|GET|EXPIRETIME|DIGEST key;
    DELEX key _|comparison|comparison|IFEQ; DELEX key IFDEQ|IFDNE short; MSETEX 1|1|0|x|9 key value _|NX|XX _|expiry;
    MSETEX 2 key value key value _|expiry _|NX|XX _|expiry|NX";

#[test]
fn conditional_writes_behave_as_in_redis_8() {
    compare(&Family {
        redis: Version::Redis8,
        conversations: 40,
        placeholders: &[
            ("key", "a|b"),
            ("value", "1|x|''"),
            // These are the digests of `1` and `x`.
            (
                "comparison",
                "IFEQ|IFNE value; IFDEQ|IFDNE 65cd25028f98f158|EAF06C6480B2CD11",
            ),
            ("expiry", "KEEPTTL; EXAT 4000000000|4000000001"),
        ],
        conversation: |templates| (0..30).map(|_| templates.pick(COMMANDS)).collect(),
        normalize: |_, reply| reply,
    });
}
