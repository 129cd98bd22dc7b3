"""The child process that archives the log, creates backups and tests restores; see `node/process/backup_process.py`."""

import asyncio
import itertools
import os
import shutil
import signal
import socket
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any, Final

import msgspec

from quorate.base.runtime import real_env
from quorate.base.runtime.encryption import KeyRing
from quorate.kernel import NodeId
from quorate.kernel.errors import QuorateError, Stopped
from quorate.node.backups.archiver import Archiver
from quorate.node.backups.histories import history_location
from quorate.node.backups.objects import Objects, open_objects
from quorate.node.backups.postgresql.folders import admit_server
from quorate.node.backups.postgresql.primary import LocalFiles
from quorate.node.backups.repository import Repository
from quorate.node.process.backup_process import AUTHORITY_VARIABLE, PROGRAMS_VARIABLE, next_message, send_message
from quorate.node.server import Backups, backup_relay

_FAILING_S_MAX: Final = 20
_TEST_RETRY_S: Final = 600
_SPARE_BYTES: Final = 256 << 20


class _Keeper:
    """Also the `Relay` of its archiver."""

    def __init__(self, writer: asyncio.StreamWriter, node: int, settings: Any, scratch: str, reserve: int) -> None:
        self.env = real_env(NodeId(node), Path(scratch))
        self._writer, self._settings, self._scratch = writer, msgspec.convert(settings, Backups), Path(scratch)
        self._free_bytes_min = reserve + _SPARE_BYTES
        self._tokens = itertools.count()
        self._waiting: dict[int, asyncio.Future[list[Any]]] = {}
        self._archived_at = time.monotonic()
        self._archiver: Archiver | None = None
        self._label = ""

    async def listen(self, reader: asyncio.StreamReader) -> None:
        """Pass on the replies of the node until it is gone."""
        while message := await next_message(reader):
            if message[0] == "hurry":  # the node repeats it until it is done
                if self._archiver is not None:
                    self._archiver.hurry(partial(send_message, self._writer, "archived", message[1]))
            elif not (answer := self._waiting.pop(message[0])).done():
                answer.set_result(message[1:])

    async def ask(self, node: int, args: list[bytes], timeout_s: float) -> Any:
        """See `Relay`."""
        answer = self._waiting[token := next(self._tokens)] = asyncio.get_running_loop().create_future()
        send_message(self._writer, "ask", token, node, args, timeout_s)
        return backup_relay.reply_in(*await answer)

    def _say(self, line: str) -> None:
        send_message(self._writer, "say", line)

    def _note(self, work: str, cause: str) -> None:
        send_message(self._writer, "note", work, cause)
        if work == "log" and not cause:
            self._archived_at = time.monotonic()
            if self._label:
                send_message(self._writer, "label", self._label)
        elif work == "log" and time.monotonic() - self._archived_at > _FAILING_S_MAX:
            raise Stopped(cause)  # another node may do better

    async def work(self, label: str) -> None:
        """Work until the key is rotated, the directory is replaced or something fails, and tell the node."""
        settings, cause = self._settings, ""
        try:
            repository = Repository(open_objects(settings.repository, patience_s=_FAILING_S_MAX), KeyRing(settings.key))
            repository.objects.create(f"nodes/{self.env.node}", b"")
            files = LocalFiles(os.environ.get(PROGRAMS_VARIABLE, ""), os.environ.get(AUTHORITY_VARIABLE, ""))
            keep_s = settings.seconds("keep")
            archiver = Archiver(self, repository, self._say, keep_s, on_outcome=self._note, files=files)
            self._archiver, every_s = archiver, settings.seconds("every")
            jobs = [
                archiver.follow(lambda last_s: last_s + every_s, settings.seconds("log_every")),
                self._test_regularly(archiver),
                self._wait_for_rotation(repository.keys),
            ]
            if not repository.is_metered:
                self._take_label(repository.objects, label)
                jobs.append(self._wait_for_other_directory(repository.objects))
            await next(iter(asyncio.as_completed(jobs)))
        except Exception as error:  # noqa: BLE001  (the node shows it)
            cause = str(error) if isinstance(error, QuorateError | OSError) else repr(error)
        send_message(self._writer, "end", cause)

    def _take_label(self, directory: Objects, last: str) -> None:
        """Keep the `DirectoryLabel` of the last keeper if this is its directory, and otherwise create one."""
        self._label = last
        if last not in directory.names("nodes"):
            self._label = f"label-{self.env.rng.getrandbits(64):016x}"
            directory.create(f"nodes/{self._label}", b"")

    async def _wait_for_other_directory(self, directory: Objects) -> None:
        """Return when a mount has come or gone. The archiver must start again, to learn where the log ends there."""
        while self._label in directory.names("nodes"):  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def _wait_for_rotation(self, keys: KeyRing) -> None:
        while KeyRing(self._settings.key).current == keys.current:  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def _test_regularly(self, archiver: Archiver) -> None:
        if not self._settings.test_every:
            self._note("test", "")
            await asyncio.Event().wait()
        every_s = self._settings.seconds("test_every")
        while True:
            await archiver.is_following.wait()
            tested_us, postgresql_id = 0, archiver.postgresql_id
            with suppress(OSError):  # the test reports it
                tested_us = archiver.ownership.repository.tested_us(time.time_ns() // 1_000, postgresql_id)
            if (left_s := tested_us / 1e6 + every_s - time.time()) > 0:
                self._note("test", "")
                await _rest(archiver, postgresql_id, left_s)
            with archiver.testing():
                try:
                    cause = await self._test(history_location(self._settings.repository, archiver.ownership.number))
                except OSError as error:
                    cause = str(error)
            self._note("test", cause)
            if cause:
                await _rest(archiver, postgresql_id, min(every_s, _TEST_RETRY_S))
            else:
                self._say("the restore test passed")

    async def _test(self, location: str) -> str:
        """Return why a restore test fails. It has its own process, because the log must be archived meanwhile."""
        self._scratch.mkdir(0o700, parents=True, exist_ok=True)
        admit_server(self._scratch)
        test = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "quorate", "backup", "test", location),
            env=os.environ | {"TMPDIR": str(self._scratch), "QUORATE_BACKUP_KEY": self._settings.key},
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=PIPE,
        )
        ended = asyncio.create_task(test.communicate())
        try:
            while not ended.done():
                if shutil.disk_usage(self._scratch).free < self._free_bytes_min:
                    return f"{self._scratch.parent} has no room for a copy of the data; set backups.test_directory"
                await asyncio.wait([ended], timeout=0.2)
        finally:
            if test.returncode is None:
                test.kill()
            await ended
            shutil.rmtree(self._scratch, ignore_errors=True)
        # Indented lines list details, such as the objects to thaw.
        lines = ended.result()[1].decode(errors="replace").strip().splitlines()
        last = next((line for line in reversed(lines) if not line.startswith(" ")), "")
        if test.returncode in (1, 2, 3) and last:
            return last.removeprefix("the restore test failed: ")
        return f"its process ended with the status {test.returncode}" if test.returncode else ""


async def _rest(archiver: Archiver, postgresql_id: int, span_s: float) -> None:
    """Sleep, but only until the backups have another PostgreSQL, about which the last test says nothing."""
    with suppress(TimeoutError):
        async with asyncio.timeout(span_s):
            while archiver.postgresql_id == postgresql_id:  # noqa: ASYNC110
                await asyncio.sleep(1)


async def _main() -> None:
    reader, writer = await asyncio.open_connection(sock=socket.socket(fileno=0))
    if first := await next_message(reader):
        *arguments, label = first
        keeper = _Keeper(writer, *arguments)
        working = asyncio.create_task(keeper.work(label))
        await keeper.listen(reader)
        working.cancel()
        os.killpg(os.getpid(), signal.SIGKILL)  # the node was killed, and this group has the restore test too


if __name__ == "__main__":
    # systemd signals all processes of a node at once, and the node still needs this one for the end of the log.
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    asyncio.run(_main())
