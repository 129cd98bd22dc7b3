"""The same tests for every engine, each with real processes on this machine."""

import ctypes
import os
import select
import signal
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from quorate.lab.jobs import Drive, Engine, EngineFailed, Found, Job, Trouble, make_job, open_engine
from quorate.lab.jobs.local_engine import LocalEngine
from quorate.lab.jobs.reply import Lost, Returned

pytestmark = [pytest.mark.slow, pytest.mark.real]
# The same on all architectures. The Python of conda-forge has no `os.pidfd_open`.
SYS_PIDFD_OPEN = 434


class Sum(msgspec.Struct):
    sum: int
    process: int


@pytest.fixture(scope="module", params=["local:2", "dask://local:2", "ray://local:2"])
def engine(request: pytest.FixtureRequest, tasks: str) -> Iterator[Engine]:
    with open_engine(request.param, jobs_per_process=3) as opened:
        yield opened


def run(engine: Engine, jobs: list[Job]) -> tuple[dict[str, Sum], Drive]:
    found: dict[str, Sum] = {}

    def take(one: Found) -> None:
        assert one.job.address not in found, "one result for each job"
        found[one.job.address] = msgspec.json.decode(one.result, type=Sum)

    drive = Drive(engine, None, take)
    drive.run(jobs)
    return found, drive


def test_every_job_is_answered_once_even_if_others_crash(engine: Engine, tasks: str, tmp_path: Path) -> None:
    """A job that raises an error is reported. One that kills its process is retried once and reported."""
    log = tmp_path / "log"
    ranges = [make_job(f"{tasks}:double", {}, first_seed=10 * place, seed_count=10) for place in range(7)]
    killer = make_job(f"{tasks}:die", {"log": str(log)})
    unlucky = make_job(f"{tasks}:die_once", {"once": str(tmp_path / "once")})
    leaving = make_job(f"{tasks}:leave", {})
    failing = make_job(f"{tasks}:fail", {"what": "this"})

    found, drive = run(engine, [ranges[0], killer, unlucky, failing, leaving, *ranges[1:]])

    report = drive.report
    expected = {job.address: 2 * sum(range(job.first_seed, job.first_seed + 10)) for job in ranges}
    assert {address: one.sum for address, one in found.items()} == expected | {unlucky.address: -1}
    assert os.getpid() not in {one.process for one in found.values()}
    assert log.read_text() == "died\ndied\n"
    troubles: dict[Job, Trouble] = {trouble.job: trouble for trouble in report.troubles}
    assert len(report.troubles) == 3
    assert {job: trouble.kind for job, trouble in troubles.items()} == {
        killer: "killed", leaving: "killed", failing: "raised"
    }  # fmt: skip
    assert "ValueError: nothing comes of this" in troubles[failing].sentence
    assert (report.done_count, report.rerun_count, report.is_interrupted) == (8, 3, False)


def test_a_job_is_retried_when_its_worker_is_killed(engine: Engine, tasks: str, tmp_path: Path) -> None:
    """The job is not at fault, so it is retried without a report."""
    job = make_job(f"{tasks}:hold", {"place": str(tmp_path)})
    for name in ("begun", "go"):
        os.mkfifo(tmp_path / name)
    engine.submit(job)
    child, above = (int(word) for word in (tmp_path / "begun").read_text().split())
    # With Dask and Ray, the job's process is a child of the worker, and the worker itself is killed.
    is_direct = isinstance(engine, LocalEngine)
    watch = ctypes.CDLL(None).syscall(SYS_PIDFD_OPEN, child, 0)
    assert watch >= 0
    os.kill(child if is_direct else above, signal.SIGKILL)

    # The job must end with its worker; otherwise this waits forever.
    select.select([watch], [], [])
    os.close(watch)
    if is_direct:
        ((_, lost),) = engine.results()
        assert isinstance(lost, Lost)
        engine.submit(job)
    (tmp_path / "begun").read_text()
    (tmp_path / "go").write_text("go")
    ((_, answer),) = engine.results()
    assert isinstance(answer, Returned)


def test_workers_with_different_code_are_refused(engine: Engine, tasks: str) -> None:
    """Otherwise a result of different code would be saved under the wrong address."""
    job = msgspec.structs.replace(make_job(f"{tasks}:double", {}), code="0" * 32)

    with pytest.raises(EngineFailed, match="different code"):
        run(engine, [job])
