"""Carries the listing of a schema from one definition to the next, and across their commit.

Reading it again would make each definition cost as much as all tables together. Whatever is not followed here, such as
a rollback or the commit of another client, leads to a state without a known listing, which is then read.
"""

import contextlib
from collections.abc import Iterable, Iterator
from typing import Final, Protocol

import apsw

from quorate.sql.concurrent.pinned_sessions import PinnedSession
from quorate.sql.databases.file import DatabaseFile
from quorate.sqlbase.core import Head, SchemaListing, folded

# For an action that SQLite shows to an authorizer: the argument that names the table.
_TABLE_PLACES: Final = {
    apsw.SQLITE_CREATE_TABLE: 0,
    apsw.SQLITE_CREATE_VIEW: 0,
    apsw.SQLITE_CREATE_INDEX: 1,
    apsw.SQLITE_CREATE_TRIGGER: 1,
    apsw.SQLITE_DROP_TABLE: 0,
    apsw.SQLITE_DROP_VIEW: 0,
    apsw.SQLITE_DROP_INDEX: 1,
    apsw.SQLITE_DROP_TRIGGER: 1,
}
_WIDE_ACTIONS: Final = (apsw.SQLITE_ALTER_TABLE, apsw.SQLITE_CREATE_VTABLE, apsw.SQLITE_DROP_VTABLE)


class _Space(Protocol):
    """See `Workspace`."""

    engine: apsw.Connection
    file: DatabaseFile
    session: PinnedSession
    head: Head
    has_definitions: bool
    definition_count: int
    own_listing: tuple[object, SchemaListing] | None

    def note_definition(self) -> None: ...


def _is_followed(space: _Space) -> bool:
    return "writable_schema" not in space.file.pragmas.settings and space.engine.authorizer is None


def _own_state(space: _Space) -> object:
    return space.head.schema, space.definition_count, space.engine.pragma("schema_version")


def known_listing(space: _Space) -> SchemaListing | None:
    """Return that of the main schema which a connection shows, unless it would have to be read."""
    if not _is_followed(space):
        return None
    if space.has_definitions:
        own = space.own_listing
        return own[1] if own and own[0] == _own_state(space) else None
    shared = space.session.store.listing
    if shared and shared[0] == space.head.schema and space.session.pinned is not None:
        return shared[1]
    return None


def current_listing(space: _Space) -> SchemaListing:
    """Like `known_listing`, but read it if necessary."""
    if listing := known_listing(space):
        return listing
    listing = SchemaListing.read(space.engine)
    if _is_followed(space) and not space.has_definitions and space.session.pinned is not None:
        space.session.store.listing = (space.head.schema, listing)
    return listing


def keep_listing(space: _Space, listing: SchemaListing | None) -> None:
    """Like `Workspace.note_definition`, where the listing after the definition may be known."""
    space.note_definition()
    if listing is not None and _is_followed(space):
        space.own_listing = (_own_state(space), listing)
        space.file.engine_cache.make_room_for_schema(listing.text_length)


class DefinitionWatch:
    """Learns from SQLite whose definitions some statements change. `edited` has those that they write directly."""

    def __init__(self, space: _Space, edited: Iterable[str]) -> None:
        self._space = space
        # None if any table may have changed.
        self._before = known_listing(space)
        self._tables = dict.fromkeys(map(folded, edited))

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Enclose the statements."""
        engine = self._space.engine
        self._space.note_definition()
        if engine.authorizer is not None:
            yield
            return
        engine.authorizer = self._note
        try:
            yield
        finally:
            engine.authorizer = None

    def _note(self, action: int, *names: str | None) -> int:
        if action in _WIDE_ACTIONS:
            self._before = None
        elif action in _TABLE_PLACES:
            self._tables[folded(names[_TABLE_PLACES[action]] or "")] = None
        return apsw.SQLITE_OK

    def renew_listing(self) -> None:
        """Handle their success."""
        engine = self._space.engine
        # With auto_vacuum, SQLite moves the root pages of other tables.
        if self._before is None or engine.pragma("auto_vacuum"):
            keep_listing(self._space, SchemaListing.read(engine))
        else:
            keep_listing(self._space, self._before.renewed(engine, self._tables))
