"""Finds the tables that have a ticket or receipt, or proves that PostgreSQL has lost it.

A job names its tables by an id, but that is only a hint. Copies of a database or of a schema can share an id, and
release 0.4.0 labelled a ticket in a tenant's schema with the id of the public one. The key of the row itself is unique.
So a row that is not where the id says is looked for in every schema of every database. It is lost only if a writable
database of this deployment has that id, and all databases that could have the row have answered.
"""

import asyncio
import enum
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NamedTuple, TypeAlias

from quorate.services.tickets import statements
from quorate.services.tickets.gate import SourceGate
from quorate.services.tickets.schemas import ask_schemas, other_schemas
from quorate.services.tickets.sources import Rows, SourceError, TicketSource, registry

GateOf: TypeAlias = Callable[[TicketSource, str | None], SourceGate]


class Presence(enum.IntEnum):
    """What is known of a row. Of the answers of several tables, the highest one decides."""

    # No tables of this process have the id.
    FOREIGN = enum.auto()
    # Tables with the id lack the row, but are a replica, a copy, or in the middle of a restore.
    UNUSABLE = enum.auto()
    LOST = enum.auto()
    # A database that could have the row is down, or has it but must not be used.
    UNKNOWN = enum.auto()
    FOUND = enum.auto()


class Finding(NamedTuple):
    """The answer of a search."""

    presence: Presence
    gate: SourceGate | None = None
    # Those of `LOOK_UP`.
    rows: Rows = ()
    # Why it is unusable or unknown.
    reason: str = ""

    def require_certain(self) -> None:
        """Raise SourceError if the work must wait."""
        if self.presence in (Presence.UNUSABLE, Presence.UNKNOWN):
            raise SourceError(self.reason)


class RowSearch:
    """Remembers which tables have each id, so that most searches are one statement."""

    def __init__(self, gate_of: GateOf) -> None:
        self._gate_of = gate_of
        self._gates_by_id: dict[str, dict[SourceGate, None]] = {}

    def has_tables(self, source_id: str) -> bool:
        """Return whether an earlier search has found usable tables with an id."""
        return source_id in self._gates_by_id

    async def find(self, source_id: str, key: str) -> Finding:
        """Look for the ticket and the receipt with a key."""
        known = list(self._gates_by_id.get(source_id, ()))
        finding = await _best_of(self._ask(gate, source_id, key, statements.GRACE_S) for gate in known)
        if finding.presence == Presence.FOUND:
            return finding
        finding = await _best_of(self._search(source, source_id, key) for source in registry.sources)
        if finding.presence == Presence.FOREIGN and known:
            return Finding(Presence.UNUSABLE, reason=f"{known[0].source.title} has lost its tables for tickets")
        return finding

    async def _search(self, source: TicketSource, source_id: str, key: str) -> Finding:
        own = self._gate_of(source, None)
        finding = await self._ask(own, source_id, key, 0)
        if finding.presence >= Presence.UNKNOWN or finding.reason or source.is_off_limits or not source.is_postgresql:
            return finding
        try:
            schemas = await other_schemas(own.link, source.schema)
            traces = await ask_schemas(own.link, schemas, statements.FIND_TRACES, source_id, key, key)
        except SourceError as error:
            return Finding(Presence.UNKNOWN, reason=str(error))
        others = await _best_of(self._ask(self._gate_of(source, schema), source_id, key, 0) for schema in traces)
        return max(finding, others, key=lambda answer: answer.presence)

    async def _ask(self, gate: SourceGate, source_id: str, key: str, age_s_max: float) -> Finding:
        try:
            binding = await gate.binding(age_s_max)
            if binding is None:
                return Finding(Presence.FOREIGN)
            rows = await gate.look_up(key)
        except SourceError as error:
            return _finding_without_answer(gate, source_id, str(error))
        refusal = binding.refusal(gate.source)
        has_id = binding.source_id == source_id
        if has_id and not refusal:
            self._gates_by_id.setdefault(source_id, {})[gate] = None
        # Release 0.4.0 has written to the tables of tenants without binding them.
        is_of_tenant = binding.is_writable and not binding.stored.cluster and not gate.is_own_schema
        if rows and (is_of_tenant or not refusal):
            return Finding(Presence.FOUND, gate, rows)
        if rows:
            return Finding(Presence.UNKNOWN, reason=refusal)
        if not has_id:
            return Finding(Presence.FOREIGN)
        return Finding(Presence.UNUSABLE, reason=refusal) if refusal else Finding(Presence.LOST, gate)


def _finding_without_answer(gate: SourceGate, source_id: str, reason: str) -> Finding:
    """Return what follows from the last binding of a database that is down."""
    if gate.known is not None and gate.known.source_id != source_id:
        return Finding(Presence.FOREIGN, reason=reason)
    return Finding(Presence.UNUSABLE if gate.is_replica else Presence.UNKNOWN, reason=reason)


async def _best_of(questions: Iterable[Coroutine[Any, Any, Finding]]) -> Finding:
    """Return the highest answer. A database that has the row does not wait for one that is silent."""
    asked = list(questions)
    if len(asked) == 1:
        return await asked[0]
    best = Finding(Presence.FOREIGN)
    tasks = [asyncio.create_task(question, name="look for a ticket") for question in asked]
    waiting = tasks
    try:
        while waiting and best.presence != Presence.FOUND:
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            answers = [task.result() for task in waiting if task.done()]
            waiting = [task for task in waiting if not task.done()]
            best = max(best, *answers, key=lambda answer: answer.presence)
    finally:
        for task in waiting:
            task.cancel()
    return best
