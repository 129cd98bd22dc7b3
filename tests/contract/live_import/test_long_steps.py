"""Steps that take hours for a large database, beside whatever else happens in that time."""

import contextlib
import threading
import time

import pytest

from quorate.cli.postgresql_move import newest_clients
from quorate.kernel.errors import Refused
from quorate.postgresql.moves import derived, rows
from quorate.postgresql.moves.cluster import Cluster
from quorate.postgresql.moves.move import opened_move
from tests.contract.live_import.sites import SHOP
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(scope="module")
def node_count():
    return 1


@contextlib.contextmanager
def locked_move(site, report=print):
    """Hold the locks, as a command does."""
    address = {"host": site.rig.serving()[0].host.address, "port": "5432"}
    with opened_move(Cluster(newest_clients(), address, site.rig.superuser_password), site.name, report) as move:
        move.lock()
        yield move


def test_a_busy_table_does_not_discard_a_long_comparison(site, monkeypatch):
    def compare_slowly(comparison, *arguments, compare=rows.RowComparison._compare_snapshots):
        time.sleep(hash_s)
        compare(comparison, *arguments)

    site.create()
    site.import_live()
    monkeypatch.setattr(rows, "_SMALL_BYTES_MAX", -1)
    monkeypatch.setattr(rows.RowComparison, "_compare_snapshots", compare_slowly)
    monkeypatch.setattr(rows, "PATIENCE_S", 1)
    lines, hash_s = [], 0
    with locked_move(site, lines.append) as move, site.old() as batch:
        batch.execute("BEGIN; DELETE FROM orders")
        with pytest.raises(Refused, match=rf"kept public\.orders locked .* {batch.info.backend_pid} of customer"):
            move.compare()
        hash_s = 6
        (ending := threading.Timer(9, batch.execute, ["COMMIT"])).start()
        try:
            move.compare()
        finally:
            ending.join()
    assert "equal on both sides: 2 tables" in lines


def test_a_follower_that_falls_behind_stops_waiting_although_a_command_has_the_locks(site):
    """Otherwise the source's WAL would reach its limit during the hash of one table, and the move would be lost."""
    site.create(f"{SHOP}; CREATE TABLE loads (n serial PRIMARY KEY)")
    site.import_live()
    with site.new() as new, site.source.superuser(site.name) as old:
        is_synchronous = (
            "SELECT subsynccommit = 'on' FROM pg_subscription JOIN pg_database d ON d.oid = subdbid "
            "AND datname = current_database()"
        )
        wait_until(lambda: new.execute(is_synchronous).fetchone()[0], "a follower that waits")
        with locked_move(site), site.new() as obstacle:
            obstacle.execute("BEGIN; LOCK loads IN SHARE MODE")
            for _ in range(10):
                old.execute("INSERT INTO loads DEFAULT VALUES")
                old.execute("SELECT pg_switch_wal()")
            wait_until(lambda: not new.execute(is_synchronous).fetchone()[0], "a change of pace", timeout_s=30)
            assert new.execute("SELECT count(*) FROM loads").fetchone() == (0,), "it is still behind"


def test_a_forced_opening_reads_no_whole_table_for_its_highest_id(site):
    site.create(
        """CREATE TABLE visits (day date, id bigserial, PRIMARY KEY (day, id)); CREATE INDEX ON visits USING brin (id);
        CREATE TABLE notes (id bigserial PRIMARY KEY)"""
    )
    with site.old() as old:
        assert [table for _, _, _, table, _ in old.execute(derived._FILLED_COLUMNS)] == ["notes"]
