"""Puts the PostgreSQL of local nodes behind the proxies of `Links`, and reads its state from their status.

A node tells the others the host of its own entry in [peers], with the ports of `postgresql.listen` and
`postgresql.server`. Here it listens on a second loopback address, and a proxy has the same port on the first. So all
connections between nodes pass a proxy, while applications connect to the second address and meet no network fault.
"""

import socket
from collections.abc import Mapping
from typing import Final

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import Address, parse_address
from quorate.base.system.operating_system import SECOND_LOOPBACK
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, free_address
from quorate.lab.systems.base import Leadership
from quorate.lab.systems.callers import Callers
from quorate.node.server import Config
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


def postgresql_table(app_password: str, *, has_read_port: bool = False) -> str:
    """Return [postgresql] for one node. With `mmap`, a killed server leaves no files in /dev/shm."""
    read_port = f'read_listen = "{SECOND_LOOPBACK}:{free_address().port}"\n' if has_read_port else ""
    return f"""
[postgresql]
{read_port}listen = "{SECOND_LOOPBACK}:{free_address().port}"
server = "{SECOND_LOOPBACK}:{free_address().port}"
app_password = "{stored_password(app_password)}"
settings = {{ shared_buffers = "16MB", dynamic_shared_memory_type = "mmap" }}
"""


async def open_proxies(links: Links, configs: Mapping[NodeId, Config], children: Children) -> None:
    """Open the proxies of nodes that have a `postgresql_table`, and whose processes are `children`."""
    callers = Callers(children)
    for node, config in configs.items():
        for text in (config.postgresql.listen, config.postgresql.server):
            hidden = parse_address(text, "postgresql")
            await callers.route(links, node, hidden, listen=Address(_PUBLIC_HOST, hidden.port))


def primary_of(infos: Mapping[NodeId, PostgresqlInfo]) -> Leadership:
    """Return the primary that serves the newest epoch. `answered` has it and the members that stream from it."""
    epoch = max((info.epoch for info in infos.values()), default=0)
    current = {node: info for node, info in infos.items() if info.epoch == epoch and info.is_serving}
    for node, info in current.items():
        if info.primary == node and info.activity == "primary":
            standbys = [other for other in current if other in info.lag_bytes and current[other].activity == "standby"]
            return Leadership(node, epoch, tuple(member for member in (node, *standbys) if member in info.members))
    return Leadership(term=epoch)
