//! Tests of the engine with a fake host. `tests/redis` compares its libraries with Redis's.

mod functions;
mod isolation;
mod libraries;
mod limits;

use bytes::Bytes;

use super::*;
use crate::kv::{Argv, Reply};

const SMALL: Budget = Budget {
    steps: 1_000_000,
    memory_bytes: 4 << 20,
    buffer_bytes: 4 << 20,
    reply_bytes: 64 << 10,
    check_interval: 8,
};

/// Replies to a command with its arguments, except for `fail` and `abort`.
#[derive(Default)]
struct Echo {
    calls: usize,
    polls: usize,
    /// Interrupts only once, so the engine has to remember it.
    interrupt_at: Option<usize>,
}

impl Host for Echo {
    fn call(&mut self, args: Argv) -> Result<Reply, Error> {
        self.calls += 1;
        match args.get(0).unwrap() {
            b"fail" => Ok(Reply::Error(Error::custom("WRONGTYPE no"))),
            b"abort" => Err(Error::custom("ERR aborted by the host")),
            _ => Ok(Reply::List(args.iter().map(Reply::Value).collect())),
        }
    }

    fn is_permitted(&mut self, args: Argv) -> Option<bool> {
        Some(args.get(0)? == b"get")
    }

    fn interrupt(&mut self) -> Option<Error> {
        self.polls += 1;
        (Some(self.polls) == self.interrupt_at).then(|| Error::custom("ERR interrupted"))
    }
}

fn invocation(source: &str) -> Invocation<'_> {
    static KEYS: [Bytes; 1] = [Bytes::from_static(b"key")];
    static ARGS: [Bytes; 1] = [Bytes::from_static(b"\0\xff")];
    let source = source.as_bytes();
    Invocation {
        sha: Sha::of(source),
        source,
        callee: None,
        keys: &KEYS,
        args: &ARGS,
        seed: 1,
        budget: SMALL,
    }
}

fn eval(source: &str) -> Outcome {
    run(invocation(source), &mut Echo::default())
}

#[track_caller]
fn assert_true(source: &str) {
    assert_eq!(eval(source), Outcome::Returned(Reply::Integer(1)), "{source}");
}

#[test]
fn commands_reach_the_host() {
    let args = [&b"set"[..], b"key", b"\0\xff", b"1.5"].map(|arg| Reply::Value(arg.into()));
    assert_eq!(
        eval("return redis.call('set', KEYS[1], ARGV[1], 1.5)"),
        Outcome::Returned(Reply::List(args.into()))
    );
    assert_true("return redis.acl_check_cmd('get') and not redis.acl_check_cmd('set')");
    assert_true("return redis.pcall('fail').err == 'WRONGTYPE no'");
}

#[test]
fn errors_name_the_script_and_line() {
    for (source, message) in [
        ("\nreturn redis.call('fail')", "WRONGTYPE no"),
        ("#!lua\nerror('x')", "ERR user_script:2: x"),
        ("\nerror({})", "ERR unknown error"),
        (
            "\nfor _ in pairs(1) do end",
            "ERR user_script:2: bad argument #1 to 'pairs' (table expected, got number)",
        ),
    ] {
        let line = format!(
            "{message} script: {}, on @user_script:2.",
            Sha::of(source.as_bytes())
        );
        assert_eq!(eval(source), Outcome::Failed(Reply::Error(Error::custom(line))));
    }
}

#[test]
fn invalid_source_is_rejected() {
    for source in [
        "return +",
        "#!lua",
        "#!js\n",
        "#!lua flags=x\n",
        "\x1bLuaQ",
        &"(".repeat(1000),
    ] {
        let error = check(
            Sha::of(source.as_bytes()),
            source.as_bytes(),
            &mut Echo::default(),
        )
        .unwrap_err();
        assert_eq!(eval(source), Outcome::Rejected(error));
    }
}

#[test]
fn the_seed_determines_random_numbers() {
    let draw = |seed| {
        run(
            Invocation {
                seed,
                ..invocation("return math.random(1e9)")
            },
            &mut Echo::default(),
        )
    };
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1), draw(2));
}

#[test]
#[ignore = "slow"]
fn the_cache_is_bounded() {
    let padding = "x".repeat(40_000);
    super::limit_code(8 << 20);
    for number in 0..600 {
        assert_true(&format!(
            "local _ = '{padding}{number}' return gcinfo() < 7 * 1024"
        ));
    }
    assert_true("collectgarbage() return gcinfo() < 5 * 1024");
}

#[test]
fn another_thread_needs_no_source_and_reports_the_same_line() {
    let source = "\n\nerror('shared')";
    let without_source = || {
        let invocation = Invocation {
            source: b"",
            ..invocation(source)
        };
        run(invocation, &mut Echo::default())
    };
    // Other tests share the bytecode, and may displace it in between.
    assert!((0..10).any(|_| {
        let first = std::thread::spawn(|| eval(source)).join().unwrap();
        matches!(first, Outcome::Failed(_)) && std::thread::spawn(without_source).join().unwrap() == first
    }));
}

#[test]
fn keys_of_up_to_256_bytes_have_the_order_of_redis() {
    assert_true(
        "local t, order = {}, '' for n = 1, 9 do t[n .. string.rep('x', 28 * n)] = n end
         for _, n in pairs(t) do order = order .. n end return order == '768952314'",
    );
}

#[test]
fn every_byte_of_a_string_affects_its_hash() {
    // Colliding keys have an order that depends only on when they were inserted.
    assert_true(
        "local function order(before, after, first)
             local t, all = {}, ''
             for n = 1, 16 do t[before .. string.char(first * n) .. after] = n end
             for _, n in pairs(t) do all = all .. n end
             return all
         end
         for _, len in ipairs({40, 300}) do for at = 1, len do
             local before, after = string.rep('x', at - 1), string.rep('x', len - at)
             assert(order(before, after, 7) ~= order(before, after, 13), at)
         end end return true",
    );
}
