"""Databases: SQLite runs in the client, on immutable pages in the cluster. See docs/decisions/0040-databases.md."""

from quorate.api import Location, parse_url, shared_client
from quorate.sql.databases.connection import Database
from quorate.sql.databases.opening import Source, drop, names, open_

open = open_  # noqa: A001
