"""Commits the block `exactly_once` or `atomic` of a task, a handler or a step together with the acknowledgement.

From the beginning of that block until the handler returns, the thread has a connection on the handler's transaction.
Django's commit there only keeps the rows for the worker, so the functions of `on_commit` are passed on with them.

The commit includes the handler's result, so the decorators above `atomic` return before it. One of them may release a
lock, and the next holder must see the rows. So a block below decorators begins only when those that have ended below
the same decorators have committed.
"""

import contextlib
import functools
import inspect
import logging
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, TypeVar, cast

from django.db import DEFAULT_DB_ALIAS, close_old_connections, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.hidden_errors import refusing_hidden_errors
from quorate.django.tickets.blocks import block_on_postgresql, is_in_transaction
from quorate.kernel.errors import UsageError
from quorate.services import attempts, handler_calls, running_loop, tickets

log = logging.getLogger("quorate.workers")

T = TypeVar("T")

_NOT_ASYNCHRONOUS: Final = "`atomic` cannot commit with an `async def`; use a plain `def`, with async_to_sync in it"


def watch_blocks(blocks: Iterable[transaction.Atomic]) -> None:
    """Decide at each call what the objects of some decorators `atomic` do."""
    for block in blocks:
        internals.replace_context(block, functools.partial(_entered, block))


def _source_of(wrapper: BaseDatabaseWrapper, *, is_required: bool) -> tickets.TicketSource | None:
    """Return the source of a connection to PostgreSQL on which the running handler can write its receipt."""
    source: Any = tickets.source_named(wrapper.alias)
    duty = tickets.current_duty()
    if source is None or duty is None or not source.is_postgresql:
        return None
    if duty.ticket_source is source or source.can_have_receipts(wrapper, duty, is_required=is_required):
        if not is_required:
            source.require_grants_of_atomic(wrapper)
        return cast("tickets.TicketSource", source)
    return None


def joining(function: Callable[..., T], blocks: Mapping[transaction.Atomic, list[str]]) -> Callable[..., T]:
    """Return a function for a worker, given the objects of its decorators `atomic`. Other callers notice no change."""
    watch_blocks(blocks)

    def call(*args: object, **options: object) -> T:
        result = function(*args, **options)
        if inspect.iscoroutine(result):
            result.close()
            raise UsageError(_NOT_ASYNCHRONOUS)
        return result

    return call


class JoiningWrapper(ClusterWrapper):
    """Can have its connection on the transaction of a handler."""

    _joining = staticmethod(joining)  # for `with_atomic_rows`

    def run_and_clear_commit_hooks(self) -> None:
        """Call the functions of `on_commit`, or pass them on to the handler's commit."""
        if self._attempt is None:
            super().run_and_clear_commit_hooks()
        elif hooks := internals.swap_commit_hooks(self, []):
            self._attempt.tx._after_commit += (functools.partial(_run_hooks, self.alias, hooks),)

    def on_commit(self, func: Callable[[], object], robust: bool = False) -> None:  # noqa: FBT001, FBT002
        """Register a function. After the handler's block, it must still wait for the handler's commit."""
        if self._is_joined and not self.in_atomic_block:
            with transaction.atomic(self.alias):
                super().on_commit(func, robust)
        else:
            super().on_commit(func, robust)

    def close(self) -> None:
        """Close the connection, unless the next query would then leave the handler's transaction."""
        if self.in_atomic_block or not self._is_joined:
            super().close()


def declared(function: Callable[..., T], using: str | None) -> Callable[..., T]:
    """Return a function with the decorator `exactly_once`."""
    if not callable(function):
        raise UsageError(
            f'write @exactly_once or @exactly_once(using="alias") directly on a function, got {function!r}'
        )
    if inspect.isfunction(function) and function in handler_calls.registered:
        raise UsageError(handler_calls.WRONG_ORDER % function.__name__)
    late_kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    if any(is_kind(function) for is_kind in late_kinds):
        raise _runs_later(function)

    @functools.wraps(function)
    def call(*args: object, **options: object) -> T:
        with (
            _declared_block(call, transaction.atomic(using)),
            refusing_hidden_errors(transaction.get_connection(using)),
        ):
            result = function(*args, **options)
            if inspect.iscoroutine(result) or inspect.isgenerator(result):
                result.close()
                raise _runs_later(function)
            return result

    handler_calls.declare(call, lambda: [tickets.source_named(using or DEFAULT_DB_ALIAS)])
    return call


def _runs_later(function: object) -> UsageError:
    return UsageError(f"exactly_once needs a plain `def`, but the body of {function!r} would run after its block")


def _declared_block(function: object, block: transaction.Atomic) -> contextlib.AbstractContextManager[None]:
    """Return the context of one call of a function with `exactly_once`. Raise UsageError if it could be repeated."""
    handler = handler_calls.running.get()
    attempt = attempts.uncommitted()
    if handler is None and attempt is None:  # no worker runs it
        handler_calls.refuse_if_undeclared()
        return block
    wrapper = transaction.get_connection(block.using)
    source = _source_of(wrapper, is_required=True)
    is_joined = isinstance(wrapper, JoiningWrapper) and wrapper._is_joined
    if source is None and not isinstance(wrapper, JoiningWrapper):
        reason = f'its ENGINE is {wrapper.settings_dict["ENGINE"]!r}, and not "quorate.django.postgresql"'
        if wrapper.vendor == "postgresql":
            reason = (
                'it has no tickets; add "quorate.django" to INSTALLED_APPS, give TASKS a LOCATION, and run migrate; '
                "`manage.py check` names other causes"
            )
    elif not wrapper.settings_dict["AUTOCOMMIT"]:
        reason = "its setting AUTOCOMMIT is off"
    elif handler is None or attempt is None or handler.thread_id != threading.get_ident():
        reason = "the function does not run in the thread of a handler that is a plain `def`"
    elif source is None and not is_joined and is_in_transaction(wrapper):
        reason = "another transaction is open; put exactly_once around it"
    else:
        layers = handler.layers
        above = layers[: layers.index(function)] if function in layers else layers
        if source is not None:
            return block_on_postgresql(source, block, handler_calls.modules_of(above), is_required=True)
        return _block_of_handler(block, handler_calls.modules_of(above), is_required=True)
    raise UsageError(f"exactly_once cannot commit the database {wrapper.alias!r} with this handler: {reason}")


def _entered(block: transaction.Atomic) -> contextlib.AbstractContextManager[None]:
    handler = handler_calls.running.get()
    above = handler.blocks.get(block) if handler else None
    wrapper = transaction.get_connection(block.using)
    if not isinstance(wrapper, JoiningWrapper):
        is_own = handler is not None and handler.thread_id == threading.get_ident() and running_loop() is None
        may_join = is_own and wrapper.settings_dict["AUTOCOMMIT"]
        if may_join and above is not None and (source := _source_of(wrapper, is_required=False)):
            return block_on_postgresql(source, block, above, is_required=False)
    elif above is not None and running_loop() is not None:  # from Python 3.15 on, the block is entered in the coroutine
        raise UsageError(_NOT_ASYNCHRONOUS)
    return _block_of_handler(block, above, is_required=False)


@contextlib.contextmanager
def _block_of_handler(block: transaction.Atomic, above: list[str] | None, *, is_required: bool) -> Iterator[None]:
    """Run a block. `above` has the modules of the decorators above it, or is None if it is not the handler's own."""
    handler = handler_calls.running.get()
    attempt = attempts.uncommitted()
    wrapper = transaction.get_connection(block.using)
    if not isinstance(wrapper, JoiningWrapper):
        with block:
            yield
        return
    from quorate.sql.databases import joined_sources  # a site on PostgreSQL does not load the SQL engine

    with contextlib.ExitStack() as joined:
        ending = None
        decorators = []
        is_outermost = wrapper.settings_dict["AUTOCOMMIT"] and not wrapper.in_atomic_block
        if handler and attempt and above is not None and is_outermost and not wrapper._is_joined:
            try:
                joined.enter_context(_connection_on(attempt, wrapper))
                ending = handler.ending
                decorators = above
            except joined_sources.OtherClusterError as error:
                if is_required:
                    raise
                _warn_once(f"atomic({wrapper.alias!r}) commits at its end, and may be repeated: {error}")
        if decorators:
            with wrapper.wrap_database_errors:
                joined_sources.await_commits(wrapper._database, decorators)
        with block:
            yield
            if is_outermost and wrapper._is_joined and not (wrapper.needs_rollback or wrapper.closed_in_transaction):
                _prepare_commit(wrapper, decorators)
        if ending is not None and not wrapper.closed_in_transaction:
            # What other decorators write or enqueue from now on may depend on these rows, so it commits with them.
            ending.push(joined.pop_all())


def _prepare_commit(wrapper: JoiningWrapper, decorators: list[str]) -> None:
    """Raise the error of a deferred constraint where Django would, so that only this block is undone."""
    from quorate.sql.databases import joined_sources

    with wrapper.wrap_database_errors:
        if joined_sources.may_violate_constraint(wrapper._database):
            wrapper.check_constraints()
        joined_sources.promise_commit(wrapper._database, decorators)


@functools.cache
def _warn_once(text: str) -> None:
    log.warning("%s", text)


@contextlib.contextmanager
def _connection_on(attempt: attempts.WorkAttempt, wrapper: JoiningWrapper) -> Iterator[None]:
    from quorate.sql.databases import joined_sources

    own = {name: getattr(wrapper, name) for name in internals.CONNECTION_STATE}
    name = (wrapper, wrapper.settings_dict["NAME"])  # `connect` also prepares the wrapper, of which each thread has one
    wrapper._attempt = attempt
    try:
        with joined_sources.joining(attempt), wrapper.wrap_database_errors:
            if kept := joined_sources.reuse(attempt, name):
                (wrapper.connection, wrapper.close_at), wrapper.closed_in_transaction = kept, False
                wrapper.autocommit = True
            else:
                wrapper.connect()
        connection = wrapper._database
        try:
            yield
            if not wrapper.closed_in_transaction:
                joined_sources.keep(attempt, name, connection, wrapper.connection, wrapper.close_at)
        finally:
            if connection.in_transaction:  # it was closed inside the block, which must undo its rows
                connection.rollback()
    finally:
        wrapper._attempt = None
        wrapper.after_transaction()
        vars(wrapper).update(own)


def _run_hooks(alias: str, hooks: list[Any]) -> None:
    try:
        internals.swap_commit_hooks(connections[alias], hooks)
        connections[alias].run_and_clear_commit_hooks()
    finally:
        close_old_connections()
