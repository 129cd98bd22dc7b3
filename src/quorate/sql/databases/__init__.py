"""Databases: SQLite runs in the client, on immutable pages in the cluster. See docs/decisions/0040-databases.md."""

from quorate.api import Location, parse_url, shared_client
from quorate.sql.databases.connection import Database
from quorate.sql.databases.frameworks import (
    copy_last_id,
    needs_transaction,
    references,
    table_dropped_by,
    without_foreign_keys,
)
from quorate.sql.databases.opening import Source, drop, names, open_

open = open_  # noqa: A001

__all__ = [
    "Database",
    "Location",
    "Source",
    "copy_last_id",
    "drop",
    "names",
    "needs_transaction",
    "open",
    "parse_url",
    "references",
    "shared_client",
    "table_dropped_by",
    "without_foreign_keys",
]
