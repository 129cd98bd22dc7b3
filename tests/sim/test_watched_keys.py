"""A watched key does not take the shortcuts of plain writes away from other keys."""

import asyncio

import pytest

from quorate.client import Connection, LocalExecutor
from quorate.node.store import KeyValueStore
from quorate.node.store.state.space import Space
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env

WATCHES = {
    "prefix": ["QUORATE.WATCH wa"],
    "blocked client": ["BLPOP watched 0"],
    "cached prefix": ["CLIENT TRACKING ON BCAST PREFIX wa"],
    "cached key": ["CLIENT TRACKING ON", "GET watched"],
    "embedded": [],
}
WRITES = ["SET text a", "SET expiring a EX 100", "INCR number", "HINCRBY hash field 1"]


def count_calls(monkeypatch, owner, name):
    calls, method = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda this, first, *rest: calls.append(first) or method(this, first, *rest))
    return calls


@pytest.mark.parametrize("kind", WATCHES)
def test_only_the_watched_key_takes_the_long_way(kind, monkeypatch):
    async def send(connection, lines):
        for line in lines:
            await connection.request(line.encode().split())

    async def main():
        await asyncio.sleep(2)
        writer, watcher = [await Connection.open(env.streams, cluster.address_of(0)) for _ in range(2)]
        watching = asyncio.create_task(send(watcher, WATCHES[kind]))
        if kind == "embedded":
            await LocalExecutor(cluster.servers[1].node, env).watch(b"wa", lambda _change: None)
        await send(writer, 2 * WRITES)
        reported, run = count_calls(monkeypatch, Space, "note_change"), count_calls(monkeypatch, KeyValueStore, "run")

        await send(writer, [*3 * WRITES, "SET watched a"])

        assert reported == [b"watched"]
        assert sum(b"text" in command.args for command in run) == 0
        watching.cancel()

    with World(1) as world:
        cluster, env = SimCluster(world, node_count=1), make_env(world.lab)
        cluster.start()
        world.run(main())
