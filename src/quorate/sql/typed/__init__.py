"""Gives statements the meaning that they have in PostgreSQL, from the types of their columns and parameters.

The design rests on these choices:

- Names, aggregates and volatile functions are resolved on the tree (`facts.py`). Where SQLite's planner could change
  what is computed, a query is split into subqueries that it cannot merge (`stages.py`).
- Clients and nodes have the same functions and collations, with frozen Unicode tables. Together they are SQL format 2.
- Decimals of up to 15 digits stay REAL, which keeps them exactly and lets SQLite compare them. All arithmetic is on
  their text.
- A statement is compiled for the schema that the client saw last, and again if that has changed. So types cost no
  request.
- A write is one statement of SQLite, unless it could see its own effects (`effects.py`). Then it runs in steps.
- A sequence is a row that a second connection updates, so that copies of the database have it.
- Advisory locks are locks of the store. At the coordinator, their holder would keep everyone from the database lock,
  itself included.
"""
