"""What the console shows of SQL databases, and how it ends a transaction."""

from typing import Final

from quorate.client import Database, LocalExecutor
from quorate.node.server.console.routes import PAGE_COUNT, Action, View
from quorate.node.server.console.visitor import Visitor
from quorate.services import sql_activity


class Databases(View):
    """The databases that the user may read, with their sizes, open transactions and slowest statements."""

    # A keyspace, a slash and a name.
    after: str = ""
    # The same, or only a name, to show just one.
    name: str = ""

    async def answer(self, visitor: Visitor) -> object:
        """Return one page."""
        # The user may have no right to list the databases of others, so the node finds them.
        node, rows = Database(LocalExecutor(visitor.node, visitor.env)), list[dict[str, object]]()
        if self.name:
            keyspace, _, name = self.name.rpartition("/")
            activity = await sql_activity.sql_activity_of(visitor.db, sql_activity.ListedDatabase(keyspace, name))
            found = await sql_activity.database_named(node, keyspace, name)
            return {"databases": [found._asdict() | {"activity": activity}], "next": None}
        first, _, after = self.after.rpartition("/")
        for keyspace in [one for one in await sql_activity.keyspaces_with_sql(node) if one >= first]:
            async for found in sql_activity.databases_in(node, keyspace, after if keyspace == first else ""):
                if not visitor.may_read_database(found.turn):
                    continue
                if len(rows) == PAGE_COUNT:
                    return {"databases": rows, "next": f"{rows[-1]['keyspace']}/{rows[-1]['name']}"}
                rows.append(found._asdict() | {"activity": await sql_activity.sql_activity_of(visitor.db, found)})
        return {"databases": rows, "next": None}


class EndTransaction(Action):
    """Rolls back an open transaction."""

    name: str
    id: str
    keyspace: str = ""

    async def answer(self, visitor: Visitor) -> str:
        """End it."""
        database = sql_activity.ListedDatabase(self.keyspace, self.name)
        return await sql_activity.end_sql_transaction(visitor.db, database, self.id)


ROUTES: Final[dict[str, type[View] | type[Action]]] = {"databases": Databases, "transaction/end": EndTransaction}
