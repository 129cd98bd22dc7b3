"""Puts the PostgreSQL of local nodes behind the proxies of `Links`, and reads its state from their status.

A node tells the others the host of its own entry in [peers], with the ports of `postgresql.listen` and
`postgresql.server`. Here it listens on a second loopback address, and a proxy has the same port on the first. So all
connections between nodes pass a proxy, while applications connect to the second address and meet no network fault.
"""

import socket
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import Address, parse_address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, free_address
from quorate.lab.systems.base import Leadership
from quorate.node.server import Config
from quorate.operating_system import SECOND_LOOPBACK, connected_process, parents_by_process
from quorate.postgresql.programs import Programs
from quorate.postgresql.scram import stored_password
from quorate.postgresql.versions import find_versions, why_missing

_PUBLIC_HOST: Final = "127.0.0.1"


def require_programs() -> Programs:
    """Return the PostgreSQL that nodes would run. Raise UsageError if this machine cannot run it behind proxies."""
    if not (versions := find_versions()):
        raise errors.UsageError(why_missing(""))
    try:
        socket.create_server((SECOND_LOOPBACK, 0)).close()
    except OSError as cause:
        raise errors.UsageError(
            f"cannot listen on {SECOND_LOOPBACK}; on macOS, run `sudo ifconfig lo0 alias {SECOND_LOOPBACK}`"
        ) from cause
    return versions[max(versions)]


def postgresql_table(app_password: str) -> str:
    """Return [postgresql] for one node. With `mmap`, a killed server leaves no files in /dev/shm."""
    return f"""
[postgresql]
listen = "{SECOND_LOOPBACK}:{free_address().port}"
server = "{SECOND_LOOPBACK}:{free_address().port}"
app_password = "{stored_password(app_password)}"
settings = {{ shared_buffers = "16MB", dynamic_shared_memory_type = "mmap" }}
"""


async def open_proxies(links: Links, configs: Mapping[NodeId, Config], children: Children) -> None:
    """Open the proxies of nodes that have a `postgresql_table`, and whose processes are `children`."""
    callers = _Callers(children)
    for node, config in configs.items():
        for text in config.postgresql.addresses:
            hidden = parse_address(text, "postgresql")
            public = Address(_PUBLIC_HOST, hidden.port)
            await links.route_shared(node, hidden, source_of=partial(callers.node_of, node, public), listen=public)


class _Callers:
    """Finds the node that has opened a connection.

    All proxies wait meanwhile, and a long wait looks like a failed primary. Ports and supervisors connect several times
    a second, so the processes that have connected before are asked first. Only a new one needs a list of all processes.
    """

    def __init__(self, children: Children) -> None:
        self._children = children
        self._known: dict[int, NodeId] = {}
        # The processes of all nodes, when they were last listed.
        self._listed: dict[int, NodeId] = {}

    def node_of(self, target: NodeId, proxy: Address, caller: Address) -> NodeId | None:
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


def primary_of(infos: Mapping[NodeId, PostgresqlInfo]) -> Leadership:
    """Return the primary that serves the newest epoch. `answered` has it and the members that stream from it."""
    epoch = max((info.epoch for info in infos.values()), default=0)
    current = {node: info for node, info in infos.items() if info.epoch == epoch and info.is_serving}
    for node, info in current.items():
        if info.primary == node and info.activity == "primary":
            standbys = [other for other in current if other in info.lag_bytes and current[other].activity == "standby"]
            return Leadership(node, epoch, tuple(member for member in (node, *standbys) if member in info.members))
    return Leadership(term=epoch)
