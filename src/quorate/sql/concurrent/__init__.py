"""Transactions that lock rows, as in PostgreSQL. Begin with `driver.py` and docs/decisions/0046-row-locks.md."""
