"""A transaction over ranges inside the transaction of a job, a step, an event or `db.transaction()`."""

import weakref
from typing import TYPE_CHECKING, Any, Self

from quorate.client.locks import Held
from quorate.client.ranges.channel import Channel
from quorate.client.ranges.transaction import RangeTransaction
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.client.ranges.keyspace import RangeKeyspace
    from quorate.client.transaction import Transaction


class InnerTransaction(RangeTransaction):
    """A serializable transaction over ranges that commits with a transaction of the store; see `Participant`."""

    def __init__(self, channel: Channel, outer: "Transaction | RangeTransaction") -> None:
        super().__init__(channel, "serializable", db=outer.db)
        # Weak, so that a transaction that is dropped releases its participants at once.
        self._outer = weakref.ref(outer)
        self._stage = "open"
        self._part: Transaction | None = None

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

    def tx_in(self, keyspace: "RangeKeyspace | str") -> RangeTransaction:
        """Return the part of the outer transaction in a keyspace."""
        return self.outer.tx_in(keyspace)

    async def commit(self) -> list[Any]:
        """Raise UsageError."""
        raise UsageError("this is a part of another transaction; call commit() on that one")

    async def prepare(self) -> "Transaction":
        """Return the commit of this transaction, and the commands of the services that have joined it."""
        if self._part is None:
            self._stage = "ended"
            self._part = await self._as_transaction()
        return self._part

    def finish(self, *, is_applied: bool) -> None:
        """End it. Locks that the commit has not released end with their lease."""
        del is_applied
        self._stage = "ended"
