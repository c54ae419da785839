//! Every limit ends a script, whatever the script does to avoid it.

use super::*;

/// A table with 30 elements and a length of hundreds of millions.
const SPARSE: &str = "local s = 'return {1, 2, 3, 4' for i = 0, 26 do s = s .. ',[' .. 5 * 2^i .. ']=1' end
    local t = loadstring(s .. '}')()";
const SHARED: &str = "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t} end";

#[track_caller]
fn assert_aborted(outcome: Outcome, reason: &str, source: &str) {
    assert!(
        matches!(&outcome, Outcome::Aborted(error) if error.to_string().contains(reason)),
        "{source:.200}: {outcome:?}"
    );
}

#[track_caller]
fn assert_exceed(limit: &str, sources: &[&str]) {
    for source in sources {
        assert_aborted(eval(source), limit, source);
    }
}

#[test]
#[ignore = "slow"]
fn work_is_limited() {
    assert_exceed(
        "instruction limit",
        &[
            "local function f() return f() end f()",
            "while true do coroutine.wrap(function() end)() end",
            "while true do collectgarbage() end",
            "string.find(('a'):rep(3000), '.-.-.-.-b')",
            "string.match(('a'):rep(40), ('a?'):rep(40) .. ('a'):rep(40))",
            "string.gmatch(('('):rep(1e5), '%b()')()",
            "string.gsub(('a'):rep(1e4), '[' .. ('b'):rep(1e4) .. ']', '')",
            "string.gsub(('a'):rep(1e4), '', ('%0'):rep(1e4))",
            "local s = ('a'):rep(1e5) while true do s:find('b', 1, true) end",
            "local s, t = (' '):rep(1e5) .. 1, {} for i = 1, 5000 do t[i] = s end math.max(unpack(t))",
            "local t = {} for i = 1, 5e4 do t[i] = -i end table.sort(t)",
            "table.insert({}, -2e9, 1)",
            "load(math.random)",
            "cjson.encode_sparse_array(false, 0) cjson.encode({[2e9] = 1})",
            &format!("{SPARSE} table.remove(t, 1)"),
            &format!("{SPARSE} table.foreachi(t, redis.debug)"),
            &format!("{SPARSE} table.sort(t, function() end)"),
            &format!("{SHARED} cjson.encode(t)"),
            &format!("{SHARED} cmsgpack.pack(t)"),
        ],
    );
}

#[test]
fn memory_is_limited() {
    let many = "local s, t = ('a'):rep(1e5), {} for i = 1, 5000 do t[i] = s end";
    assert_exceed(
        "memory limit",
        &[
            "string.rep('ab', 1e300)",
            "local t while true do t = {t} end",
            "local s = ('a'):rep(1e6)
            local function f(c) return c == 'a' and s or string.gsub('ab', '.', f) end f()",
            &format!("{many} table.concat(t)"),
            &format!("{many} s:gsub('a', {{a = s}})"),
            &format!("{many} string.format(('%s'):rep(5000), unpack(t))"),
            &format!("{many} redis.call(unpack(t))"),
            &format!("{many} cjson.encode(t)"),
            &format!("{many} struct.pack(('s'):rep(5000), unpack(t))"),
        ],
    );
    assert_true("local s = ('a'):rep(2e5) for i = 1, 500 do local garbage = s .. i end return 1");
}

#[test]
fn memory_can_run_out_at_any_allocation() {
    let source = "local t = {} for i = 1, 1e6 do
        t[i] = {select(2, pcall(redis.call, 'fail')), redis.call('x', i), cjson.decode('[{\"a\":1}]'),
            loadstring('return 1'), coroutine.wrap(function() return ('x' .. i):gsub('.', {}) end)()} end";
    for memory_bytes in (0..20_000).step_by(211) {
        assert_true("collectgarbage() return 1");
        let budget = Budget {
            memory_bytes,
            ..Budget::default()
        };
        assert_aborted(
            run(
                Invocation {
                    budget,
                    ..invocation(source)
                },
                &mut Echo::default(),
            ),
            "exceeded",
            source,
        );
    }
}

#[test]
fn memory_can_run_out_at_the_nesting_limit() {
    let source = "local function f() coroutine.resume(coroutine.create(f)) end f()";
    let with_bytes = |memory_bytes: usize| {
        let budget = Budget {
            memory_bytes,
            ..Budget::default()
        };
        let invocation = Invocation {
            budget,
            ..invocation(source)
        };
        assert_true("collectgarbage() return 1");
        run(invocation, &mut Echo::default())
    };
    let (mut too_few, mut enough) = (0_usize, 1_usize << 20);
    assert_aborted(with_bytes(enough), "nesting limit", source);
    while enough - too_few > 1 {
        let middle = too_few.midpoint(enough);
        match with_bytes(middle) {
            Outcome::Aborted(error) if is_size_limit(&error) => too_few = middle,
            _ => enough = middle,
        }
    }
    // The error's message is among the last allocations.
    for memory_bytes in (enough - 2048..enough).step_by(16) {
        assert_aborted(with_bytes(memory_bytes), "exceeded", source);
    }
}

#[test]
fn library_functions_keep_a_large_heap_within_its_limit_and_can_use_all_of_it() {
    let with_bytes = |memory_bytes, source| {
        let budget = Budget {
            memory_bytes,
            ..Budget::default()
        };
        let invocation = Invocation {
            budget,
            ..invocation(source)
        };
        assert_true("collectgarbage() return 1");
        run(invocation, &mut Echo::default())
    };
    // The array takes 8 MiB, and the strings 3 MiB.
    let decode = "return #cjson.decode('[' .. ('1,'):rep(2^19 - 1) .. '1]')";
    assert_eq!(
        with_bytes(12 << 20, decode),
        Outcome::Returned(Reply::Integer(1 << 19))
    );
    assert_aborted(with_bytes(7 << 20, decode), "memory limit", decode);
    let equal = "local s = ('a'):rep(3e6) return s:lower() == s";
    assert_eq!(with_bytes(4 << 20, equal), Outcome::Returned(Reply::Integer(1)));
    let other = "local s = ('a'):rep(3e6) pcall(s.upper, s)";
    assert_aborted(with_bytes(4 << 20, other), "memory limit", other);
}

#[test]
fn nesting_is_limited() {
    assert_exceed("nesting limit", &[
        "local function f() pcall(f) end f()",
        "local function f() xpcall(error, f) end f()",
        "local function f() coroutine.wrap(f)() end f()",
        "local function f() string.gsub('a', '.', f) end f()",
        "string.find(('a'):rep(1000), ('a?'):rep(1000))",
        "cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))",
        "cmsgpack.unpack(('\\145'):rep(1e5))",
        "local t = {} t[1] = t return t",
        "local t = {} t.map = t return t",
        // The deepest native stack.
        "local t = {} t.t = t cjson.encode_max_depth(1e9)
        local function f(n) if n == 0 then cjson.encode(t) end string.gsub('a', '.', function() f(n - 1) end) end
        local function g(n) if n == 0 then f(32) end pcall(g, n - 1) end g(120)",
    ]);
}

#[test]
fn replies_are_limited() {
    assert_exceed(
        "reply size limit",
        &[
            "return ('a'):rep(1e5)",
            "error(('a'):rep(1e5))",
            &format!("{SHARED} return t"),
        ],
    );
}

#[test]
fn argument_lists_are_limited() {
    // The padding moves the call relative to the polls of the host.
    for padding in 0..64 {
        assert_true(&format!(
            "local t = {{}} for i = 1, 7999 do t[i] = 'x' end {}
            return #redis.call('a', 'b', unpack(t)) == 8001",
            "t[1] = 'x' ".repeat(padding)
        ));
    }
    assert_true("local t = {'a'} t[5000] = 'b' return redis.pcall(unpack(t, 1, 5000)).err ~= nil");
    assert_true("return not pcall(unpack, {}, 1, 8000)");
    assert_exceed("arguments and results", &["cmsgpack.unpack(('\\1'):rep(1e4))"]);
}

#[test]
fn extreme_ranges_are_handled() {
    assert_true(
        "return string.rep('', 1e18) == '' and ('a'):find('a', -1e300) == 1 and bit.tohex(1, -2^31) == '00000001'",
    );
    for args in [
        "unpack, {}, -2^31, 2^31 - 1",
        "unpack, {}, -1e300, 1e300",
        "table.concat, {}, '', 1, 1e300",
        "table.insert, {}, 3 * 2^30, 1",
        "struct.unpack, '!8d', '', 1e300",
    ] {
        assert_true(&format!("return not pcall({args})"));
    }
}

#[test]
fn aborts_cannot_be_caught() {
    let causes = [
        ("while true do end", "instruction limit"),
        ("local s = 'a' while true do s = s .. s end", "memory limit"),
        ("local function g() g() end g()", "nesting limit"),
        ("redis.pcall('abort')", "aborted by the host"),
    ];
    for (body, reason) in causes {
        for catcher in [
            "pcall(f)",
            "pcall(pcall, f)",
            "xpcall(f, function() while true do end end)",
            "xpcall(error, f)",
            "coroutine.resume(coroutine.create(f))",
            "pcall(coroutine.wrap(f))",
            "load(f)",
            "pcall(string.gsub, 'a', '.', setmetatable({}, {__index = f}))",
            "pcall(table.sort, {1, 2}, f)",
        ] {
            let source = format!("local function f() {body} end {catcher} redis.call('after')");
            let mut host = Echo::default();
            assert_aborted(run(invocation(&source), &mut host), reason, &source);
            assert_eq!(host.calls, usize::from(body.contains("abort")), "{source}");
            assert_true("return select(2, pcall(error, 'x')) == 'x'");
        }
    }
}

#[test]
fn slow_instructions_and_compilation_can_be_interrupted() {
    for source in [
        "local s = ('a'):rep(1e6) for i = 1, 200 do local _ = s .. i end",
        "local s = ('a'):rep(1e6) for i = 1, 200 do pcall(function() return s < s end) end",
        &format!("local a return {} a", "a or ".repeat(200_000)),
    ] {
        let mut host = Echo {
            interrupt_at: Some(10),
            ..Echo::default()
        };
        let budget = Budget::default();
        assert_aborted(
            run(
                Invocation {
                    budget,
                    ..invocation(source)
                },
                &mut host,
            ),
            "interrupted",
            source,
        );
    }
}

#[test]
fn passing_many_arguments_can_be_interrupted() {
    let many: Vec<Bytes> = (1..=1000).map(|n| n.to_string().into()).collect();
    for (keys, args) in [(&many[..], &[][..]), (&[], &many)] {
        let with = |source| Invocation {
            keys,
            args,
            ..invocation(source)
        };
        let mut host = Echo {
            interrupt_at: Some(10),
            ..Echo::default()
        };
        assert_aborted(run(with("return"), &mut host), "interrupted", "return");
        let in_order = "local t = #KEYS > 0 and KEYS or ARGV
            for i = 1, 1000 do assert(t[i] == tostring(i)) end return #KEYS + #ARGV";
        assert_eq!(
            run(with(in_order), &mut Echo::default()),
            Outcome::Returned(Reply::Integer(1000))
        );
    }
}
