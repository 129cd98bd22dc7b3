"""Directories and snapshots that the first release wrote open with everything that it would have read from them."""

import asyncio
import contextlib
import errno
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys

import lmdb
import msgspec
import pytest
from rich.console import Console

import quorate
from quorate.api.asynchronous import Member
from quorate.base.runtime import read_formats, worker
from quorate.kernel.errors import DiskFull
from quorate.node.backups.backup import restore_snapshot, save_snapshot
from quorate.node.process import migration
from quorate.node.process.config_file import load_config
from quorate.node.process.maintenance import examine
from quorate.node.process.running import serve_real
from quorate.node.server import Config
from quorate.node.storage import LMDBBase
from tests.releases import first_data
from tests.releases.first_data import EMBEDDED_KEYSPACES, dump, free_ports, require_leaderless, start, until
from tests.releases.stored import BEHIND_S, toml
from tests.releases.trees import FIRST, HERE, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def root(tmp_path):
    shutil.unpack_archive(HERE / "stored-cf03c0e.tar.xz", tmp_path, filter="data")
    return tmp_path / "stored-cf03c0e"


def comparable(keys):
    """Leave out the dates of expiry if this clock is behind the data, because they move then."""
    return {key: re.sub(r"\], \d{13},", "], expires,", text) for key, text in keys.items()} if BEHIND_S else keys


def expected(root, name):
    return comparable(json.loads((root / f"{name}.json").read_text()))


def write_config(path, settings):
    path.write_text("".join(f"{key} = {toml(value)}\n" for key, value in settings.items()))
    return path


def files_of(directory):
    found = (path for path in directory.rglob("*") if path.is_file() and path.name not in ("lock.mdb", "lock"))
    return {str(path.relative_to(directory)): path.read_bytes() for path in found}


async def is_upgraded(*members):
    """Wait until every group of these nodes has passed the last entry of the first release."""
    await until(lambda: all(one.state.format >= 3 for member in members for one in member.node.replicas.values()))


def test_an_embedded_store_opens_whole_and_has_the_commands_of_today(root):
    async def main():
        for _ in range(2):
            async with quorate.open(root / "embedded", keyspaces=EMBEDDED_KEYSPACES) as db:
                assert comparable(dump(db)) == expected(root, "embedded")
                assert db.node.formats.current == quorate.kernel.FORMAT
                assert await db.get("r:log") == b"in order"
                for phase in ("checkpoint", "log"):
                    await require_leaderless(db, phase)
                assert (await db.execute("PFADD", "new", "a"), await db.delete("new")) == (1, True)

    asyncio.run(main())


def forget_entries_before_the_checkpoint(log):
    """The fixture is too small for the first release to have deleted a log file."""
    marker, log.snapshot = log.snapshot, msgspec.structs.replace(log.snapshot, index=0)
    log.compact(marker, trailing_entry_count=0, trailing_bytes_max=0)


@pytest.mark.parametrize(("first", "result"), [(1, "cluster-with-tail"), (2, "cluster")])
def test_a_killed_cluster_agrees_on_its_old_log(root, first, result):
    """Node 3 needs a snapshot and entries from before the upgrade. Node 1 has a tail, which counts only if it leads."""

    async def main():
        async with contextlib.AsyncExitStack() as stack:

            async def run(node):
                timing = {} if node == first else {"election_timeout_ms": 60_000}
                return await stack.enter_async_context(await start(root / "cluster", node, ports, timing=timing))

            nodes = {first: await run(first)}
            forget_entries_before_the_checkpoint(nodes[first].node.first.machine.log)
            nodes[3] = await run(3)
            await is_upgraded(*nodes.values())
            nodes |= {node: await run(node) for node in (3 - first, 4)}
            await until(lambda: nodes[first].node.links.is_up(3 - first))
            await nodes[first].node.members.add(4, f"127.0.0.1:{ports[3]}", "127.0.0.1:1")
            await is_upgraded(*nodes.values())
            assert [comparable(dump(member)) for member in nodes.values()] == [expected(root, result)] * 4
            assert [one.snapshots.received_count for one in nodes[3].node.replicas.values()] == [1, 0]
            for phase in ("first", "second", "third", "after-2"):
                await require_leaderless(nodes[3], phase)

    ports = free_ports(4)
    asyncio.run(main())
    assert migration.read_settings(root / "cluster" / "node-4").value_bytes_max == 1000


def embedded_config(directory):
    return {
        "node": 1,
        "data": str(directory),
        "cluster": "embedded",
        "peers": {"1": "127.0.0.1:1"},
        "listen": {"peer": "", "redis": "", "http": ""},
        "keyspaces": {**EMBEDDED_KEYSPACES},
    }


@pytest.mark.parametrize("result", ["snapshot", "embedded"])
def test_a_snapshot_of_the_first_release_or_of_its_directory_is_restored(root, result):
    async def main():
        async with Member(await serve_real(load_config(config))) as db:
            assert await db.get("r:checkpoint") == b"in order"
            assert comparable(dump(db)) == expected(root, result)
            await require_leaderless(db, "log" if result == "embedded" else "checkpoint")

    console, before = Console(file=io.StringIO()), files_of(root / "embedded")
    if result == "embedded":
        (root / "snapshot").unlink()
        save_snapshot(root / "embedded", root / "snapshot", console)
        assert files_of(root / "embedded") == before
    config = write_config(root / "node.toml", embedded_config(root / "restored"))
    restore_snapshot([root / "snapshot"], [config], console)
    asyncio.run(main())


def migrate(directory):
    """Convert a directory of node 2, and return all that its next start reads."""
    settings = first_data.cluster_settings(directory, 2, [1, 2, 3]) | {"data": str(directory)}
    asyncio.run(migration.migrate(msgspec.convert(settings, Config, strict=False)))
    found = files_of(directory)
    for path in directory.glob("state/*"):
        with contextlib.closing(LMDBBase(path, worker("test"))) as base:
            found[f"state/{path.name}/data.mdb"] = (base.meta, list(base.scan(b"", None)))
        del found[f"state/{path.name}/data.sums"]  # the scan has compared them
    return found


@contextlib.contextmanager
def at_every_step(monkeypatch, action):
    """Call `action` before each call that changes a name or makes data durable."""
    is_busy = False

    def wrap(function):
        def step(*args, **options):
            nonlocal is_busy
            if not is_busy:
                is_busy = True
                try:
                    action()
                finally:
                    is_busy = False
            return function(*args, **options)

        return step

    with monkeypatch.context() as patch:
        patch.setattr(migration, "_TRANSACTION_BYTES", 1500)
        for owner, name in ((os, "fsync"), (os, "replace"), (os, "rmdir"), (LMDBBase, "checkpoint")):
            patch.setattr(owner, name, wrap(getattr(owner, name)))
        yield


def test_a_crash_at_any_step_of_the_conversion_loses_nothing(root, monkeypatch):
    directory, images = root / "cluster" / "node-2", []
    before = files_of(directory)
    with at_every_step(monkeypatch, lambda: images.append(shutil.copytree(directory, root / str(len(images))))):
        complete = migrate(directory)
    formats = [read_formats(image)[1] for image in images]
    assert (formats.count(1) > 10, formats.count(3) > 10, formats) == (True, True, sorted(formats))
    for image, number in zip(images, formats, strict=True):
        assert number == 3 or before.items() <= files_of(image).items(), "the first release can still run"
        assert migrate(image) == complete


@pytest.mark.parametrize("step", [0, 3, 9, 16])
def test_a_full_disk_leaves_the_directory_to_the_first_release(root, monkeypatch, step):
    def fail():
        if next(steps) == step:
            raise OSError(errno.ENOSPC, "No space left on device")

    directory, steps = root / "cluster" / "node-2", iter(range(1000))
    before = files_of(directory)
    with at_every_step(monkeypatch, fail), pytest.raises(DiskFull, match=r"needs about .* bytes of free space"):
        migrate(directory)
    assert before.items() <= files_of(directory).items()
    assert not migration.is_converting(directory)


def test_the_doctor_names_the_format_and_calls_no_other_format_damaged(root):
    def verdict():
        console = Console(file=io.StringIO(), width=1000)
        return examine(directory, console), console.file.getvalue()

    directory = root / "cluster" / "node-3"
    shutil.rmtree(directory / "state" / "keyspace-7214585")  # each state file costs a process
    shutil.rmtree(directory / "state" / "keyspace-676432530")
    before = files_of(directory)
    is_sound, text = verdict()
    assert (is_sound, "format 1 of the first release" in text, files_of(directory)) == (True, True, before)
    migrate(directory)
    with lmdb.open(str(directory / "state" / "group-1")) as environment, environment.begin(write=True) as transaction:
        transaction.put(b"format", b"9")
        transaction.put(b"meta", b"of a later version")
    is_sound, text = verdict()
    assert (is_sound, "has format 9" in text, "damaged" in text, "empty" in text) == (False, True, False, False)


@pytest.mark.parametrize(("old", "new"), [(1, 2), (2, 1)])
def test_nodes_of_the_first_release_and_of_today_refuse_each_other(root, caplog, old, new):
    """The node with the smaller id connects."""

    async def main():
        async with await start(root / "cluster", new, ports) as member:
            await until(lambda: sentence in log.read_text() and sentence in caplog.text)
            assert (member.node.links.is_up(old), member.node.first.group.leader) == (False, None)

    ports, log = free_ports(3), root / "old.log"
    sentence = f"node {old} runs a version before 0.6, but {quorate.__version__} runs only beside 0.6 or later"
    config = write_config(root / "old.toml", first_data.cluster_settings(root / "cluster", old, ports))
    environment = os.environ | environment_of(source_tree(FIRST))
    command = [sys.executable, "-m", "quorate", "serve", "--config", str(config)]
    with log.open("w") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as process:
        try:
            asyncio.run(main())
        finally:
            process.send_signal(signal.SIGKILL)
