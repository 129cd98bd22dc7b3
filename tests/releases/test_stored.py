"""An embedded store, a cluster and a backup that commit 08a2ed9 wrote hold data of every kind; all of it is read."""

import asyncio
import contextlib
import io
import random
import shutil
import socket

import pytest
from rich.console import Console

import quorate
from quorate.api import restore_snapshot
from quorate.kernel import FORMAT
from quorate.runtime import read_formats
from tests.releases.stored import toml
from tests.releases.trees import HERE, ROOT, SECOND, run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

OLD_PROGRAM = """
import os, sys, quorate.sync
with quorate.sync.open(sys.argv[1]) as db:
    db.put("logged", "kept")
    os._exit(0)
"""


def free_hundred():
    """Return the first of 100 ports of which those that `stored.py` uses are free, below the ports of clients."""
    for port in random.SystemRandom().sample(range(20_000, 32_000, 100), 120):
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for offset in range(51):
                stack.enter_context(socket.create_server(("127.0.0.1", port + offset)))
            return port
    raise AssertionError("no ports are free")


def test_all_data_of_the_second_release_is_read(tmp_path):
    shutil.unpack_archive(HERE / f"stored-{SECOND}.tar.xz", tmp_path, filter="data")
    output = run_python(ROOT, HERE / "stored.py", "verify", tmp_path / f"stored-{SECOND}", f"--port={free_hundred()}")
    assert output.decode().splitlines() == ["430 checks passed, 0 failed"]


def test_a_store_of_the_second_release_and_its_snapshot_get_the_newest_format(tmp_path):
    async def require_newest(directory):
        async with quorate.open(directory) as db:
            assert (await db.get("logged"), db.node.formats.current) == (b"kept", FORMAT)
        assert read_formats(directory)[1] == FORMAT

    tree, old, new = source_tree(SECOND, tmp_path / "tree"), tmp_path / "old", tmp_path / "new"
    run_python(tree, "-c", OLD_PROGRAM, old)
    run_python(tree, "-m", "quorate", "snapshot", "save", old, tmp_path / "snapshot")
    assert read_formats(old) == (2, 2)
    settings = {"node": 1, "cluster": "embedded", "data": str(new), "peers": {1: "127.0.0.1:1"}}
    (tmp_path / "new.toml").write_text("".join(f"{key} = {toml(value)}\n" for key, value in settings.items()))
    restore_snapshot([tmp_path / "snapshot"], [tmp_path / "new.toml"], Console(file=io.StringIO()))
    for directory in (old, new):
        asyncio.run(require_newest(directory))
