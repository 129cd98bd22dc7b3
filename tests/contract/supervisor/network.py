"""Machines as network and mount namespaces. The thread of the test has one of its own, with the bridge."""

import contextlib
import ctypes
import os
import subprocess
import time

from quorate.lab.processes import program
from quorate.lab.processes.programs import NotInstalled

CLONE_NEWNET = 0x4000_0000
# No interface has this address, so frames for it vanish as in a real partition.
NOWHERE = "02:00:00:00:00:99"
# By default a bridge has the lowest address of its ports. That port would still deliver frames after `unplug`.
HUB = "02:00:00:00:00:98"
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
            ip("link set lo up", f"link add hub address {HUB} type bridge")
            ip(f"addr add {host_of(100)}/24 dev hub", "link set hub up")
            yield
        finally:
            assert LIBC.setns(former.fileno(), CLONE_NEWNET) == 0


class Host:
    """The namespaces of one machine. They end with this process."""

    def __init__(self, node):
        self.node, self.address = node, host_of(node)
        self._bridge, self._helpers = "hub", []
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
        ip(f"link set node{self.node} master {self._bridge}")

    def unplug(self):
        """Lose all frames in both directions, until `mend`."""
        ip(f"link set node{self.node} nomaster")

    def delay(self, delay_ms, directory):
        """Delay what it sends by whole milliseconds. Not every kernel has netem, so frames pass programs of VDE."""
        inner, outer, bridge = (f"{kind}{self.node}" for kind in ("inner", "outer", "bridge"))
        ip(*(f"tuntap add {tap} mode tap" for tap in (inner, outer)), f"link add {bridge} type bridge")
        ip(f"link set {bridge} up", f"link set {inner} master {bridge} up", f"link set {outer} master hub up")
        self._bridge = bridge
        self.mend()
        place = directory / f"switch-{self.node}"
        self._run_beside(program("vde_switch", package="vde-switch"), "--hub", "--tap", inner, "--sock", place)
        while not (place / "ctl").exists():
            assert self._helpers[-1].poll() is None, "the switch has ended"
            time.sleep(0.01)
        wire = program("wirefilter", package="vde-wirefilter")
        self._run_beside(wire, "-v", f"{place}:tap://{outer}", "-d", f"LR{delay_ms}")

    def _run_beside(self, *command):
        """These programs end with their standard input. They have priority, because a wire waits for no processor."""
        self._helpers.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
        os.setpriority(os.PRIO_PROCESS, self._helpers[-1].pid, -10)

    def limit_rate(self, megabit_count):
        """Limit what it sends in a second. No frame waits for long, so small messages still pass at once."""
        limit = ("tbf", "rate", f"{megabit_count}mbit", "burst", "64k", "latency", "20ms")
        self.run(program("tc", package="iproute2"), "qdisc", "replace", "dev", "eth0", "root", *limit)

    def close(self):
        for helper in self._helpers:
            helper.kill()
            helper.communicate()
        self._holder.communicate()
