"""A store or a client serves a program until all of its code has ended, as `sqlite3` does."""

import contextlib
import os
import subprocess
import sys

import pytest

import quorate.sql
import quorate.sync

pytestmark = [pytest.mark.real, pytest.mark.slow]

PRELUDE = """
import atexit, threading, time, quorate

def connect(directory="data"):
    import quorate.sql
    return quorate.sql.open(f"quorate:///app?directory={directory}", dialect="postgresql", check_same_thread=False)

def write(sql):
    with sql:
        sql.execute("CREATE TABLE readings AS SELECT 7 AS number")

def late(function):
    def run():
        threading.main_thread().join()
        time.sleep(0.2)
        function()
    threading.Thread(target=run).start()
"""
OWN_STORE = "import quorate.sync, quorate.sql; db = quorate.sync.open('data')\n"
PROGRAMS = {
    "thread": "sql = connect(); late(lambda: write(sql))",
    "thread that opens": "late(lambda: write(connect()))",
    "atexit": "atexit.register(lambda: write(sql)); sql = connect()",
    "pool": """
from concurrent.futures import ThreadPoolExecutor
sql = connect()
ThreadPoolExecutor().submit(lambda: (time.sleep(0.5), write(sql)))""",
    "advisory lock": "sql = connect(); write(sql); sql.execute('SELECT pg_advisory_lock(1)').fetchall()",
    "store that is never closed": OWN_STORE + "late(lambda: write(quorate.sql.open(db, 'app')))",
    "worker": OWN_STORE
    + """
queue = db.queue("jobs", keep_results="1m")
queue.worker()(lambda job: write(quorate.sql.open(db, "app")))
late(lambda: (queue.result(queue.put(1), timeout=60), db.close()))""",
}


def output_of(program, directory, prelude=PRELUDE):
    command = [sys.executable, "-c", prelude + program]
    environment = os.environ | {"TMPDIR": str(directory)}
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.parametrize("name", PROGRAMS)
def test_an_embedded_store_takes_writes_until_the_end_and_prints_nothing(name, tmp_path):
    output_of(PROGRAMS[name], tmp_path)

    with quorate.sync.open(tmp_path / "data") as db, contextlib.closing(quorate.sql.open(db, "app")) as sql:
        assert sql.execute("SELECT * FROM readings").fetchall() == [(7,)]


def test_a_temporary_store_is_removed_after_its_last_use(tmp_path):
    program = "atexit.register(lambda: print(write(sql))); sql = connect(':memory:')"

    assert output_of(program, tmp_path) == "None\n"
    assert list(tmp_path.iterdir()) == []


def test_a_function_that_was_registered_before_the_import_can_use_its_connection(tmp_path):
    """Django and SQLAlchemy import their backend late, and the program never does."""
    before = "import atexit; atexit.register(lambda: print(write(sql)))"

    assert output_of("sql = connect(':memory:')", tmp_path, before + PRELUDE) == "None\n"
    assert list(tmp_path.iterdir()) == []


def test_a_late_thread_can_be_the_first_to_import_the_package(tmp_path):
    prelude = PRELUDE.replace("time, quorate", "time")

    assert output_of("late(lambda: print(write(connect(':memory:'))))", tmp_path, prelude) == "None\n"
    assert list(tmp_path.iterdir()) == []


def test_a_store_closes_quietly_after_the_program_has_removed_its_directory(tmp_path):
    before = "import atexit, shutil; atexit.register(shutil.rmtree, 'data')"
    # Until the store closes, its periodic checks would rightly report the loss.
    program = """
from quorate.base.env.background import Background
write(connect())
Background.is_stopped = property(lambda self: True, lambda self, value: None)
time.sleep(0.2)"""

    assert output_of(program, tmp_path, before + PRELUDE) == ""
    assert list(tmp_path.iterdir()) == []


def test_a_late_thread_connects_by_the_name_of_a_host(shared_cluster, tmp_path):
    url = shared_cluster.url.replace("127.0.0.1", "localhost")
    program = f"import quorate.sync; late(lambda: print(quorate.sync.connect({url!r}, timeout=60).get('no such key')))"

    assert output_of(program, tmp_path) == "None\n"
