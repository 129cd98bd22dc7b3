"""Deferrable unique constraints in plain SQLite, which can defer only foreign keys.

Triggers keep one row in `quorate_duplicates` for each surplus row of a constraint. That row violates a foreign key, so
the statement or the transaction fails unless the duplicates are gone at its end.
"""

from collections.abc import Sequence
from typing import Final

from quorate.base.sqlcore import quoted

TABLE: Final = "quorate_duplicates"
_CREATE: Final = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (id INTEGER PRIMARY KEY, name TEXT,"
    f" soon INTEGER REFERENCES {TABLE} (id), late INTEGER REFERENCES {TABLE} (id) DEFERRABLE INITIALLY DEFERRED)"
)
_EVENTS: Final = ("insert", "update", "delete")


def creation(name: str, table: str, columns: Sequence[str], *, is_deferred: bool, equals: str) -> list[str]:
    """Return the statements that enforce a constraint from now on. `equals` is "=", or "IS" if NULL equals NULL."""
    table, columns, label = quoted(table), [quoted(one) for one in columns], "'" + name.replace("'", "''") + "'"

    def count(row: str) -> str:
        same = " AND ".join(f"{one} {equals} {row}.{one}" for one in columns)
        return f"(SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {same} LIMIT 2))"

    add = f"INSERT INTO {TABLE} (name, {'late' if is_deferred else 'soon'}) SELECT {label}, 0 WHERE {count('new')} > 1;"
    remove = f"DELETE FROM {TABLE} WHERE id = (SELECT id FROM {TABLE} WHERE name = {label}) AND {count('old')} > 0;"
    changed = " OR ".join(f"old.{one} IS NOT new.{one}" for one in columns)
    bodies = f"BEGIN {add}", f"WHEN {changed} BEGIN {remove} {add}", f"BEGIN {remove}"
    return [
        _CREATE,
        f"CREATE INDEX {quoted(name)} ON {table} ({', '.join(columns)})",
        *(
            f"CREATE TRIGGER {quoted(f'{TABLE}_{event}_{name}')} AFTER {event} ON {table} {body} END"
            for event, body in zip(_EVENTS, bodies, strict=True)
        ),
    ]


def removal(name: str) -> list[str]:
    """Return the statements that remove the index and the triggers of a constraint, as far as they exist."""
    triggers = [f"DROP TRIGGER IF EXISTS {quoted(f'{TABLE}_{event}_{name}')}" for event in _EVENTS]
    return [*triggers, f"DROP INDEX IF EXISTS {quoted(name)}"]
