"""The names of errors in RAISE and EXCEPTION. Source: appendix A of the manual of PostgreSQL 15."""

import re
import sqlite3
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Final

from quorate.sqlbase.values import sql_error

_LIST: Final = """
feature_not_supported 0A000 triggered_action_exception 09000 case_not_found 20000 cardinality_violation 21000
data_exception 22000 string_data_right_truncation 22001 numeric_value_out_of_range 22003 null_value_not_allowed 22004
invalid_datetime_format 22007 datetime_field_overflow 22008 division_by_zero 22012 invalid_regular_expression 2201B
character_not_in_repertoire 22021 invalid_parameter_value 22023 array_subscript_error 2202E
invalid_text_representation 22P02 untranslatable_character 22P05 integrity_constraint_violation 23000
restrict_violation 23001 not_null_violation 23502 foreign_key_violation 23503 unique_violation 23505
check_violation 23514 exclusion_violation 23P01 read_only_sql_transaction 25006 triggered_data_change_violation 27000
dependent_objects_still_exist 2BP01 invalid_schema_name 3F000 serialization_failure 40001 deadlock_detected 40P01
syntax_error_or_access_rule_violation 42000 insufficient_privilege 42501 syntax_error 42601 duplicate_column 42701
undefined_column 42703 undefined_object 42704 duplicate_object 42710 duplicate_function 42723 datatype_mismatch 42804
wrong_object_type 42809 undefined_function 42883 undefined_table 42P01 duplicate_schema 42P06 duplicate_table 42P07
invalid_table_definition 42P16 object_not_in_prerequisite_state 55000 object_in_use 55006 lock_not_available 55P03
query_canceled 57014 undefined_file 58P01 plpgsql_error P0000 raise_exception P0001 no_data_found P0002
too_many_rows P0003 assert_failure P0004 internal_error XX000
"""
_CODES: Final = dict(zip(_LIST.split()[::2], _LIST.split()[1::2], strict=True))
# The options of RAISE, and their names in psycopg's `diag`.
OPTIONS: Final = {
    "errcode": "sqlstate",
    "message": "message_primary",
    "detail": "message_detail",
    "hint": "message_hint",
    **{name: f"{name}_name" for name in ("column", "constraint", "datatype", "table", "schema")},
}
UNCAUGHT: Final = ("08", "0A", "40", "54", "57")
"""The classes that no handler gets. They end the transaction or the statement, or report what only Quorate lacks."""


def code_of(condition: str) -> str:
    """Return the SQLSTATE for a name or a code."""
    if re.fullmatch(r"[0-9A-Z]{5}", condition):
        return condition
    if condition not in _CODES:
        raise sql_error("42704", f'unrecognized exception condition "{condition}"; give its SQLSTATE')
    return _CODES[condition]


def is_caught(code: str, beginning: str) -> bool:
    """Return whether a condition of a handler covers an error."""
    if not code or code.startswith(UNCAUGHT):
        return False
    return code.startswith(beginning) if beginning else code != _CODES["assert_failure"]


def report_of(level: str, options: Mapping[str, str]) -> SimpleNamespace:
    """Return what RAISE says, with the attributes of psycopg's `Diagnostic`."""
    condition = options.get("errcode", {"exception": "P0001", "warning": "01000"}.get(level, "00000"))
    given = {"message": condition, **options, "errcode": code_of(condition)}
    severity = "ERROR" if level == "exception" else level.upper()
    return SimpleNamespace(severity=severity, **{name: given.get(option) for option, name in OPTIONS.items()})


def error_of(report: SimpleNamespace) -> sqlite3.Error:
    """Return the error for RAISE EXCEPTION."""
    lines = [report.message_primary]
    if report.message_detail:
        lines.append(f"DETAIL:  {report.message_detail}")
    if report.message_hint:
        lines.append(f"HINT:  {report.message_hint}")
    error = sql_error(report.sqlstate, "\n".join(lines))
    vars(error).update({name: value for name, value in vars(report).items() if name.endswith("_name")}, diag=report)
    return error
