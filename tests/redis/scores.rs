//! Compares the text of doubles, and the order in which small collections are scanned, with Redis.

use raftline::unstable::base::rng::Rng;

use crate::family::{Args, Family, Templates, compare};
use crate::server::Version;

/// `@` is a random double.
const COMMANDS: &str =
    "ZADD z @ name @ name; ZINCRBY z @ name; ZSCORE z name; ZPOPMIN z; ZRANGE z 0 -1 WITHSCORES;
    ZRANK|ZREVRANK z|h name WITHSCORE|WITHSCORE|x _|_|_|x; ZSCAN z 0;
    HSET h name 1; HSCAN h 0 _|NOVALUES _|pattern _|NOVALUES; SADD s 3|-1|20|100; SSCAN s 0;
    EVAL return(redis.call('ECHO',tonumber(ARGV[1]))) 0 @; EVAL return({double=tonumber(ARGV[1])}) 0 @;
    EVAL return(redis.call('ZINCRBY','z',ARGV[1],'a')) 0 @;
    EVAL redis.setresp(3)return(redis.call('ZINCRBY','z',ARGV[1],'a')) 0 @";

/// Any positive bit pattern, or a decimal with few or many digits.
fn double(rng: &mut Rng) -> String {
    if rng.one_in(4) {
        return format!("{:e}", f64::from_bits(rng.below(f64::INFINITY.to_bits())));
    }
    let (sign, digits) = (
        if rng.one_in(4) { "-" } else { "" },
        rng.next_u64() >> rng.below(64),
    );
    format!("{sign}{}e{}", digits.max(1), rng.below(40) as i64 - 25)
}

fn command(templates: &mut Templates) -> Args {
    let mut args = templates.pick(COMMANDS);
    for arg in args.iter_mut().filter(|arg| *arg == b"@") {
        *arg = double(&mut templates.rng).into();
    }
    args
}

#[test]
fn doubles_and_small_scans_are_as_in_redis() {
    compare(&Family {
        redis: Version::Redis7,
        conversations: 30,
        placeholders: &[("name", "a|b|c|ab"), ("pattern", "MATCH a*")],
        conversation: |templates| (0..50).map(|_| command(templates)).collect(),
        normalize: |_, reply| reply,
    });
}
