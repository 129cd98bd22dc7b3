"""Tells from the text of a statement who runs it, which query it contains, and how its completion is reported."""

from typing import Final, NamedTuple

from quorate.sql.port.confinement import check_statement
from quorate.sql.port.jobs import query_of_arguments
from quorate.sql.typed.prepared import Parsed, parse
from quorate.sql.typed.transaction_commands import command_of
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.plain_statements import COMPILED_VERBS, PlainStatement
from quorate.sqlbase.syntax.reader import Reader, unsupported

# The statements that the port runs itself.
_OWN: Final = (
    *("create database", "drop database", "call quorate . put", "copy", "declare", "fetch", "move", "close"),
    *("prepare", "execute", "deallocate", "discard", "unlisten"),
)
_TAGS: Final = {
    "start": "START TRANSACTION",
    "end": "COMMIT",
    "abort": "ROLLBACK",
    "analyse": "ANALYZE",
    "truncate": "TRUNCATE TABLE",
    "lock": "LOCK TABLE",
    "refresh": "REFRESH MATERIALIZED VIEW",
}
_ADJECTIVES: Final = (
    "or replace",
    "unique",
    "global",
    "local",
    "temp",
    "temporary",
    "unlogged",
    "recursive",
    "constraint",
)


class PortStatement(NamedTuple):
    """One statement of a client."""

    plain: PlainStatement
    # "compiled", "transaction", "other", "empty", or one of `_OWN`.
    kind: str
    # What has its parameters: the statement itself, the query of a cursor, or the arguments of a call.
    query: Parsed | None = None

    def reader(self) -> Reader:
        """Return the tokens after the words of its kind."""
        reader = Reader(self.plain.text)
        reader.expect(self.kind)
        return reader

    @property
    def returns_rows(self) -> bool:
        """Whether it has a result even if that has no columns."""
        return self.kind == "compiled" and self.query is not None and isinstance(self.query.tree, nodes.Query)

    def tag(self, changed_count: int) -> str:
        """Return the report for a statement that the engine has run. `{}` stands for the number of sent rows."""
        verb = self.plain.verb
        if self.returns_rows and verb != "explain":
            return "SELECT {}"
        if self.query is not None and isinstance(self.query.tree, nodes.Change) and verb != "explain":
            name = self.query.tree.verb.upper().replace("INSERT", "INSERT 0")
            return f"{name} {max(changed_count, 0)}"
        if verb == "create" and changed_count >= 0:
            return f"SELECT {changed_count}"
        if verb not in ("create", "alter", "drop", "set"):
            return _TAGS.get(verb, verb.upper())
        reader = Reader(self.plain.text)
        if verb == "set":
            return reader.expect("set constraints", "set").upper()
        reader.next()
        while reader.take(*_ADJECTIVES):
            pass
        return f"{verb} {reader.take('materialized view') or reader.word}".upper()


EMPTY: Final = PortStatement(PlainStatement("", ""), "empty")


class CursorHead(NamedTuple):
    """What DECLARE says before its query."""

    name: str
    is_binary: bool
    is_held: bool


def cursor_head(reader: Reader) -> CursorHead:
    """Read from the name of a cursor to its query."""
    name = reader.name()
    options = set(iter(lambda: reader.take("binary", "insensitive", "asensitive", "no scroll", "scroll"), ""))
    if "scroll" in options:
        raise unsupported("a cursor with SCROLL", "cursors move only forward")
    reader.expect("cursor")
    is_held = reader.take("with hold", "without hold") == "with hold"
    reader.expect("for")
    return CursorHead(name, "binary" in options, is_held)


def rest_of(reader: Reader) -> PlainStatement:
    """Return the statement with which another one ends."""
    return PlainStatement(reader.source(reader.place, len(reader.words)), reader.word)


def classified(plain: PlainStatement) -> PortStatement:
    """Return a statement. Raise an error for one that the port does not allow, and for the syntax of a query."""
    if plain.verb in COMPILED_VERBS:
        check_statement(plain)
        return PortStatement(plain, "compiled", parse(plain.text))
    if command_of(plain):
        return PortStatement(plain, "transaction")
    reader = Reader(plain.text)
    kind = reader.take(*_OWN)
    if kind == "call quorate . put":
        return PortStatement(plain, kind, parse(query_of_arguments(reader)))
    if kind == "declare":
        cursor_head(reader)
        query = parse(rest_of(reader).text)
        if query.explanation or not isinstance(query.tree, nodes.Query):
            raise reader.error("a query")
        return PortStatement(plain, kind, query)
    if not kind:
        check_statement(plain)
    return PortStatement(plain, kind or "other")
