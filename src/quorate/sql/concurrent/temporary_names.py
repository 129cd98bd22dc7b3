"""Tells a temporary table or view from a stored one of the same name, as SQLite does."""

import apsw

from quorate.sqlbase.core import Tokens, folded


def temporary_names(engine: apsw.Connection) -> set[str]:
    """Return those of the tables and views, folded."""
    if engine.db_filename("temp") is None:
        return set()
    return {
        folded(name)
        for (name,) in engine.execute("SELECT name FROM temp.sqlite_schema WHERE type IN ('table', 'view')")
    }


def means_temporary(engine: apsw.Connection, tokens: Tokens, place: int) -> bool:
    """Return whether the name at a place of a statement stands for one of them."""
    if tokens[place - 1] == ".":
        return tokens.name(place - 2) == "temp"
    return tokens.name(place) in temporary_names(engine)
