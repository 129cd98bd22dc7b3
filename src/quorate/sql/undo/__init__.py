"""Brings back an earlier state of a database, or of some rows, without giving any id twice.

It works on the values and definitions that SQLite stores, through connections without a dialect. So no value is
converted on its way, and typed and untyped tables need no separate code.
"""
