"""Cuts the power of machines, so that their disks lose all that was not synced.

Each machine gets an ext4 on a loop device, mounted only in its own namespace. A cut shuts that file system down without
writing its journal. It does not tear or reorder sectors; the simulator does that.
"""

import fcntl
import os
import signal
import struct
import subprocess
from pathlib import Path

from quorate.lab.processes import program
from quorate.lab.processes.programs import NotInstalled
from tests.contract.supervisor.rig import kill, send, wait_until

EXT4_IOC_SHUTDOWN, WITHOUT_JOURNAL = 0x8004587D, 2
LOOP_MAJOR = 7


def image_of(machine):
    return machine.disk.with_suffix(".ext4")


def maybe_mount(machine):
    """By default, ext4 would sync every 5 s, and before a rename. That hides missing syncs."""
    command = ["mount", "-o", "loop,noauto_da_alloc,commit=600", image_of(machine), machine.disk]
    return subprocess.run([*machine.host.prefix, *command], check=False).returncode == 0


def allow_power_cuts(rig):
    """Give each machine its own disk, before its first start."""
    for machine in rig.machines.values():
        options = ["-q", "-E", "lazy_journal_init=1", image_of(machine), "6G"]
        subprocess.run([program("mkfs.ext4", package="e2fsprogs"), *options], check=True, capture_output=True)
        if not maybe_mount(machine):
            raise NotInstalled("a file system cannot be mounted", package="loop devices")


def require_own_disk(descriptor, image):
    """On any other file system, the shutdown would stop a real disk of this computer."""
    device = os.fstat(descriptor).st_dev
    backing = Path(f"/sys/dev/block/{LOOP_MAJOR}:{os.minor(device)}/loop/backing_file")
    if os.major(device) != LOOP_MAJOR or backing.read_text().strip() != str(image.resolve()):
        raise RuntimeError(f"this folder is not on {image}; call allow_power_cuts first")


def shut_down(machine):
    descriptor = os.open(machine.data.parent, os.O_RDONLY)
    try:
        require_own_disk(descriptor, image_of(machine))
        fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_JOURNAL))
    finally:
        os.close(descriptor)


def freeze(machines):
    """Stop all processes, also those that start meanwhile, so that none sees its disk fail."""
    frozen = set()
    while found := {process for machine in machines for process in machine.processes()} - frozen:
        send(found, signal.SIGSTOP)
        frozen |= found
    return frozen


def cut_power(*machines):
    """End machines at one moment. Their disks are mounted again, and their nodes stay down."""
    frozen = freeze(machines)
    try:
        for machine in machines:
            shut_down(machine)
    finally:
        kill(frozen)
    for machine in machines:
        machine.process.wait()
        remount(machine)


def remount(machine):
    command = [*machine.host.prefix, "umount", machine.disk]
    wait_until(lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0, "an unused disk")
    assert maybe_mount(machine)
