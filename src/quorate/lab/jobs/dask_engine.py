"""Run jobs with Dask: on local processes, or through an existing scheduler."""

import logging
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from quorate.kernel.errors import UsageError
from quorate.lab.jobs.child import run_in_child
from quorate.lab.jobs.engine import EngineFailed
from quorate.lab.jobs.job import Job
from quorate.lab.jobs.reply import Answer, Lost, Refused, decode_answer

CONNECT_TIMEOUT_S = 20


class DaskEngine:
    """Runs jobs as Dask tasks. Each runs in a child process of the worker (see `child`)."""

    def __init__(self, address: str | None, *, slot_count: int = 1) -> None:
        """Connect.

        Args:
            address: host:port of a scheduler; None starts a local one with workers.
            slot_count: number of local worker processes.

        Raises:
            UsageError: Dask is not installed.
            EngineFailed: the scheduler does not answer.
        """
        try:
            import distributed
        except ImportError as cause:
            raise UsageError("this engine needs Dask: install Quorate with the extra 'dask'") from cause
        self._cluster: Any = None
        if address is None:
            with _workers_ignore_interrupts():
                self._cluster = distributed.LocalCluster(
                    n_workers=slot_count,
                    threads_per_worker=1,
                    processes=True,
                    dashboard_address="127.0.0.1:0",
                    silence_logs=logging.CRITICAL,
                )
        try:
            self._client: Any = distributed.Client(
                self._cluster if address is None else f"tcp://{address}",
                timeout=CONNECT_TIMEOUT_S,
                set_as_default=False,
            )
        except (OSError, ValueError) as cause:
            self.cancel()
            raise EngineFailed(f"no Dask scheduler answers at {address}: {cause}") from cause
        self._name = address or "this machine"
        self._jobs: dict[Any, Job] = {}
        self._completed: Any = distributed.as_completed(loop=self._client.loop)
        self._submitted_count = 0

    @property
    def slot_count(self) -> int:
        """Current number of threads over all workers."""
        workers = self._client.scheduler_info(n_workers=-1)["workers"]
        return max(1, sum(int(worker["nthreads"]) for worker in workers.values()))

    def submit(self, job: Job) -> None:
        """Submit a job. It waits at the scheduler until there is a worker."""
        self._submitted_count += 1
        # The key includes a number, so that Dask runs a job again if it is submitted again.
        key = f"quorate-{job.address}-{self._submitted_count}"
        future = self._client.submit(run_in_child, msgspec.json.encode(job), key=key, pure=False)
        self._jobs[future] = job
        self._completed.add(future)

    def results(self) -> Iterator[tuple[Job, Answer]]:
        """Yield answers as they arrive; see `Engine`."""
        while self._jobs:
            future = next(self._completed)
            job, answer = self._jobs.pop(future), self._answer_of(future)
            future.release()
            yield job, answer

    def _answer_of(self, future: Any) -> Answer:
        if future.status == "finished":
            return decode_answer(future.result())
        if future.status != "error":
            # The task was cancelled, but not by this engine.
            raise EngineFailed(f"the Dask scheduler at {self._name} is gone or has dropped the jobs")
        cause = future.exception()
        if type(cause).__name__ == "KilledWorker":
            return Lost(f"the Dask workers died: {cause}")
        return Refused(f"a Dask worker cannot run jobs: {type(cause).__name__}: {cause}")

    def cancel(self) -> None:
        """Cancel all tasks, disconnect, and stop the scheduler if this engine started it."""
        client, cluster = getattr(self, "_client", None), self._cluster
        self._client = self._cluster = None
        with suppress(OSError, TimeoutError):
            if client is not None:
                if self._jobs:
                    client.cancel(list(self._jobs), force=True)
                    self._jobs.clear()
                client.close()
        if cluster is not None:
            cluster.close()


@contextmanager
def _workers_ignore_interrupts() -> Iterator[None]:
    """Make processes that are started in this block ignore Ctrl-C, so that only this process handles it."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
