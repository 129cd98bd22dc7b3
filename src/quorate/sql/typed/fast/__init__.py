"""Fast forms: other texts for compiled expressions, which SQLite computes without a call of Python for each row.

The compiler first gives each term its exact text. `terms.py` then looks for a rule, which describes the same value
with SQLite's own functions (`natives.py`), together with the doubts under which that description may be wrong: an
overflow, a letter beyond ASCII, infinity. A row with a doubt gets the exact text, and so the same result or error.

Three kinds of text stay exact:

- What a schema stores, because nodes and earlier releases compute it too.
- A part of the expression of an index, because SQLite finds the index by that text.
- A write of one row, which would gain nothing.
"""
