"""Large collections as trees of pages, so that a change costs a few pages and not the whole collection.

A collection above 512 elements or 16 KiB becomes a counted B+tree, whose pages are rows of at most 128 elements or
8,000 bytes. Hashes and sets are ordered by a checksum of the name, so a position is a cursor on every node. Deleted
trees are swept in bounded steps. In ranges, a gateway fetches missing pages level by level, and the commit compares
only the collection's head. Decoded leaves may fill half of the cache; further ones wait in memory as their stored
bytes, in a quarter of the space. In a large sorted set, about a dozen changes of a leaf wait in its parent, so
scattered members share a write (`patches.py`). No order of writing suits both trees of a sorted set, so an import fills
one after the other (`unranked.py`).
"""
