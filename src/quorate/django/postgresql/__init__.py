"""The database backend. It is Django's own for PostgreSQL, on the connections of `quorate.sql.pgapi`."""
