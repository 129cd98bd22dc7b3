"""Gives SQL the time and the randomness of the simulation.

Functions are replaced in `pg_catalog`, and read a file that is written before each statement. Keywords such as
CURRENT_TIMESTAMP are not functions, so they are replaced in the text of statements. So are the names of timeouts: the
server stores their values under other names, and the simulator enforces them.
"""

import re
from typing import Final

STATE_FILE: Final = "quorate_state"
TIMEOUTS: Final = ("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout")
# The code of the notice with which `pg_sleep` reports its seconds. It then sleeps until it is cancelled.
SLEEP_CODE: Final = "QS000"

_REPLACED: Final = (
    "now()", "transaction_timestamp()", "statement_timestamp()", "clock_timestamp()", "random()", "gen_random_uuid()",
    "pg_sleep(float8)", "pg_sleep_for(interval)", "pg_sleep_until(timestamptz)",
)  # fmt: skip
_ROUNDED: Final = "to_timestamp(round(extract(epoch FROM now())::numeric, $1))"
_NEXT_DRAW: Final = "set_config('quorate.draws', (current_setting('quorate.draws')::bigint + 1)::text, false)"
# Signature, result, volatility, expression.
_FUNCTIONS: Final = (
    ("quorate_state(int)", "text", "SECURITY DEFINER", f"split_part(pg_read_file('{STATE_FILE}'), ' ', $1)"),
    ("quorate_time(int)", "timestamptz", "", "'epoch'::timestamptz + (quorate_state($1) || ' us')::interval"),
    ("quorate_draw()", "text", "", f"md5(quorate_state(4) || '.' || {_NEXT_DRAW})"),
    ("now()", "timestamptz", "STABLE", "quorate_time(1)"),
    ("transaction_timestamp()", "timestamptz", "STABLE", "quorate_time(1)"),
    ("statement_timestamp()", "timestamptz", "STABLE", "quorate_time(2)"),
    ("clock_timestamp()", "timestamptz", "", "quorate_time(3)"),
    ('"current_timestamp"(int = 6)', "timestamptz", "STABLE", f"CASE WHEN $1 < 6 THEN {_ROUNDED} ELSE now() END"),
    ('"localtimestamp"(int = 6)', "timestamp", "STABLE", '"current_timestamp"($1)::timestamp'),
    ('"current_time"(int = 6)', "timetz", "STABLE", '"current_timestamp"($1)::timetz'),
    ('"localtime"(int = 6)', "time", "STABLE", '"current_timestamp"($1)::time'),
    ('"current_date"()', "date", "STABLE", "now()::date"),
    ("random()", "float8", "", "('x' || left(quorate_draw(), 13))::bit(52)::bigint / 2::float8 ^ 52"),
    ("gen_random_uuid()", "uuid", "", "overlay(overlay(quorate_draw() PLACING '4' FROM 13) PLACING '8' FROM 17)::uuid"),
    ("pg_sleep_for(interval)", "void", "", "pg_sleep(extract(epoch FROM $1))"),
    ("pg_sleep_until(timestamptz)", "void", "", "pg_sleep_for($1 - clock_timestamp())"),
)  # fmt: skip

INSTALL: Final = ";".join(
    [
        "SET check_function_bodies = off",
        *(f"ALTER FUNCTION pg_catalog.{name} RENAME TO real_{name.partition('(')[0]}" for name in _REPLACED),
        *(
            f"CREATE FUNCTION pg_catalog.{name} RETURNS {result} LANGUAGE sql {options} AS $$SELECT {body}$$"
            for name, result, options, body in _FUNCTIONS
        ),
        f"""CREATE FUNCTION pg_catalog.pg_sleep(float8) RETURNS void LANGUAGE plpgsql STRICT AS $$BEGIN
            IF quorate_state(5) = 'schema' THEN RETURN; END IF;
            RAISE INFO USING ERRCODE = '{SLEEP_CODE}', MESSAGE = $1::text;
            PERFORM real_pg_sleep(1e9);
        EXCEPTION WHEN query_canceled THEN
            IF quorate_state(5) <> 'waking' THEN RAISE; END IF;
        END$$""",
    ]
)

# Returns statements that define a schema's defaults, functions and views again. They need `rewritten`.
DEFINITIONS: Final = """
SELECT definition FROM (
    SELECT format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s',
        adrelid::regclass, attname, pg_get_expr(adbin, adrelid))
    FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
    UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE oid >= 16384 AND prokind IN ('f', 'p')
    UNION ALL SELECT format('CREATE OR REPLACE VIEW %s %s AS %s', oid::regclass,
        'WITH (' || nullif(array_to_string(reloptions, ','), '') || ')', pg_get_viewdef(oid))
    FROM pg_class WHERE oid >= 16384 AND relkind = 'v'
) AS found (definition)
"""
# The extension uuid-ossp has its own source of randomness.
REPLACE_UUIDS: Final = """DO $$DECLARE name text; BEGIN
    FOR name IN SELECT oid::regprocedure FROM pg_proc WHERE proname = 'uuid_generate_v4' LOOP
        EXECUTE format('CREATE OR REPLACE FUNCTION %s RETURNS uuid LANGUAGE sql AS %L',
            name, 'SELECT gen_random_uuid()');
    END LOOP;
END$$"""

_TOKENS: Final = re.compile(
    rb"""
      (?P<setting> (?: (?:^|;) \s* (?: SET (?:\s+ (?:LOCAL|SESSION))? | SHOW | RESET ) \s+
                     | \b (?:set_config|current_setting) \s* \( \s* (?=') ) )
      (?P<timeout> (?P<quote>'?) (?:%b) (?P=quote) )
    | (?: (?P<code> \b (?:AS|DO) \s* ) | (?<!\w) ) (?P<tag> \$ (?:[a-z_]\w*)? \$ ) (?P<body> .*? )
      (?P<end> (?P=tag) | \Z )
    | \b E' (?: [^'\\] | \\. | '' )* ' | ' [^']* ' | " [^"]* " | -- [^\n]* | /\* .*? (?: \*/ | \Z )
    | (?: \b AS \s+ | \. ) [a-z_]\w* (?![\w'])
    | \b (?P<clock> current_timestamp | current_time | current_date | localtimestamp | localtime ) \b
      (?P<call> \s* \( )?
    """
    % "|".join(TIMEOUTS).encode(),
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
_UNITS_S: Final = {"us": 1e-6, "ms": 1e-3, "": 1e-3, "s": 1, "min": 60, "h": 3_600, "d": 86_400}


def rewritten(sql: bytes) -> bytes:
    """Return statements with the substitutes for clocks and timeouts. Literals and comments stay as they are."""
    return _TOKENS.sub(_substitute, sql)


def _substitute(token: re.Match[bytes]) -> bytes:
    if token["clock"]:
        return b'"%b"%b' % (token["clock"].lower(), token["call"] or b"()")
    if token["timeout"]:
        return token["setting"] + token["quote"] + b"quorate." + token["timeout"].removeprefix(b"'")
    if token["code"]:
        return token["code"] + token["tag"] + rewritten(token["body"]) + token["end"]
    return token[0]


def seconds_of(setting: str) -> float | None:
    """Return the value of a timeout, 0 if it is off; None if it is malformed."""
    found = re.fullmatch(r"(\d+(?:\.\d*)?)\s*(us|ms|s|min|h|d|)", setting.strip())
    return None if found is None else float(found[1]) * _UNITS_S[found[2]]
