"""Accepts the connections of the PostgreSQL port, and passes them to child processes (`sql/port`).

The node reads no byte of a connection and runs no SQL. It decides what concerns all children: who may log in, how many
sessions there are, and which one a cancel request means. A child is started when all others have a connection, so an
unused port costs nothing. It ends when its socket to the node is closed.
"""

import asyncio
import itertools
import os
import secrets
import socket
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from quorate.base.common.port_channel import CONNECTION_NAME, NUMBER_BYTES, PortSettings
from quorate.base.env import Address, parse_address
from quorate.base.system.operating_system import LOSES_SOCKETS_IN_TRANSIT
from quorate.kernel.errors import QuorateError
from quorate.node.doors.access import Login
from quorate.node.process.backup_process import next_message, send_message
from quorate.node.server import Server
from quorate.node.store import NodeInfo, User, access

_SILENCE_S_MAX: Final = 60
_EXIT_S_MAX: Final = 3
_DATABASE_PREFIX: Final = b"quorate:sql:"
_BACKLOG_COUNT: Final = 1_024
_RESERVED_SESSION_COUNT: Final = 3
"""Administrators get this many beyond the limit. PostgreSQL's `superuser_reserved_connections` has the same default."""


class PortProcessError(Exception):
    """A process of the port has ended or hangs. Its sessions are lost."""


@dataclass
class _Admitted:
    login: Login
    # The user as the session last saw it. A change of its rules replaces the object.
    user: object
    database: str
    cancel_key: bytes


@dataclass(eq=False)
class _PortChild:
    process: asyncio.subprocess.Process
    writer: asyncio.StreamWriter
    # Carries only the accepted sockets.
    handover: socket.socket
    # By their numbers; None before the login.
    connections: dict[int, _Admitted | None] = field(default_factory=dict)


async def maybe_open_port(server: Server) -> "PostgresqlPort | None":
    """Open the port if the node has one. If its address cannot be bound, stop the server and raise OSError."""
    if not (text := server.node.config.listen.postgresql):
        return None
    address = parse_address(text, "listen.postgresql")
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    try:
        listener = socket.create_server((address.host, address.port), family=family, backlog=_BACKLOG_COUNT)
    except OSError:
        await server.stop()
        raise
    listener.settimeout(0)
    return PostgresqlPort(server, listener)


def _settings_of(server: Server) -> PortSettings:
    config = server.node.config
    own = server.redis_address
    assert own is not None, "the configuration was checked"
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(own.host, own.host)
    if config.tls.redis and host != own.host:  # the certificate need not be valid for loopback
        host = config.peer_addresses[config.node_id].host
    addresses = dict.fromkeys([str(Address(host, own.port)), *config.redis.values()])
    return PortSettings(
        url="quorate://" + ",".join(addresses),
        tls_files=config.tls.files,
        needs_tls=config.tls.redis,
        needs_certificate=config.tls.redis and "redis" not in config.tls.optional_on,
        memory_bytes_max=config.limits.postgresql_memory_bytes_max,
        free_bytes_min=config.storage.free_bytes_min,
        connection_name=server.users.port_connection_name,
    )


class PostgresqlPort:
    """Serves a listening socket from its creation until `close`."""

    def __init__(self, server: Server, listener: socket.socket) -> None:
        self.address = Address(*listener.getsockname()[:2])
        self._server = server
        self._node = server.node
        self._listener = listener
        self._children: list[_PortChild] = []
        self._numbers = itertools.count(1)
        server.users.port_connection_name = f"{CONNECTION_NAME}:{secrets.token_hex(16)}"
        self._settings = _settings_of(server)
        self._is_closed = False
        self._node.on_look.append(self._follow_changes)
        self._node.on_info.insert(0, self._describe)  # before the alerts, which read its counters
        self._accepting = self._node.env.background.keep(self._accept, "accept PostgreSQL clients")

    async def close(self) -> None:
        """End all sessions, and wait for the children."""
        self._is_closed = True
        self._accepting.cancel()
        await asyncio.wait([self._accepting])
        self._listener.close()
        await asyncio.gather(*map(_end, self._children))

    def _sessions(self) -> list[tuple[_PortChild, int, _Admitted]]:
        return [(child, number, one) for child in self._children for number, one in child.connections.items() if one]

    def _describe(self, info: NodeInfo) -> None:
        info.postgresql_address = str(self.address)
        info.counters["postgresql_sessions"] = len(self._sessions())
        info.counters["postgresql_processes"] = len(self._children)

    def _follow_changes(self) -> None:
        if (settings := _settings_of(self._server)) != self._settings:
            self._settings = settings
            for child in self._children:
                send_message(child.writer, "settings", settings)
        for child, number, session in self._sessions():
            user = self._server.users.current(session.login)
            if user is session.user:
                continue
            session.user = user
            if user is None:
                send_message(child.writer, "end", number, "its user was turned off or has lost this password")
            else:
                send_message(child.writer, "check rights", number)

    # -- processes --------

    async def _accept(self) -> None:
        while True:
            accepted, _ = await asyncio.get_running_loop().sock_accept(self._listener)
            with accepted:
                is_any_free = any(not child.connections for child in self._children)
                if not is_any_free and len(self._children) < self._node.config.limits.postgresql_process_count_max:
                    await self._start_child()
                await self._hand_over(accepted)
            await asyncio.sleep(0)  # in a flood, `sock_accept` never waits

    async def _hand_over(self, accepted: socket.socket) -> None:
        number = next(self._numbers)
        for child in sorted(self._children, key=lambda child: len(child.connections)):
            with suppress(OSError):  # it has just ended, or hundreds of connections wait for it
                socket.send_fds(child.handover, [number.to_bytes(NUMBER_BYTES)], [accepted.fileno()])
                child.connections[number] = None
                if LOSES_SOCKETS_IN_TRANSIT:
                    await _wait_for_receipt(child)
                return

    async def _start_child(self) -> None:
        messages, their_messages = socket.socketpair()
        handover, their_handover = socket.socketpair()
        handover.settimeout(0)
        with their_messages, their_handover:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", "quorate.sql.port", str(their_handover.fileno())),
                stdin=their_messages.fileno(),
                pass_fds=[their_handover.fileno()],
                # By default SQLite takes another directory than Python, and the child watches only one.
                env=os.environ
                | {"SQLITE_TMPDIR": os.environ.get("TMPDIR", "/tmp"), "PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,
            )
        reader, writer = await asyncio.open_connection(sock=messages)
        send_message(writer, "settings", self._settings)
        child = _PortChild(process, writer, handover)
        self._children.append(child)
        self._node.env.background.spawn(self._supervise(child, reader), "run a process of the PostgreSQL port")

    async def _supervise(self, child: _PortChild, reader: asyncio.StreamReader) -> None:
        try:
            with suppress(TimeoutError):
                while True:
                    async with asyncio.timeout(_SILENCE_S_MAX):
                        message = await next_message(reader)
                    if not message:
                        break
                    self._on_message(child, message)
        finally:
            self._children.remove(child)
            await _end(child)
        if not self._is_closed:
            raise PortProcessError(f"process {child.process.pid} has ended with status {child.process.returncode}")

    # -- what children ask --------

    def _on_message(self, child: _PortChild, message: list[Any]) -> None:
        match message:
            case ["closed", number]:
                del child.connections[number]
            case ["ask", number, *question]:
                self._node.env.background.spawn(self._reply(child, number, question), "answer the PostgreSQL port")

    async def _reply(self, child: _PortChild, number: int, question: list[Any]) -> None:
        answer: object = None
        match question:
            case ["needs password", name]:
                user = self._server.users.all.get(name)
                answer = user is None or access.NO_PASSWORD not in user.hashes
            case ["has a database", name]:
                user = self._server.users.all.get(name)
                answer = user is not None and any(_DATABASE_PREFIX in grant.glob.prefix for grant in user.keys.values())
            case ["log in", *details]:
                answer = await self._log_in(child, number, *details)
            case ["cancel", key]:
                for owner, other, session in self._sessions():
                    if secrets.compare_digest(session.cancel_key, key):
                        send_message(owner.writer, "cancel", other)
            case ["count sessions", database]:
                answer = sum(session.database == database for _, _, session in self._sessions())
            case ["end sessions", database]:
                for owner, other, session in self._sessions():
                    if session.database == database:
                        send_message(owner.writer, "end", other, "its database was dropped")
        send_message(child.writer, "answer", number, answer)

    async def _log_in(
        self, child: _PortChild, number: int, name: str, password: str, host: str, database: str, cancel_key: bytes
    ) -> tuple[str, str] | None:
        """Admit a session, or return the code and the text of the refusal."""
        users = self._server.users
        try:
            login = await users.log_in(name, password.encode(), host)
        except QuorateError as cause:
            return "57P03", str(cause)
        if login is None or (user := users.current(login)) is None:
            return "28P01", f'password authentication failed for user "{name}"'
        if reason := self._why_no_room(user):
            return "53300", reason
        child.connections[number] = _Admitted(login, user, database, cancel_key)
        return None

    def _why_no_room(self, user: User) -> str | None:
        names = [session.login.name for _, _, session in self._sessions()]
        if 0 < (user_count_max := user.limits["maxconnections"]) <= names.count(user.name):
            return f'too many connections for role "{user.name}": its maxconnections is {user_count_max}'
        count_max = self._node.config.limits.postgresql_session_count_max
        reserved_count = _RESERVED_SESSION_COUNT if user.may_run("quorate.sqlkill") else 0
        if len(names) >= count_max + reserved_count:
            return f"sorry, too many clients already: limits.postgresql_session_count_max is {count_max}"
        return None


async def _wait_for_receipt(child: _PortChild) -> None:
    """Wait until a child has the socket that it was sent. A child that stays silent for longer is replaced."""
    # On a copy, because `_end` may close the original meanwhile.
    with suppress(OSError), child.handover.dup() as handover:
        async with asyncio.timeout(_SILENCE_S_MAX):
            await asyncio.get_running_loop().sock_recv(handover, 1)


async def _end(child: _PortChild) -> None:
    child.handover.close()
    child.writer.close()
    try:
        async with asyncio.timeout(_EXIT_S_MAX):
            await child.process.wait()
    except TimeoutError:
        with suppress(ProcessLookupError):
            child.process.kill()
        await child.process.wait()
