"""The types, functions and collations of PostgreSQL, as clients and nodes both compute them.

Indexes store their results, so each function that is not volatile is a part of SQL format 2. Its result must not depend
on the version of Python, of Unicode or of a library.
"""

from quorate.sqlbase.values.array_text import dumped, flattened, mapped, read_literal, shape_of
from quorate.sqlbase.values.casts import converter
from quorate.sqlbase.values.enums import are_labels, enum_collation, labels_of, supply_collation
from quorate.sqlbase.values.forms import FORMS, VALUE_ERRORS, Converter, data_error, form_of, same
from quorate.sqlbase.values.identifiers import quote_ident
from quorate.sqlbase.values.search_words import DEFAULT_CONFIGURATION, configuration_named
from quorate.sqlbase.values.signatures import SIGNATURES, UNSTORABLE, Signature
from quorate.sqlbase.values.types import (
    ALIAS_TYPES,
    BOOL,
    DYNAMIC,
    EXTENSION_TYPES,
    FLOAT8,
    INT4,
    INT8,
    RECORD,
    TEXT,
    UNKNOWN,
    VECTOR_TYPES,
    SqlType,
    alias_form,
    is_uncertain,
    needs_postgresql,
    sql_error,
    uncertain,
)
from quorate.sqlbase.values.zones import setting_of_zone, zone_named, zone_of_setting
