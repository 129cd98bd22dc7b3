"""Commits the rows of a transaction with row locks together with a job, a step, an event or `db.transaction()`."""

import sqlite3
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from quorate.base.common.sql_errors import SerializationFailure
from quorate.client import Transaction
from quorate.client.lock_cycles import enclosing_names
from quorate.kernel.errors import Conflict, Denied, HistoryCollected, Refused, TimedOut
from quorate.services import run_function
from quorate.sql.concurrent.commits import ATTEMPT_COUNT_MAX, build, check_temporary_keys, commit_on_node, suits_node
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.databases.commits import Commit, _has_happened
from quorate.sql.databases.joined import OVER
from quorate.sql.databases.keys import PASSING
from quorate.sql.databases.store import Store
from quorate.sql.databases.turn import turn_name

T = TypeVar("T")


def _is_out_of_order(outer: weakref.ref[Transaction], own: Store) -> bool:
    """Return whether a transaction has a lock, or a later database. Waits in the order of names form no cycle."""
    if (tx := outer()) is None:
        return False
    return bool(enclosing_names() - {tx._handler_lock}) or any(
        turn_name(store.pages) > turn_name(own.pages)
        and (not isinstance(one, RowParticipant) or one._tx.has_turn or (one._tx.holder and one._tx.holder.held))
        for store, one in list(tx.participants.items())
        if isinstance(store, Store)
    )


class RowParticipant:
    """A database in a transaction of the store; see `quorate.client.Transaction.participants`."""

    def __init__(
        self, connection: sqlite3.Connection, driver: Driver, finish_rows: Callable[..., Any], outer: Transaction
    ) -> None:
        assert driver.tx is not None, "its transaction is open from the start"
        self.connection = connection
        self._driver, self._tx, self._finish_rows = driver, driver.tx, finish_rows
        self._outer = weakref.ref(outer)
        self._was_returned = self._has_committed = False
        self._store = driver.space.session.store
        # Other commits wait from `prepare` on. So it comes last, and databases come in one order for all.
        self.rank = (self._store.pages.keys.name, self._store.name)
        self._part: Transaction | None = None
        self._make: Callable[[], Commit] | None = None
        self._version: Commit | None = None
        self._attempt_count = 0
        self._finalizer = weakref.finalize(self, driver.abandon, OVER)
        self._finalizer.atexit = False
        # Called after the commit. From then on another transaction may have the driver.
        self.pass_on: Callable[[], None] | None = None
        self._finishing = threading.Lock()
        driver.clock.may_hide_deadlock = partial(_is_out_of_order, self._outer, self._store)

    def has_raised(self, error: BaseException) -> bool:
        """Return whether an error is a conflict of one of its statements, also inside an error of an ORM."""
        is_of_django = type(error).__module__ == "django.db.utils"
        cause, holder = error.__cause__ if is_of_django else getattr(error, "orig", error), self._tx.holder
        return isinstance(cause, SerializationFailure) and holder is not None and cause._transaction == holder.id

    async def prepare(self) -> Transaction:
        """Return the commands that write the pages, and those of the services that have joined the connection."""
        if self._part is None:
            pages, tx = self._store.pages, self._tx
            if tx.trigger_events:  # `finish_rows` fires them, and they may change how the rows have to be sent
                await self._in_thread(bool)
            if self._make is None and (tx.orphans.rows or tx.space.temporary.needs_full_check):
                await self._in_thread(check_temporary_keys)
            part = pages.db.transaction()
            has_failed = tx.failure or tx.refusal or (tx.holder and tx.holder.refusal)
            if self._may_carry():
                part._carrier = self._carry
            elif tx.space.log or tx.writes_pages or tx.read_tables or has_failed or self.connection.in_transaction:
                if self._make is None:
                    make = await self._in_thread(build)
                    self._make = make
                self._version = self._make()
                await self._version.prepare()
                await pages.keys.add(self._version.write, part)
            self._driver.before_commit()
            for step in tx.steps:
                await step(part)
            self._part = part
        return self._part

    def _may_carry(self) -> bool:
        outer = self._outer()
        if outer is None or not outer._may_be_carried or self._was_returned or not self._tx.space.log:
            return False
        return suits_node(self._tx) and sum(isinstance(one, RowParticipant) for one in outer.participants.values()) == 1

    async def _carry(self, args: list[bytes]) -> Any:
        """Send the whole transaction of the store to the coordinator, with the rows."""
        if self._has_committed:
            raise Conflict("an earlier request has committed this transaction")
        if (answer := await self._in_thread(partial(commit_on_node, attached=args[1]))) is None:
            self._was_returned = True
            raise Conflict("the node has not committed the rows; nothing was applied")
        self._has_committed = True
        if answer.replies is None:
            raise TimedOut("the transaction has committed, but its replies were lost")
        return answer.replies

    async def _in_thread(self, how: Callable[[RowTransaction], T]) -> T:
        try:
            built: T = await run_function(self._finish_rows, how)
        except sqlite3.Error as cause:
            if isinstance(cause.__cause__, (*PASSING, Denied)):
                raise cause.__cause__ from None
            is_conflict = isinstance(cause, SerializationFailure) or isinstance(cause.__cause__, HistoryCollected)
            text = f"the SQL transaction was not committed: {cause}; nothing was applied"
            raise (Conflict if is_conflict else Refused)(text) from cause
        return built

    async def maybe_begin_again(self) -> bool:
        """Return whether the node has returned the rows, or another commit has taken the place of this one."""
        pages, version = self._store.pages, self._version
        if self._was_returned and self._part is not None and self._part._carrier:
            self._part = None
            return True
        self._attempt_count += 1
        if version is None or self._tx.has_turn or self._attempt_count >= ATTEMPT_COUNT_MAX:
            return False
        is_sent = self._part is not None
        if (await pages.read_head()).tag == version._base.tag or (is_sent and await _has_happened(pages, version.head)):
            return False
        self._part = self._version = self._make = None
        return True

    def finish(self, *, is_applied: bool) -> None:
        """Release the locks."""
        with self._finishing:
            if self._finalizer.alive:
                self._release(is_applied=is_applied)
                if is_applied and self.pass_on is not None:
                    self._finalizer.detach()
                    self.pass_on()

    def _release(self, *, is_applied: bool) -> None:
        session, version, self._version = self._driver.space.session, self._version, None
        self._part = self._make = None
        self._driver.space.temporary.is_committed = is_applied
        head = version.head if version is not None and is_applied else None
        if version is not None and (ticket := session.ticket) is not None:
            session.ticket = None
            session._call_soon(lambda: self._store.writers.end_after(ticket, head))
        if head is not None:
            self._store.latest = (head, self._store.presence.now())
            self._store.note_commit(session.runner.call_soon)
        self._driver.abandon(OVER)
