"""Reads what the statements of the application's triggers write, in either dialect."""

from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

from quorate.sqlbase.core import SchemaEntry, Tokens, folded
from quorate.sqlbase.syntax.schema_model import TableDefinition
from quorate.sqlbase.syntax.schema_texts import name_place, note_after


class TriggerStatement(NamedTuple):
    """One statement between BEGIN and END. All names are folded."""

    # With single spaces.
    text: str
    # The table that it writes; empty for a query.
    table: str
    # The columns that it may update; None for DELETE.
    updated: frozenset[str] | None
    # Whether it is typed, and has nothing like OR REPLACE, which only SQLite has.
    has_typed_rules: bool
    is_insert: bool
    upserts_several_rows: bool
    # If such an upsert has DO UPDATE with WHERE: the expressions after ON CONFLICT, and their condition.
    guarded_key: str = ""
    key_condition: str = "1"


class TriggerBody(NamedTuple):
    """A trigger."""

    name: str
    table: str
    # "insert", "update" or "delete".
    verb: str
    is_after: bool
    statements: tuple[TriggerStatement, ...]
    # The words that may name a table which it reads.
    read_names: frozenset[str]
    # Whether it has RAISE(FAIL) or OR FAIL, which keep the earlier changes.
    may_fail_halfway: bool


def single_spaced(text: str) -> str:
    """Return a text in a form that SQLite's trace, which replaces line breaks, does not change."""
    return " ".join(text.split())


@lru_cache(maxsize=1024)
def body_of(entry: SchemaEntry) -> TriggerBody:
    """Read a stored trigger."""
    tokens = Tokens(entry.sql)
    is_typed = note_after(tokens, name_place(tokens), TableDefinition) is not None
    verb = tokens.find(("insert", "update", "delete"))
    after_table = tokens.find(("on",), verb) + 2
    begin = next(at for at in tokens.level(after_table) if tokens[at] == "begin" and tokens[at - 1] != ".")
    ends = [at for at in tokens.level(begin) if tokens[at] == ";"]
    spans = [(before + 1, end) for before, end in pairwise([begin, *ends])]
    targets = {_target_place(tokens, start) for start, _ in spans}
    others = (at for at in range(after_table, len(tokens)) if at not in targets and tokens[at + 1] != ".")
    return TriggerBody(
        entry.name,
        folded(entry.table),
        tokens[verb],
        is_after=tokens[verb - 1] == "after",
        statements=tuple(_statement(tokens, start, end, is_typed=is_typed) for start, end in spans),
        read_names=frozenset(tokens.name(at) for at in others if tokens[at - 1] in ("from", "join", "in", ",", "(")),
        may_fail_halfway="fail" in tokens.words,
    )


def _target_place(tokens: Tokens, start: int) -> int | None:
    if tokens[start] in ("insert", "replace", "delete"):
        return tokens.find(("into", "from"), start) + 1
    if tokens.has(start, "update or"):
        return start + 3
    return start + 1 if tokens[start] == "update" else None


def _statement(tokens: Tokens, start: int, end: int, *, is_typed: bool) -> TriggerStatement:
    target = _target_place(tokens, start)
    assignments = tokens.find(("set",), start, end)
    is_upsert = tokens[start] == "insert" and assignments < end
    statement = TriggerStatement(
        single_spaced(tokens.text(start, end)),
        "" if target is None else tokens.name(target),
        None if tokens[start] == "delete" else frozenset(_assigned_names(tokens, assignments, end)),
        has_typed_rules=is_typed and tokens[start] != "replace" and tokens[start + 1] != "or",
        is_insert=tokens[start] in ("insert", "replace"),
        upserts_several_rows=is_upsert and tokens.find(("select", ","), start, assignments) < assignments,
    )
    key = tokens.find(("conflict",), start, assignments) + 1
    has_condition = tokens.find(("where",), assignments, end) < end
    if not (statement.has_typed_rules and statement.upserts_several_rows and has_condition and tokens[key] == "("):
        return statement
    after_key = tokens.closing[key] + 1
    if tokens[after_key] == "where":
        statement = statement._replace(key_condition=tokens.text(after_key + 1, tokens.find(("do",), after_key)))
    return statement._replace(guarded_key=tokens.text(key + 1, after_key - 1))


def _assigned_names(tokens: Tokens, start: int, end: int) -> Iterator[str]:
    for place in tokens.level(start, end):
        if tokens[place] in ("set", ","):
            yield from map(tokens.name, range(place + 1, tokens.closing.get(place + 1, place + 2)))
