"""The types, functions and collations of PostgreSQL, as clients and nodes both compute them.

Indexes store their results, so each function that is not volatile is a part of SQL format 2. Its result must not depend
on the version of Python, of Unicode or of a library.
"""
