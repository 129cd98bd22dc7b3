"""Translates PostgreSQL's VACUUM and ANALYZE for SQLite."""

from typing import Final

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.values import sql_error

_BARE_OPTIONS: Final = ("full", "freeze", "verbose", "analyze", "analyse")
_OPTIONS: Final = (
    *_BARE_OPTIONS,
    *("disable_page_skipping", "skip_locked", "index_cleanup", "process_toast", "truncate", "parallel"),
)


def maintenance_statements(text: str, catalog: Catalog, *, in_transaction: bool) -> list[str]:
    """Return what SQLite runs for one of the two statements.

    A table has no dead rows, so its VACUUM has nothing to do. SQLite's VACUUM rewrites the whole database.
    """
    reader = Reader(text)
    verb = reader.expect("vacuum", "analyze", "analyse")
    if _is_of_sqlite(reader, catalog):
        return [text]
    options = {verb, *_options(reader)}
    tables = reader.listed(lambda: _table(reader, catalog)) if reader.word else []
    reader.expect_end()
    if verb == "vacuum" and in_transaction:
        raise sql_error("25001", "VACUUM cannot run inside a transaction block")
    statements = []
    if not tables and (options == {"vacuum"} or "full" in options):
        statements.append("VACUUM")
    if options & {"analyze", "analyse"}:
        statements += [f"ANALYZE {quoted(name)}" for name in tables] or ["ANALYZE"]
    return statements


def _is_of_sqlite(reader: Reader, catalog: Catalog) -> bool:
    """Return whether the verb is followed by what only SQLite can know, such as INTO or the name of a schema."""
    if reader.word in ("", "(", "public", '"public"', *_BARE_OPTIONS):
        return False
    return not reader.is_name or folded(Reader(reader.word).name()) not in catalog.by_name


def _options(reader: Reader) -> list[str]:
    def option() -> str:
        name = reader.expect(*_OPTIONS)
        is_off = reader.word not in (",", ")") and reader.next().strip("'").lower() in ("false", "off", "0")
        return "" if is_off else name

    if reader.word == "(":
        return reader.enclosed(option)
    return [word for word in _BARE_OPTIONS if reader.take(word)]


def _table(reader: Reader, catalog: Catalog) -> str:
    name = reader.table_name()
    if folded(name) not in catalog.by_name:
        raise sql_error("42P01", f'relation "{name}" does not exist')
    if reader.word == "(":
        reader.enclosed(reader.name)
    return name
