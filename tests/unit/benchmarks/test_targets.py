"""The table of targets, and the bare nodes that bound it."""

import asyncio
import contextlib

import pytest

from benchmarks.bare import BareSystem
from benchmarks.targets import measure_targets, to_line
from benchmarks.timing import Paired
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.processes import NotInstalled


@pytest.mark.parametrize(
    ("ratio", "target", "shown"),
    [(1.4, "1.4", "1.4"), (1.39, "1.4", "1.4, missed"), (5, "at most 5", "at most 5"), (6, "at most 5", "missed")],
)
def test_a_missed_target_is_marked(ratio, target, shown):
    line = to_line(Paired("work", "peer", ratio, (1400, 1000), (0.5, 12)), target)
    assert line.endswith(f"{shown} | 1,400 | 1,000 | 0.50 | 12.0 |")
    assert ("missed" in line) == ("missed" in shown)


def test_a_missing_peer_is_named_after_the_table():
    async def missing():
        raise NotInstalled("no etcd", package="etcd-server")

    async def present():
        return [Paired("jobs", "PostgreSQL", 2, (2, 1))]

    async def lines():
        return [line async for line in measure_targets({"reads": (missing, ["4.5"]), "jobs": (present, ["1.5"])})]

    assert asyncio.run(lines())[1:] == [
        "| jobs | PostgreSQL | 2.00 | 1.5 | 2 | 1 |  |  |",
        "\nreads is left out: no etcd: install the etcd-server package",
    ]


@pytest.mark.real
def test_bare_nodes_log_a_write_on_a_majority_and_return_it():
    async def main():
        async with contextlib.AsyncExitStack() as stack:
            system = await start_cluster("quorate", stack, BareSystem())
            client = system.client(0)
            stack.push_async_callback(client.close)
            await client.command("SET", "key", "a durable value")
            logs = [path.read_bytes()[:100] for path in system._directory.glob("node-*/log")]
            return await client.command("GET", "key"), sum(b"a durable value" in log for log in logs)

    value, copy_count = asyncio.run(main())
    assert value == "a durable value"
    assert copy_count >= 2
