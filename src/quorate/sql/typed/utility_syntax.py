"""Finds syntax errors in statements other than queries and changes, before a text of several statements runs.

PostgreSQL parses the whole text first. Here those statements are parsed while they run, so this reads them once more,
without a schema. It knows the common forms in full, and of the others only the first words and the parentheses.
"""

import sqlite3
from functools import partial
from typing import Final

from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.sequences import new_sequence
from quorate.sql.typed.setting_statements import read_assignment
from quorate.sql.typed.table_locks import parse_lock
from quorate.sql.typed.wire.copy_statements import parse_copy
from quorate.sqlbase.syntax.plain_statements import COMPILED_VERBS, PlainStatement
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, IndexDefinition

_ADJECTIVES: Final = ("or replace", "unique", "global", "local", "temp", "temporary", "unlogged", "materialized")
# The first word of each kind of object in PostgreSQL 15, also of those that are refused later. And SQLite's "virtual".
_KINDS: Final = (  # noqa: SIM905
    "access aggregate cast collation column constraint conversion database default domain event extension foreign "
    "function group index language large operator owned policy procedural procedure publication recursive role routine "
    "rule schema sequence server statistics subscription system table tablespace text transform trigger trusted type "
    "user view virtual"
).split()
_OTHER_ACTIONS: Final = (
    *("alter constraint", "attach", "cluster", "detach", "disable", "enable", "force", "inherit", "no", "not of", "of"),
    *("options", "owner", "replica", "reset", "set", "validate constraint"),
)


def check_syntax(statement: PlainStatement) -> None:
    """Raise the error 42601 for a statement that is certainly invalid. Any other error waits until it runs."""
    if not statement.verb or statement.verb in COMPILED_VERBS:
        return
    parser = DefinitionParser(statement.text)
    try:
        if parser.words.count("(") != parser.words.count(")"):
            raise parser.error("as many closing parentheses as opening ones")
        _read_statement(parser)
    except sqlite3.Error as error:
        if getattr(error, "sqlstate", "") == "42601":
            raise


def _read_statement(parser: DefinitionParser) -> None:
    match verb := parser.next().lower():
        case "create" | "alter" | "drop":
            _read_definition(parser, verb)
        case "comment":
            parser.expect("on")
            _read_definition(parser, verb)
        case "truncate":
            parser.take("table only", "table", "only")
            parser.listed(parser.table_name)
            parser.take("restart identity", "continue identity")
            parser.cascades()
            parser.expect_end()
        case "refresh":
            parser.expect("materialized view")
        case "set" if {"transaction", "constraints", "characteristics"}.isdisjoint(parser.words[:3]):
            read_assignment(parser)
        case "show" | "reset":
            parser.name()
        case "lock":
            parse_lock(parser.text)
        case "copy":
            parse_copy(parser.text)
        case "prepare" if "as" in parser.words:
            parser.place = parser.words.index("as") + 1
            parser.statement()


def _read_definition(parser: DefinitionParser, verb: str) -> None:
    while parser.take(*_ADJECTIVES):
        pass
    if not (kind := parser.take(*_KINDS)):
        raise parser.error("a kind of object, such as TABLE")
    parser.take("concurrently")
    parser.take("if not exists", "if exists")
    match verb, kind:
        case "create", "table" | "view":
            _read_new_relation(parser, kind)
        case "create", "index":
            if parser.word != "on":
                parser.table_name()
            parser.expect("on only", "on")
            parser.index_body(IndexDefinition("", parser.table_name()))
            parser.expect_end()
        case "create", "sequence":
            new_sequence(parser.table_name(), parser.source(parser.place, len(parser.words)))
        case "create", "type" if parser.words[parser.place + 1 : parser.place + 3] == ["as", "enum"]:
            parser.place += 3
            parser.enclosed_text()
        case "comment", _ if "is" not in parser.words:
            raise parser.error("IS")
        case "alter", "table" if parser.word != "all":
            parser.take("only")
            parser.table_name()
            parser.listed(partial(_read_action, parser))
            parser.expect_end()
        case "drop", "table" | "view" | "index" | "sequence" | "type":
            parser.listed(parser.table_name)
            parser.cascades()
            parser.expect_end()


def _read_new_relation(parser: DefinitionParser, kind: str) -> None:
    parser.table_name()
    if kind == "table" and "like" in parser.words and parser.word == "(":
        parser.enclosed_text()
    elif parser.word == "(" and not parser.take("( )"):
        parser.enclosed(lambda: parser.maybe_constraint() or parser.column())
    parser.storage_options()
    if parser.take("as"):
        parser.query()
        parser.take("with data", "with no data")
        parser.expect_end()
    elif not parser.take("on commit", "partition", "inherits", "without", "strict"):
        parser.expect_end()


def _read_action(parser: DefinitionParser) -> None:
    if parser.take(*_OTHER_ACTIONS):
        _skip_action(parser)
        return
    match parser.expect("add", "drop", "rename", "alter"):
        case "add" if not parser.maybe_constraint():
            parser.take("column")
            parser.take("if not exists")
            parser.column()
        case "drop":
            parser.take("constraint", "column")
            parser.take("if exists")
            parser.name()
            parser.cascades()
        case "rename":
            if parser.take("to", "constraint", "column") != "to":
                parser.name()
                parser.expect("to")
            parser.name()
        case "alter":
            parser.take("column")
            _read_column_action(parser, ColumnDefinition(parser.name()))


def _read_column_action(parser: DefinitionParser, column: ColumnDefinition) -> None:
    if parser.take("set data type", "type"):
        parser.with_type(column)
        if parser.take("using"):
            parser.expression()
    elif parser.take("set default"):
        parser.expression()
    elif not (parser.take("set not null", "drop not null", "drop default") or parser.maybe_tuning()):
        options = ("expression", "generated", "cache", "start", "increment", "minvalue", "maxvalue", "no", "cycle")
        parser.expect("add", "drop identity", "drop expression", "restart", *(f"set {word}" for word in options))
        _skip_action(parser)


def _skip_action(parser: DefinitionParser) -> None:
    while parser.word not in (",", ""):
        if parser.word == "(":
            parser.enclosed_text()
        else:
            parser.next()
