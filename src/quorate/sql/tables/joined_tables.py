"""Tables in ranges inside the transaction of a job, a step, an event or `db.transaction()`."""

from typing import Any, cast

from quorate.api import SyncRangeKeyspace, SyncRangeTransaction
from quorate.client import InnerTransaction, Transaction
from quorate.kernel.errors import Refused
from quorate.services import run_function
from quorate.sql.databases.shared_transaction import ENTANGLED
from quorate.sql.tables.commits import hand_over
from quorate.sql.tables.work import Work


class JoinedTables(InnerTransaction):
    """A part of its own beside `tx_in`, because a `Work` keeps its writes until the commit."""

    def __init__(self, beside: SyncRangeTransaction, inner: InnerTransaction) -> None:
        super().__init__(inner.store_transaction, inner.keyspace)
        assert self.db is not None, "the outer transaction has one"
        self.blocking_keyspace = SyncRangeKeyspace(beside._loop, self.db.ranges(self.keyspace))
        self.work = Work(SyncRangeTransaction(beside._loop, self))
        self.connection: Any = None
        # All callers get that connection. So a rollback beyond the latest `connect` may take the rows of another one.
        self.connect_mark = 0
        self.has_failed = False

    async def prepare(self) -> Transaction:
        """Add the writes of the statements, and return the commit."""
        if self.has_failed:
            raise Refused(f"{ENTANGLED}; nothing was applied")
        if self._stage == "open":
            await run_function(hand_over, self.blocking_keyspace, self.work)
        return await super().prepare()


def joined_tables(source: object) -> JoinedTables | None:
    """Return the tables of a transaction, given the result of its `tx_in`; None for any other source."""
    if not isinstance(source, SyncRangeTransaction) or not isinstance(inner := source._inner, InnerTransaction):
        return None
    name = (JoinedTables, inner.keyspace)
    if name not in inner.store_transaction.participants:
        inner.store_transaction.enlist(name, JoinedTables(source, inner))
    return cast("JoinedTables", inner.store_transaction.participants[name])
