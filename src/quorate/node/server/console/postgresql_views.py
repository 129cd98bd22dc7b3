"""What the console shows of the real PostgreSQL. The node has the answers as JSON already."""

from typing import Final

import msgspec

from quorate.node.server.console.routes import Action, View
from quorate.node.server.console.visitor import Visitor


class History(View):
    """The plots. They have no names, so every user that may see the node's status sees them."""

    async def answer(self, visitor: Visitor) -> object:
        """Return those of the last hour."""
        return msgspec.Raw(await visitor.ask_postgresql(b"HISTORY", needed="info"))


class Statements(View):
    """The costliest statements."""

    async def answer(self, visitor: Visitor) -> object:
        """Return those of the last hour."""
        return msgspec.Raw(await visitor.ask_postgresql(b"STATEMENTS"))


class Sessions(View):
    """The sessions, and who blocks whom."""

    async def answer(self, visitor: Visitor) -> object:
        """Return those of the primary."""
        return msgspec.Raw(await visitor.ask_postgresql(b"SESSIONS"))


class Tables(View):
    """The notable tables and indexes."""

    # Without it, the busiest ones.
    database: str = ""

    async def answer(self, visitor: Visitor) -> object:
        """Return those of the primary."""
        return msgspec.Raw(await visitor.ask_postgresql(b"TABLES", self.database.encode()))


class Cancel(Action):
    """Cancels a statement."""

    id: str

    async def answer(self, visitor: Visitor) -> str:
        """Cancel it, if its session still runs it."""
        return (await visitor.ask_postgresql(b"CANCEL", self.id.encode())).decode()


class EndSession(Action):
    """Ends a session."""

    id: str

    async def answer(self, visitor: Visitor) -> str:
        """End it, if it still has the same transaction."""
        return (await visitor.ask_postgresql(b"END", self.id.encode())).decode()


ROUTES: Final[dict[str, type[View] | type[Action]]] = {
    "postgresql/history": History,
    "postgresql/statements": Statements,
    "postgresql/sessions": Sessions,
    "postgresql/tables": Tables,
    "postgresql/cancel": Cancel,
    "postgresql/end-session": EndSession,
}
