//! The library functions that have more than one path.

use super::assert_true;

#[test]
fn plain_lists_are_sorted_as_with_a_comparison() {
    assert_true(
        r"local function key() return ('a\0b\200'):sub(math.random(4), math.random(4)) .. math.random(9) end
        local function number() return math.random(-9, 9) / math.random(3) end
        for _, draw in ipairs({key, number}) do for length = 0, 40 do
            local plain, compared = {}, {}
            for i = 1, length do plain[i] = draw() compared[i] = plain[i] end
            table.sort(plain) table.sort(compared, function(a, b) return a < b end)
            assert(#plain == length and table.concat(plain, ' ') == table.concat(compared, ' '))
        end end
        return not pcall(table.sort, {1, 'a'}) and not pcall(table.sort, {'a', {}})",
    );
}

#[test]
fn each_json_instance_has_its_own_settings_and_every_function() {
    assert_true(
        "local one, other = cjson.new(), cjson.new()
        for name, value in pairs(cjson) do assert(type(one[name]) == type(value), name) end
        one.encode_number_precision(2) one.encode_invalid_numbers('null') cjson.encode_number_precision(3)
        return one.encode({1/3, 1/0}) == '[0.33,null]' and cjson.encode(1/3) == '0.333'
            and other.encode_number_precision() == 14 and one.new().encode_number_precision() == 14",
    );
}

#[test]
fn iterators_over_matches_are_independent_and_outlive_a_collection() {
    assert_true(
        "local one, other = ('a' .. 'b'):rep(2):gmatch('.'), string.gmatch(123, '%d')
        collectgarbage()
        return one() .. other() .. one() .. other() .. other() == 'a1b23' and other() == nil and one() == 'a'",
    );
}

#[test]
fn a_search_skips_no_offset_at_which_the_pattern_matches() {
    assert_true(
        "local subject = ('x'):rep(40) .. '(ab) 12$'
        for pattern in ('a b+ z z? z*1 z-2 $ $+ %d+ [^x]b %b() %f[%d] (a) ()1 . %$'):gmatch('%S+') do
            for from = 1, #subject + 1 do
                local expected
                for at = #subject + 1, from, -1 do expected = subject:find('^' .. pattern, at) or expected end
                assert(subject:find(pattern, from) == expected, pattern)
            end
        end
        return true",
    );
}

#[test]
fn a_replacement_table_may_have_a_metatable_or_be_a_view() {
    assert_true(
        "local inherits = setmetatable({a = 1}, {__index = {b = 2}})
        return ('abc'):gsub('.', {a = 1, b = false}) == '1bc' and ('abc'):gsub('.', inherits) == '12c'
            and ('LOG_NOTICE'):gsub('.+', redis) == '2'",
    );
}

#[test]
fn each_error_reaches_the_handler_of_its_own_call() {
    assert_true(
        "local function tagging(tag) return function(problem) return tag .. problem end end
        local function body()
            local _, inner = coroutine.wrap(function() return xpcall(function() error('x', 0) end, tagging('b')) end)()
            xpcall(collectgarbage, tagging('c'))
            error(inner, 0)
        end
        return select(2, xpcall(body, tagging('a'))) == 'abx'",
    );
}

#[test]
fn numbers_reach_commands_with_all_their_digits() {
    assert_true(
        "local sent = redis.call('echo', -0, -7, 2^53, 1e17, 0.1)
        return table.concat(sent, ' ') == 'echo 0 -7 9007199254740992 100000000000000000 0.1'",
    );
}
