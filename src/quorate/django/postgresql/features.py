"""Where a typed connection can do more or less than PostgreSQL."""

from django.db.backends.base.features import BaseDatabaseFeatures


class TypedFeatures(BaseDatabaseFeatures):
    """See the module."""

    minimum_database_version = None
    supports_virtual_generated_columns = True
    supports_tablespaces = False
    supported_explain_formats = {"TEXT"}  # noqa: RUF012
    create_test_procedure_without_params_sql = ""
    create_test_procedure_with_int_param_sql = ""
    test_collations = dict.fromkeys(("deterministic", "non_default", "virtual"), "C")
