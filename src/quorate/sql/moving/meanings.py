"""What gives the same rows another meaning here than in PostgreSQL: the order of text, the time zone, and settings.

The digest of a copy sees none of this. What changes answers for the copied data is a *difference*, which the
user must accept. What depends on later rows, or on what the application does, is a *note*.
"""

import itertools
import re
from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from quorate.sql.moving.blueprints import Blueprint
from quorate.sql.typed.sequences import Run
from quorate.sql.typed.terms import known_collation
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.values import DEFAULT_CONFIGURATION, form_of

_SAMPLE_ROW_COUNT: Final = 10_000
_SAMPLE_LENGTH: Final = 100
_TEXTS: Final = ("text", "bpchar")
# Their keys are random, and no result depends on their order.
_TICKET_TABLES: Final = ("quorate_tickets", "quorate_receipts")
_IS_UTC: Final = re.compile(
    r"(?:Etc/)?(?:(?:UTC|GMT)(?:[-+]?0)?|UCT|Universal|Zulu|Greenwich)", re.IGNORECASE
).fullmatch
# The names of these columns depend on the version.
_LOCALE: Final = """SELECT coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate::text),
  to_jsonb(d) ->> 'datlocprovider' = 'i' FROM pg_database d WHERE datname = current_database()"""
_ORDERED_COLUMNS: Final = """SELECT attname FROM pg_attribute JOIN pg_type y ON y.oid = atttypid
WHERE attrelid = %s::text::regclass AND typcategory IN ('S', 'E')"""
# What a connection here has in place of each setting.
_SETTINGS: Final = {
    "DateStyle": "ISO, MDY",
    "IntervalStyle": "postgres",
    "array_nulls": "on",
    "bytea_output": "hex",
    "default_text_search_config": DEFAULT_CONFIGURATION,
    "default_transaction_isolation": "read committed",
    "standard_conforming_strings": "on",
    "transform_null_equals": "off",
}


class Meanings:
    """Collects the differences between a database of PostgreSQL and its copy."""

    def __init__(self, run: Run) -> None:
        self._run = run
        [(self._locale, self._is_icu)] = run(_LOCALE)
        self._is_bytewise = known_collation(self._locale) == "binary" and not self._is_icu
        self.differences: list[str] = []
        self.notes: list[str] = []

    def keep_order_of_bytes(self, plan: Blueprint) -> None:
        """Give the collation "C" or "C.utf8" to the columns that have it from their database."""
        collation = "C.utf8" if self._knows_all_letters() else "C"

        def collated(column: ColumnDefinition) -> ColumnDefinition:
            is_inherited = column.type.name in _TEXTS and not column.enum and not column.collation
            return replace(column, collation=collation) if is_inherited else column

        if self._is_bytewise:
            for name, table in plan.tables.items():
                plan.tables[name] = replace(table, columns=tuple(map(collated, table.columns)))

    def _knows_all_letters(self) -> bool:
        return self._run("SELECT getdatabaseencoding()") == [("UTF8",)] and self._run("SELECT upper('é')") == [("É",)]

    def compare_database(self, plan: Blueprint) -> None:
        """Compare the locale, and the settings that a new session of this role gets."""
        if self._is_bytewise:
            self.notes.append('PostgreSQL sorts all text by its bytes, and Quorate only columns with COLLATE "C"')
        elif not (self._is_icu and known_collation(self._locale)):
            self.notes.append(
                f"PostgreSQL sorts text in the order of {self._locale}, and Quorate as ICU does for en-US"
            )
        if self._run("SELECT getdatabaseencoding()") == [("UTF8",)]:
            [(upper,)] = self._run("SELECT upper('éi')")
            if upper != "ÉI":
                self.notes.append(
                    f"upper('éi') is {upper!r} in PostgreSQL, and 'ÉI' in Quorate; lower and ILIKE differ too"
                )
        settings = dict(self._run("SELECT name, reset_val FROM pg_settings"))
        for name, ours in _SETTINGS.items():
            if (theirs := settings[name].removeprefix("pg_catalog.")) != ours:
                self.notes.append(f"{name} is {theirs!r} in PostgreSQL, and {ours!r} in Quorate")
        if not _IS_UTC(settings["TimeZone"]):
            self._compare_zone(plan, settings["TimeZone"])

    def _compare_zone(self, plan: Blueprint, zone: str) -> None:
        users = [
            f"column {one.name} of {table.name}"
            for table in plan.tables.values()
            for one in table.columns
            if one.type.element.name == "timestamptz"
            or (one.default and one.type.name in ("date", "time", "timestamp"))
        ]
        text = f"the time zone {zone}: Quorate computes dates and hours in UTC"
        if "django_migrations" in plan.tables:  # Django sets the zone of each connection, on both sides
            self.notes.append(f"{text}, unless Django's settings choose a zone")
        elif users:
            self.differences.append(f"{text}, also for {users[0]}; use AT TIME ZONE")
        else:
            self.notes.append(text)

    def compare_columns(
        self, table: str, source: str, pairs: Iterable[tuple[ColumnDefinition, ColumnDefinition]]
    ) -> None:
        """Sort a sample of each column on both sides. A pair has PostgreSQL's column, and ours.

        The name of a locale does not tell its order: en_US differs between C libraries, and from that of ICU.
        """
        ordered = {name for (name,) in self._run(_ORDERED_COLUMNS, [quoted(table)])}
        for theirs, ours in pairs:
            place = f"column {theirs.name} of {table}"
            kinds = {theirs.type.name, ours.type.name}
            if len(kinds) > 1 and not kinds <= {"int2", "int4", "int8"}:
                self.notes.append(f"{place} is {theirs.type} in PostgreSQL, and {ours.type} in Quorate")
            if theirs.name not in ordered or ours.type.name not in _TEXTS or table in _TICKET_TABLES:
                continue
            if swapped := _swapped(self._sorted_sample(source, theirs), ours):
                text = f"the order of {place}: PostgreSQL sorts {swapped[0]!r:.40} before {swapped[1]!r:.40}, "
                text += "and Quorate after it"
                if self._is_bytewise and not theirs.enum and not ours.is_bytewise:
                    text += '; COLLATE "C", or the option collation=C for migrations, gives the order of bytes'
                self.differences.append(text)

    def _sorted_sample(self, source: str, column: ColumnDefinition) -> list[str]:
        name = quoted(column.name)
        value = name if column.enum else f"left({name}, {_SAMPLE_LENGTH})"
        sample = f"SELECT {value} AS v FROM {source} WHERE {name} IS NOT NULL LIMIT {_SAMPLE_ROW_COUNT}"
        return [text for (text,) in self._run(f"SELECT s.v::text FROM ({sample}) s GROUP BY s.v ORDER BY s.v")]


def _swapped(texts: list[str], column: ColumnDefinition) -> tuple[str, str] | None:
    """Return two neighbours that one of our columns has in the other order."""
    key: Callable[[str], Any] = form_of("text").sort_key or str
    if column.labels:
        key = column.labels.index
        texts = [one for one in texts if one in column.labels]
    elif column.is_bytewise:
        key = str.encode
    for (first, low), (second, high) in itertools.pairwise((one, key(one)) for one in texts):
        if low > high:
            return first, second
    return None
