"""Whichever file of a member is damaged or unreadable, its next start needs no person."""

import asyncio
import errno
import io
import os
import shutil
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace

import quorate.sync
from quorate.base.runtime import write_identity
from quorate.kernel import FORMAT
from quorate.kernel.errors import ForeignData
from quorate.node.process import damage
from quorate.node.process.config_file import load_config
from quorate.node.process.maintenance import owned
from quorate.node.process.running import serve_real
from tests.contract.conftest import RealCluster
from tests.contract.test_lost_directories import flip_bit

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLES = """
[keyspaces.carts]
replication = { by = "leaderless" }
prefix = "cart:"
[access]
trail_key = "0123456789abcdef0123456789abcdef"
"""


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    cluster = RealCluster(tmp_path_factory.mktemp("stopped"), 3, extra=TABLES)
    try:
        cluster.start()
        with quorate.sync.connect(cluster.url) as db:
            db.execute("SET", "cart:1", "milk")
            db.put("k", b"precious")
        cluster.wait(lambda: cluster.nodes[3].status()["counters"]["keys"], "key")
    finally:
        cluster.stop()
    return cluster


@pytest.fixture
def start(stopped, tmp_path, monkeypatch):
    """Start a harmed copy of a member whose peers agree to a rebuild; return whether it has asked for one."""

    async def serve(config):
        await (await serve_real(config)).stop()

    def start(name, harm, node=3):
        shutil.rmtree(copy := tmp_path / "copy", ignore_errors=True)
        harm(shutil.copytree(stopped.nodes[3].data, copy) / name)
        asyncio.run(serve(replace(load_config(stopped.nodes[node].path), data=str(copy))))
        return (copy / "damaged").exists()

    monkeypatch.setattr(damage, "petition", lambda *_: asyncio.sleep(0, result=True))
    return start


def files_of(cluster):
    root = cluster.nodes[3].data
    return [str(path.relative_to(root)) for path in sorted(root.rglob("*")) if path.is_file() and path.stat().st_size]


def flipped(offset, bit):
    def harm(path):
        data = bytearray(path.read_bytes())
        data[offset % len(data)] ^= bit
        path.write_bytes(data)

    return harm


def test_every_file_may_be_overwritten_lost_or_changed(stopped, start):
    harms = [lambda path: path.write_bytes(b"\xff" * 5_000), Path.unlink, lambda path: path.write_bytes(b"")]
    harms += [flipped(offset, 1 << offset % 8) for offset in range(-10, 90, 3)]
    names = files_of(stopped)
    rebuilt = {name for name in names for harm in harms if start(name, harm)}
    assert {"identity.json", "groups", "routing.json", "state/group-1/data.mdb"} <= rebuilt


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("identity.json", '"node": 3', '"node": 2'),
        ("identity.json", f'"format": {FORMAT}', f'"format": {FORMAT + 1}'),
        ("routing.json", "cart:", "bart:"),
        ("groups", "1", "3"),
    ],
)
def test_damage_that_looks_like_a_mistake_of_the_operator_is_repaired(start, name, old, new):
    assert start(name, lambda path: path.write_text(path.read_text().replace(old, new)))


def test_the_directory_of_another_node_or_a_newer_version_is_never_given_up(start):
    with pytest.raises(ForeignData, match="not a valid identity"):
        start("identity.json", lambda path: path.write_text("?"), node=2)
    with pytest.raises(ForeignData, match="upgrade it"):
        start("", lambda path: write_identity(path, 3, "test", FORMAT, FORMAT + 1))


def test_a_start_waits_for_the_doctor(start, caplog):
    def examine(directory):
        stack.enter_context(owned(directory))
        caplog.handler.addFilter(leave)

    def leave(_record):
        caplog.handler.removeFilter(leave)
        stack.close()
        return True

    with ExitStack() as stack:
        assert not start("", examine)
    assert "waiting for `quorate cluster doctor`" in caplog.text


def test_every_file_may_have_a_bad_sector(stopped, start, monkeypatch, tmp_path):
    bad, number = tmp_path / "bad", errno.EIO

    def failing(call):
        def read(file, *args, **options):
            if bad.exists() and os.path.exists(file) and os.path.samefile(file, bad):
                raise OSError(number, os.strerror(number))
            return call(file, *args, **options)

        return read

    def harm(path):
        bad.unlink(missing_ok=True)
        bad.hardlink_to(path)

    monkeypatch.setattr(os, "pread", failing(os.pread))
    monkeypatch.setattr(io, "open", failing(io.open))
    rebuilt = {name for name in files_of(stopped) if start(name, harm)}
    assert {"identity.json", "extent", "founding", "state/group-1/data.mdb", "state/group-1/data.sums"} <= rebuilt
    number = errno.EACCES
    with pytest.raises(PermissionError):
        start("identity.json", harm)


@pytest.mark.long
def test_a_node_waits_for_the_doctor_and_checks_its_state_after_a_fatal_signal(stopped):
    node = stopped.nodes[3]

    def wait_for_rebuild(count):
        stopped.wait(lambda: node.text().count("has all its data again") == count, "rebuild")

    try:
        stopped.start()
        node.end(signal.SIGBUS)
        flip_bit(node.data / "state/group-1/data.mdb", b"precious")
        node.start()
        wait_for_rebuild(1)
        assert "Bus error" in node.text()
        node.end()
        with owned(node.data):
            (node.data / "identity.json").write_bytes(bytes(80))
            node.start()
            stopped.wait(lambda: "waiting for `quorate cluster doctor`" in node.text(), "the wait")
        wait_for_rebuild(2)
        with quorate.sync.connect(f"quorate://{node.redis}") as db:
            assert db.get("k", consistency="local") == b"precious"
    finally:
        stopped.stop()
