"""Copies whole databases from PostgreSQL and to it. Only this package needs psycopg."""

from quorate.sql.moving.exports import export_postgresql
from quorate.sql.moving.imports import import_postgresql
