"""Gives inserted rows the ids that the coordinator has chosen, so that inserters do not wait for each other.

SQLite would take the highest rowid of the snapshot plus one, as would every other open transaction. So an INSERT is
rewritten to take its ids from a function. A row that a trigger inserts is given its id afterwards, if nothing can have
seen the first one. Any other row keeps SQLite's id, and its transaction waits for another one that has the same.
"""

import contextlib
from array import array
from bisect import bisect_left
from typing import Any, Final

import apsw

from quorate.sqlbase.core import ROWID_NAMES, Schema, TableFacts, Tokens, folded, messages, quoted

NEW_ID: Final = "quorate_id"


def _is_id(table: TableFacts, name: str) -> bool:
    named = next((column for column in table.columns if folded(column.name) == name), None)
    return name in ROWID_NAMES if named is None else named is table.alias


def _listed_columns(tokens: Tokens, table: TableFacts, name_place: int) -> tuple[list[str], int, int]:
    """Return the columns that an INSERT fills, where their list begins, and where the rows do."""
    start = name_place + 1 + 2 * (tokens[name_place + 1] == "as")
    if tokens[start] == "(":
        return [tokens.name(first) for first, _ in tokens.items(start)], start, tokens.closing[start] + 1
    names = [folded(column.name) for column in table.columns if not column.is_generated]
    return [] if tokens[start] == "default" else names, start, start


def end_of_rows(tokens: Tokens, start: int) -> int:
    """Return the place of ON CONFLICT or RETURNING, or else the end."""
    for place in tokens.level(start):
        if tokens[place] == "returning" or (tokens.has(place, "on conflict") and tokens[place + 2] in ("(", "do")):
            return place
    return len(tokens)


def rewrite_insert(tokens: Tokens, table: TableFacts, name_place: int) -> None:
    """Pass the id of each row through NEW_ID; NULL if the statement gives none."""
    names, start, rows = _listed_columns(tokens, table, name_place)
    end, sources = end_of_rows(tokens, rows), [f"c{place}" for place in range(len(names))]
    values = [f"{NEW_ID}({one})" if _is_id(table, name) else one for name, one in zip(names, sources, strict=True)]
    targets = list(map(quoted, names))
    if values == sources:
        targets.append(table.identity[0])
        values.append(f"{NEW_ID}(NULL)")
    query = f"SELECT {', '.join(values)}"
    if names:  # a query must be sorted and limited before its rows get ids
        how = "" if tokens[rows] == "values" else "MATERIALIZED "
        query = f"WITH quorate_new ({', '.join(sources)}) AS {how}({tokens.text(rows, end)}) {query} FROM quorate_new"
    tokens.texts[start:end] = [f" ({', '.join(targets)}) {query} WHERE 1 ", *[""] * (end - start - 1)]


def leaves_out_one_id(tokens: Tokens, table: TableFacts, name_place: int) -> bool:
    """Return whether an INSERT has exactly one row, and gives it no id."""
    names, _, rows = _listed_columns(tokens, table, name_place)
    is_one_row = tokens.has(rows, "values (") and tokens.closing[rows + 1] + 1 == end_of_rows(tokens, rows)
    return is_one_row and not any(_is_id(table, name) for name in names)


def triggers_choose_ids(engine: apsw.Connection, table: TableFacts, text: str) -> bool:
    """Return whether the triggers of a statement may use ids of a table. They could be those of its own rows."""
    from apsw.ext import query_info

    return any(
        one.action == apsw.SQLITE_INSERT
        or (one.action == apsw.SQLITE_UPDATE and _is_id(table, folded(one.column_name or "")))
        for one in query_info(engine, text, actions=True).actions or ()
        if one.trigger_or_view and one.table_name == table.name
    )


def is_blind_target(schemas: list[Schema], table: TableFacts) -> bool:
    """Return whether triggers do nothing with a table except to insert rows without an id."""
    name = folded(table.name)
    if table.primary_key or table.owner or table.has_triggers or table.has_terms:
        return False
    views = {key: folded(one.sql) for schema in schemas for key, one in schema.entries.items() if one.kind == "view"}
    is_shown = any(name in text for text in views.values())
    for entry in (one for schema in schemas for one in schema.triggers):
        tokens = Tokens(entry.sql if is_shown or name in folded(entry.sql) or not name.isidentifier() else "")
        if is_shown and any(tokens.name(at) in views and tokens[at - 1] != "on" for at in range(len(tokens))):
            return False
        if "last_insert_rowid" in tokens.words:
            return False
        for place in (place for place in range(len(tokens)) if tokens.name(place) == name):
            if tokens[place - 1] != "into":
                return False
            names, _, rows = _listed_columns(tokens, table, place)
            if (at := next((at for at, one in enumerate(names) if _is_id(table, one)), None)) is not None:
                is_one_row = tokens.has(rows, "values (") and tokens[tokens.closing[rows + 1] + 1] == ";"
                if not is_one_row or [tokens.words[a:b] for a, b in tokens.items(rows + 1)[at : at + 1]] != [["null"]]:
                    return False
    return True


def lowest_new_id(engine: apsw.Connection, table: TableFacts) -> int:
    """Return the id that SQLite would give to the next row."""
    if (query := table.statements.get(NEW_ID)) is None:
        used = (
            "(SELECT CAST(seq AS INT) FROM main.sqlite_sequence WHERE name = ?)" if table.is_autoincrement else "? IS 0"
        )
        highest = f"(SELECT max({table.identity[0]}) FROM main.{quoted(table.name)})"
        query = table.statements[NEW_ID] = f"SELECT max(coalesce({highest}, 0), coalesce({used}, 0))"
    highest_id: int = engine.execute(query, (table.name,)).get
    return highest_id + 1


def as_id(value: Any) -> int | None:
    """Return the id for a value such as 8, 8.0 or '8'. SQLite refuses a row for which there is none."""
    for kind in (int, float):
        with contextlib.suppress(ValueError, OverflowError):
            return int(kind(value))
    return None


class IdSupply:
    """The ids for one table in all runs of one statement."""

    __slots__ = ("era", "given", "granted", "guessed", "is_cached", "is_locked", "lowest", "next_guess", "taken_count")

    def __init__(self) -> None:
        self.granted = array("q")
        # Whether the transaction has the locks of all of them, and whether some come from `CachedIds`.
        self.is_locked = True
        self.is_cached = False
        # That of the first one.
        self.era = ""
        # Those that the latest run has made up, because it needed more. They stay if the coordinator grants the same.
        self.guessed = array("q")
        # Those that the statement itself has given so far in the latest run.
        self.given: set[int] = set()
        self.taken_count = self.lowest = self.next_guess = 0

    def begin_run(self, lowest: int, likely: int) -> None:
        """Hand out the same ids again."""
        self.guessed, self.given, self.taken_count, self.lowest = array("q"), set(), 0, lowest
        self.next_guess = max(lowest, likely, self.granted[-1] + 1 if self.granted else 0)

    def grant(self, ids: list[int], era: str) -> bool:
        """Replace the first guesses with ids of the coordinator, which may be more. Return whether they are equal."""
        guesses = self.guessed[: len(ids)].tolist()
        if not self.granted:
            self.era = era
        self.granted.extend(ids)
        self.taken_count += len(guesses)
        del self.guessed[: len(ids)]
        return guesses == ids[: len(guesses)]

    def drop(self) -> None:
        """Give up the granted ids."""
        self.granted = array("q")
        self.is_cached = False

    def has_lock_of(self, number: int) -> bool:
        """Return whether an id is locked already. It may miss one that came from another coordinator."""
        place = bisect_left(self.granted, number)
        return self.is_locked and place < len(self.granted) and self.granted[place] == number

    def take(self, given: Any) -> Any:
        """Return the id for a row; None leaves it to SQLite."""
        if given is not None:
            if (number := as_id(given)) is not None:
                if self.taken_count < len(self.granted):
                    self.given.add(number)
                self.next_guess = max(self.next_guess, number + 1)
                self.lowest = self.lowest if self.guessed else max(self.lowest, number + 1)
            return given
        while self.taken_count < len(self.granted):
            self.taken_count += 1
            if (number := self.granted[self.taken_count - 1]) not in self.given:
                return number
        if self.next_guess > messages.ID_MAX:
            return None
        self.guessed.append(self.next_guess)
        self.next_guess += 1
        return self.guessed[-1]
