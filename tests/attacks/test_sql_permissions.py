"""Permissions apply to each database."""

import asyncio
import contextlib

import pytest

from quorate.kernel.errors import Denied, Refused
from quorate.services.sql_activity import ListedDatabase, end_sql_transaction, sql_activity_of
from quorate.sql.databases.store import store_of
from quorate.sqlbase.core import Changes, Layout, messages
from tests.attacks.test_console import ask


async def write(db, keyspace, name):
    writers = store_of(db, keyspace, name).writers
    ticket = await writers.begin(5)
    changes = Changes(ticket.view.top.size_bytes, b"header")
    changes.put(0, b"x" * 4096)
    changes.size_bytes = 4096
    await writers.commit(ticket, changes)


async def read(db, keyspace, name):
    pages = store_of(db, keyspace, name).pages
    return (await pages.blocks(await pages.read_head(), [0]))[0]


@pytest.mark.parametrize("keyspace", ["", "shop"])
def test_a_user_writes_or_reads_only_the_databases_that_it_was_granted(secured, keyspace):
    @secured(keyspaces={"shop": {"placement": {"by": "range"}}})
    async def _(site):
        await site.user("+@read +@write database=app")
        await site.user("+@read %R~quorate:sql:{app}:*", name="reader")
        async with site.client() as writer, site.client("reader") as reader:
            await write(writer, keyspace, "app")
            assert await read(reader, keyspace, "app") == b"x" * 4096
            for call, db, name in [(write, reader, "app"), (write, writer, "app2"), (read, writer, "app2")]:
                with pytest.raises(Denied):
                    await call(db, keyspace, name)
            for db, name in [(reader, "app"), (writer, "app2")]:
                with pytest.raises(Denied):
                    await db.executor.ask_node(db.executor.address, [b"QUORATE.BATON", Layout(name).head])


ID = b"12345678"
LOCK = messages.LockRequest(ID, 1, keys={"t": messages.SHARE, messages.row_key("t", "secret"): messages.WRITE})
RULES = {
    "eve": "+@read +@write database=app",
    "colleague": "+@read +@write database=app",
    "reader": "+@read %R~quorate:sql:{app}:*",
    "stranger": "+@read +@write database=other ~quorate:sql:{app}:turn:*",
    "operator": "+@read +quorate.sqlkill %R~quorate:sql:*",
}


def trail_of(site):
    disk = site.live()[1].node.env.disk
    with contextlib.closing(disk.open(disk.names("trail/")[0])) as file:
        return file.read(0, file.size_bytes()).decode()


async def send(db, command, database, message):
    return await db.executor.admin([command, database.turn, messages.encode(message)])


@contextlib.asynccontextmanager
async def locked(site, app):
    """Yield a client for each user, while eve has a row lock."""
    async with contextlib.AsyncExitStack() as stack:
        for name, rules in RULES.items():
            await site.user(rules, name)
        dbs = {name: await stack.enter_async_context(site.client(name)) for name in RULES}
        await write(dbs["eve"], app.keyspace, "app")
        while messages.LOCK_ANSWERS.decode(await send(dbs["eve"], b"SQL", app, LOCK)).verdict:
            pass
        yield dbs


@pytest.mark.parametrize(("keyspace", "ender"), [("", "operator"), ("shop", "eve")])
def test_writers_lock_readers_look_and_only_its_user_or_an_administrator_ends_a_transaction(secured, keyspace, ender):
    @secured(keyspaces={"shop": {"placement": {"by": "range"}}}, trail_key="k" * 32)
    async def _(site):
        async with locked(site, app := ListedDatabase(keyspace, "app")) as dbs:
            for name, command, message in [
                *((name, command, LOCK) for name in ("reader", "stranger") for command in (b"SQL", b"SQLINFO")),
                ("stranger", b"SQLINFO", messages.Inquiry()),
                ("colleague", b"SQL", messages.Termination(ID.hex())),
            ]:
                with pytest.raises(Denied):
                    await send(dbs[name], command, app, message)
            for name in ("colleague", "reader", "stranger"):
                with pytest.raises(Denied):
                    await end_sql_transaction(dbs[name], app, ID.hex())
            for message in (messages.End(ID, 9), messages.Heartbeat([], finished=[ID])):
                await send(dbs["colleague"], b"SQL", app, message)
            [one] = (await sql_activity_of(dbs["reader"], app)).transactions
            assert (one.holds, "user eve" in one.client, "secret" in str(one)) == ("locks in t", True, False)
            await end_sql_transaction(dbs[ender], app, ID.hex())
            answer = messages.LOCK_ANSWERS.decode(await send(dbs["eve"], b"SQL", app, LOCK))
            assert answer.verdict is messages.Verdict.ENDED
            assert (f"quorate.sqlkill {app.turn.decode()} {ID.hex()}" in trail_of(site)) == (ender == "operator")


def test_the_reports_of_a_reader_are_limited_and_leave_room_for_writers(secured, monkeypatch):
    def report(number, statement="", age_ms=0):
        return messages.Report(b"%8d" % number, messages.Origin("host", 1), statement, age_ms, 0, False)

    monkeypatch.setattr("quorate.node.server.sql.coordinator._TRANSACTION_COUNT_MAX", 20)

    @secured()
    async def _(site):
        async with locked(site, app := ListedDatabase("", "app")) as dbs:
            for bad in (report(1, "x" * 1_000), report(1, age_ms=-1), report(10**9)):
                with pytest.raises(Refused, match="cannot be decoded"):
                    await send(dbs["reader"], b"SQLINFO", app, messages.Heartbeat([bad]))
            slow = [(f"SELECT c{number}", number) for number in range(100)]
            await send(dbs["reader"], b"SQLINFO", app, messages.Heartbeat(list(map(report, range(30))), slow=slow))
            await send(dbs["colleague"], b"SQL", app, messages.LockRequest(b"87654321", 1))
            activity = await sql_activity_of(dbs["reader"], app)
            assert (activity.open_count, [one.longest_ms for one in activity.slowest]) == (11, list(range(99, 79, -1)))


def test_the_console_applies_the_same_permissions(secured, monkeypatch):
    monkeypatch.setattr("quorate.node.server.console.sql_views.PAGE_COUNT", 1)

    @secured(ports={"http": 80}, keyspaces={"shop": {"placement": {"by": "range"}}}, trail_key="k" * 32)
    async def _(site):
        async def listed(user, **query):
            page = await ask(site, "databases", f"{user}:hunter2", **query)
            rows = [(one["name"], one["size_bytes"], one["activity"]["open_count"]) for one in page["databases"]]
            return rows + (await listed(user, after=page["next"]) if page["next"] else [])

        async with locked(site, ListedDatabase("", "app")) as dbs:
            await write(dbs["stranger"], "shop", "other")
            await asyncio.sleep(0.2)  # until it has given up the turn
            app, other = ("app", 4096, 1), ("other", 4096, 0)
            assert [await listed(user) for user in ("reader", "stranger", "operator")] == [[app], [other], [app, other]]
            assert await listed("operator", name="shop/other") == [other]
            assert await ask(site, "databases", "stranger:hunter2", name="app") == 403
            assert await ask(site, "databases", "") == 401
            for user in RULES:
                reply = await ask(site, "transaction/end", f"{user}:hunter2", body={"name": "app", "id": ID.hex()})
                assert ID.hex() in reply if user in ("eve", "operator") else reply == 403, user
            assert "transaction/end" in trail_of(site)


def test_commands_that_commit_with_rows_need_the_rights_of_the_user(secured):
    @secured()
    async def _(site):
        async with locked(site, ListedDatabase("", "app")) as dbs:
            (tx := dbs["colleague"].transaction()).put("secret", "x")
            request = messages.LockRequest(b"87654321", 1, written=messages.Written({}, {}, rows=b"\x90"))
            args = [b"SQL", Layout("app").turn(""), messages.encode(request), b"", tx._as_command([])[0].args[1]]
            with pytest.raises(Denied, match="'secret' key"):
                await dbs["colleague"].executor.admin(args)
