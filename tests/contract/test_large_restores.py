"""A restore needs bounded memory and linear time.

The full size needs 30 GB of disk: RESTORE_MB=10000 pytest --soak -s -o faulthandler_timeout=0 FILE
"""

import asyncio
import os
import random
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

import quorate.sync
from quorate.base.runtime.encryption import KeyRing, add_key
from quorate.node import backups
from quorate.node.backups.images import store_pairs

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

SIZE_MB = int(os.environ.get("RESTORE_MB", "1000"))
KEYSPACES = {
    "default": {},
    "leaderless": {"replication": {"by": "leaderless"}},
    "ranges": {"placement": {"by": "range"}},
}
VALUE = random.Random(1).randbytes(10_000)


def write_repository(root, kind, size_mb):
    """Back up one key, and then multiply it in the repository, which is much faster than writing to a node."""
    root.mkdir()
    add_key(root / "key")
    with quorate.sync.open(root / "old", keyspaces={"big": KEYSPACES[kind]} if KEYSPACES[kind] else {}) as db:
        (db if kind == "default" else db.ranges("big") if kind == "ranges" else db.keyspace("big")).put("seed", VALUE)
        quorate.sync.create_backup(db, root / "backups", key=root / "key")
    repository = backups.Repository(backups.open_objects(str(root / "backups")), KeyRing(root / "key"))
    backup = repository.backup(1)

    async def multiplied(pairs):
        for key, value in pairs:
            yield key, value
            for number in range(size_mb * 100 if key.endswith(b"seed") else 0):
                yield b"%b%09d" % (key, number), value

    backup.number, image = 2, backup.images[-1]
    asyncio.run(store_pairs(repository, 2, [], image, multiplied(list(repository.pairs(image)))))
    repository.add(backup)


def measure(root, kind, size_mb):
    """Return the processor time, the peak of memory without mapped files, and the output of a restore."""
    write_repository(root, kind, size_mb)
    command = [sys.executable, "-P", "-m", "quorate", "backup", "restore", "backups", "--embedded", "--dir", "new"]
    peak_mb, before = 0, os.times()
    with (root / "output").open("w") as output:
        process = subprocess.Popen([*command, "--backup-key", "key"], cwd=root, stdout=output, stderr=output)
    try:
        while process.poll() is None:
            found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
            peak_mb = max(peak_mb, int(found[1]) // 1_000 if found else 0)
            time.sleep(0.1)
        text = (root / "output").read_text()
        assert process.returncode == 0, text
        assert sum(one.stat().st_blocks * 512 for one in root.glob("new/**/*")) > size_mb * 1e6
    finally:
        process.kill()
        shutil.rmtree(root)
    used_s = sum(os.times()[2:4]) - sum(before[2:4])
    print(f"{kind}: {size_mb:,} MB in {used_s:.1f} s of processor time, with {peak_mb} MB of memory")
    return used_s, peak_mb, text


@pytest.mark.parametrize("kind", KEYSPACES)
def test_four_times_the_data_needs_four_times_as_long_and_no_more_memory(tmp_path, kind):
    small_s, small_mb, _ = measure(tmp_path / "small", kind, SIZE_MB // 4)
    large_s, large_mb, text = measure(tmp_path / "large", kind, SIZE_MB)
    assert large_s < 6 * small_s
    assert large_mb < small_mb + 256, "only the caches of a node may fill"
    assert re.search(r"reading .* bytes \(\d+%\)", text)
