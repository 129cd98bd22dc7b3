"""Measures the processes, the directories and the orders of a running shop."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec
import psutil

from quorate.kernel import MILLISECOND, SECOND
from quorate.lab.demo.deployment import NAMES, NODES, Deployment
from quorate.lab.load import Recorder, latencies

POSTGRESQL = "postgresql"


class Usage(msgspec.Struct):
    """What one process holds."""

    # `POSTGRESQL` for the processes of the database servers.
    name: str
    # Resident memory without mapped files.
    heap_bytes: int
    file_count: int
    thread_count: int
    cpu_s: float
    # The clients that it serves now, if it is the port of PostgreSQL.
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


def take_sample(deployment: Deployment, recorder: Recorder, previous: Sample | None) -> Sample:
    """Measure now."""
    orders = [call for call in recorder.calls if call.is_update and call.outcome == "ok"]
    names = [NAMES[node] for node in NODES]
    wal_bytes = {name: stored_bytes(deployment.cluster / name / "postgresql" / "data" / "pg_wal") for name in names}
    sample = Sample(
        at_s=recorder.now_ns() / SECOND,
        order_count=len(orders),
        processes=dict(_usages(deployment)),
        disk_bytes={
            name: stored_bytes(deployment.cluster / name) - wal_bytes.get(name, 0) for name in (*names, "backups")
        },
        wal_bytes=wal_bytes,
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


def _usages(deployment: Deployment) -> Iterator[tuple[int, Usage]]:
    for number, pid in deployment.children.pids().items():
        for process in _family(pid):
            with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has just ended
                memory = process.memory_info()
                times = process.cpu_times()
                usage = Usage(
                    name=POSTGRESQL if process.name() == "postgres" else NAMES[number],
                    heap_bytes=memory.rss - memory.shared,
                    file_count=process.num_fds(),
                    thread_count=process.num_threads(),
                    cpu_s=times.user + times.system,
                    session_count=_session_count(process),
                )
                yield process.pid, usage


def _session_count(process: psutil.Process) -> int:
    """Count the open connections that a port has accepted. One that its client has closed is a leak, not a session."""
    if "quorate.postgresql.port" not in process.cmdline():
        return 0
    sockets = process.net_connections("tcp")
    owner = process.parent()  # a relay has the connections, and its parent has the listener
    listeners = [*sockets, *(owner.net_connections("tcp") if owner else ())]
    ports = {socket.laddr.port for socket in listeners if socket.status == psutil.CONN_LISTEN}
    return sum(1 for socket in sockets if socket.status == psutil.CONN_ESTABLISHED and socket.laddr.port in ports)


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
            with contextlib.suppress(FileNotFoundError):
                total += Path(folder, name).stat().st_blocks * 512
    return total
