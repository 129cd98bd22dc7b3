"""Runs the restore tests of the node that takes the backups, each in a process of its own."""

import asyncio
import os
import shutil
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Final

from quorate.base.common.restore_tests import UNRESTORED
from quorate.kernel.errors import QuorateError
from quorate.node.backups.allowance import room_bytes
from quorate.node.backups.archiver import Archiver
from quorate.node.backups.histories import history_location
from quorate.node.backups.postgresql.folders import admit_server
from quorate.node.backups.rehearsal import Record, Unrestored, last_records
from quorate.node.server import Backups

_RETRY_S: Final = 600
# How often it looks for the tests of other machines: in a directory, and in S3.
_LOOK_S: Final = 300
_METERED_LOOK_S: Final = 3_600
_DISK_LOOK_S: Final = 0.05


@dataclass
class RegularTests:
    """The tests of one keeper."""

    archiver: Archiver
    settings: Backups
    # The temporary directory of a test, and what the node needs on its disk.
    scratch: Path
    free_bytes_min: int
    # See `BackupDuty.note`.
    note: Callable[[str, str], None]
    # Gets the seconds that a restore takes.
    tell_duration: Callable[[int], Awaitable[None]]
    say: Callable[[str], None]

    async def run(self) -> None:
        """Test whenever that is due. The repository knows the earlier tests, so a new keeper repeats none."""
        every_s = self.settings.seconds("test_every") if self.settings.test_every else None
        if every_s is None:
            self.note("test", "")
        while True:
            await self.archiver.is_following.wait()
            postgresql_id = self.archiver.postgresql_id
            look_s = _METERED_LOOK_S if self.archiver.ownership.repository.is_metered else _LOOK_S
            tested_us, verified = await self._read_records(postgresql_id)
            if every_s is None:
                await self._rest(postgresql_id, look_s)
            elif (left_s := tested_us / 1e6 + every_s - time.time()) > 0:
                self.note("test", "")
                await self._rest(postgresql_id, min(left_s, look_s))
            elif (left_s := verified.time_us / 1e6 + every_s - time.time()) > 0 and not self._has_room(verified.amount):
                self.note("test", str(Unrestored(self._disk(), verified.amount, self._room_bytes())))
                await self._rest(postgresql_id, min(left_s, look_s), verified.amount)
            elif (cause := await self._test(postgresql_id)) and not cause.startswith(UNRESTORED):
                await self._rest(postgresql_id, min(every_s, _RETRY_S))

    async def _read_records(self, postgresql_id: int) -> tuple[int, Record]:
        """Return the time of the last successful test, and the last one without room. Pass on the duration."""
        repository, now_us = self.archiver.ownership.repository, time.time_ns() // 1_000
        with suppress(OSError, QuorateError):  # the test reports it
            tested_us = await asyncio.to_thread(repository.tested_us, now_us, postgresql_id)
            records = await asyncio.to_thread(last_records, repository, now_us)
            if records["took"].time_us:
                await self.tell_duration(records["took"].amount)
            verified = records["verified"]
            is_current = not verified.time_us or await asyncio.to_thread(self._has_read, verified, postgresql_id)
            return tested_us, verified if is_current else Record()
        return 0, Record()

    def _has_read(self, test: Record, postgresql_id: int) -> bool:
        """Return whether the repository had a PostgreSQL at the time of a test. An upgrade makes a new one."""
        backups = self.archiver.ownership.repository.newest_first()
        read = next((backup for backup in backups if backup.cluster.time_us <= test.time_us), None)
        return read is not None and (read.cluster.postgresql_id if read.postgresql else 0) == postgresql_id

    def _disk(self) -> Path:
        return next(folder for folder in self.scratch.absolute().parents if folder.exists())

    def _room_bytes(self) -> int:
        return room_bytes(self._disk(), self.free_bytes_min)

    def _has_room(self, needed_bytes: int) -> bool:
        return self._room_bytes() >= needed_bytes

    async def _rest(self, postgresql_id: int, span_s: float, needed_bytes: int | None = None) -> None:
        """Sleep, but only until there is room, or the backups have another PostgreSQL, which no test has had."""
        with suppress(TimeoutError):
            async with asyncio.timeout(span_s):
                while self.archiver.postgresql_id == postgresql_id:
                    await asyncio.sleep(1)
                    if needed_bytes is not None and self._has_room(needed_bytes):
                        return

    async def _test(self, postgresql_id: int) -> str:
        """Run a test, and report it. Return why it has not passed."""
        with self.archiver.testing():
            try:
                first_bytes = self._room_bytes()
                needed_bytes = 0
                while (cause := await self._attempt(needed_bytes)) is None:
                    needed_bytes = max(first_bytes, needed_bytes, 1 << 20) * 5 // 4
            except OSError as error:
                cause = str(error)
            if not cause:
                await self._read_records(postgresql_id)
        self.note("test", cause)
        if not cause:
            self.say("the restore test passed")
        return cause

    async def _attempt(self, needed_bytes: int) -> str | None:
        """Return why a test has not passed; None if it was ended because it took too much room.

        The test watches the disk itself while it fetches. This is for its other steps, and for a disk that production
        fills meanwhile.
        """
        self.scratch.mkdir(0o700, parents=True, exist_ok=True)
        admit_server(self.scratch)
        location = history_location(self.settings.repository, self.archiver.ownership.number)
        # Variables, because after a downgrade the program may not know these options.
        variables = {"TMPDIR": str(self.scratch), "QUORATE_BACKUP_KEY": self.settings.key, "QUORATE_TEST_GENTLY": "1"}
        variables |= {"QUORATE_TEST_KEEP_FREE": str(self.free_bytes_min), "QUORATE_TEST_NEEDS": str(needed_bytes)}
        variables["QUORATE_TEST_REACH"] = str(self.archiver.promised_us)
        test = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "quorate", "backup", "test", location),
            env=os.environ | variables,
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=PIPE,
        )
        ended = asyncio.create_task(test.communicate())
        try:
            while not ended.done():
                is_short = room_bytes(self.scratch, self.free_bytes_min, margin_count=0.5) < 0
                if is_short and any(self.scratch.glob("quorate-*")):
                    return None
                await asyncio.wait([ended], timeout=_DISK_LOOK_S)
        finally:
            if test.returncode is None:
                test.kill()
            await ended
            await asyncio.to_thread(shutil.rmtree, self.scratch, ignore_errors=True)
        return _cause(test.returncode, ended.result()[1].decode(errors="replace"))


def _cause(status: int | None, errors: str) -> str:
    # Indented lines list details, such as the objects to thaw.
    last = next((line for line in reversed(errors.strip().splitlines()) if not line.startswith(" ")), "")
    if status in (1, 2, 3) and last:
        return last[last.index(UNRESTORED) :] if UNRESTORED in last else last.removeprefix("the restore test failed: ")
    return f"its process ended with the status {status}" if status else ""
