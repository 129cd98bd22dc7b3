"""The Python API of keyspaces in ranges: transactions over any keys, and reads of the past."""
