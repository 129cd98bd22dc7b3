"""Imports, exports and mirrors as real processes.

For the full size, set MOVED_ROWS=10000000 and give pytest `--soak -o faulthandler_timeout=0`. `-s` shows the costs.
"""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
import redis

import quorate.sync
from quorate import sql
from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.real, pytest.mark.long]
ROW_COUNT = int(os.environ.get("MOVED_ROWS", "500000"))
MEGABYTES_MAX = 500
ORDERS = """DROP TABLE IF EXISTS orders;
CREATE TABLE orders (id bigserial PRIMARY KEY, customer int, price numeric(12, 2), placed timestamptz, code varchar(20));
INSERT INTO orders (customer, price, placed, code)
SELECT hashint4(n) % 50000, n % 9999 / 100.0, to_timestamp(1.6e9 + n / 7.0), left(md5(n::text), 12) FROM generate_series(1, {}) n;
CREATE INDEX ON orders (customer); CREATE INDEX ON orders (code)"""
QUORATE = (sys.executable, "-u", "-m", "quorate")
# The peak of a child includes that of its parent before the exec, so the parent must be smaller than pytest.
MEASURE = """import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss // 1024)"""


def start(*arguments, **options):
    return subprocess.Popen([*QUORATE, *map(str, arguments)], text=True, **options)


def checked_seconds(*arguments):
    command = [sys.executable, "-c", MEASURE, *QUORATE, "sql", *map(str, arguments)]
    seconds, megabytes = map(float, subprocess.check_output(command).split()[-2:])
    print(f"{arguments[1]}: {seconds:.1f} s of processor time, {megabytes:.0f} MB")
    assert megabytes < MEGABYTES_MAX
    return seconds


@pytest.fixture
def cluster(make_cluster):
    (made := make_cluster(1)).start()
    return made


def test_an_import_takes_linear_time_and_bounded_memory(cluster, postgresql, postgresql_url):
    seconds = []
    for name, count in (("tenth", ROW_COUNT // 10), ("whole", ROW_COUNT)):
        postgresql.execute(ORDERS.format(count))
        seconds.append(checked_seconds(f"{cluster.url}/{name}", "--import", postgresql_url))
    assert seconds[1] < 15 * seconds[0]
    query = "SELECT count(*), sum(price), max(placed) FROM orders WHERE code < '001'"
    with quorate.sync.connect(cluster.url) as db, closing(sql.open(db, "whole", dialect="postgresql")) as ours:
        assert ours.execute(query).fetchall() == postgresql.execute(query).fetchall()


def test_exports_and_mirrors_take_bounded_memory(cluster, postgresql, postgresql_url, tmp_path):
    postgresql.execute(ORDERS.format(ROW_COUNT // 5))
    checked_seconds(url := f"{cluster.url}/fifth", "--import", postgresql_url)
    with new_database() as other:
        checked_seconds(url, "--export", other)
    checked_seconds(url, "--export", tmp_path / "copy.db")
    checked_seconds(url, "--mirror", tmp_path / "report.db", "--once")


def test_a_read_only_user_mirrors_whole_commits_through_a_restart(cluster, tmp_path):
    def balance():
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as stock:
            [(total, most)] = stock.execute("SELECT sum(amount), max(amount) FROM accounts WHERE name > 'a'")
        assert total == 0
        return most

    path, node = tmp_path / "report.db", cluster.nodes[1]
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{cluster.at}") as admin:
        admin.execute_command("ACL", "SETUSER", "report", "on", ">reads", "+@read", "%R~quorate:sql:{bank}:*")
    with quorate.sync.connect(cluster.url) as db, closing(sql.open(db, "bank", dialect="postgresql")) as ours:
        ours.executescript("""CREATE TABLE accounts (name text PRIMARY KEY, amount numeric(20, 2));
            INSERT INTO accounts SELECT 'é' || n, 0 FROM generate_series(1, 2000) n""")
        url = f"quorate://report:reads@{cluster.at}/bank"
        with start("sql", url, "--mirror", path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as mirror:
            try:
                assert "is current" in mirror.stdout.readline()
                for number in range(2, 2000, 20):
                    with ours:
                        ours.executemany(
                            "UPDATE accounts SET amount = amount + ? WHERE name = ?", [(1, "é1"), (-1, f"é{number}")]
                        )
                    if number == 1002:
                        node.end(signal.SIGKILL)
                        assert "is not being updated" in mirror.stdout.readline()
                        cluster.start()
                    balance()
                cluster.wait(lambda: balance() == 100, "current mirror")
            finally:
                mirror.terminate()
            assert mirror.wait(20) == 0
