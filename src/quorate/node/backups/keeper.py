"""The child process that archives the log, creates backups and tests restores; see `node/process/backup_process.py`."""

import asyncio
import itertools
import os
import signal
import socket
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.base.runtime import real_env
from quorate.base.runtime.encryption import KeyRing
from quorate.kernel import NodeId
from quorate.kernel.errors import QuorateError, Stopped
from quorate.node.backups.archiver import Archiver
from quorate.node.backups.objects import Objects, open_objects
from quorate.node.backups.postgresql.primary import LocalFiles
from quorate.node.backups.regular_tests import RegularTests
from quorate.node.backups.repository import Repository
from quorate.node.process.backup_process import (
    ADDRESSES_VARIABLE,
    AUTHORITY_VARIABLE,
    PROGRAMS_VARIABLE,
    next_message,
    send_message,
)
from quorate.node.server import Backups, command_relay
from quorate.postgresql.addresses import assume_addresses

_FAILING_S_MAX: Final = 20
_TELL_S_MAX: Final = 10.0


class _Keeper:
    """Also the `Relay` of its archiver."""

    def __init__(self, writer: asyncio.StreamWriter, node: int, settings: Any, scratch: str, reserve: int) -> None:
        self.env = real_env(NodeId(node), Path(scratch))
        self._writer, self._settings, self._scratch = writer, msgspec.convert(settings, Backups), Path(scratch)
        self._free_bytes_min = reserve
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
        return command_relay.reply_in(*await answer)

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
            assume_addresses(msgspec.json.decode(os.environ.get(ADDRESSES_VARIABLE, "{}")))
            files = LocalFiles(os.environ.get(PROGRAMS_VARIABLE, ""), os.environ.get(AUTHORITY_VARIABLE, ""))
            keep_s = settings.seconds("keep")
            archiver = Archiver(self, repository, self._say, keep_s, on_outcome=self._note, files=files)
            self._archiver, every_s = archiver, settings.seconds("every")
            tests = RegularTests(
                archiver, settings, self._scratch, self._free_bytes_min, self._note, self._tell_duration, self._say
            )
            jobs = [
                archiver.follow(lambda last_s: last_s + every_s, settings.seconds("log_every")),
                tests.run(),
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
        while self._label in await asyncio.to_thread(directory.names, "nodes"):  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def _wait_for_rotation(self, keys: KeyRing) -> None:
        while KeyRing(self._settings.key).current == keys.current:  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def _tell_duration(self, duration_s: int) -> None:
        with suppress(QuorateError):  # only the status needs it
            await self.ask(self.env.node, [b"TOOK", b"%d" % duration_s], _TELL_S_MAX)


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
