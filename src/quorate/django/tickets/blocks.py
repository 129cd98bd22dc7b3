"""The block `exactly_once` or `atomic` of a handler, on PostgreSQL.

As on our own tables, the transaction lasts until the handler returns. So a decorator above the block may release its
lock before the commit. Advisory locks make the next block below that decorator wait for this commit.
"""

import contextlib
import contextvars
import logging
from collections.abc import Callable, Iterator
from typing import Any, Final

from django.db import IntegrityError, InterfaceError, OperationalError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.django.tickets import round_trips
from quorate.django.tickets.outages import connection_failure
from quorate.django.tickets.outbox import run_on
from quorate.django.tickets.watchers import existing_outbox, watcher_of
from quorate.kernel.errors import UsageError
from quorate.services import attempts, handler_calls, tickets

log = logging.getLogger("quorate.workers")

_LOCK: Final = "hashtextextended('quorate ' || CAST(%s AS text), 0)"
_PROMISE_COMMIT: Final = f"SELECT pg_advisory_xact_lock_shared({_LOCK})"
_AWAIT_COMMITS: Final = f"SELECT set_config('lock_timeout', '5s', true), pg_advisory_xact_lock({_LOCK})"
_LOCK_TIMEOUT: Final = "55P03"
# Transaction statuses of libpq.
_IDLE: Final = 0
_IN_ERROR: Final = 3


class DjangoRows:
    """See `HandlerRows`. Only the thread of the handler uses it."""

    def __init__(
        self, source: tickets.TicketSource, wrapper: BaseDatabaseWrapper, above: list[str], *, is_required: bool
    ) -> None:
        self.source = source
        self.is_required = is_required
        self._wrapper = wrapper
        self._above = above
        self._driver: Any = None
        self._block: transaction.Atomic | None = None
        self._hooks: list[Any] = []

    def run(self, statement: str, *parameters: object) -> tickets.Rows:
        """Run a statement."""
        return run_on(self._wrapper, statement, *parameters)

    commit_alone = run

    def reconnect(self) -> None:
        """Open another connection."""
        self._driver = None
        self._wrapper.close()
        self._wrapper.ensure_connection()

    def interruption_elsewhere(self, error: BaseException) -> tickets.Interruption | None:
        """Recognize the failure of another entry of DATABASES, such as a replica."""
        failure = connection_failure(error)
        return None if failure is None else failure.interruption

    def begin(self, statement: str) -> None:
        """Open the transaction with a statement."""
        for module in self._above:
            try:
                self.run(_AWAIT_COMMITS, module)
            except OperationalError as error:
                if tickets.sqlstate_of(error) != _LOCK_TIMEOUT:
                    raise
        block = transaction.atomic(self._wrapper.alias)
        block.__enter__()
        self._block = block
        self._driver = self._wrapper.connection
        if round_trips.can_join_statements(self._wrapper) and self._driver.info.transaction_status == _IDLE:
            round_trips.begin_with(self._wrapper, statement)
        else:
            self.run(statement)

    @property
    def is_broken(self) -> bool:
        """Whether the transaction can only be rolled back."""
        wrapper = self._wrapper
        return bool(wrapper.needs_rollback or self._driver.info.transaction_status == _IN_ERROR)

    def keep_open(self) -> None:
        """Handle the end of the block. The decorators above it think that it has committed."""
        if self._above:
            self._wrapper.check_constraints()
        for module in self._above:
            self.run(_PROMISE_COMMIT, module)
        self._wrapper.close = lambda: None  # type: ignore[method-assign]  # for `close_old_connections`

    def prepare(self) -> None:
        """Refuse a transaction in which a statement has failed after the block, and add the last tickets."""
        self._wrapper.validate_no_broken_transaction()
        watcher_of(self._wrapper).prepare_commit()

    def commit(self) -> None:
        """Commit, and keep the functions of `on_commit` for `close`."""
        hooks = internals.swap_commit_hooks(self._wrapper, [])
        self._leave(None)
        self._hooks = hooks

    def commit_with(self, statement: str, *parameters: object) -> bool | None:
        """See `HandlerRows`. If the handler has enqueued tasks last, their tickets travel with COMMIT instead."""
        wrapper = self._wrapper
        outbox = existing_outbox(wrapper)
        is_settled = outbox is None or outbox.is_settled
        if wrapper.savepoint_ids or not round_trips.can_join_statements(wrapper) or not is_settled:
            return None
        try:
            self.run(statement + round_trips.AND_COMMIT, *parameters)
        except IntegrityError as error:
            cause: Any = error.__cause__
            if cause.diag.table_name != "quorate_receipts":  # a deferred constraint of the handler's rows
                raise
            return False
        self.commit()  # for Django's own state; the driver sends nothing
        return True

    def rollback(self) -> None:
        """Undo the transaction. Django connects again without a word, so ask the former connection."""
        is_closed_by_handler = self._wrapper.closed_in_transaction
        self._leave(Exception)
        driver = self._driver or self._wrapper.connection
        is_lost = self._wrapper.errors_occurred if driver is None else driver.closed
        if is_lost and not is_closed_by_handler:
            raise InterfaceError("the connection was lost")

    def _leave(self, error: type[Exception] | None) -> None:
        block = self._block
        self._block = None
        if block is not None:
            vars(self._wrapper).pop("close", None)
            block.__exit__(error, None, None)

    def close(self) -> None:
        """Call the functions of `on_commit`. The work is done, so an error is only logged."""
        if self._hooks:
            contextvars.copy_context().run(self._run_hooks)

    def _run_hooks(self) -> None:
        attempts.latest.set(None)
        handler_calls.running.set(None)
        internals.swap_commit_hooks(self._wrapper, self._hooks)
        try:
            self._wrapper.run_and_clear_commit_hooks()
        except Exception:
            log.exception("a function of on_commit has failed after the commit")

    async def call(self, function: Callable[[], Any]) -> Any:
        """Do nothing: the loop has given up a thread that still runs, and that ends the transaction itself."""
        del function


def is_in_transaction(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether a connection is in a block, or has turned autocommit off."""
    return bool(wrapper.in_atomic_block or (wrapper.connection and not wrapper.autocommit))


def block_on_postgresql(
    source: tickets.TicketSource, block: transaction.Atomic, above: list[str], *, is_required: bool
) -> contextlib.AbstractContextManager[None]:
    """Return the context of a handler's block. `above` has the modules of the decorators above it."""
    wrapper = transaction.get_connection(block.using)
    duty = tickets.current_duty()
    assert duty is not None, "a worker runs it"
    if duty.rows is not None and duty.rows.source is source:
        duty.rows.is_required |= is_required
        return transaction.atomic(block.using)  # a savepoint, also for a durable block
    if duty.rows is not None:
        reason = f"the handler already commits with {duty.rows.source.title}"
    elif is_in_transaction(wrapper):
        reason = "another transaction is open; put exactly_once around it"
    else:
        return _first_block(duty, DjangoRows(source, wrapper, above, is_required=is_required))
    if is_required:
        raise UsageError(f"exactly_once cannot commit the database {wrapper.alias!r} with this handler: {reason}")
    tickets.warn_once(f"atomic({wrapper.alias!r}) commits at its end, and may be repeated: {reason}")
    return block


@contextlib.contextmanager
def _first_block(duty: tickets.Duty, rows: DjangoRows) -> Iterator[None]:
    try:
        duty.begin(rows)
        yield
        if rows.is_broken:  # as after `set_rollback(True)`
            duty.abort()
            return
        rows.keep_open()
    except BaseException as error:
        duty.abort(error)
        raise
