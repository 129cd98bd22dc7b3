"""Transactions that lock rows, as in PostgreSQL. Begin with `driver.py` and docs/decisions/0040-databases.md."""
