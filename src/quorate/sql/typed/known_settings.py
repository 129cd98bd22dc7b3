"""PostgreSQL's settings that a session has. Each accepts only the values that it can honour."""

import math
import re
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.sql.concurrent.options import LEVELS
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.values import DEFAULT_CONFIGURATION, configuration_named, setting_of_zone, sql_error

SEARCH: Final = "default_text_search_config"
IDLE_TIMEOUT: Final = "idle_in_transaction_session_timeout"
UNITS: Final[dict[str, dict[str, float]]] = {
    "ms": {"d": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1_000, "ms": 1, "us": 0.001},
    "kB": {"TB": 1 << 30, "GB": 1 << 20, "MB": 1 << 10, "kB": 1},
}
# PostgreSQL would take a number with a leading zero for an octal one.
_AMOUNT: Final = re.compile(r"\+?(?!0\d)(\d++\.?\d*+|\.\d++) *+([a-zA-Z]*+)", re.ASCII)
_AMOUNT_MAX: Final = 2**31 - 1
_TRUTHS: Final = {
    **dict.fromkeys(("on", "true", "t", "yes", "y", "1"), "on"),
    **dict.fromkeys(("off", "false", "f", "no", "n", "0"), "off"),
}
_NO_DUMP: Final = "pg_dump cannot make a complete dump of this database; use `quorate sql NAME --export`"
_MESSAGE_LEVELS: Final = ("debug5", "debug4", "debug3", "debug2", "debug1", "log", "info", "notice", "warning", "error")
_PLANNER_SWITCHES: Final = (
    "bitmapscan hashagg hashjoin indexonlyscan indexscan material mergejoin nestloop seqscan sort"
)


class KnownSetting(NamedTuple):
    """A setting. The session supplies the defaults that depend on its connection."""

    name: str
    default: str
    # Takes the name and a value, and returns the value as SHOW prints it. None if the setting cannot be changed.
    check: Callable[[str, str], str] | None = None
    unit: str = ""


def _invalid(name: str, text: str) -> sqlite3.Error:
    return sql_error("22023", f'invalid value for parameter "{name}": "{text:.200}"')


def amount_of(unit: str, name: str, text: str) -> int:
    """Return a span or a size as a number of its base unit."""
    sizes = UNITS[unit] | {"": 1}
    found = _AMOUNT.fullmatch(text.strip())
    if found is None or found[2] not in sizes or (amount := float(found[1]) * sizes[found[2]]) > _AMOUNT_MAX:
        units = ", ".join(UNITS[unit])
        raise sql_error("22023", f"{name} must be from 0 to {_AMOUNT_MAX} {unit}, in one of {units}, got {text!r}")
    return round(amount)


def _with_unit(unit: str, amount: int) -> str:
    if amount == 0:
        return "0"
    return next(f"{amount // size}{name}" for name, size in UNITS[unit].items() if amount % size == 0)


def span_text(span_s: float) -> str:
    """Return a timeout as SHOW prints it."""
    return "0" if span_s == math.inf else _with_unit("ms", max(round(span_s * 1000), 1))


def _measured(name: str, default: str, unit: str) -> KnownSetting:
    return KnownSetting(name, default, lambda name, text: _with_unit(unit, amount_of(unit, name, text)), unit)


def _share(name: str, text: str) -> str:
    if not re.fullmatch(r"\d++\.?\d*+|\.\d++", text, re.ASCII) or float(text) > 1:
        raise _invalid(name, text)
    return repr(float(text)).removesuffix(".0")


def _one_of(choices: tuple[str, ...], name: str, text: str) -> str:
    if (value := _TRUTHS.get(text.lower(), text.lower())) not in choices:
        raise _invalid(name, text)
    return value


_truth: Final = partial(_one_of, ("on", "off"))
_level: Final = partial(_one_of, (*LEVELS, "read uncommitted"))


def _limited(name: str, *supported: str) -> KnownSetting:
    """Return a setting for which PostgreSQL has further values. The first one is the default."""

    def check(name: str, text: str) -> str:
        for value in (text.lower(), _TRUTHS.get(text.lower(), text)):
            if value in supported:
                return value
        raise unsupported(f'the value "{text:.200}" of {name}', f"it can be {' or '.join(map(repr, supported))}")

    return KnownSetting(name, supported[0], check)


def _number(name: str, text: str) -> str:
    if (found := _AMOUNT.fullmatch(text)) is None or found[2]:
        raise _invalid(name, text)
    return f"{float(text):g}"


def _application_name(_name: str, text: str) -> str:
    return re.sub(rb"[^ -~]", b"?", text.encode()[:63]).decode()


def _encoding(name: str, text: str) -> str:
    """SQL_ASCII asks for the bytes without a conversion."""
    spellings = {"utf8": "UTF8", "unicode": "UTF8", "sqlascii": "SQL_ASCII"}
    if (encoding := spellings.get("".join(filter(str.isalnum, text.lower())))) is None:
        raise unsupported(f'the {name} "{text:.200}"', "use UTF8")
    return encoding


def _date_style(name: str, text: str) -> str:
    if not {one.strip() for one in text.lower().split(",")} <= {"iso", "mdy", "us", "noneuropean", "default"}:
        raise unsupported(f'the {name} "{text:.200}"', "use ISO, and to_char() or to_date() for other formats")
    return "ISO, MDY"


def _search_path(name: str, text: str) -> str:
    """As in PostgreSQL, the schemas that do not exist are skipped."""
    if not text.strip('" '):  # createdb and dumps begin with this; see `path_checks.py`
        return text
    reader = Reader(text)
    schemas = reader.listed(lambda: reader.take("$user") or reader.name())
    if reader.word or "public" not in schemas or "information_schema" in schemas:
        raise unsupported(f'the {name} "{text:.200}"', "a database has only the schema public")
    return text


def _refuse_dump(_name: str, _text: str) -> str:
    raise sql_error("0A000", _NO_DUMP)


_ALL: Final = (
    _measured("lock_timeout", "", "ms"),
    _measured("statement_timeout", "", "ms"),
    _measured(IDLE_TIMEOUT, "", "ms"),
    KnownSetting(
        SEARCH, f"pg_catalog.{DEFAULT_CONFIGURATION}", lambda _, text: f"pg_catalog.{configuration_named(text)}"
    ),
    KnownSetting("TimeZone", "UTC", lambda _, text: setting_of_zone(text)),
    KnownSetting("application_name", "", _application_name),
    KnownSetting("client_min_messages", "notice", partial(_one_of, _MESSAGE_LEVELS)),
    KnownSetting("default_transaction_isolation", "", _level),
    KnownSetting("transaction_isolation", "", _level),
    KnownSetting("default_transaction_read_only", "off", _truth),
    KnownSetting("transaction_read_only", "off", _truth),
    # These have only the values that describe what happens anyway.
    KnownSetting("client_encoding", "UTF8", _encoding),
    KnownSetting("DateStyle", "ISO, MDY", _date_style),
    KnownSetting("search_path", '"$user", public', _search_path),
    KnownSetting("synchronize_seqscans", "on", _refuse_dump),
    _limited("IntervalStyle", "postgres"),
    _limited("array_nulls", "on"),
    _limited("bytea_output", "hex"),
    _limited("default_table_access_method", "heap"),
    _limited("default_tablespace", ""),
    _limited("default_with_oids", "off"),
    _limited("extra_float_digits", "1", "2", "3"),
    _limited("idle_session_timeout", "0"),
    _limited("role", "none"),
    _limited("session_replication_role", "origin"),
    _limited("standard_conforming_strings", "on"),
    _limited("transform_null_equals", "off"),
    KnownSetting("pg_trgm.similarity_threshold", "0.3", _share),
    KnownSetting("pg_trgm.word_similarity_threshold", "0.6", _share),
    KnownSetting("pg_trgm.strict_word_similarity_threshold", "0.5", _share),
    # No result depends on these. They tune or permit work that is not done here.
    KnownSetting("check_function_bodies", "on", _truth),
    KnownSetting("default_transaction_deferrable", "off", _truth),
    KnownSetting("transaction_deferrable", "off", _truth),
    KnownSetting("escape_string_warning", "on", _truth),
    KnownSetting("jit", "off", _truth),
    KnownSetting("max_parallel_workers_per_gather", "0", _number),
    KnownSetting("random_page_cost", "4", _number),
    KnownSetting("row_security", "on", _truth),
    KnownSetting("plan_cache_mode", "auto", partial(_one_of, ("auto", "force_generic_plan", "force_custom_plan"))),
    KnownSetting("synchronous_commit", "on", partial(_one_of, ("on", "off", "local", "remote_write", "remote_apply"))),
    KnownSetting("xmloption", "content", partial(_one_of, ("content", "document"))),
    _measured("maintenance_work_mem", "64MB", "kB"),
    _measured("work_mem", "4MB", "kB"),
    *(KnownSetting(f"enable_{name}", "on", _truth) for name in _PLANNER_SWITCHES.split()),
    # These are facts.
    KnownSetting("in_hot_standby", "off"),
    KnownSetting("integer_datetimes", "on"),
    KnownSetting("is_superuser", "off"),
    KnownSetting("lc_collate", "en_US.UTF-8"),
    KnownSetting("lc_ctype", "en_US.UTF-8"),
    KnownSetting("max_identifier_length", "63"),
    KnownSetting("max_index_keys", "32"),
    KnownSetting("max_prepared_transactions", "0"),
    KnownSetting("server_encoding", "UTF8"),
    KnownSetting("server_version", "15.0"),
    KnownSetting("server_version_num", "150000"),
    KnownSetting("session_authorization", ""),
)
KNOWN_SETTINGS: Final = {one.name.lower(): one for one in _ALL}
