"""Gives the violations of constraints the codes, names and messages that they have in PostgreSQL."""

import re
import sqlite3
from collections.abc import Container
from types import SimpleNamespace
from typing import Final, TypeVar

import apsw

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import FITS
from quorate.sql.typed.schema.index_texts import NULLS_PREFIX, WRONG_BOUNDS
from quorate.sqlbase.core import ForeignKey, folded, with_code
from quorate.sqlbase.values import sql_error

E = TypeVar("E", bound=BaseException)

_BROKEN_REFERENCE: Final = "an insert, update or delete violates foreign key constraint"
_OF_SQLITE: Final = re.compile(r"(UNIQUE|NOT NULL|CHECK|FOREIGN KEY) constraint failed(?:: )?(.*)", re.DOTALL)
_OF_TRIGGER: Final = re.compile(r'\w+ key value violates (unique|exclusion) constraint "(.*)"', re.DOTALL)


def violation(sqlstate: str, text: str, table: str = "", *, constraint: str = "", column: str = "") -> sqlite3.Error:
    """Return an error that names what was violated, also as psycopg does in `diag`."""
    error = sql_error(sqlstate, text)
    names = {"table_name": table or None, "constraint_name": constraint or None, "column_name": column or None}
    vars(error).update(names, diag=SimpleNamespace(sqlstate=sqlstate, message_primary=text, **names))
    return error


def translated(error: E, catalog: Catalog) -> E | Exception:
    """Return PostgreSQL's error for a violated constraint. Any other error is returned as it is."""
    if not isinstance(error, apsw.ConstraintError | sqlite3.IntegrityError) or getattr(error, "sqlstate", None):
        return error
    code = getattr(error, "extendedresult", getattr(error, "sqlite_errorcode", apsw.SQLITE_CONSTRAINT))
    named = _broken_reference(getattr(error, "_foreign_keys", []), catalog)
    return with_code(named or error_for(str(error), catalog), code)


def is_out_of_ids(error: apsw.Error, sequence: str, pragmas: Container[str]) -> bool:
    """Return whether a typed INSERT has run out of ids. With a known sequence, its other integers had a cast."""
    if isinstance(error, apsw.FullError):  # a disk that is really full gives another text
        return str(error) == "database or disk is full" and "max_page_count" not in pragmas
    return bool(sequence) and str(error).endswith((f"{FITS}int2", f"{FITS}int4"))


def _broken_reference(keys: list[ForeignKey], catalog: Catalog) -> sqlite3.Error | None:
    found = [
        (table.name, one)
        for key in keys
        for table, one in catalog.referrers(key.parent)
        if table.name == key.child and {*map(folded, one.columns)} == {folded(own.name) for own in key.child_columns}
    ]
    if not found:
        return None
    table, one = max(found, key=lambda pair: pair[1].is_valid)  # old rows may violate a key that is NOT VALID
    detail = f'Key ({", ".join(one.columns)}) would not be present in table "{one.parent}".'
    return violation(
        "23503", f'{_BROKEN_REFERENCE} "{one.name}" on table "{table}"\nDETAIL:  {detail}', table, constraint=one.name
    )


def error_for(text: str, catalog: Catalog) -> sqlite3.Error:
    """Return the error for a message of SQLite or of a trigger."""
    if found := _OF_TRIGGER.fullmatch(text):
        index, sqlstate = catalog.index(found[2]), "23505" if found[1] == "unique" else "23P01"
        return violation(sqlstate, text, index.table if index else "", constraint=found[2])
    if (found := _OF_SQLITE.fullmatch(text)) is None:
        return violation("22000" if text == WRONG_BOUNDS else "23000", text)
    kind, detail = found.groups()
    if kind == "FOREIGN KEY":
        return violation("23503", _BROKEN_REFERENCE)
    if kind == "NOT NULL":
        table, _, column = detail.rpartition(".")
        text = f'null value in column "{column}" of relation "{table}" violates not-null constraint'
        return violation("23502", text, table, column=column)
    return _duplicate(detail, catalog) if kind == "UNIQUE" else _failed_check(detail, catalog)


def _duplicate(detail: str, catalog: Catalog) -> sqlite3.Error:
    """SQLite names an index that has expressions, and otherwise the columns."""
    if detail.startswith("index '"):
        name = detail[7:-1].replace("''", "'").removeprefix(NULLS_PREFIX)
        table_name, key = index.table if (index := catalog.index(name)) else "", ""
    else:
        table_name = detail.partition(", ")[0].rpartition(".")[0]
        key, name = detail.replace(f"{table_name}.", ""), detail
        if (table := catalog.describe(table_name)) is not None:
            keys = [(one.name, one.columns) for one in table.constraints if one.kind in ("primary key", "unique")]
            unique = [one for one in table.indexes if one.is_unique and ", ".join(one.columns) == key]
            # A row violates all keys without a condition alike. Among the others, SQLite does not tell which.
            certain = [one for one, columns in keys if ", ".join(columns) == key]
            certain += [one.name for one in unique if not one.condition and len(one.parts) == len(one.columns)]
            name = " or ".join(certain[:1] or [one.name for one in unique]) or name
    text = (
        f'duplicate key value violates unique constraint "{name}"'
        + f"\nDETAIL:  Key ({key}) already exists." * bool(key)
    )
    return violation("23505", text, table_name, constraint=name)


def _failed_check(detail: str, catalog: Catalog) -> sqlite3.Error:
    if detail.startswith(FITS):
        kind = detail.removeprefix(FITS)
        if "char(" in kind:
            return violation("22001", f"value too long for type {kind}")
        is_number = re.fullmatch(r"int\d|numeric\(.*\)", kind)
        return violation("22003" if is_number else "22P02", f"invalid input value for {kind}")
    tables = filter(None, (catalog.describe(one.name) for one in catalog.mentioning(detail, "table")))
    found = ((table.name, one.name) for table in tables for one in table.constraints if detail in (one.name, one.check))
    table, name = next(found, ("", detail))
    return violation(
        "23514", f'new row for relation "{table}" violates check constraint "{name}"', table, constraint=name
    )
