"""The names and columns of the catalog's tables."""

from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from quorate.sql.typed.operands import ASCII
from quorate.sqlbase.syntax.relations import Relation, TypedColumn
from quorate.sqlbase.values import FORMS, TEXT, SqlType

SYSTEM_SCHEMAS: Final = ("pg_catalog", "information_schema")


class SystemTable(NamedTuple):
    """An entry of `tables.txt`."""

    schema: str
    oid: int
    kind: str
    relation: Relation
    # The value of each column in a row that does not name it.
    defaults: dict[str, Any]


@cache
def system_tables() -> dict[str, SystemTable]:
    """Return all by their names. Only those of information_schema are qualified."""
    _, *entries = Path(__file__).with_name("tables.txt").read_text().split("\n\n")
    return {entry.split()[0]: _table(*entry.split()) for entry in entries}


def _table(full_name: str, oid: str, kind: str, *items: str) -> SystemTable:
    columns = {}
    defaults = {}
    for item in items:
        heading, has_default, default = item.partition("=")
        name, spelled = heading.split(":")
        column_type = TEXT if spelled == "varchar" else SqlType(spelled)
        collation = ASCII if column_type.name in ("name", TEXT.name) else ""
        columns[name] = TypedColumn(name, column_type, collation=collation, is_varchar=spelled == "varchar")
        defaults[name] = FORMS[column_type.name].parse(default) if has_default else None
    schema, _, name = full_name.rpartition(".")
    relation = Relation(name, columns, key=("oid",) if "oid" in columns else (), is_typed=True)
    return SystemTable(schema or "pg_catalog", int(oid), kind, relation, defaults)
