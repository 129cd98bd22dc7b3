"""Child processes that never outlive their parent.

Each child has its own session, so Ctrl-C reaches only the parent. Children die with the parent even if it is
killed. `close` kills all of them, including paused ones.
"""

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from quorate.base.system.operating_system import guard_child, processor_s, signal_at_parent_death
from quorate.kernel import NodeId, errors
from quorate.lab.processes.clocks import FakeClocks
from quorate.lab.processes.sockets import owner_of
from quorate.lab.processes.supervisor import descendants, pause_descendants


class Children:
    """The processes of one system, at most one per node.

    Args:
        with_families: also send signals to the descendants of a child, as PostgreSQL needs. They may be in different
            process groups, so they are searched among all processes.
        user: user for the children; the current user if None. Only root can change it.
    """

    def __init__(self, *, with_families: bool = False, user: str | None = None) -> None:
        self._with_families = with_families
        self._user = user
        # If set before the first start, every process uses its node's clock.
        self.clocks: FakeClocks | None = None
        self._children: dict[NodeId, subprocess.Popen[bytes]] = {}
        self._paused: set[NodeId] = set()
        self._logs: dict[NodeId, Path] = {}
        # CPU time of killed children, seconds.
        self._spent_cpu_s: dict[NodeId, float] = {}

    def start(
        self,
        node: NodeId,
        command: Sequence[str],
        *,
        log: Path,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Start a node's process, or resume it if it is paused. Append its output to a log.

        Raises:
            UsageError: the program cannot be started.
        """
        if self.is_running(node):
            self.send(node, signal.SIGCONT)
            return
        clock = self.clocks.environment(node) if self.clocks is not None else {}
        with log.open("ab") as output:
            try:
                self._children[node] = subprocess.Popen(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    cwd=directory,
                    env={**os.environ, **(environment or {}), **clock},
                    start_new_session=True,
                    user=self._user,
                    group=self._user,
                    extra_groups=None if self._user is None else [],
                    preexec_fn=die_with_parent,  # noqa: PLW1509  # takes no lock
                )
            except OSError as cause:
                raise errors.UsageError(f"cannot start {command[0]}: {cause.strerror}") from cause
        guard_child(self._children[node].pid)
        self._logs[node] = log
        self._paused.discard(node)

    def send(self, node: NodeId, signal_number: signal.Signals) -> None:
        """Send a signal to a node's process; after SIGKILL, wait until it has exited."""
        child = self._children.get(node)
        if child is None or child.poll() is not None:
            return
        if signal_number == signal.SIGSTOP:
            self._paused.add(node)
        elif signal_number == signal.SIGCONT:
            self._paused.discard(node)
        if signal_number == signal.SIGKILL:
            self._spent_cpu_s[node] = self._spent_cpu_s.get(node, 0.0) + self._family_cpu_s(child.pid)
        family = self._paused_descendants(child.pid, signal_number)
        child.send_signal(signal_number)
        for pid in family:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal_number)
        if signal_number == signal.SIGKILL:
            child.wait()
            self._paused.discard(node)

    def is_running(self, node: NodeId) -> bool:
        """Whether a node has a process, paused or not."""
        child = self._children.get(node)
        return child is not None and child.poll() is None

    def is_paused(self, node: NodeId) -> bool:
        """Whether a node's process is paused."""
        return node in self._paused

    def pid(self, node: NodeId) -> int | None:
        """Return the id of a node's process; None if it does not run."""
        child = self._children.get(node)
        return child.pid if child is not None and child.poll() is None else None

    def pids(self) -> dict[NodeId, int]:
        """Return the ids of all running processes."""
        return {node: child.pid for node, child in self._children.items() if child.poll() is None}

    def owner_of(self, local_port: int) -> NodeId | None:
        """Return the node that has the TCP socket with a local port; None if there is none."""
        return owner_of(local_port, self.pids(), with_families=self._with_families)

    def trouble(self) -> str:
        """Return a message about a process that exited by itself, with the last line of its log; empty if none did."""
        for node, child in self._children.items():
            status = child.poll()
            if status is not None and status >= 0:  # below 0: killed by a signal, as trials do
                lines = self._logs[node].read_text(encoding="utf-8", errors="replace").splitlines()
                return f"node {node} ended with status {status}: {lines[-1] if lines else 'no output'}"
        return ""

    def cpu_s(self) -> float:
        """Return the CPU time of all processes so far, seconds; 0 if the platform does not report it."""
        running = sum(self._family_cpu_s(child.pid) for child in self._children.values() if child.poll() is None)
        return running + sum(self._spent_cpu_s.values())

    def cpu_s_by_node(self) -> dict[NodeId, float]:
        """Return the CPU time of each running process so far, seconds."""
        return {node: self._family_cpu_s(pid) for node, pid in self.pids().items()}

    def close(self) -> None:
        """Kill and reap every process."""
        for node, child in self._children.items():
            if child.poll() is None:
                with contextlib.suppress(ProcessLookupError):
                    self.send(node, signal.SIGKILL)
        for child in self._children.values():
            child.wait()
        self._children.clear()
        self._paused.clear()

    def _family_cpu_s(self, pid: int) -> float:
        family = [pid, *descendants(pid)] if self._with_families else [pid]
        return sum(map(processor_s, family))

    def _paused_descendants(self, pid: int, signal_number: signal.Signals) -> list[int]:
        """Pause a child, so that it cannot start more processes, and return its descendants."""
        if not self._with_families or signal_number == signal.SIGTERM:
            return []
        if signal_number != signal.SIGCONT:
            os.kill(pid, signal.SIGSTOP)
            return pause_descendants(pid)
        return descendants(pid)


def die_with_parent() -> None:
    """In the child: request SIGKILL when the parent dies, and exit if it is already dead."""
    signal_at_parent_death()
    if os.getppid() == 1:
        os._exit(1)
