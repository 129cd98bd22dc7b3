"""An earlier release next to the current code, in real processes."""

import asyncio
import contextlib
import itertools
import json
import random
import re
import signal
import sqlite3
import sys

import pytest
from quorate.runtime import free_address

import quorate
import quorate.sql
import quorate.sync
from quorate.check import Event, History, check
from quorate.client import Rollout
from quorate.kernel import FORMAT, seconds
from quorate.kernel.errors import DefiniteError, OperationError, Refused
from quorate.lab.processes import Children
from quorate.services import step, workflow
from tests.releases import invoices
from tests.releases.shelves import Shelves
from tests.releases.trees import FIFTH, FOURTH, ROOT, SECOND, SIXTH, THIRD, environment_of, run_python, source_tree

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
RELEASES = {
    "a3a98a9": "0.1.0",
    SECOND: "0.2.0+08a2ed9",
    THIRD: "0.2.0+b6904740",
    FOURTH: "0.3.0",
    FIFTH: "0.4.0",
    SIXTH: "0.5.0",
}
SCRIPT = b"return redis.call('APPEND', KEYS[1], math.random(9) .. redis.pcall('QUORATE.FORMAT').err:len())"


@step
async def double(number: int) -> int:
    return 2 * number


@workflow
async def doubles(count: int) -> int:
    return sum([await double(number) for number in range(count)])


class Cluster:
    def __init__(self, directory, old_format):
        self.old_format = old_format
        self.directory, self.children, self.events, self.is_done = directory, Children(), [], False
        self.peers, self.redis = ({node: free_address() for node in (1, 2, 3, 4)} for _ in range(2))
        self.url, self.writers = f"quorate://{self.redis[1]},{self.redis[2]},{self.redis[3]}", []

    def start(self, node, tree):
        """Kill a node if it runs, and start it from a source tree."""
        path = self.directory / f"{node}.toml"
        lines = [f'node = {node}\ndata = "{self.directory / str(node)}"\njoin = {str(node == 4).lower()}{SETTINGS}']
        lines.append(f'listen = {{ peer = "{self.peers[node]}", redis = "{self.redis[node]}", http = "" }}')
        lines += [f'peers.{one} = "{self.peers[one]}"\nredis.{one} = "{self.redis[one]}"' for one in {1, 2, 3, node}]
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

    def require_objects_but_no_sql(self, node):
        with quorate.sync.connect(f"quorate://{self.redis[node]}", timeout=60) as db:
            db.objects("early").put(name := f"{node}-0", invoices.scan_of(name))
            assert db.objects("early").get(name) == invoices.scan_of(name)
            with (
                pytest.raises(sqlite3.OperationalError, match="format 3" if node == 1 else "unknown command"),
                contextlib.closing(quorate.sql.open(db, "books")) as sql,
            ):
                sql.execute(invoices.TABLE)

    async def versions(self):
        at = self.url.removeprefix("quorate://")
        output = await asyncio.to_thread(run_python, ROOT, "-m", "quorate", "status", f"--at={at}")
        return [line for line in output.decode().splitlines() if line.startswith("version ")]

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
        """Today's client combines requests and has newer commands, which a node of either version may get."""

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

    async def require_no_wrong_order(self):
        """An old gateway or range ignores the direction of a scan. The client must notice that."""
        for node in (1, 2, 3):
            async with quorate.connect(f"quorate://{self.redis[node]}") as db, db.ranges("shop").transaction() as tx:
                rows = [row async for row in tx.scan("r")]
                assert await tx.reverse_page("r", "s", 9) in (None, rows[::-1])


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
        assert status.get("format_max", 1) == (FORMAT if tree == ROOT else cluster.old_format)
    await cluster.serve()
    await cluster.require_equal_replicas(db)
    await cluster.require_no_wrong_order()
    for node in (1, 2):
        await cluster.require_services(node)


async def require_refusal_to_finalize(cluster, db, previous):
    with pytest.raises(Refused, match=f"does not support format {FORMAT}"):
        await db.executor.ask_node(cluster.redis[1], [b"QUORATE.FINALIZE"])
    assert await cluster.versions() == [
        f"version {RELEASES[previous.name]} (node 2 3); format {cluster.old_format}",
        f"version {quorate.__version__} (node 1); format {cluster.old_format}, the upgrade is not finalized",
    ]
    if cluster.old_format < 3:
        for node in (1, 2):
            await asyncio.to_thread(cluster.require_objects_but_no_sql, node)


async def finalize(cluster, rollout, previous):
    assert await rollout.finalize() == FORMAT
    assert await cluster.versions() == [f"version {quorate.__version__} (node 1 2 3); format {FORMAT}"]
    if cluster.old_format < 3:
        async with quorate.connect(cluster.url, timeout=60) as db:
            assert await db.objects("early").get("2-0") == invoices.scan_of("2-0")
        cluster.start_writer("new", ROOT)
    await cluster.serve()
    cluster.start(3, previous)
    await until(lambda: not cluster.children.is_running(3))
    refusal = (cluster.directory / "3.log").read_text().splitlines()[-1]
    assert f"format {FORMAT}" in refusal
    cluster.start(3, ROOT)
    await until(lambda: " is up" in (cluster.directory / "3.log").read_text().rpartition(refusal)[2])


async def require_long_script(cluster, db, run_count):
    await db.execute("EVAL", "for n = 1, 30000 do redis.call('INCR', KEYS[1]) end", 1, "long")
    first, *others = [await db.executor.ask_node(cluster.redis[node], [b"QUORATE.GET", b"long"]) for node in (1, 2, 3)]
    assert others == [first, first]
    assert int(first[0]) == 30_000 * run_count


async def roll_once(cluster, rollout, db, previous):
    """A node that has led with the new version is rolled back; then all are upgraded."""
    await roll(cluster, rollout, db, ROOT, 1)
    await require_refusal_to_finalize(cluster, db, previous)
    await db.executor.admin([b"TRANSFER", b"1"])
    await cluster.serve()
    await roll(cluster, rollout, db, previous, 1)
    await roll(cluster, rollout, db, ROOT)
    await finalize(cluster, rollout, previous)


async def roll_with_killed_leaders(cluster, rollout, db, previous):
    """Each version leads the other and is killed as the leader. Both run a long script in place until the end."""
    await roll(cluster, rollout, db, ROOT, 1)
    await require_refusal_to_finalize(cluster, db, previous)
    await require_long_script(cluster, db, 1)
    for node in (1, 2):
        await db.executor.admin([b"TRANSFER", b"%d" % node])
        await cluster.serve()
        cluster.start(node, previous)
        await cluster.serve()
        await roll(cluster, rollout, db, ROOT, 3)
    await roll(cluster, rollout, db, ROOT, 1, 2)
    await finalize(cluster, rollout, previous)
    await require_long_script(cluster, db, 2)


async def roll_often(cluster, rollout, db, previous):
    await roll(cluster, rollout, db, ROOT, 1)
    await require_refusal_to_finalize(cluster, db, previous)
    for node, tree in ((1, ROOT), (2, previous)):  # each version leads the other, and is killed as the leader
        await db.executor.admin([b"TRANSFER", b"%d" % node])
        await cluster.serve()
        cluster.start(node, tree)
        await roll(cluster, rollout, db, previous, 3)
    await roll(cluster, rollout, db, ROOT, 2, 3)
    await roll(cluster, rollout, db, previous)
    await roll(cluster, rollout, db, ROOT)
    await finalize(cluster, rollout, previous)
    cluster.start(4, previous)
    await db.executor.admin([b"MEMBERS", b"EDGE", b"4", str(cluster.peers[4]).encode()])
    await until(lambda: f"node 4 supports only {cluster.old_format}" in (cluster.directory / "4.log").read_text())
    await rollout.restart(only=[1])


@pytest.mark.parametrize(
    ("commit", "old_format", "change_versions"),
    [
        (SIXTH, 5, roll_with_killed_leaders),
        (FIFTH, 5, roll_once),
        (FOURTH, 4, roll_with_killed_leaders),
        (THIRD, 3, roll_once),
        (SECOND, 2, roll_once),
        pytest.param(THIRD, 3, roll_often, marks=pytest.mark.long),
        pytest.param(SECOND, 2, roll_often, marks=pytest.mark.long),
        pytest.param("a3a98a9", 1, roll_often, marks=pytest.mark.long),  # the last commit with format 1
    ],
)
def test_a_cluster_is_upgraded_and_downgraded_under_load_and_kills(commit, old_format, change_versions, tmp_path):
    async def main():
        url = f"quorate://{cluster.redis[1]},{cluster.redis[2]}"
        async with (
            quorate.connect(url, user="admin", password="secret", timeout=120) as db,
            asyncio.TaskGroup() as tasks,
        ):
            for node in (1, 2, 3):
                cluster.start(node, previous)
                tasks.create_task(cluster.load(node))
            if old_format >= 3:
                cluster.start_writer("old", previous)
                cluster.start_writer("new", ROOT)
            await cluster.serve()
            await db.keyspace("carts").put("cart", "old")
            await asyncio.to_thread(shelves.fill, 700)
            await change_versions(cluster, Rollout(db.executor, lambda _line: None, seconds(120)), db, previous)
            await asyncio.to_thread(shelves.require_whole)
            await asyncio.to_thread(shelves.fill, 10)  # converts them to pages
            await asyncio.to_thread(shelves.require_whole)
            doctor = await asyncio.to_thread(
                run_python, ROOT, "-m", "quorate", "doctor", "--keyspace=shop", f"--at={cluster.redis[1]}"
            )
            assert doctor == b"sound\n"
            await cluster.serve()
            await cluster.require_equal_replicas(db)
            assert await db.keyspace("carts").get("cart") == b"old"
            await cluster.require_all_invoices()
            cluster.is_done = True

    cluster, previous = Cluster(tmp_path, old_format), source_tree(commit)
    shelves = Shelves(cluster.redis[2], ranges_database=5)
    with contextlib.closing(cluster.children):
        asyncio.run(main())
    assert check(History(cluster.events), "register").verdict == "valid"
    assert not [log.name for log in tmp_path.glob("*.log") if "Traceback" in log.read_text()]
