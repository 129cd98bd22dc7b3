"""Measures the processes, the directories and the orders of a running shop."""

import contextlib
import os
import statistics
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path

import msgspec
import psutil

from benchmarks.shop_soak.site import Site
from quorate.kernel import MILLISECOND, SECOND
from quorate.lab.load import latencies

POSTGRESQL = "postgresql"
# As /proc/net/tcp has them: the port 5432, and the state ESTABLISHED.
_PORT, _ESTABLISHED = ":1538", "01"
_STOLEN_SHARE_MIN = 0.1


class Usage(msgspec.Struct):
    """What one process holds."""

    # `POSTGRESQL` for the processes of the database servers.
    name: str
    # Resident memory without mapped files.
    heap_bytes: int
    file_count: int
    thread_count: int
    cpu_s: float
    # For the first process of a node: the clients that its port of PostgreSQL serves now.
    session_count: int = 0


class Sample(msgspec.Struct):
    """The current state, and the costs of the orders since the previous sample; None if there were none."""

    at_s: float
    order_count: int
    processes: dict[int, Usage]
    disk_bytes: dict[str, int]
    median_ms: float | None = None
    longest_ms: float | None = None
    cpu_ms_per_order: float | None = None
    # Of each node; not part of `disk_bytes`.
    wal_bytes: dict[str, int] = {}
    # How long an average core has waited for the host of a virtual machine, since its start.
    stolen_s: float = 0


def take_sample(site: Site, repository: Path, previous: Sample | None) -> Sample:
    """Measure now. `repository` is the folder of the bucket."""
    recorder = site.buyers.recorder
    orders = [call for call in recorder.calls if call.is_update and call.outcome == "ok"]
    folders = {f"node-{node}": machine.data for node, machine in site.rig.machines.items()}
    wal_bytes = {name: stored_bytes(folder / "postgresql" / "data" / "pg_wal") for name, folder in folders.items()}
    folders["backups"] = repository
    sample = Sample(
        at_s=recorder.now_ns() / SECOND,
        order_count=len(orders),
        processes=dict(_usages(site)),
        disk_bytes={name: stored_bytes(folder) - wal_bytes.get(name, 0) for name, folder in folders.items()},
        wal_bytes=wal_bytes,
        stolen_s=statistics.fmean(core.steal for core in psutil.cpu_times(percpu=True)),
    )
    if previous is None or previous.order_count == sample.order_count:
        return sample
    recent = latencies([call for call in orders if call.complete_ns / SECOND > previous.at_s])
    cpu_s = sum(usage.cpu_s for usage in sample.processes.values())
    cpu_s -= sum(usage.cpu_s for pid, usage in previous.processes.items() if pid in sample.processes)
    sample.median_ms = recent.p50_ns / MILLISECOND
    sample.longest_ms = recent.max_ns / MILLISECOND
    sample.cpu_ms_per_order = 1000 * cpu_s / (sample.order_count - previous.order_count)
    return sample


def stolen_spans(samples: Iterable[Sample]) -> Iterator[str]:
    """Describe the times in which the machine was not quiet, although nothing else ran on it."""
    for before, after in pairwise(samples):
        if (share := (after.stolen_s - before.stolen_s) / (after.at_s - before.at_s)) >= _STOLEN_SHARE_MIN:
            yield f"the host has taken {share:.0%} of the processors from {before.at_s:.0f} to {after.at_s:.0f} s"


def _usages(site: Site) -> Iterator[tuple[int, Usage]]:
    for name, pid in site.pids().items():
        for process in _family(pid):
            with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has just ended
                memory = process.memory_info()
                times = process.cpu_times()
                usage = Usage(
                    name=POSTGRESQL if process.name() == "postgres" else name,
                    heap_bytes=memory.rss - memory.shared,
                    file_count=process.num_fds(),
                    thread_count=process.num_threads(),
                    cpu_s=times.user + times.system,
                    session_count=_session_count(pid) if process.pid == pid and name.startswith("node") else 0,
                )
                yield process.pid, usage


def _session_count(pid: int) -> int:
    """Count the connections to a node's port. One that its client has closed is a leak, not a session."""
    with contextlib.suppress(OSError):  # a fault has just ended the node
        sockets = map(str.split, Path(f"/proc/{pid}/net/tcp").read_text(encoding="ascii").splitlines())
        return sum(local.endswith(_PORT) and state == _ESTABLISHED for _number, local, _remote, state, *_ in sockets)
    return 0


def _family(pid: int) -> list[psutil.Process]:
    try:
        parent = psutil.Process(pid)
        return [parent, *parent.children(recursive=True)]
    except psutil.NoSuchProcess:  # a fault has just ended it
        return []


def stored_bytes(directory: Path) -> int:
    """Return the space that the files below a directory take, while others may come and go."""
    total = 0
    for folder, _folders, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):  # also on a disk without power
                total += Path(folder, name).stat().st_blocks * 512
    return total
