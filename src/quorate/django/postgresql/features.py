"""Where a typed connection can do more or less than PostgreSQL."""


class TypedFeatures:
    """See the module."""

    minimum_database_version = None
    supports_virtual_generated_columns = True
    supports_tablespaces = False
    supported_explain_formats = frozenset(["TEXT"])
    create_test_procedure_without_params_sql = create_test_procedure_with_int_param_sql = None
    test_collations = dict.fromkeys(("deterministic", "non_default", "virtual"), "C")
