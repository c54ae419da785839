//! Compares the commands on bitmaps with Redis.

use crate::family::{Args, Family, Templates, compare};
use crate::server::Version;

/// The larger offsets lie around the edges of a rope's blocks.
const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "a|a|b|c"),
    (
        "offset",
        "0|1|7|8|13|63|64|100; 0|3|9|30|32760|32767|65530|65536|98300|140000|-1|x|4294967296",
    ),
    (
        "index",
        "0|1|2|5|9|17|-1|-2|-9|-99999|4095|4096|8192|65531|9223372036854775807|-9223372036854775808",
    ),
    (
        "field",
        "u1|u2|u7|u8|u31|u63|i1|i5|i8|i16|i63|i64 offset|offset|#0|#1|#1023; u8|i9|i64|i64|u64|i0 0|5",
    ),
    (
        "number",
        "0|1|-1|3|127|128|-129|255|4611686018427387904|-4611686018427387904",
    ),
    (
        "step",
        "GET field; SET|INCRBY field number; OVERFLOW WRAP|SAT|FAIL SET|INCRBY field number;
        OVERFLOW WRAP|SAT|FAIL INCRBY field 9223372036854775807|-9223372036854775808",
    ),
];

const COMMANDS: &str = "SETBIT key offset 0|1|1; SETBIT key offset 1|2; GETBIT key offset; BITFIELD key step;
    BITFIELD key step step _|step _|_|_|GET; BITFIELD_RO key _|step; BITCOUNT key _|_|0;
    BITCOUNT key index index _|BIT|BYTE|x; BITPOS key 0|1|2 _|index; BITPOS key 0|1 index index _|BIT|BYTE;
    BITOP AND|OR|XOR|NOT key key; BITOP and|OR|XOR|NOT|x key key key|none _|key; SET key ''|foobar|x;
    BITFIELD key SET i64 0 -1; GET|STRLEN|DEL|EXPIRETIME key; EXPIREAT key 4000000000; RPUSH c x";

fn conversation(templates: &mut Templates, commands: &str) -> Vec<Args> {
    let mut all: Vec<_> = (0..40).map(|_| templates.pick(commands)).collect();
    all.extend(["GET a", "GET b"].map(|read| templates.pick(read)));
    all
}

#[test]
fn bitmaps_behave_as_in_redis() {
    compare(&Family {
        redis: Version::Redis7,
        conversations: 60,
        placeholders: PLACEHOLDERS,
        conversation: |templates| conversation(templates, COMMANDS),
        normalize: |_, reply| reply,
    });
}

#[test]
fn the_newer_bitwise_operators_behave_as_in_redis_8() {
    const COMMANDS: &str = "SETBIT key 3|9|70|65536 1; SET key foobar|x|ymmv;
        BITOP DIFF|DIFF1|ANDOR|ONE key key|none _|key|key _|key; GET key";
    compare(&Family {
        redis: Version::Redis8,
        conversations: 10,
        placeholders: PLACEHOLDERS,
        conversation: |templates| conversation(templates, COMMANDS),
        normalize: |_, reply| reply,
    });
}
