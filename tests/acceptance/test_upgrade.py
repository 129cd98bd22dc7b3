"""The previous release next to the current code, in real processes."""

import asyncio
import contextlib
import itertools
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from quorate.check import Event, History, check
from quorate.client import Rollout
from quorate.kernel import seconds
from quorate.kernel.errors import DefiniteError, OperationError, Refused
from quorate.lab.processes import Children
from quorate.lab.processes.programs import NotInstalled, program
from quorate.runtime import free_address

pytestmark = [pytest.mark.real, pytest.mark.soak]
ROOT = Path(__file__).parents[2]
PREVIOUS = "a3a98a9"
# Few trailing entries, so that a restarted node needs a snapshot of the other version.
SETTINGS = """
admin_password = "secret"
group_count = 2
storage = { checkpoint_entry_count = 30, trailing_entry_count = 5 }
timing = { election_timeout_ms = 1000, heartbeat_interval_ms = 200 }
keyspaces.shop = { placement = { by = "range", split_at = ["r1"] } }
keyspaces.carts = { replication = { by = "leaderless" } }
"""
SCRIPT = b"return redis.call('APPEND', KEYS[1], math.random(9) .. redis.pcall('QUORATE.FORMAT').err:len())"


@pytest.fixture
def previous(tmp_path):
    command = [program("git", package="git"), "archive", PREVIOUS, "src"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise NotInstalled(f"this clone lacks commit {PREVIOUS}", package="previous release")
    subprocess.run(["tar", "x"], cwd=tmp_path, input=archive.stdout, check=True)
    return tmp_path


class Cluster:
    def __init__(self, directory):
        self.directory, self.children, self.events, self.is_done = directory, Children(), [], False
        self.peers, self.redis = ({node: free_address() for node in (1, 2, 3, 4)} for _ in range(2))

    def start(self, node, tree):
        """Kill a node if it runs, and start it from a source tree."""
        path = self.directory / f"{node}.toml"
        lines = [f'node = {node}\ndata = "{self.directory / str(node)}"\njoin = {str(node == 4).lower()}{SETTINGS}']
        lines.append(f'listen = {{ peer = "{self.peers[node]}", redis = "{self.redis[node]}", http = "" }}')
        lines += [f'peers.{one} = "{self.peers[one]}"\nredis.{one} = "{self.redis[one]}"' for one in {1, 2, 3, node}]
        path.write_text("\n".join(lines))
        self.children.send(node, signal.SIGKILL)
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(path)]
        self.children.start(node, command, log=path.with_suffix(".log"), environment={"PYTHONPATH": f"{tree}/src"})

    def record(self, kind, **fields):
        self.events.append(Event(index=len(self.events), type=kind, **fields))

    async def load(self, node):
        rng = random.Random(node)
        async with quorate.connect(f"quorate://{self.redis[node]}") as db:
            for process in itertools.takewhile(lambda _: not self.is_done, itertools.count(node, 3)):
                key, value = rng.choice(["a", "b", "r0", "r2"]), rng.choice([None, b"%d" % process])
                target = db.ranges("shop") if key[0] == "r" else db
                call = {"process": process, "f": "write" if value else "read", "key": key}
                self.record("invoke", value=value, **call)
                try:
                    result = await (target.put(key, value) if value else target.get(key))
                    self.record("ok", value=value or result, **call)
                except OperationError as cause:
                    self.record("fail" if isinstance(cause, DefiniteError) else "info", **call)
                with contextlib.suppress(OperationError):
                    await db.executor.write([b"EVAL", SCRIPT, b"1", b"script"])
                await asyncio.sleep(0.1)

    async def serve(self):
        """Wait until clients have made progress."""
        start = len(self.events)
        await until(lambda: sum(event.type == "ok" for event in self.events[start:]) >= 20)

    async def require_equal_replicas(self, db):
        """Compare a value that holds the results of all scripts, and the revision at one entry."""
        version = await db.put("mark", "")
        replies = [
            [await db.executor.ask_node(self.redis[node], [b"QUORATE.GET", key]) for key in (b"script", b"mark")]
            for node in (1, 2, 3)
        ]
        assert all(script.startswith(replies[0][0][0]) and mark == version for (script, _), (_, mark) in replies)


async def until(is_so):
    async with asyncio.timeout(120):
        while not is_so():
            await asyncio.sleep(0.1)


async def change_versions(cluster, db, previous):
    lines = []
    rollout = Rollout(db.executor, lines.append, seconds(120))

    async def roll(tree, *nodes):
        async def start(node, _address):
            cluster.start(node, tree)

        await rollout.restart(start, only=nodes)
        assert lines[-1].endswith(quorate.__version__ if tree == ROOT else "0.1.0")
        await cluster.serve()
        await cluster.require_equal_replicas(db)

    await cluster.serve()
    await db.keyspace("carts").put("cart", "old")
    await roll(ROOT, 1)
    with pytest.raises(Refused, match="does not support format 2"):
        await db.executor.ask_node(cluster.redis[1], [b"QUORATE.FINALIZE"])
    for node, tree in ((1, ROOT), (2, previous)):  # each version leads the other, and is killed as the leader
        await db.executor.admin([b"TRANSFER", b"%d" % node])
        await cluster.serve()
        cluster.start(node, tree)
        await roll(previous, 3)
    await roll(ROOT, 2, 3)
    await roll(previous)
    await roll(ROOT)
    assert await rollout.finalize() == 2
    await cluster.serve()
    cluster.start(3, previous)
    await until(lambda: not cluster.children.is_running(3))
    assert "(format 2)" in (cluster.directory / "3.log").read_text()
    cluster.start(3, ROOT)
    cluster.start(4, previous)
    await db.executor.admin([b"MEMBERS", b"EDGE", b"4", str(cluster.peers[4]).encode()])
    await until(lambda: "node 4 supports only 1" in (cluster.directory / "4.log").read_text())
    await rollout.restart(only=[1])
    await cluster.serve()
    await cluster.require_equal_replicas(db)
    assert await db.keyspace("carts").get("cart") == b"old"


def test_a_cluster_is_upgraded_and_downgraded_under_load_and_kills(previous, tmp_path):
    async def main():
        url = f"quorate://{cluster.redis[1]},{cluster.redis[2]}"
        async with (
            quorate.connect(url, user="admin", password="secret", timeout=120) as db,
            asyncio.TaskGroup() as tasks,
        ):
            for node in (1, 2, 3):
                cluster.start(node, previous)
                tasks.create_task(cluster.load(node))
            await change_versions(cluster, db, previous)
            cluster.is_done = True

    cluster = Cluster(tmp_path)
    with contextlib.closing(cluster.children):
        asyncio.run(main())
    assert check(History(cluster.events), "register").verdict == "valid"
    assert not [log.name for log in tmp_path.glob("*.log") if "Traceback" in log.read_text()]
