"""Finds the attempt that has frozen a worker process, because it keeps the GIL or blocks the event loop.

Such a process cannot report anything. So it keeps a board in shared memory: two counters, which a thread and the event
loop raise, and for each thread the job or step that it runs. When the counters stand still, the
supervisor waits until the responsible attempt is overdue or about to lose its lease. Then it sends a signal, on which
`faulthandler` appends all stacks to the board and ends the process. The error goes into the attempt's `hang_key`, where
the queue or the workflow finds it in place of an unexplained crash.
"""

import asyncio
import faulthandler
import itertools
import mmap
import os
import re
import signal
import struct
import threading
import time
from collections import defaultdict
from pathlib import Path
from typing import Final, NamedTuple

from quorate.base.system.operating_system import ThreadUsage, open_unnamed_file, thread_usage
from quorate.services import Client, attempts

DUMP_SIGNAL: Final = signal.SIGVTALRM
LOOK_S: Final = 0.25
# Counted in looks and not in seconds, so that a pause of the whole machine is no freeze.
_FROZEN_LOOK_COUNT: Final = 12
# The time in which the supervisor must store the error, before another worker gets the work.
_LEASE_MARGIN_S: Final = 1.5
_THREAD_BEAT, _LOOP_BEAT, _FIRST_ROW = 0, 1, 8
_ROW: Final = struct.Struct("ddQQ?480s")
_TIME: Final = struct.Struct("d")
_BOARD_BYTES: Final = _FIRST_ROW + 1_000 * _ROW.size
_EMPTY_ROW: Final = bytes(_ROW.size)
_FRAME: Final = re.compile(r'  File "([^"]{1,600})", line (\d{1,9}) in (.{1,600})')
_FRAME_COUNT_MAX: Final = 40


class BoardRow(NamedTuple):
    """The attempt that a thread runs. Times are monotonic."""

    lease_ends_at: float
    hangs_at: float
    thread_id: int
    native_id: int
    is_in_loop: bool
    key: bytes


class BoardWriter:
    """The side of the worker process."""

    def __init__(self, descriptor: int) -> None:
        os.set_inheritable(descriptor, False)  # noqa: FBT003
        self._board = mmap.mmap(descriptor, _BOARD_BYTES)
        self._offsets = defaultdict[int, int](itertools.count(_FIRST_ROW, _ROW.size).__next__)
        self._shown: dict[int, attempts.WorkAttempt] = {}
        faulthandler.register(DUMP_SIGNAL, descriptor, chain=True)
        os.register_at_fork(after_in_child=self._leave_parent)
        threading.Thread(target=self._beat, name="beat", daemon=True).start()

    def _leave_parent(self) -> None:
        faulthandler.unregister(DUMP_SIGNAL)
        self._board = mmap.mmap(-1, _BOARD_BYTES)

    def _beat(self) -> None:
        for number in itertools.cycle(range(256)):
            self._board[_THREAD_BEAT] = number
            for offset, attempt in self._shown.copy().items():
                _TIME.pack_into(self._board, offset, _lease_end(attempt))
            time.sleep(LOOK_S)

    def note_loop(self) -> None:
        """Show that the event loop runs."""
        self._board[_LOOP_BEAT] = (self._board[_LOOP_BEAT] + 1) % 256

    def show(self, attempt: attempts.WorkAttempt | None, overdue_s: float) -> None:
        """Show what the calling thread runs from now on."""
        thread = threading.current_thread()
        if (offset := self._offsets[threading.get_ident()]) >= _BOARD_BYTES:
            return
        if attempt is None:
            self._shown.pop(offset, None)
            self._board[offset : offset + _ROW.size] = _EMPTY_ROW
            return
        self._shown[offset] = attempt
        times = _lease_end(attempt), time.monotonic() + attempt.ends_at - attempt.loop.time() + overdue_s
        is_in_loop = thread is threading.main_thread()
        _ROW.pack_into(self._board, offset, *times, thread.ident, thread.native_id, is_in_loop, attempt.hang_key)


def _lease_end(attempt: attempts.WorkAttempt) -> float:
    assert attempt.held is not None, "an attempt with a `hang_key` has a lease"
    return time.monotonic() + attempt.held.remaining


class BoardReader:
    """The side of the supervisor."""

    def __init__(self) -> None:
        self.descriptor = open_unnamed_file()
        os.ftruncate(self.descriptor, os.lseek(self.descriptor, _BOARD_BYTES, os.SEEK_SET))
        self.culprit: BoardRow | None = None

    def close(self) -> None:
        """Free the board."""
        os.close(self.descriptor)

    async def find_culprit(self, process_id: int, *, may_lose_lease: bool) -> None:
        """Wait until the process has to be ended, and set `culprit`."""
        beats, still_counts, first = bytes(2), [0, 0], dict[int, ThreadUsage]()
        while self.culprit is None:
            await asyncio.sleep(LOOK_S)
            before, beats = beats, os.pread(self.descriptor, 2, 0)
            still_counts = [count + 1 if before[at] == beats[at] else 0 for at, count in enumerate(still_counts)]
            if still_counts[_THREAD_BEAT] == 2:
                first = thread_usage(process_id) or {}
            if still_counts[_LOOP_BEAT] < _FROZEN_LOOK_COUNT:
                continue
            data = os.pread(self.descriptor, _BOARD_BYTES - _FIRST_ROW, _FIRST_ROW)
            rows, is_certain = [row for row in map(BoardRow._make, _ROW.iter_unpack(data)) if row.thread_id], True
            if still_counts[_THREAD_BEAT] < 2:
                rows = [row for row in rows if row.is_in_loop]
            elif still_counts[_THREAD_BEAT] < _FROZEN_LOOK_COUNT or (usage := thread_usage(process_id)) is None:
                continue
            else:
                # A thread that wants the GIL wakes 50 times for each look. A tick for each look is 4 % of a core.
                count, known = still_counts[_THREAD_BEAT], usage.keys() & first.keys()
                waiting = {one for one in known if usage[one].sleep_count - first[one].sleep_count > count}
                busy = [one for one in known - waiting if usage[one].tick_count - first[one].tick_count > count]
                rows = [row for row in rows if row.native_id not in waiting and busy in ([], [row.native_id])]
                if not (is_certain := bool(busy)):
                    rows = [row for row in rows if time.monotonic() > row.hangs_at]
            if len(rows) == 1:
                now = time.monotonic()
                is_losing = is_certain and may_lose_lease and now > rows[0].lease_ends_at - _LEASE_MARGIN_S
                self.culprit = rows[0] if is_losing or now > rows[0].hangs_at else None

    def hangs(self) -> dict[bytes, str]:
        """After the end of the process: return the error of the culprit by its key, if there is one."""
        if (row := self.culprit) is None:
            return {}
        stacks = os.pread(self.descriptor, 1 << 24, _BOARD_BYTES).decode(errors="replace")
        lines = stacks.partition(f"{row.thread_id:016x}")[2].partition("\n\n")[0].splitlines()
        frames = itertools.takewhile(lambda one: one[1] != attempts.__file__, filter(None, map(_FRAME.match, lines)))
        places = [f"\n  {Path(*Path(one[1]).parts[-2:])}:{one[2]} in {one[3]}" for one in frames][:_FRAME_COUNT_MAX]
        how = "blocked the event loop" if row.is_in_loop else "kept the GIL"
        until = "beyond its timeout" if time.monotonic() > row.hangs_at else "until its lease ran out"
        where = f"; it hung here, most recent call first:{''.join(places)}" if places else ""
        return {row.key.rstrip(b"\0"): f"the function {how} {until}{where}"}


async def store_hangs(db: Client, hangs: dict[bytes, str]) -> None:
    """Store the result of `BoardReader.hangs`."""
    for key, error in hangs.items():
        await db.put(key, error.encode(), ttl=86_400)
