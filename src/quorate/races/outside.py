"""Carries the requests of the user's code to stand-ins and to the store, and records what each of them changes.

A request that was sent arrives, even if its sender is cancelled or killed. Each system handles one request at a time,
so the difference between its states before and after is the effect of that request.
"""

import asyncio
import contextlib
import copy
import functools
import inspect
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias

import msgspec

import quorate.sql
from quorate.api import BorrowedDatabase
from quorate.base.env import Env
from quorate.client import Consistency, RemoteExecutor
from quorate.kernel import SECOND
from quorate.kernel.errors import Refused, TimedOut, Unreachable
from quorate.node.store import Command, named_keys, transaction_parts
from quorate.races.cluster import Fleet
from quorate.races.outcomes import KEY_READS
from quorate.races.source import Scenario
from quorate.services import WRITER_MARK, Client
from quorate.sim import Host, Incarnation, World
from quorate.sqlbase.core import quoted

# Values by cell. A cell is a key of the store, an attribute of a stand-in, or an item if the attribute is a dict.
State: TypeAlias = dict[str, Any]

SERVICE_S: Final = 0.02


@dataclass
class Effect:
    """A request, and what it changed."""

    process: str
    place: str
    unit: str
    # Such as "bank.charge" or "write".
    action: str
    # Name and epoch of the locks that the sender believed to hold.
    locks: dict[bytes, int]
    cells: list[str] = field(default_factory=list)


class _Run(Protocol):
    """What requests need of their `Trial`."""

    scenario: Scenario
    world: World
    fleet: Fleet
    db: Client
    outside: "Outside"
    is_recording: bool
    lease_s: float
    obstacle: str

    def spawn(self, work: Awaitable[None]) -> object: ...
    def note(self, process: str, place: str, event: str) -> None: ...
    def current_unit(self) -> str: ...
    def may_exhaust(self) -> bool: ...
    def on_effect(self, effect: Effect) -> None: ...


class _Sender(Protocol):
    """What requests need of their `Process`."""

    host: Host
    incarnation: Incarnation
    tap: "Tap"

    @property
    def trial(self) -> _Run: ...
    def place(self) -> str: ...
    def progress(self) -> None: ...
    def reach(self, *faults: str) -> str: ...
    def crash(self) -> None: ...


class Outside:
    """The stand-ins of one run, and the keys of the user in the store."""

    def __init__(self, trial: _Run, db: Client) -> None:
        self._trial, self._db = trial, db
        self.systems = {name.rpartition(".")[2]: make() for name, make in trial.scenario.outside.items()}
        self.turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.effects: list[Effect] = []
        # The units and places whose requests get no reply in any attempt.
        self._unanswered: set[tuple[str, str]] = set()
        # The last value of every cell that was changed.
        self.state: State = {}
        # The tables and keys that plain functions have changed on connections of their own, by cell.
        self._committed: dict[str, tuple[str, str] | bytes] = {}
        # Requests whose senders got the reply, and requests whose senders stopped waiting.
        self.answered_count = self.abandoned_count = 0

    def _effect(self, process: _Sender, action: str) -> Effect:
        locks = {name: epoch for (name, _), epoch in process.tap.epochs.items()}
        return Effect(process.host.name, process.place(), self._trial.current_unit(), action, locks)

    def record_mail(self, process: _Sender, recipients: list[str]) -> None:
        """Record a mail that was sent."""
        cell = f"mails to {', '.join(recipients)}"
        self._record(self._effect(process, "mail"), {}, {cell: self.state.get(cell, 0) + 1}, None)

    def record_commit(self, process: _Sender, changed: set[tuple[str, str] | bytes]) -> None:
        """Record a change of tables or keys. Their state is known only after `read_committed`."""
        cells = {
            one.decode(errors="backslashreplace") if isinstance(one, bytes) else ".".join(one): one for one in changed
        }
        self._committed |= cells
        self._record(self._effect(process, "commit"), {}, dict.fromkeys(sorted(cells), "changed"), None)

    async def read_committed(self) -> None:
        """Read the final state of what `record_commit` was told."""
        db = BorrowedDatabase(self._db, asyncio.get_running_loop())

        def rows_of(name: str, table: str) -> object:
            with contextlib.closing(quorate.sql.open(db, name)) as sql:
                return Counter(sql.execute(f"SELECT * FROM {quoted(table)}"))

        for cell, one in sorted(self._committed.items()):
            self.state[cell] = await (
                self._read_keys([one]) if isinstance(one, bytes) else asyncio.to_thread(rows_of, *one)
            )

    def _begin(self, process: _Sender, action: str, *faults: str) -> tuple[Effect, str]:
        process.progress()
        effect = self._effect(process, action)
        may_exhaust, key = self._trial.may_exhaust(), (effect.unit, effect.place)
        if may_exhaust and key in self._unanswered:
            return effect, "drop"
        fault = process.reach("crash", "drop", "refuse", *faults, *(["exhaust"] if may_exhaust else []))
        if fault == "exhaust":
            self._unanswered.add(key)
        return effect, "drop" if fault == "exhaust" else fault

    def _record(self, effect: Effect, before: State, after: State, outcome: object) -> None:
        if not self._trial.is_recording:
            return
        effect.cells = [cell for cell in before | after if before.get(cell, ...) != after.get(cell, ...)]
        self.state |= {cell: after.get(cell, ...) for cell in effect.cells}
        text = ", ".join(f"{cell} = {after[cell]!r}" if cell in after else f"{cell} removed" for cell in effect.cells)
        text = text or (type(outcome).__name__ if isinstance(outcome, Exception) else "no change")
        self._trial.note(effect.process, effect.place, f"{effect.action}: {text}")
        self._trial.on_effect(effect)
        self.effects.append(effect)

    def _read_system(self, name: str) -> State:
        state: State = {}
        for attribute, value in _fields(self.systems[name]).items() if self._trial.is_recording else ():
            items = {f"[{key!r}]": item for key, item in value.items()} if isinstance(value, dict) else {"": value}
            for key, item in items.items():
                if item or not isinstance(value, defaultdict):  # reading a defaultdict creates empty items
                    state[f"{name}.{attribute}{key}"] = msgspec.to_builtins(
                        item, builtin_types=[bytes], enc_hook=_plain
                    )
        return state

    async def _read_keys(self, keys: list[bytes]) -> State:
        state: State = {}
        for key in keys:
            kind = await self._db.executor.read([b"TYPE", key], "linearizable")
            if read := KEY_READS.get(kind.decode() if isinstance(kind, bytes) else kind):
                value = await self._db.executor.read([read[0], key, *read[1:]], "linearizable")
                state[key.decode(errors="backslashreplace")] = value
        return state

    async def send(
        self, process: _Sender, action: str, apply: Callable[[], Awaitable[Any]], keys: list[bytes], *faults: str
    ) -> Any:
        """Send a request to the store if it has keys, otherwise to the stand-in that `action` begins with."""
        if not process.incarnation.is_alive:
            await asyncio.Future()
        effect, fault = self._begin(process, action, "pause", *faults)
        if fault == "refuse":
            raise (Unreachable if keys else ConnectionRefusedError)("the request was refused")
        name, delay_ns = action.partition(".")[0], process.host.departs_at() - self._trial.world.now
        reply = asyncio.get_running_loop().create_future()

        async def read() -> State:
            return await self._read_keys(keys) if keys else self._read_system(name)

        async def arrive() -> None:
            await asyncio.sleep(delay_ns / SECOND)
            async with self.turns[name]:
                await asyncio.sleep(0 if keys else SERVICE_S)
                before = await read()
                try:
                    outcome = None if fault == "conflict" else _copy(await apply())  # as the store answers one
                except Exception as error:  # noqa: BLE001  (raised in the sender)
                    outcome = error
                self._record(effect, before, await read(), outcome)
            if not reply.done():
                reply.set_result(outcome)

        self._trial.spawn(arrive())
        if fault == "crash":
            process.crash()
        try:
            outcome = await reply
        except asyncio.CancelledError:
            self.abandoned_count += 1
            raise
        self.answered_count += 1
        return _result((TimedOut if keys else TimeoutError)("the reply was lost") if fault == "drop" else outcome)

    def call(self, process: _Sender, action: str, apply: Callable[[], Any]) -> Any:
        """Like `send`, for a blocking method. On an event loop it takes effect at once: a pause cannot delay it."""
        if not process.incarnation.is_alive:
            raise ConnectionRefusedError("the process has crashed")
        is_on_loop = asyncio._get_running_loop() is not None
        effect, fault = self._begin(process, action, *([] if is_on_loop else ["pause"]))
        if fault == "refuse":
            raise ConnectionRefusedError("the request was refused")
        name = action.partition(".")[0]
        before = self._read_system(name)
        try:
            outcome = _copy(apply())
        except Exception as error:  # noqa: BLE001  (raised below)
            outcome = error
        self._record(effect, before, self._read_system(name), outcome)
        if is_on_loop and effect.cells and any(not lock.startswith(b"quorate:") for lock in effect.locks):
            self._trial.obstacle = f"{action} writes under a lock, but cannot be delayed; make it an `async def`"
        if fault == "crash":
            process.crash()
        return _result(TimeoutError("the reply was lost") if fault == "drop" else outcome)


def _result(outcome: Any) -> Any:
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _copy(value: Any) -> Any:
    """Return a copy if possible, because systems that communicate over a network share no objects."""
    with contextlib.suppress(TypeError):
        return copy.deepcopy(value)
    return value


def _fields(value: object) -> dict[str, Any]:
    members = ((name, getattr(value, name, None)) for name in dir(value) if not name.startswith("_"))
    return {name: member for name, member in members if not callable(member)}


def _plain(value: Any) -> Any:
    return _fields(value) if repr(value) == object.__repr__(value) else repr(value)


class StandIn:
    """What the user's code sees in place of an outside system."""

    def __init__(self, process: Callable[[], _Sender], name: str) -> None:
        self._process, self._name = process, name

    def __call__(self, *args: Any, **options: Any) -> Any:
        """Call a stand-in that replaces a function."""
        return self.__getattr__("__call__")(*args, **options)

    def __getattr__(self, attribute: str) -> Any:
        process = self._process()
        outside = process.trial.outside
        member = getattr(outside.systems[self._name], attribute)
        action = f"{self._name}.{attribute}".removesuffix(".__call__")

        async def send(*args: Any, **options: Any) -> Any:
            return await outside.send(process, action, functools.partial(member, *_copy(args), **_copy(options)), [])

        def call(*args: Any, **options: Any) -> Any:
            return outside.call(process, action, functools.partial(member, *_copy(args), **_copy(options)))

        return send if inspect.iscoroutinefunction(member) else call if inspect.ismethod(member) else member


class Tap(RemoteExecutor):
    """The connection of a process. It notes its locks, and passes writes of the user's own keys to `Outside`."""

    def __init__(self, process: _Sender, env: Env) -> None:
        cluster = process.trial.fleet.cluster
        super().__init__(env, [cluster.address_of(place) for place in range(len(cluster.hosts))])
        self._process = process
        # Name and holder → epoch, from the grant of a lock to its release.
        self.epochs: dict[tuple[bytes, bytes], int] = {}
        # The holders under which this process has asked for a write lock.
        self._writers: set[bytes] = set()

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        """Run a read-only command. A writer has its lock when it reads that it is the first in the queue."""
        reply = await super().read(args, consistency)
        if args[0] == b"QUORATE.HOLDERS" and reply:
            holder, epoch, _lease_ms = reply[0]
            if holder in self._writers:
                self.epochs.setdefault((args[1], holder), epoch)
        return reply

    async def write(self, args: list[bytes]) -> Any:
        """Run a command through the log."""
        trial = self._process.trial
        if not self._process.incarnation.is_alive:
            await asyncio.Future()
        if args[0] in (b"QUORATE.TAKEMANY", b"QUORATE.RELEASEMANY"):
            raise Refused("a trial follows each lock by itself")  # the client then sends single requests
        if args[0] == b"QUORATE.TAKE":
            trial.lease_s = max(trial.lease_s, int(args[3]) / 1000)
            epoch = await super().write(args)
            if args[2].startswith(WRITER_MARK):
                self._writers.add(args[2])
            if epoch and args[4:5] == [b"1"]:
                self.epochs.setdefault((args[1], args[2]), epoch)
            return epoch
        if args[0] == b"QUORATE.RELEASE":
            self._writers.discard(args[2])
            self.epochs.pop((args[1], args[2]), None)
            return await super().write(args)
        keys = [key for key in dict.fromkeys(named_keys(Command(0, args))) if not key.startswith(b"quorate:")]
        if not keys or args[0] == b"QUORATE.ATEND":
            return await super().write(args)
        parts = transaction_parts(Command(0, args)) if args[0] == b"QUORATE.EXEC" else []
        has_read = any(part.args[0] == b"QUORATE.VERSIONS" and part.args[1] in keys for part in parts)
        faults = ["conflict"] if has_read else []
        return await trial.outside.send(self._process, "write", lambda: trial.db.executor.write(args), keys, *faults)
