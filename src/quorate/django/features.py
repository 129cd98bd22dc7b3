"""Where the backend `quorate.django` can do more or less than PostgreSQL."""

from django.db import DataError, ProgrammingError

from quorate.django.dialect import PostgresFeatures


class DatabaseFeatures(PostgresFeatures):
    """See the module."""

    minimum_database_version = None
    closed_cursor_error_class = ProgrammingError
    prohibits_null_characters_in_text_exception = DataError, "text fields cannot contain NUL (0x00) bytes"
    supports_virtual_generated_columns = True
    can_introspect_materialized_views = False
    supports_tablespaces = False
    supported_explain_formats = frozenset(["TEXT"])
    create_test_procedure_without_params_sql = create_test_procedure_with_int_param_sql = None
    test_collations = dict.fromkeys(("deterministic", "non_default", "virtual"), "C")
