"""The end of the WAL that the supervisor reads from the files is the one that PostgreSQL reports."""

import os
import random
import tempfile
from pathlib import Path

import psycopg
import pytest

from quorate.postgresql.positions import Position, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.postgresql.supervisor.home import Home
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, end_of_wal, segment_name

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Only the statements of the test write WAL.
SETTINGS = "listen_addresses = ''\nwal_level = minimal\nmax_wal_senders = 0\nautovacuum = off\nfsync = off\n"


@pytest.fixture
def server(programs):
    programs = Programs(programs and Path(programs))
    with tempfile.TemporaryDirectory(prefix="quorate-wal-") as name:
        home = Home(Path(name, "postgresql"))
        os.chmod(name, 0o755)
        programs.give(Path(name))
        programs.create_throwaway(home.data, SETTINGS)
        server = Server(programs, home.data, Path(name, "log"))
        server.start("-k", name)
        try:
            server.wait_until_ready(60)
            with psycopg.connect(host=name, user="postgres", autocommit=True) as sql:
                yield home, sql, server
        finally:
            server.kill()


def write(sql, size_bytes):
    """Write a record and a commit. Return where the first ends, and the second."""
    [first] = sql.execute("SELECT pg_logical_emit_message(true, '', repeat('x', %s))::text", [size_bytes]).fetchone()
    return parse_lsn(first), parse_lsn(sql.execute("SELECT pg_current_wal_flush_lsn()::text").fetchone()[0])


def test_records_of_all_sizes_end_where_the_server_says(server):
    home, sql, _server = server
    rng = random.Random(1)
    for size_bytes in [*(rng.randrange(9_000) for _ in range(10)), 17 << 20, 10, 35 << 20]:
        before, end = write(sql, size_bytes)
        assert home.examine().position == end_of_wal(home.wal, before) == end_of_wal(home.wal, end) == Position(1, end)

    sql.execute("SELECT pg_switch_wal()")
    assert home.examine().position == Position(1, end - end % SEGMENT_BYTES + SEGMENT_BYTES)


def test_a_record_may_end_at_any_place_of_a_page(server):
    home, sql, _server = server
    places = set()
    known, _end = write(sql, 0)
    for _ in range(1_100):  # each step is 8 bytes less than a page
        first, end = write(sql, 8_168 - 8 - 96)
        if end % 8_192 < 64 or first % 8_192 < 64:
            assert end_of_wal(home.wal, known) == end_of_wal(home.wal, first) == Position(1, end)
        places.add(end % 8_192)
        known = end

    assert 0 in places


def test_a_torn_record_does_not_count_and_a_missing_segment_takes_the_vote(server):
    home, sql, postgres = server
    _first, start = write(sql, 10)
    write(sql, 40 << 20)
    whole, end = write(sql, 10)
    postgres.kill()
    with (home.wal / segment_name(1, end)).open("r+b") as file:
        file.seek(end % SEGMENT_BYTES - 12)
        file.write(b"torn")
    assert home.examine().position == Position(1, whole)

    (home.wal / segment_name(1, start + SEGMENT_BYTES)).unlink()
    assert home.examine().position is None


def test_an_old_record_after_the_end_does_not_count(server):
    """A standby writes into reused files, and only as far as it has received."""
    home, sql, postgres = server
    sql.execute("SELECT pg_switch_wal()")
    commit, after_commit = write(sql, 10)
    before, end = write(sql, 10)
    postgres.kill()
    with (home.wal / segment_name(1, end)).open("r+b") as file:
        file.seek(commit % SEGMENT_BYTES)
        old_record = file.read(after_commit - commit)
        file.seek(end % SEGMENT_BYTES)
        file.write(old_record)

    assert end_of_wal(home.wal, before) == end_of_wal(home.wal, end) == Position(1, end)
