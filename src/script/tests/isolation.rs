//! A script reaches nothing outside the sandbox, and leaves nothing for the next script.

use super::{Outcome, assert_true, eval};

#[test]
fn unsafe_functions_are_absent() {
    for name in
        "io debug package require module dofile loadfile print getfenv setfenv newproxy helpers".split(' ')
    {
        assert_true(&format!("return rawget(_G, '{name}') == nil"));
    }
    assert_true("return next(os) == 'clock' and next(os, 'clock') == nil and os.clock() <= os.clock()");
    assert_true("return ('').dump == nil and select(2, loadstring('\\27Lua')) == 'bytecode is not allowed'");
}

#[test]
fn every_reachable_table_is_read_only() {
    assert_true(
        "local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(t)
            if type(t) ~= 'table' or seen[t] then return end
            seen[t], count = true, count + 1
            assert(not pcall(function() t[next(t) or 'x'] = 1 end))
            assert(not pcall(rawset, t, 'x', 1))
            assert(not pcall(setmetatable, t, nil))
            assert(not pcall(table.insert, t, 1))
            assert(not pcall(table.insert, t, 1, 1))
            visit(getmetatable(t))
            visit((select(2, pairs(t))))
            for key, value in pairs(t) do
                visit(value) visit(t[key]) visit(rawget(t, key)) visit(getmetatable(value))
            end
        end
        visit(_G)
        return count == 13",
    );
}

#[test]
fn loaded_code_cannot_set_globals() {
    for source in [
        "x = 1",
        "KEYS = 1",
        "loadstring('x = 1')()",
        "coroutine.wrap(function() loadstring('type = 1')() end)()",
    ] {
        assert!(
            matches!(eval(source), Outcome::Failed(reply) if format!("{reply:?}").contains("readonly")),
            "{source}"
        );
    }
}

#[test]
fn settings_end_with_the_script() {
    let probe = "return {cjson.encode(1/3), math.random(1e9), true, KEYS[1], ARGV[5] or 0}";
    let before = eval(probe);
    assert_true(
        "cjson.encode_number_precision(2) math.randomseed(5) redis.setresp(3) KEYS[1] = 'x'
        setmetatable(ARGV, {__index = function() return 1 end}) return 1",
    );
    assert_eq!(eval(probe), before);
}
