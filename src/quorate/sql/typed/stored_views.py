"""Compares the stored text of a view with what its source means now, in this session."""

import sqlite3

from quorate.sql.typed.local_times import ZONE, in_zone
from quorate.sql.typed.parser import Parser
from quorate.sql.typed.relations import Relation
from quorate.sql.typed.scopes import Scope, Unit
from quorate.sqlcore import Tokens


def _text_now(view: Relation, outer: Unit) -> str | None:
    try:
        query = Parser(view.query).query()
        unit = Unit(outer.relations, outer.compile_term, outer.compile_query, tree=query, is_stored=True)
        rows = Scope(unit).rows(query)
    except (sqlite3.ProgrammingError, sqlite3.NotSupportedError, sqlite3.DataError):
        return None
    if any(one.hides_another for one in unit.tables):
        return None
    return rows.subquery([one.name for one in rows.columns])


def is_as_stored(view: Relation, outer: Unit) -> bool:
    """Return whether the source of a view still compiles to its text. A new column can change what a name means."""
    text = _text_now(view, outer)
    return text is not None and view.definition.endswith(text)


def depends_on_session(view: Relation, outer: Unit) -> bool:
    """Return whether the stored text may have another time zone, or other thresholds of trigrams, than the session."""
    words = Tokens(view.definition).words if view.query else []
    if any(word.endswith("_similarity") for word in words):
        return True
    if any(word.startswith("pg_zone_") for word in words):
        return not is_as_stored(view, outer)
    if not (view.query and ZONE.get()):
        return False
    with in_zone(""):
        in_utc = _text_now(view, outer)
    return _text_now(view, outer) != in_utc


def zone_of_literals(definition: str) -> str:
    """Return the zone in which a stored definition has read its times in quotes, as SQL. Empty for UTC."""
    tokens = Tokens(definition)
    ends = (closing for opening, closing in tokens.closing.items() if tokens[opening - 1] == "pg_zone_read")
    return next((tokens.texts[end - 1].strip() for end in ends), "")
