//! Compares conditional writes, which Redis 7.4 lacks, with Redis 8.

use crate::family::{Family, compare};
use crate::server::Version;

const COMMANDS: &str =
    "SET key value IFEQ value _|GET _|expiry; SET key value; RPUSH key x; DEL|GET|EXPIRETIME key";

#[test]
fn conditional_writes_behave_as_in_redis_8() {
    compare(&Family {
        redis: Version::Redis8,
        conversations: 20,
        placeholders: &[
            ("key", "a|b"),
            ("value", "1|x|''"),
            ("expiry", "KEEPTTL; EXAT 4000000000|4000000001"),
        ],
        conversation: |templates| (0..30).map(|_| templates.pick(COMMANDS)).collect(),
        normalize: |_, reply| reply,
    });
}
