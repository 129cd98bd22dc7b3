"""A large table is copied with only its key, and gets its other indexes afterwards.

Filling an index row by row writes its pages to the WAL again after each checkpoint. That is many times the table.

A postponed index stays in the catalog, in the state that an interrupted CREATE INDEX CONCURRENTLY leaves: no write
maintains it, and no query uses it. So its constraint, comment and parent stay, and no other record is needed.
"""

import math
from collections.abc import Callable, Collection
from typing import Final

from quorate.postgresql.moves.side import Relation, Side, text_array

IS_LEFTOVER: Final = "i.relname ~ '_cc(new|old)[0-9]*$'"
"""Whether the invalid index `i` is one that REINDEX CONCURRENTLY has made."""

# A stream finds rows by the key. An exclusion constraint cannot be built concurrently.
_POSTPONE: Final = """UPDATE pg_index SET indisvalid = false, indisready = false
WHERE indrelid = ANY ({}::regclass[]) AND NOT indisexclusion
  AND indexrelid <> pg_get_replica_identity_index(indrelid)"""
_INVALID: Final = f"""SELECT nspname, relname, {IS_LEFTOVER} FROM pg_index JOIN pg_class i ON i.oid = indexrelid
JOIN pg_namespace n ON n.oid = relnamespace WHERE NOT indisvalid AND relkind = 'i' ORDER BY 3 DESC, indrelid, 2"""


def postpone(cluster: Side, tables: Collection[Relation]) -> None:
    """Call it while those tables are empty."""
    cluster.link.run(_POSTPONE.format(text_array([table.sql for table in tables])))


def build_postponed(cluster: Side, report: Callable[[str], None]) -> None:
    """The stream goes on meanwhile. It can be repeated."""
    for schema, name, is_leftover in cluster.link.rows(_INVALID):
        index = Relation(schema, name)
        if not is_leftover:
            report(f"  building the index {index}")
        cluster.owner.run("SET lock_timeout = 0")  # it waits for older transactions, and stops none
        cluster.owner.run(f"{'DROP' if is_leftover else 'REINDEX'} INDEX CONCURRENTLY {index.sql}", timeout_s=math.inf)
    cluster.close_owner()
