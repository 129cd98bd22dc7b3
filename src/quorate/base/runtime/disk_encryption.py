"""Finds out whether Linux encrypts a directory."""

import re
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.base.system.operating_system import IS_MACOS, has_fscrypt, mount_of

_ENCRYPTING: Final = ("ecryptfs", "fuse.gocryptfs", "fuse.cryfs", "fuse.encfs")
_UNSEEN: Final = "encryption by a cloud provider or by the drive cannot be seen from here"


def describe_encryption(directory: Path, root: Path = Path("/")) -> str:
    """Return "on", "off" or "unknown", with the reason in parentheses. `root` has the folders proc and sys."""
    if IS_MACOS:
        return "unknown (`fdesetup status` shows whether FileVault is on)"
    try:
        kind, source, devices = mount_of(directory.resolve(), root)
        if kind in _ENCRYPTING or has_fscrypt(directory):
            return f"on ({kind if kind in _ENCRYPTING else 'fscrypt'})"
        if kind == "zfs":
            command = ["zfs", "get", "-H", "-o", "value", "encryption", source]
            if subprocess.run(command, capture_output=True, check=True, timeout=10).stdout.startswith(b"aes"):
                return "on (ZFS)"
        if not devices or not devices[0].exists():
            return f"unknown (the devices below this {kind} file system cannot be seen)"
        return "on (dm-crypt)" if all(map(_is_encrypted, devices)) else f"off ({_UNSEEN})"
    except (OSError, LookupError, subprocess.SubprocessError) as cause:
        return f"unknown ({cause})"


def _is_encrypted(device: Path) -> bool:
    """Return whether every path from a block device to the disks, through LVM and RAID, passes dm-crypt."""
    with suppress(FileNotFoundError):
        if re.match(rb"CRYPT-(?!VERITY|INTEGRITY|SUBDEV)", (device / "dm/uuid").read_bytes()):
            return True
    below = [device.resolve().parent] if (device / "partition").exists() else list(device.glob("slaves/*"))
    return bool(below) and all(map(_is_encrypted, below))
