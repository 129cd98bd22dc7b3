"""Notices that PostgreSQL has lost a commit on which a run depends.

The hash of a run's progress names some rows: the tickets of its start and its signals, and the receipts of its steps.
They are checked before each step and before the end of the run. PostgreSQL loses commits only from the end of its log,
so a receipt replaces all rows that its transaction has seen, and the list stays short.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeVar

from quorate.client import Database, Transaction
from quorate.kernel.errors import QuorateError
from quorate.services.running import OUTAGES
from quorate.services.tickets import statements
from quorate.services.tickets.duties import Duty
from quorate.services.tickets.gate import SourceGate
from quorate.services.tickets.gates import TicketGates
from quorate.services.tickets.search import Presence
from quorate.services.tickets.sources import SourceError, TicketSource

T = TypeVar("T")

# Then the id of the database and the key of the row. The value describes it for a person.
_FIELD_PREFIX: Final = b"commit "
_END_POLL_S: Final = 0.05
# Steps that follow each other within this time share one look at PostgreSQL. No failover or restore is quicker, and a
# commit could also be lost just after a look.
_FOUND_KEEP_S: Final = 0.5
SIGNAL_TITLE: Final = b"a signal"


class LostCommit(QuorateError):
    """Pauses a run."""


class _Found(NamedTuple):
    fields: list[bytes]
    # By the clock of the event loop.
    at: float
    keys: dict[TicketSource, list[str]]


def field_of(source_id: str, key: str) -> bytes:
    """Return the field for a row."""
    return _FIELD_PREFIX + f"{source_id} {key}".encode()


async def read_fields(db: Database, progress: bytes) -> list[bytes]:
    """Return the fields for all rows of a run."""
    fields = await db.executor.read([b"HKEYS", progress], "linearizable")
    return sorted(one for one in fields if one.startswith(_FIELD_PREFIX))


async def _maybe_read_receipt(gate: SourceGate, duty: Duty) -> bool:
    # A commit may outlast its worker. Only when that backend is gone does a missing receipt stay missing.
    while await gate.fetch(statements.END_TRANSACTION, duty.transaction_name):  # noqa: ASYNC110
        await asyncio.sleep(_END_POLL_S)
    for _, owner in await gate.fetch(statements.READ_RECEIPT, duty.key):
        for result, _ in await gate.fetch(statements.CONFIRM_RECEIPT, duty.key):
            duty.receipt_source, duty.result, duty.found_owner = gate.source, bytes(result), owner
    return duty.is_done


class RunEvidence:
    """The rows of one run. Its methods wait through outages of the cluster and of PostgreSQL.

    Args:
        before_wait: Is called before each wait for PostgreSQL, and may raise to end it.
    """

    def __init__(self, db: Database, gates: TicketGates, progress: bytes, before_wait: Callable[[], None]) -> None:
        self._db = db
        self._before_wait = before_wait
        self.gates = gates
        self._progress = progress
        self._found: _Found | None = None

    async def patiently(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request until it is answered."""
        while True:
            try:
                return await request()
            except (SourceError, *OUTAGES) as error:
                if isinstance(error, SourceError):
                    self._before_wait()
                await asyncio.sleep(self.gates.note_problem(error))

    async def is_foreign(self) -> bool:
        """Return whether the run has started or written in a database that this worker lacks. Any may signal it."""
        return await self.patiently(self._is_foreign)

    async def _is_foreign(self) -> bool:
        for field in await read_fields(self._db, self._progress):
            source_id, key = field.removeprefix(_FIELD_PREFIX).decode().split(" ", 1)
            if self.gates.search.has_tables(source_id):
                continue
            finding = await self.gates.search.find(source_id, key)
            has_tables = any(gate.known is not None for gate in self.gates.own_gates())
            if finding.presence == Presence.FOREIGN and has_tables:
                title = await self._db.executor.read([b"HGET", self._progress, field], "linearizable")
                if title not in (None, SIGNAL_TITLE):
                    return True
        return False

    async def check(self, *, is_before_step: bool = False) -> dict[TicketSource, list[str]]:
        """Return the keys of the rows by their database. Raise LostCommit if one is missing."""
        return await self.patiently(lambda: self._check(_FOUND_KEEP_S if is_before_step else 0))

    async def _check(self, age_s_max: float) -> dict[TicketSource, list[str]]:
        fields, now = await read_fields(self._db, self._progress), asyncio.get_running_loop().time()
        if self._found is None or self._found.fields != fields or now >= self._found.at + age_s_max:
            self._found = _Found(fields, now, await self._find(fields))
        return dict(self._found.keys)

    async def _find(self, fields: list[bytes]) -> dict[TicketSource, list[str]]:
        rows = [field.removeprefix(_FIELD_PREFIX).decode().split(" ", 1) for field in fields]
        findings = await asyncio.gather(*(self.gates.search.find(source_id, key) for source_id, key in rows))
        checked = defaultdict(list)
        lost = defaultdict(list)
        for field, (_, key), finding in zip(fields, rows, findings, strict=True):
            finding.require_certain()
            if finding.gate is None:  # this worker does not have its database
                continue
            if finding.presence == Presence.LOST:
                lost[finding.gate.source].append(field)
            elif finding.gate.is_own_schema:
                checked[finding.gate.source].append(key)
        for source, lost_fields in lost.items():
            await self._raise_loss(source, lost_fields)
        return dict(checked)

    async def _raise_loss(self, source: TicketSource, fields: list[bytes]) -> None:
        titles = await self._db.executor.read([b"HMGET", self._progress, *fields[:10]], "linearizable")
        raise LostCommit(
            f"{source.title} has lost the commit of {b', '.join(filter(None, titles)).decode()}, and perhaps earlier "
            "ones; restart the run from the first lost step, cancel it without undo, or resume it with skip"
        )

    async def maybe_settle(self, duty: Duty) -> bool:
        """End the transactions of all attempts of some work. If one has committed, give the duty its receipt."""

        async def look() -> bool:
            for gate in self.gates.own_gates():
                try:
                    if await gate.binding() is not None and await _maybe_read_receipt(gate, duty):
                        return True
                except SourceError:
                    if not gate.is_replica:
                        raise
            return False

        return await self.patiently(look)

    async def add(self, tx: Transaction, duty: Duty, title: str) -> None:
        """Name the receipt of a step, in place of the rows that it has seen."""
        assert duty.receipt_source is not None, "the step has committed"
        gate = self.gates.gate_of(duty.receipt_source)
        binding = gate.known or await self.patiently(lambda: gate.binding(0))
        if binding is None:
            return
        if seen := duty.evidence.get(gate.source):
            tx.execute("HDEL", self._progress, *(field_of(binding.source_id, key) for key in seen))
        tx.execute("HSET", self._progress, field_of(binding.source_id, duty.key), title)
