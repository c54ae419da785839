//! Compares the commands on HyperLogLogs with Redis, and exchanges their strings with it.

use support::resp::Reply;

use crate::Pair;
use crate::family::{Args, Family, Templates, compare};
use crate::server::Version;

const COMMANDS: &str = "PFADD key; PFADD key; PFADD key; PFCOUNT key _|key|other; PFMERGE key _|key _|key|other;
    PFDEBUG ENCODING|TODENSE key|other; DEL|EXPIRETIME key; EXPIREAT key 4000000000; SET other x|HYLL; PFADD other;
    DEL other";

fn random_elements(templates: &mut Templates, count: u64) -> Args {
    let element = |_| {
        let number = templates.rng.below(20_000);
        number.to_string().repeat(number as usize % 5).into_bytes()
    };
    (0..count).map(element).collect()
}

#[test]
fn hyperloglogs_behave_as_in_redis() {
    compare(&Family {
        redis: Version::Redis7,
        conversations: 20,
        placeholders: &[("key", "a|b|c")],
        conversation: |templates| {
            let command = |_| {
                let mut args = templates.pick(COMMANDS);
                if args[0] == b"PFADD" {
                    // No sum of these is near the length at which a string becomes dense.
                    let count = [0, 1, 1, 3, 50, 4000][templates.rng.below(6) as usize];
                    args.extend(random_elements(templates, count));
                }
                args
            };
            (0..30).map(command).collect()
        },
        normalize: |_, reply| reply,
    });
}

#[test]
fn each_server_can_count_on_from_the_string_of_the_other() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let add = |pair: &mut Pair, key: &str, elements: std::ops::Range<u32>| {
        let args = ["PFADD".to_owned(), key.into()]
            .into_iter()
            .chain(elements.map(|n| n.to_string()));
        pair.both(&args.collect::<Vec<_>>());
    };
    for count in [0, 10, 1500, 1700, 20_000] {
        pair.both(&["FLUSHALL"]);
        add(&mut pair, "own", 0..count);
        // Redis now caches its estimate in the string.
        pair.both(&["PFCOUNT", "own"]);
        let strings = pair.both(&["GET", "own"]);
        add(&mut pair, "own", 100_000..100_100);
        let [expected, _] = pair.both(&["PFCOUNT", "own"]);
        for string in strings {
            let Reply::Bulk(_, string) = string else {
                panic!("{string:?}")
            };
            pair.both(&[b"SET".as_slice(), b"copy", &string]);
            let [theirs, ours] = pair.both(&["PFCOUNT", "copy"]);
            assert_eq!(theirs, ours, "{count}");
            add(&mut pair, "copy", 100_000..100_100);
            assert_eq!(
                pair.both(&["PFCOUNT", "copy"]),
                [expected.clone(), expected.clone()],
                "{count}"
            );
        }
    }
}
