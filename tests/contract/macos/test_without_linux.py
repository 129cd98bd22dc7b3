"""Programs and all their children run without the calls and folders that only Linux has."""

import contextlib
import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import psycopg
import pytest

import quorate.sync
from quorate.base.runtime import free_address
from quorate.lab.processes import program as installed
from tests.contract.local_cluster import local_cluster
from tests.contract.test_django import wait_until
from tests.contract.test_worker_command import Command
from tests.contract.test_worker_processes import is_running

pytestmark = [pytest.mark.real, pytest.mark.slow]
ROOT = Path(__file__).parents[3]

SHOP = """
import os, subprocess, time, quorate
app = quorate.App()

@app.queue("programs", attempts=1, keep_results="1h").worker()
def start(job):
    assert not hasattr(os, "fdatasync")
    if not (forked := os.fork()):
        job.payload and os.setsid()
        time.sleep(200)
    return os.getpid(), forked, subprocess.Popen(["sleep", "200"], start_new_session=job.payload).pid
"""


@pytest.fixture(autouse=True)
def hide_linux(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)


def run(program, *args):
    done = subprocess.run([sys.executable, "-c", textwrap.dedent(program), *args], capture_output=True, text=True)
    assert not done.stderr, done.stderr
    return done.stdout.split()


def test_an_embedded_store_keeps_keys_and_rows_and_only_uses_the_full_sync(tmp_path):
    program = """
        import os, sys, quorate.sql, quorate.sync
        del os.fsync
        with quorate.sync.open(sys.argv[1]) as db:
            db.put("greeting", "hello")
            quorate.sql.open(db, "shop", isolation="read committed").execute("CREATE TABLE orders AS SELECT 'tea' AS item")
        with quorate.sync.open(sys.argv[1]) as db:
            print(db.get("greeting").decode(), *quorate.sql.open(db, "shop").execute("SELECT item FROM orders").fetchone())"""

    assert run(program, tmp_path) == ["hello", "tea"]


def test_a_local_cluster_serves_a_client_psycopg_and_a_worker_whose_children_end_with_it(tmp_path):
    port = free_address().port
    (tmp_path / "shop.py").write_text(SHOP)
    with local_cluster(tmp_path / "data", f"--postgresql-port={port}") as (url, output):
        output.until("Ctrl-C")
        client = "import sys, quorate.sync\nwith quorate.sync.connect(sys.argv[1]) as db: print(db.increment('a'))"
        assert run(client, url) == ["1"]
        for number in range(2):
            with psycopg.connect(f"postgresql://default@127.0.0.1:{port}/postgres") as connection:
                assert connection.execute("SELECT %s + 1", [number]).fetchone() == (number + 1,)
        with contextlib.closing(Command(tmp_path, "shop", "--url", url)) as worker, quorate.sync.connect(url) as db:
            queue = db.queue("programs")
            for are_daemons in (True, False):
                worker.until("runs programs")
                process_id, *children = queue.result(queue.put(are_daemons), timeout=60)
                assert all(map(is_running, children))
                if not are_daemons:  # its process group ends even without the supervisor
                    worker.process.send_signal(signal.SIGSTOP)
                os.kill(process_id, signal.SIGKILL)
                wait_until(lambda children=children: not any(map(is_running, children)))


def test_processes_are_examined_and_end_after_their_killed_parent(tmp_path):
    program = """
        import os, pathlib, signal, socket, sys, time
        from quorate.base.system import operating_system
        from quorate.lab.processes import Children
        from quorate.lab.processes.supervisor import descendants
        listener, children = socket.create_server(("127.0.0.1", 0)), Children(with_families=True)
        dial = f"import socket, time; kept = socket.create_connection({listener.getsockname()}); time.sleep(200)"
        children.start(7, ["sh", "-c", '"$@"; :', "sh", sys.executable, "-c", dial], log=pathlib.Path(sys.argv[1]))
        accepted, (_, port) = listener.accept()
        assert (children.owner_of(port), children.owner_of(listener.getsockname()[1])) == (7, None)
        assert abs(operating_system.processor_s(os.getpid()) - time.process_time()) < 1.5
        assert operating_system.thread_usage(children.pid(7)) == {}
        children.send(7, signal.SIGSTOP)
        os.waitpid(children.pid(7), os.WUNTRACED)
        assert operating_system.thread_usage(children.pid(7)) is None
        print(*descendants(os.getpid()), flush=True)
        os.kill(os.getpid(), signal.SIGKILL)"""
    installed("lsof", package="lsof")

    shell, python = map(int, run(program, tmp_path / "log"))

    wait_until(lambda: not is_running(shell) and not is_running(python))


def test_a_process_above_its_memory_limit_ends():
    program = "from quorate.base.system.operating_system import *; limit_memory(1 << 40); print(1, flush=True); limit_memory(1 << 20)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)

    assert (done.returncode, done.stdout) == (1, "1\n")
    assert "uses more than 1 MiB" in done.stderr


def test_a_race_is_found_and_simulated_programs_select_and_sync():
    program = """
        import asyncio, fcntl, os, selectors, tempfile
        from quorate.races import race
        from quorate.sim import simulate

        def count(db):
            db.put("visits", str(int(db.get("visits") or 0) + 1))

        def wait_for_a_pipe():
            reading, writing = os.pipe()
            os.write(writing, b"1")
            with selectors.DefaultSelector() as selector:
                selector.register(reading, selectors.EVENT_READ)
                print([events for _, events in selector.select(1)] == [selectors.EVENT_READ])

        async def on_host():
            await asyncio.to_thread(wait_for_a_pipe)
            with tempfile.NamedTemporaryFile() as file:
                print(fcntl.fcntl(file, fcntl.F_FULLFSYNC))

        @simulate(seeds=1)
        async def test(world):
            await world.result(world.host("mac").launch(on_host))

        print(race(count, count).verdict)
        test()"""

    assert run(program)[:3] == ["refuted", "True", "0"]


@pytest.mark.long
@pytest.mark.parametrize(
    "tests",
    [
        "test_worker_command.py",
        "races/test_drivers.py races/test_redis.py",
        "test_sql_disk_cache.py test_direct_calls.py",
    ],
)
def test_the_ordinary_tests_pass(tests):
    paths = [f"tests/contract/{name}" for name in tests.split()]

    assert subprocess.call([sys.executable, "-m", "pytest", "-q", *paths], cwd=ROOT) == 0
