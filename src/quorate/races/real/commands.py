"""Makes points of what redis-py sends to a real Redis. A transaction or a script is one point."""

import fcntl
import functools
import hashlib
import io
import math
import select
import sys
import termios
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from quorate.kernel.errors import TimedOut
from quorate.races.orders import Access
from quorate.races.patching import intercept
from quorate.races.points import ALL_KEYS, Point
from quorate.races.real.access import redis_place
from quorate.races.real.keeper import Keeper
from quorate.races.real.kept_keys import Usage
from quorate.races.real.kept_rows import PATIENCE_S
from quorate.races.real.links import Links, is_ready
from quorate.races.statement_texts import command_text
from quorate.sim.running import outside, running_incarnation

_Command: TypeAlias = list[bytes]

_LOCAL: Final = {b"AUTH", b"CLIENT", b"COMMAND", b"ECHO", b"HELLO", b"INFO", b"PING", b"SCRIPT", b"TIME", b"UNWATCH"}
_ENDINGS: Final = {b"EXEC", b"DISCARD", b"UNWATCH"}
# The commands without keys that stay within one database.
_WIDE: Final = (b"DBSIZE", b"KEYS", b"SCAN", b"RANDOMKEY", b"FLUSHDB", b"EVAL", b"FCALL")
# Command → the place of its timeout.
_BLOCKING: Final = {
    b"BLPOP": -1, b"BRPOP": -1, b"BRPOPLPUSH": -1, b"BLMOVE": -1, b"BZPOPMIN": -1, b"BZPOPMAX": -1, b"BLMPOP": 1,
    b"BZMPOP": 1,
}  # fmt: skip
_OTHER_QUEUES: Final = (b"rq:queue:", b"huey.redis.", b"dramatiq")
_TURN_BYTES: Final = 4_096
_POLL_S: Final = 0.1
_ROUND_TRIP_COUNT_MAX: Final = 100


@dataclass
class _Session:
    """The state of a connection in the server."""

    number: bytes
    watched: set[bytes] = field(default_factory=set)
    # What waits for EXEC; None outside MULTI.
    queued: list[tuple[_Command, Usage]] | None = None


class RedisCommands:
    """See the module."""

    def __init__(self, links: Links, keepers: dict[str, Keeper]) -> None:
        self.published: list[_Command] = []
        # Other clients may come between the commands of a pipeline. A crash does not, because they are sent at once.
        self.splits_pipelines = False
        self._links = links
        self._keepers = keepers
        self._sessions: dict[object, _Session] = {}
        self._scripts: dict[bytes, bytes] = {}
        # Key → the process that has given it its life.
        self._owners: dict[bytes, Any] = {}

    def install(self, driver: Any) -> None:
        """Hook into redis-py or its fork."""
        module = driver.connection
        base = getattr(module, "AbstractConnection", module.Connection)
        for kind in (module.Connection, module.SSLConnection, module.UnixDomainSocketConnection):
            intercept(kind, "_connect", self._connect)
        for name in ("read_response", "can_read", "disconnect"):
            intercept(base, name, _really)
        intercept(base, "send_packed_command", functools.partial(self._send, driver))
        intercept(driver.commands.core.Script, "__call__", self._call_script)

    def _keeper_of(self, connection: Any) -> Keeper:
        if type(connection).__module__.startswith("fakeredis"):
            raise self._links.refuse(
                "uses fakeredis, which a proof cannot follow; use a real Redis, and pass redis=URL"
            )
        options = {
            name: getattr(connection, name) for name in ("host", "port", "path", "db") if hasattr(connection, name)
        }
        if (place := redis_place(options)) not in self._keepers:
            raise self._links.refuse(
                f"uses a Redis that the proof may not change; if it is for tests, pass redis={place!r}"
            )
        return self._keepers[place]

    def _connect(self, real: Any, connection: Any) -> Any:
        self._keeper_of(connection)
        self._sessions[connection] = _Session(str(connection.db).encode())
        return _really(real, connection)

    def _call_script(self, real: Any, script: Any, *args: Any, **options: Any) -> Any:
        text = script.script.encode() if isinstance(script.script, str) else script.script
        self._scripts[hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()] = text
        return real(script, *args, **options)

    def _send(self, driver: Any, real: Any, connection: Any, packed: Iterable[bytes], *_: object, **__: object) -> None:
        keeper = self._keeper_of(connection)
        if connection._sock is None:
            connection.connect()
        if connection not in self._sessions:
            raise self._links.refuse("uses a connection to Redis that the test has opened; use a client with a pool")
        commands = _parsed(b"".join(packed))
        try:
            for part in _atomic_parts(commands) if self.splits_pipelines else [commands]:
                self._send_part(real, connection, keeper, part)
        except TimedOut as lost:
            connection.disconnect()
            raise driver.TimeoutError(str(lost)) from None

    def _send_part(self, real: Any, connection: Any, keeper: Keeper, commands: list[_Command]) -> None:
        def send() -> None:
            """Return when the server has begun to answer. Earlier replies of a pipeline are still unread."""
            with outside():
                unread_bytes = _unread_bytes(connection._sock)
                pieces = connection.pack_commands(commands)
                real(connection, pieces, check_health=False)
                is_ready(connection._sock.fileno(), select.POLLIN, PATIENCE_S * 1000)
                for _ in range(_ROUND_TRIP_COUNT_MAX):  # the buffer of the socket may be full
                    if _unread_bytes(connection._sock) > unread_bytes:
                        break
                    keeper.ask("PING")
                # A long transaction takes the server several turns, and it answers each client once in a turn.
                for _ in range(sum(map(len, pieces)) // _TURN_BYTES):
                    keeper.ask("PING")

        session = self._sessions[connection]
        effective = self._effective(session, keeper, commands)
        read = {key for _, usage in effective for key in usage.keys}
        written = {key for _, usage in effective if usage.is_write for key in usage.keys}

        def run() -> None:
            keeper.begin_command(read, written, is_wide=any(usage.is_wide and usage.is_write for _, usage in effective))
            send()
            for verb, *arguments in commands:
                if verb == b"WATCH":
                    session.watched.update(arguments)
                elif verb in _ENDINGS:
                    session.watched.clear()
                elif verb == b"PUBLISH":
                    self.published.append(arguments)
            watched = {key for one in self._sessions.values() for key in one.watched}
            self._owners.update(dict.fromkeys(keeper.end_command(watched), running_incarnation()))

        if any(command[0] in _BLOCKING for command, _ in effective):
            self._poll(keeper, effective, run)
        elif effective:
            self._links.points.visit(_point_of(effective), run)
        elif session.watched:
            run()
        else:
            send()

    def _effective(self, session: _Session, keeper: Keeper, commands: list[_Command]) -> list[tuple[_Command, Usage]]:
        """Return the commands that will use keys when these are sent."""
        found = []
        for command in commands:
            verb = command[0]
            if verb == b"MULTI":
                session.queued = []
            elif verb == b"EXEC":
                found += [
                    *(session.queued or ()),
                    (command, Usage(sorted(session.watched), is_write=False, is_wide=False)),
                ]
                session.queued = None
            elif verb == b"DISCARD":
                session.queued = None
            elif usage := self._usage(session, keeper, command):
                (found if session.queued is None else session.queued).append((command, usage))
        return found

    def _usage(self, session: _Session, keeper: Keeper, command: _Command) -> Usage | None:
        verb = command[0]
        words = [word.upper() for word in command]
        if verb in _LOCAL or command == [b"SELECT", session.number]:
            return None
        if verb == b"PUBLISH":
            return Usage([], is_write=True, is_wide=False)
        if verb == b"WATCH":
            return Usage(command[1:], is_write=False, is_wide=False)
        script = None
        if verb.startswith(b"EVALSHA"):
            if keeper.ask("SCRIPT", "EXISTS", command[1]) == [0]:  # the client loads it, which only one run needs to
                return None
            script = self._scripts.get(command[1])
        elif verb.startswith(b"EVAL"):
            script = command[1]
        usage: Usage = keeper.usage(command, script)
        leaves_database = verb in (b"MOVE", b"MIGRATE") or (verb == b"COPY" and b"DB" in words[3:])
        waits = verb.startswith(b"XREAD") and b"BLOCK" in words
        if leaves_database or waits or not (usage.keys or verb.startswith(_WIDE)):
            raise self._links.refuse(f"sends {verb.decode()} to Redis, which a proof cannot follow or undo")
        if usage.is_write and any(key.startswith(_OTHER_QUEUES) for key in usage.keys):
            raise self._links.refuse("enqueues a job of a library whose workers a proof cannot run; mock that call")
        return usage

    def _poll(self, keeper: Keeper, effective: list[tuple[_Command, Usage]], run: Callable[[], None]) -> None:
        """Send a command that blocks only when it has an item or its time is over, so that other actors can move."""
        if len(effective) > 1:
            raise self._links.refuse("sends a blocking command in a pipeline, which a proof cannot follow")
        [(command, usage)] = effective
        sources = usage.keys[:1] if command[0] in (b"BRPOPLPUSH", b"BLMOVE") else usage.keys
        place = _BLOCKING[command[0]]
        deadline = time.monotonic() + (float(command[place]) or math.inf)
        command[place] = b"0.01"

        def attempt() -> bool:
            if is_due := time.monotonic() >= deadline or bool(keeper.ask("EXISTS", *sources)):
                run()
            return is_due

        while not self._links.points.visit(_point_of(effective), attempt):
            time.sleep(_POLL_S)

    # -- expiry --------

    def age(self, span_s: float) -> None:
        """Make the keys older. Spare those that another running process has set, which may be its locks."""
        spared = {key for key, owner in self._owners.items() if owner is not running_incarnation()}
        for keeper in self._keepers.values() if span_s else ():
            if ended := keeper.age(math.ceil(span_s * 1000), spared):
                point = _point_of([([b"time runs out for"], Usage(ended, is_write=True, is_wide=False))])
                self._links.points.visit(point, functools.partial(keeper.expire, ended))

    def on_end(self, process: object) -> None:
        """Stop sparing the keys of a process."""
        self._owners = {key: owner for key, owner in self._owners.items() if owner is not process}


def _really(real: Any, *args: object, **options: object) -> Any:
    with outside():
        return real(*args, **options)


def _point_of(effective: list[tuple[_Command, Usage]]) -> Point:
    point = Point("call", "", Access({ALL_KEYS}), verb="read")
    texts = []
    for command, usage in effective:
        names = [key.decode(errors="backslashreplace") for key in usage.keys]
        texts.append(" ".join([command[0].decode(), *names]))
        point.subjects.update(names)
        (point.access.writes if usage.is_write else point.access.reads).update(f"key {name}" for name in names)
        if usage.is_wide:
            point.access.writes.add(ALL_KEYS)
        if usage.is_write:
            point.verb = "write"
            point.committed.update(usage.keys)
    point.text = "; ".join(texts)
    point.bound_text = "; ".join(command_text(command) for command, _ in effective)
    return point


def _unread_bytes(sock: Any) -> int:
    return int.from_bytes(fcntl.ioctl(sock, termios.FIONREAD, bytes(4)), sys.byteorder)


def _atomic_parts(commands: list[_Command]) -> list[list[_Command]]:
    parts: list[list[_Command]] = []
    for command in commands:
        if parts and parts[-1][0] == [b"MULTI"] and parts[-1][-1] != [b"EXEC"]:
            parts[-1].append(command)
        else:
            parts.append([command])
    return parts


def _parsed(data: bytes) -> list[_Command]:
    stream = io.BytesIO(data)
    commands = []
    while header := stream.readline():
        verb, *arguments = (stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(int(header[1:])))
        commands.append([verb.upper(), *arguments])
    return commands
