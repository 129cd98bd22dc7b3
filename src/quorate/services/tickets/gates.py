"""All databases with tickets, as the workers of one client see them."""

import asyncio
import contextlib
import math
from typing import Final

from quorate.client import Database, Transaction, fork_count
from quorate.kernel.errors import QuorateError
from quorate.kernel.processes import hooks
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.scopes import project_of
from quorate.services.tickets import statements, witnesses
from quorate.services.tickets.duties import Duty
from quorate.services.tickets.fences import Fences, is_any_in_move
from quorate.services.tickets.gate import SourceGate
from quorate.services.tickets.interruptions import LIMITS, Excuses, Interruption
from quorate.services.tickets.links import LimitedLink
from quorate.services.tickets.outages import find_cause
from quorate.services.tickets.search import RowSearch
from quorate.services.tickets.sources import SourceError, TicketSource, log, registry

_WAKE_S: Final = 2.0
_AUDIT_S: Final = 10.0
_ATOMIC_STEP_COUNT_MAX: Final = 16
# Work waits for this share of the time that its problem has lasted, within these bounds.
_WAIT_SHARE: Final = 0.25
_WAIT_S_MAX: Final = 5.0
# A problem that no work has met for this time is over.
_PROBLEM_KEEP_S: Final = 20.0


class TicketGates:
    """While the client has workers, it also keeps the sweeps and the audits running."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._links: dict[TicketSource, LimitedLink] = {}
        self._gates: dict[tuple[TicketSource, str | None], SourceGate] = {}
        self.search = RowSearch(self.gate_of)
        self.fences = Fences(self.own_gates)
        self.step_turns = asyncio.Semaphore(_ATOMIC_STEP_COUNT_MAX)
        self._excuses = Excuses()
        self._audited_keys: dict[bytes, None] = {}
        self._reported: set[str] = set()
        self._problem_began_at = self._problem_met_at = -math.inf
        self._task: asyncio.Task[None] | None = None

    @property
    def has_postgresql(self) -> bool:
        """Whether a handler can need a receipt."""
        return any(source.is_postgresql for source in registry.sources)

    def gate_of(self, source: TicketSource, schema: str | None = None) -> SourceGate:
        """Return the gate of a database, or of another schema in it. All gates of a database share a connection."""
        if source not in self._links:
            self._links[source] = LimitedLink(source)
        if (source, schema) not in self._gates:
            self._gates[source, schema] = SourceGate(self._db, source, self._links[source], schema)
        return self._gates[source, schema]

    def own_gates(self) -> list[SourceGate]:
        """Return the gates of the databases in PostgreSQL."""
        return [self.gate_of(source) for source in registry.sources if source.is_postgresql]

    def note_problem(self, reason: object) -> float:
        """Log why work waits, once for each reason in an outage. Return the seconds for which it should wait."""
        now = asyncio.get_running_loop().time()
        if now - self._problem_met_at > _PROBLEM_KEEP_S:
            self._problem_began_at = now
            self._reported.clear()
        self._problem_met_at = now
        self.warn_once(f"work waits for its ticket or receipt: {reason}")
        return min(max(RETRY_S, _WAIT_SHARE * (now - self._problem_began_at)), _WAIT_S_MAX)

    def warn_once(self, message: str) -> None:
        """Log a message once in the outage that `note_problem` has just met."""
        if message not in self._reported:
            self._reported.add(message)
            log.warning("%s", message)

    async def excuse(self, prefix: bytes, key: str, duty: Duty, error: object) -> float | None:
        """Judge a failed attempt. Return None if it counts, or else the seconds to wait before the next one.

        The prefix is that of the keys of its queue or workflow.
        """
        interruption = duty.interruption
        source = duty.interrupted_source
        if interruption is None:
            return None
        gates = [] if source is None else [self.gate_of(source)]
        interruption = await find_cause(interruption, source, gates, since=duty.begun_at, limits=LIMITS)
        if not await self._excuses.grant(self._db, prefix, key, interruption, source):
            return None
        return 0.0 if interruption == Interruption.CONFLICT else self.note_problem(error)

    async def require_recovered(self, key: str) -> None:
        """Raise SourceError while the outage lasts that has interrupted the last attempt of some work."""
        if (source := self._excuses.awaited_by(key)) is not None:
            await self.gate_of(source).require_up()

    async def require_original(self) -> None:
        """Raise SourceError if all writable databases that answer are copies."""
        gates = [gate for gate in self.own_gates() if not gate.source.is_mirror]
        await asyncio.gather(*(gate.binding() for gate in gates), return_exceptions=True)
        known = [(gate.source, gate.known) for gate in gates if gate.known is not None and gate.known.is_writable]
        if known and all(binding.is_copy for _, binding in known):
            source, binding = known[0]
            raise SourceError(binding.refusal(source))

    async def hurry_line(self, line: str, *, age_s: float) -> float | None:
        """Offer the tickets of a line that have at least this age, and that the cluster may still lack.

        Returns:
            None if there are none. Otherwise, or if a database is down, the seconds after which to ask again.
        """
        for gate in self.own_gates():
            try:
                binding = await gate.binding()
                if binding is None or binding.is_copy or gate.source.is_off_limits:
                    continue
                rows = await gate.fetch(statements.READ_UNOFFERED, line, age_s)
            except (SourceError, *OUTAGES) as error:
                if not gate.is_replica:
                    return self.note_problem(error)
            else:
                if rows:
                    gate.source.wake([ticket_id for (ticket_id,) in rows])
                    return RETRY_S
        return None

    async def source_id_of(self, source: TicketSource) -> str:
        """Return the id of the tables in which a handler has just committed; empty if it is not available."""
        gate = self.gate_of(source)
        if gate.known is None:
            with contextlib.suppress(SourceError, *OUTAGES):
                await gate.binding(0)
        return "" if gate.known is None else gate.known.source_id

    async def witness(self, tx: Transaction, prefix: bytes, duty: Duty, title: str) -> None:
        """Name the receipt of some work of a queue or stream, so that an audit notices its loss."""
        if duty.receipt_source is not None and (source_id := await self.source_id_of(duty.receipt_source)):
            field = witnesses.witness_field(source_id, duty.key)
            key = witnesses.witness_key(prefix)
            witnesses.add_witness(self._db, tx, key, field, title=title, keep_s=witnesses.RECEIPT_KEEP_S)

    def audit(self, prefix: bytes) -> None:
        """Check the witnesses of a queue or stream from now on."""
        if self.has_postgresql:
            self._audited_keys[witnesses.witness_key(prefix)] = None

    def keep_sweeping(self) -> None:
        """Sweep until the client has no workers."""
        if self._task is None:
            self._task = self._db.spawn(self._sweep(), "keep the sweeps of tickets running")

    async def _sweep(self) -> None:
        audits = self._db.spawn(self._audit_all(), "look for lost commits")
        try:
            while self._db.workers:
                for source in registry.sources:
                    source.sweep()
                await asyncio.sleep(_WAKE_S)
        finally:
            self._task = None
            audits.cancel()
            for link in list(self._links.values()):
                await link.close()

    async def _audit_all(self) -> None:
        await asyncio.sleep(_WAKE_S)
        while True:
            for key in list(self._audited_keys):
                with contextlib.suppress(QuorateError):  # the witnesses stay for the next audit
                    await witnesses.audit(self._db, self.search, key)
            await asyncio.sleep(_AUDIT_S)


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


async def is_on_copy(db: Database) -> bool:
    """Return whether a worker must take no work now, because it has the URL of production and a copy of its rows."""
    if hooks.redirect(project_of(db).cluster) or (gates := gates_of(db)) is None:
        return False
    try:
        await gates.require_original()
    except SourceError as error:
        gates.note_problem(error)
        return True
    return False


async def wait_s_for_moves(db: Database) -> float:
    """Return for how long a worker must hold its work because of a move; 0 if it may begin."""
    if not is_any_in_move() or (gates := gates_of(db)) is None:
        return 0.0
    try:
        await gates.fences.require_open()
    except SourceError as error:
        return gates.note_problem(error)
    return 0.0


async def needs_sweeps(db: Database) -> bool:
    """Return whether the process may have a database in which tickets appear."""
    gates = gates_of(db)
    try:
        for gate in gates.own_gates() if gates is not None else ():
            if gate.known is not None or await gate.binding() is not None:
                return True
    except SourceError:
        return True
    return False
