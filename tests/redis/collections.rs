//! Compares the commands on hashes, sorted sets, lists and sets with Redis, in RESP2 and RESP3.

use std::collections::{BTreeMap, BTreeSet};

use support::collection_commands::{Generator, Words};
use support::resp::Reply;

use crate::compare::shown;
use crate::generate::Request;
use crate::server::Version;
use crate::{Pair, call, number};

fn strings(reply: &Reply) -> Vec<Vec<u8>> {
    match reply {
        Reply::Bulk(_, bytes) => vec![bytes.clone()],
        Reply::List(_, items) => items.iter().flat_map(strings).collect(),
        _ => vec![],
    }
}

fn is_error(reply: &Reply, start: &str) -> bool {
    matches!(reply, Reply::Line(b'-', text) if text.starts_with(start.as_bytes()))
}

/// Removes what is random, unordered, or documented to differ.
fn normalize(name: &str, reply: Reply) -> Reply {
    match reply {
        _ if is_error(&reply, "ERR syntax error:") => Reply::Line(b'-', "ERR syntax error".into()),
        Reply::Bulk(kind, _) | Reply::Line(kind @ b',', _) if name.contains("RAND") || name == "SPOP" => {
            Reply::Bulk(kind, vec![])
        }
        // Only for a large sorted set, Redis's ZSCAN still prints 17 digits.
        Reply::Bulk(kind, text) if name == "ZSCAN" => {
            let score = String::from_utf8_lossy(&text).parse::<f64>();
            Reply::Bulk(kind, score.map_or(text, |score| (score + 0.0).to_string().into()))
        }
        Reply::Bulk(kind, text) if text == b"-0" => Reply::Bulk(kind, "0".into()),
        Reply::Line(kind, text) if text == b"-0" => Reply::Line(kind, "0".into()),
        Reply::List(kind, items) => {
            let items: Vec<_> = items.into_iter().map(|item| normalize(name, item)).collect();
            let group = match name {
                "HGETALL" | "HSCAN" | "ZSCAN" => 2,
                "HKEYS" | "HVALS" | "SSCAN" | "SMEMBERS" | "SUNION" | "SINTER" | "SDIFF" => 1,
                _ => usize::MAX,
            };
            let mut groups: Vec<_> = items.chunks(group).collect();
            groups.sort_by_cached_key(|group| group.first().map(shown));
            Reply::List(kind, groups.concat())
        }
        reply => reply,
    }
}

/// Whether Redis replied from the key, which is absent or has another type, without noticing an invalid argument.
fn redis_checked_the_key_first(name: &str, theirs: &Reply, ours: &Reply) -> bool {
    let absent = match name {
        "LINDEX" => matches!(theirs, Reply::Null(_)),
        "LSET" => is_error(theirs, "ERR no such key"),
        _ => name.ends_with("SCAN") && strings(theirs) == [b"0"],
    };
    is_error(ours, "ERR") && (absent || is_error(theirs, "WRONGTYPE"))
}

impl Pair {
    fn difference(&mut self, words: &Words) -> Option<String> {
        let name = words[0].as_str();
        let replies = self.both(words);
        if name == "SPOP" {
            // Makes Redis lose the members that we picked. They must all be in its set.
            for (command, reply) in ["SADD", "SREM"].into_iter().zip(&replies) {
                for member in strings(reply) {
                    let changed = call(
                        &mut self.redis[0],
                        &[command.as_bytes(), words[1].as_bytes(), &member],
                    );
                    assert_eq!(shown(&changed), ":1", "{words:?}");
                }
            }
        }
        let [theirs, ours] = replies.map(|reply| normalize(name, reply));
        (theirs != ours && !redis_checked_the_key_first(name, &theirs, &ours)).then(|| {
            format!(
                "{:.200}\n  redis:    {:.300}\n  raftline: {:.300}",
                format!("{words:?}"),
                shown(&theirs),
                shown(&ours)
            )
        })
    }
}

/// Whether a malformed command has an undefined result, overflows in Redis, or meets a documented limit.
fn is_excluded(words: &Words) -> bool {
    let has_other_cursor = words[0].ends_with("SCAN") && words.get(2).is_some_and(|cursor| cursor != "0");
    let mixes_scores = words[0] == "ZADD" && words.iter().any(|word| word == "lex");
    let may_overflow = [
        "SETRANGE",
        "INCRBYFLOAT",
        "HINCRBYFLOAT",
        "LREM",
        "LPOS",
        "SORT",
        "SORT_RO",
    ]
    .contains(&words[0].as_str())
        && words.iter().any(|word| word.contains("922") || word == "1e9999");
    let has_empty_key = words.get(1).is_some_and(String::is_empty);
    let stores_huge_float = words[0].contains("SET") && words.iter().any(|word| word == "1e9999");
    has_empty_key || stores_huge_float || has_other_cursor || mixes_scores || may_overflow
}

#[test]
fn collections_behave_as_in_redis() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let (first, mut differences) = (number("SEED", 0), BTreeMap::new());
    for seed in first..first + number("CONVERSATIONS", 200) {
        pair.both(&["FLUSHALL"]);
        pair.both(&["HELLO", if seed % 2 == 0 { "2" } else { "3" }]);
        let mut generator = Generator::new(seed);
        let mut commands = generator.populate();
        for _ in 0..15 {
            commands.extend([(); 4].map(|()| generator.command()));
            commands.extend(Some(generator.malformed()).filter(|words| !is_excluded(words)));
        }
        for read in [
            "HGETALL h#",
            "ZRANGE z# 0 -1 WITHSCORES",
            "LRANGE l# 0 -1",
            "SMEMBERS s#",
        ] {
            commands.extend(["1", "2"].map(|n| read.replace('#', n).split(' ').map(String::from).collect()));
        }
        // The states may differ after the first difference.
        differences.extend(commands.iter().find_map(|words| {
            Some((
                words[0].clone(),
                format!("SEED={seed} {}\n", pair.difference(words)?),
            ))
        }));
    }
    assert!(
        differences.is_empty(),
        "{}",
        differences.into_values().collect::<String>()
    );
}

/// The commands on the TTLs of hash fields are a family of their own.
fn is_field_expiry(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name);
    ["expire", "ttl", "persist"]
        .iter()
        .any(|part| name.contains(part))
}

#[test]
fn the_families_are_complete_and_name_the_same_keys() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let covered: BTreeSet<_> = Generator::names()
        .map(|name| name.to_lowercase().into_bytes())
        .collect();
    for category in ["hash", "sortedset", "list", "set", "pubsub"] {
        let [theirs, ours] = pair.both(&["ACL", "CAT", category]).map(|reply| strings(&reply));
        // Redis also lists subcommands, such as `pubsub|numpat`.
        for name in theirs.iter().filter(|name| !name.contains(&b'|')) {
            let has_own_tests = category == "pubsub" || name.starts_with(b"b") || is_field_expiry(name);
            assert!(
                ours.contains(name) && (has_own_tests || covered.contains(name)),
                "{}",
                name.escape_ascii()
            );
        }
    }
    for command in [
        "ZUNIONSTORE d 2 a b WEIGHTS 1 2",
        "LMPOP 2 a b LEFT",
        "SORT a STORE d",
        "SMOVE a b m",
    ] {
        let words: Vec<_> = ["COMMAND", "GETKEYS"]
            .into_iter()
            .chain(command.split(' '))
            .collect();
        let [theirs, ours] = pair.both(&words);
        assert_eq!(theirs, ours, "{command}");
    }
}

#[test]
fn large_replies_keep_their_order_in_a_pipeline() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let elements: String = (0..3000).map(|n| format!(" {n}")).collect();
    let pipeline = format!("RPUSH l{elements}\nLRANGE l 0 -1\nLPOP l 5\nSORT l DESC\nLLEN l\nDEL l");
    let request = |line: &str| {
        Request {
            words: line.split(' ').map(Vec::from).collect(),
            is_line: false,
        }
        .bytes()
    };
    let bytes: Vec<u8> = pipeline.lines().flat_map(request).collect();
    let [theirs, ours] = [&mut pair.redis[0], &mut pair.raftline[0]].map(|connection| {
        connection.send(&bytes).unwrap();
        pipeline
            .lines()
            .map(|_| connection.receive().unwrap())
            .collect::<Vec<_>>()
    });
    assert!(theirs == ours);
}
