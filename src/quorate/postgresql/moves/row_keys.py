"""How a follower finds the row that has changed, and the SQL that gives a table such a way.

Source: REPLICA IDENTITY under "ALTER TABLE", and "Logical Replication", in the manual of PostgreSQL.
"""

import json
from typing import Final

from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.side import Relation
from quorate.postgresql.session import SqlFailed, quoted_name

NO_RIGHT: Final = "42501"
GENERATED: Final = "SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> ''"
"""The generated columns of the table `c`."""
IS_SLOW_AS_WHOLE: Final = """pg_table_size(c.oid) > 1 << 20 AND NOT EXISTS (SELECT FROM pg_index
  JOIN pg_class i ON i.oid = indexrelid JOIN pg_am ON pg_am.oid = i.relam WHERE indrelid = c.oid AND amname = 'btree'
  AND indisvalid AND indpred IS NULL AND indkey[0] <> 0 AND current_setting('server_version_num')::int >= 160000)"""
"""Whether a follower reads all of the table `c` for each row that changes, if that has REPLICA IDENTITY FULL."""

_NO_EQUALITY: Final = "42883"
_COLUMN: Final = "quorate_key"
_FACTS: Final = f"""SELECT (SELECT relname FROM pg_index JOIN pg_class i ON i.oid = indexrelid
    WHERE indrelid = c.oid AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL AND indexprs IS NULL
      AND NOT EXISTS (SELECT FROM pg_attribute
        WHERE attrelid = indrelid AND attnum = ANY (indkey) AND (NOT attnotnull OR attgenerated <> ''))
    ORDER BY indnatts, 1 LIMIT 1),
  EXISTS ({GENERATED}), {IS_SLOW_AS_WHOLE}, coalesce(pg_partition_root(c.oid), c.oid)::regclass::text, c.oid
FROM pg_class c WHERE c.oid = {{}}"""


def key_statements(link: Link, table: Relation) -> list[str]:
    """Return SQL and comments. A unique index is best, then FULL. A table that can have neither gets a column."""
    [[index, has_generated, is_slow, root, oid]] = link.rows(_FACTS.format(table.oid_sql))
    if index is not None:
        return [f"ALTER TABLE {table.sql} REPLICA IDENTITY USING INDEX {quoted_name(index)}"]
    name = json.dumps(str(table), ensure_ascii=False)  # a line break would end a comment
    if has_generated or not _has_equality(link, table, "*"):
        return [
            f"-- FULL would fail for {name}, so it gets a column. That locks and rewrites it, and SELECT * shows it.",
            f"ALTER TABLE {root} ADD IF NOT EXISTS {_COLUMN} uuid NOT NULL DEFAULT gen_random_uuid()",
            f"CREATE UNIQUE INDEX IF NOT EXISTS {_COLUMN}_{oid} ON {table.sql} ({_COLUMN})",
            f"ALTER TABLE {table.sql} REPLICA IDENTITY USING INDEX {_COLUMN}_{oid}",
        ]
    warning = f"-- Warning: FULL reads all of {name} for each row that is updated or deleted. If many are, add a key."
    return [*([warning] if is_slow else []), f"ALTER TABLE {table.sql} REPLICA IDENTITY FULL"]


def incomparable_columns(link: Link, table: Relation) -> list[str]:
    """Return those with which REPLICA IDENTITY FULL fails."""
    if _has_equality(link, table, "*"):
        return []
    attributes = f"attrelid = {table.oid_sql} AND attnum > 0 AND NOT attisdropped"
    names = link.column(f"SELECT attname FROM pg_attribute WHERE {attributes} ORDER BY attnum")
    return [f"{table}.{name}" for name in names if not _has_equality(link, table, quoted_name(name))]


def _has_equality(link: Link, table: Relation, columns: str) -> bool:
    try:
        link.run(f"SELECT DISTINCT {columns} FROM ONLY {table.sql} LIMIT 0")
    except SqlFailed as cause:
        if cause.state not in (_NO_EQUALITY, NO_RIGHT):
            raise
        return cause.state == NO_RIGHT  # another obstacle names that
    return True
