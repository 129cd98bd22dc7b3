"""Synchronous transactions, watches, locks and keyspaces."""

import contextlib
import sys
from collections.abc import Iterator
from types import TracebackType
from typing import Any, Protocol, Self

from quorate.api.blocking import signatures
from quorate.api.blocking.bridge import Twin, blocking, immediate, wrapped
from quorate.api.blocking.ranges import SyncRangeKeyspace, SyncRangeTransaction
from quorate.client import (
    Held,
    KeyChange,
    Keyspace,
    KeyspaceSession,
    Lock,
    Transaction,
    Watch,
)
from quorate.services import leaving_on_sigterm


class DjangoConnection(Protocol):
    """`django.db.connection` as type checkers know it. Only the settings tell whether services can join it."""

    alias: str
    settings_dict: dict[str, Any]


class SyncTransaction(Twin[Transaction]):
    """See `Transaction`."""

    get = signatures.get(Transaction.get)
    get_many = signatures.get_many(Transaction.get_many)
    scan = signatures.scan_pairs(Transaction.scan)
    find = signatures.find(Transaction.find)
    commit = blocking(Transaction.commit)
    put = immediate(Transaction.put)
    delete = immediate(Transaction.delete)
    execute = immediate(Transaction.execute)
    require = immediate(Transaction.require)
    expect = immediate(Transaction.expect)

    @property
    def replies(self) -> list[Any]:
        """After the commit, the replies to its commands."""
        return self._inner.replies

    def tx_in(self, keyspace: SyncRangeKeyspace | str) -> SyncRangeTransaction:
        """Return the part of this transaction in a keyspace in ranges; see `Transaction.tx_in`."""
        return SyncRangeTransaction(
            self._loop, self._inner.tx_in(keyspace if isinstance(keyspace, str) else keyspace._inner)
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loop.run(self._inner.__aexit__(kind, error, trace))


class SyncWatch(Twin[Watch]):
    """See `Watch`."""

    def __enter__(self) -> Self:
        self._loop.run(self._inner.start())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._loop.is_closed:
            self._loop.run(self._inner.aclose())

    def __iter__(self) -> Iterator[KeyChange]:
        return self if self._inner.is_started else self._iterate()

    def _iterate(self) -> Iterator[KeyChange]:
        """Start the watch; close it when the iteration ends."""
        with self:
            yield from self

    def __next__(self) -> KeyChange:
        try:
            return self._loop.run(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


class SyncLock(Twin[Lock]):
    """See `Lock`. The block cannot be cancelled: pass `while_held=held` to writes, or look at `held.remaining`."""

    _held: Held | None = None

    def __enter__(self) -> Held:
        self._held = self._loop.run(self._inner.acquire())
        self._inner.enter_block()
        return self._held

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._held is not None, "the block was entered"
        if self._inner.is_inherited:
            return
        self._loop.run(self._inner.release())
        self._inner.report_loss(error)


class SyncLeadership(SyncLock):
    """A candidate's lock. In the main thread, SIGTERM raises SystemExit, so that the block ends and releases it."""

    def __enter__(self) -> Held:
        with contextlib.ExitStack() as stack:
            stack.enter_context(leaving_on_sigterm(sys.exit))
            held = super().__enter__()
            self._sigterm = stack.pop_all()
        return held

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._sigterm:
            super().__exit__(kind, error, trace)


class SyncKeyspace(Twin[Keyspace]):
    """See `Keyspace`."""

    @property
    def name(self) -> str:
        """The name of the keyspace."""
        return self._inner.name

    get = signatures.get(Keyspace.get)
    get_many = signatures.get_many(Keyspace.get_many)
    put = blocking(Keyspace.put)
    delete = blocking(Keyspace.delete)
    siblings = signatures.siblings(Keyspace.siblings)
    resolve = blocking(Keyspace.resolve)
    increment = blocking(Keyspace.increment)
    add = blocking(Keyspace.add)
    remove = blocking(Keyspace.remove)
    members = blocking(Keyspace.members)
    set_fields = blocking(Keyspace.set_fields)
    remove_fields = blocking(Keyspace.remove_fields)
    fields = blocking(Keyspace.fields)
    session = wrapped(Keyspace.session, lambda *given: SyncKeyspaceSession(*given), "SyncKeyspaceSession")  # noqa: PLW0108  (defined below)


class SyncKeyspaceSession(SyncKeyspace):
    """See `KeyspaceSession`."""

    export = immediate(KeyspaceSession.export)
