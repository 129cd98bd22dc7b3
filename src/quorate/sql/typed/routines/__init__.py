"""Stored functions, DO blocks, and the triggers that call functions. Begin with `runtime.py`.

The design rests on these choices:

- The client interprets PL/pgSQL. Each SQL statement in it is an ordinary statement of the transaction, with its own
  snapshot and locks, as in PostgreSQL. The driver may run such a statement again, but never the function around it.
- SQLite's triggers cannot change a row or wait for the last one. So a write that fires triggers is taken apart: a query
  locks the rows and computes their values, and then each row is written between its triggers (`triggered_writes.py`).
- A function that only reads is called by SQLite, anywhere in a statement. One that writes runs before or after the
  statement, and is refused in places where that would make a difference (`function_calls.py`).
- Nodes never run a function. They replay rows, and no stored expression may call one.
- A trigger is stored as triggers of SQLite that refuse every other way to write its table (`model.py`).
"""
