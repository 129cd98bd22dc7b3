"""Transactions that lock rows, as in PostgreSQL. Begin with `driver.py` and docs/decisions/0046-row-locks.md.

The design rests on these choices:

- Safety does not depend on locks. The write expects the head, and a replay compares each old row and checks all keys.
- Locks are in memory. A new coordinator fences the old one, and for 1.2 s serves only clients that take their locks
  again. A client that comes later fails if the coordinator has seen its rows used. A lock that expires just before an
  election is checked only by the values of its row. The record of a commit lists its transactions, which resolves one
  in doubt.
- The database lock stays in the log, so that it survives elections and works for earlier clients. The coordinator holds
  it for all row writers, and gives it up when they have ended and another client waits.
- What the coordinator cannot replay within its limits, it returns. The client then writes the pages under a short lock
  on commits.
- A change of the schema has no row log. It locks its tables, and replays the logs of the others on its own pages
  (`sql/concurrent/branches.py`). Merging pages instead would need reserved page numbers and edits of SQLite's free
  list. Its writes to other tables lock rows (`branch_rows.py`).
- An `INSERT` is rewritten to take its ids from the coordinator. Blocks of ids for each client would not rise in the
  order of inserts, so they need CACHE (`cached_ids.py`).
- A large transaction keeps its log on disk (`spooled.py`), has its locks packed (`large_runs.py`), and replays the logs
  of the others instead of its own (`following.py`).
- A serializable transaction repeats its queries at the commit if their tables have changed. That needs no locks on
  reads.
"""
