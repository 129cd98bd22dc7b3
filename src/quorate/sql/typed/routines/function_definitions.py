"""Creates, alters and drops functions."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from quorate.sql.typed.calls import is_built_in
from quorate.sql.typed.local_times import ZONE
from quorate.sql.typed.routines.bound_meanings import bound_meanings
from quorate.sql.typed.routines.checks import check_function, check_trigger
from quorate.sql.typed.routines.firing import condition_of
from quorate.sql.typed.routines.fragments import expression
from quorate.sql.typed.routines.trigger_definitions import remove_trigger, store_trigger
from quorate.sql.typed.routines.variables import read_type, without_modifiers
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.views import refuse_dependent
from quorate.sqlbase.core import folded, messages, quoted
from quorate.sqlbase.syntax.reader import require_spelling, unsupported
from quorate.sqlbase.syntax.routine_model import FUNCTION_PREFIX, FunctionDefinition
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.syntax.schema_texts import noted
from quorate.sqlbase.values import sql_error

# What follows the first word of a type, and never the name of an argument.
_IN_TYPES: Final = (",", ")", "(", "[", ".", "=", "default", "precision", "varying", "with", "without", "array")


def _view(name: str) -> str:
    return FUNCTION_PREFIX + folded(name)


def _store(editor: Editor, function: FunctionDefinition, schema: str) -> None:
    editor.run(f"CREATE VIEW {schema}.{noted(_view(function.name), function)} AS SELECT 1 WHERE 0")


def _remove(editor: Editor, function: FunctionDefinition) -> str:
    """Return the schema that it was in."""
    schema = editor.schema_of(_view(function.name))
    editor.run(f"DROP VIEW {quoted(_view(function.name))}")
    return schema


def _arguments(editor: Editor, parser: DefinitionParser) -> tuple[ColumnDefinition, ...]:
    def read() -> ColumnDefinition:
        parser.take("in")
        if modes := {"out", "inout", "variadic"} & {parser.word, parser.peek()}:
            raise unsupported(f"an argument with {min(modes).upper()}")
        name = "" if parser.peek() in _IN_TYPES else parser.name()
        parser.take("in")
        declared = without_modifiers(read_type(parser, editor.catalog))
        return replace(declared, name=name, default=parser.expression_text() if parser.take("default", "=") else "")

    return () if parser.take("( )") else tuple(parser.enclosed(read))


def _types(*declared: ColumnDefinition | None) -> list[object]:
    return [one and (one.enum or one.type, one.type.is_array, one.is_varchar) for one in declared]


def _with_option(function: FunctionDefinition, parser: DefinitionParser) -> FunctionDefinition:
    if word := parser.take("immutable", "stable", "volatile"):
        return replace(function, volatility=word)
    if word := parser.take("strict", "returns null on null input", "called on null input"):
        return replace(function, is_strict=word != "called on null input")
    if word := parser.take("leakproof", "not leakproof"):
        return replace(function, is_leakproof=word == "leakproof")
    if parser.take("security"):
        return replace(function, security=parser.expect("invoker", "definer"))
    if parser.take("parallel"):
        return replace(function, parallel=parser.expect("safe", "restricted", "unsafe"))
    if parser.take("cost"):
        return replace(function, cost=parser.integer())
    if parser.take("reset search_path", "reset all", "set search_path = default", "set search_path to default"):
        return replace(function, search_path=())
    if parser.take("set search_path =", "set search_path to"):
        schemas = tuple(parser.listed(parser.option_value))
        if "information_schema" in schemas:
            raise unsupported("information_schema in a search_path", "write it before the names of its tables")
        return replace(function, search_path=schemas)
    if not parser.take("owner to"):
        raise unsupported(f"a function with {parser.source(parser.place, parser.place + 2).upper()}")
    parser.next()
    return function


def _read_function(editor: Editor, parser: DefinitionParser) -> FunctionDefinition:
    function = FunctionDefinition(parser.table_name(), arguments=_arguments(editor, parser), zone=ZONE.get())
    spellings = {folded(one.name): one.name for one in function.arguments}
    for argument in function.arguments:
        require_spelling(argument.name, spellings[folded(argument.name)])
    parser.expect("returns")
    if word := parser.take("setof", "table", "event_trigger"):
        raise unsupported(f"RETURNS {word.upper()}", "use a view, or return an array or jsonb")
    if parser.take("trigger", '"trigger"'):
        function = replace(function, is_for_triggers=True)
    elif not parser.take("void"):
        function = replace(function, result=without_modifiers(read_type(parser, editor.catalog)))
    while parser.word:
        if parser.take("language"):
            function = replace(function, language=parser.string() if parser.is_string else parser.name())
        elif parser.take("as"):
            function = replace(function, body=editor.site.with_short_names(parser.string(), is_plain=False))
        elif parser.take("return"):
            start = parser.place
            parser.expression()
            body = f"SELECT {parser.source(start)}"
            function = replace(function, body=body, language=function.language or "sql", is_bound=True)
        else:
            function = _with_option(function, parser)
    if not function.language:
        raise sql_error("42P13", "no language specified")
    if function.language not in ("sql", "plpgsql"):
        raise unsupported(f"the language {function.language}", "use sql or plpgsql")
    if function.is_for_triggers and (function.arguments or function.language == "sql"):
        raise sql_error("42P13", "a trigger function must be in plpgsql, and cannot have declared arguments")
    return function


def _require_own_name(name: str) -> None:
    if is_built_in(folded(name)):
        raise unsupported(f"a second function with the name {name}, which is built in,", "choose another name")


def create_function(editor: Editor, parser: DefinitionParser, *, replaces: bool) -> None:
    """Run CREATE FUNCTION."""
    schema = "temp" if parser.take("pg_temp .") else "main"
    function = _read_function(editor, parser)
    _require_own_name(function.name)
    if schema == "temp":
        editor.lock(keys=[messages.DATABASE])
    else:
        editor.require_format_3("CREATE FUNCTION")
    if (old := editor.catalog.routines.functions.get(folded(function.name))) is not None:
        require_spelling(function.name, old.name)
        if _remove(editor, old) != schema or _types(*old.arguments) != _types(*function.arguments):
            raise unsupported(f"a second function with the name {old.name}", "choose another name, or drop the first")
        if not replaces:
            raise sql_error("42723", f'function "{old.name}" already exists with same argument types')
        if _types(old.result) != _types(function.result) or old.is_for_triggers != function.is_for_triggers:
            raise sql_error("42P13", "cannot change return type of existing function")
        function = replace(function, comment=old.comment)
    _store(editor, function, schema)
    check_function(editor, function, editor.site.routines().path_for_check(function))
    for trigger in editor.catalog.routines.triggers:
        if trigger.function == folded(function.name):
            check_trigger(editor, trigger)


def _named_function(editor: Editor, parser: DefinitionParser) -> FunctionDefinition | None:
    is_temporary = parser.take("pg_temp .")
    editor.lock()
    name = parser.table_name()
    function = editor.catalog.routines.functions.get(folded(name))
    if function is not None and (function.name != name or (is_temporary and editor.schema_of(_view(name)) != "temp")):
        function = None
    if parser.word != "(":
        return function
    if function is None:
        parser.enclosed_text()
        return None
    return function if _types(*_arguments(editor, parser)) == _types(*function.arguments) else None


def _required_function(editor: Editor, parser: DefinitionParser) -> FunctionDefinition:
    start = parser.place
    if (function := _named_function(editor, parser)) is None:
        raise sql_error("42883", f"function {parser.source(start)} does not exist")
    return function


def drop_functions(editor: Editor, parser: DefinitionParser) -> None:
    """Run DROP FUNCTION."""
    read = _named_function if parser.take("if exists") else _required_function
    functions = parser.listed(lambda: read(editor, parser))
    cascades = parser.cascades()
    for function in dict.fromkeys(filter(None, functions)):
        for trigger in editor.catalog.routines.triggers:
            if folded(function.name) in (trigger.function, *condition_of(trigger).calls):
                if not cascades:
                    raise refuse_dependent(f"function {function.name}", f'the trigger "{trigger.name}"')
                remove_trigger(editor, trigger)
        for user in editor.catalog.routines.functions.values():
            if user not in functions and _has_in_default(user, function):
                raise unsupported(f"dropping a function in a default of {user.name}", "drop that first")
        _remove(editor, function)


def _has_in_default(user: FunctionDefinition, function: FunctionDefinition) -> bool:
    return any(folded(function.name) in expression(one.default).calls for one in user.arguments if one.default)


def alter_function(editor: Editor, parser: DefinitionParser) -> None:
    """Run ALTER FUNCTION."""
    function = _required_function(editor, parser)
    schema = _remove(editor, function)
    if parser.take("rename to"):
        function = _renamed(editor, function, parser.name())
    while parser.word:
        function = _with_option(function, parser)
    _store(editor, function, schema)


def _renamed(editor: Editor, function: FunctionDefinition, name: str) -> FunctionDefinition:
    _require_own_name(name)
    if folded(name) in editor.catalog.routines.functions:
        raise sql_error("42723", f'function "{name}" already exists')
    for user in editor.catalog.routines.functions.values():
        if _has_in_default(user, function):
            raise unsupported(f"renaming a function in a default of {user.name}", "drop that first")
    for trigger in editor.catalog.routines.triggers:
        if folded(function.name) in condition_of(trigger).calls:
            raise unsupported(
                f'renaming a function in the condition of the trigger "{trigger.name}"', "drop that first"
            )
        if trigger.function == folded(function.name):
            store_trigger(editor, replace(trigger, function=folded(name)))
    return replace(function, name=name)


def _broken_functions(editor: Editor) -> list[str]:
    names = []
    for function in editor.catalog.routines.functions.values():
        if function.is_bound:
            try:
                check_function(editor, function)
            except sqlite3.ProgrammingError, sqlite3.DataError, sqlite3.NotSupportedError:
                names.append(function.name)
    return names


@contextmanager
def keeping_bound_names(editor: Editor, words: list[str]) -> Iterator[None]:
    """Keep a definition from changing what a body after RETURN means. PostgreSQL has looked up its names once."""
    if words[0] not in ("alter", "drop"):
        yield
        return
    earlier = _broken_functions(editor)
    before = bound_meanings(editor.catalog)
    yield
    while broken := [name for name in _broken_functions(editor) if name not in earlier]:
        if "drop" not in words:
            raise unsupported(f"changing what the function {broken[0]} uses after RETURN", "drop that first")
        if "cascade" not in words:
            raise refuse_dependent("this", f"the function {broken[0]}")
        drop_functions(editor, DefinitionParser(f"{quoted(broken[0])} CASCADE"))
    for name, meanings in bound_meanings(editor.catalog).items():
        if changed := meanings ^ before.get(name, meanings):
            what = f'this change of "{min(changed)[0]}", which the function {name} has in a default or after RETURN,'
            raise unsupported(what, "drop that function first")


def comment_on_function(editor: Editor, parser: DefinitionParser) -> None:
    """Run COMMENT ON FUNCTION."""
    function = _required_function(editor, parser)
    comment = "" if parser.expect("is null", "is") == "is null" else parser.string()
    _store(editor, replace(function, comment=comment), _remove(editor, function))
