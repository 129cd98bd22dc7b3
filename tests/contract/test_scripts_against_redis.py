"""Scripts, BITFIELD and keyspace notifications give the same results as in Redis 7.0."""

import random

import pytest

from quorate.kernel import LogIndex
from quorate.node.store import Command, KeyValueStore, MemoryBase
from tests.contract import test_store_against_redis as compared
from tests.unit.node.doors.conftest import Desk

pytestmark = pytest.mark.real
redis = compared.redis

SCRIPTS = rb"""return {1, 2.9, -2.9, 'a', true, false, {ok = 'fine'}, {err = 'MY fault'}, {double = 1.5}, nil, 7}
return {{map = {a = 1}}, {set = {a = true}}, {}, type, redis.sha1hex(''), redis.status_reply('x')}
redis.call('zadd', 'z', 0.1, 1e15) return {redis.call('zrange', 'z', 0, -1, 'withscores'), redis.call('get', 'x')}
redis.call('hset', 'h', 'a', 1) redis.setresp(3) return {redis.call('hgetall', 'h'), redis.call('zscore', 'z', 1e15), true}
redis.call('xadd', 's', '1-1', 'a', 1) return redis.call('xread', 'streams', 's', 0)
redis.setresp(3) return redis.call('xread', 'streams', 's', 0)
return {redis.pcall('get', 'h').err, pcall(redis.call, 'get', 'h')}
return {1 + 2 .. 3 * 4 .. '..', 'a' .. 'b' < 'a' .. 'c', #{nil, 2} .. [=[ ]] { ]=] .. "\" {", 1e+1 .. .5} -- {
local t = setmetatable({}, {__concat = function(a, b) return type(a) .. type(b) end}) return {t .. 1, 1 .. t .. t}
local t = {} function t:f(...) return select('#', ...), ... end repeat t[1] = 1 until 1 <= #t return {t:f{1}, t:f(1, nil)}
local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 9) table.remove(t, 2) return {table.concat(t, '-'), table.maxn(t)}
return cjson.encode{a = {1, nil, 2.5}, b = '/\0\127\255"', c = {}, [1] = 2^53, items = cjson.null}
local t = cjson.decode('{"a":[null,1e3,"\\u00e9\255[["],"b":2,"c":3}') return {t.a, t.a[1] == cjson.null, cjson.encode(t)}
return cmsgpack.pack(1, -33, 2^40, 0.5, 0.1, 1e300, 1/0, ('\255'):rep(40), ('x'):rep(300), {1, {a = true}}, {}, nil)
return {cmsgpack.unpack(cmsgpack.pack(-1, -200, 70000, ('\255'):rep(300), {('x'):rep(20):byte(1, -1)}))}
local s, one = cmsgpack.pack({1, 2}, 'a'), cmsgpack.unpack_one return {{one(s)}, {one(s, 3)}, {one(s, 5)}, (pcall(one, s, 6))}
return {redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL, redis.set_repl(redis.REPL_ALL)}
local s = struct.pack('>hI3<dsBc0', -2, 70000, 2, 'ab', 2, 'cd') return {s, struct.size('hl'), struct.unpack('>hI3<dsBc0', s)}
return {bit.band(-1, 255), bit.bnot(0), bit.lshift(1, 31), bit.arshift(-8, 1), bit.rol(5, 31), bit.ror(5, 0), bit.tohex(255, -4)}"""

WRITES = """SET a 1 EX 99;INCR a;APPEND a 1;PERSIST a;RENAME a b;COPY b c;MOVE c 1;EXPIRE b -1;MSET a 1 b 2;GETDEL a;DEL a b
RPUSH l 1 2 3;LMOVE l m LEFT RIGHT;RPOPLPUSH l l;SORT l STORE n;LMPOP 1 l RIGHT COUNT 5;SADD s 1;SUNIONSTORE t s;SPOP s
SINTERSTORE t s;HMSET h a 1;HDEL h a;ZADD z 1 a;ZINCRBY z 1 a;BZPOPMIN z 0;XADD x 1 a 1;XGROUP CREATE x g 0;PFADD p a;FLUSHALL"""


def compare(path, protocol, commands):
    store = KeyValueStore(MemoryBase())
    with compared.Peer(path, protocol) as peer:
        for index, args in enumerate(commands, 1):
            (reply,) = store.apply(LogIndex(index), 1, [Command(0, args)])
            assert compared.shaped(reply, protocol) == peer.call(args), args


@pytest.mark.parametrize("protocol", [2, 3])
def test_scripts_return_the_same(redis, protocol):
    compare(redis, protocol, [[b"EVAL", source, b"0"] for source in SCRIPTS.splitlines()])


def test_bitfield_returns_the_same(redis):
    rng = random.Random(1)
    words = "BITFIELD k OVERFLOW WRAP|SAT|FAIL SET|INCRBY i1|u1|i8|u5|u63|i64|u64 0|3|#2|-1 0|1|-1|127|-129|99999999999 GET i64|u7 0|5|900"
    compare(redis, 2, [[rng.choice(word.split("|")).encode() for word in words.split()] for _ in range(500)])


def test_writes_cause_the_same_notifications(redis):
    desk = Desk()
    writer, listener = desk.connect_admin(), desk.connect()
    desk.ask(listener, "PSUBSCRIBE *")
    with compared.Peer(redis, 2) as peer, compared.Peer(redis, 2) as subscriber:
        subscriber.call([b"PSUBSCRIBE", b"*"])
        for line in ["CONFIG SET notify-keyspace-events KEA", *WRITES.replace("\n", ";").split(";")]:
            desk.ask(writer, line)
            peer.call(line.encode().split())
            expected, message = [], subscriber.call([b"PING"])[1]
            while len(message) == 4:
                expected.append((message[2][1], message[3][1]))
                message = subscriber._read()[1]
            desk.clock.advance(0)
            parts = listener[1].take().split()
            assert sorted(zip(parts[6::9], parts[8::9], strict=True)) == sorted(expected), line
