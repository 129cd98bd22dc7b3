"""The schema editor of the older ENGINE."""

from quorate.django.older.dialect import PostgresSchemaEditor
from quorate.django.postgresql.schema import TypedSchemaEditor


class DatabaseSchemaEditor(TypedSchemaEditor, PostgresSchemaEditor):  # type: ignore[misc]  # its connection is not that of psycopg
    """See `TypedSchemaEditor`."""
