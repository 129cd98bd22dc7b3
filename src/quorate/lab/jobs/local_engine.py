"""Run jobs in processes on this machine."""

from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures.process import BrokenProcessPool
from multiprocessing import connection, get_context

from quorate.lab.jobs.child import limit_time
from quorate.lab.jobs.job import Job
from quorate.lab.jobs.reply import Answer, Lost, perform
from quorate.lab.jobs.worker_process import WorkerProcess


class LocalEngine:
    """Gives a process one job at a time, so that a crash can be attributed to a job."""

    def __init__(self, slot_count: int, *, jobs_per_process: int = 1, preload: Sequence[str] = ()) -> None:
        """Create the engine. Processes start with the first jobs.

        Args:
            slot_count: number of processes.
            jobs_per_process: jobs after which a process is replaced, because simulations leave dead tasks behind.
            preload: modules that the fork server imports once for all processes. No effect if it is already running.
        """
        assert slot_count >= 1, "slot_count must be at least 1"
        get_context("forkserver").set_forkserver_preload([__name__, *preload])
        self._jobs_per_process = max(1, jobs_per_process)
        self._slot_count = slot_count
        self._idle: list[WorkerProcess] = []
        self._waiting: deque[Job] = deque()
        self._running: dict[WorkerProcess, Job] = {}

    @property
    def slot_count(self) -> int:
        """Number of processes."""
        return self._slot_count

    def submit(self, job: Job) -> None:
        """Submit a job. It waits until a process is free."""
        self._waiting.append(job)
        self._start()

    def _start(self) -> None:
        while self._waiting and len(self._running) < self._slot_count:
            worker = self._idle.pop() if self._idle else WorkerProcess()
            if worker.connection.poll():
                # The idle process was killed externally. No job is lost: a new process takes this one.
                worker.end()
                continue
            job = self._running[worker] = self._waiting.popleft()
            worker.call(_perform, job)

    def results(self) -> Iterator[tuple[Job, Answer]]:
        """Yield answers as they arrive; see `Engine`."""
        while self._running:
            ready = connection.wait([worker.connection for worker in self._running])
            # In the order of submission.
            worker = next(one for one in self._running if one.connection in ready)
            try:
                answer: Answer = worker.result(worker.call_count)
                is_spent = worker.call_count >= self._jobs_per_process
            except BrokenProcessPool:
                answer, is_spent = Lost("the process ended without an answer"), True
            job = self._running.pop(worker)
            if is_spent:
                worker.end()
            else:
                self._idle.append(worker)
            self._start()
            yield job, answer

    def cancel(self) -> None:
        """End all processes and drop their jobs."""
        self._waiting.clear()
        for worker in [*self._running, *self._idle]:
            worker.end()
        self._running.clear()
        self._idle.clear()


def _perform(job: Job) -> Answer:
    limit_time()
    return perform(job)
