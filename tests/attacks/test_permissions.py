"""A user that has logged in tries to reach more than its rules allow."""

import asyncio
import shlex
from hashlib import sha1

import pytest

from quorate.base.datatypes.rows import head_in
from quorate.kernel.errors import Denied
from quorate.node.store import Command, Hold, transaction
from quorate.protocols.transactions import (
    REQUESTS,
    RESERVED,
    RESPONSES,
    Check,
    Claim,
    Commit,
    Commits,
    Describe,
    Get,
    Keys,
    Scan,
)
from quorate.services.workflows import workflow

TENANT = "+@all -@admin ~a:* %R~r:* %W~w:* &a:*"
KEYSPACES = {
    "shop": {"placement": {"by": "range"}, "prefix": "s:"},
    "bank": {"placement": {"by": "range"}, "database": 2},
    "carts": {"replication": {"by": "leaderless"}, "prefix": "c:"},
    "logs": {"database": 1},
    "notes": {"prefix": "n:"},
}
# With the first text in place of @ the call is allowed; with the others it is denied.
CALLS = """
GET @ | r:1 x w:1
SET @ v | w:1 r:1 x
SET @ v get | a:1 w:1
GETDEL @ | a:1 w:1 r:1
MSET a:1 v @ v | a:2 x
RENAME @ a:2 | a:1 w:1 r:1
COPY @ w:1 | r:1 w:2
SUNIONSTORE @ r:1 | w:1 r:2
ZUNIONSTORE a:z 2 a:y @ | r:1 w:1
SORT a:l BY @ | r:* x* a*
SORT a:l GET # GET @ | r:*->f *
SORT a:l STORE @ | w:1 r:1
XREAD STREAMS a:s @ 0 0 | r:1 x
KEYS @ | a:* * a* [a]:*
SCAN 0 MATCH a:* MATCH @ | r:* *
QUORATE.SCAN a: @ 9 | a; b ''
QUORATE.TAKE @ me 1000 | a:lock x
QUORATE.TAKEMANY a:l me 1000 1 @ me 1000 1 | a:lock x r:1
QUORATE.RELEASEMANY a:l me @ me | a:lock x r:1
QUORATE.EXTEND @ 1 a:h 1 a:i row | a:lock x
QUORATE.EXTEND a:lock 1 @ 1 a:i row | a:h x r:1
QUORATE.EXTEND a:lock 1 a:h 1 @ row | a:i x w:1
QUORATE.ATEND a:lock 1 DEL a:1 @ | a:2 x
@ | 'EXISTS a:1' FLUSHALL FLUSHDB RANDOMKEY DBSIZE 'SCAN 0'
EVAL "return redis.call('get', ARGV[1])" 0 @ | r:1 x
EVAL "return redis.call('set', ARGV[1], 1)" 0 @ | w:1 r:1
EVAL_RO "return redis.call('keys', ARGV[1])" 0 @ | a:* *
EVAL "return redis.call('publish', ARGV[1], 1)" 0 @ | a:1 x
"""


def cases(table):
    for row in table.strip().splitlines():
        template, _, texts = row.partition(" | ")
        for place, text in enumerate(shlex.split(texts)):
            yield template.replace("@", text or "''"), place > 0


def body(line, db=0, watches=(), holds=()):
    command = Command(db, [word.encode() for word in shlex.split(line)])
    return transaction(0, watches, [command], holds, is_atomic=True).args[1]


async def in_multi(peer, line):
    _, queued, replies = [await peer(one) for one in ("MULTI", line, "EXEC")]
    return getattr(replies[0], "code", "") if queued == b"QUEUED" else queued


async def check_table(peer, table):
    for line, is_denied in cases(table):
        assert (await peer(line) == "NOPERM") == is_denied, line


def test_rules_hold_through_every_wrapper(secured):
    @secured(keyspaces={"logs": {"database": 1}})
    async def _(site):
        eve = await site.user(TENANT)
        await eve("QUORATE.ONCE 7 0 EXISTS x")
        for number, (line, is_denied) in enumerate(cases(CALLS)):
            replies = [
                await eve(line),
                await in_multi(eve, line),
                await eve("QUORATE.EXEC", body(line)),
                await eve(f"quorate.do keyspace logs {line}"),
                await eve(f"QUORATE.ONCE 7 {2 * number + 1} {line}"),
                await eve(f"QUORATE.ONCE 7 {2 * number + 2} QUORATE.DO TIMEOUT 900 QUORATE.EXEC", body(line)),
            ]
            if not line.startswith("EVAL "):
                replies += [await eve(f"QUORATE.READ local {line}"), await eve(f"QUORATE.ASK {line}")]
            assert {reply == "NOPERM" for reply in replies} == {is_denied}, (line, replies)
        assert await eve("QUORATE.EXEC", body("GET a:1", watches=[(0, b"x", 0)])) == "NOPERM"
        assert await eve("QUORATE.EXEC", body("GET a:1", holds=[Hold(b"x", 1)])) == "NOPERM"
        assert await eve("EVAL.AS scope 0") == "NOPERM"
        await check_table(eve, "BLMPOP 0.01 @ LEFT | '1 a:l' '1 x' '00000000001 x'\nWATCH @ | r:1 x")


def test_no_spelling_runs_a_script_without_its_permissions(secured):
    @secured()
    async def _(site):
        eve = await site.user(TENANT)
        epoch = await eve("QUORATE.TAKE a:lock me 60000")
        for name in ("EVAL", "eval", "eVaL"):
            for wrapper in ("", f"QUORATE.ATEND a:lock {epoch}"):
                line = f"{wrapper} {name} \"redis.call('set', 'x', 1)\" 0"
                replies = {await eve(line), await in_multi(eve, line), await eve("QUORATE.EXEC", body(line))}
                assert replies <= {"NOPERM", "ERR"}, line
        assert (await eve("QUORATE.RELEASE a:lock me"), await site.admin("GET x")) == (1, None)


def test_a_forbidden_command_stays_forbidden_with_all_keys(secured):
    @secured()
    async def _(site):
        eve = await site.user("~* &* +@all -del")
        for line in ("DEL k", "dEl k", "QUORATE.ATEND l 1 DEL k", "EVAL \"redis.call('del', 'k')\" 0"):
            assert await eve(line) == await eve("QUORATE.EXEC", body(line)) == "NOPERM", line
        await check_table(await site.user("~* &* +@all -script|flush"), "SCRIPT @ | KILL FLUSH")


def test_the_work_of_a_check_is_bounded(secured):
    @secured()
    async def _(site):
        eve = await site.user(TENANT + "".join(f" ~{number:0400}" for number in range(99)))
        nested = transaction(0, [], [transaction(0, [], [])])
        scripts = transaction(0, [], [Command(0, [b"EVAL", b"", b"0"])] * 200)
        assert await eve("", *nested.args) == await eve("QUORATE.ATEND a:1 1 " * 500 + "DEL a:1") == "NOPERM"
        assert await eve("", *scripts.args) == await eve("MGET", *[b"a:1"] * 32_000) == "TOOLARGE"


def test_keyspaces_are_separate_on_every_route(secured):
    @secured(3, KEYSPACES)
    async def _(site):
        eve = await site.user("+@all -@admin %RW@logs~* %RW@~a:* ~c:e* ~n:e* %RW@carts~z*")
        table = """
            QUORATE.ASK KEYSPACE carts GET @ | e1 x c:e1
            QUORATE.ASK KEYSPACE carts KEYS @ | e* * z*
            QUORATE.ASK KEYSPACE notes GET @ | e1 a:1
            QUORATE.DO KEYSPACE notes SORT e1 STORE @ | n:e2 e2
            GET @ | c:e1 c:x s:1 x
            QUORATE.DO KEYSPACE logs @ | FLUSHDB FLUSHALL 'MOVE x 0' 'COPY x y DB 0' 'QUORATE.TAKE x me 1000'
            EVAL "redis.call('select', ARGV[1]) redis.call('get', 'x')" 0 @ | 1 0
        """
        await check_table(eve, table)
        assert [await eve(line) for line in ("SELECT 1", "MULTI", "SELECT 0", "GET x", "DISCARD")][3] == "NOPERM"
        await site.admin("SELECT 2")
        assert await site.admin("SET a:1 secret") == b"OK"
        eve = await site.user("+@all -@admin %RW@~* %RW@shop~*")
        await check_table(eve, "KEYS @ | a* n* *")
        await eve("SELECT 2")
        assert await eve("GET a:1") == "NOPERM"
        assert await eve("QUORATE.EXEC", body("GET a:1")) == [None]
        request = REQUESTS.encode((0, Get([b"a:1"], is_latest=True)))
        assert b"secret" not in await eve("QUORATE.DO QUORATE.RANGES shop", request)


def test_range_transactions_check_every_key(secured):
    def commit(read, written):
        return Commits([Commit(bytes(16), 0, Keys([read]), {written: None})])

    @secured(3, {"shop": KEYSPACES["shop"]})
    async def _(site):
        eve = await site.user("+@read +@write ~s:a* %R~s:r* ~s:*mine")
        reads = [Get([b"a", b"x"]), Get([RESERVED + b"mine"]), Scan(b"a", b"c", 0, 1), Describe(with_ranges=True)]
        others = [Check(Keys([], [(b"a", b"c")]), 0), Claim(bytes(16), [b"r"]), commit(b"x", b"a"), commit(b"a", b"r")]
        for request in reads + others:
            assert await eve("QUORATE.RANGES shop", REQUESTS.encode((0, request))) == "NOPERM", request
        async with site.client() as db:
            await db.ranges("shop").put("a", "1")
            await site.user("~* &* +@all -@write")
            await asyncio.sleep(1)
            assert await db.ranges("shop").get("a") == b"1"
            with pytest.raises(Denied):
                await db.ranges("shop").put("a", "2")


def test_rights_to_a_key_cover_its_pages_and_no_others(secured):
    @secured(3, {"shop": KEYSPACES["shop"]})
    async def _(site):
        eve, elements = await site.user("+@read +@write ~s:a*"), [b"x"] * 600
        async with site.client() as db:
            shop = db.ranges("shop")
            since = await shop.now()
            assert await eve("RPUSH s:a" + " x" * 600) == await site.admin("RPUSH s:b" + " secret" * 600) == 600
            await asyncio.sleep(1)
            now = await shop.now()
            assert [one.value async for one in shop.changes(since, now, "a")] == [elements]
        reply = await site.admin("QUORATE.RANGES shop", REQUESTS.encode((0, Get([b"b"], now))))
        page = RESERVED + head_in(RESPONSES.decode(reply)[1].rows[0][2]).file.id + bytes(6)
        assert await eve("QUORATE.RANGES shop", REQUESTS.encode((0, Get([page], now)))) == "NOPERM"
        assert await eve("QUORATE.RANGES shop", REQUESTS.encode((0, Get([b"a", page], now)))) == "ERR"
        assert "not its pages" in str(eve.error)


def test_scripts_cannot_write_hidden_keys(secured):
    @secured(3, KEYSPACES)
    async def _(site):
        for db, key in ((0, "c:1"), (0, "s:1"), (2, "k"), (0, "n:1")):
            line = f"EVAL \"redis.call('select', {db}) return redis.call('set', '{key}', 1)\" 0"
            assert (await site.admin(line) == b"OK") == (key == "n:1")
            await site.admin("QUORATE.EXEC", body(line))
        assert site.live()[1].node.first.state.key_count == 1


def test_scripts_are_a_permission_and_can_be_pinned(secured):
    @secured()
    async def _(site):
        assert await (await site.user("~* +@read +@write"))("EVAL_RO return 0") == "NOPERM"
        other, digest = (await site.admin("SCRIPT LOAD return;")).decode(), sha1(b"return").hexdigest()
        table = f"EVAL @ 0 | return return;\nSCRIPT LOAD @ | return return;\nEVALSHA @ 0 | {digest} {other}"
        await check_table(await site.user(f"~* &* +@all script={digest}"), table)


def test_loops_and_patterns_in_scripts_are_stopped(secured, monkeypatch):
    monkeypatch.setattr("quorate.base.common.limits.LONG_ELEMENT_COUNT_MAX", 300_000)

    @secured()
    async def _(site):
        for script in ("while true do end", "string.find(('a'):rep(99), ('a*'):rep(20) .. 'b')"):
            assert await site.admin(f'EVAL "{script}" 0') == "TOOLARGE"


def test_pushes_reveal_only_readable_keys(secured):
    @secured()
    async def _(site):
        eve = await site.user(TENANT + " &__key*")
        await site.admin("CONFIG SET notify-keyspace-events KEA")
        await check_table(eve, "QUORATE.WATCH @ | a: a '' w: quorate:tenure:\nPUBLISH @ 1 | a:1 x")
        for line in ("SUBSCRIBE a:1 x", "SSUBSCRIBE x", "PSUBSCRIBE *", "CLIENT TRACKING ON REDIRECT 1"):
            assert await eve(line) == "NOPERM"
        await eve("CLIENT TRACKING ON BCAST")
        eve.connection.send([b"PSUBSCRIBE", b"__key*"])
        await asyncio.sleep(1)
        await site.admin("MSET a:1 v w:secret v")
        await asyncio.sleep(1)
        assert (str(eve.pushes).count("a:1"), str(eve.pushes).count("secret")) == (4, 0)


def test_a_stored_reply_belongs_to_its_user(secured):
    @secured()
    async def _(site):
        ann, eve = await site.user("+@all ~x", "ann"), await site.user(TENANT)
        for line in ("SET x secret", "QUORATE.ONCE 7 0 EXISTS x", "QUORATE.ONCE 7 1 GETDEL x"):
            await ann(line)
        assert await ann("QUORATE.ONCE 7 1 GETDEL x") == b"secret"
        assert await eve("QUORATE.ONCE 7 1 GETDEL a:1") != b"secret"


def test_a_user_with_all_keys_but_few_commands_has_its_own_sessions(secured):
    @secured()
    async def _(site):
        ann, eve = await site.user("+@all ~* &*", "ann"), await site.user("~* &* +incr +exists +quorate.once")
        for line in ("SET x secret", "QUORATE.ONCE 7 0 EXISTS x"):
            await ann(line)
        assert await ann("QUORATE.ONCE 7 1 GETDEL x") == b"secret"
        await eve("QUORATE.ONCE 7 0 EXISTS n")
        assert await eve("QUORATE.ONCE 7 1 INCR n") == 1


def test_administration_and_data_are_separate(secured):
    @secured()
    async def _(site):
        operator, app = await site.user("+@admin -acl", "operator"), await site.user("~* &* +@all -@admin")
        await check_table(operator, "@ | QUORATE.SNAPSHOT 'GET k' 'QUORATE.ABSORB c lww' 'ACL SETUSER operator ~*'")
        await check_table(app, "@ | 'GET k' 'ACL LIST' 'QUORATE.ABSORB c lww' 'QUORATE.MEMBERS REMOVE 1' 'CLIENT LIST'")
        await check_table(app, "QUORATE.@ | MEMBERS REPORT 'BACKUP DESCRIBE'")
        for rules in ("+@admin", "+@admin %R@~*", "+@read ~*", "+@admin %R~*"):
            reply = await (await site.user(rules, "backup"))("QUORATE.BACKUP DESCRIBE")
            assert (reply != "NOPERM") == (rules == "+@admin %R~*")
        for line in ("SELECT 16", "COPY k users DB 16", "EVAL \"redis.call('select', 16)\" 0"):
            assert await app(line) == "ERR"
        assert await app("QUORATE.EXEC", body("GET users", db=16)) == "ERR"


@workflow(name="trip")
async def trip() -> int:
    return 7


def test_services_are_granted_by_name(secured):
    @secured()
    async def _(site):
        await site.user("+@read +@write queue=mail stream=orders workflow=trip service=web ~mine")
        async with site.client() as db:

            async def hold(name):
                async with db.lock(name):
                    await asyncio.sleep(3)

            await asyncio.gather(hold("mine"), hold("mine"), db.queue("mail").put(1), db.stream("orders").append(1))
            worker = db.workflow_worker(trip)
            assert await (await db.start(trip, id="1")) == 7
            await worker.stop()
            async with db.serve("web", port=80, check=None, drain=0, sigterm=False):
                assert await db.service("web").load()
            for call in (hold("other"), db.queue("mail2").put(1), db.stream("other").append(1)):
                with pytest.raises(Denied):
                    await call


def test_the_last_administrator_cannot_be_removed(secured):
    @secured()
    async def _(site):
        eve, users = await site.user("+@all"), site.live()[1].users
        users.configure({name: user for name, user in users.configured.items() if name != "admin"})
        for line in ("DELUSER eve", "SETUSER eve off", "SETUSER eve -@admin", "SETUSER eve resetpass"):
            assert await eve(f"ACL {line}") == "ERR"
            assert "no administrator would remain" in eve.error
        assert await eve("ACL SETUSER ann on >secret +@all") == await eve("ACL SETUSER eve -@admin") == b"OK"
