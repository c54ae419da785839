//! Libraries must load, list and run exactly as in Redis, in both protocols, and each server must accept the other's
//! payloads.

use support::resp::{Connection, Reply};

use crate::compare::shown;
use crate::server::Version;
use crate::{Pair, call};

const LIBRARIES: &str = include_str!("scripts/libraries.txt");

/// Sent while a library with the function `f` is loaded.
const COMMANDS: &str = "FCALL f x, FCALL f -1, FCALL f 1, FCALL g 0, FUNCTION STATS, \
    FUNCTION LIST LIBRARYNAME L?[a-c], FUNCTION LIST LIBRARYNAME x, FUNCTION LIST LIBRARYNAME, \
    FUNCTION LIST WITHCODE WITHCODE, FUNCTION DELETE LIB, FUNCTION DELETE, \
    FUNCTION FLUSH x, FUNCTION FLUSH a b, FUNCTION KILL, FUNCTION DUMP x, FUNCTION LOAD, \
    FUNCTION LOAD x, FUNCTION LOAD x y, FUNCTION RESTORE x, FUNCTION RESTORE x y, FUNCTION RESTORE x y z, FUNCTION x, \
    FUNCTION DELETE lib, FUNCTION STATS";

#[test]
fn libraries_behave_as_in_redis() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    for protocol in ["2", "3"] {
        for connection in [&mut pair.redis[0], &mut pair.raftline[0]] {
            call(connection, &["HELLO", protocol]);
        }
        for line in LIBRARIES.lines().filter(|line| !line.starts_with("--")) {
            let code = match line.starts_with("#!") {
                true => format!("{line}\nredis.register_function('f', function() end)"),
                false => format!("#!lua name=lib\n{line}"),
            };
            compare(&mut pair, &["FUNCTION", "LOAD", "REPLACE", &code], line);
            for command in ["FUNCTION LIST WITHCODE", "FCALL f 1 k a", "FCALL_RO f 1 k a"] {
                compare(&mut pair, &command.split(' ').collect::<Vec<_>>(), line);
            }
        }
        for command in COMMANDS.split(", ") {
            compare(&mut pair, &command.split(' ').collect::<Vec<_>>(), command);
        }
    }
}

#[test]
fn payloads_are_interchangeable() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let load = |pair: &mut Pair, library: &str, function: &str| {
        // Redis compresses the padding.
        let padding = " ".repeat(20_000);
        let code =
            format!("redis.register_function('{function}', function() return '{library}' end){padding}");
        compare(
            pair,
            &["FUNCTION", "LOAD", &format!("#!lua name={library}\n{code}")],
            library,
        );
    };
    load(&mut pair, "a", "f");
    load(&mut pair, "b", "g");
    let [theirs, ours] = [&mut pair.redis[0], &mut pair.raftline[0]].map(|connection| {
        match call(connection, &["FUNCTION", "DUMP"]) {
            Reply::Bulk(_, payload) => payload,
            other => panic!("{}", shown(&other)),
        }
    });
    for policy in ["APPEND", "REPLACE", "FLUSH"] {
        for (library, function) in [("a", "h"), ("c", "f"), ("c", "h"), ("a", "g")] {
            compare(&mut pair, &["FUNCTION", "FLUSH"], policy);
            load(&mut pair, library, function);
            let restore = |connection: &mut Connection, payload: &[u8]| {
                call(
                    connection,
                    &[&b"FUNCTION"[..], b"RESTORE", payload, policy.as_bytes()],
                )
            };
            let case = format!("{policy} beside {library}.{function}");
            let (expected, actual) = (
                restore(&mut pair.redis[0], &ours),
                restore(&mut pair.raftline[0], &theirs),
            );
            assert_eq!(shown(&actual), shown(&expected), "{case}");
            for function in ["f", "g", "h"] {
                compare(&mut pair, &["FCALL", function, "0"], &case);
            }
        }
    }
}

fn compare(pair: &mut Pair, args: &[&str], case: &str) {
    let (expected, actual) = (call(&mut pair.redis[0], args), call(&mut pair.raftline[0], args));
    assert!(
        actual == expected,
        "{case}: {args:.200?}\n   redis:    {}\n   raftline: {}",
        shown(&expected),
        shown(&actual)
    );
}
