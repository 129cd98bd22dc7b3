"""A backup by hand takes the WAL from the server faster than the repository takes it."""

import asyncio
import shutil
import tempfile
from contextlib import closing
from types import SimpleNamespace

import pytest

from quorate.node.backups import Repository
from quorate.node.backups.postgresql.wal_spool import WalSpool
from quorate.node.backups.postgresql.wal_writer import PIECE_BYTES, WalWriter
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_postgresql_archive import HISTORY, SYSTEM

pytestmark = pytest.mark.real

PRIMARY = SimpleNamespace(system=SYSTEM, read_spans=lambda spans: ((span, b"%d" % span.end_lsn) for span in spans))


class Link(Memory):
    is_down = False

    def create(self, name, data):
        if self.is_down:
            raise OSError("the link is down")
        return super().create(name, data)


def write_three_pieces(repository, spool):
    writer = WalWriter(repository, 1, HISTORY, 0, spool)
    asyncio.run(writer.extend(PRIMARY, 3 * PIECE_BYTES))
    return writer.lsn


def test_the_wal_is_released_before_it_is_uploaded_and_outlasts_an_outage(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    repository = Repository(link := Link())
    with closing(WalSpool(repository)) as spool:
        link.is_down = True
        assert write_three_pieces(repository, spool) == 3 * PIECE_BYTES
        with pytest.raises(OSError, match="is down"):
            spool.upload()
        link.is_down = False
        spool.upload()
        assert {int(repository.read(name, bytes)) // PIECE_BYTES for name in link} == {1, 2, 3}
        assert list(tmp_path.glob("*/*")) == []
    assert list(tmp_path.iterdir()) == []


def test_without_room_the_wal_is_uploaded_at_once(monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: SimpleNamespace(free=0))
    repository = Repository(link := Link())
    with closing(WalSpool(repository)) as spool:
        write_three_pieces(repository, spool)
    assert len(link) == 3
