"""A process that renews the leases of a worker whose tasks run in its main process, as with `solo` or `threads`.

A call of a C library may keep the GIL for minutes, so that no thread of the worker can renew a lease. The worker sends
its leases to this process every second. When that stops, the process renews them in its place, as long as

    the worker exists, and is not suspended by a signal or a debugger, and
    it has been silent for less than a limit. Nothing else tells a long call from a deadlock.

The new end of each lease goes into shared memory. The worker reads that before it concludes that a lease has ended.
"""

import asyncio
import contextlib
import itertools
import logging
import mmap
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from quorate.api import shared_client
from quorate.base.system.operating_system import open_unnamed_file, thread_usage
from quorate.client import Database, LeaseTerms
from quorate.kernel.errors import QuorateError
from quorate.services import Seat

log = logging.getLogger("quorate.celery")

# The worker reports, and the renewer looks, this often in the time of a lease, and at least once in a second.
_BEAT_COUNT: Final = 10
_BEAT_S_MAX: Final = 1.0
# The renewer acts after this many missing reports, and then this seldom.
_SILENT_BEAT_COUNT: Final = 2
_SLOT_COUNT: Final = 4_096
_SLOT_BYTES: Final = 8


class _Lease(NamedTuple):
    # The place of its end in the shared memory.
    slot: int
    terms: LeaseTerms


class _Report(NamedTuple):
    """One line of JSON from the worker. The URL has the login, so it is not an argument of the process."""

    url: str
    lease_s: float
    silence_s_max: float
    leases: list[_Lease]

    @property
    def beat_s(self) -> float:
        return min(self.lease_s / _BEAT_COUNT, _BEAT_S_MAX)


def _map_ends(descriptor: int) -> "memoryview[float]":
    """Return the ends of the leases, by the clock of `Held`. An aligned number is written in one piece."""
    return memoryview(mmap.mmap(descriptor, _SLOT_COUNT * _SLOT_BYTES)).cast("d")


class Renewer:
    """The side of the worker. After its creation, it is for the event loop."""

    def __init__(self, url: str, *, lease_s: float, silence_s_max: float) -> None:
        self._report = _Report(url, lease_s, silence_s_max, [])
        self._memory = open_unnamed_file()
        os.ftruncate(self._memory, _SLOT_COUNT * _SLOT_BYTES)
        self._ends = _map_ends(self._memory)
        # In turn, so that a late renewal of an earlier lease cannot write to the slot of a new one.
        self._slots = itertools.cycle(range(_SLOT_COUNT))
        self._timer: asyncio.TimerHandle | None = None
        self._unsent = b""
        self._is_closed = False
        self._process: subprocess.Popen[bytes] | None = None
        self._start_process()

    def _start_process(self) -> None:
        command = [sys.executable, "-P", "-m", __name__, str(os.getpid()), str(self._memory)]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        reading, self._pipe = os.pipe()
        os.set_blocking(self._pipe, False)
        self._unsent = b""
        try:
            self._process = subprocess.Popen(command, stdin=reading, pass_fds=[self._memory], env=environment)
        except OSError as error:
            log.warning("a long call of a C library can end the leases, because no process renews them: %s", error)
        finally:
            os.close(reading)

    @contextlib.contextmanager
    def keep(self, seat: Seat) -> Iterator[None]:
        """Have the lease of a seat renewed during a block, whenever this process cannot."""
        leases = self._report.leases
        used = {lease.slot for lease in leases}
        slot = next(slot for slot in self._slots if slot not in used)
        lease = _Lease(slot, seat.lock.terms)
        self._ends[slot] = 0
        seat.held.read_other_end = lambda: self._ends[slot]
        leases.append(lease)
        self._beat()
        try:
            yield
        finally:
            seat.held.read_other_end = None
            leases.remove(lease)
            self._beat()

    def close(self) -> None:
        """End the process. Without this call, it ends with the worker."""
        self._is_closed = True
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        os.close(self._pipe)
        os.close(self._memory)

    def _beat(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._is_closed:
            return
        if self._report.leases:
            self._timer = asyncio.get_running_loop().call_later(self._report.beat_s, self._beat)
        self._unsent = self._unsent or msgspec.json.encode(self._report) + b"\n"
        try:
            self._unsent = self._unsent[os.write(self._pipe, self._unsent) :]
        except BlockingIOError:
            return
        except BrokenPipeError:
            if self._report.leases and self._process is not None:
                log.warning("the process that renews leases during long calls has ended, and is started again")
                os.close(self._pipe)
                self._process.poll()
                self._process = None
                self._start_process()


class _Listener(asyncio.Protocol):
    """Has the latest report of the worker."""

    def __init__(self) -> None:
        self.report: _Report | None = None
        self.heard_at = time.monotonic()
        self.is_closed = False
        self._rest = b""

    def data_received(self, data: bytes) -> None:
        *lines, self._rest = (self._rest + data).split(b"\n")
        self.heard_at = time.monotonic()
        if lines:
            self.report = msgspec.json.decode(lines[-1], type=_Report)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self.is_closed = True


async def _renew(db: Database, lease: _Lease, ends: "memoryview[float]") -> None:
    with contextlib.suppress(QuorateError, TimeoutError):
        async with asyncio.timeout(lease.terms.lease_s / 3):
            ends[lease.slot] = max(ends[lease.slot], await lease.terms.renew(db.executor))


async def _stand_in(worker_id: int, ends: "memoryview[float]") -> None:
    listener = _Listener()
    await asyncio.get_running_loop().connect_read_pipe(lambda: listener, sys.stdin)
    # A process that a task has forked keeps the pipe open after the death of the worker.
    while os.getppid() == worker_id and not listener.is_closed:
        report = listener.report
        await asyncio.sleep(_BEAT_S_MAX / _BEAT_COUNT if report is None else report.beat_s)
        report = listener.report
        silent_s = time.monotonic() - listener.heard_at
        if report is None or not _SILENT_BEAT_COUNT * report.beat_s < silent_s < report.silence_s_max:
            continue
        if os.getppid() == worker_id and thread_usage(worker_id) is not None:
            db = shared_client(report.url)
            renewals = (_renew(db._inner, lease, ends) for lease in report.leases)
            loop = db._loop.event_loop
            await asyncio.gather(
                *(asyncio.wrap_future(asyncio.run_coroutine_threadsafe(one, loop)) for one in renewals)
            )
            await asyncio.sleep(report.beat_s)


def main() -> None:
    """Run until the worker ends. A signal to its process group may only begin a warm shutdown, so that is ignored."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)
    asyncio.run(_stand_in(int(sys.argv[1]), _map_ends(int(sys.argv[2]))))


if __name__ == "__main__":
    main()
