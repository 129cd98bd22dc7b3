"""The processor time of a script follows its cost, whatever it does. So the budget bounds how long it blocks a node."""

import json
import sys
import time

import pytest

from quorate.node.store import Limits
from tests.unit.node.store.test_scripts import script

FILLED = "local t = {} for i = 1, 4000 do t['k' .. i] = i end "
TWINS = "local s, z = ('1'):rep(5e5), ('1'):rep(5e5) "
# What comes first, and what is then repeated until the budget ends.
REPEATED = {
    "next after removals": (FILLED + "for k in pairs(t) do t[k] = nil end", "next(t)"),
    "next after an insertion": (FILLED + "for k in pairs(t) do t[k] = nil end", "t.a = 1 next(t) t.a = nil"),
    "next over holes": ("local t = {} for i = 1, 9000 do t[i] = i end for i = 2, 8999 do t[i] = nil end", "next(t, 1)"),
    "rebuilt table": (FILLED, "t.a = 1 t.a = nil t.b = 1 t.b = nil"),
    "similar strings": ("local t, s = {}, ('x'):rep(200)", "t[s .. 1e6 + n .. s] = 1"),
    "colliding numbers": ("local t = {}", "t[n * 2^32] = 1"),
    "order of keys": ("local s = ('x'):rep(99)", "local t = {} for i = 1, 999 do t[s .. 1e3 + i .. s] = 1 end next(t)"),
    "long number": (TWINS, "local _ = s + 0"),
    "long key": (TWINS + "local t = {[s] = 1}", "local _ = t[z]"),
    "long equality": (TWINS, "local _ = s == z"),
    "long ordering": (TWINS, "local _ = s < z"),
    "long sort": (TWINS, "table.sort({s, z, s, z, s, z})"),
    "sort": ("local t = {} for i = 1, 500 do t[i] = i end", "table.sort(t, rawequal)"),
    "shifts": ("local t = {}", "table.insert(t, 1, n)"),
    "concat": (FILLED + "local u = {} for i = 1, 999 do u[i] = 1e300 end", "table.concat(u)"),
    "format": ("", "string.format('%.99f', 1e308)"),
    "fmod": ("", "math.fmod(1e308, 3e-308)"),
    "plain find": ("local s, p = ('a'):rep(2000), ('a'):rep(120) .. 'b' .. ('a'):rep(120)", "s:find(p, 1, true)"),
    "backtracking": ("", "string.find(('a'):rep(40), ('a*'):rep(20) .. 'b')"),
    "balance": ("local s = ('('):rep(9999)", "s:find('%b()')"),
    "long pattern": ("local p = ('.'):rep(999)", "string.find('', p)"),
    "gsub": ("local s = ('a'):rep(999)", "s:gsub('', '%0%0')"),
    "deep errors": ("local function f(k) if k == 0 then error('x', 900) end f(k - 1) end", "pcall(f, 950)"),
    "chain of metatables": ("local t = {} for i = 1, 98 do t = setmetatable({}, {__index = t}) end", "local _ = t.x"),
    "garbage": ("", "local t = {} t[1] = function() return t end"),
    "long list": ("local t", "t = {t}"),
    "arguments": ("local t = {} for i = 1, 7000 do t[i] = i end", "math.max(unpack(t))"),
    "nested JSON": ("local t = ('\\1'):rep(2e4) for i = 1, 60 do t = {t} end", "cjson.encode(t)"),
    "JSON": ("local s = '[' .. ('[],'):rep(999) .. '1]'", "cjson.decode(s)"),
    "MessagePack": (FILLED, "cmsgpack.unpack(cmsgpack.pack(t))"),
    "bits": ("", "bit.band(n, 1e300)"),
    "commands": ("", "redis.call('incr', 'n')"),
}


def seconds_until_stopped(driven, first, repeated):
    started = time.process_time()
    reply = driven.send(script(f"{first} for n = 1, 1e9 do {repeated} end"))
    assert str(reply).startswith("TOOLARGE script stopped"), reply
    return time.process_time() - started


@pytest.mark.parametrize("name", REPEATED)
def test_no_operation_takes_much_longer_than_it_pays_for(drive, name):
    driven = drive(Limits(command_element_count_max=40_000))
    usual = seconds_until_stopped(driven, "local t = {}", "t.x = n % 2")
    assert any(seconds_until_stopped(driven, *REPEATED[name]) < 10 * usual for _ in range(2))  # or a full collection


def test_similar_strings_take_no_longer_than_others(driven):
    texts = [json.dumps({"template": "t" * 200, "id": 100_000 + number, "locale": "en-GB"}) for number in range(10_000)]
    seconds = {}
    for key, values in (("similar", texts), ("other", [f"{number}" * 50 for number in range(10_000, 20_000)])):
        driven.send(driven.command(f"RPUSH {key} " + " ".join(value.replace(" ", "") for value in values)))
        source = (
            f"local seen = {{}} for _, v in ipairs(redis.call('lrange', '{key}', 0, -1)) do seen[v] = 1 end return 1"
        )
        for _ in range(2):
            started = time.process_time()
            assert driven.send(script(source)) == 1
            seconds[key] = min(seconds.get(key, 99), time.process_time() - started)
    assert seconds["similar"] < 4 * seconds["other"]


def test_the_depth_of_calls_does_not_depend_on_the_stack_of_the_caller(driven):
    def run(frame_count, depth):
        source = f"local function f(n) return n > 0 and 1 + f(n - 1) or 0 end return f({depth})"
        return run(frame_count - 1, depth) if frame_count else driven.send(script(source))

    limit = sys.getrecursionlimit()
    for frame_count in (0, limit - 150):
        assert run(frame_count, 998) == 998
        assert "stack overflow" in str(run(frame_count, 999))
    assert sys.getrecursionlimit() == limit


@pytest.mark.parametrize(
    "source",
    [
        "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
        "local function f() string.gsub('a', 'a', f) end f()",
        "local function f() table.sort({1, 2}, f) end f()",
        "local t = {} for i = 1, 999 do t[i] = pcall end pcall(unpack(t))",
        "local t = setmetatable({}, {__tostring = tostring}) tostring(t)",
    ],
)
def test_recursion_through_a_library_is_stopped(driven, source):
    assert "undone: stack overflow" in str(driven.send(script(source)))


@pytest.mark.parametrize("source", ["while x do " * 19 + "end " * 19, "if x then " * 95 + "end " * 95])
def test_a_script_that_is_too_complex_is_refused_with_the_reason(driven, source):
    assert str(driven.send(script(source))).startswith("TOOLARGE the script is too complex: a function may nest")


def test_the_same_script_runs_before_and_after_the_format_rises(driven):
    driven.store.format = 2
    name = driven.do("SCRIPT LOAD return(redis.call('incr','n'))").decode()
    assert driven.do(f"EVALSHA {name} 0") == 1
    driven.store.format = 3
    assert driven.do("EVAL return({big_number='1'}) 0") == []
    assert driven.do(f"EVALSHA {name} 0") == 2
    driven.store.format = 4
    assert driven.do("EVAL return({big_number='1'}) 0") == b"1"


@pytest.mark.parametrize(
    "kept",
    ["{}", "function() return n end", "s .. n", "s:sub(2)", "s:upper()", "s:match('.(.*)')", "cjson.encode(s)", "n"],
)
def test_a_script_is_stopped_before_it_fills_the_memory(driven, monkeypatch, kept):
    monkeypatch.setattr("quorate.node.store.lua.exact.runtime.ALLOCATED_BYTES_MAX", 200_000)
    count = 9_000 if kept == "n" else 1_000
    reply = driven.send(script(f"local t, s = {{}}, ('x'):rep(300) for n = 1, {count} do t[n] = {kept} end"))
    assert "undone: it has allocated more than" in str(reply)
