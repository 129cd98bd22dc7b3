"""`quorate cluster doctor` finds encryption below a directory, in copies of the layout of /proc and /sys."""

import pytest

from quorate.base.runtime import describe_encryption

LUKS = "CRYPT-LUKS2-0123-quorate"


@pytest.mark.parametrize(
    ("kind", "devices", "verdict"),
    [
        ("ext4", {".": LUKS}, "on"),
        ("xfs", {".": "LVM-1", "slaves/dm-0": LUKS, "slaves/dm-1": "CRYPT-PLAIN-b"}, "on"),
        ("xfs", {".": "LVM-1", "slaves/dm-0": LUKS, "slaves/sdb": ""}, "off"),
        ("ext4", {".": "CRYPT-INTEGRITY-a"}, "off"),
        ("ext4", {".": ""}, "off"),
        ("fuse.gocryptfs", {}, "on"),
        ("overlay", {}, "unknown"),
    ],
)
def test_all_devices_below_the_directory_must_be_encrypted(tmp_path, kind, devices, verdict):
    (data := tmp_path / "my disk/node").mkdir(parents=True)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/mountinfo").write_text(
        f"1 1 0:9 / / rw - ecryptfs /home rw\n2 1 253:2 / {tmp_path}/my\\040disk rw shared:1 - {kind} /dev/dm-2 rw\n"
    )
    for name, uuid in devices.items():
        (folder := tmp_path / "sys/dev/block/253:2" / name / "dm").mkdir(parents=True)
        if uuid:
            (folder / "uuid").write_text(uuid)
    assert describe_encryption(data, tmp_path).split()[0] == verdict
