"""Lua 5.1 for EVAL: isolated, deterministic and metered. The design is in docs/decisions/0020-scripts.md.

The design rests on these choices:

- Every operation and allocation pays into the budget, and `pcall` cannot catch the stop. A stopped script is undone.
- Scripts contribute only escaped literals to the Python code. Globals are read-only, and there are no weak tables or
  finalizers.
- No result or cost depends on Python's hashes, an address, Python's stack, or what a node has compiled.
- To match Redis, Lua itself checks the syntax and directs `table.sort`. From format 4 on, tables have Lua's layout, and
  the libraries follow generated comparisons with Redis (`store/lua/exact`). Logs of format 3 keep the earlier ones.
"""
