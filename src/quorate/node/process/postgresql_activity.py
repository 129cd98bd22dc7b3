"""QUORATE.POSTGRESQL ACTIVITY, on a node that runs PostgreSQL. The replies are the JSON of `activity/facts.py`.

    STATEMENTS, HISTORY     from the memory of this node, so they need neither a primary nor a majority
    SESSIONS                from the primary's node, and from those of the standbys
    TABLES [database]       from the primary's node
    LOG node count          the last lines of the server of a node; 0 names the primary, or without one this node
    LOG node AFTER cursor   the next lines, for which it waits a few seconds
    CANCEL id, END id       cancels a statement or ends its session, on the primary through its port; replies in words

The server is asked only on request, in a thread. One request of each kind runs at a time, and its answer is reused for
a while. So the cost does not grow with the number of consoles.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from quorate.base.common.backend import PostgresqlLoad
from quorate.base.env import Address, parse_address
from quorate.kernel import SECOND
from quorate.kernel.errors import QuorateError, Refused, TimedOut, Unreachable
from quorate.node.process.postgresql_recorder import ActivityRelay, Recorder
from quorate.node.server import Node
from quorate.postgresql.activity import server_log
from quorate.postgresql.activity.facts import Backend, LogPart, Sessions
from quorate.postgresql.activity.queries import SILENCE_S
from quorate.postgresql.activity.sessions import interrupt_on_standby, pid_in, read_sessions
from quorate.postgresql.activity.tables import read_tables
from quorate.postgresql.channel import Interrupt, Interrupted
from quorate.postgresql.record import Record
from quorate.postgresql.session import OWN_ROLE, Login, Session, SqlFailed, password_of

# The recorder, the sessions, the tables and the log.
_THREAD_COUNT: Final = 4
_RELAY_TIMEOUT_S: Final = 20.0
_STANDBY_TIMEOUT_S: Final = 2.0
_INTERRUPT_TIMEOUT_S: Final = 8.0
# An answer is reused for this many times as long as it has taken, within the least and the most time of its kind. An
# overloaded server is slow to answer, but that is when an administrator needs current facts.
_REST_FACTOR: Final = 20
_LAST_HOUR_AGES_S: Final = (1.0, 5.0)
_SESSIONS_AGES_S: Final = (0.5, 5.0)
_TABLES_AGES_S: Final = (5.0, 20.0)
_ANSWER_COUNT_MAX: Final = 8
_LOG_POLL_S: Final = 0.5
_LOG_POLL_COUNT: Final = 20
_USAGE: Final = "ACTIVITY takes STATEMENTS, HISTORY, SESSIONS, TABLES [database], LOG node …, CANCEL id and END id"


class _Answer(NamedTuple):
    data: bytes
    expiry_s: float


class _Answers:
    """Those of one kind of request, by its arguments."""

    def __init__(self, now_s: Callable[[], float], age_s_min: float, age_s_max: float) -> None:
        self._now_s, self._age_s_min, self._age_s_max = now_s, age_s_min, age_s_max
        self._lock = asyncio.Lock()
        self._kept: dict[object, _Answer] = {}

    def forget(self) -> None:
        self._kept = {}

    async def get(self, key: object, read: Callable[[], Awaitable[bytes]]) -> bytes:
        async with self._lock:
            began_s = self._now_s()
            if key not in self._kept or self._kept[key].expiry_s <= began_s:
                data = await read()
                age_s = min(max(self._age_s_min, _REST_FACTOR * (self._now_s() - began_s)), self._age_s_max)
                newest = [item for item in self._kept.items() if item[0] != key][1 - _ANSWER_COUNT_MAX :]
                self._kept = {**dict(newest), key: _Answer(data, self._now_s() + age_s)}
            return self._kept[key].data


class Activity:
    """Answers from its creation until `close`. `home` is the node's folder for PostgreSQL."""

    def __init__(self, node: Node, home: Path, to_supervisor: Callable[[Interrupt], None]) -> None:
        self._node, self._stored, self._home, self._to_supervisor = node, node.postgresql, home, to_supervisor
        self._interrupts: dict[int, asyncio.Future[Interrupted]] = {}
        self._threads = ThreadPoolExecutor(_THREAD_COUNT, "activity")
        self._relay = ActivityRelay(node.env, node.links, self._answer_here)
        self._recorder = Recorder(node, self._relay, self._threads, self._own_login)
        self._last_hour = _Answers(self._recorder.now_s, *_LAST_HOUR_AGES_S)
        self._sessions = _Answers(self._recorder.now_s, *_SESSIONS_AGES_S)
        self._tables = _Answers(self._recorder.now_s, *_TABLES_AGES_S)
        self._stored.activity = self._answer

    def close(self) -> None:
        """End the recording. A thread that reads ends with the server."""
        self._recorder.close()

    def on_interrupted(self, outcome: Interrupted) -> None:
        """Handle the answer of the port."""
        if (waiting := self._interrupts.get(outcome.token)) is not None:
            waiting.set_result(outcome)

    async def _answer(self, args: list[bytes]) -> bytes:
        record, own = self._stored.last_known() or Record(secret=""), self._node.config.node
        match args:
            case [b"STATEMENTS"]:
                return await self._last_hour.get("statements", self._statements)
            case [b"HISTORY"]:
                return await self._last_hour.get("history", self._history)
            case [b"SESSIONS"]:
                return await self._all_sessions(record)
            case [b"TABLES"] | [b"TABLES", _]:
                return await self._ask(_serving_primary(record), args)
            case [b"CANCEL" | b"END", session_id]:
                pid_in(session_id.decode(errors="replace"))
                target = int(session_id.partition(b"@")[2] or _serving_primary(record))
                if target not in record.nodes:
                    raise Refused(f"node {target} runs no PostgreSQL; nothing was done")
                try:
                    return await self._ask(target, args)
                except Unreachable as cause:
                    raise TimedOut(f"{cause}; it may have been done, so look at the sessions again") from cause
            case [b"LOG", node, *rest] if node.isdigit():
                if int(node) not in (0, own, *record.nodes):
                    raise Refused(f"node {int(node)} runs no PostgreSQL; the nodes {sorted(record.nodes)} do")
                return await self._ask(int(node) or (record.primary if record.is_serving else own), [b"LOG", *rest])
        raise Refused(_USAGE)

    async def _history(self) -> bytes:
        wall_s = self._node.env.clock.wall_ns() / SECOND
        return msgspec.json.encode(self._recorder.last_hour.history(self._recorder.now_s(), wall_s))

    async def _statements(self) -> bytes:
        return msgspec.json.encode(self._recorder.last_hour.statements())

    async def _all_sessions(self, record: Record) -> bytes:
        async def of_standby(node: int) -> list[Backend]:
            try:
                reply = await self._ask(node, [b"SESSIONS"], _STANDBY_TIMEOUT_S)
            except QuorateError as cause:
                notes.append(f"The sessions of node {node} are missing: {cause}.")
                return []
            backends = msgspec.json.decode(reply, type=Sessions).sessions
            return [msgspec.structs.replace(backend, id=f"{backend.id}@{node}") for backend in backends]

        notes = list[str]()
        found = msgspec.json.decode(await self._ask(_serving_primary(record), [b"SESSIONS"]), type=Sessions)
        parts = await asyncio.gather(*(of_standby(node) for node in record.members if node != record.primary))
        on_standbys = [backend for part in parts for backend in part]
        return msgspec.json.encode(msgspec.structs.replace(found, on_standbys=on_standbys, notes=sorted(notes)))

    async def _ask(self, node: int, args: list[bytes], timeout_s: float = _RELAY_TIMEOUT_S) -> bytes:
        reply: bytes = await self._relay.ask(node, args, timeout_s)
        return reply

    async def _answer_here(self, args: list[bytes]) -> bytes:
        match args:
            case [b"ITEMS"]:
                return self._recorder.all_items()
            case [b"SESSIONS"]:
                record = self._stored.last_known() or Record(secret="")
                return await self._sessions.get(record.epoch, partial(self._read_sessions, record))
            case [b"TABLES", *names]:
                record, name = self._own_epoch(), b"".join(names).decode(errors="replace")
                return await self._tables.get((record.epoch, name), partial(self._read_tables, record, name))
            case [b"CANCEL" | b"END" as kind, session_id]:
                own_id, _, standby = session_id.decode().partition("@")
                interrupt = self._interrupt_on_standby if standby else self._interrupt
                return await interrupt(own_id, ends_session=kind == b"END")
            case [b"LOG", count] if count.isdigit():
                return msgspec.json.encode(await self._read_log(partial(server_log.last_lines, line_count=int(count))))
            case [b"LOG", b"AFTER", cursor]:
                return msgspec.json.encode(await self._wait_for_log(cursor.decode(errors="replace")))
        raise Refused(_USAGE)

    def _own_epoch(self) -> Record:
        record = self._stored.last_known() or Record(secret="")
        if _serving_primary(record) != self._node.config.node:
            raise Unreachable("the primary has just changed; try again")
        return record

    async def _interrupt(self, session_id: str, *, ends_session: bool) -> bytes:
        token = self._node.env.rng.getrandbits(62)
        waiting = self._interrupts[token] = asyncio.Future[Interrupted]()
        try:
            self._to_supervisor(Interrupt(token, session_id, ends_session))
            await asyncio.wait([waiting], timeout=_INTERRUPT_TIMEOUT_S)
        finally:
            del self._interrupts[token]
        self._sessions.forget()
        if not waiting.done():
            raise Unreachable("the port of the primary does not answer")
        if waiting.result().is_refused:
            raise Refused(waiting.result().text)
        return waiting.result().text.encode()

    async def _interrupt_on_standby(self, session_id: str, *, ends_session: bool) -> bytes:
        def signal() -> str:
            with Session(login, SILENCE_S) as session:
                return interrupt_on_standby(session, session_id, ends_session=ends_session)

        login = self._own_login(self._stored.last_known() or Record(secret=""))
        outcome = msgspec.json.decode(await self._in_thread(signal), type=str)
        self._sessions.forget()
        return outcome.encode()

    async def _in_thread(self, read: Callable[[], object]) -> bytes:
        try:
            return await asyncio.wrap_future(self._threads.submit(lambda: msgspec.json.encode(read())))
        except SqlFailed as cause:
            raise Unreachable(f"the server of node {self._node.config.node} does not answer: {cause}") from cause

    async def _read_sessions(self, record: Record) -> bytes:
        def read() -> object:
            with Session(login, SILENCE_S) as session:
                return read_sessions(session, self._node.config.node, machines)

        login, machines = self._own_login(record), self._stored.report.client_hosts if self._stored.report else {}
        return await self._in_thread(read)

    async def _read_tables(self, record: Record, database: str) -> bytes:
        def read() -> object:
            tls = self._tls() if nodes else None
            addresses = [parse_address(record.nodes[node].server, "the address of a server") for node in nodes]
            standbys = [replace(login, address=address, tls=tls) for address in addresses]
            is_absent = any(node not in (record.primary, *nodes) for node in record.members)
            found = read_tables(login, standbys, database, statements, primary_s, has_absent_standby=is_absent)
            return msgspec.structs.replace(found, standby_xmin_age=load.standby_xmin_age)

        login, report = self._own_login(record), self._stored.report
        load = msgspec.json.decode((report and report.load) or "{}", type=PostgresqlLoad)
        nodes = [node for node in load.replay_lag_bytes if node in record.nodes]
        statements, primary_s = self._recorder.last_hour.statements().statements, self._recorder.primary_s
        return await self._in_thread(read)

    async def _read_log(self, read: Callable[[Path], tuple[list[str], str]]) -> LogPart:
        lines, cursor = await asyncio.wrap_future(self._threads.submit(read, self._home / "postgresql.log"))
        return LogPart(node=self._node.config.node, lines=lines, cursor=cursor)

    async def _wait_for_log(self, cursor: str) -> LogPart:
        """Each request enters the audit trail, so a reader that follows a quiet log should make few."""
        for _ in range(_LOG_POLL_COUNT):
            if (part := await self._read_log(partial(server_log.lines_after, cursor=cursor))).lines:
                break
            cursor = part.cursor
            await asyncio.sleep(_LOG_POLL_S)
        return part

    def _own_login(self, record: Record) -> Login:
        listen = parse_address(self._node.config.postgresql.server, "postgresql.server")
        address = Address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(listen.host, listen.host), listen.port)
        return Login(address, OWN_ROLE, password_of(OWN_ROLE, record.secret))

    def _tls(self) -> ssl.SSLContext | None:
        """As between the supervisors: the certificate may lack a later host, and the server proves the password."""
        config = self._node.config
        if not config.postgresql.certificate:
            return None
        context = ssl.create_default_context(cafile=config.tls.authority)
        context.check_hostname = False
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


def _serving_primary(record: Record) -> int:
    if not record.is_serving:
        raise Unreachable("PostgreSQL has no primary now; `quorate postgresql status` says why")
    return record.primary
