//! Compares `LCS` with Redis.

use crate::family::{Family, compare};
use crate::server::Version;

const COMMANDS: &str = "APPEND a|b text; APPEND a|b text; LCS key key _|LEN; RPUSH list x;
    LCS a b IDX _|WITHMATCHLEN|LEN|MINMATCHLEN; LCS a|none b MINMATCHLEN -1|2|5|x IDX _|WITHMATCHLEN";

#[test]
fn common_subsequences_are_those_of_redis() {
    compare(&Family {
        redis: Version::Redis7,
        conversations: 10,
        placeholders: &[
            ("key", "a|a|b|b|none|list"),
            (
                "text",
                "''|x|abab|ohmytext|mynewtext|the-quick-brown-fox-jumps-over-the-lazy-dog",
            ),
        ],
        conversation: |templates| (0..40).map(|_| templates.pick(COMMANDS)).collect(),
        normalize: |_, reply| reply,
    });
}
