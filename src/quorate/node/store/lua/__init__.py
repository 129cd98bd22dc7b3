"""Lua 5.1 for EVAL: isolated, deterministic and metered.

The design rests on these choices:

- Every operation and allocation pays into the budget, and `pcall` cannot catch the stop. A stopped script is undone.
- Scripts contribute only escaped literals to the Python code. Globals are read-only, and there are no weak tables or
  finalizers.
- No result or cost depends on Python's hashes, an address, Python's stack, or what a node has compiled.
- To match Redis, Lua itself checks the syntax and directs `table.sort`. From format 4 on, tables have Lua's layout, and
  the libraries follow generated comparisons with Redis (`node/store/lua/exact`). Logs of format 3 keep the earlier
  ones.

Every replica runs every script. Replicating its writes would need a speculative state, or a round of replication for
each script on a hot key. Changing a cost therefore needs a new format. A script cannot catch a damaged file or a lack
of memory; these stop the node.

From format 3 on, scripts are translated to Python (`translated`). In Lua 5.1 itself, one counted instruction can take
any time, and similar strings collide. Later versions seed their hashes, so `pairs` would differ between nodes, and a
patched Lua would need a compiled wheel. Formats 1 and 2 run Lua itself, because their logs depend on its costs.
"""
