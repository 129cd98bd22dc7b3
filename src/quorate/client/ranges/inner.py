"""A transaction over ranges inside the transaction of a job, a step, an event or `db.transaction()`."""

import contextlib
import weakref
from functools import partial
from typing import Any, Self, cast

from quorate.base.common.range_messages import Check
from quorate.client.locks import Held
from quorate.client.ranges.channel import Channel
from quorate.client.ranges.transaction import Named, RangeTransaction, owner_of
from quorate.client.transaction import Transaction
from quorate.kernel.errors import UsageError


class _PatientChannel:
    """A channel whose reads wait through an outage, if those of the outer transaction do."""

    def __init__(self, channel: Channel, patiently: Any) -> None:
        self._channel = channel
        self.ask, self.prepare, self.find_index = (
            partial(patiently, request) for request in (channel.ask, channel.prepare, channel.find_index)
        )

    def __getattr__(self, name: str) -> Any:
        return getattr(self._channel, name)

    pages = Channel.pages


class InnerTransaction(RangeTransaction):
    """A serializable transaction over ranges that commits with a transaction of the store; see `Participant`."""

    def __init__(self, outer: "Transaction | RangeTransaction", keyspace: str) -> None:
        owner_of(outer.db)
        self.keyspace = keyspace
        channel = self._shared_channel = outer.db.ranges(keyspace)._channel
        if patiently := None if isinstance(outer, RangeTransaction) else getattr(outer._executor, "patiently", None):
            channel = cast("Channel", _PatientChannel(channel, patiently))
        super().__init__(channel, "serializable", db=outer.db)
        self._stage = "open"
        self._part: Transaction | None = None
        # Weak, so that a transaction that is dropped releases its participants at once.
        self._outer = weakref.ref(outer)

    @property
    def store_transaction(self) -> "Transaction":
        """The outer transaction, for SQL. Raise UsageError if that is one over ranges."""
        if isinstance(outer := self.outer, RangeTransaction):
            raise UsageError("SQL cannot join the transaction of a keyspace; use db.transaction().tx_in(…)")
        return outer

    @property
    def outer(self) -> "Transaction | RangeTransaction":
        """The transaction that commits this one."""
        if (outer := self._outer()) is None:
            raise UsageError("the transaction has ended; use it inside its block or handler")
        return outer

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Do nothing: the outer transaction commits."""

    def maybe_begin_locally(self) -> bool:
        """Return True: it is open from the start."""
        return True

    def maybe_end_locally(self) -> bool:
        """Return True: the outer transaction commits."""
        return True

    def require(self, held: Held) -> None:
        """Commit the outer transaction only while this client holds a lock."""
        self.outer.require(held)

    def tx_in(self, keyspace: Named | str) -> RangeTransaction:
        """Return the part of the outer transaction in a keyspace."""
        return self.outer.tx_in(keyspace if isinstance(keyspace, str) else keyspace.name)

    async def commit(self) -> list[Any]:
        """Raise UsageError."""
        raise UsageError("this is a part of another transaction; call commit() on that one")

    async def changed_key(self) -> bytes | None:
        """Return a name for a key that has changed since this transaction read it, or None."""
        compared = self._compared()
        key = (await self._shared_channel.ask(Check(compared, self.read_time))).key if compared else None
        return None if key is None else b"%b %b" % (self.keyspace.encode(), key)

    async def prepare(self) -> "Transaction":
        """Return the commit of this transaction, and the commands of the services that have joined it."""
        if self._part is None:
            self._stage = "ended"
            self._part = cast("Transaction", await self._as_transaction())
        return self._part

    def finish(self, *, is_applied: bool) -> None:
        """End it, and release its advisory locks in the background."""
        self._stage = "ended"
        if is_applied and self._part is not None and self._writes:
            self._note_joint_commit(self._shared_channel, self._part.replies[-1])
        renewal, self._renewal = self._renewal, None
        if renewal is not None and self._claimed:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                renewal.get_loop().call_soon_threadsafe(self._release)

    def _release(self) -> None:
        if self.db is not None and not self.db.is_closed:
            self.db.spawn(self._unlock(self._shared_channel), "release advisory locks")
