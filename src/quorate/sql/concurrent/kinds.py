"""Tells from its text alone how a statement is run."""

import re
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

import apsw

from quorate.base.common.sql_errors import OperationalError
from quorate.sql.concurrent.locking_clauses import MAY_HAVE_CLAUSE, has_clause, without_clauses
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.plans import VERBS, WRITE_VERBS
from quorate.sql.dbapi.statements import Statement
from quorate.sqlbase.core import Tokens, with_code

_STORED_PRAGMAS: Final = ("user_version", "application_id", "schema_version", "auto_vacuum", "default_cache_size")
_WRITING_PRAGMAS: Final = ("optimize", "incremental_vacuum")
_LEVEL: Final = "isolation level (?:read (?:un)?committed|repeatable read|serializable)"
_CONTROL: Final = re.compile(
    "(?P<begin>(?:begin(?: deferred| immediate| exclusive)?(?: transaction| work)?|start transaction)"
    f"(?: {_LEVEL})?)"
    "|(?P<commit>(?:commit|end)(?: transaction| work)?)"
    "|(?P<rollback>rollback(?: transaction| work)?)"
    "|(?P<rollback_to>rollback(?: transaction| work)? to(?: savepoint)? [^ ]+)"
    "|(?P<savepoint>savepoint [^ ]+)"
    "|(?P<release>release(?: savepoint)? [^ ]+)"
    f"|(?P<set_the_level>set transaction {_LEVEL})"
)


class StatementKind(Enum):
    """What a statement does."""

    QUERY = auto()
    LOCKING = auto()
    WRITE = auto()
    CONTROL = auto()
    # It changes only the connection.
    SETTING = auto()
    SCHEMA = auto()
    # It may change anything in the database.
    OTHER = auto()


class Control(NamedTuple):
    """A statement about the transaction."""

    verb: str
    name: str
    level: str
    needs_turn: bool


def kind_of(statement: Statement) -> StatementKind:
    """Return the kind of a statement, which keeps it."""
    if (kind := statement.kind) is None:
        kind = statement.kind = _classified(statement)
        statement.is_readonly = kind is StatementKind.QUERY
        statement.changes_rows = kind is StatementKind.WRITE
    assert isinstance(kind, StatementKind), "only this function sets it"
    return kind


def _classified(statement: Statement) -> StatementKind:
    verb, text = statement.verb, statement.text
    if statement.is_control or verb in ("set", "start"):
        return StatementKind.CONTROL
    if statement.pragma:
        has_value = "=" in text or "(" in text
        if statement.pragma in _WRITING_PRAGMAS or (has_value and statement.pragma in _STORED_PRAGMAS):
            return StatementKind.OTHER
        return StatementKind.SETTING if has_value and not statement.reads_content else StatementKind.QUERY
    if verb == "explain" and MAY_HAVE_CLAUSE(text):  # it locks nothing
        statement.text = without_clauses(text)
    if verb == "with":
        verb = (tokens := Tokens(text))[tokens.find(VERBS)]
    if verb in WRITE_VERBS:
        return StatementKind.WRITE
    if verb in ("select", "values") and MAY_HAVE_CLAUSE(text) and has_clause(Tokens(text)):
        return StatementKind.LOCKING
    if verb in ("create", "drop", "alter", "analyze", "reindex"):
        return StatementKind.OTHER if _names_temporary(text) else StatementKind.SCHEMA
    # SQLite reports an unknown verb, for which no transaction should wait first.
    is_known = verb in ("vacuum", "attach", "detach")
    return StatementKind.OTHER if is_known else StatementKind.QUERY


def _names_temporary(text: str) -> bool:
    """Return whether a definition says TEMP, or names that database. A column may have this name too."""
    tokens = Tokens(text if "temp" in text.lower() else "")
    places = (place for place in range(len(tokens)) if tokens.name(place) in ("temp", "temporary"))
    return any(place == 1 or tokens[place + 1] == "." for place in places)


@lru_cache(256)
def control_of(text: str) -> Control:
    """Return what a statement of the kind CONTROL says."""
    tokens = Tokens(text)
    plain = " ".join(word.replace(" ", "_") for word in tokens.words)
    if (found := _CONTROL.fullmatch(plain)) is not None:
        verb = str(found.lastgroup).replace("_", " ")
        level = plain.partition("isolation level ")[2].replace("read uncommitted", READ_COMMITTED)
        return Control(verb, tokens.name(len(tokens) - 1), level, tokens[1] in ("immediate", "exclusive"))
    hint = "; timeouts are options of the connection" if tokens[0] == "set" else ""
    raise with_code(OperationalError(f"syntax error in {text.strip()!r}{hint}"), apsw.SQLITE_ERROR)
