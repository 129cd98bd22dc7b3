"""Machines as network and mount namespaces. The thread of the test has one of its own, with the bridge."""

import contextlib
import ctypes
import os
import subprocess

from quorate.lab.processes import program
from quorate.lab.processes.programs import NotInstalled

CLONE_NEWNET = 0x4000_0000
# No interface has this address, so frames for it vanish as in a real partition.
NOWHERE = "02:00:00:00:00:99"
LIBC = ctypes.CDLL(None, use_errno=True)


def host_of(node):
    return f"10.77.0.{node}"


def ip(*lines, prefix=()):
    command = [*prefix, program("ip", package="iproute2"), "-batch", "-"]
    subprocess.run(command, input="\n".join(lines), text=True, check=True)


@contextlib.contextmanager
def own_network():
    """Move this thread into a new network. The threads and processes that it starts are in there too."""
    with open("/proc/thread-self/ns/net") as former:
        if LIBC.unshare(CLONE_NEWNET):
            raise NotInstalled(os.strerror(ctypes.get_errno()), package="root, for network namespaces")
        try:
            ip("link set lo up", "link add hub type bridge", f"addr add {host_of(100)}/24 dev hub", "link set hub up")
            yield
        finally:
            assert LIBC.setns(former.fileno(), CLONE_NEWNET) == 0


class Host:
    """The namespaces of one machine. They end with this process."""

    def __init__(self, node):
        self.node, self.address = node, host_of(node)
        command = ["unshare", "--net", "--mount", "sh", "-c", "echo ready; exec cat"]
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._holder.stdout.readline() == b"ready\n"
        self.root = f"/proc/{self._holder.pid}/root"
        self.prefix = ["nsenter", "-t", str(self._holder.pid), "--net", "--mount"]
        pair = f"link add name node{node} type veth peer name eth0 netns {self._holder.pid}"
        ip(pair, f"link set node{node} master hub up")
        ip("link set lo up", f"addr add {self.address}/24 dev eth0", "link set eth0 up", prefix=self.prefix)

    def run(self, *command):
        subprocess.run([*self.prefix, *map(str, command)], check=True)

    def drop_frames_to(self, *others):
        lines = (f"neigh replace {other.address} lladdr {NOWHERE} dev eth0 nud permanent" for other in others)
        ip(*lines, prefix=self.prefix)

    def mend(self):
        ip("neigh flush dev eth0 nud permanent", prefix=self.prefix)

    def close(self):
        self._holder.communicate()
