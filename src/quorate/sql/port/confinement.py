"""Keeps the statements of a session away from the machine of the port.

A typed connection passes to SQLite what it does not know, which in an application's own process is harmless. Here,
ATTACH and VACUUM INTO would write the node's files, and some pragmas and functions act on the whole process.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from typing import Final, NoReturn

import apsw

from quorate.sqlbase.syntax.plain_statements import PlainStatement
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.values import sql_error

# Statements of PostgreSQL that the engine runs, or refuses with its own advice.
_VERBS: Final = frozenset([
    "select", "with", "values", "table", "(", "insert", "update", "delete", "merge", "explain", "create", "alter",
    "drop", "truncate", "comment", "refresh", "do", "call", "lock", "begin", "start", "commit", "end", "rollback",
    "abort", "savepoint", "release", "set", "reset", "show", "analyze", "analyse", "vacuum", "reindex", "listen",
    "notify", "grant", "revoke",
])  # fmt: skip
_LACKING_VERBS: Final = ("checkpoint", "cluster", "import", "load", "reassign", "security")
# SQLite's own functions that only compute. Those for JSON do too.
_FUNCTIONS: Final = frozenset([
    "->", "->>", "abs", "acos", "acosh", "asin", "asinh", "atan", "atan2", "atanh", "avg", "bm25", "ceil", "ceiling",
    "changes", "char", "coalesce", "concat", "concat_ws", "cos", "cosh", "count", "cume_dist", "current_date",
    "current_time", "current_timestamp", "date", "datetime", "degrees", "dense_rank", "exp", "first_value", "floor",
    "format", "glob", "group_concat", "hex", "highlight", "if", "ifnull", "iif", "instr", "julianday", "lag",
    "last_insert_rowid", "last_value", "lead", "length", "like", "likelihood", "likely", "ln", "log", "log10", "log2",
    "lower", "ltrim", "match", "max", "median", "min", "mod", "nth_value", "ntile", "nullif", "octet_length",
    "percent_rank", "percentile", "percentile_cont", "percentile_disc", "pi", "pow", "power", "printf", "quote",
    "radians", "random", "randomblob", "rank", "replace", "round", "row_number", "rtrim", "sign", "sin", "sinh",
    "snippet", "sqrt", "strftime", "string_agg", "substr", "substring", "sum", "tan", "tanh", "time", "timediff",
    "total", "total_changes", "trim", "trunc", "typeof", "unhex", "unicode", "unistr", "unixepoch", "unlikely",
    "upper", "zeroblob",
])  # fmt: skip


def check_statement(statement: PlainStatement) -> None:
    """Raise an error unless a statement may go to the engine."""
    if statement.verb in _LACKING_VERBS:
        raise unsupported(statement.verb.upper())
    if statement.verb not in _VERBS:
        raise _syntax_error(statement.verb)
    if statement.verb == "create" and Reader(statement.text).has("create virtual"):
        raise _syntax_error("virtual")
    if statement.verb == "vacuum" and "into" in Reader(statement.text).words:
        raise _syntax_error("into")


def _syntax_error(word: str) -> sqlite3.Error:
    return sql_error("42601", f'syntax error at or near "{word:.80}"')


@cache
def _unlisted_functions() -> list[tuple[str, int]]:
    with closing(apsw.Connection(":memory:")) as engine:
        rows = engine.execute("SELECT name, max(narg, -1) FROM pragma_function_list")
        return [(name, count) for name, count in rows if name not in _FUNCTIONS and not name.startswith("json")]


def _refuse_call(name: str, *_arguments: object) -> NoReturn:
    raise sql_error("42883", f"function {name} does not exist")


def confine(engine: apsw.Connection) -> None:
    """Restrict an engine. Unlike `check_statement`, this also holds inside views, triggers and functions."""
    engine.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
    for name, argument_count in _unlisted_functions():
        engine.create_scalar_function(name, partial(_refuse_call, name), argument_count)


@contextmanager
def allowing_vacuum(engine: apsw.Connection) -> Iterator[None]:
    """Allow the temporary database that SQLite's VACUUM attaches."""
    engine.limit(apsw.SQLITE_LIMIT_ATTACHED, 1)
    try:
        yield
    finally:
        engine.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
