"""Runs the supervisor of a real PostgreSQL (`postgresql/supervisor`) as a child, and gives it the election's record.

The child has no login. It ends, with its server and its port, when its socket to the node is closed.
"""

import asyncio
import logging
import os
import socket
import ssl
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from quorate.base.env import parse_address
from quorate.base.runtime import extend_timeout
from quorate.base.system.operating_system import core_count, is_port_taken
from quorate.kernel.errors import ConfigError, QuorateError, UsageError
from quorate.node.process.member_addresses import MemberAddresses
from quorate.node.process.postgresql_activity import Activity
from quorate.node.process.postgresql_wal import WalRelay
from quorate.node.process.privacy import owns
from quorate.node.server import Config, Node
from quorate.node.storage import memory_bytes
from quorate.postgresql import channel
from quorate.postgresql.versions import require_runnable

log = logging.getLogger("quorate.postgresql")

# The ports of earlier releases do not answer roll calls.
_ROLL_CALL_FORMAT: Final = 7
_POLL_S: Final = 0.02
_RETRY_S: Final = 0.2
# After this silence the status names the supervisor, and after the longer one it is replaced.
_SILENCE_S_UNNAMED: Final = 10
_SILENCE_S_MAX: Final = 60
_STOP_S_MAX: Final = 16
# For the next wait, and for the rest of the node's stop.
_EXTENSION_S: Final = 60
_PUT_COUNT_MAX: Final = 8


class SupervisorEnded(Exception):
    """The supervisor has ended or hangs. It is started again."""


def _home_of(config: Config) -> Path:
    return Path(config.data, "postgresql").absolute()


def check_machine(config: Config, *, running: Config | None = None) -> None:
    """Raise ConfigError if a node could not run its PostgreSQL. `running` is the configuration that it has now."""
    table = config.postgresql
    if not table.listen:
        return
    for key in ("listen", "server", "read_listen") if table.read_listen else ("listen", "server"):
        text = getattr(table, key)
        is_own = running is not None and text in running.postgresql.addresses
        # The server of a killed node may still be ending. The supervisor waits for it, or reports the other program.
        may_be_own = key == "server" and _home_of(config).exists()
        if not (is_own or may_be_own) and is_port_taken(*parse_address(text, f"postgresql.{key}")):
            raise ConfigError(f"postgresql.{key}: {text} is in use; stop the other program, or choose another port")
    if table.certificate:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(table.certificate, table.key, password="")
        except OSError as cause:
            raise ConfigError(f"postgresql: cannot use {table.certificate} and {table.key}: {cause}") from cause
    # Later a node starts anyway and reports the problem, because it may have commits that the others need.
    if not _home_of(config).exists():
        data = Path(config.data).resolve()
        try:
            require_runnable(table.programs, data.parent if owns(data) else data)  # the node opens its own one
        except UsageError as cause:
            raise ConfigError(str(cause)) from cause


def _setup_of(config: Config) -> channel.Setup:
    table = config.postgresql
    return channel.Setup(
        node=config.node,
        home=str(_home_of(config)),
        listen=table.listen,
        server=table.server,
        read_listen=table.read_listen,
        read_transaction_s_max=table.read_transaction_ms_max / 1_000,
        host=config.peers[config.node].rpartition(":")[0],
        programs=table.programs,
        app_password=table.app_password,
        certificate=table.certificate,
        key=table.key,
        authority=str(Path(config.tls.authority).absolute()) if table.certificate else "",
        session_count_max=table.session_count_max,
        suspect_after_s=table.suspect_after_ms / 1_000,
        drain_s=table.drain_ms / 1_000,
        free_bytes_min=config.storage.free_bytes_min,
        settings=table.setting_texts,
        memory_bytes=memory_bytes() // _count_on_machine(config),
        relay_count=table.relay_count_for(core_count() // _count_on_machine(config)),
    )


def _count_on_machine(config: Config) -> int:
    """Return the number of nodes that share this machine, as those of `quorate up` do."""
    hosts = [address.rpartition(":")[0] for address in config.peers.values()]
    return hosts.count(config.peers[config.node].rpartition(":")[0])


class SupervisorProcess:
    """Keeps the supervisor running from its creation until `close`."""

    def __init__(self, node: Node, addresses: MemberAddresses) -> None:
        self._node, self._stored, self._addresses = node, node.postgresql, addresses
        self._wal = WalRelay(node, _home_of(node.config))
        self._activity = Activity(node, _home_of(node.config), self._send)
        self._writer: asyncio.StreamWriter | None = None
        self._puts: set[asyncio.Task[None]] = set()
        self._is_closing = False
        self._work_count = 0
        self._running = node.env.background.keep(self._run, "supervise PostgreSQL")

    async def close(self) -> None:
        """Stop PostgreSQL in order, or at once if that makes no progress."""
        self._is_closing = True
        self._activity.close()
        if self._writer is not None:
            self._send(channel.Stop())
            former_count = None
            while not self._running.done() and former_count != self._work_count:
                former_count = self._work_count
                extend_timeout(_EXTENSION_S)
                await asyncio.wait([self._running], timeout=_STOP_S_MAX)
        self._running.cancel()
        await asyncio.wait([self._running])

    def _send(self, message: channel.Message) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(channel.framed(message))

    async def _run(self) -> None:
        while not self._is_closing:  # it ends without an error after `quorate postgresql adopt`
            if status := await self._run_child():
                raise SupervisorEnded(f"it has ended with status {status}")

    async def _run_child(self) -> int:
        own, other = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=own)
        with closing(writer):
            with other:
                child = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-P", "-m", "quorate.postgresql.supervisor"),
                    stdin=other.fileno(),
                    env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
                    start_new_session=True,
                )
            self._writer = writer
            self._send(_setup_of(self._node.config))
            showing = self._node.env.background.keep(self._show_record, "follow the record of PostgreSQL")
            try:
                with suppress(TimeoutError):
                    await self._serve(reader)
                    async with asyncio.timeout(_STOP_S_MAX):
                        await child.wait()
            finally:
                showing.cancel()
                self._writer = self._stored.report = None
                with suppress(ProcessLookupError):
                    child.kill()
            return await child.wait()

    async def _show_record(self) -> None:
        """Send each new version. The first one is current, because a supervisor does not remember its votes."""
        while True:
            try:
                data, version = await self._stored.read()
                break
            except QuorateError:
                await asyncio.sleep(_RETRY_S)
        node, last = self._node, None
        while True:
            # The applied state goes back while a node that has lost its data rejoins.
            data, version = max((data, version), self._stored.applied(), key=lambda pair: pair[1])
            voters = node.members.first.configuration.voters
            unreached = tuple(voter for voter in voters if voter != node.config.node and not node.links.is_up(voter))
            removed, abandoning_epoch = self._stored.removed(), self._stored.drains.abandoning_epoch
            holds_roll_calls = node.formats.current >= _ROLL_CALL_FORMAT and not node.config.lease_reads
            slow = tuple(other for other, condition in node.links.conditions.items() if condition.is_slow)
            addresses = self._addresses.known
            view = channel.View(
                data, version, voters, removed, unreached, abandoning_epoch, addresses, holds_roll_calls, slow
            )
            if view != last:
                self._send(last := view)
            await asyncio.sleep(_POLL_S)

    async def _serve(self, reader: asyncio.StreamReader) -> None:
        background = self._node.env.background
        while True:
            naming = asyncio.get_running_loop().call_later(_SILENCE_S_UNNAMED, self._withdraw_report)
            try:
                async with asyncio.timeout(_SILENCE_S_MAX):
                    (size_bytes,) = channel.HEADER.unpack(await reader.readexactly(channel.HEADER.size))
                    message = channel.decode_message(await reader.readexactly(size_bytes))
            except EOFError, ConnectionError:
                return
            finally:
                naming.cancel()
            match message:
                case channel.Put() if len(self._puts) < _PUT_COUNT_MAX:
                    self._puts.add(task := background.spawn(self._put(message), "change the record of PostgreSQL"))
                    task.add_done_callback(self._puts.discard)
                case channel.ReadWal():
                    background.spawn(self._read_wal(message), "fetch the WAL of another node")
                case channel.ArchiveNow():
                    self._stored.archive_now()
                case channel.Drained():
                    self._stored.drains.add(message)
                case channel.Interrupted():
                    self._activity.on_interrupted(message)
                case channel.LogLine(level, text):
                    log.log(level, "%s", text)
                case channel.Report():
                    self._stored.report, self._work_count = message, message.work_count

    def _withdraw_report(self) -> None:
        self._stored.report = channel.Report(activity="", problems=["its supervisor does not answer"])

    async def _put(self, message: channel.Put) -> None:
        with suppress(QuorateError):  # the supervisor sees that the record has not changed, and decides again
            await self._stored.put(message.record, message.version)

    async def _read_wal(self, message: channel.ReadWal) -> None:
        self._send(channel.WalBytes(message.token, await self._wal.read(message.node, message.name, message.offset)))
