"""Passes the messages of simulated connections to the real server, so that the order of events depends on the seed.

At most one process of the server runs at any moment, and only inside a step of the simulation. A step sends one message
and blocks until its answer is complete, or until the server reports that the process waits for a lock. Such a process
is stopped with SIGSTOP: otherwise all waiters of a lock would race in real time when it is released. Its session waits
in simulated time, and continues the process after the lock has been granted.
"""

import asyncio
import contextlib
import re
import signal
import zlib
from typing import TYPE_CHECKING, Final

from quorate.sim.failures import SimulationError, Unsimulated
from quorate.sim.futures import settle
from quorate.sim.postgres.backend import ANSWER_TIMEOUT_S, END, error_message, fields_of, message, values_of
from quorate.sim.postgres.installation import Installation
from quorate.sim.postgres.substitutes import SLEEP_CODE, TIMEOUTS, rewritten, seconds_of
from quorate.sim.running import refusal

if TYPE_CHECKING:
    from quorate.sim.host import Incarnation

# Simulated time before an answer leaves, and before a waiter continues. A crash within it loses the reply to a commit.
WORK_NS_MAX: Final = 500_000
DEADLOCK_TIMEOUT_S: Final = 1.0
# Real time without an answer after which the server is asked whether the process waits; it doubles up to the limit.
_POLL_S_MIN: Final = 0.001
_POLL_S_MAX: Final = 0.05

# Message of the extended protocol → the messages that end its answer. Every other answer ends with ReadyForQuery.
_ENDS: Final = {b"P": b"1E", b"B": b"2E", b"C": b"3E", b"D": b"TnE", b"E": b"CIsE"}
_CANCELED: Final = "57014"
# The code and the text of the errors with which the simulator ends a wait.
_DEADLOCK: Final = ("40P01", "deadlock detected")
_LOCK_TIMEOUT: Final = ("55P03", "canceling statement due to lock timeout")
_STATEMENT_TIMEOUT: Final = (_CANCELED, "canceling statement due to statement timeout")
_USER_REQUEST: Final = (_CANCELED, "canceling statement due to user request")
# Statements after which an idle session may get a message.
_REACHES_OTHERS: Final = re.compile(rb"\blisten\b|terminate_backend", re.IGNORECASE)
# Drivers read the ids of types. Those that a run creates differ, without an effect on the program.
_READS_CATALOG: Final = re.compile(rb"\bpg_(catalog\.pg_)?(type|class|attribute|namespace)\b")
# Through a named statement, because a simple query would drop the client's unnamed one. SHOW takes no snapshot.
_SHOW_TIMEOUTS: Final = b"".join(
    message(b"P", b"quorate\0SHOW %b%b\0\0\0" % (prefix, name.encode()))
    + message(b"B", b"quorate\0quorate\0" + bytes(6))
    + message(b"E", b"quorate\0" + bytes(4))
    + message(b"C", b"Pquorate\0")
    + message(b"C", b"Squorate\0")
    for prefix in (b"quorate.", b"")
    for name in TIMEOUTS
) + message(b"S")


class Sessions:
    """The sessions of one process of a PostgreSQL host."""

    def __init__(self, incarnation: "Incarnation", installation: Installation) -> None:
        self.incarnation = incarnation
        self.installation = installation
        self.dice = incarnation.host.world.choices.stream("postgres", incarnation.host.name)
        # By the id that the client knows.
        self.open: dict[int, Session] = {}
        self.may_reach_others = False

    def blockers(self) -> dict[int, list[int]]:
        """Return the real processes for which each stopped one waits, unless its wait has just ended."""
        pids = [session.backend.pid for session in self.open.values() if session.is_waiting_for_lock]
        return self.installation.blockers(pids) if pids else {}

    def wake_others(self) -> None:
        """Wake the sessions that have got their locks, and pass on what idle ones have received."""
        if self.may_reach_others:
            for session in self.open.values():
                session.poll_idle()
        blocked = self.blockers()
        for session in self.open.values():
            if session.is_waiting_for_lock and session.backend.pid not in blocked:
                session.wake(None)

    def is_deadlocked(self, pid: int) -> bool:
        """Return whether a process waits for itself through others."""
        blockers = self.blockers()
        reached = list(blockers.get(pid, ()))
        for one in reached:
            reached += [other for other in blockers.get(one, ()) if other not in reached]
        return pid in reached

    def cancel(self, key: int) -> None:
        """Cancel the statement of a session, if it waits."""
        if key in self.open:
            self.open[key].wake(_USER_REQUEST)

    def close(self) -> None:
        """End all real processes. Those that wait stay stopped until it is their turn, so none of them commits."""
        while self.open:
            self.open.popitem()[1].backend.close()


class Session:
    """One simulated connection and its real one."""

    def __init__(
        self,
        sessions: Sessions,
        key: int,
        parameters: dict[bytes, bytes],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        self._sessions, self._key, self._reader, self._writer = sessions, key, reader, writer
        self._loop, self._world = sessions.incarnation.loop, sessions.incarnation.host.world
        self.backend = sessions.installation.connect(parameters)
        sessions.open[key] = self
        self._is_stopped = False
        self._woken: asyncio.Future[tuple[str, str] | None] | None = None
        # From an interrupt until its error has arrived: the error that the client gets instead.
        self._reason: tuple[str, str] | None = None
        self._sleep_s = 0.0
        # The server's last ReadyForQuery: I, T or E, for no transaction, an open one and a failed one.
        self._status = b"I"
        # Whether no message has followed it.
        self._is_idle = False
        # After an error in the extended protocol, all messages before the client's next Sync are ignored.
        self._is_skipping = False
        self._may_have_timeouts = False
        self._timeouts_s = [0.0] * len(TIMEOUTS)
        self._transaction_ns = self._statement_ns = self._loop.wall_ns()
        self._message_count = 0
        self._output = bytearray()
        self._statements: dict[bytes, bytes] = {}
        # The latest statement, and the checksum of its answer so far.
        self._sql, self._checksum = b"", 0

    @property
    def is_waiting_for_lock(self) -> bool:
        """Whether its process is stopped and nothing has woken the session yet."""
        return self._is_stopped and self._woken is not None and not self._woken.done()

    async def serve(self) -> None:
        """Serve the connection until one side ends it."""
        # No `finally`: that would run when a dead process is freed, and the server belongs to another world by then.
        try:
            with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                await self._answer(b"Z")
                self._read_timeouts()
                await self._flush()
                while not self.backend.has_ended and (request := await self._next_request())[0] != b"X":
                    await self._handle(*request)
            del self._sessions.open[self._key]
            self.backend.close()
            self._sessions.wake_others()
        except SimulationError as error:
            refusal(error)

    async def _next_request(self) -> tuple[bytes, bytes]:
        limit_s = self._timeouts_s[2] if self._is_idle and self._status != b"I" else 0
        try:
            async with asyncio.timeout(limit_s or None) as timer:
                head = await self._reader.readexactly(5)
        except TimeoutError:
            if timer.expired():
                text = "terminating connection due to idle-in-transaction timeout"
                self._writer.write(error_message("FATAL", "25P03", text))
            raise
        return head[:1], await self._reader.readexactly(max(0, int.from_bytes(head[1:]) - 4))

    async def _handle(self, kind: bytes, body: bytes) -> None:
        if kind == b"H":
            await self._flush()
        # The server also ignores the rest of a COPY that has failed.
        if kind in b"Hdcf" or (self._is_skipping and kind != b"S"):
            return
        if self._is_idle or kind in b"QPB":
            self._statement_ns = self._loop.wall_ns()
        if self._is_idle and self._status == b"I":
            self._transaction_ns = self._statement_ns
        self._is_idle = self._is_skipping = False
        self._message_count += 1
        self.backend.send(message(kind, self._adapted(kind, body)) + (message(b"H") if kind in _ENDS else b""))
        last = await self._answer(_ENDS.get(kind, b"Z"))
        self._is_skipping = last == b"E"
        observer = self._world.links.observer
        if kind in b"QE" and observer is not None and not _READS_CATALOG.search(self._sql):
            observer.answers.append((" ".join(self._sql.decode(errors="replace").split()), self._checksum))
        if last == b"Z" and self._may_have_timeouts and self._status != b"E":
            self._read_timeouts()
        if last in b"ZE":
            await self._flush()

    def _adapted(self, kind: bytes, body: bytes) -> bytes:
        """Note the statement of a message; return its body for the real server."""
        self._checksum = 0
        if kind == b"B" and body.count(b"\0") > 1:
            self._sql = self._statements.get(body.split(b"\0", 2)[1], b"")
        if kind not in b"QP":
            return body
        name, separator, rest = body.partition(b"\0") if kind == b"P" else (b"", b"", body)
        self._sql, end, rest = rest.partition(b"\0")
        if kind == b"P":
            self._statements[name] = self._sql
        self._may_have_timeouts |= b"_timeout" in self._sql.lower() or b"set_config" in self._sql
        self._sessions.may_reach_others |= _REACHES_OTHERS.search(self._sql) is not None
        return name + separator + rewritten(self._sql) + end + rest

    async def _flush(self) -> None:
        if self._output:
            await self._work()
            self._writer.write(self._output)
            self._output = bytearray()

    async def _work(self) -> None:
        await asyncio.sleep((1 + self._sessions.dice.below(WORK_NS_MAX)) / 1e9)

    async def _answer(self, ends: bytes) -> bytes:
        """Collect an answer, in simulated time whenever the server waits; return the kind of its last message."""
        began_s, phase = self._loop.time(), "running"
        while True:
            seed = (
                f"{self._world.choices.seed}.{self._sessions.incarnation.host.number}.{self._key}.{self._message_count}"
            )
            self._sessions.installation.publish(
                self._transaction_ns, self._statement_ns, self._loop.wall_ns(), seed, phase
            )
            if self._reason is not None or phase == "waking":
                self.backend.signal(signal.SIGINT)
            if self._is_stopped:
                self._is_stopped = False
                self.backend.signal(signal.SIGCONT)
            last, phase = self._run(ends), "running"
            self._reason = None
            if last == b"E":
                # The server sends an error before it releases the locks of the transaction.
                self._synchronize()
            self._sessions.wake_others()
            if last is None:
                self._reason = await self._wait_for_lock(began_s)
            elif last == b"N":
                self._reason = await self._wait(began_s, self._sleep_s)
                phase = "waking" if self._reason is None else phase
            elif last == b"G":
                await self._copy_in()
            else:
                self._is_idle = last == b"Z"
                return last

    def _run(self, ends: bytes) -> bytes | None:
        """Run the real process until it ends its answer, sleeps (N), needs data (G) or waits for a lock (None)."""
        backend, poll_s, silent_s = self.backend, _POLL_S_MIN, 0.0
        while silent_s < ANSWER_TIMEOUT_S:
            if (received := backend.receive(poll_s)) is None:
                silent_s, poll_s = silent_s + poll_s, min(2 * poll_s, _POLL_S_MAX)
                # After an interrupt it still looks blocked until it has handled the signal.
                if (
                    self._reason is not None
                    or not backend.pid
                    or not self._sessions.installation.blockers([backend.pid])
                ):
                    continue
                # What it has sent before it began to wait belongs to this step.
                if (received := backend.receive(0)) is None:
                    backend.signal(signal.SIGSTOP)
                    self._is_stopped = True
                    return None
            kind, body = received
            if kind == b"N" and (notice := fields_of(body))["C"] == SLEEP_CODE:
                self._sleep_s = float(notice["M"])
                return kind
            self._take(kind, body)
            if kind in (END, b"G") or kind in ends:
                return kind
        raise SimulationError(f"PostgreSQL has worked on {self._sql!r} for {ANSWER_TIMEOUT_S:.0f} s of real time")

    def _take(self, kind: bytes, body: bytes) -> None:
        """Queue a message for the client, without the ids of real processes."""
        if kind == END:
            return
        if kind == b"K":
            body = self._key.to_bytes(4) + bytes(4)
        elif kind == b"A":
            pid = int.from_bytes(body[:4])
            body = (
                next((key for key, one in self._sessions.open.items() if one.backend.pid == pid), 0).to_bytes(4)
                + body[4:]
            )
        elif kind == b"Z":
            self._status = body
        elif kind in b"DCd":
            self._checksum = zlib.crc32(body, self._checksum)
        elif kind == b"E":
            code, reason, self._reason = fields_of(body)["C"], self._reason, None
            self._checksum = zlib.crc32(code.encode(), self._checksum)
            if reason is not None and code == _CANCELED:
                self._output += error_message("ERROR", *reason)
                return
        self._output += message(kind, body)

    def wake(self, reason: tuple[str, str] | None) -> None:
        """End the wait of this session, if it waits: with an error, or because it has its lock."""
        if self._woken is not None:
            settle(self._woken, reason)

    async def _wait(self, began_s: float, span_s: float) -> tuple[str, str] | None:
        """Wait for `wake`, or at most for a span; return the error that ends the statement, if any."""
        woken = self._woken = self._loop.create_future()
        timers = [self._loop.call_later(span_s, settle, woken)]
        if self._timeouts_s[0]:
            timers.append(self._loop.call_at(began_s + self._timeouts_s[0], settle, woken, _STATEMENT_TIMEOUT))
        reason: tuple[str, str] | None = await woken
        for timer in timers:
            timer.cancel()
        return reason

    async def _wait_for_lock(self, began_s: float) -> tuple[str, str] | None:
        def check_deadlock() -> None:
            if self._sessions.is_deadlocked(self.backend.pid):
                self.wake(_DEADLOCK)

        # As in PostgreSQL, a waiter looks for a deadlock once.
        timers = [self._loop.call_later(DEADLOCK_TIMEOUT_S, check_deadlock)]
        if self._timeouts_s[1]:
            timers.append(self._loop.call_later(self._timeouts_s[1], self.wake, _LOCK_TIMEOUT))
        reason = await self._wait(began_s, float("inf"))
        for timer in timers:
            timer.cancel()
        if reason is None:
            await self._work()
        return reason

    async def _copy_in(self) -> None:
        """Pass on the data of a COPY when it is complete: only then does the server say that it has caught up."""
        await self._flush()
        kind, data = b"d", bytearray()
        while kind in b"dHS":
            kind, body = await self._next_request()
            data += message(kind, body) if kind not in b"HS" else b""
        self.backend.send(bytes(data) + message(b"H"))

    def _synchronize(self) -> None:
        """Wait until the real process has nothing left to do. The client does not see this Sync."""
        self.backend.send(message(b"S"))
        for kind, body in self.backend.until_ready():
            self._take(kind, body)

    def poll_idle(self) -> None:
        """Pass on notifications, or the end of the connection. The server handles signals before it answers a Sync."""
        if self._is_idle and not self.backend.has_ended:
            is_flushing = bool(self._output)
            self._synchronize()
            if self._output and not is_flushing:
                self._writer.write(self._output)
                self._output = bytearray()
                if not self.backend.pid:
                    self._writer.close()

    def _read_timeouts(self) -> None:
        if self.backend.has_ended:
            return
        self.backend.send(_SHOW_TIMEOUTS)
        values = []
        for kind, body in self.backend.until_ready():
            if kind == b"D":
                values += values_of(body)
            elif kind in b"AE":
                self._take(kind, body)
        for place, (name, value, real) in enumerate(zip(TIMEOUTS, values, values[len(TIMEOUTS) :], strict=False)):
            seconds = seconds_of(value)
            if seconds is None:
                raise Unsimulated(f"{name} must be a duration such as 500 or '5s', got {value!r}")
            if real != "0":
                raise Unsimulated(f"this {name} would run in real time: set it with SET or when you connect")
            self._timeouts_s[place] = seconds
        self._may_have_timeouts |= any(self._timeouts_s)
