"""What compiled statements call for their own checks, and the signatures of the functions of a connection."""

import json
import re
from itertools import product, zip_longest

from quorate.sqlbase.values.signatures import UNSTORABLE, declare, function
from quorate.sqlbase.values.types import sql_error

declare("now transaction_timestamp() -> timestamptz", "pg_now()")
declare("statement_timestamp() -> timestamptz", "pg_statement_time()")
declare("clock_timestamp() -> timestamptz", "pg_clock_time()")
declare("random() -> float8", f"((random() & {2**53 - 1}) / {2**53}.0)")
declare("gen_random_uuid uuid_generate_v4() -> uuid", "pg_random_uuid()")
declare("gen_random_bytes(int4) -> bytea", "pg_random_bytes({0})")
UNSTORABLE.add("pg_random_bytes")
declare("nextval(text) -> int8", "pg_nextval({0})")
declare("currval(text) -> int8", "pg_currval({0})")
declare("setval(text, int8) -> int8", "pg_setval({all})")
declare("setval(text, int8, bool) -> int8", "pg_setval({all})")
declare("pg_get_serial_sequence(text, text) -> text", "pg_serial_sequence({all})")
declare("current_database current_catalog() -> text", "pg_database_name()")
declare("lastval() -> int8", "pg_currval()")
declare("version() -> text", "('PostgreSQL 15.0 (Quorate)')")
declare("pg_sleep(float8) -> text", "pg_sleep({0})")
declare("current_setting(text) -> text", "pg_setting({0})")
declare("current_setting(text, bool) -> text", "pg_setting({all})")
declare("current_user session_user current_role user() -> text", "pg_setting('session_authorization')")
declare("pg_client_encoding() -> text", "pg_setting('client_encoding')")
declare("pg_backend_pid() -> int4", "pg_connection_number()")
declare("pg_is_in_recovery() -> bool", "(0)")
declare("set_config(text, text, bool) -> text", "pg_set_config({all})")
declare("current_schema() -> text", "'public'")
declare("pg_advisory_unlock_all() -> text", "pg_advisory('unlock')")
UNSTORABLE.add("pg_connection_number")
_ADVISORY = ("advisory_lock", "advisory_xact_lock", "try_advisory_lock", "try_advisory_xact_lock", "advisory_unlock")
for _name, _mode, _key in product(_ADVISORY, ("", "_shared"), ("int8", "int4, int4")):
    declare(
        f"pg_{_name}{_mode}({_key}) -> {'text' if _name in _ADVISORY[:2] else 'bool'}",
        f"pg_advisory('{_name}{_mode}', {{all}})",
    )


@function()
def _is_single(row_count: int) -> bool:
    if row_count > 1:
        raise sql_error("21000", "more than one row returned by a subquery used as an expression")
    return True


@function()
def _null_identity(column: str) -> int:
    raise sql_error("23502", f'null value in column "{column}" violates not-null constraint; DEFAULT generates an id')


@function()
def _row_count(count: int) -> int:
    if count < 0:
        raise sql_error("2201W", "LIMIT and OFFSET must not be negative")
    return count


@function()
def like_bound(pattern: str, step: int = 0) -> str:
    """Return a text at or below all matches of a pattern, or with the step 1 above them; empty if none is known.

    It ends in a letter or digit whose successor follows it both in the dictionary and by bytes.
    """
    found = re.match(r"([^%_\\]*)([0-8a-yA-Y])", pattern)
    return found[1] + chr(ord(found[2]) + step) if found else ""


@function(is_strict=False)
def _side_by_side(*sets: str | None) -> str:
    return json.dumps(list(zip_longest(*(json.loads(one or "[]") for one in sets))))
