"""Checks a statement for a `search_path` other than the usual one.

The compiler finds every object with or without its schema. So this raises PostgreSQL's error for a name that the path
hides, and refuses what would have another meaning. Names in values, such as a regclass, follow the path by themselves
(`system/aliases.py`). Extensions count as objects of `public`, where PostgreSQL installs them by default.
"""

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from quorate.sql.typed.routines.bindings import Bindings
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.class_constants import class_constants
from quorate.sql.typed.scopes import Unit
from quorate.sql.typed.search_paths import SearchPath
from quorate.sql.typed.trigram_thresholds import TRIGRAM_TESTS
from quorate.sql.typed.volatility import nodes_of_view, relations_below
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import TYPE_NAMES, Reader
from quorate.sqlbase.syntax.schema_texts import QUERY_PREFIX
from quorate.sqlbase.syntax.tree_search import children_of, walk
from quorate.sqlbase.values import sql_error

_QUALIFY: Final = "write public. before the name"
_EXTENSION_TYPES: Final = frozenset(("citext", "hstore"))
_EXTENSION_FUNCTION: Final = re.compile(
    r"unaccent|digest|hmac|gen_random_bytes|uuid_generate_v4|(?:strict_)?(?:word_)?similarity\w*|(?:show|set)_limit"
    r"|citext|hstore\w*|hs_\w+|[as](?:keys|vals)|defined|delete|each|exist|exists_a(?:ll|ny)|slice(?:_array)?"
)
# If PostgreSQL does not find their forms for citext, it takes those for text.
_OVERLOADED: Final = re.compile(r"min|max|nullif|replace|translate|split_part|strpos|regexp_\w+")
_TRIGRAM_OPERATORS: Final = (*TRIGRAM_TESTS, "<->", "<<->", "<<<->", "<->>", "<->>>")
_WITHOUT_OPERATOR: Final = ("row", "array", "subscript", "array_slice", "is null", "is not null")
_OF_SEQUENCES: Final = ("nextval", "currval", "setval", "pg_get_serial_sequence")
# PostgreSQL prints the schemas of hidden objects in the results of these functions and columns.
_PRINTS_DEFINITION: Final = re.compile(r"pg_get_(?:expr|\w+def|function_\w+)|pg_(?:collation|opclass)_is_visible")
_DEFINITION_COLUMNS: Final = frozenset(
    ("column_default", "generation_expression", "check_clause", "view_definition", "definition", "indexdef")
)
_KINDS: Final = ("table", "unlogged table", "view", "materialized view", "sequence", "type", "function", "collation")


def check_statement(path: SearchPath, unit: Unit, catalog: Catalog, bindings: Bindings | None) -> None:
    """Check a query or a write that was just compiled."""
    if "pg_temp" in path.schemas[1:] and any(one.hides_another for one in unit.tables):
        raise path.refusal("a temporary table with the name of a permanent one", "choose another name")
    if path.begins_with_public:
        return
    own = list(walk(unit.tree))
    for node in own + [node for one in unit.tables for node in nodes_of_view(one, catalog)]:
        _check_result(path, node, unit)
        if isinstance(node, nodes.Change):
            _check_defaults(path, node, catalog)
    # PostgreSQL looks up the names after RETURN or WHEN once, in the definition. Only those bodies have a zone.
    if not path.hides_public or (bindings is not None and bindings.zone is not None):
        return
    transition_tables = frozenset(one.name for one in bindings.tables) if bindings else frozenset()
    for name in _bare_tables(unit.tree, transition_tables):
        if _is_permanent(name, catalog):
            raise _hidden("42P01", "relation", name)
    for node in own:
        _check_name(path, node, unit, catalog)
        if _needs_extension(node, unit):
            raise path.refusal("an operator or function of an extension")


def _hidden(sqlstate: str, kind: str, name: str) -> Exception:
    return sql_error(sqlstate, f'{kind} "{name}" does not exist in the search_path; {_QUALIFY}')


def _is_permanent(name: str, catalog: Catalog) -> bool:
    return folded(name) in catalog.by_name and folded(name) not in catalog.temporary_names


def _bare_tables(tree: object, common: frozenset[str]) -> Iterator[str]:
    """Yield the names without a schema that are not those of visible items of WITH."""
    children = children_of(tree)
    if isinstance(tree, nodes.Query | nodes.Change):
        common |= {folded(one.name) for one in tree.common if one.may_recurse}
        for table in tree.common:
            yield from _bare_tables(table.query, common)
            common |= {folded(table.name)}
        children = [one for one in children if one is not tree.common]
    match tree:
        case nodes.Change(target=nodes.FromItem(str(name), "")):
            yield name
        case nodes.FromItem(str(name), "") if folded(name) not in common:
            yield name
    for child in children:
        yield from _bare_tables(child, common)


def _check_result(path: SearchPath, node: object, unit: Unit) -> None:
    match node:
        case nodes.FunctionCall("current_schema") | nodes.Reference("", "current_schema", True):
            raise path.refusal("current_schema", "use current_schemas(false)")
        case nodes.FunctionCall(name) if path.hides_public and _PRINTS_DEFINITION.fullmatch(name):
            raise path.refusal(f"{name}()")
        case nodes.FunctionCall(name, [first, *_]) if path.hides_public and name in _OF_SEQUENCES:
            is_constant = isinstance(first.term if isinstance(first, nodes.Cast) else first, nodes.Constant)
            if not is_constant and not _is_qualified(first, unit):
                raise path.refusal(f"a computed name in {name}()", "cast it to regclass")
        case nodes.Reference(_, name) if path.hides_public and name in _DEFINITION_COLUMNS:
            if any(one.source.oid for one in unit.facts.mark(node).origins):
                raise path.refusal(f"the column {name} of the catalog")


def _check_defaults(path: SearchPath, change: nodes.Change, catalog: Catalog) -> None:
    """A default is stored with the value that it has under the usual path."""
    table = catalog.describe(str(change.target.origin))
    if table is None:
        return
    used = _defaulted_names(change, [one.name for one in table.columns])
    for column in table.columns:
        if column.is_typed and folded(column.name) in used:
            shows_schema = path.hides_public and any(class_constants(column.default))
            if shows_schema or "current_schema" in Reader(column.default).words:
                raise path.refusal(f'the default of the column "{column.name}"')


def _defaulted_names(change: nodes.Change, columns: list[str]) -> set[str]:
    """Return the folded names of the columns that may get their defaults."""
    pairs: list[tuple[str, nodes.Term]] = []
    for names, term in [*change.assignments, *(one for conflict in change.conflicts for one in conflict.assignments)]:
        pairs += zip(names, nodes.fields_of(term), strict=False)
    given = columns
    if change.verb == "insert":
        given = change.target.column_names
        match change.rows:
            case nodes.Query(nodes.ValueRows(rows)):
                given = given or columns[: len(rows[0])]
                pairs += [pair for row in rows for pair in zip(given, row, strict=False)]
            case nodes.Query(nodes.Select(items)):
                given = given or columns[: len(items)]
    left_out = set(map(folded, columns)) - set(map(folded, given))
    return left_out | {folded(name) for name, term in pairs if term == nodes.Operation("default", [])}


def _computes_current_schema(reader: Reader, catalog: Catalog) -> bool:
    """Return whether a definition may store the value of `current_schema` in rows."""
    words = reader.words
    if reader.has("alter table"):
        return "current_schema" in words and ("using" in words or {"add", "default"}.issubset(words))
    runs_query = "materialized" in words[:2] or ("table" in words[:4] and not {"select", "values"}.isdisjoint(words))
    if reader.word not in ("create", "refresh") or not runs_query or ("no", "data") in pairwise(words):
        return False
    names = [folded(one.strip('"')) for one in words]
    if reader.word == "refresh":
        names = [QUERY_PREFIX + one for one in names]
    views = [below for one in filter(None, map(catalog.relation, names)) for below in relations_below(one, catalog)]
    return "current_schema" in words or any("current_schema" in Reader(one.query).words for one in views)


def _check_name(path: SearchPath, node: object, unit: Unit, catalog: Catalog) -> None:
    match node:
        case nodes.FunctionCall(name, schema="") if folded(name) in catalog.routines.functions:
            raise _hidden("42883", "function", name)
        case nodes.FunctionCall(name, [first, *_]) if name in _OF_SEQUENCES and not _is_qualified(first, unit):
            raise path.refusal(f"this argument of {name}()", _QUALIFY)
        case nodes.Cast(name=name, has_schema=False) if name in catalog.enums():
            raise _hidden("42704", "type", name)
        case nodes.Collate(_, name) if name in catalog.named("collation"):
            raise _hidden("42704", "collation", name)


def _is_qualified(term: nodes.Term, unit: Unit) -> bool:
    match term:
        case nodes.Constant(str(name)) | nodes.Cast(nodes.Constant(str(name))):
            return Reader(name).peek() == "."
        case nodes.FunctionCall("pg_get_serial_sequence"):
            return True
    return "regclass" in _types([term], unit)


def _types(terms: list[nodes.Term], unit: Unit) -> set[str]:
    """Return the types of some operands, and of their fields or elements."""
    found = set()
    for term in terms:
        if unit.facts.is_compiled(term):
            found.add(unit.facts.value(term).type.element.name)
        else:
            found |= _types([one for one in walk(term) if unit.facts.is_compiled(one)], unit)
    return found


def _needs_extension(node: object, unit: Unit) -> bool:
    operands = []
    match node:
        case nodes.Cast(_, kind, has_schema=False):
            return kind.element.name in _EXTENSION_TYPES
        case nodes.FunctionCall(name, schema="") if _EXTENSION_FUNCTION.fullmatch(name):
            return True
        case nodes.Operation(name, terms) if name in _TRIGRAM_OPERATORS:
            types = _types(terms, unit)
            return bool(types) and types <= {"text", "unknown", "bpchar", "citext"}
        case nodes.Join() if node.using or node.is_natural:
            columns = (one for table in unit.tables for one in table.columns.values())
            return any(
                one.type.name in _EXTENSION_TYPES for one in columns if node.is_natural or one.name in node.using
            )
        case nodes.FunctionCall(name, terms, schema="") if _OVERLOADED.fullmatch(name):
            operands = terms
        case nodes.Operation(name, terms) if name not in _WITHOUT_OPERATOR:
            operands = terms
        case nodes.Quantified(_, left, right):
            operands = [left, right]
        case nodes.Case(subject) if subject is not None:
            operands = [subject]
    return not _EXTENSION_TYPES.isdisjoint(_types(operands, unit))


def check_declaration(path: SearchPath, type_text: str, catalog: Catalog) -> None:
    """Check the type of a variable."""
    if not path.hides_public:
        return
    reader = Reader(type_text)
    if reader.peek(2) == "type":  # that of another variable
        return
    name = reader.name()
    if name in catalog.enums():
        raise _hidden("42704", "type", name)
    if name in _EXTENSION_TYPES or (name != "record" and name not in TYPE_NAMES and _is_permanent(name, catalog)):
        raise path.refusal(f"the type {type_text}", _QUALIFY)


def check_utility(path: SearchPath, text: str, catalog: Catalog, *, is_in_routine: bool) -> None:
    """Check a definition, LOCK or ANALYZE.

    These have no tree. In a routine, each word counts that could be a hidden object. That would be too strict for a
    dump, which runs with an empty path and names every schema, so elsewhere only the targets count.
    """
    reader = Reader(text)
    if _computes_current_schema(reader, catalog):
        raise path.refusal("current_schema")
    creates = reader.word == "create"
    for name in _bare_targets(reader):
        if creates or (path.hides_public and folded(name) not in catalog.temporary_names):
            raise path.refusal(f'the name "{name}" in this statement', _QUALIFY)
    if not (is_in_routine and path.hides_public):
        return
    others = {*catalog.enums(), *catalog.routines.functions, *_EXTENSION_TYPES, *_OF_SEQUENCES, "current_schema"}
    while reader.word:
        if reader.take(".") or not reader.is_name:
            reader.next()
            continue
        name = reader.name()
        if reader.word != "." and (name in others or _is_permanent(name, catalog)):
            raise path.refusal(f'the name "{name}" in this statement')


def _bare_targets(reader: Reader) -> Iterator[str]:
    verb = reader.take("create or replace", "comment on") or folded(reader.next())
    has_target = reader.take(*_KINDS) or verb in ("truncate", "lock") or (verb != "create" and reader.take("index"))
    while has_target:
        reader.take("concurrently")
        reader.take("if exists", "if not exists")
        reader.take("only")
        name = reader.name()
        if reader.take("."):
            reader.name()
        else:
            yield name
        has_target = reader.take(",")
