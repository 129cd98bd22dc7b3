"""Upgrades of real processes: node by node from the previous release, and with a stop from any release."""

import asyncio
import contextlib
import itertools
import json
import os
import random
import re
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest
import redis

import quorate
import quorate.sql
import quorate.sync
from quorate.base.common.releases import ROLLBACK_FORMAT, STOP_ADVICE
from quorate.base.runtime import free_address, read_formats
from quorate.check import Event, History, check
from quorate.cli.access import Access
from quorate.cli.deploy.command import _check_releases
from quorate.client import Rollout
from quorate.kernel import FORMAT, seconds
from quorate.kernel.errors import DefiniteError, OperationError, Refused
from quorate.lab.processes import Children
from quorate.services import step, workflow
from tests.releases import invoices
from tests.releases.shelves import Shelves
from tests.releases.trees import (
    FIFTH,
    FIRST,
    FOURTH,
    PREVIOUS,
    PREVIOUS_VERSION,
    ROOT,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    environment_of,
    source_tree,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]
# Few trailing entries, so that a restarted node needs a snapshot of the other version.
SETTINGS = """
admin_password = "secret"
group_count = 2
storage = { checkpoint_entry_count = 30, trailing_entry_count = 5 }
timing = { election_timeout_ms = 1000, heartbeat_interval_ms = 200 }
keyspaces.shop = { database = 5, placement = { by = "range", split_at = ["r1"] } }
keyspaces.books = { placement = { by = "range" } }
keyspaces.carts = { replication = { by = "leaderless" } }
"""
FORMATS = {FIRST: 1, SECOND: 2, THIRD: 3, FOURTH: 4, FIFTH: 5, SIXTH: 5, SEVENTH: 6}
SCRIPT = b"return redis.call('APPEND', KEYS[1], math.random(9) .. redis.pcall('QUORATE.FORMAT').err:len())"


@step
async def double(number: int) -> int:
    return 2 * number


@workflow
async def doubles(count: int) -> int:
    return sum([await double(number) for number in range(count)])


class Cluster:
    def __init__(self, directory, settings=SETTINGS):
        self.settings = settings
        self.directory, self.children, self.events, self.is_done = directory, Children(), [], False
        self.peers, self.redis = ({node: free_address() for node in (1, 2, 3)} for _ in range(2))
        self.at = ",".join(str(self.redis[node]) for node in (1, 2, 3))
        self.url, self.writers = f"quorate://{self.at}", []

    def start(self, node, tree):
        """Kill a node if it runs, and start it from a source tree."""
        path = self.directory / f"{node}.toml"
        lines = [f'node = {node}\ndata = "{self.directory / str(node)}"{self.settings}']
        lines.append(f'listen = {{ peer = "{self.peers[node]}", redis = "{self.redis[node]}", http = "" }}')
        lines += [f'peers.{one} = "{self.peers[one]}"\nredis.{one} = "{self.redis[one]}"' for one in (1, 2, 3)]
        path.write_text("\n".join(lines))
        self.children.send(node, signal.SIGKILL)
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(path)]
        self.children.start(node, command, log=path.with_suffix(".log"), environment=environment_of(tree))

    def start_writer(self, writer, tree):
        """Start a program that writes SQL and objects with the client of a source tree."""
        command = [sys.executable, invoices.__file__, self.url, writer]
        self.children.start(writer, command, log=self.directory / f"{writer}.log", environment=environment_of(tree))
        self.writers.append(writer)

    def invoices_of(self, writer):
        output = (self.directory / f"{writer}.log").read_text()
        assert "Traceback" not in output, output
        return re.findall(r"added (\S+)\n", output)

    async def require_all_invoices(self):
        for writer in self.writers:
            self.children.send(writer, signal.SIGTERM)
        await until(lambda: not any(map(self.children.is_running, self.writers)))
        names = [name for writer in self.writers for name in self.invoices_of(writer)]
        await asyncio.to_thread(invoices.require_exactly, self.url, names)

    async def stop(self):
        for node in (1, 2, 3):
            self.children.send(node, signal.SIGTERM)
        await until(lambda: not any(map(self.children.is_running, (1, 2, 3))))

    def log_of(self, node):
        return (self.directory / f"{node}.log").read_text()

    def formats(self):
        return {read_formats(self.directory / str(node))[1] for node in (1, 2, 3)}

    async def cli(self, *words):
        """Return the exit status and the output of today's command."""
        command = [sys.executable, "-m", "quorate", *words, f"--at={self.at}"]
        environment = os.environ | {"QUORATE_ADMIN_PASSWORD": "secret", "COLUMNS": "500"}
        options = {"env": environment, "capture_output": True, "text": True, "timeout": 100}
        done = await asyncio.to_thread(subprocess.run, command, **options)
        return done.returncode, done.stdout + done.stderr

    async def versions(self):
        _status, output = await self.cli("status")
        return [line for line in output.splitlines() if line.startswith("version ")]

    async def ask(self, node, *args):
        """Return the reply to a command that can be repeated, as soon as the node serves."""
        with redis.Redis(*self.redis[node], socket_timeout=10) as client:
            async with asyncio.timeout(120):
                while True:
                    with contextlib.suppress(redis.RedisError):
                        return await asyncio.to_thread(client.execute_command, *args)
                    await asyncio.sleep(0.2)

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
        start, counts = len(self.events), {writer: len(self.invoices_of(writer)) for writer in self.writers}
        await until(lambda: all(len(self.invoices_of(writer)) > count for writer, count in counts.items()))
        await until(lambda: sum(event.type == "ok" for event in self.events[start:]) >= 20)

    async def require_equal_replicas(self, db):
        """Compare a value that holds the results of all scripts, and the revision at one entry."""
        version = await db.put("mark", "")
        replies = [
            [await db.executor.ask_node(self.redis[node], [b"QUORATE.GET", key]) for key in (b"script", b"mark")]
            for node in (1, 2, 3)
        ]
        assert all(script.startswith(replies[0][0][0]) and mark == version for (script, _), (_, mark) in replies)

    async def require_services(self, node):
        """Today's client uses a node of either version."""

        async def buy(number):
            async with db.lock(f"seat-{number}"):
                await db.queue("mails").put(number)
            return await (await db.start(doubles, number)).result()

        async with quorate.connect(f"quorate://{self.redis[node]}", timeout=60) as db:
            mails = []

            @db.queue("mails").worker(concurrency=8)
            async def send(job):
                mails.append(job.payload)

            db.workflow_worker(doubles)
            assert await asyncio.gather(*map(buy, range(5))) == [0, 0, 2, 6, 12]
            await until(lambda: len(set(mails)) == 5)
            await send.stop()

    async def require_reverse_scans(self):
        for node in (1, 2, 3):
            async with quorate.connect(f"quorate://{self.redis[node]}") as db, db.ranges("shop").transaction() as tx:
                rows = [row async for row in tx.scan("r")]
                assert await tx.reverse_page("r", "s", 9) == rows[::-1]


async def until(is_so):
    async with asyncio.timeout(120):
        while not is_so():
            await asyncio.sleep(0.1)


async def roll(cluster, rollout, db, tree, *nodes):
    async def start(node, _address):
        cluster.start(node, tree)

    await rollout.restart(start, only=nodes)
    for node in nodes or (1, 2, 3):
        status = json.loads(await db.executor.ask_node(cluster.redis[node], [b"QUORATE.STATUS"]))
        assert status["version"] == (quorate.__version__ if tree == ROOT else PREVIOUS_VERSION)
    await cluster.serve()
    await cluster.require_equal_replicas(db)
    await cluster.require_reverse_scans()
    for node in (1, 2):
        await cluster.require_services(node)


async def require_long_script(cluster, db, run_count):
    await db.execute("EVAL", "for n = 1, 30000 do redis.call('INCR', KEYS[1]) end", 1, "long")
    first, *others = [await db.executor.ask_node(cluster.redis[node], [b"QUORATE.GET", b"long"]) for node in (1, 2, 3)]
    assert others == [first, first]
    assert int(first[0]) == 30_000 * run_count


async def roll_forth_and_back(cluster, rollout, db, previous):
    """Each version leads the other and is killed as the leader. Then all nodes are upgraded, and all rolled back."""
    await roll(cluster, rollout, db, ROOT, 1)
    assert [line.partition(";")[0] for line in await cluster.versions()] == [
        f"version {PREVIOUS_VERSION} (node 2 3)",
        f"version {quorate.__version__} (node 1)",
    ]
    await require_long_script(cluster, db, 1)
    for node, tree in ((1, ROOT), (2, previous)):
        await db.executor.admin([b"TRANSFER", b"%d" % node])
        await cluster.serve()
        cluster.start(node, tree)
        await roll(cluster, rollout, db, previous, 3)
    await roll(cluster, rollout, db, ROOT, 2, 3)
    assert cluster.formats() == {ROLLBACK_FORMAT}
    await roll(cluster, rollout, db, previous)
    await roll(cluster, rollout, db, ROOT)
    assert await rollout.finalize() == FORMAT
    assert await cluster.versions() == [f"version {quorate.__version__} (node 1 2 3); format {FORMAT}"]
    await require_long_script(cluster, db, 2)


def run(cluster, main):
    with contextlib.closing(cluster.children):
        asyncio.run(main)
    assert not [log.name for log in cluster.directory.glob("*.log") if "Traceback" in log.read_text()]


def test_a_cluster_is_upgraded_and_downgraded_under_load_and_kills(tmp_path):
    async def main():
        url = f"quorate://{cluster.redis[1]},{cluster.redis[2]}"
        async with (
            quorate.connect(url, user="admin", password="secret", timeout=120) as db,
            asyncio.TaskGroup() as tasks,
        ):
            for node in (1, 2, 3):
                cluster.start(node, previous)
                tasks.create_task(cluster.load(node))
            cluster.start_writer("old", previous)
            cluster.start_writer("new", ROOT)
            await cluster.serve()
            await db.keyspace("carts").put("cart", "old")
            await asyncio.to_thread(shelves.fill, 700)
            await roll_forth_and_back(cluster, Rollout(db.executor, lambda _line: None, seconds(120)), db, previous)
            await asyncio.to_thread(shelves.require_whole)
            await asyncio.to_thread(shelves.fill, 10)
            await asyncio.to_thread(shelves.require_whole)
            assert await cluster.cli("cluster", "doctor", "--keyspace=shop") == (0, "sound\n")
            await cluster.serve()
            await cluster.require_equal_replicas(db)
            assert await db.keyspace("carts").get("cart") == b"old"
            await cluster.require_all_invoices()
            cluster.is_done = True

    cluster, previous = Cluster(tmp_path), source_tree(PREVIOUS)
    shelves = Shelves(cluster.redis[2], ranges_database=5)
    run(cluster, main())
    assert check(History(cluster.events), "register").verdict == "valid"


async def found(cluster, commit):
    for node in (1, 2, 3):
        cluster.start(node, source_tree(commit))
    for node in (1, 2, 3):
        await cluster.ask(node, "SET", f"old-{node}", commit)


@pytest.mark.parametrize("commit", [SIXTH, FIFTH])
def test_an_older_release_is_refused_with_advice_before_any_node_is_stopped(commit, tmp_path):
    async def main():
        await found(cluster, commit)
        for words in (("status", "--check"), ("rollout", "restart"), ("rollout", "finalize")):
            status, output = await cluster.cli(*words)
            assert (status, STOP_ADVICE in output) == (1, True), output
        nodes = [
            SimpleNamespace(node=node, config=SimpleNamespace(redis={node: str(cluster.redis[node])}))
            for node in (1, 2, 3)
        ]
        with pytest.raises(Refused, match=f"nothing was changed.*{STOP_ADVICE}.*--allow-downtime"):
            await asyncio.to_thread(_check_releases, nodes, Access(cluster.at, {}))
        assert [cluster.log_of(node).count(" is up") for node in (1, 2, 3)] == [1, 1, 1]

        cluster.start(2, ROOT)  # node 1 connects to it, and it connects to node 3
        await until(lambda: all(STOP_ADVICE in cluster.log_of(node) for node in (1, 2, 3)))
        peers = json.loads(await cluster.ask(2, "QUORATE.STATUS"))["peers"]
        assert [(peer["reachable"], STOP_ADVICE in peer["obstacle"]) for peer in peers] == [(False, True)] * 2
        await cluster.ask(1, "SET", "meanwhile", "written")

        cluster.start(2, source_tree(commit))  # the mistake can be undone
        assert await cluster.ask(2, "GET", "meanwhile") == b"written"

    cluster = Cluster(tmp_path)
    run(cluster, main())


@pytest.mark.parametrize("commit", FORMATS)
def test_a_stopped_cluster_of_any_release_starts_and_finalizes_itself(commit, tmp_path):
    async def main():
        await found(cluster, commit)
        if commit != FIRST:
            await asyncio.to_thread(shelves.fill, 300)
        assert cluster.formats() == {FORMATS[commit]}
        await cluster.stop()

        for node in (1, 2):
            cluster.start(node, ROOT)
        await cluster.ask(1, "SET", "early", "new")
        await asyncio.sleep(1)
        assert is_previous or max(cluster.formats()) < ROLLBACK_FORMAT, "it waits for all members"
        cluster.start(3, ROOT)
        await until(lambda: cluster.formats() == {ROLLBACK_FORMAT if is_previous else FORMAT})

        for node in (1, 2, 3):
            await cluster.ask(node, "SET", f"new-{node}", "new")
            values = [
                await cluster.ask(node, "GET", key) for key in ("old-1", "old-2", "old-3", "early", f"new-{node}")
            ]
            assert values == [commit.encode()] * 3 + [b"new"] * 2
            status = json.loads(await cluster.ask(node, "QUORATE.STATUS"))
            assert (status["version"], status["format"]) == (quorate.__version__, *cluster.formats())
        if commit != FIRST:
            await asyncio.to_thread(shelves.require_whole)
            await asyncio.to_thread(shelves.fill, 10)
            await asyncio.to_thread(shelves.require_whole)

    is_previous = commit == PREVIOUS
    cluster = Cluster(tmp_path, "" if commit == FIRST else SETTINGS)  # the first release lacks those features
    shelves = Shelves(cluster.redis[2], ranges_database=5)
    run(cluster, main())
