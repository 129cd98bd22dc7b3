"""Keeps what Alembic's batch mode would lose in the dialect `sqlite+quorate`.

Alembic creates a copy of a table from what SQLAlchemy reflects, drops the table, and renames the copy. The copy lacks
the checks without a name, the indexes on expressions, and the triggers.
"""

from collections.abc import Callable
from typing import Any, Final

from sqlalchemy import Table
from sqlalchemy.schema import CreateTable

from quorate.base.sqlcore import Tokens, folded, quoted
from quorate.sql.dbapi.statements import words_of

_PREFIX: Final = "_alembic_tmp_"
_NAME_LENGTH_MAX: Final = 50
_ORIGINAL: Final = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND substr(? || name, 1, ?) = ?"
_UNREFLECTED: Final = """
    SELECT type, name, sql FROM sqlite_schema AS entry WHERE tbl_name = ? COLLATE NOCASE
    AND (type = 'trigger' OR type = 'index' AND -2 IN (SELECT cid FROM pragma_index_xinfo(entry.name)))
"""


def _checks(tokens: Tokens) -> list[range]:
    return [range(at, tokens.closing[at + 1] + 1) for at in range(len(tokens)) if tokens.has(at, "check (")]


class Rebuilds:
    """Watches the statements of one connection."""

    def __init__(self) -> None:
        # Each column of the table → its name in the copy, or None if it is dropped.
        self._names: dict[str, str | None] = {}
        # The statements that follow the renaming of each copy, by the kind and name of what they create.
        self._pending: dict[str, dict[tuple[str, str], str]] = {}
        self._restored: set[tuple[str, str]] = set()

    def execute(self, database: Any, statement: str, context: Any, send: Callable[[str], object]) -> None:
        """Run a statement through `send`."""
        if (not self._restored and _PREFIX not in statement) or next(words_of(statement), "") not in (
            "create",
            "alter",
        ):
            send(statement)
            return
        tokens, definition = Tokens(statement), getattr(getattr(context, "compiled", None), "statement", None)
        at = 1 + (tokens[1] == "unique")
        kind, name = tokens[at], tokens.name(at + 1 + 3 * tokens.has(at + 1, "if not exists"))
        if (kind, name) in self._restored:  # the migration expects the loss, and repairs it
            self._restored.remove((kind, name))
            database.execute(f"DROP {kind} IF EXISTS {quoted(name)}")
        elif isinstance(definition, CreateTable) and name.startswith(_PREFIX):
            statement = self._completed(database, definition.element, tokens)
        send(statement)
        for key, text in self._pending.pop(name, {}).items() if tokens.has(3, "rename to") else ():
            database.execute(text)
            self._restored.add(key)

    def _columns_in(self, tokens: Tokens, span: range) -> dict[int, str]:
        places = (at for at in span if tokens[at][0] != "'" and tokens[at + 1] not in ("(", "."))
        return {at: tokens.name(at) for at in places if tokens.name(at) in self._names}

    def _rename(self, tokens: Tokens, columns: dict[int, str]) -> bool:
        """Put in the new names, and return whether all of the columns remain."""
        for at, name in columns.items():
            if (new := self._names[name]) and folded(new) != name:
                tokens.texts[at] = " " + quoted(new)
        return all(self._names[name] for name in columns.values())

    def _completed(self, database: Any, copy: Table, created: Tokens) -> str:
        """Return the definition of a copy with the missing checks, and remember the indexes and triggers."""
        originals = database.execute(_ORIGINAL, (_PREFIX, _NAME_LENGTH_MAX, copy.name)).fetchall()
        if len(originals) != 1:
            return created.text()
        table, old = originals[0][0], Tokens(originals[0][1])
        declared = dict(database.execute("SELECT lower(name), lower(type) FROM pragma_table_xinfo(?)", [table]))
        kept = {folded(key): column.name for key, column in copy.c.items()}
        self._names = {name: kept.get(name) for name in declared}
        self._pending[folded(copy.name)] = {
            (kind, folded(name)): tokens.text()
            for kind, name, text in database.execute(_UNREFLECTED, [table]).fetchall()
            if self._rename(tokens := Tokens(text), self._own_columns(kind, tokens))
        }
        # The migration may have given the copy the same check, or one that replaces it.
        replaced = [
            {*self._columns_in(created, span).values()} for span in _checks(created) if not _is_in(old, created, span)
        ]
        for span in _checks(old):
            columns = self._columns_in(old, span)
            is_of_type = old[span.start + 3] == "in" and _has_other_type(created, old.name(span.start + 2), declared)
            is_lost = old[span.start - 2] != "constraint" and {*columns.values()} not in replaced and not is_of_type
            if is_lost and self._rename(old, columns):
                created.texts[created.closing[created.find(["("])] - 1] += f", {old.text(span.start, span.stop)}"
        return created.text()

    def _own_columns(self, kind: str, tokens: Tokens) -> dict[int, str]:
        """Return where an index or trigger names the columns of its table."""
        on = tokens.find(["on"])
        if kind == "index":
            return self._columns_in(tokens, range(on + 2, len(tokens)))
        found, target = {}, ""
        columns = self._columns_in(tokens, range(len(tokens)))
        for at in range(4, len(tokens)):
            target = tokens.name(at) if tokens[at - 1] in ("update", "into", "from") else target
            owner = tokens.name(at - 2) if tokens[at - 1] == "." else target
            if at in columns and at != on + 1 and owner in ("of", "new", "old", tokens.name(on + 1)):
                found[at] = columns[at]
        return found


def _is_in(old: Tokens, created: Tokens, check: range) -> bool:
    """Return whether a check of the copy has the name of one in the original."""
    names = {old.name(span.start - 1) for span in _checks(old) if old[span.start - 2] == "constraint"}
    return created[check.start - 2] == "constraint" and created.name(check.start - 1) in names


def _has_other_type(created: Tokens, column: str, declared: dict[str, str]) -> bool:
    """Return whether a column changes its type. The check of a Boolean or Enum then goes with the old one."""
    starts = (start for start, _ in created.items(created.find(["("])) if created.name(start) == column)
    return any(not created.has(start + 1, " ".join(Tokens(declared.get(column, "")).words)) for start in starts)
