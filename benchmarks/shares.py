"""Holds child processes to a share of one processor, so that a small machine can stand for many slow ones. Linux."""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

_ROOT: Final = Path("/sys/fs/cgroup")
# The smallest quota that the kernel accepts. A short period keeps the pauses of a node short.
_QUOTA_US: Final = 1_000
_TICK_S: Final = 0.005


@contextlib.contextmanager
def held_to(share: float, process_ids: Sequence[int], *, may_use_cgroups: bool = True) -> Iterator[str]:
    """Limit each process during a block, and yield the method. It changes no control group that already exists."""
    with contextlib.ExitStack() as stack:
        if may_use_cgroups and _maybe_enter_cgroups(stack, share, process_ids):
            yield "control groups"
            return
        stop = threading.Event()
        (thread := threading.Thread(target=_cycle, args=(share, process_ids, stop))).start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        yield "SIGSTOP and SIGCONT"


def _maybe_enter_cgroups(stack: contextlib.ExitStack, share: float, process_ids: Sequence[int]) -> bool:
    """Give each process a new group below that of this process. Return False if this user cannot."""
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text("utf-8").splitlines()]
    own = {name: path.lstrip("/") for _, names, path in rows for name in names.split(",")}
    period_us = round(_QUOTA_US / share)
    settings: dict[str, object]
    if "cpu" in own:  # version 1
        parent, settings = _ROOT / "cpu" / own["cpu"], {"cpu.cfs_period_us": period_us, "cpu.cfs_quota_us": _QUOTA_US}
    else:
        parent, settings = _ROOT / own.get("", ""), {"cpu.max": f"{_QUOTA_US} {period_us}"}
    with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
        for process_id in process_ids:
            (group := parent / f"quorate-scaling-{process_id}").mkdir()
            undo.callback(group.rmdir)
            for name, value in settings.items():
                _set(group / name, value)
            _set(group / "cgroup.procs", process_id)
            undo.callback(_move_back, parent, process_id)
        stack.push(undo.pop_all())
        return True
    return False


def _set(path: Path, value: object) -> None:
    with path.open("r+", encoding="utf-8") as file:  # fails unless the kernel has created it
        file.write(str(value))


def _move_back(parent: Path, process_id: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        _set(parent / "cgroup.procs", process_id)


def _cycle(share: float, process_ids: Sequence[int], stop: threading.Event) -> None:
    """Pause each process while it has used more than its share. An idle one saves at most two ticks."""
    used, before = {one: cpu_s(one) for one in process_ids}, time.monotonic()
    credits_s = dict.fromkeys(process_ids, 0.0)
    try:
        while not stop.wait(_TICK_S):
            earned_s, before = share * ((now := time.monotonic()) - before), now
            for one, old_s in credits_s.items():
                spent_s, used[one] = (total_s := cpu_s(one)) - used[one], total_s
                credits_s[one] = min(old_s + earned_s - spent_s, 2 * _TICK_S)
                if (credits_s[one] < 0) != (old_s < 0):
                    os.kill(one, signal.SIGSTOP if credits_s[one] < 0 else signal.SIGCONT)
    finally:
        for one in process_ids:
            os.kill(one, signal.SIGCONT)


def cpu_s(process_id: int) -> float:
    """Return the processor time of all threads of a process, more exactly than /proc does."""
    return time.clock_gettime(~process_id << 3 | 2)  # the id that clock_getcpuclockid(3) returns
