"""Copies one database from another PostgreSQL, for `quorate postgresql import`.

clients      finds and runs `psql`, `pg_dump` and `pg_restore`
source       what the copy needs to know about the other database
staging      the database that receives the copy, and gets its name at the end
copy         the steps of an import
comparison   the rows, sequences and large objects of both sides
"""
