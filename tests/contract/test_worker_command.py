"""`quorate worker` with real processes."""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import time

import pytest

import quorate.sync
from quorate.kernel.errors import UsageError
from quorate.services.workflows import workflow
from quorate.workers.supervisor import KILL_AFTER_S, WorkerOptions, run_workers
from quorate.workers.worker_process import _ImportFailed, _prepare
from tests.output import Output

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHOP = """
import os, subprocess, time
import quorate

app = quorate.App(directory="data")
jobs = app.queue("worker-command", keep_results="1h")
print("version 1", flush=True)

@jobs.worker()
def handle(job):
    subprocess.Popen(["sleep", "600"])
    print("working", os.getpid(), flush=True)
    while not os.path.exists("go"):
        time.sleep(0.01)
    print("finished", flush=True)
    return job.attempt
"""

SCALED = """
import asyncio, os
import quorate

app = quorate.App()

@app.queue("worker-scaled", keep_results="1h").worker(concurrency=1)
async def handle(job):
    print("working on", job.payload, flush=True)
    with open(f"{job.payload}.starts", "a") as starts:
        starts.write("x")
    while not os.path.exists(job.payload):
        await asyncio.sleep(0.02)
    return os.path.getsize(f"{job.payload}.starts")
"""


class Command:
    def __init__(self, folder, *args):
        program = [sys.executable, "-m", "quorate", "worker", *args]
        self.process = subprocess.Popen(program, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.output = Output(self.process.stdout)
        # The output ends only when all processes have ended, also the programs that jobs have started.
        self.until, self.rest = self.output.until, self.output.rest

    def close(self):
        with self.process:
            self.process.kill()


def test_a_dead_process_is_replaced_and_a_signal_drains(tmp_path, shared_cluster):
    (tmp_path / "shop.py").write_text(SHOP)
    command = Command(tmp_path, "shop:app", "--processes", "2", "--url", shared_cluster.url)
    with contextlib.closing(command), quorate.sync.connect(shared_cluster.url) as db:
        ids = {command.until("runs worker-command").split()[-3] for _ in range(2)}
        queue = db.queue("worker-command")
        job_id = queue.put(None)
        (idle,) = ids - {command.until("working").split()[-1]}
        os.kill(int(idle), signal.SIGKILL)
        command.until(f"process {idle} was ended by signal 9; starting another one")
        command.until("runs worker-command")
        command.process.send_signal(signal.SIGINT)
        command.until("stopping; running work has no time limit")
        (tmp_path / "go").touch()
        assert (command.rest(), command.process.wait(60)) == ("finished\n", 0)
        assert queue.result(job_id, timeout=60) == 1
        queue.delete()


@pytest.mark.long
def test_a_stop_waits_for_a_long_job(tmp_path, shared_cluster):
    (tmp_path / "shop.py").write_text(SHOP)
    command = Command(tmp_path, "shop:app", "--url", shared_cluster.url)
    with contextlib.closing(command), quorate.sync.connect(shared_cluster.url) as db:
        queue = db.queue("worker-command")
        job_id = queue.put(None)
        command.until("working")
        command.process.terminate()
        time.sleep(WorkerOptions("shop", 1, None).patience_s + KILL_AFTER_S + 2)
        (tmp_path / "go").touch()
        command.until("finished")
        assert (command.process.wait(60), queue.result(job_id, timeout=60)) == (0, 1)
        queue.delete()


def test_a_reload_survives_a_syntax_error_and_a_killed_supervisor_leaves_nothing(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP + "(")
    with contextlib.closing(Command(tmp_path, "shop", "--reload", "--grace", "300")) as command:
        assert "SyntaxError" in command.until("waiting for a change")
        for version, last_line in ((1, ""), (2, "jobs.sync.put(None)")):
            (tmp_path / "new").write_text(SHOP.replace("version 1", f"version {version}") + last_line)
            (tmp_path / "new").replace(tmp_path / "shop.py")
            command.until(f"version {version}")
            command.until("working" if last_line else "runs worker-command")
        command.process.kill()
        command.process.wait(60)
        (tmp_path / "go").touch()
        assert "finished" in command.rest()


def test_processes_follow_the_backlog_and_one_that_is_retired_finishes_its_job(tmp_path, shared_cluster):
    (tmp_path / "shop.py").write_text(SCALED)
    options = ["--processes", "2", "--min-processes", "0", "--idle", "1", "--grace", "0", "--url", shared_cluster.url]
    with (
        contextlib.closing(Command(tmp_path, "shop", *options)) as command,
        quorate.sync.connect(shared_cluster.url) as db,
    ):
        command.until("scaling from 1 to 0")
        command.until("has exited with status 0")
        queue = db.queue("worker-scaled")
        ids = [queue.put("first", delay=0.1)]
        command.until("scaling from 0 to 1")
        command.until("working on first")
        ids.append(queue.put("second", delay=0.1))  # it becomes due while no worker has a place for it
        command.until("scaling from 1 to 2")
        command.until("working on second")
        (tmp_path / "first").touch()
        command.until("scaling from 2 to 1")  # the newer process, which has the job
        time.sleep(0.5)
        (tmp_path / "second").touch()
        assert [queue.result(one, timeout=60) for one in ids] == [1, 1], "each job was started once"
        command.until("has exited with status 0")
        command.process.terminate()
        assert command.process.wait(60) == 0
        queue.delete()


def test_a_process_writes_whole_lines_although_python_is_unbuffered(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    (tmp_path / "shop.py").write_text("import os\nprint('one', end=' ')\nos.write(1, b'other\\n')\nprint('line')")
    with contextlib.closing(Command(tmp_path, "shop")) as command:
        assert command.rest().startswith("other\none line\n")


def test_a_failed_first_start_ends_the_command_with_its_cause(tmp_path):
    with contextlib.closing(Command(tmp_path, "missing:app")) as command:
        assert "there is no module 'missing'" in command.rest()
        assert command.process.wait(60) == 2


@pytest.mark.parametrize(
    ("target", "has_cluster", "line", "is_ready"),
    [
        ("shop:app", True, "runs worker-command", True),
        ("shop:app", False, "waiting for the cluster", False),
        ("missing:app", True, "there is no module 'missing'", False),
    ],
)
def test_systemd_hears_of_readiness_only_with_an_app_and_a_cluster(
    tmp_path, monkeypatch, target, has_cluster, line, is_ready
):
    (tmp_path / "shop.py").write_text(SHOP)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, socket.socket() as closed:
        systemd.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", systemd.getsockname())
        closed.bind(("127.0.0.1", 0))
        options = [] if has_cluster else ["--url", f"quorate://127.0.0.1:{closed.getsockname()[1]}"]
        with contextlib.closing(Command(tmp_path, target, *options)) as command:
            command.until(line)
            command.process.terminate()
            command.rest()
        assert [systemd.recv(100) for _ in select.select([systemd], [], [], 0)[0]] == [b"READY=1"] * is_ready


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (WorkerOptions("shop_of_test:ap", 1, 0), "no attribute 'ap'; try shop_of_test:app"),
        (WorkerOptions("shop_of_test:jobs", 1, 0), "must be a quorate.App"),
        (WorkerOptions("shop_of_test:empty", 1, 0), "declares nothing"),
        (WorkerOptions("shop_of_test:app", 2, 0), "embedded store"),
        (WorkerOptions("shop_of_test:app", 1, 0, url="localhost:6380"), "must begin with quorate://"),
        (WorkerOptions("shop_of_test:app", 1, 0, only=("mail",)), "does not declare 'mail'"),
        (WorkerOptions("broken_of_test:app", 1, 0), "failed with ModuleNotFoundError: No module named 'broken'"),
    ],
)
def test_a_mistake_is_named(options, text, tmp_path, monkeypatch):
    (tmp_path / "shop_of_test.py").write_text(SHOP + "empty = quorate.App()")
    (tmp_path / "broken_of_test.py").write_text("import broken")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises((UsageError, _ImportFailed), match=text):
        _prepare(options)
    sys.modules.pop("shop_of_test", None)


def test_the_minimum_cannot_exceed_the_maximum():
    with pytest.raises(UsageError, match=r"from 0 to --processes \(1\), got 2"):
        run_workers(WorkerOptions("shop", 1, 0, process_count_min=2))


@pytest.mark.parametrize("cause", ["embedded store", pytest.param("actors (Cart)", marks=pytest.mark.long)])
def test_what_cannot_scale_to_zero_keeps_a_process_and_says_so(cause, tmp_path, shared_cluster):
    (tmp_path / "shop.py").write_text(
        SHOP
        + "from quorate.services import Actor\nclass Cart(Actor):\n async def add(self): ...\napp.actors(Cart, drain=0)"
    )
    url = ["--url", shared_cluster.url] if "actors" in cause else []
    with contextlib.closing(Command(tmp_path, "shop", "--min-processes", "0", "--idle", "1", *url)) as command:
        assert cause in command.until("one process keeps running")
        time.sleep(2.5)
        command.process.terminate()
        assert "scaling" not in command.rest()


def test_a_file_name_is_not_a_module():
    with pytest.raises(UsageError, match="module:attribute"):
        run_workers(WorkerOptions("shop.py:app", 1, 0))


CHECKOUTS = """
import asyncio
import quorate
from quorate.services.workflows import current_step, step, workflow

app = quorate.App()

async def refund(name: str) -> None:
    current_step().tx.execute("HINCRBY", "contended-effects", f"undo {name}", 1)

@step(attempts=20, delays=[0.1], undo=refund)
async def take(name: str) -> None:
    tx = current_step().tx
    taken = int(await tx.get("contended-stock") or 0)
    await asyncio.sleep(0.02)
    tx.put("contended-stock", taken + 1)
    tx.execute("HINCRBY", "contended-effects", name, 1)
    print("took", flush=True)

@workflow
async def contended(order: int) -> int:
    await take(f"reserve {order}")
    await take(f"charge {order}")
    return order

app.workflows(contended, concurrency=8, lease=2)
"""


@workflow
async def contended(order: int) -> int:
    """Starts the runs; the workers have the real code."""
    return -order


@pytest.mark.long
def test_contending_runs_survive_sigterm_and_sigkill(tmp_path, shared_cluster):
    (tmp_path / "shop.py").write_text(CHECKOUTS)
    with contextlib.ExitStack() as stack:
        db = stack.enter_context(quorate.sync.connect(shared_cluster.url))
        runs = []

        def deploy():
            command = Command(tmp_path, "shop:app", "--grace", "0", "--url", shared_cluster.url)
            stack.callback(command.close)
            process_id = int(command.until("runs contended").split()[-3])
            runs.extend([db.start(contended, len(runs) + number) for number in range(15)])
            for _ in range(10):
                command.until("took")
            return command, process_id

        old, _ = deploy()
        old.process.terminate()
        new, process_id = deploy()
        os.kill(process_id, signal.SIGKILL)
        new.until("was ended by signal 9")
        assert [run.result(timeout=300) for run in runs] == list(range(30))
        new.process.terminate()
        assert (old.process.wait(60), new.process.wait(60)) == (0, 0)
        assert (db.get("contended-stock"), db.execute("HVALS", "contended-effects")) == (b"60", [b"1"] * 60)
