"""The transaction of a handler in PostgreSQL: it stays open until the handler returns, and commits with a receipt.

The receipt is the last row that it writes. Its unique key lets only one attempt commit, and it has the result for all
later ones. An adapter calls `Duty.begin` at the first block, and the worker wraps the handler in `call` or `wait_for`.
"""

import contextlib
import contextvars
import functools
import hashlib
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import msgspec

from quorate.kernel.errors import Fenced, UsageError
from quorate.services import attempts
from quorate.services.tickets import statements
from quorate.services.tickets.calls import ReceiptOwner
from quorate.services.tickets.sources import Rows, RunStatement, SourceError, TicketSource, log

_READ_ONLY: Final = "25006"
# A serialization failure, and a deadlock.
_CONFLICTS: Final = ("40001", "40P01")
_CANNOT_JOIN: Final = (
    "the `tx` of a job, step or event cannot commit with rows in PostgreSQL; pass the connection to put_in and its "
    "relatives, and keep other state in a table"
)


class HandlerRows(Protocol):
    """A connection of the application that a handler uses. All methods but `call` block."""

    source: TicketSource
    # False for Django's `atomic`. Released programs use it in ways that cannot be exactly once.
    is_required: bool

    def run(self, statement: str, *parameters: object) -> Rows:
        """Run a statement, by itself unless the transaction is open."""

    def begin(self) -> None:
        """Open the transaction."""

    def prepare(self) -> None:
        """Raise an error if the handler has left the transaction in a state that must not commit."""

    def commit(self) -> None:
        """Commit the transaction."""

    def rollback(self) -> None:
        """Undo the transaction if it is open. Raise an error if the connection was lost."""

    def close(self) -> None:
        """Give the connection back."""

    async def call(self, function: Callable[[], Any]) -> Any:
        """Call a function that uses the other methods, from the event loop."""


class AlreadyDone(BaseException):
    """Leaves a handler whose rows an earlier attempt has committed."""


def receipt_key(kind: str, identity: bytes) -> str:
    """Return the key for work that has no ticket."""
    return f"{kind} {hashlib.blake2b(identity, digest_size=16).hexdigest()}"


@functools.cache
def warn_once(text: str) -> None:
    """Log a warning, unless this process has already."""
    log.warning("%s", text)


def reaches_tables(source: TicketSource, run: RunStatement, *, for_writing: bool = False) -> bool:
    """Return whether a session can use the tables now. Programs from before tickets must also work where it cannot."""
    [[has_rights, is_read_only]] = run(statements.PROBE_SESSION)
    if not has_rights:
        warn_once(
            f"a role or search_path in {source.title} cannot use tickets, so a crash can lose a task, "
            "or write the rows of an atomic one twice; grant it quorate_tickets, quorate_receipts and quorate_binding"
        )
        return False
    return not (for_writing and is_read_only)


def sqlstate_of(error: BaseException) -> str | None:
    """Return the code of a driver's error, which Django or SQLAlchemy may have wrapped."""
    cause = error.__cause__ or error
    return getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)


@dataclass(kw_only=True, slots=True)
class Duty:
    """One attempt of a job, step or event, in a process that has a database with tickets."""

    # Of the receipt; the same in all attempts.
    key: str
    owner: ReceiptOwner
    # Whether the worker has given up this attempt.
    is_over: Callable[[], bool]
    # Whether the handler has used its transaction in the cluster.
    has_used_tx: Callable[[], bool]
    # For results other than None. Without them, no result is kept.
    encode: Callable[[Any], bytes] | None = None
    decode: Callable[[bytes], Any] | None = None
    # Whether no other attempt is known. This only saves statements.
    is_first: bool = False
    # The database that has a ticket with this key, and the keys of other rows that it depends on, by their database.
    ticket_source: TicketSource | None = None
    evidence: dict[TicketSource, list[str]] = field(default_factory=dict)

    rows: HandlerRows | None = None
    # The database that has the receipt, and the result in it.
    receipt_source: TicketSource | None = None
    result: bytes = b""
    # Whether the attempt has failed for an outage or a conflict in PostgreSQL, so that it should not count.
    is_interrupted: bool = False

    def begin(self, rows: HandlerRows) -> None:
        """Open the transaction. Raise AlreadyDone if the work has a receipt."""
        assert self.rows is None, "a handler has one transaction"
        name = receipt_key("quorate", self.key.encode())
        self.rows = rows
        self._require_current()
        if not self.is_first and self.receipt_source is None:
            rows.run(statements.END_TRANSACTION, name)  # a worker that is paused would keep its row locks
            self._read_receipt(rows)
        if self.receipt_source is not None:
            raise AlreadyDone
        rows.begin()
        rows.run(statements.NAME_TRANSACTION.format(name))

    def abort(self, cause: BaseException | None = None) -> None:
        """Undo the transaction. The cause may be that another attempt has committed, so look for its receipt."""
        rows = self.rows
        if rows is None:
            return
        self.rows = None
        if cause is not None and sqlstate_of(cause) in _CONFLICTS:
            self.is_interrupted = True
        try:
            with contextlib.closing(rows):
                rows.rollback()
                self._read_receipt(rows)
        except Exception:  # noqa: BLE001  (the error of the handler is reported)
            self.is_interrupted = True

    def call(self, handler: Callable[[], Any]) -> Any:
        """Run a plain handler, and commit its rows. Return its result, or that of the attempt that has committed."""
        try:
            if self.receipt_source is None:
                return self._commit(handler())
        except (Exception, AlreadyDone) as error:
            self.abort(error)
            if self.receipt_source is None:
                raise
        finally:
            self.abort()
        return self._stored_result()

    async def wait_for(self, handler: Awaitable[Any]) -> Any:
        """Like `call`, for an asynchronous handler."""
        try:
            result = await handler
            if self.rows is None:
                return result
            return await self.rows.call(functools.partial(self._commit, result))
        except BaseException as error:
            if self.rows is not None and not isinstance(error, GeneratorExit):
                await self.rows.call(functools.partial(self.abort, error))
            elif not isinstance(error, AlreadyDone):
                raise
            if self.receipt_source is None or not isinstance(error, Exception | AlreadyDone):
                raise
        return self._stored_result()

    def encoded(self, result: object) -> bytes:
        """Return a result as a receipt has it."""
        if result is None or self.encode is None:
            return b""
        return self.encode(result)

    def _stored_result(self) -> Any:
        if not self.result or self.decode is None:
            return None
        return self.decode(self.result)

    def _require_current(self) -> None:
        if self.is_over():
            raise Fenced("this attempt was cancelled, has timed out or has lost its lease; its rows are not written")

    def _read_receipt(self, rows: HandlerRows) -> None:
        for (result,) in rows.run(statements.READ_RECEIPT, self.key):
            self.receipt_source = rows.source
            self.result = bytes(result)
            self.evidence = {}  # that attempt may not have seen them

    def _commit(self, result: Any) -> Any:
        rows = self.rows
        if rows is None:
            return result
        if inspect.isawaitable(result) and not rows.is_required:  # `atomic` on an `async def`, which has not begun
            self.abort()
            return result
        rows.prepare()
        self._require_current()
        if self.has_used_tx():
            if rows.is_required:
                raise UsageError(_CANNOT_JOIN)
            warn_once(f"the rows of an atomic handler may be written twice, because {_CANNOT_JOIN}")
            rows.commit()
        elif not rows.is_required and not reaches_tables(rows.source, rows.run):
            rows.commit()
        else:
            self._commit_with_receipt(rows, self.encoded(result))
        self.rows = None
        rows.close()
        return result

    def _commit_with_receipt(self, rows: HandlerRows, result: bytes) -> None:
        try:
            is_inserted = self._insert_receipt(rows, result)
        except Exception as error:
            if sqlstate_of(error) != _READ_ONLY:
                raise
            rows.commit()  # the handler has declared that it writes nothing, so this only runs its hooks
            return
        if not is_inserted:
            self.is_interrupted = True
            raise SourceError("another attempt has committed, or PostgreSQL has lost the cause of this work")
        rows.commit()
        self.receipt_source = rows.source
        self.result = result

    def _insert_receipt(self, rows: HandlerRows, result: bytes) -> bool:
        if rows.source is self.ticket_source:
            return bool(rows.run(statements.CLOSE_TICKET, result, self.key))
        keys = self.evidence.get(rows.source)
        if keys and rows.run(statements.COUNT_EVIDENCE, keys, keys)[0][0] < len(keys):
            return False
        return bool(rows.run(statements.INSERT_RECEIPT, self.key, msgspec.json.encode(self.owner).decode(), result))


latest: Final[contextvars.ContextVar[Duty | None]] = contextvars.ContextVar("duty", default=None)
"""Set by a worker in the task of a handler."""


def current_duty() -> Duty | None:
    """Return the duty of the calling code, while its handler runs."""
    duty = latest.get()
    if duty is None or attempts.uncommitted() is None:
        return None
    return duty


def with_rows(handler: Awaitable[Any]) -> Awaitable[Any]:
    """Return the call of a handler, followed by the commit of its rows in PostgreSQL."""
    duty = latest.get()
    return handler if duty is None else duty.wait_for(handler)
