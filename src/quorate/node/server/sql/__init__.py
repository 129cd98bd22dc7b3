"""The node's part in SQL databases: row locks, ids, and commits of row logs. See docs/decisions/0046-row-locks.md.

Only `desk.py` is loaded with the node. The rest needs SQLite, and is loaded by the first request.
"""
