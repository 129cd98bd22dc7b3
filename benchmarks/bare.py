"""An upper bound for any replicated store in Python on this machine: three nodes of `bare_node.py`."""

import asyncio
import contextlib
import sys
from collections.abc import Sequence
from pathlib import Path

from quorate.kernel import NodeId
from quorate.lab.processes import Links, free_address
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import StartedSystem
from quorate.lab.systems.redis_client import RedisClient

_START_S_MAX = 30


class BareSystem(StartedSystem):
    """The last node is the leader."""

    def __init__(self) -> None:
        super().__init__("bare", timeout_s=1.0)

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Choose a port for each node."""
        del links
        self._directory, self._addresses = directory, {node: free_address() for node in nodes}

    async def start(self, node: NodeId) -> None:
        """Start a node, and wait until it listens."""
        own, home = self.door(node), self._home(node)
        others = [one for one in self._addresses.values() if one != own] if node == max(self._addresses) else []
        home.mkdir()
        words = [
            sys.executable,
            "-P",
            Path(__file__).with_name("bare_node.py"),
            home,
            *(a.port for a in (own, *others)),
        ]
        self._children.start(node, list(map(str, words)), log=self._log(node), directory=home)
        async with asyncio.timeout(_START_S_MAX):
            while True:
                with contextlib.suppress(OSError):
                    (await asyncio.open_connection(own.host, own.port))[1].close()
                    return
                await asyncio.sleep(0.05)

    async def leader(self) -> Leadership:
        """Return the last node."""
        return Leadership(node=max(self._addresses), term=1, answered=tuple(self._addresses))

    def client(self, process: int) -> Client:
        """Return a client of the leader."""
        del process
        return RedisClient(lambda: self.door(max(self._addresses)), timeout_s=self._timeout_s)
