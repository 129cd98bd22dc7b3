"""Base classes of adapters that start server processes."""

import asyncio
import contextlib
import os
import shutil
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from quorate.base.env import Address
from quorate.base.system.operating_system import SECOND_LOOPBACK
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, FakeClocks, Links, free_address
from quorate.lab.systems.base import SIGNALS, Leadership, Signal, System

# Timeout of status requests, seconds. It is short because they are frequent.
ASK_TIMEOUT_S = 0.4
# A standby is promoted after this many consecutive polls without a primary.
_FAILOVER_AFTER_COUNT = 3

T = TypeVar("T")


class StartedSystem(System):
    """The parts of an adapter that do not depend on the kind of server."""

    # Why clock skew is not available for this system; empty if it is.
    skew_refusal = ""

    def __init__(self, name: str, *, timeout_s: float) -> None:
        self.name = name
        self._timeout_s = timeout_s
        self._children = Children()
        self._clocks: FakeClocks | None = None
        self._directory = Path()
        # The client address of each node, in the order of the nodes.
        self._addresses: dict[NodeId, Address] = {}
        # A client per node for status requests.
        self._status_clients: dict[NodeId, Any] = {}

    async def stop(self, node: NodeId, how: Signal) -> None:
        """Crash, pause or terminate a node."""
        for children in self._process_groups():
            children.send(node, SIGNALS[how])

    def allow_skew(self) -> None:
        """Start all processes with adjustable wall clocks. Call it before `setup`.

        Raises:
            UsageError: clock skew is not available for this system, or libfaketime is not installed.
        """
        if self.skew_refusal:
            raise errors.UsageError(f"skew is not available for {self.name}: {self.skew_refusal}")
        self._clocks = FakeClocks()
        for children in self._process_groups():
            children.clocks = self._clocks

    def skew(self, node: NodeId, offset_s: float) -> None:
        """Set the offset of a node's wall clock from the true time; 0 corrects the clock."""
        assert self._clocks is not None, "allow_skew must be called before setup"
        self._clocks.set(node, offset_s)

    async def close(self) -> None:
        """Kill all nodes."""
        for children in self._process_groups():
            children.close()
        if self._clocks is not None:
            self._clocks.close()
        for client in self._status_clients.values():
            await client.close()

    def door(self, node: NodeId) -> Address:
        """Return a node's address for clients."""
        return self._addresses[node]

    def where(self, process: int) -> str:
        """Return the node of a client."""
        return f"node {self._node_of_client(process)}"

    def trouble(self) -> str:
        """Return a message about a node that exited unexpectedly; empty if there is none."""
        return next(filter(None, (children.trouble() for children in self._process_groups())), "")

    def cpu_s(self) -> float:
        """Return the CPU time of all nodes so far, seconds."""
        return sum(children.cpu_s() for children in self._process_groups())

    def cpu_s_by_node(self) -> dict[NodeId, float]:
        """Return the CPU time of each node's main process so far, seconds."""
        return self._children.cpu_s_by_node()

    def _process_groups(self) -> tuple[Children, ...]:
        """Return all groups of processes. Adapters with several kinds of servers override this."""
        return (self._children,)

    async def _ask_all(self, ask: Callable[[Any], Awaitable[T]]) -> dict[NodeId, T | None]:
        """Send a status request to every node at the same time; return None for those that do not answer."""
        answers = await asyncio.gather(*(self._ask(node, ask) for node in self._addresses))
        return dict(zip(self._addresses, answers, strict=True))

    async def _ask(self, node: NodeId, ask: Callable[[Any], Awaitable[T]]) -> T | None:
        # Asking a paused node would take the whole timeout.
        if self._children.is_running(node) and not self._children.is_paused(node):
            with contextlib.suppress(errors.OperationError):
                return await ask(self._status_clients[node])
        return None

    def _node_of_client(self, process: int) -> NodeId:
        """Return the node for a client process; processes are distributed over the nodes by number."""
        nodes = list(self._addresses)
        return nodes[process % len(nodes)]

    def _source_of(self, caller: Address) -> NodeId | None:
        """Return the node that opened a connection, for `Links.route_shared`."""
        owners = (children.owner_of(caller.port) for children in self._process_groups())
        return next((node for node in owners if node is not None), None)

    async def _behind_proxy(self, node: NodeId, links: Links) -> Address:
        """Return where a node must listen if its peers learn only its port, and connect to that on 127.0.0.1."""
        public = free_address()
        hidden = Address(SECOND_LOOPBACK, public.port)
        await links.route_shared(node, hidden, source_of=self._source_of, listen=public)
        return hidden

    def _use_directory(self, directory: Path, *, user: str) -> None:
        """Keep all files in a directory. Root gives it to the user under which the servers run."""
        self._directory = directory
        if os.geteuid() == 0:
            try:
                shutil.chown(directory, user)
            except LookupError as cause:
                raise errors.UsageError(
                    f"{self.name} does not run as root, and the user {user} does not exist"
                ) from cause

    def _home(self, node: NodeId) -> Path:
        return self._directory / f"node-{node}"

    def _log(self, node: NodeId) -> Path:
        return self._directory / f"node-{node}.log"


def newest_leader(terms: Mapping[NodeId, int], leaders: Iterable[NodeId]) -> Leadership:
    """Return the leadership as reported by the nodes: of several leaders the one with the highest term.

    Args:
        terms: the term of each node that answered.
        leaders: the nodes that consider themselves leader.
    """
    node = max(leaders, key=lambda node: (terms[node], node), default=None)
    term = max(terms.values(), default=0) if node is None else terms[node]
    return Leadership(node=node, term=term, answered=tuple(terms))


class PrimarySystem(StartedSystem):
    """A primary with replicas, and a failover as soon as a majority of the nodes has lost the primary.

    All clients use the primary and follow a failover at once, like clients behind a proxy with health checks.
    """

    def __init__(self, name: str, *, timeout_s: float) -> None:
        super().__init__(name, timeout_s=timeout_s)
        self._routes: dict[tuple[NodeId, NodeId], Address] = {}
        self._primary = NodeId(1)
        self._term = 1
        self._missing_poll_count = 0
        self._was_healthy = False

    def where(self, process: int) -> str:
        """Return nothing: the primary changes."""
        del process
        return ""

    async def _route_all(self, nodes: Sequence[NodeId], links: Links) -> None:
        """Open a route between every pair of nodes. The first node is the primary."""
        self._primary = nodes[0]
        for source in nodes:
            for target in nodes:
                if source != target:
                    self._routes[source, target] = await links.route(source, target, self._addresses[target])

    def _must_fail_over(self, missing_count: int) -> bool:
        """Count a poll in which this many nodes have lost the primary; return whether to promote another one now."""
        self._was_healthy = self._was_healthy or not missing_count  # the initial synchronization is not a failure
        is_missed = self._was_healthy and 2 * missing_count > len(self._addresses) > 1
        self._missing_poll_count = self._missing_poll_count + 1 if is_missed else 0
        if self._missing_poll_count < _FAILOVER_AFTER_COUNT:
            return False
        self._missing_poll_count = 0
        return True
