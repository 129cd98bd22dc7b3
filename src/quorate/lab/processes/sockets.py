"""Find out which child process connected to a proxy (Linux).

Some systems use one address per node for all connections. To inject a fault in one direction only, the proxy must
identify the connecting process. It asks the kernel for the socket through netlink, which takes 0.1 ms. If netlink is
not allowed, it reads the table of all sockets. That takes milliseconds, which matters when a healing cluster
reconnects.

Source: sock_diag(7), netlink(7); proc(5), /proc/net/tcp and /proc/PID/fd.
"""

import os
import socket
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path

from quorate.kernel import NodeId
from quorate.lab.processes.supervisor import descendants

_SOCK_DIAG = 4  # the netlink family
_BY_FAMILY = 20  # SOCK_DIAG_BY_FAMILY, the type of request and answer
_REQUEST_DUMP = 0x301  # NLM_F_REQUEST, NLM_F_DUMP
_ERROR, _DONE = 2, 3  # types of replies
_ESTABLISHED = 1 << 1
_HEADER = struct.Struct("=IHHII")
# inet_diag_msg: family, state, timer, retransmits; ports, source, target; interface, cookie; expiry; two queues, uid,
# inode
_ANSWER = struct.Struct("=4B4x16s16s12x4xIIII")
_ANSWER_BYTES_MAX = 65_536


def owner_of(local_port: int, pids: Mapping[NodeId, int], *, with_families: bool = False) -> NodeId | None:
    """Return the node whose process has the TCP socket with a local port; None if there is none.

    Complexity: O(sockets of the machine, in the kernel + open files of the processes); once per connection.
    """
    try:
        inodes = list(_ask_kernel(local_port))
    except (OSError, AttributeError):  # the latter where there is no netlink
        inodes = list(_read_table(local_port))
    wanted = {f"socket:[{inode}]" for inode in inodes}
    if not wanted:
        return None
    for node, pid in pids.items():
        family = [pid, *descendants(pid)] if with_families else [pid]
        if any(wanted & _links(Path(f"/proc/{member}/fd")) for member in family):
            return node
    return None


def _ask_kernel(local_port: int) -> Iterator[int]:
    """Yield the inodes of established sockets with a local port. Raise OSError if netlink is not available."""
    # The ports are in network byte order. The empty address matches any.
    wanted = struct.pack(">HH", local_port, 0) + bytes(32) + struct.pack("=I", 0) + b"\xff" * 8
    body = struct.pack("=BBBBI", socket.AF_INET, socket.IPPROTO_TCP, 0, 0, _ESTABLISHED) + wanted
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        kernel.send(_HEADER.pack(_HEADER.size + len(body), _BY_FAMILY, _REQUEST_DUMP, 1, 0) + body)
        while True:
            data = kernel.recv(_ANSWER_BYTES_MAX)
            place = 0
            while place + _HEADER.size <= len(data):
                length, kind, *_ = _HEADER.unpack_from(data, place)
                if kind == _DONE:
                    return
                if kind == _ERROR or length < _HEADER.size:
                    raise OSError("netlink request for sockets failed")
                inode = _ANSWER.unpack_from(data, place + _HEADER.size)[-1]
                if inode:  # 0: no owner yet
                    yield inode
                place += (length + 3) & ~3


def _read_table(local_port: int) -> Iterator[int]:
    wanted = f":{local_port:04X}"
    try:
        lines = Path("/proc/net/tcp").read_text(encoding="ascii").splitlines()[1:]
    except OSError:
        return
    for line in lines:
        fields = line.split()
        # Fields: number, local address, remote address, state, …, inode as the tenth; 0 means no owner yet.
        if fields[1].endswith(wanted) and fields[9] != "0":
            yield int(fields[9])


def _links(directory: Path) -> set[str]:
    found: set[str] = set()
    try:
        names = os.listdir(directory)
    except OSError:
        return found
    for name in names:
        try:
            found.add(os.readlink(directory / name))
        except OSError:
            continue  # it has been closed
    return found
