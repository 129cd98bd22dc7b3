"""Generated scripts return what they return in Redis 7.0, and in a log of format 3 what they returned in b6904740."""

import hashlib
import random
from io import BytesIO

import pytest

from quorate.kernel import LogIndex
from quorate.node.doors.resp.wire import encode
from quorate.node.store import Command, KeyValueStore, MemoryBase
from tests.contract import test_store_against_redis as compared
from tests.contract.generated_scripts import KINDS, together
from tests.searches import search

pytestmark = pytest.mark.slow
redis = compared.redis

EDGES = r"""return show(0 * -3) .. show((function() return 0, 0 * -3 end)())
math.randomseed(42) return show(math.random(1000), math.random(), math.random(-5, 5))
local function f(...) return arg, ... end local function g(...) return arg end return show(f(1)) .. show(g(1, nil))
return show(pcall(error, 'x')) .. show(pcall(error, {err = {}})) .. show(pcall(string.rep, {})) .. show(pcall(assert, false))
return show(pcall(function() error('x', 2) end)) .. show(pcall(function() error(7) end)) .. show(pcall(nil))
return show(xpcall(function() error({err = 'x'}) end, type)) .. show(xpcall(error, function() end))
return show(getmetatable('').__index == string, getmetatable(math), tostring(cjson.null), next(bit) ~= nil, cjson._VERSION)
local t = {} t[1] = t return show(cmsgpack.pack(t), pcall(cjson.encode, t))
local t = {1} t.self = t return t
local s = ('['):rep(900) .. '1' .. (']'):rep(900) return cjson.encode(cjson.decode(s)) == s
return show(pcall(cjson.decode, '{"a" 1}')) .. show(pcall(cjson.decode, '')) .. show(pcall(cjson.decode, '[1 x'))
return show(redis.acl_check_cmd('get', 'k')) .. try(redis.acl_check_cmd, 'nothing') .. try(redis.acl_check_cmd)
return {ok = ('x'):rep(2000)}
local t = {} for i = 1, 1500 do t['job:' .. i] = i end return redis.sha1hex(cjson.encode(t))
local t = setmetatable({}, {__newindex = function() end}) t[1] = 1 rawset(t, 2, 2) rawset(t, 'a', 3) return show(t)
local t = {3, 1, [3] = 2, [4] = 0} table.sort(t) return show(t)
return show(redis.pcall('incr', 'a', 'b').err, redis.pcall('get', {}).err, redis.pcall().err)
return show(redis.pcall('incrby', 'a', 'b'))
return show(cmsgpack.unpack('\207\255\255\255\255\255\255\255\0'), tonumber('1e1', 10), tonumber('-ff', 16))
redis.call('set', 'n', 0/0) return redis.call('get', 'n') .. tostring(0/0) .. cmsgpack.pack(0/0)
local s = '' for i = 1, 0, 0 do s = s .. i break end for i = 0.1, 0.35, 0.1 do s = s .. show(i) end return s"""


def run(store, source):
    return store.apply(LogIndex(store.applied_index + 1), 1, [Command(0, [b"EVAL", source, b"0"])])[0]


def parsed(reply, protocol):
    reader = object.__new__(compared.Peer)
    reader._file = BytesIO(encode(reply, protocol))
    return reader._read()


def by_value(reply):
    """Redis prints 17 digits of a double in RESP3, and Quorate as many as it needs."""
    if not isinstance(reply, list | tuple):
        return reply
    return repr(float(reply[1])) if reply[:1] == ("double",) else list(map(by_value, reply))


def compare(path, bodies):
    store, differences = KeyValueStore(MemoryBase()), []
    with compared.Peer(path, 2) as old, compared.Peer(path, 3) as new:
        for start in range(0, len(bodies), 10):
            source = together(part := bodies[start : start + 10])
            for protocol, peer in ((2, old), (3, new)):
                ours, theirs = parsed(run(store, source), protocol), peer.call([b"EVAL", source, b"0"])
                assert ours[0] == theirs[0] == "array", (ours, theirs)
                rows = zip(part, by_value(ours[1]), by_value(theirs[1]), strict=True)
                differences += [f"{body}\n  here  {a}\n  Redis {b}" for body, a, b in rows if a != b]
    assert not differences, "\n".join(sorted(set(differences), key=len)[:12])


@pytest.mark.real
@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
@pytest.mark.parametrize("kind", KINDS)
def test_generated_scripts_return_what_redis_returns(redis, kind, seed):
    rng = random.Random(seed)
    compare(redis, [KINDS[kind](rng) for _ in range({"calls": 600, "formats": 200, "tables": 40}.get(kind, 80))])


@pytest.mark.real
def test_edge_cases_return_what_redis_returns(redis):
    compare(redis, EDGES.splitlines())


def test_logged_scripts_keep_their_results_and_costs():
    store, digest, rng = KeyValueStore(MemoryBase()), hashlib.sha256(), random.Random(0)
    store.format = 3
    for name in (
        "calls",
        "tables",
        "expressions",
        "formats",
        "patterns",
        "documents",
        "packing",
        "replies",
        "commands",
    ):
        for _ in range(4):
            bodies = [f"return {{pcall(function() {KINDS[name](rng)} end)}}" for _ in range(5)]
            digest.update(repr((run(store, together(bodies)), store.element_count)).encode())
    assert digest.hexdigest()[:16] == "22cd829e25eb08b6"
