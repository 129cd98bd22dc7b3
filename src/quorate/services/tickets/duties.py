"""The transaction of a handler in PostgreSQL: it stays open until the handler returns, and commits with a receipt.

The receipt is the last row that it writes. Its unique key lets only one attempt commit, and it has the result for all
later ones. An adapter calls `Duty.begin` at the first block, and the worker wraps the handler in `call` or `wait_for`.
"""

import contextlib
import contextvars
import functools
import hashlib
import inspect
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import msgspec

from quorate.kernel.errors import Fenced, UsageError
from quorate.services import attempts
from quorate.services.tickets import statements
from quorate.services.tickets.calls import ReceiptOwner
from quorate.services.tickets.grants import Access, grant_for, probe_session
from quorate.services.tickets.interruptions import READ_ONLY, Interruption, interruption_in, is_own_timeout, sqlstate_of
from quorate.services.tickets.sources import Rows, SourceError, TicketSource, log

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

    def commit_alone(self, statement: str, *parameters: object) -> Rows:
        """Run a statement and commit it, while the transaction is not open."""

    def reconnect(self) -> None:
        """Replace the connection, while the transaction is not open."""

    def begin(self, statement: str) -> None:
        """Open the transaction with a statement that has no parameters and no rows."""

    def prepare(self) -> None:
        """Raise an error if the handler has left the transaction in a state that must not commit."""

    def commit(self) -> None:
        """Commit the transaction."""

    def commit_with(self, statement: str, *parameters: object) -> bool | None:
        """Insert a receipt and commit, in one round trip. Return False if the table of receipts has refused the row.

        Return None, and do nothing, if this connection cannot do that now.
        """

    def rollback(self) -> None:
        """Undo the transaction if it is open. Raise an error if the connection was lost."""

    def interruption_elsewhere(self, error: BaseException) -> Interruption | None:
        """Return whether an error of the handler comes from its connection to another database."""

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


@dataclass(kw_only=True, slots=True)
class Duty:
    """One attempt of a job, step or event, in a process that has a database with tickets.

    It is in one of three states. It has no transaction; or `rows` is its open transaction; or the work is done, and
    `receipt_source` has the receipt. A done attempt returns the result in that receipt, whichever attempt wrote it.
    """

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
    # The database and the schema that have a ticket with this key.
    ticket_source: TicketSource | None = None
    ticket_schema: str = ""
    # The keys of other rows that it depends on, by their database.
    evidence: dict[TicketSource, list[str]] = field(default_factory=dict)

    rows: HandlerRows | None = None
    # Whether it has ever had a transaction.
    has_begun: bool = False
    # The database that has the receipt, and the result in it.
    receipt_source: TicketSource | None = None
    result: bytes = b""
    # The owner in a receipt that this attempt has found, as JSON.
    found_owner: str = ""
    # What PostgreSQL has done to a failed attempt, and in which database if that is known; see `interruptions.py`.
    interruption: Interruption | None = None
    interrupted_source: TicketSource | None = None
    begun_at: float = field(default_factory=lambda: time.monotonic())  # noqa: PLW0108  (a simulation replaces it)

    @property
    def is_done(self) -> bool:
        """Whether this attempt or an earlier one has committed."""
        return self.receipt_source is not None

    @property
    def transaction_name(self) -> str:
        """The `application_name` of the transactions of all attempts."""
        return receipt_key("quorate", self.key.encode())

    def interrupt(self, interruption: Interruption | None, source: TicketSource | None) -> None:
        """Record why the attempt fails. The first cause is the one that counts."""
        if self.interruption is None:
            self.interruption = interruption
            self.interrupted_source = source

    def begin(self, rows: HandlerRows) -> None:
        """Open the transaction. Raise AlreadyDone if the work has a receipt."""
        assert self.rows is None, "a handler has one transaction"
        self.rows = rows
        self.has_begun = True
        self._require_current()
        try:
            self._open(rows)
        except Exception as error:
            if not self._has_lost_connection(rows):
                raise
            # The connection may have been dead for a long time. Only the failure of a new one is an interruption.
            try:
                rows.reconnect()
            except Exception:  # noqa: BLE001  (the first error says more)
                self.interrupt(Interruption.UNREACHABLE, rows.source)
                raise error from error.__cause__
            self._open(rows)

    def _open(self, rows: HandlerRows) -> None:
        name = self.transaction_name
        self._schema_in(rows)  # so that a missing table is reported before the handler's work
        if not (self.is_first or self.is_done) and (rows.is_required or self._may_write_receipt(rows)):
            rows.run(statements.END_TRANSACTION, name)  # a worker that is paused would keep its row locks
            self._read_receipt(rows)
        if self.is_done:
            raise AlreadyDone
        rows.begin(statements.NAME_TRANSACTION.format(name))

    @staticmethod
    def _has_lost_connection(rows: HandlerRows) -> bool:
        try:
            rows.rollback()
        except Exception:  # noqa: BLE001  (of any driver)
            return True
        return False

    def abort(self, cause: BaseException | None = None) -> None:
        """Undo the transaction. The cause may be that another attempt has committed, so look for its receipt.

        That also settles a commit whose answer was lost, if the server can be reached again.
        """
        rows = self.rows
        if rows is None:
            return
        self.rows = None
        if cause is not None and (interruption := interruption_in(cause)):
            self.interrupt(interruption, rows.source)
        with contextlib.suppress(Exception), contextlib.closing(rows):  # the error of the handler is reported
            if self._has_lost_connection(rows):
                if not is_own_timeout(cause):
                    self.interrupt(Interruption.DISCONNECTED, rows.source)
                rows.reconnect()
            elif cause is not None:
                self.interrupt(rows.interruption_elsewhere(cause), None)
            self._read_receipt(rows)

    def call(self, handler: Callable[[], Any]) -> Any:
        """Run a plain handler, and commit its rows. Return its result, or that of the attempt that has committed."""
        try:
            if not self.is_done:
                return self._commit(handler())
        except (Exception, AlreadyDone) as error:
            self.abort(error)
            if not self.is_done:
                raise
        finally:
            self.abort()
        return self.stored_result()

    async def wait_for(self, handler: Awaitable[Any]) -> Any:
        """Like `call`, for an asynchronous handler.

        An error becomes the stored success only if it has left the transaction, and the receipt of another attempt
        explains it. So the error of a handler without a transaction stands, also in a repetition. So does a
        cancellation, which the worker waits for.
        """
        try:
            result = await handler
            if self.rows is None:
                return result
            return await self.rows.call(functools.partial(self._commit, result))
        except GeneratorExit:  # the coroutine is being destroyed, and can await nothing
            raise
        except AlreadyDone as error:
            await self._abort_from_loop(error)
        except Exception as error:
            had_transaction = self.rows is not None
            await self._abort_from_loop(error)
            if not (had_transaction and self.is_done):
                raise
        except BaseException as cancellation:
            await self._abort_from_loop(cancellation)
            raise
        return self.stored_result()

    async def _abort_from_loop(self, cause: BaseException) -> None:
        if self.rows is not None:
            await self.rows.call(functools.partial(self.abort, cause))

    def encoded(self, result: object) -> bytes:
        """Return a result as a receipt has it."""
        if result is None or self.encode is None:
            return b""
        return self.encode(result)

    def stored_result(self) -> Any:
        """Return the result in the receipt."""
        if not self.result or self.decode is None:
            return None
        return self.decode(self.result)

    def _require_current(self) -> None:
        if self.is_over():
            raise Fenced("this attempt was cancelled, has timed out or has lost its lease; its rows are not written")

    def _schema_in(self, rows: HandlerRows) -> str:
        """Return the schema for the receipt. That of a ticket belongs beside the ticket, where the sweep looks."""
        if rows.source is self.ticket_source:
            return self.ticket_schema
        return rows.source.require_schema(rows.run)

    def _run(self, rows: HandlerRows, statement: str, *parameters: object) -> Rows:
        return rows.run(statements.qualify(statement, self._schema_in(rows)), *parameters)

    def _read_receipt(self, rows: HandlerRows) -> None:
        if self.is_done or not (found := self._run(rows, statements.READ_RECEIPT, self.key)):
            return
        confirm = statements.qualify(statements.CONFIRM_RECEIPT, self._schema_in(rows))
        for result, _ in rows.commit_alone(confirm, self.key):
            self.receipt_source = rows.source
            self.result = bytes(result)
            self.found_owner = found[0][1]
            self.evidence = {}  # that attempt may not have seen them

    def _may_write_receipt(self, rows: HandlerRows) -> bool:
        """Ask the session. Programs from before tickets must also work with a role that has no grant."""
        schema = self._schema_in(rows)
        access, role = probe_session(rows.run, schema, "quorate_receipts")
        if access in (Access.WRITES, Access.READS):
            return True
        warn_once(
            f"the rows of an atomic handler may be written twice, because the role {role!r} cannot write receipts in "
            f"{rows.source.title}; run: {grant_for(role, schema)}"
        )
        return False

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
        elif not rows.is_required and not self._may_write_receipt(rows):
            rows.commit()
        else:
            self._commit_with_receipt(rows, self.encoded(result))
        self.rows = None
        rows.close()
        return result

    def _commit_with_receipt(self, rows: HandlerRows, result: bytes) -> None:
        try:
            is_committed = self._commit_in_one_trip(rows, result)
            is_inserted = self._insert_receipt(rows, result) if is_committed is None else is_committed
        except Exception as error:
            if sqlstate_of(error) != READ_ONLY:
                raise
            rows.commit()  # the handler has declared that it writes nothing, so this only runs its hooks
            return
        if not is_inserted:
            self.interrupt(Interruption.CONFLICT, rows.source)
            raise SourceError("another attempt has committed, or PostgreSQL has lost the cause of this work")
        if not is_committed:
            rows.commit()
        self.receipt_source = rows.source
        self.result = result

    def _commit_in_one_trip(self, rows: HandlerRows, result: bytes) -> bool | None:
        if rows.source is not self.ticket_source:
            return None
        statement = statements.qualify(statements.CLOSE_TICKET_OR_FAIL, self.ticket_schema)
        return rows.commit_with(statement, self.key, result)

    def _insert_receipt(self, rows: HandlerRows, result: bytes) -> bool:
        if rows.source is self.ticket_source:
            return bool(self._run(rows, statements.CLOSE_TICKET, result, self.key))
        keys = self.evidence.get(rows.source)
        if keys and self._run(rows, statements.COUNT_EVIDENCE, keys, keys)[0][0] < len(keys):
            return False
        owner = msgspec.json.encode(self.owner).decode()
        return bool(self._run(rows, statements.INSERT_RECEIPT, self.key, owner, result))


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
