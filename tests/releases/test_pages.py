"""A data directory of format 3, with pages in its state file and further changes in its log, keeps opening.

`python -m tests.releases.test_pages DIRECTORY` writes such a directory, and packs it.
"""

import contextlib
import io
import shutil
import signal
import sys
import time
from pathlib import Path

import pytest
import redis
from rich.console import Console

from quorate.base.runtime import free_address
from quorate.lab.processes import Children
from quorate.node.process.maintenance import examine
from tests.releases.shelves import Shelves
from tests.releases.trees import HERE


@contextlib.contextmanager
def serving(directory, count, ending):
    shelves, path = Shelves(free_address(), ranges_database=5, count=count), directory / "node.toml"
    peer = free_address()
    path.write_text(
        f'node = 1\ndata = "{directory}/data"\npeers.1 = "{peer}"\n'
        f'listen = {{ peer = "{peer}", redis = "{shelves.address}", http = "" }}\n'
        'keyspaces.shop = { database = 5, placement = { by = "range" } }'
    )
    with contextlib.closing(Children()) as children:
        children.start(1, [sys.executable, "-m", "quorate", "serve", "--config", str(path)], log=directory / "node.log")
        for _ in range(600):
            with contextlib.suppress(redis.RedisError), shelves.connect(5) as client:
                client.exists("list")
                break
            time.sleep(0.05)
        yield shelves
        children.send(1, ending)
        while children.is_running(1):
            time.sleep(0.02)


@pytest.mark.real
def test_pages_of_format_3_are_read_and_changed(tmp_path):
    shutil.unpack_archive(HERE / "pages-3.tar.xz", tmp_path, filter="data")
    with serving(tmp_path, 610, signal.SIGTERM) as shelves:
        shelves.require_whole()
        shelves.fill(200)
        shelves.require_whole()
    assert examine(tmp_path / "data", Console(file=io.StringIO()))


if __name__ == "__main__":
    home = Path(sys.argv[1])
    for count, added_count, ending in ((0, 600, signal.SIGTERM), (600, 10, signal.SIGKILL)):
        with serving(home, count, ending) as shelves:
            shelves.fill(added_count)
    shutil.make_archive(str(HERE / "pages-3"), "xztar", home, "data")
