"""The functions that were built in after the release f88801c7. One of the application keeps its place before them."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from quorate.sqlbase.core import Tokens

# The parser tells `current_user()` and its relatives from the keywords by their parentheses.
_NAMES: Final = """
_pg_expandarray akeys atanh avals col_description cosh current_schemas
defined delete each exist exists_all exists_any format_type gen_random_bytes getdatabaseencoding
has_any_column_privilege has_database_privilege has_function_privilege has_schema_privilege has_table_privilege
hs_concat hs_contained hs_contains hstore hstore_to_array hstore_to_json hstore_to_json_loose hstore_to_jsonb
hstore_to_jsonb_loose hstore_to_matrix int8send json_object jsonb_object obj_description parse_ident pg_backend_pid
pg_client_encoding pg_collation_is_visible pg_database_size pg_encoding_to_char pg_function_is_visible
pg_get_constraintdef pg_get_expr pg_get_function_arguments pg_get_function_identity_arguments pg_get_function_result
pg_get_function_sqlbody pg_get_functiondef pg_get_indexdef pg_get_keywords pg_get_partkeydef
pg_get_statisticsobjdef_columns pg_get_triggerdef pg_get_userbyid pg_get_viewdef pg_index_column_has_property
pg_indexes_size pg_is_in_recovery pg_is_json pg_is_other_temp_schema pg_my_temp_schema pg_opclass_is_visible
pg_partition_ancestors pg_relation_is_publishable pg_relation_size pg_size_pretty pg_table_is_visible pg_table_size
pg_tablespace_location pg_total_relation_size pg_type_is_visible quote_ident row_to_json set_byte
set_limit shobj_description show_limit sinh skeys slice slice_array svals to_regclass to_regnamespace to_regproc
to_regprocedure to_regrole to_regtype unistr uuid_send
"""
LATER_FUNCTIONS: Final = frozenset(_NAMES.split())
OWN_FUNCTIONS: Final = ContextVar[frozenset[str]]("own functions", default=frozenset())
"""Those of them that mean the application's in the text that is being compiled."""


@contextmanager
def with_own_functions(names: Iterable[str]) -> Iterator[None]:
    """Compile for an application that has some functions."""
    token = OWN_FUNCTIONS.set(LATER_FUNCTIONS.intersection(names))
    try:
        yield
    finally:
        OWN_FUNCTIONS.reset(token)


def foreign_calls(definition: str) -> list[str]:
    """Return the functions that a stored definition leaves to SQLite or the application. Only those are in quotes."""
    tokens = Tokens(definition)
    names = (place - 1 for place in tokens.closing if tokens.texts[place] == "(")
    return [tokens.name(place) for place in names if tokens[place].startswith('"')]
