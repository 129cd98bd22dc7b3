"""What the embedded tables share with the node and the race finder. It is frozen, as `quorate.sql` is.

This file imports nothing, so that each part loads alone.

core     lexer, pages and messages
values   types and functions
syntax   the parser of PostgreSQL's statements
"""
