"""`quorate worker` with functions that hang, grow or start processes."""

import contextlib
import os
import signal

import psutil
import pytest

import quorate.sync
from quorate.services import JobFailed
from tests.contract.test_django import wait_until
from tests.contract.test_worker_command import Command
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHOP = """
import asyncio, contextlib, ctypes, multiprocessing, os, re, signal, subprocess, sys, threading, time
import quorate
from quorate.services import step, workflow

app, kept = quorate.App(), []

def hang():
    print("hanging", flush=True)
    threading.Event().wait()

def wait():
    subprocess.Popen(["sleep", "600"])
    print("waiting in", os.getpid(), flush=True)
    while not os.path.exists("go"):
        time.sleep(0.02)

def spin():
    re.match("(a+)+b", "a" * 99)

def start_daemon():
    subprocess.run("test -f daemon || { sleep 200 & echo $! > daemon; }", shell=True, env={}, start_new_session=True)

def child():
    import psutil
    assert not psutil.Process().net_connections("tcp")
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    app.sync.increment("children")

def fork(method):
    (process := multiprocessing.get_context(method).Process(target=child)).start()
    process.join()
    assert process.exitcode == 0
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply_async(time.sleep, [600])

def run(job):
    exec(job.payload)
    return os.getpid()

app.queue("plain", attempts=1, keep_results="1h").worker(lease=6)(run)
app.queue("timed", attempts=1, keep_results="1h").worker(timeout=0.5)(run)
app.queue("brief", attempts=1, keep_results="1h").worker(timeout=0.5, lease=2)(run)
app.queue("patient", attempts=1, keep_results="1h").worker(timeout=600, lease=8)(run)

@app.queue("blocking", attempts=1, keep_results="1h").worker(timeout=0.5, lease=8)
async def block(job):
    run(job)

barrier = threading.Barrier(50)

@app.queue("async", attempts=1, keep_results="1h").worker(concurrency=50)
async def meet(job):
    return await asyncio.to_thread(barrier.wait, 60)

async def hang_in_thread():
    await asyncio.to_thread(hang)

async def persist(job=None):
    while True:
        with contextlib.suppress(BaseException):
            await asyncio.sleep(600)

app.queue("deaf", attempts=1, keep_results="1h").worker(timeout=0.5)(persist)
on_gpu = step(workers="gpu")(lambda: 1)
STEPS = [step(attempts=1, timeout=timeout)(one) for timeout in (0.5, 600) for one in (hang, hang_in_thread)]
STEPS += map(step(attempts=1, timeout=0.5), (persist, spin))

@workflow
async def stuck(number: int):
    await STEPS[number]()

app.workflows(stuck)
app.steps(on_gpu)
"""


def is_running(process_id):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(process_id).status() != psutil.STATUS_ZOMBIE
    return False


@pytest.fixture
def start(tmp_path, make_cluster):
    (cluster := make_cluster(1)).start()
    (tmp_path / "shop.py").write_text(SHOP.replace("App()", f"App({cluster.url!r})"))
    with contextlib.ExitStack() as stack:

        def start(*args):
            command = Command(tmp_path, "shop", "--grace", "1", *args)
            stack.callback(command.close)
            assert ("gpu" in command.until("runs plain")) == ("gpu" in args)
            return command, stack.enter_context(quorate.sync.connect(cluster.url))

        yield start


def test_hung_functions_fail_with_their_stacks_after_the_others_have_finished(start, tmp_path):
    @quorate.services.workflow
    async def stuck(number: int): ...

    command, db = start()
    plain, timed = db.queue("plain"), db.queue("timed")
    with db.transaction() as tx:
        for queue, code in [(plain, "wait()"), (plain, "hang()"), (timed, "hang()")]:
            queue.put_in(tx, code)
        runs = [db.start_in(tx, stuck, number) for number in range(4)]
        db.queue("deaf").put_in(tx, None)
        deaf = db.start_in(tx, stuck, 4)
    for _ in range(6):
        command.until("hanging")
    command.until("is replaced, because a function hangs")
    plain.cancel(2, running=True)
    for run in runs[2:]:
        run.cancel()
    successor = plain.result(plain.put("pass"), timeout=60)
    assert timed.job(1).state == "running"  # its thread still exists
    (tmp_path / "go").touch()

    first = plain.result(1, timeout=60)
    assert first != successor
    with pytest.raises(JobFailed, match=r"(?s)timeout of 0.5 s; it hung at .*shop.py:\d+ in hang"):
        timed.result(1, timeout=60)
    command.until(f"process {first} has exited with status 0")
    wait_until(lambda: all(run.status() != "running" for run in runs))
    assert [run.status() for run in runs] == ["failed", "failed", "cancelled", "cancelled"]
    assert all(" in hang" in run.steps()[0].error.message for run in runs)
    assert plain.job(2) is None
    with pytest.raises(JobFailed, match=r"(?s)timeout of 0.5 s; it hung at .* in persist"):
        db.queue("deaf").result(1, timeout=60)
    assert " in persist" in deaf.steps()[0].error.message


@pytest.mark.parametrize(
    "case",
    search(
        [
            ("brief", "ctypes.PyDLL(None).sleep(600)", "kept the GIL beyond its timeout.* in run"),
            ("patient", "spin()", "kept the GIL until its lease ran out.* in match.* in spin"),
            ("plain", "spin()", "kept the GIL until its lease ran out.* in spin"),
            ("blocking", "hang()", "blocked the event loop beyond its timeout.* in hang.* in block"),
        ],
        quick_count=1,
    ),
)
def test_a_job_that_freezes_its_process_fails_once_with_its_stack_and_leaves_no_daemon(start, tmp_path, case):
    (name, code, error), (command, db) = case, start()
    other = db.queue("plain" if name == "brief" else "patient")
    other_id = other.put("start_daemon(); wait()")
    command.until("waiting in")
    with pytest.raises(JobFailed, match=f"(?s)TimeoutError: the function {error}"):
        db.queue(name).result(db.queue(name).put(f"os.mkdir('once'); {code}"), timeout=60)
    wait_until(lambda: not is_running(int((tmp_path / "daemon").read_text())))
    (tmp_path / "go").touch()
    assert other.result(other_id, timeout=60)


@pytest.mark.long
def test_a_step_that_freezes_its_process_fails_with_its_stack(start):
    @quorate.services.workflow
    async def stuck(number: int): ...

    run = start()[1].start(stuck, 5)
    wait_until(lambda: run.status() == "failed")
    assert " in spin" in run.steps()[0].error.message


def test_a_process_is_replaced_after_its_jobs_and_above_its_memory(start):
    command, db = start("--max-jobs", "3", "--max-memory", "250", "--steps", "gpu")
    plain = db.queue("plain")
    ids = [plain.result(one, timeout=60) for one in plain.put_many(["pass"] * 4)]
    ids.append(plain.result(plain.put("kept.append(b'x' * (250 << 20))"), timeout=60))
    command.until("MiB (--max-memory)")
    ids.append(plain.result(plain.put("pass"), timeout=60))
    assert list(map(ids.index, ids)) == [0, 0, 0, 3, 3, 5]


def test_children_are_separate_from_their_worker_and_end_with_it(start):
    command, db = start()
    plain, meeting = db.queue("plain"), db.queue("async")
    assert {meeting.result(one, timeout=90) for one in meeting.put_many(range(50))} == set(range(50))
    ids = {plain.result(plain.put(f"fork({method!r})"), timeout=60) for method in ("fork", "spawn")}
    for end, status in {"sys.exit(3)": 3, "sys.exit('why')": 1, "True": 0}.items():
        code = f"assert os.waitpid(pid, 0)[1] >> 8 == {status} if (pid := os.fork()) else {end}"
        ids.add(plain.result(plain.put(code), timeout=60))
    plain.put("os.fork() or time.sleep(600); wait()")
    assert (ids, db.get("children")) == ({int(command.until("waiting in").split()[-1])}, b"2")
    command.process.send_signal(signal.SIGSTOP)
    os.kill(*ids, signal.SIGKILL)
    command.process.kill()
    assert "Error" not in command.rest()  # it returns when no process has the output
