"""The connections with which the workers of one client look at tickets. Handlers that run together share statements."""

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.client import Database, fork_count
from quorate.services.tickets import statements
from quorate.services.tickets.binding import SourceBinding, read_binding
from quorate.services.tickets.links import LimitedLink
from quorate.services.tickets.sources import Rows, SourceError, TicketSource, log, registry

_WAKE_S: Final = 2.0
# How often a process repeats one piece of work without counting the attempt. The handler itself may be the cause.
_EXCUSE_COUNT_MAX: Final = 25
_EXCUSED_KEY_COUNT_MAX: Final = 10_000
_ATOMIC_STEP_COUNT_MAX: Final = 16


class _SharedStatement:
    """Runs a statement for the keys of all callers that have come since its last run began."""

    def __init__(self, db: Database, run: Callable[[list[str]], Awaitable[Rows]]) -> None:
        self._db = db
        self._run = run
        self._turn = asyncio.Lock()
        self._keys: list[str] = []
        self._next: asyncio.Task[Rows | SourceError] | None = None

    async def rows_of(self, key: str) -> Rows:
        self._keys.append(key)
        if self._next is None:
            self._next = self._db.spawn(self._run_next(), "look at tickets")
        rows = await asyncio.shield(self._next)
        if isinstance(rows, SourceError):
            raise rows
        return [row for row in rows if row[0] == key]

    async def _run_next(self) -> Rows | SourceError:
        async with self._turn:
            keys = self._keys
            self._keys = []
            self._next = None
            try:
                return await self._run(keys)
            except SourceError as error:  # as a result, because all callers may have been cancelled
                return error


class SourceGate:
    """One database."""

    def __init__(self, db: Database, source: TicketSource) -> None:
        self.source = source
        self.link = LimitedLink(source)
        self.look_up = _SharedStatement(db, lambda keys: self.link.fetch(statements.LOOK_UP, keys, keys)).rows_of
        self.close = _SharedStatement(db, lambda keys: self.link.fetch(statements.CLOSE_TICKETS, b"", keys)).rows_of
        self.known: SourceBinding | None = None
        self._db = db
        self._turn = asyncio.Lock()
        self._read_at = -math.inf

    async def binding(self, age_s_max: float = statements.GRACE_S) -> SourceBinding | None:
        """Return the binding, as it was at most this long ago."""
        now = asyncio.get_running_loop().time
        oldest = now() - age_s_max
        async with self._turn:
            if self._read_at <= oldest:
                started_at = now()
                self.known = await read_binding(self.source, self.link, self._db)
                self._read_at = started_at
        return self.known


class TicketGates:
    """All databases. While the client has workers, it also keeps their sweeps running."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._gates: dict[TicketSource, SourceGate] = {}
        self._found: dict[str, SourceGate] = {}
        self._excuse_counts: Counter[str] = Counter()
        self.step_turns = asyncio.Semaphore(_ATOMIC_STEP_COUNT_MAX)
        self._problem = ""
        self._task: asyncio.Task[None] | None = None

    @property
    def has_postgresql(self) -> bool:
        """Whether a handler can need a receipt."""
        return any(source.is_postgresql for source in registry.sources)

    def gate_of(self, source: TicketSource) -> SourceGate:
        """Return the gate of a database."""
        if source not in self._gates:
            self._gates[source] = SourceGate(self._db, source)
        return self._gates[source]

    async def find(self, source_id: str) -> SourceGate | None:
        """Return the gate of a database, or None if this process does not have it. Raise SourceError if in doubt."""
        gate = self._found.get(source_id)
        if gate is not None and (binding := await gate.binding()) and not binding.refusal(gate.source):
            return gate
        # A database that it has found before may be in the middle of a restore.
        doubt = None if gate is None else SourceError(f"{gate.source.title} has lost its tables for tickets")
        for gate in map(self.gate_of, registry.sources):
            try:
                binding = await gate.binding(0)
            except SourceError as error:
                doubt = error
                continue
            if binding is not None and binding.source_id == source_id:
                if not (refusal := binding.refusal(gate.source)):
                    self._found[source_id] = gate
                    return gate
                doubt = SourceError(refusal)
        if doubt is not None:
            raise doubt
        return None

    async def in_postgresql(self) -> list[SourceGate]:
        """Return the gates of the databases in PostgreSQL that have tickets. Raise SourceError if one is down."""
        gates = [self.gate_of(source) for source in registry.sources if source.is_postgresql]
        return [gate for gate in gates if await gate.binding() is not None]

    def note_problem(self, error: Exception) -> None:
        """Log why work waits, unless that is the last reason."""
        if str(error) != self._problem:
            self._problem = str(error)
            log.warning("work waits for its ticket or receipt: %s", error)

    def maybe_excuse(self, key: str) -> bool:
        """Return whether an attempt that PostgreSQL has interrupted is repeated without counting."""
        if len(self._excuse_counts) >= _EXCUSED_KEY_COUNT_MAX:
            self._excuse_counts.clear()
        self._excuse_counts[key] += 1
        return self._excuse_counts[key] <= _EXCUSE_COUNT_MAX

    def keep_sweeping(self) -> None:
        """Sweep until the client has no workers."""
        if self._task is None:
            self._task = self._db.spawn(self._sweep(), "keep the sweeps of tickets running")

    async def _sweep(self) -> None:
        try:
            while self._db.workers:
                for source in registry.sources:
                    source.wake(())
                await asyncio.sleep(_WAKE_S)
        finally:
            self._task = None
            for gate in list(self._gates.values()):
                await gate.link.close()


def gates_of(db: Database) -> TicketGates | None:
    """Return the gates for a worker; None if the process has no database with tickets."""
    if not registry.sources:
        return None
    name = f"tickets {fork_count()}"
    if name not in db.extensions:
        db.extensions[name] = TicketGates(db)
    gates: TicketGates = db.extensions[name]
    gates.keep_sweeping()
    return gates


async def needs_sweeps(db: Database) -> bool:
    """Return whether the process may have a database in which tickets appear."""
    gates = gates_of(db)
    try:
        return gates is not None and bool(await gates.in_postgresql())
    except SourceError:
        return True
