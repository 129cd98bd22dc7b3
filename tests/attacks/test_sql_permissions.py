"""Permissions apply to each database."""

import pytest

from quorate.kernel.errors import Denied
from quorate.sql.databases.store import store_of
from quorate.sqlcore import Changes, Layout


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
