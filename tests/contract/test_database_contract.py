"""Every call has the same outcome embedded, on a member and over the network. The table in the docs comes from here."""

import asyncio
import inspect
import re
from pathlib import Path

import pytest

from quorate.client import Database, LocalExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import Refused
from quorate.node.server import Keyspace, Placement, Replication, Storage
from quorate.races.cluster.cluster import SimCluster
from quorate.services import Client
from quorate.sim import World, make_env
from tests.contract import database_calls
from tests.contract.database_calls import CALLS

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs" / "keys/what-works-where.md"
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


@pytest.mark.parametrize("way", ["remote", pytest.param("member", marks=pytest.mark.long)])
def test_a_cluster_has_the_outcomes_of_an_embedded_store_and_the_docs_list_them(way, request):
    embedded = {kind: outcomes(kind, "embedded") for kind in KINDS}
    assert {kind: outcomes(kind, way) for kind in KINDS} == embedded
    assert set(embedded["default keyspace"].values()) == {"works"}
    for refusal in {text for column in embedded.values() for text in column.values()} - {"works"}:
        assert "shop" in refusal, "it names the keyspace"
        assert re.search(r"[;.] (in Python, )?([Uu]se|choose|list|sort without) ", refusal), "it names the alternative"

    rows = [["call", *KINDS], ["---"] * (1 + len(KINDS))]
    alike = {}
    for call in CALLS:
        verdicts = ("yes" if embedded[kind][call] == "works" else "refused" for kind in KINDS)
        prefix, name = re.fullmatch(r"(`execute`: |)(.*)", call).groups()
        alike.setdefault((prefix, *verdicts), []).append(name)
    rows += [[prefix + "; ".join(names), *verdicts] for (prefix, *verdicts), names in alike.items()]
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    if request.config.getoption("--rewrite"):
        PAGE.write_text(re.sub(r"\| call \|.*\n(\|.*\n)*", lambda _match: table, PAGE.read_text(), count=1))
    assert table + "\n" in PAGE.read_text(), "run this file with --rewrite"


def test_every_method_is_called():
    source = inspect.getsource(database_calls)
    names = {name for name in vars(Database) if not name.startswith("_")} - WITHOUT_KEYS
    assert [name for name in sorted(names) if f"db.{name}(" not in source] == []
