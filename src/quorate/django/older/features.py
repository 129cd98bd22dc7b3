"""The features of the older ENGINE."""

from django.db import DataError, ProgrammingError

from quorate.django.older.dialect import PostgresFeatures
from quorate.django.postgresql.features import TypedFeatures


class DatabaseFeatures(TypedFeatures, PostgresFeatures):
    """Its cursors are not those of psycopg."""

    closed_cursor_error_class = ProgrammingError
    prohibits_null_characters_in_text_exception = DataError, "text fields cannot contain NUL (0x00) bytes"
    can_introspect_materialized_views = False
