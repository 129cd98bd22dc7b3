"""Clients share pages on disk, and no state of that file changes an answer."""

import errno
import os
import shutil
import sqlite3
from types import SimpleNamespace

import psutil
import pytest
import redis

import quorate.sql
import quorate.sync
from quorate.sql.databases import disk_cache
from quorate.sql.databases.disk_cache import DiskCache
from quorate.sqlbase.core import BLOCK_BYTES, Layout, page_name
from tests.contract.conftest import ADMIN_PASSWORD
from tests.unit.sql.test_reads import Reader, fill, table

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAME = page_name(0, 1, b"tag")
BLOCK = b"a" * BLOCK_BYTES


@pytest.fixture(autouse=True)
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("QUORATE_PAGE_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(disk_cache, "_SLOT_COUNT", 1_000)
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=50, f_blocks=100))
    return tmp_path / "cache" / "sql-pages-1"


@pytest.fixture
def db(shared_cluster):
    with quorate.sync.connect(shared_cluster.url) as opened:
        fill(quorate.sql.open(opened, "on-disk"), table(1_000, 1000)).close()
        yield opened
        quorate.sql.drop(opened, "on-disk")


def fetched_count(db, total=499_500):
    """Scan the table as a new process would."""
    reader = Reader(db, "on-disk", 1 << 20)
    assert reader.sql.execute("SELECT sum(body) FROM t").fetchall() == [(total,)]
    reader.sql.close()
    return sum(reader.requests)


def test_a_second_client_fetches_only_the_index_and_what_is_damaged(db, file):
    assert fetched_count(db) > 250
    assert fetched_count(db) < 5
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    file.write_bytes(file.read_bytes().replace(b"0000123", b"0000124")[:-1])
    assert 2 < fetched_count(db) < 10
    file.unlink()
    assert fetched_count(db) > 250


def test_scattered_reads_above_the_memory_seldom_open_the_file_and_leave_it_closed(db, file, monkeypatch):
    fetched_count(db)
    reader = Reader(db, "on-disk", 100_000)
    reader.sql.execute("PRAGMA cache_size = 10")
    reader.sql.execute("SELECT 1 FROM t WHERE rowid = 1").fetchall()
    opened = []
    monkeypatch.setattr(DiskCache, "reader", lambda own, make=DiskCache.reader: opened.append(1) or make(own))
    scattered = "SELECT count(b.body) FROM t AS a JOIN t AS b ON b.rowid = a.rowid * 389 % 997 + 1"
    assert reader.sql.execute(scattered).fetchall() == [(1_000,)]
    assert len(opened) < 10
    assert str(file) not in [one.path for one in psutil.Process().open_files()]
    reader.sql.close()


def test_first_scattered_reads_above_the_memory_fetch_regions_if_the_disk_takes_them(db, monkeypatch):
    def requests():
        reader = Reader(db, "on-disk", 200_000)
        scattered = """WITH s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s LIMIT 1000)
            SELECT count(body) FROM s CROSS JOIN t ON t.rowid = n * 389 % 997 + 1"""
        assert reader.sql.execute(scattered).fetchall() == [(1_000,)]
        reader.sql.close()
        return reader.requests

    with monkeypatch.context() as patch:
        patch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=9, f_blocks=100))
        without_disk = requests()
    assert max(without_disk) < 50
    assert len(requests()) < 100 < len(without_disk)


def test_another_history_from_the_same_version_gets_its_own_pages(db):
    head = Layout("on-disk").head
    earlier = db.get(head)
    for value in (1, 2):
        db.put(head, earlier)
        writer = Reader(db, "on-disk").sql
        writer.execute("UPDATE t SET body = printf('%01000d', ?)", [value])
        writer.close()
        assert fetched_count(db, 1_000 * value) > 200


def test_a_restored_cluster_shows_no_page_of_the_history_that_it_has_lost(make_cluster, quorate_command, tmp_path):
    (cluster := make_cluster(1)).start()
    node = cluster.nodes[1]
    backups = tmp_path / "backups"
    with quorate.sync.connect(cluster.url) as db:
        fill(quorate.sql.open(db, "on-disk"), table(1_000, 1000)).close()
        running = Reader(db, "on-disk", 1 << 20).sql
        cluster.stop()
        assert quorate_command("backup", "create", backups, "--from", node.path).returncode == 0
        # Both histories write the same blocks in a commit with the same sequence.
        for value in (1, 2):
            shutil.rmtree(node.data)
            assert quorate_command("backup", "restore", backups, "--config", node.path).returncode == 0
            cluster.start()
            assert running.execute("SELECT sum(body) FROM t").fetchall() == [(499_500,)]
            running.execute("UPDATE t SET body = printf('%01000d', ?)", [value])
            assert fetched_count(db, 1_000 * value) > 200
            assert fetched_count(db, 1_000 * value) < 5
            cluster.stop()
        running.close()


def test_a_login_that_has_lost_its_right_gets_no_rows(make_cluster):
    (cluster := make_cluster(1)).start()
    with redis.Redis.from_url(cluster.url.replace("quorate://", f"redis://admin:{ADMIN_PASSWORD}@")) as admin:
        admin.execute_command("ACL SETUSER report on >secret +@all ~*")
        with quorate.sync.connect(cluster.url.replace("//", "//report:secret@")) as db:
            fill(quorate.sql.open(db, "on-disk"), table(1_000, 1000)).close()
            fetched_count(db)
            assert fetched_count(db) < 5
            admin.execute_command("ACL SETUSER report resetkeys", b"~" + Layout("on-disk").head)
            with pytest.raises(sqlite3.Error, match=r"(?i)permission"):
                fetched_count(db)


def test_nothing_is_stored_when_it_is_off_or_the_store_is_embedded(db, file, monkeypatch):
    with quorate.sync.open(":memory:") as embedded:
        fill(quorate.sql.open(embedded, "on-disk"), table(1_000, 1000)).close()
        fetched_count(embedded)
    monkeypatch.setenv("QUORATE_PAGE_CACHE", "off")
    assert fetched_count(db) == fetched_count(db)
    assert not file.parent.exists()


@pytest.mark.parametrize(("call", "code"), [("pwrite", errno.ENOSPC), ("mkdir", errno.EROFS), ("pread", errno.EIO)])
def test_a_failing_disk_only_costs_requests(db, monkeypatch, call, code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        assert fetched_count(db) == fetched_count(db)


def test_a_nearly_full_disk_is_not_written(file, monkeypatch):
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=9, f_blocks=100))
    DiskCache(file.parent, b"one").write({NAME: BLOCK})
    assert file.stat().st_size == 0


def test_the_file_keeps_its_size_and_separates_owners(file, monkeypatch):
    monkeypatch.setattr(disk_cache, "_SLOT_COUNT", 1)
    cache = DiskCache(file.parent, b"one")
    blocks = {page_name(0, 7, b"tag"): BLOCK, NAME: BLOCK}
    cache.write(blocks)
    assert cache.read(list(blocks)) == {NAME: BLOCK}
    assert DiskCache(file.parent, b"other").read([NAME]) == {}
    assert file.stat().st_size < 2 * BLOCK_BYTES


@pytest.mark.parametrize("flaw", ["mode", "owner", "symbolic link", "hard link"])
def test_a_file_that_is_not_private_is_neither_read_nor_written(file, monkeypatch, flaw):
    cache = DiskCache(file.parent, b"one")
    cache.write({NAME: BLOCK})
    before = file.read_bytes()
    if flaw == "mode":
        file.chmod(0o640)
    elif flaw == "owner":
        monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    elif flaw == "symbolic link":
        file.symlink_to(file.rename(file.with_name("other")))
    else:
        file.with_name("other").hardlink_to(file)
    assert cache.read([NAME]) == {}
    cache.write({NAME: bytes(BLOCK_BYTES)})
    assert file.read_bytes() == before
