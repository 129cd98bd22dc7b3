"""Starts, replaces and stops the processes of `quorate worker`. It never imports the app, so it survives its errors.

Each process leads a process group. So Ctrl-C reaches only the supervisor, and the programs that a job has started end
with its process. A process learns from the end of its socket that the supervisor is gone.

A process that is no longer needed gets a byte through that socket. It then finishes its work without a time limit.
One that has to be replaced (`overseer.py`) sends a second line and does the same, while its successor already starts.
"""

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.api.asynchronous import connect
from quorate.base.runtime import kill_children, new_process_mark, report_ready
from quorate.kernel.errors import QuorateError, UsageError, from_code
from quorate.services import backlog
from quorate.workers.freezes import DUMP_SIGNAL, BoardReader, store_hangs
from quorate.workers.reloading import changed_files, require_watchfiles
from quorate.workers.scaling import Scaling

log = logging.getLogger("quorate.worker")

KILL_AFTER_S: Final = 5.0
"""A process has this time after the grace time to return its jobs and to leave the registry."""
_PATIENCE_S: Final = 20.0
_BACKOFF_S_MIN: Final = 0.25
_BACKOFF_S_MAX: Final = 30.0
_POLL_S: Final = 1.0
# For each of `--processes`, this many replaced ones may finish their work beside it.
_REPLACED_COUNT_MAX: Final = 2


class WorkerOptions(msgspec.Struct, frozen=True):
    """The arguments of `quorate worker`."""

    target: str
    process_count: int
    # None if a stop waits for all running work.
    grace_s: float | None
    url: str = ""
    only: tuple[str, ...] = ()
    is_reloading: bool = False
    # With a number, `process_count` is the maximum, and the backlog decides.
    process_count_min: int | None = None
    idle_s: float = 60.0
    # A process is replaced when it reaches one of these; 0 for no limit.
    job_count_max: int = 0
    memory_mib_max: int = 0
    # The names of `step(workers=…)` that it runs, beside those in `only`.
    steps: tuple[str, ...] = ()
    # For one process: the mark of its children, and the errors of frozen predecessors that it has to store.
    mark: int = 0
    hangs: dict[bytes, str] = {}

    @property
    def patience_s(self) -> float:
        """How long a cancelled function, or a process that has no more work, may continue."""
        return _PATIENCE_S if self.grace_s is None else self.grace_s

    @property
    def is_scaling(self) -> bool:
        """Whether the number of processes follows the backlog."""
        return self.process_count_min not in (None, self.process_count)


class Workload(msgspec.Struct):
    """What the supervisor needs to reach the cluster of an app, and to read its backlog."""

    # Empty for an embedded store.
    url: str
    login: dict[str, Any]
    sources: list[backlog.WorkSource]
    # Why one process must always run; empty if none must.
    anchor: str = ""


class Report(msgspec.Struct):
    """What a process says once: what it runs, or why it cannot start."""

    text: str
    is_ready: bool = False
    # The code of an error of Quorate, and the traceback of an error of the app.
    code: str = "ERR"
    details: str = ""
    workload: Workload | None = None
    # Whether a second process could not start beside it, because it has an embedded store or a fixed port.
    is_exclusive: bool = False


@dataclass(eq=False)
class _Slot:
    """The place of one process, which is replaced if it dies."""

    keeper: asyncio.Task[None] = field(init=False)
    retired: asyncio.Event = field(default_factory=asyncio.Event)
    is_ready: bool = False
    is_replaced: bool = False


class _Supervisor:
    _tasks: asyncio.TaskGroup

    def __init__(self, options: WorkerOptions) -> None:
        self._options = options
        self._processes: dict[asyncio.subprocess.Process, None] = {}
        self._slots: list[_Slot] = []
        # From the process that has started last.
        self._workload: Workload | None = None
        self._unstored_hangs: dict[bytes, str] = {}
        # Ends the current processes, for good or for a reload.
        self._ending = asyncio.Event()
        self._is_stopping = self._has_been_ready = self._has_killed = False
        # The last start that has failed, and the one that ends the command.
        self._failure: Report | None = None
        self._fatal: Report | None = None

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._on_signal)
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            watcher = tasks.create_task(self._watch()) if self._options.is_reloading else None
            while not self._is_stopping:
                self._ending.clear()
                self._failure, self._has_killed = None, False
                self._slots, self._workload = [], None
                scaler = tasks.create_task(self._scale(tasks))
                await self._ending.wait()
                scaler.cancel()
                await self._end([scaler, *(slot.keeper for slot in self._slots)])
            if watcher is not None:
                watcher.cancel()
        if self._fatal is not None:
            raise from_code(self._fatal.code, self._fatal.text)
        return int(self._has_killed)

    async def _scale(self, tasks: asyncio.TaskGroup) -> None:
        """Start the processes, and keep their number at what the backlog needs."""
        options, now = self._options, asyncio.get_running_loop().time
        if not options.is_scaling:
            self._resize(tasks, options.process_count)
            return
        # Even with a minimum of 0: only a process can check the app, store its schedules and name its queues.
        self._resize(tasks, max(1, options.process_count_min or 0))
        while self._workload is None:  # noqa: ASYNC110
            await asyncio.sleep(_BACKOFF_S_MIN)
        if not self._workload.url:
            return
        needed_at: tuple[float, ...] = (now(),) * len(self._slots)
        async with contextlib.aclosing(self._backlogs()) as readings:
            async for backlogs in readings:
                count_min = max(options.process_count_min or 0, bool(self._workload.anchor))
                # Retired processes count against the maximum, but a long job must not keep new work waiting.
                retired_count = sum(
                    slot.retired.is_set() and not (slot.is_replaced or slot.keeper.done()) for slot in self._slots
                )
                rule = Scaling(count_min, max(1, options.process_count - retired_count), options.idle_s)
                ready_count = sum(slot.is_ready and not slot.retired.is_set() for slot in self._slots)
                count = len(needed_at)
                needed_at = rule.next(needed_at, backlogs, ready_count=ready_count, now_s=now())
                if len(needed_at) != count:
                    log.info("scaling from %d to %d processes", count, len(needed_at))
                    self._resize(tasks, len(needed_at))

    async def _backlogs(self) -> AsyncGenerator[list[backlog.Backlog] | None, None]:
        """Yield the backlogs once a second; None while they cannot be read."""
        has_warned = False
        while workload := self._workload:
            try:
                async with connect(workload.url, **workload.login) as db:
                    while self._workload == workload:
                        yield await backlog.read_backlogs(db, workload.sources)
                        has_warned = False
                        await asyncio.sleep(_POLL_S)
            except (QuorateError, OSError) as cause:
                if not has_warned:
                    log.warning("the backlog cannot be read, so at least one process runs: %s", cause)
                has_warned = True
                yield None
                await asyncio.sleep(_POLL_S)

    def _resize(self, tasks: asyncio.TaskGroup, count: int) -> None:
        """Start processes, or retire the newest ones."""
        self._slots = [slot for slot in self._slots if not (slot.retired.is_set() and slot.keeper.done())]
        active = [slot for slot in self._slots if not slot.retired.is_set()]
        for slot in active[count:]:
            slot.retired.set()
        for _ in range(count - len(active)):
            self._slots.append(slot := _Slot())
            slot.keeper = tasks.create_task(self._keep(slot))

    def _on_signal(self) -> None:
        if self._is_stopping:
            self._kill("a second signal has arrived")
        else:
            limit = "no time limit" if self._options.grace_s is None else f"{self._options.grace_s:g} s"
            log.info("stopping; running work has %s. A second signal does not wait", limit)
            self._stop()

    def _stop(self) -> None:
        self._is_stopping = True
        self._ending.set()

    async def _watch(self) -> None:
        async for path in changed_files(Path.cwd()):
            log.info("%s has changed; reloading", path)
            self._ending.set()

    async def _end(self, keepers: list[asyncio.Task[None]]) -> None:
        for process in self._processes:
            _send(process, signal.SIGTERM)
        timeout_s = None if self._options.grace_s is None else self._options.grace_s + KILL_AFTER_S
        if (await asyncio.wait(keepers, timeout=timeout_s))[1]:
            self._kill("the grace time has ended")
            await asyncio.wait(keepers)

    def _kill(self, reason: str) -> None:
        for process in self._processes:
            log.warning("killing process %d, because %s; its work is repeated after its lease", process.pid, reason)
            self._has_killed = True
            _send(process, signal.SIGKILL)

    def _is_fatal(self, failure: Report) -> bool:
        """Return whether to give up: the first start has failed, and not for an error that an edit may correct."""
        return not self._has_been_ready and not (self._options.is_reloading and failure.details)

    async def _keep(self, slot: _Slot) -> None:
        """Keep one process running until its slot is retired."""
        backoff_s, now = _BACKOFF_S_MIN, asyncio.get_running_loop().time
        while not self._ending.is_set() and not slot.retired.is_set():
            started_at = now()
            report, ending = await self._run_process(slot)
            slot.is_ready = False
            if self._ending.is_set():
                return
            if slot.retired.is_set():
                log.info("%s", ending)
                return
            if slot.is_replaced:
                slot.is_replaced = False
                continue
            if not report.is_ready:
                is_new, self._failure = report != self._failure, report
                if is_new and report.details:
                    log.error("%s", report.details.rstrip())
                if self._is_fatal(report):
                    self._fatal = report
                    self._stop()
                    return
                if self._options.is_reloading and report.details:
                    if is_new:
                        log.error("%s; waiting for a change", report.text)
                    return
            if report.is_ready and now() - started_at > _BACKOFF_S_MAX:
                backoff_s = _BACKOFF_S_MIN
            log.warning("%s; starting another one in %g s", ending, backoff_s)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._ending.wait(), backoff_s)
            backoff_s = min(2 * backoff_s, _BACKOFF_S_MAX)

    async def _run_process(self, slot: _Slot) -> tuple[Report, str]:
        """Run a process; return its report, and a sentence about its end."""
        ours, theirs = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=ours, limit=1 << 24)
        with theirs, contextlib.closing(writer), contextlib.closing(BoardReader()) as board:
            options = msgspec.structs.replace(self._options, mark=new_process_mark(), hangs=self._unstored_hangs)
            self._unstored_hangs, passed = {}, (theirs.fileno(), board.descriptor)
            args = ("-m", "quorate.workers.worker_process", *map(str, passed), msgspec.json.encode(options).decode())
            try:
                # With -P, the files of the app cannot hide modules that are imported before it.
                process = await asyncio.create_subprocess_exec(
                    sys.executable, "-P", *args, pass_fds=passed, start_new_session=True
                )
            except OSError as cause:
                return Report(text := f"a process cannot be started: {cause}"), text
            theirs.close()
            self._processes[process] = None
            if self._ending.is_set():
                _send(process, signal.SIGTERM)
            reading = asyncio.create_task(self._read_report(reader, process.pid, slot))
            retiring = asyncio.create_task(_retire(slot, writer))
            replacing = asyncio.create_task(self._replace(reading, reader, process.pid, slot))
            watching = asyncio.create_task(_end_if_frozen(reading, board, process))
            status = await process.wait()
            watching.cancel()
            replacing.cancel()
            retiring.cancel()
            del self._processes[process]
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
            kill_children(options.mark)
            await asyncio.wait([reading], timeout=1)  # a child of the process may have kept the socket open
            report = None if reading.cancel() else reading.result()
            if report and report.workload and (hangs := board.hangs()):
                log.error("process %d was ended, because %s", process.pid, *hangs.values())
                await self._store_hangs(report.workload, hangs)
        how = f"was ended by signal {-status}" if status < 0 else f"has exited with status {status}"
        report = report or Report(f"a process {how} while it started")
        return report, f"process {process.pid} " + (how if report.is_ready else f"did not start: {report.text}")

    async def _store_hangs(self, workload: Workload, hangs: dict[bytes, str]) -> None:
        """Store errors, or leave that to the next process."""
        if workload.url:
            with contextlib.suppress(QuorateError, OSError):
                async with asyncio.timeout(KILL_AFTER_S), connect(workload.url, **workload.login) as db:
                    await store_hangs(db, hangs)
                    return
        self._unstored_hangs |= hangs

    async def _replace(
        self, reading: asyncio.Task[Report | None], reader: asyncio.StreamReader, process_id: int, slot: _Slot
    ) -> None:
        """Wait until a process asks for a successor, and start that one as early as possible."""
        if not (report := await asyncio.shield(reading)):
            return
        with contextlib.suppress(OSError):
            if reason := (await reader.readline()).decode().strip():
                log.info("process %d finishes its work and is replaced, because %s", process_id, reason)
                slot.is_replaced = True
        while slot.is_replaced and not (report.is_exclusive or self._ending.is_set() or slot.retired.is_set()):
            count = sum(not one.retired.is_set() for one in self._slots)
            if (
                sum(not one.keeper.done() for one in self._slots)
                < (1 + _REPLACED_COUNT_MAX) * self._options.process_count
            ):
                slot.retired.set()
                self._resize(self._tasks, count)
            await asyncio.sleep(_BACKOFF_S_MIN)

    async def _read_report(self, reader: asyncio.StreamReader, process_id: int, slot: _Slot) -> Report | None:
        if not (line := await reader.readline()).endswith(b"\n"):
            return None
        report = msgspec.json.decode(line, type=Report)
        if report.is_ready:
            log.info("process %d runs %s", process_id, report.text)
            if (
                self._options.is_scaling
                and report.workload
                and report.workload.anchor
                and not self._workload
                and not self._options.process_count_min
            ):
                log.warning("one process keeps running, because %s", report.workload.anchor)
            slot.is_ready, self._workload = True, report.workload
            if not self._has_been_ready:
                self._has_been_ready = True
                report_ready()
        return report


async def _end_if_frozen(
    reading: asyncio.Task[Report | None], board: BoardReader, process: asyncio.subprocess.Process
) -> None:
    if (report := await asyncio.shield(reading)) and report.workload:
        await board.find_culprit(process.pid, may_lose_lease=bool(report.workload.url))
        _send(process, DUMP_SIGNAL)
        await asyncio.sleep(_POLL_S)  # the app may have a handler of its own
        _send(process, signal.SIGKILL)


async def _retire(slot: _Slot, writer: asyncio.StreamWriter) -> None:
    await slot.retired.wait()
    writer.write(b"\n")


def _send(process: asyncio.subprocess.Process, number: int) -> None:
    # Not `send_signal`, which may take the exit status away from asyncio.
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, number)


def run_workers(options: WorkerOptions) -> int:
    """Run an app until SIGTERM or SIGINT; return the exit status, which is 1 if a process had to be killed."""
    module, _, attribute = options.target.partition(":")
    if module.endswith(".py") or not all(name.isidentifier() for name in f"{module}.{attribute or 'app'}".split(".")):
        raise UsageError(f"the app must be given as module:attribute, such as shop.tasks:app, got {options.target!r}")
    if not 0 <= (count_min := options.process_count_min or 0) <= options.process_count:
        raise UsageError(f"--min-processes must be from 0 to --processes ({options.process_count}), got {count_min}")
    if (lowest := min(options.job_count_max, options.memory_mib_max)) < 0:
        raise UsageError(f"--max-jobs and --max-memory must not be negative, got {lowest}")
    if options.is_reloading:
        require_watchfiles()
    return asyncio.run(_Supervisor(options).run())
