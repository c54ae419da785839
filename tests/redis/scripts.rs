//! Scripts must get exactly the same replies from a node and from Redis, in both protocols, and leave the same value.
//!
//! `SCRIPT_SEEDS=1000` tries more random inputs.

use support::resp::{Connection, Reply};

use crate::compare::shown;
use crate::server::Version;
use crate::{DIFFERENCES_MAX, Pair, call, number};

const CASES: &str = include_str!("scripts/cases.txt");
const GENERATORS: &str = include_str!("scripts/generate.lua");

#[test]
fn scripts_behave_as_in_redis() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    for connection in [&mut pair.redis[1], &mut pair.raftline[1]] {
        call(connection, &["HELLO", "3"]);
    }
    let mut differences = Vec::new();
    for case in cases() {
        let (source, seeds) = if case.starts_with("generate(") {
            (format!("{GENERATORS}return {case}"), number("SCRIPT_SEEDS", 6))
        } else {
            (case.clone(), 2)
        };
        // Odd seeds use RESP3.
        differences.extend((0..seeds as usize).find_map(|seed| {
            let expected = evaluate(&mut pair.redis[seed % 2], &source, seed);
            let actual = evaluate(&mut pair.raftline[seed % 2], &source, seed);
            Some(format!(
                "{case} (seed {seed})\n{}",
                difference(&expected, &actual)?
            ))
        }));
    }
    differences.truncate(DIFFERENCES_MAX);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn cases() -> Vec<String> {
    let mut cases: Vec<String> = Vec::new();
    for line in CASES
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with("--"))
    {
        match cases.last_mut() {
            Some(case) if line.starts_with(' ') => case.extend(["\n", line]),
            _ => cases.push(line.into()),
        }
    }
    cases
}

/// The script's reply, and the value that it leaves in its key.
fn evaluate(connection: &mut Connection, source: &str, seed: usize) -> Reply {
    let reply = call(connection, &["EVAL", source, "1", "key", &seed.to_string()]);
    let value = call(connection, &["GET", "key"]);
    call(connection, &["DEL", "key"]);
    Reply::List(b'*', vec![reply, value])
}

/// Shows the first element that differs.
fn difference(expected: &Reply, actual: &Reply) -> Option<String> {
    match (expected, actual) {
        _ if expected == actual => None,
        (Reply::List(b'*', expected), Reply::List(b'*', actual)) if expected.len() == actual.len() => {
            expected
                .iter()
                .zip(actual)
                .find_map(|(expected, actual)| difference(expected, actual))
        }
        _ => Some(format!(
            "   redis:    {}\n   raftline: {}",
            shown(expected),
            shown(actual)
        )),
    }
}
