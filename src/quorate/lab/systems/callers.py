"""Proxies for nodes that have several processes, which open many connections."""

from collections.abc import Iterator
from functools import partial

from quorate.base.env import Address
from quorate.base.system.operating_system import connected_process, parents_by_process
from quorate.kernel import NodeId
from quorate.lab.processes import Children, Links


class Callers:
    """Finds the node that has opened a connection.

    All proxies wait meanwhile, and a long wait looks like a failed primary. Ports and supervisors connect several times
    a second, so the processes that have connected before are asked first. Only a new one needs a list of all processes.
    """

    def __init__(self, children: Children) -> None:
        self._children = children
        self._known: dict[int, NodeId] = {}
        # The processes of all nodes, when they were last listed.
        self._listed: dict[int, NodeId] = {}

    async def route(self, links: Links, target: NodeId, address: Address, *, listen: Address) -> Address:
        """Open one proxy for all connections to an address of a node, and return `listen`."""
        return await links.route_shared(
            target, address, source_of=partial(self._node_of, target, listen), listen=listen
        )

    def _node_of(self, target: NodeId, proxy: Address, caller: Address) -> NodeId | None:
        if not self._children.is_running(target):  # the connection fails anyway, and standbys try very often
            return None
        if (pid := connected_process(self._candidates(), caller, proxy)) is None:
            return None
        return self._known.setdefault(pid, self._listed[pid])

    def _candidates(self) -> Iterator[int]:
        yield from self._known
        parents = parents_by_process()
        self._listed, generation = {}, {pid: node for node, pid in self._children.pids().items()}
        while generation:
            self._listed |= generation
            generation = {pid: generation[parent] for pid, parent in parents.items() if parent in generation}
        self._known = {pid: self._listed[pid] for pid in self._known if pid in self._listed}
        yield from sorted(self._listed, reverse=True)
