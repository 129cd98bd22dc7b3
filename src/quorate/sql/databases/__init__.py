"""Databases: SQLite runs in the client, on immutable pages in the cluster. See docs/decisions/0040-databases.md.

The design rests on these choices:

- A commit compares the value of the head, because versions of keys repeat after a restore. A commit in doubt is sent
  again; if that is refused, the record of its place in the sequence says which commit took it.
- Writers without row locks queue for the *database lock*, a lease of 3 s, which only prevents conflicts. A client that
  writes without pause keeps it for 50 to 150 ms, and its threads share commits.
- If the head has moved before a transaction's first write, its queries are repeated and must give what the application
  got. Comparing pages would repeat nearly every handler.
- Clients remove replaced pages after a minute. Expiry times could not be extended for slow readers.
"""

from quorate.api import Location, parse_url, shared_client
from quorate.sql.databases.connection import Database
from quorate.sql.databases.opening import Source, drop, names, open_

open = open_  # noqa: A001
