"""A test is repeated only after a named timing error in a measured stall, never after a wrong or missing value."""

import asyncio
import re
import socket
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
import redis

from quorate.kernel import errors
from tests.timing import TooSlow, is_timing_error

ROOT = Path(__file__).parents[2]


def chained(error, *, cause=None, context=None):
    error.__cause__, error.__context__ = cause, context
    return error


@pytest.mark.parametrize(
    "error",
    [
        TooSlow("3 writes in 5 s"),
        errors.TimedOut("no majority"),
        errors.NotLeader("node 2 leads"),
        redis.ResponseError("TIMEDOUT no majority"),
        chained(errors.Unreachable("no node"), cause=ConnectionRefusedError()),
        ExceptionGroup("tasks", [TooSlow(), ExceptionGroup("more", [errors.TimedOut("late")])]),
    ],
    ids=repr,
)
def test_a_named_error_is_a_timing_error(error):
    assert is_timing_error(error)


@pytest.mark.parametrize(
    "error",
    [
        AssertionError("assert None == b'1'"),
        AssertionError("TimeoutError: TIMEDOUT, timed out"),
        KeyError("lost"),
        TimeoutError("the job has not ended"),
        subprocess.TimeoutExpired("quorate", 1),
        chained(errors.Unreachable("no node"), context=TimeoutError("the job has not ended")),
        ConnectionResetError(),
        errors.Corrupt("a checksum differs"),
        redis.ResponseError("ERR the value TIMEDOUT is not an integer"),
        type("Both", (AssertionError, TooSlow), {})(),
        chained(AssertionError("lost"), cause=TooSlow()),
        chained(AssertionError("lost"), context=TooSlow()),
        chained(TooSlow(), cause=AssertionError("lost")),
        chained(TooSlow(), context=KeyError("lost")),
        chained(TooSlow(), context=pytest.fail.Exception("DID NOT RAISE")),
        chained(TooSlow(), cause=chained(asyncio.CancelledError(), context=AssertionError("lost"))),
        chained(TooSlow(), context=ExceptionGroup("tasks", [AssertionError("lost")])),
        ExceptionGroup("tasks", [TooSlow(), AssertionError("lost")]),
        ExceptionGroup("tasks", [TooSlow(), ConnectionResetError()]),
    ],
    ids=repr,
)
def test_any_other_failure_is_not_a_timing_error_even_next_to_one(error):
    assert not is_timing_error(error)


def test_the_timeout_of_a_request_is_a_timing_error_but_not_that_of_a_wait():
    with pytest.raises(TimeoutError) as waited:
        asyncio.run(asyncio.wait_for(asyncio.Event().wait(), 0.001))
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(redis.TimeoutError) as asked:
        redis.Connection(host="127.0.0.1", port=silent.getsockname()[1], socket_timeout=0.01).connect()

    assert not is_timing_error(waited.value)
    assert is_timing_error(asked.value)


PROBES = """
import os, pathlib, signal, time, pytest
from tests.timing import TooSlow

def stall():
    log = pathlib.Path(os.environ["STALLS_LOG"])
    before = log.read_text()
    while log.read_text() == before:
        os.kill(int(os.environ["STALLS_PROCESS"]), signal.SIGSTOP)
        time.sleep(0.4)
        os.kill(int(os.environ["STALLS_PROCESS"]), signal.SIGCONT)
        time.sleep(0.1)

def is_first(name):
    stall()
    with open("attempts", "a") as file:
        print(name, file=file)
    return pathlib.Path("attempts").read_text().split().count(name) == 1

@pytest.fixture(scope="module")
def shared():
    return []

@pytest.fixture(scope="module")
def late_start():
    if is_first("late_start"):
        raise TooSlow

@pytest.fixture
def late_end():
    yield
    raise TooSlow

@pytest.fixture
def wrong_end():
    yield
    assert 1 == 2

@pytest.mark.real
def test_late_once(shared):
    assert not shared, "the second attempt gets a new fixture"
    shared.append(1)
    if is_first("late_once"):
        raise TooSlow("the machine stalled")

@pytest.mark.real
def test_late_start(late_start):
    pass

@pytest.mark.real
def test_always_late():
    is_first("always_late")
    raise TooSlow

@pytest.mark.real
def test_wrong_once():
    assert not is_first("wrong_once"), "TimeoutError"

@pytest.mark.real
def test_wrong_then_late(late_end):
    assert not is_first("wrong_then_late")

@pytest.mark.real
def test_late_then_wrong(wrong_end):
    is_first("late_then_wrong")
    raise TooSlow

def test_not_real():
    if is_first("not_real"):
        raise TooSlow

@pytest.mark.real
def test_lost_job():
    if is_first("lost_job"):
        raise TimeoutError

@pytest.mark.real
def test_no_stall():
    is_first("no_stall")
    pathlib.Path("earlier").write_text("0 1")
    os.environ["STALLS_LOG"] = "earlier"  # whatever this machine does now
    raise TooSlow
"""


@pytest.mark.real
@pytest.mark.slow
def test_pytest_repeats_only_real_tests_whose_failures_were_all_timing_errors(tmp_path, monkeypatch):
    (tmp_path / "test_probes.py").write_text(PROBES)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = real\nrepeat_pause = 0\n")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    command = [sys.executable, "-m", "pytest", "-q", "-n", "1", "-p", "tests.timing", "--repeat-real", "--tb=short"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert Counter((tmp_path / "attempts").read_text().split()) == {
        "late_once": 2, "late_start": 2, "always_late": 3,
        "wrong_once": 1, "wrong_then_late": 1, "late_then_wrong": 1, "not_real": 1, "lost_job": 1, "no_stall": 1,
    }  # fmt: skip
    failed = re.findall(r"^FAILED test_probes.py::test_(\w+)", done.stdout, re.MULTILINE)
    assert failed == [
        "always_late",
        "wrong_once",
        "wrong_then_late",
        "late_then_wrong",
        "not_real",
        "lost_job",
        "no_stall",
    ]
    assert (
        "REPEATED test_probes.py::test_late_once - tests.timing.TooSlow: the machine stalled (stalled for "
        in done.stdout
    )
    assert "7 failed, 2 passed, 2 errors, 4 repeated" in done.stdout.splitlines()[-1]
    assert done.returncode == 1
