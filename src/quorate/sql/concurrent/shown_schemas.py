"""The schemas and plans for what a connection shows, kept until a definition or another version outdates them."""

from typing import Protocol

import apsw

from quorate.sql.concurrent.known_listings import known_listing
from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.concurrent.plans import Planner
from quorate.sql.concurrent.temporary_tables import TemporaryTables
from quorate.sql.databases.file import DatabaseFile
from quorate.sqlbase.core import Head, Schema, SchemaListing


class OpenBranch(Protocol):
    """What a workspace needs of a `Branch` on which statements run."""

    schema: Schema

    @property
    def planner(self) -> Planner:
        """See `Branch`."""

    def lock_nested_reads(self, text: str, parameters: object) -> None:
        """See `Branch`."""

    def move(self, head: Head) -> None:
        """See `Branch`."""


class ShownSchemas:
    """That part of a `Workspace`."""

    def __init__(self, engine: apsw.Connection, file: DatabaseFile, session: PinnedSession) -> None:
        self.engine = engine
        self.file = file
        self.session = session
        # The version whose rows it shows.
        self.head = Head()
        self.branch: OpenBranch | None = None
        # Folded names; see `foreign_definitions.py`. It is empty only if nothing was left out.
        self.missing: set[str] = set()
        self.temporary = TemporaryTables(engine)
        # Whether the transaction has changed the schema, and a number that rises with each change and its undoing.
        self.has_definitions, self.definition_count = False, 1
        self.own_listing: tuple[object, SchemaListing] | None = None
        self._planner: tuple[bytes, Planner] | None = None
        self._own_plans: tuple[int, Planner] | None = None
        self._own_schema: tuple[int, Schema] | None = None
        self._temporary_schema: tuple[int, Schema] | None = None

    @property
    def planner(self) -> Planner:
        """That of the shown version, or of the open branch."""
        if self.branch is not None:
            return self.branch.planner
        if self._planner is None or self._planner[0] != self.head.schema:
            self.engine.execute("SELECT 1 FROM main.sqlite_schema LIMIT 0")  # makes SQLite read a changed schema
            store = self.session.store
            known = store.planner
            if self.missing:  # its tables may begin on other pages than for the other connections
                known = (self.head.schema, Planner(Schema(self.engine)))
            elif known is None or known[0] != self.head.schema:
                known = store.planner = (self.head.schema, Planner(Schema(self.engine, listing=known_listing(self))))
            self._planner = known
        return self._planner[1]

    @property
    def plans(self) -> Planner:
        """The planner for the statements of this connection."""
        shared = self.planner
        if not self.temporary.exist or self.branch is not None:
            return shared
        own = self._own_plans
        if own is None or own[0] != self.definition_count or own[1].schema is not shared.schema:
            own = self._own_plans = (self.definition_count, shared.without_plans())
        return own[1]

    @property
    def schema(self) -> Schema:
        """That of the shown version, with the definitions of the transaction."""
        if self.session.pinned is None:
            return Schema(self.engine)
        if not self.has_definitions:
            return self.planner.schema if self.branch is None else self.branch.schema
        if self._own_schema is None or self._own_schema[0] != self.definition_count:
            self._own_schema = (self.definition_count, Schema(self.engine, listing=known_listing(self)))
        return self._own_schema[1]

    def schema_of(self, database: str) -> Schema:
        """Return that of "main" or "temp"."""
        if database == "main":
            return self.schema
        if self._temporary_schema is None or self._temporary_schema[0] != self.definition_count:
            self._temporary_schema = (self.definition_count, Schema(self.engine, database))
        return self._temporary_schema[1]

    @property
    def has_temporary(self) -> bool:
        """Like `TemporaryTables.exist`, but also right after a typed definition."""
        return self.engine.db_filename("temp") is not None and bool(self.schema_of("temp").entries)

    def forget_schema(self) -> None:
        """Note that SQLite may have read or made another schema."""
        self._planner = None

    def note_definition(self) -> None:
        """Note that the connection may have changed its schema."""
        self.has_definitions = True
        self.definition_count += 1
