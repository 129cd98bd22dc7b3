"""Scripts are hostile input that every replica runs: they stay in their sandbox, end, and depend only on the log."""

import asyncio
import random

import pytest
from lupa import lua51

from quorate.kernel import errors
from quorate.node.store import NEEDS_LOG, OK, Command, Limits, ReplyError

SMALL = Limits(database_count=17, system_database=16, command_element_count_max=20_000)


@pytest.fixture(params=[2, 3], ids=["format 2", "format 3"])
def drive(drive, request):
    """The formats run scripts in different ways."""

    class InFormat(drive):
        def send(self, command):
            self.store.format = request.param
            return super().send(command)

    return InFormat


def script(source, *arguments, name="EVAL"):
    return Command(0, [part.encode() for part in (name, source, "0", *arguments)])


@pytest.mark.parametrize(
    ("source", "message"),
    [
        *(
            (f"return {name}", "nonexistent global")
            for name in [
                "os",
                "io",
                "debug",
                "python",
                "require",
                "load",
                "loadstring",
                "getfenv",
                "setfenv",
                "newproxy",
                "coroutine",
                "package",
            ]
        ),
        ("\x1bLuaQ", "unexpected symbol"),
        ("end, function()", "Error compiling"),
        ("return ('').dump(function() end)", "a nil value"),
        ("x = 1", "readonly"),
        ("redis.call = 1", "readonly"),
        ("rawset(_G, 'x', 1)", "readonly"),
        ("table.insert(math, 1)", "readonly"),
        ("setmetatable(cjson, nil)", "readonly"),
        ("getmetatable('').__index.rep = 1", "a boolean value"),
        ("getmetatable(_G).__index.x = 1", "a boolean value"),
        ("redis.call('select', 16)", "out of range"),
        ("redis.set_repl(redis.REPL_NONE)", "use REPL_ALL"),
        ("redis.call('quorate.tick')", "not allowed"),
        ("redis.call('eval', 'return 1', 0)", "not allowed"),
        ("redis.call('set', ('k'):rep(500), 1)", "undone: key is longer"),
        ("#!lua flags=no-writes\nredis.call('del', 'k')", "read-only"),
        ("local t = {} t[1] = t return t", "nested"),
        ("cjson.decode(('['):rep(5000))", "nested"),
        ("cmsgpack.unpack(('\\145'):rep(5000))", "nested"),
        ("cmsgpack.unpack('\\129\\192\\1')", "nil or NaN"),
        ("cmsgpack.unpack('\\129\\202\\127\\192\\0\\0\\1')", "nil or NaN"),
        ("unpack({}, -2, 2^31 - 2)", "too many"),
        ("string.rep('x', 2^30 - 2^32)", "32-bit"),
        ("string.rep('x', 0/0)", "32-bit"),
        ("local function f() return 1 + f() end pcall(f)", "undone: stack overflow"),
    ],
)
def test_a_script_cannot_leave_its_sandbox(drive, source, message):
    reply = drive(SMALL).send(script(source))
    assert isinstance(reply, ReplyError) and message in str(reply)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("local __quorate = {}", "reserved"),
        ("local t = {[{}] = 1}", "table key"),
        ("local t, x = {} t[type] --[[ ]] , x = 1, 2", "table key"),
        ("rawset({}, cjson.null, 1)", "table key"),
        ("error('not enough memory', 0)", "memory."),
    ],
)
def test_format_2_refuses_what_would_make_its_replicas_differ(driven, source, message):
    driven.store.format = 2
    assert message in str(driven.send(script(source)))


@pytest.mark.parametrize(
    "source",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function spin() while true do end end xpcall(spin, spin)",
        "local function f() while true do pcall(f) end end f()",
        "while true do redis.pcall('ping') end",
        "local s = 'x' for i = 1, 24 do s = s .. s end",
        "for i = 1, 1000 do local _ = ARGV[1] < ARGV[1] end",
        "for i = 1, 1000 do ARGV[1]:sub(i) end",
        "for i = 1, 100 do ARGV[1]:upper() end",
        "for i = 1, 100 do pcall(error, ARGV[1]) end",
        "for i = 1, 1000 do local _ = {" + "1," * 100 + "} end",
        "for i = 1, 20000 do local function f() return i end end",
        "local function f(...) for i = 1, 1000 do local _ = {...} end end f(unpack({}, 1, 1000))",
        "string.rep('', 1e8)",
        "table.concat({ARGV[1]:byte(1, 100)}, ARGV[1])",
        "table.insert({}, -1e6, 1)",
        "string.find(('a'):rep(40), ('a*'):rep(20) .. 'b')",
        "string.gsub(('a'):rep(1000), '.', {a = ARGV[1]})",
        "local t = {} for i = 1, 30 do t = {t, t} end return t",
        "local t = {} for i = 1, 100 do t[i] = ARGV[1] end cjson.encode(t)",
        "for i = 1, 100 do redis.pcall('setrange', i, 1e6, 'x') end",
        "for i = 1, 100 do redis.pcall('setbit', i, 8e6, 1) end",
    ],
)
def test_an_expensive_script_is_stopped_and_undone(drive, source):
    driven = drive(SMALL)
    reply = driven.send(script(f"redis.call('set', 'k', 1) {source}", "x" * 100_000))
    assert str(reply).startswith("TOOLARGE script stopped")
    assert driven.send(script("return redis.call('exists', 'k')")) == 0


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("local n = 0 for i = 1, 1e6 do n = n + 1 end return n", 1_000_000),
        ("return select(2, ('ab '):rep(8000):gsub('%s+', ''))", 8_000),
        ("""return #cjson.decode('[' .. ('{"id":1234,"n":"ab"},'):rep(9999) .. '{}]')""", 10_000),
    ],
)
def test_the_budget_allows_the_documented_work(driven, source, count):
    assert driven.send(script(source)) == count


def test_a_command_may_have_as_many_arguments_as_unpack_returns(driven):
    source = "local t = {} for i = 1, 7999 do t[i] = i end return redis.call('rpush', 'k', 1, 2, 3, unpack(t))"
    assert driven.send(script(source)) == 8_002


def test_a_restarted_replica_stops_a_script_at_the_same_point(drive):
    """One has compiled the script and has the leftovers of others; the other one has a new interpreter."""
    probe = script(
        """local t = {} for i = 1, 50 do t['k' .. i], t['k' .. i - 3] = i, nil end
        redis.call('set', 'seen', cjson.encode{t, tostring({}), math.random(), redis.call('get', 'none'), redis.call('time')})
        redis.call('incr', 'n')"""
    )
    endless = script("local n = 0 while true do n = n + 1 redis.call('set', 'n', ('x'):rep(n)) end")
    used, restarted = drive(SMALL), drive(SMALL)
    for driven in (used, restarted):
        driven.send(probe)
        driven.send(endless)
        asyncio.run(driven.store.checkpoint())
    restarted.restart()
    used.store.query(
        script("math.randomseed(1) redis.setresp(3) tostring({}) ARGV[1]:rep(999)", "x", name="EVAL_RO"), 0
    )
    assert used.send(probe) == restarted.send(probe)
    assert used.send(endless) == restarted.send(endless)
    assert used.store.revision == restarted.store.revision > 20, "undone writes are counted too"
    assert used.do("MGET seen n") == restarted.do("MGET seen n")
    assert used.do("GET seen").endswith(b'false,["1000","0"]]')


def test_failures_of_one_node_are_not_visible_to_a_script(driven, monkeypatch):
    driven.do("SET k v PX 10")
    reader = script("pcall(redis.call, 'get', 'k') return 1", name="EVAL_RO")
    assert driven.store.query(reader, driven.now_ms + 20) is NEEDS_LOG

    def damaged(key):
        if key.endswith(b"other"):
            raise errors.Corrupt("damaged")

    monkeypatch.setattr(driven.base, "get", damaged)
    with pytest.raises(errors.Corrupt):
        driven.send(script("pcall(redis.call, 'get', 'other')"))


def test_the_cache_keeps_the_latest_scripts_through_a_restart(drive):
    driven = drive(SMALL)
    names = [driven.do(f"SCRIPT LOAD return({number})").decode() for number in range(501)]
    driven.do("FLUSHALL")
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert driven.do(f"EVALSHA {names[0]} 0").code == "NOSCRIPT"
    assert driven.do(f"EVALSHA {names[1].upper()} 0") == 1
    assert driven.do("SCRIPT FLUSH") == OK
    assert not any(driven.store.key_counts())


@pytest.mark.slow
def test_patterns_match_like_those_of_plain_lua(driven):
    source = """local s, p = ARGV[1], ARGV[2]
        local function all(...) return select('#', ...) .. ':' .. table.concat({...}, ',') .. ';' end
        local found = all(s:find(p)) .. all(s:find(p, -3)) .. all(s:match(p, 2)) .. all(s:gsub(p, '<%1%%%0>'))
        for a, b in s:gmatch(p) do found = found .. all(a, b) end
        return found .. all(s:gsub(p, {a = 1}, 2)) .. all(s:gsub(p, all))"""
    plain = lua51.LuaRuntime(encoding=None).eval(f"function(...) local ARGV = {{...}} {source} end")
    items = [
        "a",
        "b",
        ".",
        "a*",
        ".-",
        "b+",
        "a?",
        "%d",
        "[^a]*",
        "[]a]+",
        "[%]1-]",
        "(a*)",
        "(.-)",
        "()",
        "%b()",
        "%f[%a]",
        "^",
        "$",
        "(.)%1",
        "((a)b?)",
        "%(",
        "-",
        "*",
    ]
    rng = random.Random(1)
    for _ in range(1_000):
        subject, pattern = (
            "".join(rng.choices("aaabb1()]^", k=rng.randrange(8))),
            "".join(rng.choices(items, k=rng.randrange(4))),
        )
        assert driven.send(script(source, subject, pattern)) == plain(subject.encode(), pattern.encode()), (
            subject,
            pattern,
        )


def test_the_collector_does_not_run_during_a_script(driven):
    """When it would run depends on earlier scripts, and a weak table shows it."""
    source = "local weak = setmetatable({{}}, {__mode = 'v'}) for i = 1, 50000 do local _ = {} end return #weak"
    assert driven.send(script(source)) == 1


def test_an_overloaded_entry_refuses_a_script_before_its_first_write(drive):
    store = drive(Limits(command_element_count_max=10_000, entry_element_count_max=1)).store
    _, second = store.apply(1, 1, [script("while true do end"), script("redis.call('incr', 'n')")])
    assert (second.code, store.query(Command(0, [b"GET", b"n"]), 1)) == ("OVERLOADED", None)
