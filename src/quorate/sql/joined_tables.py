"""Tables in ranges inside the transaction of a job, a step, an event or `db.transaction()`."""

from typing import Any

from quorate.api import SyncRangeKeyspace, SyncRangeTransaction
from quorate.client import InnerTransaction, Transaction
from quorate.services import run_function
from quorate.sql.commits import hand_over
from quorate.sql.work import Work


class JoinedTables(InnerTransaction):
    """A part of its own beside `tx_in`, because a `Work` keeps its writes until the commit."""

    def __init__(self, beside: SyncRangeTransaction, inner: InnerTransaction) -> None:
        super().__init__(inner.store_transaction, inner.keyspace)
        assert self.db is not None, "the outer transaction has one"
        self.blocking_keyspace = SyncRangeKeyspace(beside._loop, self.db.ranges(self.keyspace))
        self.work = Work(SyncRangeTransaction(beside._loop, self))
        self.connection: Any = None

    async def prepare(self) -> Transaction:
        """Add the writes of the statements, and return the commit."""
        if self._stage == "open":
            await run_function(hand_over, self.blocking_keyspace, self.work)
        return await super().prepare()


def joined_tables(source: object) -> JoinedTables | None:
    """Return the tables of a transaction, given the result of its `tx_in`; None for any other source."""
    if not isinstance(source, SyncRangeTransaction) or not isinstance(inner := source._inner, InnerTransaction):
        return None
    name = (JoinedTables, inner.keyspace)
    if not isinstance(tables := inner.store_transaction.participants.get(name), JoinedTables):
        inner.store_transaction.enlist(name, tables := JoinedTables(source, inner))
    return tables
