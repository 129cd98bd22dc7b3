"""Copies whole databases from PostgreSQL and to it. Only this package needs psycopg."""
