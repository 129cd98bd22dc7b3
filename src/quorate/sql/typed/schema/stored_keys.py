"""Pairs the expressions of indexes with the texts that SQLite has for them, which may be those of an earlier release.

An earlier text is offered only if it has the same values. Untyped decimals and durations were rounded in another way,
so a search in their old indexes would miss rows.
"""

import contextlib
import sqlite3
from collections.abc import Iterable, Mapping
from typing import Final

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.operands import ASCII, Value
from quorate.sqlbase.core import TYPED_SOURCE, SchemaEntry, Tokens, folded
from quorate.sqlbase.syntax.relations import Relation, StoredKey
from quorate.sqlbase.syntax.schema_model import IndexDefinition

# They were left to SQLite, whose results have no type.
_FORMER_NAMESAKES: Final = frozenset(("atanh", "sinh", "cosh", "unistr", "json"))


def stored_keys(
    indexes: Iterable[IndexDefinition], relation: Relation, entries: Mapping[str, SchemaEntry]
) -> tuple[StoredKey, ...]:
    """Return the keys and conditions of the plain indexes of a table."""
    found = []
    for index in indexes:
        entry = entries.get(folded(index.name))
        has_expression = index.condition or any(one.expression for one in index.parts)
        is_plain = index.method in ("btree", "hash") and index.constraint != "exclude" and not index.is_deferrable
        if not (entry and index.is_typed and is_plain and (has_expression or index.is_unique)):
            continue
        tokens = Tokens(entry.sql)
        opening = tokens.find(("(",))
        spans = [*tokens.items(opening), (tokens.closing[opening] + 2, len(tokens))]
        for source, (start, end) in zip([*(one.value for one in index.parts), index.condition], spans, strict=True):
            if source:
                with contextlib.suppress(sqlite3.Error):  # without the models, its columns may have other types
                    found.append(_paired(source, _bare(tokens, start, end), relation))
    return tuple(filter(None, found))


def _bare(tokens: Tokens, start: int, end: int) -> tuple[str, str]:
    """Return the expression of a key, and its collation."""
    if tokens[end - 1] == "desc":
        end -= 1
    if tokens[end - 2] == "collate":
        return tokens.text(start, end - 2).strip(), tokens.name(end - 1)
    return tokens.text(start, end).strip(), "binary"


def _paired(source: str, stored: tuple[str, str], relation: Relation) -> StoredKey | None:
    text, collation = stored
    value = compile_expression(source, relation)
    if text == value.stored:
        return None
    if text == value.sql:  # SQLite finds it, unless a query compares it with a converted integer
        return StoredKey(text, text, collation) if value.type.name in ("float8", "numeric") else None
    words = Tokens(source, TYPED_SOURCE)
    names = set(map(words.name, range(len(words))))
    if not _has_same_values(value, names, relation):
        return None
    has_json = "json" in names or any(
        one.type.name.startswith("json") for key, one in relation.columns.items() if key in names
    )
    return StoredKey(value.sql, text, collation, respells_json=has_json and value.type.name == "text")


def _has_same_values(value: Value, names: set[str], relation: Relation) -> bool:
    """Return whether the names in an expression explain its other text by a change that has kept the values."""
    columns = [one for name, one in relation.columns.items() if name in names]
    converted = {one.type.name for one in columns if one.form}
    if "collate" in names or any(one.collation == ASCII or one.type.name == "bpchar" for one in columns):
        return False
    if not relation.is_typed and converted & {"numeric", "interval"}:
        return False
    if "json" in names and value.type.name == "bool":  # SQLite's operators have compared numbers with text
        return False
    return bool(
        names & _FORMER_NAMESAKES or names & relation.enum_types.keys() or converted & {"json", "jsonb", "inet"}
    )
