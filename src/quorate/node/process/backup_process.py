"""Runs the backups of a node in a child process, so that neither their work nor a hanging repository delays requests.

The child (`node/backups/keeper.py`) has no login. It asks its node over a socket, and ends when that is closed.
"""

import asyncio
import json
import logging
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.msgpack import decode, encode

from quorate.base.runtime import Resolver
from quorate.base.runtime.encryption import KeyRing
from quorate.kernel import seconds
from quorate.kernel.errors import Stopped, UsageError
from quorate.node.process.archive_slot import ArchiveSlot
from quorate.node.server import BackupDuty, Backups, Node, command_relay
from quorate.node.store import NodeInfo

log = logging.getLogger("quorate.backups")
_PACKAGE = "quorate.node.backups"

# The child gets these as variables, because its first message must stay that of earlier releases.
PROGRAMS_VARIABLE: Final = "QUORATE_POSTGRESQL_PROGRAMS"
AUTHORITY_VARIABLE: Final = "QUORATE_AUTHORITY"
# The known addresses of the members as JSON, in case the name server is down when the child first needs one.
ADDRESSES_VARIABLE: Final = "QUORATE_MEMBER_ADDRESSES"
FORMAT_4_MARK: Final = "999999999-of_format_4_which_needs_version_0_5"
"""A name in the folder `keys` of a repository with PostgreSQL. Older versions take it for a key that they lack. So they
add no backup without PostgreSQL, after which they would prune those with it."""
FORMAT_5_MARK: Final = "999999999-of_format_5_which_needs_version_0_6"
"""The same for 0.5.0, and also a name in the folder `pruned`. Older versions then find no backup that they could prune.
They do not know that a backup needs the WAL of earlier ones."""

_SILENCE_S_MAX: Final = 300
_CHECK_INTERVAL: Final = seconds(5)
_CHECK_COUNT: Final = 4
_PROBE_INTERVAL_S: Final = 2 * 3_600
_PROBE_RETRY_S: Final = 120
# The probe of a bucket is a new process. A busy machine may need this many intervals for it.
_PROBE_INTERVAL_COUNT: Final = 24
_UNENDING: Final = "its check of {} does not end, so that or this machine is too slow"


def send_message(writer: asyncio.StreamWriter, *fields: object) -> None:
    """Send a message to the other process, unless that has ended."""
    if not writer.is_closing():
        writer.writelines([len(data := encode(fields)).to_bytes(4), data])


async def next_message(reader: asyncio.StreamReader) -> list[Any]:
    """Return a message; an empty one if the other process has ended."""
    with suppress(EOFError, ConnectionError):
        return decode(await reader.readexactly(int.from_bytes(await reader.readexactly(4))), type=list[Any])
    return []


async def take_backups(node: Node, duty: BackupDuty) -> None:
    """Take the backups of the cluster whenever that is the duty of this node."""
    if not node.config.audit:
        await _clear(_test_directory(node, node.config.backups))  # after a crash
        with closing(_Standby(node, duty)), closing(ArchiveSlot(node, duty)):
            await duty.run(partial(_run_child, node, duty))


def child_environment(settings: Backups) -> dict[str, str]:
    """Return the variables of a process that uses the repository."""
    return os.environ | settings.environment | {"PYTHONPATH": os.pathsep.join(sys.path)}


class _Readiness:
    """Checks the access of a node to the repository. It asks S3 rarely, because requests cost money."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._probed: tuple[Backups, str] | None = None
        self._due_at = 0.0
        self._result: subprocess.CompletedProcess[str]

    def require(self, settings: Backups, keeper: int, label: str = "") -> None:
        """Raise UsageError or OSError if this node could not continue the work of the keeper."""
        keys, place = KeyRing(settings.key), settings.repository
        if not keeper:
            return
        if "://" not in place:
            if not Path(place, "nodes", label or str(keeper)).exists():
                raise OSError(
                    f"{place} is not shared with node {keeper}, so the backups would be lost with that machine"
                )
            names = [path.name for path in Path(place).glob("keys/*")]
        elif keeper == self._node:
            return
        else:
            names = self._keys_in_bucket(settings, keys.current)
        names = [name for name in names if name not in (FORMAT_4_MARK, FORMAT_5_MARK)]
        used = [(int(match[1]), match[2]) for name in names if (match := re.fullmatch(r"(\d+)-(\w+)", name))]
        if used:
            keys.require(max(used)[1], "the repository")

    def _keys_in_bucket(self, settings: Backups, own_key: str) -> list[str]:
        if self._probed != (settings, own_key) or time.monotonic() >= self._due_at:
            try:
                self._result = subprocess.run(
                    [sys.executable, "-P", "-m", f"{_PACKAGE}.probe", settings.repository, str(self._node)],
                    env=child_environment(settings),
                    stdin=subprocess.DEVNULL,
                    capture_output=True,
                    text=True,
                    timeout=_SILENCE_S_MAX,
                    check=False,
                )
            except subprocess.TimeoutExpired:
                raise OSError(_UNENDING.format(settings.repository)) from None
            self._probed = (settings, own_key)
            self._due_at = time.monotonic() + (_PROBE_RETRY_S if self._result.returncode else _PROBE_INTERVAL_S)
        if self._result.returncode:
            raise OSError(self._result.stderr.strip().rpartition("\n")[2] or "the check of its login was killed")
        return self._result.stdout.split()


class _Standby:
    """Reports that this node could not continue the backups of another one, long before it has to."""

    def __init__(self, node: Node, duty: BackupDuty) -> None:
        self._node, self._duty, self._thread = node, duty, threading.Thread()
        # The last result, and how often in a row it was found. A new keeper needs a moment to write its mark.
        self._problem, self._count = "", 0
        # For how many intervals the present check has run.
        self._interval_count = 0
        self._readiness = _Readiness(node.config.node)
        self._timer = node.env.background.every(node.env.clock, _CHECK_INTERVAL, self._begin, "check the repository")
        node.on_info.append(self._describe)

    def close(self) -> None:
        self._timer.cancel()
        self._node.on_info.remove(self._describe)

    def _begin(self) -> None:
        if not (settings := self._node.config.backups).repository:
            self._note("")
        elif self._thread.is_alive():
            self._interval_count += 1
            if "://" not in settings.repository or self._interval_count > _PROBE_INTERVAL_COUNT:
                self._note(_UNENDING.format(settings.repository))
        else:  # not in a pool, because a hanging file system must not keep the node from stopping
            self._interval_count = 0
            keeper = self._duty.keeper
            last = self._duty.label
            label = last.name if last.node == keeper else ""  # a keeper of 0.3.0 reports none
            self._thread = threading.Thread(target=self._check, args=(settings, keeper, label), daemon=True)
            self._thread.start()

    def _check(self, settings: Backups, keeper: int, label: str) -> None:
        problem = ""
        try:
            self._readiness.require(settings, keeper, label)
        except (UsageError, OSError) as cause:
            problem = str(cause)
        self._note(problem)

    def _note(self, problem: str) -> None:
        self._count, self._problem = 1 + self._count * (problem == self._problem), problem

    def _describe(self, info: NodeInfo) -> None:
        if self._problem and self._count >= _CHECK_COUNT:
            info.backup_problems.append(f"node {info.node} could not take over: {self._problem}")
            info.counters["backup_problems"] = len(info.backup_problems)


def _test_directory(node: Node, settings: Backups) -> Path:
    if settings.test_directory:
        return Path(settings.test_directory, f"backup-test-{node.wal.directory:x}")
    return Path(node.config.data, "backup-test").absolute()


async def _clear(scratch: Path) -> None:
    await asyncio.to_thread(shutil.rmtree, scratch, ignore_errors=True)


async def _run_child(node: Node, duty: BackupDuty, settings: Backups) -> None:
    scratch, (own, other) = _test_directory(node, settings), socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=own)

    def hurry() -> None:
        if (tokens := duty.awaited()) and not writer.transport.get_write_buffer_size():
            send_message(writer, "hurry", tokens)

    variables = {PROGRAMS_VARIABLE: node.config.postgresql.programs, AUTHORITY_VARIABLE: node.config.tls.authority}
    hosts = [address.host for address in node.members.addresses().values()]
    variables[ADDRESSES_VARIABLE] = json.dumps(Resolver().last_addresses(hosts))
    with closing(writer):
        with other:
            child = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", f"{_PACKAGE}.keeper"),
                stdin=other.fileno(),
                env=child_environment(settings) | variables,
                start_new_session=True,
            )
        node.on_look.append(hurry)
        try:
            reserve_bytes = node.config.storage.free_bytes_min
            send_message(writer, node.config.node, settings, str(scratch), reserve_bytes, duty.label.name)
            await _serve(node, duty, settings, reader, writer)
        finally:
            node.on_look.remove(hurry)
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(child.pid, signal.SIGKILL)  # with its restore test
            with suppress(TimeoutError):  # it may hang in a network file system
                await asyncio.wait_for(child.wait(), 2)
            await _clear(scratch)


async def _serve(
    node: Node, duty: BackupDuty, settings: Backups, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Answer the child until it wants to be started again. Raise Stopped if it has failed."""

    async def ask(token: int, *args: Any) -> None:
        send_message(writer, token, *await command_relay.outcome_of(node.backup_relay.ask(*args)))

    while True:
        try:
            async with asyncio.timeout(_SILENCE_S_MAX):
                message = await next_message(reader)
        except TimeoutError:
            raise Stopped(f"the repository has not answered for {_SILENCE_S_MAX} s") from None
        match message:
            case ["ask", token, *args]:
                node.env.background.spawn(ask(token, *args), "answer a backup")
            case ["say", line]:
                log.log(logging.WARNING if "warning: " in line else logging.INFO, "%s", line.removeprefix("warning: "))
            case ["note", work, cause]:
                await duty.note(work, cause)
            case ["label", name]:
                await duty.note_label(settings.repository, name)
            case ["archived", tokens]:
                await duty.confirm(tokens)
            case ["end", ""]:
                return
            case _:
                raise Stopped(message[1] if message else "the backup process has ended unexpectedly")
