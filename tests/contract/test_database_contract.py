"""Every call has the same outcome embedded, on a member and over the network. The table in the docs comes from here."""

import asyncio
import inspect
import re
from functools import cache
from pathlib import Path

import pytest

from quorate.client import Database, LocalExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import Refused
from quorate.lab.campaigns.cluster import SimCluster
from quorate.server import Keyspace, Placement, Replication, Storage
from quorate.services import Client
from quorate.sim import World, make_env
from tests.contract import database_calls
from tests.contract.database_calls import CALLS

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("database contract")]

PAGE = Path(__file__).parents[2] / "docs" / "growing.md"
STORAGE = Storage(checkpoint_entry_count=10_000, reserve_bytes=0, segment_bytes_max=1 << 20, free_bytes_min=1)
KINDS = {
    "default keyspace": None,
    "prefix in ranges": Keyspace(Placement("range", split_at=("listings:m", "scans:m", "transactions:m")), prefix="k:"),
    "leaderless prefix": Keyspace(replication=Replication(by="leaderless"), prefix="k:", conflicts="siblings"),
}
# They do not take keys: they select a keyspace by its name, or manage the client.
WITHOUT_KEYS = {"keyspace", "ranges", "audit", "spawn", "close", "is_closed"}


async def outcome(db, call):
    try:
        await asyncio.wait_for(call(db, f"k:{call.__name__}:"), 30)
    except Refused as cause:
        return f"{cause}"
    return "works"


@cache
def outcomes(kind, way):
    """Return "works" or the refusal for each call. A wrong result fails the test."""

    async def run(db):
        return {title: await outcome(db, call) for title, call in CALLS.items()}

    async def main():
        await asyncio.sleep(3)
        if way == "remote":
            async with cluster.connect(make_env(world.lab)) as db:
                return await run(db)
        node = cluster.live()[1].node
        db = Client(LocalExecutor(node, node.env))
        tasks = []
        cluster.hosts[0].incarnation.enter(lambda: tasks.append(asyncio.ensure_future(run(db))))
        while not tasks[0].done():
            await asyncio.sleep(0.5)
        return tasks[0].result()

    with World(1) as world:
        keyspaces = {"shop": KINDS[kind]} if KINDS[kind] else {}
        cluster = SimCluster(world, node_count=1 if way == "embedded" else 3, keyspaces=keyspaces, storage=STORAGE)
        cluster.start()
        return world.run(main(), timeout=seconds(600))


@pytest.mark.parametrize("way", ["remote", pytest.param("member", marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", KINDS)
def test_a_cluster_has_the_outcomes_of_an_embedded_store(kind, way):
    assert outcomes(kind, way) == outcomes(kind, "embedded")


def test_the_default_keyspace_refuses_nothing_and_the_others_say_what_to_do_instead():
    assert set(outcomes("default keyspace", "embedded").values()) == {"works"}
    for kind in KINDS:
        for text in set(outcomes(kind, "embedded").values()) - {"works"}:
            assert "shop" in text
            assert re.search(r"\b([Uu]se|choose|list|sort without) ", text), text


def test_every_method_is_called():
    source = inspect.getsource(database_calls)
    names = {name for name in vars(Database) if not name.startswith("_")} - WITHOUT_KEYS
    assert [name for name in sorted(names) if f"db.{name}(" not in source] == []


def test_the_table_in_the_docs_is_up_to_date(request):
    rows = [["call", *KINDS], ["---"] * (1 + len(KINDS))]
    for title in CALLS:
        rows.append([title, *("yes" if outcomes(kind, "embedded")[title] == "works" else "refused" for kind in KINDS)])
    table, page = "".join(f"| {' | '.join(row)} |\n" for row in rows), PAGE.read_text()
    written = re.sub(r"^\| call \|.*\n(\|.*\n)*", lambda _match: table, page, count=1, flags=re.MULTILINE)
    if request.config.getoption("--rewrite"):
        PAGE.write_text(page := written)
    assert table in page, "run this file with --rewrite"
