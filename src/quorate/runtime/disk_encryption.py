"""Finds out whether Linux encrypts a directory."""

import fcntl
import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_ENCRYPTING: Final = ("ecryptfs", "fuse.gocryptfs", "fuse.cryfs", "fuse.encfs")
# From linux/fs.h.
_FS_IOC_GETFLAGS: Final = 0x80086601
_FS_ENCRYPT_FL: Final = 0x800
_UNSEEN: Final = "encryption by a cloud provider or by the drive cannot be seen from here"


def describe_encryption(directory: Path, root: Path = Path("/")) -> str:
    """Return "on", "off" or "unknown", with the reason in parentheses. `root` has the folders proc and sys."""
    try:
        number, kind, source = _mount_of(directory.resolve(), root)
        if kind in _ENCRYPTING or _has_fscrypt(directory):
            return f"on ({kind if kind in _ENCRYPTING else 'fscrypt'})"
        if kind == "zfs":
            command = ["zfs", "get", "-H", "-o", "value", "encryption", source]
            if subprocess.run(command, capture_output=True, check=True, timeout=10).stdout.startswith(b"aes"):
                return "on (ZFS)"
        devices = [root / "sys/dev/block" / number]
        if kind == "btrfs":  # it has no device number, and may span several devices
            members = root.glob(f"sys/fs/btrfs/*/devices/{Path(source).resolve().name}")
            devices = [device for one in members for device in one.parent.iterdir()]
        if not devices or not devices[0].exists():
            return f"unknown (the devices below this {kind} file system cannot be seen)"
        return "on (dm-crypt)" if all(map(_is_encrypted, devices)) else f"off ({_UNSEEN})"
    except (OSError, LookupError, subprocess.SubprocessError) as cause:
        return f"unknown ({cause})"


def _mount_of(directory: Path, root: Path) -> tuple[str, str, str]:
    """Return the device number, the type and the source of a directory's file system."""
    mounts = {}
    for line in (root / "proc/self/mountinfo").read_text("utf-8", "surrogateescape").splitlines():
        fields, _, rest = (part.split(" ") for part in line.partition(" - "))
        point = re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), fields[4])
        if directory.is_relative_to(point):
            mounts[len(point)] = fields[2], rest[0], rest[1]
    return mounts[max(mounts, default=0)]


def _has_fscrypt(directory: Path) -> bool:
    descriptor, flags = os.open(directory, os.O_RDONLY), bytes(8)
    with suppress(OSError):  # not all file systems have flags
        flags = fcntl.ioctl(descriptor, _FS_IOC_GETFLAGS, flags)
    os.close(descriptor)
    return bool(int.from_bytes(flags[:4], sys.byteorder) & _FS_ENCRYPT_FL)


def _is_encrypted(device: Path) -> bool:
    """Return whether every path from a block device to the disks, through LVM and RAID, passes dm-crypt."""
    with suppress(FileNotFoundError):
        if re.match(rb"CRYPT-(?!VERITY|INTEGRITY|SUBDEV)", (device / "dm/uuid").read_bytes()):
            return True
    below = [device.resolve().parent] if (device / "partition").exists() else list(device.glob("slaves/*"))
    return bool(below) and all(map(_is_encrypted, below))
