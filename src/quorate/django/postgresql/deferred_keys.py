"""The deferrable unique constraints in tables of `quorate.django.db`. Plain SQLite can defer only foreign keys.

Triggers keep one row in `quorate_duplicates` for each surplus row of a constraint. That row violates a foreign key, so
the statement or the transaction fails unless the duplicates are gone at its end.
"""

from typing import Final

from quorate.sqlbase.core import quoted

TABLE: Final = "quorate_duplicates"
_EVENTS: Final = ("insert", "update", "delete")


def removal(name: str) -> list[str]:
    """Return the statements that remove the index and the triggers of a constraint, as far as they exist."""
    triggers = [f"DROP TRIGGER IF EXISTS {quoted(f'{TABLE}_{event}_{name}')}" for event in _EVENTS]
    return [*triggers, f"DROP INDEX IF EXISTS {quoted(name)}"]
