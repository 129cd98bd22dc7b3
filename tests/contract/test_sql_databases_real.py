"""Databases in real processes: URLs, fork, the end of a program, and a large transaction."""

import subprocess
import sys

import pytest

import quorate.sql
import quorate.sync

pytestmark = [pytest.mark.real, pytest.mark.slow]

FORKS = """
import os, sqlite3, sys, warnings, quorate.sql
warnings.filterwarnings("ignore", "This process .* is multi-threaded")
idle, busy = quorate.sql.open(sys.argv[1]), quorate.sql.open(sys.argv[1])
busy.executescript("CREATE TABLE t (n); BEGIN; INSERT INTO t VALUES ('parent')")
idle.execute("PRAGMA busy_timeout = 100000")
if not (child := os.fork()):
    try:
        busy.commit()
    except sqlite3.ProgrammingError as error:
        print("before fork()" in str(error), flush=True)
    busy.close()
    with idle:
        idle.execute("INSERT INTO t SELECT count(*) FROM t")
    sys.exit()
busy.commit()
os.waitpid(child, 0)
print(idle.execute("SELECT * FROM t").fetchall())
"""
LARGE = """
import re, sys, quorate.sql
def peak_kib():  # `ru_maxrss` would begin at the peak of pytest
    return int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])
sql = quorate.sql.open(sys.argv[1], cache_bytes=8 << 20)
before = peak_kib()
with sql:
    sql.execute("CREATE TABLE t (data)")
    sql.executemany("INSERT INTO t VALUES (randomblob(?))", [(1 << 20,)] * 1100)
print(sql.execute("PRAGMA integrity_check").fetchall(), sql.execute("SELECT sum(length(data)) >> 20 FROM t").fetchall())
print(peak_kib() - before >> 10)
"""


def output_of(program, url):
    done = subprocess.run(
        [sys.executable, "-c", program, url], capture_output=True, text=True, timeout=550, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


def test_a_child_process_uses_inherited_connections_but_not_their_transactions(shared_cluster):
    assert output_of(FORKS, f"{shared_cluster.url}/forks") == ["True", "[('parent',), (1,)]"]


def test_a_program_with_an_embedded_store_ends_cleanly_and_keeps_its_rows(tmp_path):
    program = "import sys, quorate.sql; quorate.sql.open(sys.argv[1]).execute('CREATE TABLE t AS SELECT 7')"
    assert output_of(program, f"quorate:///app?directory={tmp_path}") == []
    with quorate.sync.open(tmp_path) as db:
        assert quorate.sql.open(db, "app").execute("SELECT * FROM t").fetchall() == [(7,)]


@pytest.mark.long
def test_a_transaction_of_more_than_a_gigabyte_needs_little_memory(make_cluster):
    (cluster := make_cluster(1)).start()
    results, grown_mib = output_of(LARGE, f"{cluster.url}/large")

    assert (results, int(grown_mib) < 80) == ("[('ok',)] [(1100,)]", True)
