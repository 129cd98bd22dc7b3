"""Find out which child process connected to a proxy.

Some systems use one address per node for all connections. To inject a fault in one direction only, the proxy must
identify the connecting process.
"""

from collections.abc import Mapping

from quorate.base.system.operating_system import has_connection
from quorate.kernel import NodeId
from quorate.lab.processes.supervisor import descendants


def owner_of(local_port: int, pids: Mapping[NodeId, int], *, with_families: bool = False) -> NodeId | None:
    """Return the node whose process has the TCP socket with a local port; None if there is none.

    Complexity: O(sockets of the machine, in the kernel + open files of the processes); once per connection.
    """
    for node, pid in pids.items():
        family = [pid, *descendants(pid)] if with_families else [pid]
        if has_connection(family, local_port):
            return node
    return None
