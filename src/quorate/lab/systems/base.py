"""The interface between a trial and the system under test: a system with five methods and its client.

To test another server, implement these methods in a subclass (docs/lab/trials.md has an example). The trial handles
time, faults, recording and the verdict; an adapter only starts and stops its server and sends requests to it.
"""

import signal
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, Protocol

import msgspec

from quorate.kernel import NodeId, errors
from quorate.lab.processes import Links

Signal = Literal["crash", "pause", "terminate"]

SIGNALS: Mapping[Signal, signal.Signals] = {
    "crash": signal.SIGKILL,
    "pause": signal.SIGSTOP,
    "terminate": signal.SIGTERM,
}


class Leadership(msgspec.Struct, frozen=True):
    """The leader as reported by the nodes."""

    # None if no answering node reports that it is the leader.
    node: NodeId | None = None
    # Increases with every change of leader; 0 if the system has no such number.
    term: int = 0
    # Nodes that answered.
    answered: tuple[NodeId, ...] = ()


class Client(Protocol):
    """One client process's connection to the system. One call at a time.

    Every call either returns, or raises one of `quorate.kernel.errors`: a `DefiniteError` only if the operation was not
    and will not be applied, an `IndefiniteError` if it may have been. Verdicts depend on this distinction: they are
    worthless if a client retries silently or reports a lost write as failed.
    """

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""

    async def write(self, key: str, value: int) -> None:
        """Set the value of a key."""

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set the value of a key if it has the expected one; return whether it had."""

    async def increment(self, key: str) -> int:
        """Add one to a counter (0 if missing); return the new value."""

    async def close(self) -> None:
        """Close the connection. Never raises."""


class System(ABC):
    """A system under test: a subclass implements five methods, and may replace the others. One instance per trial.

    `name` is printed on the card and in the report.
    """

    name: str
    # The names in `lab.load.WORKLOADS` that its clients can run.
    workloads: tuple[str, ...] = ("registers", "inserts")
    # Whether a cluster may need minutes to form or to recover.
    is_slow_to_start = False

    @abstractmethod
    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Prepare data directories, ports and configurations, without starting any process.

        Every address by which one node reaches another must come from `links.route(source, target, address)`.
        Otherwise network faults have no effect. Raise UsageError if the system cannot run on this machine.
        """

    @abstractmethod
    async def start(self, node: NodeId) -> None:
        """Start a node, with its existing data after a crash; resume a paused one. Do not wait until it is ready."""

    @abstractmethod
    async def stop(self, node: NodeId, how: Signal) -> None:
        """Send "crash" (SIGKILL), "pause" (SIGSTOP) or "terminate" (SIGTERM) to a node's process. Idempotent."""

    @abstractmethod
    async def leader(self) -> Leadership:
        """Ask all nodes for the leader, with a timeout of at most 0.5 s. Never raises. One call at a time."""

    @abstractmethod
    def client(self, process: int) -> Client:
        """Return a new, unconnected client. Client processes are distributed over the nodes by number."""

    async def close(self) -> None:  # noqa: B027  not every system needs it
        """Stop everything that is left. Called at the end."""

    def where(self, process: int) -> str:
        """Return the server that a client uses, for the report; empty if it changes."""
        del process
        return ""

    def trouble(self) -> str:
        """Return a message if a node exited by itself, so that the trial does not wait for it; empty if none did."""
        return ""

    def cpu_s(self) -> float:
        """Return the CPU time of all nodes so far, seconds; 0 if it is unknown."""
        return 0.0

    def use_workload(self, name: str) -> None:
        """Prepare for one of `workloads`, before `setup`."""
        del name

    def allow_skew(self) -> None:
        """Prepare for clock skew, before `setup`. Raise UsageError if it is not available."""
        raise errors.UsageError(f"skew is not available for {self.name}: its adapter cannot set the clock")

    def skew(self, node: NodeId, offset_s: float) -> None:
        """Set the offset of a node's wall clock from the true time. Monotonic clocks are not affected."""
        raise NotImplementedError
