"""Statements as a card shows them, and the precautions against races that they already take."""

import contextlib
import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from quorate.races.statements import Reading
from quorate.races.templates import ISO_TIME
from quorate.sqlbase.core import POSTGRESQL, LexicalRules, Tokens, lex
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.tree_search import walk

_VALUE_LENGTH_MAX: Final = 42
_COLUMNS_LENGTH_MAX: Final = 24
_ASSIGNMENTS_LENGTH_MAX: Final = 80
_AGGREGATES: Final = ("count", "sum", "min", "max", "avg", "array_agg", "string_agg", "bool_and", "bool_or", "every")
_CONTROL: Final = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
_OUTER: Final = ("left", "right", "full")


def with_parameters(sql: str, values: Any, rules: LexicalRules) -> str:
    """Return a statement with its values in place of their marks. The result is for people, and is never run."""
    if not values or not isinstance(values, list | tuple | dict):
        return sql
    pieces = []
    copied = 0
    for position, mark in enumerate(one for one in lex(sql, rules) if one.kind == "parameter"):
        label = mark.text[1:]
        with contextlib.suppress(LookupError):
            index = int(label) - 1 if label.isdecimal() else position
            value = values[label] if isinstance(values, dict) else values[index]
            is_plain = value is None or isinstance(value, int | float | bytes)
            pieces += [sql[copied : mark.start], literal(value if is_plain else str(value))]
            copied = mark.end
    return "".join([*pieces, sql[copied:]])


def printable(text: str) -> str:
    """Return a text whose control characters, except for line breaks, are spelled out. A terminal would obey them."""
    return _CONTROL.sub(lambda match: ascii(match[0])[1:-1], text)


def command_text(arguments: Sequence[bytes]) -> str:
    """Return a command with all its arguments."""
    return " ".join(repr(bytes(one))[2:-1] for one in arguments)


def shortened(sql: str) -> str:
    """Return a statement without quotes, long values and long lists, so that its condition stays visible."""
    tokens = Tokens(sql, POSTGRESQL)
    has_one_table = "join" not in tokens.words
    for place, word in enumerate(tokens.words):
        space = " " if len(tokens.texts[place]) > len(word) else ""
        text = tokens.texts[place][-len(word) :]
        if word[0] == '"':
            text = "" if has_one_table and tokens[place + 1] == "." else text[1:-1]
        elif has_one_table and word == "." and tokens[place - 1].startswith('"'):
            text = ""
        elif word[-1] == "'" and len(word) > _VALUE_LENGTH_MAX:
            text = f"{text[: _VALUE_LENGTH_MAX // 2]}…'"
        tokens.texts[place] = space + text
    if tokens[0] == "select" and (end := tokens.find(["from"])) < len(tokens):
        if len(tokens.text(1, end)) > _COLUMNS_LENGTH_MAX:
            tokens.texts[1:end] = [" …", *[""] * (end - 2)]
        is_in_join_condition = False
        for place in range(end, tokens.find(["where", "group", "order", "limit", "for"])):
            if tokens[place] in ("on", "inner", "left", "right", "full", "join"):
                is_in_join_condition = tokens[place] == "on"
            if is_in_join_condition:
                tokens.texts[place] = " ON …" if tokens[place] == "on" else ""
    elif tokens[0] in ("update", "insert"):
        end = tokens.find(["where", "values"])
        if len(head := tokens.text(0, end)) > _ASSIGNMENTS_LENGTH_MAX and end < len(tokens):
            return f"{head[:_ASSIGNMENTS_LENGTH_MAX].rpartition(' ')[0]} …{tokens.text(end)}"
    return tokens.text()


class Precautions(NamedTuple):
    """What a statement does that a cure might suggest."""

    # Whether it computes a column from its old value, and whether its condition has a column that it changes.
    is_relative: bool = False
    is_conditional: bool = False
    is_upsert: bool = False
    is_sorted: bool = False
    # How many columns it selects or assigns.
    column_count: int = 0
    # For a query: whether it computes a value from many rows, and whether it has an outer join. PostgreSQL can lock
    # neither such a result, nor the side of a join that may be missing.
    is_summary: bool = False
    has_outer_join: bool = False

    @classmethod
    def of(cls, sql: str) -> "Precautions":
        """Read a statement."""
        tree = Reading.of(sql, (), POSTGRESQL).tree
        if isinstance(tree, nodes.Query) and isinstance(tree.body, nodes.Select):
            select = tree.body
            return cls(
                is_sorted=bool(tree.order),
                column_count=len(select.items),
                is_summary=select.is_distinct or bool(select.group) or _has_aggregate(select),
                has_outer_join=any(
                    isinstance(node, nodes.Join) and node.kind in _OUTER for node in walk(select.origin)
                ),
            )
        if not isinstance(tree, nodes.Change):
            return cls()
        assigned = {name for names, _ in tree.assignments for name in names}
        return cls(
            is_relative=bool(assigned & _columns_in(tree.assignments)),
            is_conditional=bool(assigned & _columns_in(tree.where)),
            is_upsert=bool(tree.conflicts or tree.resolution),
            column_count=len(assigned),
        )


def _has_aggregate(tree: object) -> bool:
    return any(isinstance(node, nodes.FunctionCall) and node.name.lower() in _AGGREGATES for node in walk(tree))


def looked_up_columns(sql: str) -> list[str]:
    """Return the columns of a query that only asks for the row with some values in them; otherwise none.

    Only such a check says that those values are unique. A sum, a count, the highest number or a range does not.
    """
    tree = Reading.of(sql, (), POSTGRESQL).tree
    selects = [node for node in walk(tree) if isinstance(node, nodes.Select) and node.origin is not None]
    if len(selects) != 1 or not isinstance(selects[0].origin, nodes.FromItem) or _has_aggregate(tree):
        return []
    keys = [node for node in walk(tree) if isinstance(node, nodes.SortKey)]
    if any(key.is_descending or _columns_in(key) != {"id"} for key in keys):  # Django's `first` sorts by the id
        return []
    columns = []
    for condition in nodes.conjuncts_of(selects[0].where) if selects[0].where else ():
        match condition:
            case nodes.Operation("=", [nodes.Reference(_, column), value]) if not _columns_in(value):
                columns.append(column)
            case _:
                return []
    return columns


def is_insert_of_arrays(sql: str) -> bool:
    """Return whether the only query of an insert unpacks arrays, as in Django's `bulk_create`."""
    tokens = Tokens(sql, POSTGRESQL)
    if tokens[0] != "insert" or tokens.words.count("select") != 1:
        return False
    place = tokens.words.index("select")
    if tokens.words[place + 1 : place + 5] != ["*", "from", "unnest", "("] or place + 4 not in tokens.closing:
        return False
    return tokens[tokens.closing[place + 4] + 1] in ("", "on", "returning")


def may_change_result(write: str, query: str) -> bool:
    """Return False if an update assigns no column that a query uses."""
    change = Reading.of(write, (), POSTGRESQL).tree
    tree = Reading.of(query, (), POSTGRESQL).tree
    if not isinstance(change, nodes.Change) or change.verb != "update" or tree is None:
        return True
    has_star = any(
        isinstance(term, nodes.Star) for node in walk(tree) if isinstance(node, nodes.Select) for term, _ in node.items
    )
    return has_star or any(name in _columns_in(tree) for names, _ in change.assignments for name in names)


def may_change_other_columns(write: str, other: str) -> bool:
    """Return False if two updates save the same columns, and their values differ in at most one that is not a time."""
    values = []
    for text in (write, other):
        tree = Reading.of(text, (), POSTGRESQL).tree
        if not isinstance(tree, nodes.Change):
            return True
        values.append({tuple(names): re.sub(ISO_TIME, "", repr(term)) for names, term in tree.assignments})
    own, others = values
    return own.keys() != others.keys() or len(own.items() - others.items()) > 1


def _columns_in(tree: object) -> set[str]:
    return {node.column for node in walk(tree) if isinstance(node, nodes.Reference)}
