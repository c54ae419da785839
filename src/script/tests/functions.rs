//! Function libraries: the environment of their top level, and the isolation of calls.

use super::*;

fn code(body: &str) -> String {
    format!("#!lua name=lib\n{body}")
}

fn load(body: &str) -> Result<Result<Vec<FunctionInfo>, Error>, Error> {
    register(code(body).as_bytes(), SMALL, &mut Echo::default())
}

fn call(body: &str, position: usize) -> Outcome {
    let (code, name) = (code(body), "f".into());
    let callee = Callee { name, position };
    let invocation = Invocation {
        callee: Some(&callee),
        ..invocation(&code)
    };
    run(invocation, &mut Echo::default())
}

#[test]
fn every_call_starts_with_the_upvalues_of_a_new_library() {
    let body = "local count, seen = 10, {}
        redis.register_function('spin', function() count = 99 while true do end end)
        redis.register_function{function_name = 'count', callback = function(keys)
            count, seen[#seen + 1] = count + 1, keys[1]
            return count + #seen
        end}";
    assert_eq!(load(body).unwrap().unwrap().len(), 2);
    assert!(matches!(call(body, 0), Outcome::Aborted(_)));
    for _ in 0..2 {
        assert_eq!(call(body, 1), Outcome::Returned(Reply::Integer(12)));
    }
}

#[test]
fn the_top_level_reaches_neither_the_host_nor_the_globals() {
    assert_true("return 1");
    for name in ["redis.call", "KEYS", "_G", "math", "pcall", "os"] {
        let error = load(&format!("local _ = {name}")).unwrap().unwrap_err();
        assert!(
            error.text.contains("nonexistent global variable"),
            "{name}: {error}"
        );
    }
    for body in ["x = 1", "redis = 1", "redis.log = 1"] {
        let error = load(body).unwrap().unwrap_err();
        assert!(error.text.ends_with("readonly table"), "{body}: {error}");
    }
}

#[test]
fn a_function_cannot_change_what_libraries_share_or_see_an_earlier_script() {
    assert_true("return 1");
    let body = "local api = redis
        redis.register_function('f', function()
            return not (pcall(rawset, api, 'x', 1) or pcall(setmetatable, api, nil) or pcall(function() x = 1 end)
                or pcall(api.register_function, 'g', type) or rawget(_G, 'KEYS') or rawget(_G, 'ARGV'))
        end)";
    assert_eq!(call(body, 0), Outcome::Returned(Reply::Integer(1)));
    assert!(matches!(eval(&code(body)), Outcome::Rejected(_)));
}

#[test]
fn loading_is_limited_and_an_aborted_load_leaves_nothing() {
    let many = "local text = ('x'):rep(1e5) for n = 1, 1e9 do
        redis.register_function{function_name = 'f' .. n, callback = function() end, description = text} end";
    for body in [
        "redis.register_function('f1', function() end) while true do end",
        many,
    ] {
        assert!(load(body).unwrap_err().text.contains("exceeded"), "{body}");
    }
    let functions = load("redis.register_function('f1', function() end)");
    assert_eq!(functions.unwrap().unwrap().len(), 1);
}

#[test]
fn no_change_to_what_a_function_reaches_outlasts_the_call() {
    for change in [
        "n, unset = 2, {}",
        "t.bump()",
        "t.inner[1] = 2",
        "t.inner[1] = nil",
        "t.extra = 1",
        "setmetatable(t, {__index = {extra = 1}, __metatable = false})",
    ] {
        let body = format!(
            "local n, hidden, letters, unset = 1, 0, ('ab'):gmatch('.')
            local t = {{inner = {{1}}, bump = function() hidden = hidden + 1 return hidden end}}
            redis.register_function('f', function()
                assert(n == 1 and not unset and t.bump() == 1 and t.inner[1] == 1 and not t.extra and letters() == 'a')
                {change} return 1
            end)
            for i = 1, 50 do redis.register_function('g' .. i, function() end) end"
        );
        for _ in 0..3 {
            assert_eq!(call(&body, 0), Outcome::Returned(Reply::Integer(1)), "{change}");
            assert!(load("local _ = math").unwrap().is_err());
        }
    }
}

#[test]
fn a_later_call_does_not_pay_for_the_other_functions_of_its_library() {
    let body = "local t = {5} for i = 1, 5000 do redis.register_function('f' .. i, function() return t[1] + i end) end";
    assert_eq!(call(body, 1), Outcome::Returned(Reply::Integer(7)));
    let (code, name) = (code(body), "f2".into());
    let callee = Callee { name, position: 1 };
    let mut again = Invocation {
        callee: Some(&callee),
        ..invocation(&code)
    };
    again.budget.steps = 500;
    assert_eq!(
        run(again, &mut Echo::default()),
        Outcome::Returned(Reply::Integer(7))
    );
}
